"""No change between durable sync policies loses a write, and the simulator would notice."""

from dataclasses import replace
from functools import partial

import pytest

from cluster.testing.sim.campaigns.campaign import SeedFailure, run_seed
from cluster.testing.sim.world.plan import Plan, draw_plan
from cluster.testing.sim.world.plan_file import ScheduleError, decode_as, encode_plan
from cluster.testing.sim.world.policies import PolicyChange
from tests.cluster.testing.sim.hunt import find, load_planted
from tests.planted.clues import Clue

bugs = load_planted("policy_bugs.py")
run = partial(run_seed, profile="policies")


@pytest.mark.long(1)
@pytest.mark.parametrize("seed", range(1, 13))
def test_changes_of_the_policy_break_no_invariant(seed):
    outcome = run(seed)
    assert not isinstance(outcome, SeedFailure), str(outcome)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("bug", "finding"),
    [
        (bugs.a_change_switches_syncs_off, "recovery: node . found"),
        (bugs.a_change_completes_queued_records, "ack is durable"),
        (bugs.a_begun_request_is_refused_as_definite, "refused and applied"),
    ],
)
def test_a_planted_bug_is_found(bug, finding):
    find(bug, Clue(1, finding), range(2, 100), (run,))


def test_a_schedule_keeps_its_changes_and_refuses_fixed_fields():
    plan = draw_plan(1, "policies")
    assert decode_as(Plan, encode_plan(plan)).policy_changes == plan.policy_changes != ()
    wrong = replace(plan, policy_changes=(PolicyChange(0, 1, "io=direct"),))
    with pytest.raises(ScheduleError, match="policy_changes 1: a running log cannot change io"):
        decode_as(Plan, encode_plan(wrong))
