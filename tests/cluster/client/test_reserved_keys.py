"""No client changes raftdeck's own keys and leases by accident."""

import asyncio
import re
import shlex

import pytest

from cluster.client.api import AsyncClient
from cluster.client.store import Store, with_prefix
from cluster.client.types import DefiniteError
from node.kv.commands import cas, delete, put
from node.kv.model import Compact, Delete, Grant, Put, Revoke, Txn
from node.kv.reserved import LEASE_IDS, Scope
from tests.support.commands import call_raftdeck
from tests.support.dlog import WAIT_S, launched

pytestmark = pytest.mark.process
KEY = b"/dlog/schemas/subject/1"
OWN = [
    b"/dlog/catalog",
    b"/dlog/groups/g/roster",
    b"/archive/%b/owner" % (b"a" * 32),
    b"/percolator/oracle",
    b"\0raftdeck/x",
]
SIMILAR = [b"/dlog/mine", b"/archive/2024", b"/percolator/coffee", b"\0"]
WRITES = {
    "put": lambda client, key: client.put(key, b"new"),
    "delete": lambda client, key: client.delete(key),
    "cas": lambda client, key: client.cas(key, b"old", b"new"),
    "batch": lambda client, key: client.batch([put(b"other", b""), delete(key)]),
    "put_many": lambda client, key: client.put_many([(b"other", b""), (key, b"new")]),
    "submit_many": lambda client, key: client.submit_many([cas(key, b"old", b"new")]).result(),
    "Put": lambda client, key: Store(client).do(Put(key, b"new")),
    "Txn": lambda client, key: Store(client).do(Txn(then=[Txn(then=[Delete(key)])])),
}


@pytest.fixture(scope="module")
def cluster(module_home):
    with launched(module_home, 1) as (cluster, _):
        yield cluster


@pytest.fixture
def client(cluster):
    with cluster.client() as client:
        client.allowing_reserved().put(KEY, b"old", WAIT_S)
        yield client


def value(client, key=KEY):
    return (item := client.get(key).item) and item.value


@pytest.mark.long(1)
@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_write_to_a_reserved_key_is_refused_unless_it_is_allowed(client, write):
    revision = client.get(KEY).revision
    for key in OWN:
        with pytest.raises(DefiniteError, match="is reserved"):
            write(client, key)
    assert client.get(KEY).revision == revision
    for key in SIMILAR:
        write(client, key)
    write(client.allowing_reserved(), KEY)
    assert value(client) != b"old"


@pytest.mark.long(1)
def test_an_async_client_refuses_it_too(client):
    async def run():
        async with AsyncClient(client.endpoints, WAIT_S) as own:
            with pytest.raises(DefiniteError, match="is reserved"):
                await own.delete(KEY)
            assert await own.allowing_reserved().delete(KEY)

    asyncio.run(run())


@pytest.mark.long(1)
def test_a_reserved_key_outlives_range_deletes_and_the_revocation_of_its_lease(client):
    own, store = Store(client, scope=Scope.INTERNAL), Store(client)
    with own.lease(60) as lease:
        own.do(Put(KEY, b"old", lease))
        for request in (Revoke(lease), Put(b"mine", lease=lease), Grant(60, LEASE_IDS[0])):
            with pytest.raises(DefiniteError, match=r"lease \w+ is reserved"):
                store.do(request)
        store.do(Delete(*with_prefix(b"")))
        assert value(client) == b"old"


@pytest.mark.long(1)
@pytest.mark.parametrize("command", ["del {}", "put {} new", "cas {} old new"])
def test_a_command_keeps_the_old_value_beyond_the_history(cluster, client, command):
    words = command.format(KEY.decode()).split()
    code, _, error = call_raftdeck("kv", *words, "-c", cluster.spec.data_dir)
    assert (code, value(client) == b"old") == (0, False)
    Store(client).do(Compact(client.put(b"later", b"").revision))
    assert call_raftdeck(*shlex.split(re.search(r"raftdeck (kv put .*)", error)[1]))[0] == 0
    assert value(client) == b"old"


@pytest.mark.long(1)
@pytest.mark.parametrize(("flags", "left"), [([], b"old"), (["--yes"], None)])
def test_a_command_asks_on_a_terminal(cluster, client, call, monkeypatch, *, flags, left):
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("click.confirm", lambda *_, **__: False)
    code, _, _ = call("kv", "del", KEY.decode(), *flags, "-c", cluster.spec.data_dir)
    assert (code, value(client)) == (int(bool(left)), left)


@pytest.mark.long(1)
@pytest.mark.parametrize("command", ["txn --then 'del {}'", "lock {}"])
def test_other_commands_refuse_a_reserved_key(cluster, client, command):
    words = shlex.split(command.format(KEY.decode()))
    code, _, error = call_raftdeck("kv", *words, "-c", cluster.spec.data_dir)
    assert (code, "is reserved" in error, value(client)) == (1, True, b"old")
