"""A limit holds for the node, however many groups it has, and one busy group may use all of it."""

from dataclasses import replace
from itertools import count

import msgspec
import pytest

import node.runtime.reads
import node.runtime.writes
from node.raft.types import GroupId
from node.runtime.compaction import CompactionPolicy
from node.wire.client import Status
from tests.node.rig import (
    MS,
    SESSION,
    Cluster,
    Node,
    SnapshotNode,
    put_entry,
    read_of,
    statuses,
    write_of,
)
from tests.node.storage.follower import EAGER, NEVER, SEGMENT, Follower

KEPT = 20_000
VALUE = 1_000
GROUPS = 4


class Keeper(SnapshotNode):
    """Snapshots after each write, so that only an absent node keeps the log."""

    compaction = CompactionPolicy(1, 0, look_ns=0, log_states=0, log_states_small=0)


class Absence:
    """Node 3 is away, and the others may keep `KEPT` bytes for it."""

    def __init__(self, groups=GROUPS):
        self.cluster, self.numbers = Cluster(3, groups, Keeper), count(1)
        for each in self.cluster.nodes.values():
            each.multi.table.change_timers(lambda config: replace(config, silent_bytes_max=KEPT))
        self.cluster.elect(1)
        self.pass_time(600 * MS)
        self.sessions = [self.write(group, SESSION) for group in range(groups)]
        self.pass_time(500 * MS)
        self.cluster.cut = {3}
        self.pass_time(1_500 * MS)

    def pass_time(self, ns):
        for _ in range(ns // (25 * MS)):
            for each in self.cluster.nodes.values():
                each.clock.now += 25 * MS
                each.turn()
            self.cluster.settle()

    def write(self, group, entry):
        nodes = [x for n, x in self.cluster.nodes.items() if n not in self.cluster.cut]
        (leader,) = (x for each in nodes if (x := each.multi.groups[group]).core.leadership)
        leader.write([write_of(entry)])
        self.cluster.settle()
        return leader.core.log.last_index

    def put(self, group, size):
        """Write so many bytes at once, and let the group become quiescent."""
        for _ in range(size // VALUE):
            self.write(
                group, put_entry(self.sessions[group], next(self.numbers), value=bytes(VALUE))
            )
        self.pass_time(500 * MS)

    def kept(self, number):
        return [x.core.log.bytes for x in self.cluster[number].multi.groups.values()]

    def fetched_after_return(self):
        self.cluster.heal()
        self.pass_time(1_500 * MS)
        return self.cluster[3].multi.snapshot_transfer.fetched


@pytest.mark.long(1, core=True)
def test_groups_that_are_written_one_after_the_other_keep_the_limit_together():
    absence = Absence()
    for group in range(GROUPS):
        absence.put(group, KEPT * 3 // 4)
    for number in 1, 2:
        assert KEPT // 2 < sum(absence.kept(number)) <= KEPT + GROUPS * VALUE


def test_a_burst_of_writes_to_a_quiescent_group_is_not_kept_for_an_absent_node():
    absence = Absence(groups=1)
    absence.put(0, 2 * KEPT)
    assert sum(absence.kept(2)) <= KEPT + VALUE


@pytest.mark.long(1, core=True)
def test_one_busy_group_may_keep_nearly_the_whole_limit_and_needs_no_snapshot():
    absence = Absence()
    absence.put(1, VALUE)
    absence.put(0, KEPT * 3 // 4)
    assert absence.fetched_after_return() == 0


@pytest.mark.long(1, core=True)
def test_a_group_beyond_the_limit_does_not_take_the_log_of_the_quiet_ones():
    absence = Absence()
    for group in range(1, GROUPS):
        absence.put(group, 2 * VALUE)
    absence.put(0, 2 * KEPT)
    assert sum(absence.kept(1)) <= KEPT + GROUPS * VALUE
    assert absence.fetched_after_return() == 1


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    "limit",
    [{"trailing_bytes": 2 * SEGMENT}, {"retain_ns": NEVER, "retain_bytes_max": 2 * SEGMENT}],
    ids=["bytes", "age"],
)
def test_the_retained_log_is_limited_for_all_groups_together(limit):
    policy = replace(EAGER, log_bytes_min=1, log_states=0, log_states_small=0, trailing_bytes=0)
    follower = Follower(GROUPS, replace(policy, **limit))
    for group in range(GROUPS):
        follower.append(GroupId(group), 1, SESSION)
    for seq in range(1, 40):
        for group in range(GROUPS):
            follower.append(GroupId(group), 1, put_entry(1, seq, value=bytes(SEGMENT // 16)))
    kept = sum(group.core.log.bytes for group in follower.multi.groups.values())
    assert 2 * SEGMENT <= kept < 2.5 * SEGMENT


def leader_of_all():
    leader = Node(groups=GROUPS)
    leader.pass_time(400 * MS)
    leader.run_until_idle()
    return leader


def offer(leader, request):
    """Give each group two requests in turn. Return how many each has accepted."""
    accepted = []
    for group in range(GROUPS):
        for _ in range(2):
            leader.multi.take_requests([msgspec.structs.replace(request, group=group)])
            leader.turn()
        accepted.append(2 - [status for _, status in statuses(leader)].count(Status.BUSY))
    return accepted


def test_pending_writes_are_limited_for_the_node_and_an_idle_group_still_gets_one(monkeypatch):
    leader = leader_of_all()
    monkeypatch.setattr(node.runtime.writes, "QUEUED_BYTES_MAX", 2 * VALUE)
    monkeypatch.setattr(type(leader.store), "queued_bytes", 0)  # as if only followers were slow
    assert offer(leader, write_of(bytes(VALUE - 10))) == [2, 1, 1, 0]


def test_pending_reads_are_limited_for_the_node_and_an_idle_group_still_gets_one(monkeypatch):
    leader = leader_of_all()
    monkeypatch.setattr(node.runtime.reads, "READS_PENDING_MAX", 2)
    for group in leader.multi.groups.values():
        group.apply_next = lambda _now: False
    assert offer(leader, read_of([1, b"k"])) == [2, 1, 1, 0]
