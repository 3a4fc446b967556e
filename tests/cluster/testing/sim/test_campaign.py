"""Seeds that must hold: 50 by default, 32,000 in the long suite, and each seed that once did not."""

import os
from dataclasses import replace
from functools import partial

import pytest

from cluster.testing.sim.campaigns.campaign import (
    Campaign,
    SeedFailure,
    outcome_of,
    run_campaign,
    run_seed,
)
from cluster.testing.sim.campaigns.parallel import Task, run_task
from cluster.testing.sim.world.plan import PROFILES, Profile, draw_plan
from cluster.testing.sim.world.schedule import GUESTS_ONLY, FaultKind
from cluster.testing.sim.world.world import World
from node.raft import voter
from tests.support.suites import first_by_default, sized
from wal.common.quantities import SECOND

SEEDS = {"lite": 25, "swarm": 25}
CHUNK = 25
CHUNKS = [(profile, first) for profile, n in SEEDS.items() for first in range(1, n + 1, CHUNK)]

REGRESSIONS = {
    (
        "swarm",
        49,
    ): "a sync that fails while a node opens its log ends the process, not the simulator",
    ("swarm", 62): "a disk that was full a moment ago refuses the last operation for certain",
    ("swarm", 196): "a vote that reaches the disk only as a later term is kept, too",
    (
        "swarm",
        1833,
    ): "a duplicated request frame may be refused once and served once: ZeroMQ never does that",
    (
        "lite",
        5002541,
    ): "the log of a process whose recovery lost power wrote to the disk of the next process",
    ("lite", 2348): "a leader sends an entry, and ends on a damaged log within the same turn",
}
"""Profile and seed → what it found. A change of the plan gives a seed another story; the sentence stays."""


def told(campaign: Campaign) -> str:
    return "\n".join(map(str, campaign.failures))


@pytest.mark.parametrize(("profile", "first"), CHUNKS)
@pytest.mark.long(10)
def test_every_seed_holds(profile, first: int) -> None:
    run = partial(run_seed, profile=profile)
    campaign = run_campaign(range(first, first + CHUNK), run=run)
    assert not campaign.failures, f"repeat with the printed command:\n{told(campaign)}"
    assert campaign.acked >= 40 * CHUNK
    assert campaign.faults >= 3 * CHUNK
    assert campaign.copies > 0, "batches are appended again"


@pytest.mark.parametrize(("profile", "seed"), REGRESSIONS)
@pytest.mark.long(3, core=True)
def test_a_seed_that_once_failed_holds(profile: Profile, seed: int) -> None:
    outcome = run_seed(seed, profile=profile)
    assert not isinstance(outcome, SeedFailure), str(outcome)


@pytest.mark.long(30)
def test_a_long_seed_holds() -> None:
    outcome = run_seed(1, profile="soak")
    assert not isinstance(outcome, SeedFailure), str(outcome)
    assert outcome.virtual_ns > 60 * SECOND
    assert outcome.faults >= 30


@pytest.mark.long(30)
@pytest.mark.timeout(7200)
@pytest.mark.parametrize(
    ("profile", "seeds"),
    [("lite", sized(40, 10_000)), ("swarm", sized(20, 2_000)), ("syncs", sized(8, 1_000))],
)
def test_a_campaign_holds(profile, seeds: int, progress_file) -> None:
    """Ended before its end it goes on where it was; `-s` prints the figures."""
    task = Task(1_000_001, seeds, profile)

    def tell(total: Campaign, failed: list[SeedFailure]) -> None:
        for failure in failed:
            print(failure, flush=True)

    total = run_task(task, os.cpu_count() or 1, tell, progress_file(f"{profile}-{seeds}.json"))
    print(
        f"{profile}: {total.seeds} seeds, {total.operations} operations, {total.faults} faults,"
        f" {total.elections} elections, {total.coverage.tuples} tuples,"
        f" {total.ms_per_seed:.0f} ms of CPU per seed"
    )
    assert not total.failures, told(total)
    assert total.seeds == seeds
    if (profile, seeds) == ("swarm", 2_000):
        assert not total.coverage.missing()


@pytest.mark.parametrize("profile", first_by_default(PROFILES))
def test_a_plan_keeps_what_its_profile_promises(profile) -> None:
    for plan in (draw_plan(seed, profile) for seed in range(1, 201)):
        assert plan.profile == profile
        assert len(plan.faults) >= 3
        assert all(fault.at_ns <= plan.safety_ns for fault in plan.faults if fault.number < 3)
        if profile == "lite":
            assert plan.nodes == 5
            assert 100 <= plan.heartbeat_ms <= 250
            assert plan.virtual_ns_min == 8 * SECOND
            assert plan.clients * plan.operations_min >= 60


def test_a_profile_that_does_not_exist_is_refused() -> None:
    with pytest.raises(ValueError, match="lite, swarm, soak"):
        draw_plan(1, "huge")  # type: ignore[arg-type]


@pytest.mark.long(1, core=True)
def test_seeds_differ_in_all_that_a_plan_may_draw() -> None:
    plans = [draw_plan(seed, "swarm") for seed in range(1, 201)]
    assert {plan.nodes for plan in plans} == {1, 2, 3, 5, 7}
    assert {plan.groups for plan in plans} == {1, 2, 3, 4}
    assert {plan.compaction.pinned_segments_max for plan in plans} == {0, 1, 4}
    assert {plan.policy.prepare for plan in plans} == {
        "recycle",
        "append",
        "zero_fill",
        "fallocate",
    }
    for choice in ("codec", "torn", "reports_death", "apply_ns"):
        assert len({getattr(plan, choice) for plan in plans}) == 2, choice
    assert {fault.kind for plan in plans for fault in plan.faults} == set(FaultKind) - set(
        GUESTS_ONLY
    )
    assert all(len(plan.faults) >= 3 for plan in plans)
    assert all(plan.clients * plan.operations >= 60 for plan in plans)


@pytest.mark.long(10)
def test_a_fault_left_out_leaves_the_others_as_they_were() -> None:
    plan = draw_plan(3)
    faults = plan.faults
    assert len(faults) > 3
    for fault in faults:
        others = tuple(each for each in faults if each.number != fault.number)
        outcome = outcome_of(World(replace(plan, faults=others)))
        assert not isinstance(outcome, SeedFailure), str(outcome)
        assert outcome.faults == len(faults) - 1


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize("first", [1, 1_001, 2_001])
def test_a_few_failover_seeds_find_votes_that_ignore_terms(first, monkeypatch) -> None:
    with monkeypatch.context() as planted:
        planted.setattr(voter, "is_up_to_date", lambda log, index, _: index >= log.last_index)
        outcomes = (run_seed(seed, profile="failover") for seed in range(first, first + 40))
        found = next(outcome for outcome in outcomes if isinstance(outcome, SeedFailure))
    assert "leader completeness" in str(found)
    assert not isinstance(run_seed(found.seed, profile="failover"), SeedFailure)
