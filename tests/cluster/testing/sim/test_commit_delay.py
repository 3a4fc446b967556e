"""The simulator reaches the commit delay."""

from dataclasses import replace

import pytest

from cluster.testing.sim.campaigns.campaign import SeedFailure, outcome_of
from cluster.testing.sim.world.plan import draw_plan
from cluster.testing.sim.world.world import World
from node.runtime.commit_delay import NEXT_TURN_NS, CommitDelay
from tests.support.suites import sized


def crowded(seed):
    """Return the faults of a seed, with clients that write again as soon as they have their answer."""
    plan = draw_plan(seed, "swarm")
    policy = replace(plan.policy, commit_siblings=2)
    return replace(plan, groups=1, clients=8, operations=150, pace_ns=1, policy=policy)


@pytest.mark.long(10)
def test_seeds_pass_in_which_leaders_hold_writes_back(monkeypatch):
    waits = []
    wait_ns = CommitDelay.wait_ns

    def counted(*arguments):
        waits.append(wait_ns(*arguments))
        return waits[-1]

    monkeypatch.setattr(CommitDelay, "wait_ns", counted)
    for seed in range(1, sized(4, 200)):
        outcome = outcome_of(World(crowded(seed)))
        assert not isinstance(outcome, SeedFailure), str(outcome)
    assert sum(wait > NEXT_TURN_NS for wait in waits) > 10
