"""The simulator and the stages together catch the mechanical mutants of the reference Raft.

With `-rP`, each test says what caught its mutant, and how soon. `tests.planted.reference_mutants` lists the survivors.
"""

import sys
import time

import pytest

from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario import files as scenario
from cluster.testing.check.finding import Verdict
from cluster.testing.sim.guests.plan import draw_guest_plan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.world import run_guest
from tests.planted.reference_mutants import (
    ESCAPING,
    FOR_STAGES,
    HARMLESS,
    MUTANTS,
    NODES,
    SEEDS,
    WRONG,
    names,
)


def program(name, directory):
    (directory / "mutant.py").write_text(MUTANTS[name], encoding="utf-8")
    return sys.executable, "-I", "-S", str(directory / "mutant.py")


def failing_seed(words, seeds, nodes=None):
    with Processes(command_for(words)) as processes:
        for seed in range(1, seeds + 1):
            if failure := run_guest(draw_guest_plan(seed, nodes=nodes), processes).failure:
                return f"seed {seed}: {failure.kind}"
    return None


def test_the_tables_name_real_mutants_and_at_most_one_wrong_mutant_in_twenty_escapes():
    assert {*names(HARMLESS), *names(ESCAPING), *NODES, *FOR_STAGES} <= MUTANTS.keys()
    assert len(WRONG) >= max(100, 20 * len(names(ESCAPING)))


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", [name for name in WRONG if name not in names(ESCAPING)])
def test_a_wrong_mutant_is_caught(name, tmp_path):
    words, began = program(name, tmp_path), time.monotonic()
    if found := FOR_STAGES.get(name):
        result = run_scenario(scenario.load(found), 1, tmp_path, bin=words)
        assert result.verdict is Verdict.FAIL, str(result)
    else:
        found = failing_seed(words, SEEDS, NODES.get(name))
        assert found, f"it passes {SEEDS} seeds"
    print(f"caught after {time.monotonic() - began:.0f} s by {found}")


@pytest.mark.process
@pytest.mark.long(10)
@pytest.mark.parametrize("name", names(HARMLESS))
def test_a_harmless_mutant_passes(name, tmp_path):
    assert failing_seed(program(name, tmp_path), 3) is None
