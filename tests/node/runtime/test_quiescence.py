"""Nodes that nobody uses beat once a second. That costs no leader, and no time once somebody needs one."""

import random

import pytest

from node.faults.rules import FaultRules, Rule
from node.raft.types import NodeId
from node.runtime.failure_detector import IDLE_BEAT_NS, IDLE_NS
from node.wire.messages import IDLE
from tests.node.rig import MS, SESSION, write_of
from tests.node.town import BEAT, NODES, Town, of_groups

ELECTION = 320 * MS
GROUPS = pytest.mark.parametrize("groups", [1, 3], ids=["one leader", "three leaders"])


def dozing(groups):
    town = Town(groups, watched=False)
    town.run(IDLE_NS + 3 * IDLE_BEAT_NS)
    town.run(IDLE_BEAT_NS - town.now % IDLE_BEAT_NS + MS)  # the longest pause has just begun
    town.take_sent()
    return town


def follower(town):
    return town.cluster[town.leader(0) % 3 + 1]


@GROUPS
def test_each_leader_beats_once_a_second_and_is_answered(groups):
    town = dozing(groups)
    town.run(10 * IDLE_BEAT_NS)
    sent = town.take_sent()
    assert len(sent) == 10 * groups * 2 * 2
    assert of_groups(sent) == set()
    assert {beat.pace for beat in sent} == {IDLE}
    assert all(node.multi.next_deadline >= town.now + IDLE_BEAT_NS - MS for node in town.nodes())


@GROUPS
def test_a_frozen_leader_is_replaced_after_the_pause(groups):
    town = dozing(groups)
    town.kill(town.leader(0), noticed=False)
    town.run(IDLE_BEAT_NS + ELECTION)
    assert town.leader(0)


@GROUPS
def test_one_write_to_one_follower_ends_the_pause_for_all(groups):
    town = dozing(groups)
    asked = follower(town)
    town.kill(town.leader(0), noticed=False)
    asked.multi.take_requests([write_of(SESSION)])
    asked.turn()
    town.run(ELECTION)
    assert town.leader(0)


@GROUPS
def test_a_killed_leader_is_replaced_and_counts_as_dead_at_once(groups):
    town = dozing(groups)
    town.kill(dead := town.leader(0), noticed=True)
    assert not any(NodeId(dead) in node.multi.detector.alive(town.now) for node in town.nodes())
    town.run(40 * MS)
    assert town.leader(0)


def test_a_leader_without_followers_steps_down():
    town = dozing(1)
    for number in set(NODES) - {town.leader(0)}:
        town.kill(number, noticed=False)
    town.run(2 * IDLE_BEAT_NS)
    assert not town.leader(0)


def test_a_fault_of_one_link_keeps_all_nodes_alert_until_it_ends():
    """The sender cannot rouse its leader. If that dozed on, the roused followers would replace it."""
    mute = Rule(1, "cut", 0, 9 * IDLE_BEAT_NS, links=((2, 1),))
    for number in NODES:
        rules = FaultRules(number, lambda: 0)
        rules.replace([mute])
        assert rules.has_faults
        rules.replace([])
        assert not rules.has_faults


def test_a_late_turn_does_not_take_a_pause_for_silence():
    town = dozing(1)
    follower(town).multi.detector.excuse(50 * MS, town.now)
    town.run(2 * IDLE_BEAT_NS)
    assert of_groups(town.take_sent()) == set()


def test_while_one_follower_is_watched_the_leader_does_not_doze():
    town = dozing(1)
    watched = follower(town)
    for _ in range(80):
        watched.multi.is_in_use = True
        watched.turn()
        town.run(BEAT)
        assert watched.multi.detector.contacts[town.leader(0)] < town.now + IDLE_BEAT_NS
    beats = [x for x in town.take_sent() if (x.sender, x.to) == (town.leader(0), watched.number)]
    assert len(beats) >= 75


@pytest.mark.long(1, core=True)
@GROUPS
@pytest.mark.parametrize("seed", range(3))
def test_uses_at_any_node_and_time_wake_no_group_and_the_nodes_doze_again(groups, seed):
    town, chance = dozing(groups), random.Random(seed)
    for _ in range(12):
        node = town.cluster[chance.choice(NODES)]
        node.multi.is_in_use = True
        node.turn()
        town.run(chance.randrange(IDLE_NS + 2 * IDLE_BEAT_NS))
    town.run(IDLE_NS + IDLE_BEAT_NS)
    assert of_groups(town.take_sent()) == set()
    town.run(IDLE_BEAT_NS)
    assert {beat.pace for beat in town.take_sent()} == {IDLE}
