"""Runs each scenario on real nodes that have a planted bug, and prints what fails.

python -m tests.planted.chaos_table [SCENARIO...]
python -m tests.planted.chaos_table --write       puts the table into docs/reference/planted-bugs.md
"""

import argparse
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from cluster.common.exits import CommandError
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.testing.chaos.evidence.record import new_directory
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario.files import load
from cluster.testing.chaos.scenario.script import Scenario
from tests.planted.chaos_bugs import BUGS

ROOT = Path(__file__).resolve().parents[2]
DOCUMENT = ROOT / "docs" / "reference" / "planted-bugs.md"
BEGIN, END = "<!-- planted bugs: begin -->", "<!-- planted bugs: end -->"
SEEDS = 4


def run_with_bug(scenario: Scenario, seed: int, out: Path) -> RunResult:
    program = NodeProgram("tests.planted.chaos_bugs", (str(ROOT),), {"scenario": scenario.name})
    return run_scenario(scenario, seed, new_directory(out, scenario.name, seed), program=program)


def row(out: Path, name: str) -> str:
    """The run without faults shows that the scenario finds the bug, and not just any load."""
    scenario, calm, seen = load(name), "–", "– | not found"
    for seed in range(1, SEEDS + 1):
        try:
            result = run_with_bug(scenario, seed, out)
            print(result, file=sys.stderr, flush=True)
            if failed := [one.judge for one in result.problems if one.verdict == "fail"]:
                running = replace(scenario.cluster, hold=False)
                no_faults = replace(scenario, cluster=running, step=(), seconds=2)
                calm = run_with_bug(no_faults, seed, out).verdict
                seen = f"{seed} | {', '.join(failed)}"
                break
        except CommandError as error:  # such a cluster may not even start
            print(f"{name}, seed {seed}: {error}", file=sys.stderr)
    return f"| `{name}` | {BUGS[name].__name__.replace('_', ' ')} | {calm} | {seen} |\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=list(BUGS))
    parser.add_argument("--write", action="store_true")
    parser.add_argument("--out", type=Path, default=Path("raftdeck-runs"))
    options = parser.parse_args()
    with ProcessPoolExecutor(3) as pool:
        rows = list(pool.map(partial(row, options.out), options.names))
    table = "| scenario | planted bug | without faults | seed | checks that fail |\n|---|---|---|---|---|\n"
    table += f"{''.join(rows)}\n{sum('not found' not in one for one in rows)} of {len(rows)} are found.\n"
    print(table, end="")
    if options.write:
        before, rest = DOCUMENT.read_text(encoding="utf-8").split(BEGIN)
        DOCUMENT.write_text(f"{before}{BEGIN}\n{table}{END}{rest.split(END)[1]}", encoding="utf-8")


if __name__ == "__main__":
    main()
