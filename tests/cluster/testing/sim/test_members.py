"""Nodes are added, removed and replaced while clients work and other faults strike."""

from dataclasses import replace

import pytest

from cluster.testing.sim.campaigns.campaign import SeedFailure, outcome_of
from cluster.testing.sim.checks.coverage import Coverage, Mark
from cluster.testing.sim.world.atlas import FaultAtlas, Flip
from cluster.testing.sim.world.plan import Plan, draw_plan
from cluster.testing.sim.world.schedule import LIVES, FaultKind, ScheduledFault
from cluster.testing.sim.world.world import World
from node.raft.types import NodeId
from node.runtime.compaction import CompactionPolicy
from wal.common.quantities import MS, SECOND

QUIET = replace(draw_plan(1, "lite"), faults=(), lasting=None, codec=False, hold_bytes_max=0)
SMALL = CompactionPolicy(1_000, 0)
NODES = [NodeId(number) for number in range(1, 12)]


def members(
    number: int, at_ms: int, victims: str, new: int = 0, runs_on_ms: int = 0
) -> ScheduledFault:
    return ScheduledFault(number, at_ms * MS, FaultKind.MEMBERS, victims, runs_on_ms * MS, new)


def ran(*faults: ScheduledFault, plan: Plan = QUIET) -> tuple[World, Coverage]:
    coverage = Coverage()
    world = World(replace(plan, faults=faults), coverage=coverage)
    outcome = outcome_of(world)
    assert not isinstance(outcome, SeedFailure), str(outcome)
    return world, coverage


def assert_calm(world: World, coverage: Coverage) -> None:
    """After the first election, others came only where the world asked for a transfer."""
    assert world.elections <= 1 + coverage.marks[Mark.HANDED_OVER]


@pytest.mark.parametrize(
    ("victims", "new", "count"),
    [("none", 2, 7), ("one", 0, 4), ("leader", 0, 4), ("minority", 1, 4), ("all", 1, 1)],
)
@pytest.mark.long(1)
def test_the_voters_become_those_that_the_operator_wants(
    victims: str, new: int, count: int
) -> None:
    world, coverage = ran(members(0, 1000, victims, new))
    assert len(world.operator.wish) == count
    for node in world.members():
        core = node.multi.groups[world.groups[0]].core
        assert core.membership.voters == world.operator.wish
        assert not core.membership.is_changing
    assert bool(coverage.marks[Mark.PROMOTED]) == bool(new)
    stopped = [node.node for node in world.nodes.values() if not node.up]
    assert stopped == [node for node in world.nodes if node not in world.operator.wish]


@pytest.mark.long(1, core=True)
def test_every_node_is_replaced_twice_and_nothing_is_lost() -> None:
    """Also the clients must find nodes that they did not know."""
    world, coverage = ran(members(0, 1000, "all", 5, 500), members(1, 3500, "all", 3, 500))
    assert world.operator.wish == (11, 12, 13)
    assert coverage.marks[Mark.LEADER_REMOVED] == 2


@pytest.mark.long(3)
def test_a_removed_node_that_runs_on_does_no_harm() -> None:
    """It asks for votes, and the others have a leader (HomeStore #764)."""
    world, coverage = ran(members(0, 1000, "minority", 0, 60_000))
    removed = [node for node in world.nodes.values() if node.node not in world.operator.wish]
    assert all(node.up for node in removed)
    assert_calm(world, coverage)


@pytest.mark.long(1)
def test_new_nodes_get_snapshots_without_an_election() -> None:
    """Large snapshots delayed heartbeats elsewhere (etcd #6753)."""
    plan = replace(QUIET, compaction=SMALL, value_bytes=(2500,), piece_bytes=500)
    world, coverage = ran(members(0, 3000, "none", 2), plan=plan)
    assert coverage.marks[Mark.FETCHED]
    assert_calm(world, coverage)


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize("seed", [1, 2, 3, 4])
def test_a_node_that_returns_with_an_empty_directory_is_refused_and_replaced(seed: int) -> None:
    """It would have no data, and could vote twice (qdrant #1235)."""
    wiped = ScheduledFault(0, 1000 * MS, FaultKind.WIPE, "one", 100 * MS)
    world, coverage = ran(wiped, members(1, 2000, "lost", 1), plan=replace(QUIET, seed=seed))
    [lost] = world.play.atlas.wiped
    assert coverage.marks[Mark.WIPE_REFUSED] == 1
    assert lost not in world.operator.wish
    assert len(world.members()) == 5


@pytest.mark.long(3, core=["1"])
@pytest.mark.parametrize("seed", range(1, 9))
def test_a_snapshot_may_be_ahead_of_the_log_after_a_power_cut(seed: int) -> None:
    """The leader applied what only the others had stored (PySyncObj #197)."""
    stalled = ScheduledFault(0, 2000 * MS, FaultKind.STALL_DISK, "leader", 1000 * MS, 600)
    power = ScheduledFault(1, 2400 * MS, FaultKind.POWER, "all", 100 * MS)
    ran(stalled, power, plan=replace(QUIET, seed=seed, compaction=SMALL))


def test_damage_may_hit_a_minority_of_the_old_and_of_the_new_voters() -> None:
    old, new = NODES[:3], NODES[2:7]
    atlas = FaultAtlas([old, new])
    atlas.flips[NODES[2]] = [Flip("wal/00000001.wal", 0, 1)]
    assert not atlas.may_damage(NODES[0]), "two of the three old ones"
    assert atlas.may_damage(NODES[3])
    assert not atlas.may_damage(NODES[3], [NODES[4]]), "three of the five new ones"
    assert not atlas.is_sound(NODES[2:3], 2)
    assert atlas.is_sound(NODES[2:3], 3)


@pytest.mark.long(1, core=True)
def test_a_change_that_would_leave_too_few_good_disks_is_refused() -> None:
    wiped = ScheduledFault(0, 1000 * MS, FaultKind.WIPE, "one", 100 * MS)
    plan = replace(QUIET, nodes=3, seed=2)
    world, _ = ran(wiped, members(1, 1500, "leader"), plan=plan)
    assert len(world.operator.wish) == 3


def test_changes_of_members_move_no_other_fault() -> None:
    for seed in range(1, 60):
        faults = [fault for fault in draw_plan(seed, "lite").faults if fault.kind not in LIVES]
        first = min(
            [fault.number for fault in faults if fault.kind is FaultKind.MEMBERS],
            default=len(faults),
        )
        assert all((fault.kind is FaultKind.MEMBERS) == (fault.number >= first) for fault in faults)


@pytest.mark.parametrize("profile", ["lite", "swarm", "soak"])
def test_members_change_in_every_profile(profile: str) -> None:
    plans = [draw_plan(seed, profile) for seed in range(1, 41)]  # type: ignore[arg-type]  # a name
    changing = [
        plan for plan in plans if any(fault.kind is FaultKind.MEMBERS for fault in plan.faults)
    ]
    assert len(changing) > 8


@pytest.mark.long(3)
def test_a_change_goes_on_when_leaders_die() -> None:
    deaths = [
        ScheduledFault(number, (1000 + 400 * number) * MS, FaultKind.CRASH, "leader", SECOND)
        for number in range(4)
    ]
    world, _ = ran(*deaths, members(4, 1100, "minority", 2), members(5, 2300, "leader", 1))
    assert len(world.operator.wish) == 5


def test_drawn_learners_stay_or_are_promoted_or_removed() -> None:
    fates = set()
    for number in range(1, 20):
        world, _ = ran(members(number, 500, "one"), plan=replace(QUIET, learners=True))
        membership = world.nodes[world.leader()].multi.groups[0].core.membership
        new = QUIET.nodes + 1
        fates.add((new in membership.voters, new in membership.permanent_learners))
        if len(fates) == 3:
            break
    assert fates == {(True, False), (False, True), (False, False)}
