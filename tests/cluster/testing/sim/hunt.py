"""Loads planted bugs, and searches for seeds that find them."""

import importlib.util
import re
from functools import partial
from types import ModuleType

import pytest

from cluster.testing.sim.campaigns.campaign import RunSeed, SeedFailure, run_seed
from tests.planted.clues import Clue
from tests.support.paths import PLANTED


def load_planted(name: str) -> ModuleType:
    path = PLANTED / name
    spec = importlib.util.spec_from_file_location(path.stem, path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


RUNS: tuple[RunSeed, ...] = (
    partial(run_seed, profile="lite"),
    partial(run_seed, profile="swarm"),
)


def find(planted, clue: Clue, seeds: range, runs: tuple[RunSeed, ...] = RUNS) -> None:
    """Run the seed of the clue, then the others, until one fails with the finding of the clue."""
    others: set[str] = set()
    with planted():
        for seed in (clue.seed, *seeds):
            for run in runs:
                outcome = run(seed)
                if isinstance(outcome, SeedFailure):
                    if re.search(clue.finding, outcome.text):
                        print(f"seed {seed}: {outcome.text}")
                        return
                    others.add(outcome.kind)
    pytest.fail(f"no seed says {clue.finding!r}; other findings: {sorted(others)}")
