"""Contacts, beats for quiescent groups, and the loop's own lag. See `node.runtime.failure_detector`."""

from collections.abc import Iterable

import pytest

from node.raft.types import FOREVER, GroupId, NodeId, Role, Term
from node.runtime.failure_detector import FailureDetector
from node.wire.messages import NodeBeat
from tests.node.rig import MS, Node

LOW, HIGH, INTERVAL = 150 * MS, 300 * MS, 75 * MS
LOOK = 250 * MS


class Rig:
    """Node 1 of three with two groups, whose failure detector the test feels by hand."""

    def __init__(self, voters: int = 3) -> None:
        self.node = Node(1, voters=voters, groups=2)
        self.detector: FailureDetector = self.node.multi.detector
        self.now = self.node.clock.now

    def hear(self, *peers: int) -> list[bool]:
        return [self.detector.heard(NodeId(peer), self.now) for peer in peers]

    def quiesce(self, *groups: int, leader: int) -> None:
        """Let groups be quiescent under a leader."""
        for number in groups:
            core = self.node.multi.groups[GroupId(number)].core
            core.leader, core.quiescent = NodeId(leader), True
            core.role = Role.LEADER if leader == 1 else Role.FOLLOWER
        self.note_quiescent(*groups)

    def wake(self, *groups: int) -> None:
        for number in groups:
            self.node.multi.groups[GroupId(number)].core.quiescent = False
        self.note_quiescent(*groups)

    def note_quiescent(self, *groups: int) -> list[GroupId]:
        touched = {GroupId(number): self.node.multi.groups[GroupId(number)] for number in groups}
        return self.detector.note_quiescent(touched, self.now)

    def beats(self) -> list[tuple[int, bool]]:
        """Return who is sent a beat now, and whether it is asked for one."""
        return [(beat.to, beat.ack) for beat in self.detector.beats(self.now)]

    def wake_unheard(self) -> list[int]:
        woken = self.detector.wake_unheard(self.now)
        return [group.core.config.group for group in woken]

    def turn(self, lags: Iterable[int]) -> list[tuple[int, int]]:
        """Let turns of these lags pass; return the timeouts that came of it."""
        detector = self.detector
        changes = [detector.timeouts for lag in lags if detector.note_lag(lag, self.now)]
        return [(found.low, found.high) for found in changes]


@pytest.fixture
def rig() -> Rig:
    """Both peers have just been heard."""
    made = Rig()
    made.hear(2, 3)
    return made


# ---- beats ---------------------------------------------------------------------------------------


def test_a_node_beats_as_long_as_it_leads_a_group_at_rest(rig):
    assert rig.beats() == []
    rig.quiesce(0, leader=1)
    assert rig.beats() == [(2, False), (3, False)]
    rig.wake(0)
    rig.now += INTERVAL
    assert rig.beats() == []


def test_a_node_whose_groups_rest_under_others_sends_no_beats(rig):
    rig.quiesce(0, leader=2)
    rig.quiesce(1, leader=3)
    rig.now += 10 * INTERVAL
    assert rig.beats() == []


def test_there_is_one_beat_per_peer_and_interval_for_all_groups(rig):
    rig.quiesce(0, 1, leader=1)
    sent = 0
    for _ in range(100):
        rig.hear(2, 3)
        sent += len(rig.beats())
        rig.now += INTERVAL // 10
    assert sent == 2 * 10


def test_a_group_that_joins_those_at_rest_moves_no_beat(rig):
    rig.quiesce(0, leader=1)
    rig.beats()
    rig.now += INTERVAL // 2
    rig.quiesce(1, leader=1)
    assert rig.beats() == []
    assert rig.detector.next_deadline == rig.now + INTERVAL // 2


def test_a_beat_asks_for_an_answer_only_after_a_silence(rig):
    rig.quiesce(0, leader=1)
    rig.beats()
    rig.now += LOW * 2 // 3
    rig.hear(3)
    assert rig.beats() == [(2, False), (3, False)]
    rig.now += INTERVAL
    assert rig.beats() == [(2, True), (3, False)]


def test_a_beat_that_asks_is_answered_once_and_one_that_does_not_is_not(rig):
    for ack in (True, False):
        rig.detector.take_beat(NodeBeat(GroupId(0), NodeId(3), NodeId(1), Term(0), ack))
        assert rig.beats() == ([(3, False)] if ack else [])
        assert rig.beats() == []


def test_a_node_without_peers_sends_no_beats():
    rig = Rig(1)
    rig.quiesce(0, 1, leader=1)
    assert rig.beats() == []
    assert rig.detector.next_deadline == FOREVER


# ---- contacts ------------------------------------------------------------------------------------


def test_a_peer_returns_when_it_was_silent_for_longer_than_the_longest_timeout():
    rig = Rig()
    assert rig.hear(2) == [True], "the first time"
    rig.now += HIGH
    assert rig.hear(2) == [False]
    rig.now += HIGH + 1
    assert rig.hear(2) == [True]


def test_the_groups_of_a_silent_leader_wake_and_no_others(rig):
    rig.quiesce(0, leader=2)
    rig.quiesce(1, leader=3)
    rig.now += LOW - 1
    rig.hear(3)
    assert rig.wake_unheard() == []
    rig.now += 1
    assert rig.detector.next_deadline <= rig.now
    assert rig.wake_unheard() == [0]
    assert list(rig.detector.quiescent) == [1]
    assert rig.detector.next_deadline == rig.now - 1 + LOW


def test_every_frame_of_the_leaders_node_puts_the_judgement_off(rig):
    rig.quiesce(0, leader=2)
    for _ in range(10):
        rig.now += LOW - 1
        assert rig.wake_unheard() == []
        rig.hear(2)
        assert rig.detector.next_deadline == rig.now + LOW


def test_a_node_that_leads_looks_for_its_quorum_once_per_timeout(rig):
    rig.quiesce(0, leader=1)
    rig.beats()
    looks: list[int] = []
    rig.node.multi.groups[GroupId(0)].core.check_quiescence = looks.append
    for _ in range(60):
        rig.now += 10 * MS
        rig.hear(2, 3)
        rig.wake_unheard()
    assert len(looks) == 4


def test_a_leader_without_contact_steps_down_in_all_its_quiescent_groups(rig):
    rig.quiesce(0, 1, leader=1)
    rig.now += HIGH + 1
    assert rig.wake_unheard() == [0, 1]
    roles = {group.core.role for group in rig.node.multi.groups.values()}
    assert roles == {Role.FOLLOWER}
    assert rig.detector.next_deadline == FOREVER


def test_a_group_that_rests_and_has_nothing_to_apply_needs_no_turns(rig):
    rig.quiesce(0, leader=2)
    assert rig.note_quiescent(0, 1) == [0]


def test_a_node_that_slept_gives_its_peers_that_time_but_no_more_than_a_timeout(rig):
    rig.quiesce(0, leader=2)
    rig.now += 400 * MS
    rig.detector.excuse(300 * MS, rig.now)
    assert rig.detector.contacts[NodeId(2)] == rig.now - 250 * MS
    rig.hear(3)
    rig.detector.excuse(300 * MS, rig.now)
    assert rig.detector.contacts[NodeId(3)] == rig.now, "never ahead of the clock"


def test_a_node_that_is_always_late_notices_a_silent_leader_all_the_same(rig):
    """The lateness of one silence is forgiven once; else an overloaded node would wait for ever."""
    rig.quiesce(0, leader=2)
    woken: list[int] = []
    for _ in range(20):
        rig.now += 30 * MS
        rig.detector.excuse(30 * MS, rig.now)
        woken += rig.wake_unheard()
    assert woken == [0]


def test_lateness_is_subtracted_again_after_each_contact(rig):
    for _ in range(3):
        rig.hear(2)
        rig.now += 100 * MS
        rig.detector.excuse(40 * MS, rig.now)
        assert rig.detector.contacts[NodeId(2)] == rig.now - 60 * MS


# ---- lag -----------------------------------------------------------------------------------------


def test_one_sleep_does_not_stretch_the_timeouts(rig):
    """Of fewer samples than 128 the 99th percentile is the maximum."""
    assert rig.turn([0] * 126 + [500 * MS]) == []
    rig.now += LOOK
    assert rig.turn([0] * 200) == []


def test_a_node_that_starts_on_an_overloaded_machine_adapts_within_a_few_turns(rig):
    changes = []
    for _ in range(8):
        rig.now += LOOK
        changes += rig.turn([LOOK])
    assert changes == [(1000 * MS, 2000 * MS)]


def test_a_loop_that_lags_stretches_the_timeouts_and_a_quiet_one_restores_them(rig):
    changes = []
    for lag in (30 * MS, 0):
        for _ in range(12):
            rig.now += LOOK
            changes += rig.turn([lag] * 64)
    assert changes == [(LOW * 2, HIGH * 2), (LOW, HIGH)]
    assert (rig.detector.timeouts.low, rig.detector.stalls.lag_p99_ns) == (LOW, 0)


def test_the_timeouts_follow_at_most_four_times_a_second(rig):
    rig.now += LOOK
    assert rig.turn([20 * MS] * 127) == []
    rig.now += LOOK - 1
    assert rig.turn([20 * MS] * 50) == []
    rig.now += 1
    assert rig.turn([20 * MS]) == [(200 * MS, 400 * MS)]


def test_turns_beyond_half_a_timeout_are_counted_as_stalls(rig):
    rig.turn([LOW // 2, LOW // 2 + 1, 900 * MS, 80 * MS, 1])
    stalls = rig.detector.stalls
    assert (stalls.count, stalls.longest_ns, stalls.last_ns) == (3, 900 * MS, 80 * MS)
