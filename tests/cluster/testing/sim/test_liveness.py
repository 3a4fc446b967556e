"""The liveness phase: a core serves beside each lasting fault, and planted outages are found."""

import json
from dataclasses import replace
from functools import partial
from typing import get_args

import pytest

from cluster.testing.sim.campaigns.campaign import SeedFailure, outcome_of, run_seed, traced
from cluster.testing.sim.campaigns.shrink import shrink
from cluster.testing.sim.checks.coverage import Coverage, Mark
from cluster.testing.sim.real import scenario_of
from cluster.testing.sim.world.liveness.lasting import Lasting, LastingFault
from cluster.testing.sim.world.plan import PROFILES, Plan, draw_plan
from cluster.testing.sim.world.plan_file import ScheduleError, decode_as, encode_plan
from cluster.testing.sim.world.world import World
from node.raft.replication import Leadership
from node.runtime.compaction import CompactionPolicy
from node.runtime.writes import Writes
from node.storage.transfer import SnapshotTransfer
from tests.cluster.testing.sim.hunt import find
from tests.planted.dlog_bugs import edited
from tests.planted.outage_bugs import BUGS, planted
from wal.common.quantities import SECOND


def calm_plan(*faults, profile="failover", **lasting):
    """Three nodes without random faults. The leader gets the lasting ones."""
    plan = draw_plan(2, profile)
    lasting = Lasting((faults,), hits_leader=True, **lasting)
    return replace(plan, nodes=3, faults=(), safety_ns=SECOND, operations=2, lasting=lasting)


def assert_served(plan):
    coverage = Coverage()
    outcome = outcome_of(World(plan, coverage=coverage))
    assert not isinstance(outcome, SeedFailure), str(outcome)
    assert coverage.marks[Mark.CORE_SERVED]


@pytest.mark.parametrize("fault", get_args(LastingFault))
def test_two_nodes_serve_while_the_leader_keeps_a_fault(fault):
    assert_served(calm_plan(fault))


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("fault", get_args(LastingFault))
def test_a_log_serves_while_its_sequencer_keeps_a_fault(fault):
    assert_served(calm_plan(fault, profile="dlog"))


@pytest.mark.parametrize("link", ["cut", "cut-in", "cut-out"])
def test_a_leader_with_a_cut_link_can_be_removed(link):
    assert_served(calm_plan(link, change="remove"))


@pytest.mark.long(3)
def test_a_change_has_twice_the_time_of_a_request_while_its_slow_new_voter_catches_up():
    assert_served(draw_plan(7_154_354, "lite"))


def test_every_profile_has_the_phase():
    assert all(draw_plan(1, profile).lasting for profile in PROFILES)


def test_a_schedule_keeps_its_phase_and_an_older_one_gets_none():
    plan = calm_plan("deaf")
    document = json.loads(encode_plan(plan))
    assert decode_as(Plan, json.dumps(document)) == plan
    assert "stays deaf" in traced(World(plan, tracing=True))[1]
    del document["plan"]["lasting"]
    assert (
        "the core is" not in traced(World(decode_as(Plan, json.dumps(document)), tracing=True))[1]
    )


@pytest.mark.parametrize(
    ("plan", "said"),
    [
        (calm_plan("def"), "there is no 'def'"),
        (calm_plan(), "at least one fault"),
        (calm_plan("dead", change="log"), "has no log"),
        (calm_plan("deaf", idle_ns=-1), "idle_ns: -1 is negative"),
    ],
)
def test_a_wrong_phase_in_a_schedule_is_refused(plan, said):
    with pytest.raises(ScheduleError, match=f"plan.lasting.*{said}"):
        decode_as(Plan, encode_plan(plan))


def test_a_cluster_that_never_quiesces_fails():
    with edited(Leadership.all_quiescent, "not (enough", "not (False"):
        outcome = outcome_of(World(replace(calm_plan("dead"), liveness_ns=2 * SECOND)))
    assert "never quiet" in outcome.text


@pytest.mark.long(10)
def test_shrinking_keeps_only_the_part_of_the_phase_that_fails():
    plan = calm_plan("dead", slow_ns=SECOND, idle_ns=SECOND, change="add")
    with planted("a campaign does not wait for a slow voter"):
        small = shrink(plan, outcome_of(World(plan)), runs=12).plan.lasting
    assert (small.slow_ns, small.idle_ns, small.change) == (SECOND, 0, "")


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_outage_is_found_and_its_seed_passes_without_it(bug):
    profile, clue, _ = BUGS[bug]
    run = partial(run_seed, profile=profile)
    find(partial(planted, bug), clue, range(1, 500), (run,))
    assert not isinstance(outcome := run(clue.seed), SeedFailure), str(outcome)


@pytest.mark.long(3, core=True)
def test_retries_do_not_outrun_a_slow_disk_that_syncs_two_records_at_a_time():
    plan = calm_plan("dead", slow_ns=5 * SECOND)
    plan = replace(plan, groups=4, leases=False, policy=replace(plan.policy, job_records_max=2))
    assert_served(plan)
    with edited(Writes._enqueue, "0 if is_slow else", "0 if self.writes_max else"):
        assert "did not complete" in outcome_of(World(plan)).text


def test_a_seed_on_real_processes_says_that_it_leaves_the_phase_out():
    assert "the lasting faults" in scenario_of(calm_plan("dead")).changes


def test_a_change_that_needs_a_killed_node_costs_no_term():
    world = World(replace(calm_plan("dead"), reports_death=True))
    for node in world.nodes.values():
        node.boot()
    world.heap.run_until(2 * SECOND)
    leader = world.nodes[world.leader()]
    dead, core = leader.node % 3 + 1, leader.multi.groups[0].core
    world.nodes[dead].kill()
    world.connection_lost(dead)
    term = core.term
    for _ in range(4):
        world.heap.run_until(world.heap.now + SECOND)
        leader.change_voters(tuple(sorted((leader.node, dead))), down=[dead])
    assert (core.term, core.membership.voters) == (term, (1, 2, 3))


@pytest.mark.long(3)
def test_the_rejection_of_a_probe_does_not_wait_for_the_slow_syncs_of_another_group(monkeypatch):
    plan = draw_plan(200_087, "swarm")
    World(plan).run()
    monkeypatch.setattr("node.runtime.multiraft._only_refuses", lambda *_: False)
    with pytest.raises(AssertionError, match="did not complete"):
        World(plan).run()


RARE = {
    "a voter returns cut off from the leader": ("failover", 300_962),
    "a slow voter is silent at the start of a term": ("failover", 301_545),
    "a node that is cut from a dozing leader rouses the others": ("swarm", 300_444),
    "a slow quorum looks stalled": ("swarm", 300_515),
    "a failed handover to the preferred node is repeated at once": ("swarm", 12_501_054),
}


@pytest.mark.long(3)
@pytest.mark.parametrize("situation", RARE)
def test_the_core_serves_in_a_rare_situation(situation):
    profile, seed = RARE[situation]
    World(draw_plan(seed, profile)).run()


@pytest.mark.long(3, core=True)
def test_a_full_node_that_fetches_what_it_cannot_store_fails_the_phase():
    plan = calm_plan("full", outruns_full_disk=True)
    plan = replace(plan, hold_bytes_max=0, compaction=CompactionPolicy(1_000, 0))
    assert "needs a snapshot, and its disk stays full" in traced(World(plan, tracing=True))[1]
    assert_served(plan)
    with edited(SnapshotTransfer.take_part, "fetch.sink.allocate(part.size)", "pass"):
        assert "whose disk is full, was sent more than" in outcome_of(World(plan)).text
