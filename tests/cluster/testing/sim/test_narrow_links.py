"""Snapshots, entries and the batches of a log cross a narrow link, in about the time that their bytes need."""

from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import pytest

from cluster.client.dlog.reader import Reader
from cluster.testing.sim.checks.fetches import FetchProgress
from cluster.testing.sim.world.network import LinkProfile
from cluster.testing.sim.world.world import World
from node.dlog import copies
from node.dlog.loop import Loop
from node.kv import commands
from node.raft.messages import Append
from node.raft.types import LogStart
from node.runtime.compaction import CompactionPolicy
from node.storage.pieces import PieceWindow
from node.storage.transfer import Fetch, SnapshotTransfer
from node.wire.messages import Bulk, Parcel
from tests.cluster.testing.sim.loaded import QUIET
from wal.common.quantities import MS, SECOND

LOG = replace(QUIET, seed=2, dlog_groups=1, clients=1)
"""This seed draws three copies and a write quorum of two."""
COMPACTING = replace(QUIET, compaction=CompactionPolicy(1 << 30, 0), hold_bytes_max=0)


class Story(World):
    """The links are narrow for the messages that `is_narrow` chooses."""

    def __init__(self, plan, rate):
        super().__init__(replace(plan, links=LinkProfile(in_order=True, rate=rate)))
        self.is_narrow = lambda _: False
        self.sent = Counter()
        send_narrow = self.network.send_narrow

        def send(message, frame, size):
            if self.is_narrow(message):
                self.sent[type(message), message.to] += size if self.nodes[message.to].up else 0
                send_narrow(message, frame, size)
            else:
                self.network.send(message.sender, message.to, frame, isinstance(message, Bulk))

        self.network.send_narrow = send
        for node in self.nodes.values():
            node.boot()
        self.wait(lambda: self.leader(0), 2)
        self.lead = self.nodes[self.leader(0)]
        self.late, self.other = (node for node in self.nodes.values() if node is not self.lead)

    def wait(self, condition, seconds, step_ns=20 * MS):
        end = self.heap.now + seconds * SECOND
        while not condition():
            assert self.heap.now < end, self._what_is_missing()
            self.heap.run_until(self.heap.now + step_ns)

    def write(self, size):
        """Put `size` bytes in five entries, and return the last index."""
        own = group(self.lead)
        for key in range(5):
            own.write_own([commands.put(b"%d" % key, bytes(size // 5))], self.lead.clock.now_ns())
        self.wait(lambda: own.applied == own.core.log.last_index, 2)
        return own.applied

    def need_snapshot(self, size):
        self.late.kill()
        last = self.write(size)
        self.lead.multi.compactor.hurry(0)
        self.wait(lambda: group(self.lead).core.log.start.index == last, 2)
        self.late.boot()
        return last


def group(node):
    return node.multi.groups[0]


@pytest.mark.parametrize("rate", [20_000, 100_000, 500_000])
@pytest.mark.long(1)
def test_a_snapshot_fills_a_narrow_link_and_lets_heartbeats_pass(rate):
    story = Story(COMPACTING, rate)
    last, term = story.need_snapshot(6 * rate), group(story.lead).core.term
    story.other.kill()
    story.is_narrow = lambda _: True
    story.wait(lambda: group(story.late).applied >= last, 9)
    assert group(story.lead).core.term == term


def test_a_snapshot_arrives_if_the_link_narrows_while_its_pieces_are_large():
    story = Story(COMPACTING, 300_000)
    last, transfer = story.need_snapshot(3_000_000), story.late.multi.snapshot_transfer
    story.wait(lambda: transfer.fetch and transfer.fetch.got > 50_000, 1, MS // 20)
    story.is_narrow = lambda _: True
    story.wait(lambda: group(story.late).applied >= last, 15)


def test_an_append_that_takes_many_election_timeouts_reaches_the_quorum():
    story = Story(QUIET, 100_000)
    story.late.kill()
    last = story.write(300_000)
    story.other.kill()
    story.late.boot()
    story.is_narrow, term = lambda _: True, group(story.lead).core.term
    story.wait(lambda: group(story.late).applied >= last, 4)
    assert group(story.lead).core.term == term
    assert story.sent[Append, story.late.node] < 310_000


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("rate", "size", "groups"),
    [(125_000, 200_000, 1), (125_000, 1 << 20, 1), (20_000, 100_000, 1), (125_000, 100_000, 9)],
)
def test_a_large_put_commits_in_the_time_of_its_bytes_and_crosses_once(rate, size, groups):
    story = Story(replace(QUIET, groups=groups), rate)
    story.heap.run_until(story.heap.now + SECOND)
    led = [own for own in story.lead.multi.groups.values() if own.core.leadership]
    terms, total = [own.core.term for own in led], size * len(led)
    story.is_narrow = lambda _: True
    for own in led:
        own.write_own([commands.put(b"key", bytes(size))], story.lead.clock.now_ns())
    story.wait(lambda: all(x.applied == x.core.log.last_index for x in led), 1.3 * total / rate)
    assert [own.core.term for own in led] == terms
    assert total < story.sent[Append, story.late.node] < 1.05 * total


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("size", [10, 500_000])
def test_a_preferred_leader_whose_appends_are_lost_soon_makes_way_each_time(size):
    story = Story(replace(QUIET, groups=2), 1)
    own, send = group(story.lead), story.network.send_narrow
    assert own.policy.config.preferred == story.lead.node
    story.write(100)

    def lose(message, frame, size):
        if type(message) is not Append or message.sender != story.lead.node:
            send(message, frame, size)

    story.network.send_narrow = lose
    own.write_own([commands.put(b"lost", bytes(size))], story.lead.clock.now_ns())
    for backoff_s in (0, 0, 0, 20):
        story.wait(lambda: own.core.leadership, 10 + backoff_s)
        story.wait(lambda: story.leader(0) in (story.late.node, story.other.node), 1.2, MS)


def test_a_learner_gets_no_vote_while_the_log_is_still_on_its_way():
    story = Story(QUIET, 100_000)
    for _ in range(6):
        last = story.write(100_000)
    story.is_narrow = lambda message: type(message) is Append
    new = story.nodes[story.join()]
    story.lead.change_voters((1, 2, 3, 4))
    story.wait(lambda: group(story.lead).core.membership.may_vote(4), 30)
    assert group(new).core.log.last_index >= last


@pytest.mark.long(3)
def test_batches_of_a_log_that_outlast_every_timeout_are_stored_and_repaired():
    plan = replace(LOG, operations=1, value_bytes=(100_000,))
    story = Story(plan, 20_000)
    story.is_narrow = lambda _: True
    story.late.kill()
    story.wait(lambda: story.log.history.reads[0], 60)
    story.late.boot()
    story.wait(lambda: story.late.records.live_bytes, 60)
    for node in story.nodes:
        assert story.sent[Parcel, node] < 1.2 * story.lead.records.live_bytes


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(("writes", "value_bytes"), [(6, 10_000), (1, 100_000)])
def test_a_consumer_reads_over_a_narrow_link(writes, value_bytes):
    story = Story(replace(LOG, operations=writes, value_bytes=(value_bytes,)), 1)
    users, send, free_at = story.log, story.network.send, {}
    users.finish()
    story.wait(lambda: not users.missing(), 10)

    def send_slowly(source, target, frame, bulk=False):
        at = story.heap.now
        if target < 0:
            at = max(at, free_at.get(source, 0)) + sum(map(len, frame)) * SECOND // 20_000
            free_at[source] = at
        story.heap.at(at, send, source, target, frame, bulk)

    story.network.send = send_slowly
    reader = Reader(users._router(), users._log, 0, 0)
    users._loop.spawn(reader.read(story.heap.now + 120 * SECOND))
    users._run()
    story.wait(lambda: reader.offset, 120)


@pytest.mark.parametrize(
    ("round_trip_ms", "rate", "batch_kib", "kib"),
    [(1, 10**8, 1, 2048), (600, 10**8, 1, 2048), (1500, 10**8, 1, 2048), (1500, 10**8, 64, 2048),
     (1, 100_000, 1, 113), (1, 20_000, 1, 35)],
)  # fmt: skip
def test_the_size_of_a_fetch_follows_the_rate_and_not_the_delay(
    round_trip_ms, rate, batch_kib, kib, monkeypatch
):
    wanted = [SimpleNamespace(head=SimpleNamespace(size=batch_kib << 10))] * (2048 // batch_kib)
    sizes = []

    async def fetch(loop, fitting, timeout):
        sizes.append(len(fitting) * batch_kib)
        needed = round_trip_ms * MS + sizes[-1] * 1024 * SECOND // rate
        await loop.sleep(min(needed, timeout))
        return fitting if needed <= timeout else []

    monkeypatch.setattr(copies, "fetch", fetch)
    loop = Loop(lambda *_: None, 0)
    log = SimpleNamespace(partitions=[SimpleNamespace(id=1)], replication=SimpleNamespace(r=3))
    reader = Reader(SimpleNamespace(loop=loop), log, 0, 0)
    for _ in range(15):
        loop.spawn(reader._fetch(wanted, SECOND, loop.now + 60 * SECOND))
        while len(loop):
            loop.run(loop.next_deadline)
    assert sizes[-3:] == [kib] * 3


def test_a_piece_that_overtakes_an_earlier_one_is_progress_of_the_snapshot():
    window, progress = PieceWindow(1000), FetchProgress()
    fetch = Fetch(0, 1, LogStart(9, 1), None, 0, window, 0, 0)
    transfer = SnapshotTransfer(2, None)
    transfer.fetch = fetch
    window.requests(0)
    window.take(0, bytes(512))
    assert progress.has_advanced({2: transfer})
    _, second, *_ = window.requests(5000)
    assert not progress.has_advanced({2: transfer})
    assert window.take(second[0], bytes(second[1])) == []
    assert progress.has_advanced({2: transfer})
