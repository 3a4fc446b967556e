"""An entry that removes many keys is applied in short steps, and is still atomic."""

import struct
from random import Random

import pytest

from node.config import DISK_ENGINES
from node.engines.directory import EngineDirectory
from node.engines.memory import MemoryEngine
from node.kv import commands, model
from node.kv.machine import KeyValueMachine
from node.kv.model import Compare, Delete, Grant, Put, ReadEvents, Revoke, Select, TimeToLive, Txn
from node.raft.types import BatchMeta, Index, Term
from tests.support.replicas import ALL, Replicas, config_of, drawn

KEYS = 1_000
PREFIX = b"p/", b"p0"


@pytest.fixture(autouse=True)
def short_steps(monkeypatch):
    monkeypatch.setattr("node.kv.state.STEP_WORK", 50)
    monkeypatch.setattr("node.kv.machine.WRITTEN_AT_ONCE_MAX", 300)


def filled(*machines, lease=0, history_bytes=10_000):
    replicas = Replicas(*machines, history_bytes=history_bytes)
    replicas.do(Grant(5, 7))
    replicas.do(Put(b"other"))
    for first in range(0, KEYS, 100):
        replicas.do(Txn(then=[Put(b"p/%04d" % n, b"v", lease) for n in range(first, first + 100)]))
    return replicas


def steps_of(replicas, *requests, time_ms=0):
    """Give a batch to the last machine only."""
    entries = [replicas.entry(request) for request in requests] or [commands.encode_noop()]
    body = struct.pack(f"<{len(entries)}I", *map(len, entries)) + b"".join(entries)
    meta = BatchMeta(Term(1), Index(replicas.index + 1), len(entries), len(body))
    return replicas.machines[-1].apply_in_steps(meta, time_ms, body)


class Counting(MemoryEngine):
    """Counts the rows that are read and written."""

    rows = 0

    def get(self, key):
        self.rows += 1
        return super().get(key)

    def scan(self, start, end):
        for row in super().scan(start, end):
            self.rows += 1
            yield row

    def batch(self, changes, time_ms=0):
        changes = list(changes)
        self.rows += len(changes)
        super().batch(changes)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("requests", "lease", "left"),
    [
        pytest.param([Delete(*PREFIX)], 0, 1, id="delete"),
        pytest.param([Delete(*PREFIX, previous=True)], 7, 1, id="delete of leased keys"),
        pytest.param([Delete(*PREFIX), Delete(*PREFIX)], 0, 1, id="delete twice"),
        pytest.param([Txn(then=[Delete(*PREFIX), Select(*ALL)])], 0, 1, id="delete and read"),
        pytest.param([Revoke(7)], 7, 1, id="revoke"),
        pytest.param([], 7, 1, id="expiry"),
        pytest.param([TimeToLive(7, keys=True)], 7, KEYS + 1, id="keys of a lease"),
        pytest.param([Txn([Compare(b"p/", "version", "=", 1, b"p0")])], 0, KEYS + 1, id="compare"),
    ],
)
def test_no_step_touches_many_rows(requests, lease, left, monkeypatch):
    monkeypatch.setattr("node.kv.machine.MemoryEngine", Counting)
    replicas = filled(lease=lease)
    (machine,) = replicas.machines
    engine, revision = machine.state.engine, machine.revision
    counts = [engine.rows]
    counts += (engine.rows for _ in steps_of(replicas, *requests, time_ms=0 if requests else 9_000))
    counts.append(engine.rows)
    assert max(map(int.__sub__, counts[1:], counts, strict=False)) < 200
    assert len(replicas.keys()) == len(machine) == left
    assert machine.revision == revision + (left == 1)
    assert machine.state_bytes == len(b"other") + (left - 1) * len(b"p/0000v")


def test_a_watch_gets_all_deletes_at_one_revision_or_is_told_that_they_are_lost():
    roomy, tight = filled(history_bytes=1 << 20), filled()
    done = roomy.do(Delete(*PREFIX))
    assert tight.do(Delete(*PREFIX)) == done == model.StoreResult(done.revision, count=KEYS)
    events = roomy.read(ReadEvents(*ALL, done.revision)).events
    assert [event.item.mod_revision for event in events] == [done.revision] * KEYS
    with pytest.raises(model.RefusedError, match="compacted"):
        tight.read(ReadEvents(*ALL, done.revision))


def test_a_page_of_the_past_undoes_only_its_own_part_of_a_large_change(monkeypatch):
    monkeypatch.setattr("node.kv.machine.MemoryEngine", Counting)
    monkeypatch.setattr("node.kv.state.UNDONE_KEYS", 45)
    monkeypatch.setattr("node.kv.reads.SCANNED_MAX", 40)
    replicas = filled(history_bytes=1 << 20)
    engine = replicas.machines[0].state.engine
    counts = [engine.rows]
    before_the_puts = replicas.read(Select(*ALL, 1), between=lambda: counts.append(engine.rows))
    assert [item.key for item in before_the_puts.items] == [b"other"]
    assert max(map(int.__sub__, counts[1:], counts, strict=False)) < 50
    before = replicas.read(Select(*ALL))
    replicas.do(Delete(*PREFIX))
    assert replicas.read(Select(*ALL, before.revision)).items == before.items
    assert replicas.do(Select(*ALL, before.revision)).items == before.items


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("engine", DISK_ENGINES)
def test_a_kill_leaves_the_whole_delete_or_nothing_or_an_engine_to_rebuild(engine, tmp_path):
    found = []
    for steps in (5, 45, 1_000):  # while it reads, while it writes, afterwards
        config = config_of(tmp_path / str(steps), engine)
        disk = EngineDirectory(config, 0, print)
        disk.trust()
        replicas = filled(KeyValueMachine(disk=disk))
        applying = steps_of(replicas, Delete(*PREFIX))
        list(zip(range(steps), applying, strict=False))
        applying.close()
        disk.engine.close()
        disk = EngineDirectory(config, 0, print)
        state = KeyValueMachine(disk=disk).state
        found.append((state.index, len(list(state.scan(*ALL)))))
        disk.close()
    assert found == [(replicas.index, KEYS + 1), (0, 0), (replicas.index + 1, 1)]


def test_pauses_change_neither_answers_nor_state(monkeypatch):
    stories = []
    for work, at_once in ((1, 1), (1 << 30, 1 << 30)):
        monkeypatch.setattr("node.kv.state.STEP_WORK", work)
        monkeypatch.setattr("node.kv.machine.WRITTEN_AT_ONCE_MAX", at_once)
        replicas, rng, story = Replicas(history_bytes=9_000), Random(5), []
        for _ in range(150):
            replicas.time_ms += 200
            story += replicas.apply(*(replicas.entry(drawn(rng)) for _ in range(3)))
            story.append(replicas.machines[0].digest())
        stories.append(story)
    assert stories[0] == stories[1]
