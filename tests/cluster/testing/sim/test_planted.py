"""The simulator is itself on trial: it finds bugs that people have really written."""

import re
from dataclasses import replace
from unittest.mock import patch

import pytest

from cluster.testing.sim.campaigns.campaign import SeedFailure, outcome_of, run_seed
from cluster.testing.sim.world.plan import draw_plan
from cluster.testing.sim.world.schedule import DAMAGE
from cluster.testing.sim.world.world import World
from node.raft.core import Core
from tests.cluster.testing.sim.hunt import find, load_planted
from tests.planted import outage_bugs, sync_bugs
from tests.planted.clues import CLUES, CRASH_POINT_CLUES
from tests.support.paths import PLANTED
from tests.support.suites import first_by_default

SEEDS_MAX = 200
RARE_SEEDS_MAX = 2000


bugs = load_planted("raft_bugs.py")
damage = load_planted("damage_bugs.py")
lives = load_planted("incarnation_bugs.py")
FREQUENT = {**bugs.THE_FIVE, **bugs.MORE, **damage.DAMAGE, **lives.LIVES}


def test_the_manual_lists_every_planted_bug_with_its_seed() -> None:
    page = (PLANTED.parents[1] / "docs" / "reference" / "planted-bugs.md").read_text()
    listed = re.findall(r"^\| (.+) \| (\d+) \|$", page, re.MULTILINE)
    clues = CLUES | {name: clue for name, (_, clue) in sync_bugs.BUGS.items()}
    clues |= {name: clue for name, (_, clue, _) in outage_bugs.BUGS.items()} | CRASH_POINT_CLUES
    assert listed == [(name, str(clue.seed)) for name, clue in clues.items()]


@pytest.mark.parametrize("name", first_by_default(FREQUENT, 6, core=True))
def test_a_planted_bug_is_found(name: str) -> None:
    find(FREQUENT[name], CLUES[name], range(1, SEEDS_MAX + 1))


@pytest.mark.long(1)
@pytest.mark.parametrize("name", bugs.RARE)
def test_a_planted_bug_that_needs_a_coincidence_is_found(name: str) -> None:
    find(bugs.RARE[name], CLUES[name], range(1, RARE_SEEDS_MAX + 1))


def test_a_crash_of_the_planted_code_itself_is_no_finding() -> None:
    def broken(*_: object) -> None:
        raise TypeError("the patch does not fit any more")

    with pytest.raises(pytest.fail.Exception, match=r"other findings: \['TypeError'\]"):
        find(lambda: patch.object(Core, "ready", broken), CLUES["ack before fsync"], range(2))


@pytest.mark.parametrize("name", damage.DAMAGE)
@pytest.mark.long(10)
def test_a_bug_about_damage_needs_damage_to_be_found(name: str) -> None:
    with damage.DAMAGE[name]():
        for seed in range(1, 5):
            plan = draw_plan(seed)
            others = tuple(fault for fault in plan.faults if fault.kind not in DAMAGE)
            outcome = outcome_of(World(replace(plan, faults=others)))
            assert not isinstance(outcome, SeedFailure), str(outcome)


def test_a_found_bug_names_its_property_and_the_command_that_repeats_it() -> None:
    with bugs.ack_before_fsync():
        outcome = run_seed(1)
        again = run_seed(1)
    assert isinstance(outcome, SeedFailure)
    assert outcome == again
    assert outcome.kind in ("promise is durable", "ack is durable")
    assert "raftdeck sim replay 1 --profile lite" in str(outcome)


@pytest.mark.long(1, core=True)
def test_nothing_stays_planted() -> None:
    with bugs.ack_before_fsync():
        pass
    assert not isinstance(run_seed(1), SeedFailure)
