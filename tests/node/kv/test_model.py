"""etcd's model on one machine: history, transactions and leases, on every engine."""

import tracemalloc
from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest

from node.config import DISK_ENGINES
from node.engines.directory import EngineDirectory
from node.kv import commands, model
from node.kv.machine import KeyValueMachine
from node.kv.model import (
    Alarm,
    Compact,
    Delete,
    Grant,
    KeepAlive,
    Put,
    ReadEvents,
    ReadProof,
    RefusedError,
    Revoke,
    Select,
    Txn,
    Why,
)
from tests.support.replicas import ALL, KEYS, Replicas, config_of, drawn


def chunks_of(machine):
    frozen = machine.freeze()
    return iter(list(iter(lambda: frozen.next_chunk(5_000), None)))


@pytest.fixture
def short_pages(monkeypatch):
    monkeypatch.setattr("node.kv.reads.SCANNED_MAX", 2)


def test_past_revisions_and_events_tell_the_same_story_as_the_present_did(short_pages):
    replicas, rng, past = Replicas(), Random(1), {}
    for _ in range(200):
        replicas.apply(replicas.entry(drawn(rng)))
        now = replicas.read(Select(*ALL))
        past[now.revision] = now.items
    past.pop(0, None)
    assert {one: replicas.read(Select(*ALL, one)).items for one in past} == past
    state, revision = dict[bytes, model.Item](), 1
    while revision <= max(past):
        result = replicas.read(ReadEvents(*ALL, revision))
        for event in result.events:
            assert event.previous == state.pop(event.item.key, None)
            state |= {event.item.key: event.item} if event.item.version else {}
        revision = result.next_event[0]
        assert [state[key] for key in sorted(state)] == past[revision - 1]


def test_all_pages_of_a_range_are_of_one_revision(short_pages):
    replicas = Replicas()
    replicas.do(Txn(then=[Put(key) for key in KEYS]))
    result = replicas.read(
        Select(*ALL, limit=3),
        between=lambda: replicas.do(
            Compact(replicas.do(Txn(then=[Delete(b"b", b"z"), Put(b"a")])).revision)
        ),
    )
    assert ([item.key for item in result.items], result.count, result.more) == (KEYS[:3], 6, True)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("engine", DISK_ENGINES)
def test_replicas_stay_equal_through_kills_and_snapshots(engine, tmp_path):
    config, rng = config_of(tmp_path, engine), Random(2)
    disk, steady = (EngineDirectory(config, group, pytest.fail) for group in (0, 1))
    disk.trust()
    replicas = Replicas(
        KeyValueMachine(disk=steady), KeyValueMachine(disk=disk), history_bytes=60_000
    )
    for step in range(1, 100):
        entries = [replicas.entry(drawn(rng)) for _ in range(rng.randint(1, 4))]
        replicas.time_ms += 200
        answers = replicas.apply(*entries, commands.encode_open_session())
        if step % 30 == 0:
            for place in (0, 2):
                list(replicas.machines[place].load(chunks_of(replicas.machines[1])))
        elif step % 15 == 0:
            disk.engine.close()
            disk = EngineDirectory(config, 0, print)
            replicas.machines[2] = KeyValueMachine(disk=disk)
            assert replicas.machines[2].state.index == replicas.index
        assert replicas.apply(*entries) == answers[:-1], "a retry gets the first answers"
        assert len({machine.digest() for machine in replicas.machines}) == 1
    if engine == "ledger":
        assert replicas.read(ReadProof()).proof.head.tree == steady.engine.prove().head.tree  # type: ignore[attr-defined]  # a ledger
    disk.close()
    steady.close()


@pytest.mark.parametrize(
    ("end", "is_kept"),
    [("kill", True), ("stop, other cluster", False), ("kill, boot", False), ("stop, boot", True), ("kill, power-loss", False), ("stop, power-loss", True), ("stop, loading", False), ("kill, no id", False), ("stop, no id", True)],
)  # fmt: skip
def test_files_are_trusted_only_if_no_power_cut_can_have_hit_them(
    end, is_kept, tmp_path, monkeypatch
):
    boot = None if "no id" in end else "first"
    monkeypatch.setattr("node.engines.directory.boot_id", lambda: boot)
    config = replace(config_of(tmp_path, "lmdb"), power_loss="power-loss" in end)
    disk = EngineDirectory(config, 0, print)
    disk.trust()
    if "loading" in end:
        disk.clear()
    disk.engine.put(b"key", b"value")
    (disk.engine if "kill" in end else disk).close()
    boot = "second" if "boot" in end else boot
    config = replace(config, cluster_id="1" * 32) if "other" in end else config
    disk = EngineDirectory(config, 0, print)
    assert bool(disk.engine.get(b"key")) is is_kept
    disk.close()


def test_a_compaction_keeps_its_own_revision_and_frees_memory_in_small_steps():
    replicas = Replicas()
    for _ in range(9):
        replicas.do(Put(b"a", bytes(100_000)))
    replicas.do(Delete(b"a"))
    history = replicas.machines[0].state.history
    replicas.do(Compact(10))
    with pytest.raises(RefusedError, match="compacted"):
        replicas.keys(9)
    assert replicas.read(ReadEvents(*ALL, 1)).events, "a watch that has begun goes on"
    replicas.wait(5_000)
    assert history.size > 1_000_000
    for _ in range(5):
        replicas.wait(0)
    assert history.size < 110_000
    assert len(replicas.read(ReadEvents(*ALL, 10)).events) == 1, "etcd #18089"
    for request in (ReadEvents(*ALL, 9), Select(*ALL, 9)):
        with pytest.raises(RefusedError, match="the oldest revision is 10"):
            replicas.read(request)


def test_a_full_history_compacts_itself_and_never_has_a_hole():
    replicas = Replicas(history_bytes=1_000)
    for size, oldest in ((0, 0), (0, 0), (0, 0), (0, 2), (2_000, 6)):
        replicas.do(Put(b"a", bytes(size)))
        assert replicas.machines[0].state.history.oldest == oldest
    assert replicas.keys(5) == [b"a"]


def test_a_lease_ends_on_time_and_takes_only_the_keys_that_it_still_has():
    replicas = Replicas()
    lease = replicas.do(Grant(5)).lease
    replicas.do(Txn(then=[Put(key, lease=lease) for key in (b"a", b"b", b"c")]))
    replicas.apply(replicas.entry(commands.put(b"c", b"without a lease")))
    replicas.wait(4_000)
    replicas.do(KeepAlive(lease))
    replicas.wait(4_999)
    assert (len(replicas.keys()), replicas.machines[0].due_ms) == (3, 9_000)
    replicas.wait(1)
    assert (replicas.keys(), replicas.machines[0].revision, replicas.machines[0].due_ms) == (
        [b"c"],
        3,
        None,
    )


@pytest.mark.parametrize(
    ("step", "why"),
    [
        (Put(b"b", lease=7), Why.LEASE_NOT_FOUND), (Put(b"b", keep_value=True), Why.KEY_NOT_FOUND),
        (Select(b"b", revision=2), Why.FUTURE), (Txn(then=[Delete(b"a", b"b")]), Why.DUPLICATE_KEY),
        (Txn(then=[Select(b"large")] * 100), Why.RESULT_TOO_LARGE), (Put(b""), Why.NO_KEY),
        (Txn(then=[Txn(then=[Select(*ALL, count_only=True)] * 99)] * 99), Why.TOO_MUCH_WORK),
    ],
)  # fmt: skip
def test_a_transaction_with_a_refused_step_changes_nothing(step, why):
    replicas = Replicas()
    replicas.do(Put(b"large", bytes(100_000)))
    with pytest.raises(RefusedError, match=why):
        replicas.do(Txn(then=[Put(b"a"), step]))
    assert (replicas.keys(), replicas.machines[0].revision) == ([b"large"], 1)


def test_an_alarm_refuses_puts_but_not_deletes():
    replicas = Replicas()
    replicas.do(Put(b"a"))
    replicas.do(Alarm(1, "NOSPACE"))
    with pytest.raises(RefusedError, match="space"):
        replicas.do(Txn(otherwise=[Put(b"b")]))
    assert replicas.do(Delete(b"a")).count == 1
    replicas.do(Alarm(1, "NOSPACE", raised=False))
    assert replicas.do(Put(b"a")).revision == 3


@pytest.mark.long(1, core=True)
def test_no_damaged_request_stops_a_machine():
    replicas, rng, codes = Replicas(), Random(3), set()
    for _ in range(2_000):
        entry, query = (
            bytearray(replicas.entry(drawn(rng))),
            bytearray(model.pack(ReadEvents(*ALL, 3))),
        )
        entry[rng.randrange(32, min(len(entry), 90))] = query[rng.randrange(len(query))] = (
            rng.randrange(256)
        )
        codes.add(replicas.apply(entry)[0].code)
        with suppress(ValueError):
            replicas.machines[0].query([3, bytes(query)])
    assert {commands.OutcomeCode.OK, commands.OutcomeCode.BAD_OPERATION} <= codes


@pytest.mark.parametrize(
    "request_", [Delete(*ALL), Revoke(1), Txn(then=[Put(b"%d" % n) for n in range(100)])]
)
def test_a_change_of_many_values_does_not_hold_them_all_in_memory(request_, tmp_path):
    disk = EngineDirectory(config_of(tmp_path, "lmdb"), 0, print)
    replicas = Replicas(KeyValueMachine(disk=disk), history_bytes=100_000)
    replicas.do(Grant(60, 1))
    replicas.do(Txn(then=[Put(b"%d" % number, bytes(30_000), 1) for number in range(100)]))
    tracemalloc.start()
    assert replicas.do(request_).revision == 2
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    disk.close()
    assert peak < 1_000_000


def test_a_request_with_further_fields_is_malformed():
    """Skipping them is recursive, so the depth of the stack would decide, and replicas could differ."""
    with pytest.raises(ValueError, match="malformed"):
        model.unpack_write(model.pack([7, 1, [[[]]]]))
