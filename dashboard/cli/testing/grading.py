"""The last part of `raftdeck test own-raft`: fixed seeds of the simulator, reported like one more stage."""

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from cluster.common.exits import UsageError
from cluster.common.text.plain import printable
from cluster.testing.check.finding import Finding, Verdict
from dashboard.cli.common.output import note

TRACK: Final = "own-raft"
NAME: Final = "raft-simulator"
FIRST_SEED: Final = 1
SEEDS: Final = 200


def simulate(
    command: Sequence[str], first: int, out: Path, show: Callable[[str], None]
) -> dict[str, Any]:
    """Run the seeds, and return their document. Raises OSError."""
    from cluster.testing.chaos.evidence.record import new_directory
    from cluster.testing.chaos.report.result import TEST_SCHEMA
    from cluster.testing.sim.campaigns.grading import grade

    directory, seeds = new_directory(out, NAME, first), range(first, first + SEEDS)
    try:
        finding = grade(command, seeds, directory, jobs=os.cpu_count() or 1, say=note)
    except UsageError as error:  # the program does not opt in; its stages still count
        finding = Finding("simulator", Verdict.UNKNOWN, str(error))
    lines = [f"{finding.verdict:<7} {NAME}: {finding.reason}", *finding.lines]
    show(printable("\n".join(lines), keep="\n\t").replace("\n", "\n        "))
    return {
        "schema": TEST_SCHEMA,
        "kind": "simulator",
        "scenario": NAME,
        "seed": first,
        "verdict": finding.verdict.value,
        "seconds": round(finding.seconds, 2),
        "checks": [finding.document()],
        "report": str(directory),
    }
