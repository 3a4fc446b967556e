"""Campaigns with fixed seeds for CI, and with new ones. A failure names the command that repeats it."""

import secrets

import pytest

from cluster.testing.sim.campaigns.parallel import Task, run_task
from tests.support.suites import sized

SEEDS = {"lite": 120, "swarm": 80, "dlog": 15, "transactions": 10, "settings": 12, "syncs": 24}
"""Together about two and a half minutes of one slow core."""


def assert_holds(task):
    total = run_task(task, 1, lambda *_: None)
    assert not total.failures, "\n".join(map(str, total.failures))
    assert total.seeds == task.seeds
    assert total.acked > 10 * task.seeds


@pytest.mark.long(30, core=["dlog", "transactions", "settings", "syncs"])
@pytest.mark.parametrize("profile", SEEDS)
def test_fixed_seeds_hold(profile):
    assert_holds(Task(1, SEEDS[profile] // 2, profile))


@pytest.mark.long(30)
@pytest.mark.timeout(900)
@pytest.mark.parametrize("profile", SEEDS)
def test_new_seeds_hold(profile, capsys):
    task = Task(10**9 + secrets.randbelow(10**12), SEEDS[profile] // sized(2, 1), profile)
    with capsys.disabled():  # also if the run never ends
        print(f"\nraftdeck sim run --profile {profile} --seed {task.first} --seeds {task.seeds}")
    assert_holds(task)
