"""raftdeck's own keys: which they are, and what each scope of a request does to them."""

import random

import pytest
from msgspec.structs import replace

from cluster.client.dlog.groups import REBALANCES, TENURES, key_of
from cluster.client.dlog.percolator.timestamps import SOURCES
from cluster.external.proxy.client_rules import MARKER_KEY
from node.dlog.catalog import CATALOG_KEY
from node.kv import commands
from node.kv.model import Alarm, Compare, Delete, Put, ReadUserPage, RefusedError, Select, Txn
from node.kv.reads import SCANNED_MAX
from node.kv.reserved import Scope, is_reserved
from tests.support.replicas import ALL, Replicas

ARCHIVE = b"/archive/" + b"0f" * 16
OWN = sorted([
    CATALOG_KEY, MARKER_KEY, REBALANCES + b"g", TENURES + b"groups/g", key_of("g", "roster"),
    b"/dlog/transactions/7", b"/dlog/schemas/s/1", b"/dlog/coordinators/0", b"/dlog/marks/0", b"/percolator/oracle",
    *(ARCHIVE + rest for rest in (b"/owner", b"/tables/1", b"/segments/1/0/0", b"/trims/1/0", b"/views/v")),
    *(f"/percolator/{source}/k".encode() for source in SOURCES),
])  # fmt: skip
SIMILAR = sorted([
    b"\0raftdeck", b"/archive/2024/owner", ARCHIVE + b"/owners", b"/dlog/", b"/dlog/catalog\n", b"/dlog/catalog/x",
    b"/dlog/groups", b"/dlog/mine", b"/percolator/coffee", b"x/dlog/catalog",
])  # fmt: skip


def holding(keys):
    replicas = Replicas()
    replicas.do(Txn(then=[Put(key, b"v") for key in keys]))
    return replicas


def test_keys_that_only_look_like_our_own_are_not_reserved():
    assert list(filter(is_reserved, OWN + SIMILAR)) == OWN


def test_a_range_delete_spares_the_reserved_keys_and_does_not_report_them():
    replicas = holding(OWN + SIMILAR)
    result = replicas.do(Txn(then=[Txn(then=[Delete(*ALL, previous=True)])])).results[0].results[0]
    assert ([item.key for item in result.items], result.count) == (SIMILAR, len(SIMILAR))
    assert replicas.keys() == OWN


def test_a_native_transaction_still_reaches_a_reserved_key_by_its_name():
    replicas = holding(OWN)
    steps = [
        Delete(*ALL),
        Put(CATALOG_KEY, keep_value=True),
        Delete(MARKER_KEY),
        Select(CATALOG_KEY),
    ]
    *_, deleted, found = replicas.do(Txn(then=steps)).results
    assert (deleted.count, found.items[0].value, found.items[0].version) == (1, b"v", 2)


def test_a_range_delete_that_release_0_2_stored_still_deletes_everything():
    replicas = holding(OWN + SIMILAR)
    replicas.apply(
        bytes.fromhex(
            "08000000000000000100000000000000020000000000000001000000000000009403c40100c40100c2"
        )
    )
    assert replicas.keys() == []


def test_an_entry_with_an_unknown_scope_changes_nothing():
    replicas = holding(OWN)
    (outcome,) = replicas.apply(replicas.entry(replace(commands.request(Delete(*ALL)), flags=4)))
    assert (outcome.code, replicas.keys()) == (commands.OutcomeCode.BAD_OPERATION, OWN)


def test_raftdeck_itself_deletes_its_ranges_and_ignores_alarms():
    replicas = holding(OWN)
    replicas.do(Alarm(1, "NOSPACE"))
    change = Txn(then=[Delete(*ALL), Put(CATALOG_KEY)])
    with pytest.raises(RefusedError):
        replicas.do(change)
    replicas.do(commands.request(change, scope=Scope.INTERNAL))
    assert replicas.keys() == [CATALOG_KEY]


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("seed", range(3))
def test_etcd_requests_get_the_answers_of_a_map_without_reserved_keys(seed):
    rng, shared, alone = random.Random(seed), holding(OWN + SIMILAR), holding(SIMILAR)

    def span():
        key, end = sorted(rng.sample([b"\0", *OWN, *SIMILAR], 2))
        return key, rng.choice([end, b"", b"\0"])

    for _ in range(150):
        key, end = span()
        step = rng.choice([Put(rng.choice(SIMILAR)), Delete(*span(), previous=True)])
        select = Select(*span(), rng.randint(0, 1), rng.randint(0, 3))
        txn = Txn([Compare(key, "version", rng.choice("=>"), 0, end)], [step, select], [select])
        assert shared.do(commands.request(txn, scope=Scope.ETCD)) == alone.do(txn)
        page = ReadUserPage(key, end, select.revision, select.limit)
        assert shared.read(page) == alone.read(page)
    assert set(OWN) <= set(shared.keys())


def test_a_page_ends_in_time_even_if_all_its_keys_are_reserved():
    replicas = holding([b"z"])
    puts = (commands.put(TENURES + b"%d" % n, b"") for n in range(SCANNED_MAX + 1))
    replicas.apply(*map(replicas.entry, puts))
    first = replicas.read(ReadUserPage(*ALL, 0, 9))
    second = replicas.read(ReadUserPage(first.next_key, b"\0", 0, 9))
    assert (first.count, [item.key for item in second.items]) == (0, [b"z"])
