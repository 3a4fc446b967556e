"""The test `own-raft` of a user's Raft: its stages, and then fixed seeds of the simulator."""

import os
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

from cluster.common.exits import UsageError
from cluster.common.text.plain import printable
from cluster.testing.chaos.scenario.files import load, stages
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.summary import RunDocument

TRACK: Final = "own-raft"
SIMULATOR_STAGE: Final = "raft-simulator"
FIRST_SEED: Final = 1
SEEDS: Final = 200


def is_track(name: str) -> bool:
    """Tell whether an argument means all stages. A file of the same name takes precedence."""
    return name == TRACK and not os.path.isfile(name)


def stages_in_order() -> list[str]:
    """Return the names of the required stages."""
    return sorted(stages(), key=lambda name: load(name).title)  # each title has the stage's number


def with_stages(names: Iterable[str]) -> list[str]:
    """Return names of scenarios, with the stages in place of `own-raft`."""
    expanded: list[str] = []
    for name in names:
        expanded += stages_in_order() if is_track(name) else [name]
    return expanded


def stage_after(passed: str) -> str | None:
    """Return what to run after a stage has passed; None if `passed` is not a required stage."""
    return dict(pairwise([*stages_in_order(), TRACK])).get(passed)


def run_simulator_stage(
    command: Sequence[str],
    first_seed: int,
    out: Path,
    *,
    show: Callable[[str], None],
    say: Callable[[str], None],
) -> RunDocument:
    """Run a program in the simulator, and report all seeds like one more stage. Raises OSError."""
    from cluster.testing.chaos.evidence.record import new_directory
    from cluster.testing.chaos.report.result import TEST_SCHEMA
    from cluster.testing.sim.campaigns.grading import grade

    directory = new_directory(out, SIMULATOR_STAGE, first_seed)
    seeds = range(first_seed, first_seed + SEEDS)
    try:
        finding = grade(command, seeds, directory, jobs=os.cpu_count() or 1, say=say)
    except UsageError as error:  # the program cannot run on virtual time; its stages still count
        finding = Finding("simulator", Verdict.UNKNOWN, str(error))
    lines = [f"{finding.verdict:<7} {SIMULATOR_STAGE}: {finding.reason}", *finding.lines]
    show(printable("\n".join(lines), keep="\n\t").replace("\n", "\n        "))
    return {
        "schema": TEST_SCHEMA,
        "kind": "simulator",
        "scenario": SIMULATOR_STAGE,
        "seed": first_seed,
        "verdict": finding.verdict.value,
        "seconds": round(finding.seconds, 2),
        "checks": [finding.document()],
        "report": str(directory),
    }
