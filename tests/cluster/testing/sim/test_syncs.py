"""What was acknowledged with syncs on survives periods without them, and the simulator would notice if not."""

from dataclasses import replace
from functools import partial
from unittest.mock import patch

import pytest

from cluster.testing.sim.campaigns.campaign import SeedFailure, outcome_of, run_seed, traced
from cluster.testing.sim.checks.exposure import Exposure, Period
from cluster.testing.sim.real import scenario_of
from cluster.testing.sim.world.plan import Plan, draw_plan
from cluster.testing.sim.world.plan_file import ScheduleError, decode_as, encode_plan
from cluster.testing.sim.world.policies import SyncTurn
from cluster.testing.sim.world.schedule import FaultKind, ScheduledFault
from cluster.testing.sim.world.world import World
from tests.cluster.testing.sim.hunt import find
from tests.planted.sync_bugs import BUGS, planted, without_late_votes
from wal.common.quantities import MS, SECOND

run = partial(run_seed, profile="syncs")


def cut_of_all(profile, *turns):
    """Three nodes with busy clients lose their power after 0.9 s."""
    plan = draw_plan(1, profile)
    return World(
        replace(
            plan,
            nodes=3,
            groups=1,
            clients=2,
            operations=25,
            pace_ns=80 * MS,
            value_bytes=(8,),
            safety_ns=SECOND,
            heartbeat_ms=30,
            election_ms_min=90,
            election_ms_max=180,
            links=replace(plan.links, loss=0),
            torn=False,
            faults=(ScheduledFault(0, 900 * MS, FaultKind.POWER, "all", MS),),
            sync_turns=tuple(SyncTurn(ms * MS, sync) for ms, sync in turns),
        )
    )


def assert_holds(outcome):
    assert not isinstance(outcome, SeedFailure), str(outcome)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("profile", ["swarm", "dlog"])
def test_a_loss_without_syncs_is_excused(profile):
    assert_holds(outcome_of(cut_of_all(profile, (0, "off"))))


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("profile", "finding"), [("swarm", "exactly-once: lost"), ("dlog", "is gone|one record per")]
)
def test_the_same_loss_is_found_without_its_excuse(profile, finding):
    with patch.object(Exposure, "excuses", lambda *_: False):
        outcome = outcome_of(cut_of_all(profile, (0, "off")))
    assert isinstance(outcome, SeedFailure)
    assert any(words in outcome.text for words in finding.split("|")), outcome.text


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("profile", ["swarm", "dlog"])
def test_a_power_cut_after_the_switch_to_syncs_excuses_nothing(profile):
    world = cut_of_all(profile, (0, "off"), (700, "group"))
    assert_holds(outcome_of(world))
    (period,) = world.exposure.periods
    assert period.end < 900 * MS
    assert not period.is_lossy


def test_a_leader_that_has_applied_lost_writes_restarts_and_follows_the_others():
    faults = (
        ScheduledFault(0, 600 * MS, FaultKind.POWER, "followers", 20 * MS),
        ScheduledFault(1, 600 * MS, FaultKind.CUT, "leader", 390 * MS),
    )
    plan = replace(cut_of_all("swarm", (0, "off"), (610, "group")).plan, faults=faults)
    outcome, trace = traced(World(plan, tracing=True))
    assert_holds(outcome)
    assert "exits: group 0: the cluster has lost entry" in trace


@pytest.mark.long(1, core=True)
def test_a_node_that_syncs_again_takes_no_snapshot_of_what_the_others_have_lost():
    faults = (
        ScheduledFault(0, 600 * MS, FaultKind.POWER, "followers", 120 * MS),
        ScheduledFault(1, 690 * MS, FaultKind.CUT, "leader", 305 * MS),
    )
    plan = cut_of_all("swarm", (0, "off"), (601, "group")).plan
    assert_holds(outcome_of(World(replace(plan, faults=faults, snapshots_at_ns=(670 * MS,)))))


@pytest.mark.parametrize(
    ("invoked", "completed", "is_excused"),
    [
        (1, 9, False),
        (1, 10, True),
        (12, 13, True),
        (20, 25, True),
        (21, 22, False),
        (31, 32, False),
    ],
)
def test_only_a_write_that_overlaps_a_lossy_period_is_excused(invoked, completed, is_excused):
    exposure = Exposure([Period(10, 20, is_lossy=True), Period(30, 40)])
    assert exposure.excuses(invoked, completed) is is_excused


def test_only_this_profile_turns_the_knob_and_a_schedule_keeps_the_turns():
    plan = draw_plan(1, "syncs")
    assert [turn.sync for turn in plan.sync_turns][:1] == ["off"]
    assert not draw_plan(1, "policies").sync_turns
    assert decode_as(Plan, encode_plan(plan)) == plan
    with pytest.raises(ScheduleError, match="sync_turns 1 sync"):
        decode_as(Plan, encode_plan(plan).replace('"off"', '"never"'))
    with pytest.raises(ScheduleError, match="sync_turns 1 at_ns: -1 is negative"):
        decode_as(Plan, encode_plan(replace(plan, sync_turns=(SyncTurn(-1, "off"),))))


def test_a_seed_on_real_processes_says_that_its_syncs_stay_on():
    plans = (draw_plan(seed, "syncs") for seed in range(1, 9))
    assert all("syncs stay on" in scenario_of(plan).changes for plan in plans)


def test_the_planted_bugs_still_fit_the_code():
    for bug in BUGS:
        with planted(bug):
            pass


@pytest.mark.long(10, core=True)
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_found(bug):
    _, clue = BUGS[bug]
    find(partial(planted, bug), clue, range(1, 200), (run,))


@pytest.mark.long(3)
def test_the_queue_of_syncs_lets_elections_end_even_without_late_votes():
    _, clue = BUGS["elections ignore the queue of syncs"]
    with without_late_votes():
        World(draw_plan(clue.seed, "syncs")).run()
