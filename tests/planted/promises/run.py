"""Play each server in memory, right and with each of its flaws, and print the verdicts.

    python -m tests.planted.promises.run [WORKLOAD or FLAW ...] [--seeds 1 2] [--seconds 60]

The targets are those of `verdicts.py`. A failure counts only if it names the expected anomaly.
"""

import argparse
import sys

from tests.planted.promises.listed import PROMISES, SERVER, Flaw
from tests.planted.promises.world import World
from tests.planted.verdict_rows import RIGHT, WRONG
from tests.planted.verdicts import SEEDS, meets_target

SECONDS = 60
"""The default length of a test with a client."""
CASES = [
    (workload, flaw)
    for workload, promises in PROMISES.items()
    if workload != SERVER
    for flaw in (None, *(one for one in promises if isinstance(one, Flaw)))
]


def verdict_of(workload, flaw, seed, seconds=SECONDS):
    """Return the verdict, or what was found in place of the flaw."""
    problems = World(workload, seed, seconds, **({flaw.name: True} if flaw else {})).play()
    if not (failures := [one for one in problems if one.verdict == "fail"]):
        return "unknown" if problems else "pass"
    names = {one.judge for one in failures} | {x.name for one in failures for x in one.anomalies}
    return (
        "fail"
        if flaw and (flaw.found_as or workload.removeprefix("txn-")) in names
        else f"{sorted(names)}"
    )


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("names", nargs="*")
    parser.add_argument("--seeds", nargs="+", type=int, default=SEEDS)
    parser.add_argument("--seconds", type=float, default=SECONDS)
    asked, missed = parser.parse_args(), 0
    if unknown := set(asked.names) - {
        x for name, flaw in CASES for x in (name, flaw and flaw.name)
    }:
        parser.error(f"listed.py has no workload or flaw called {min(unknown)}")
    for workload, flaw in CASES:
        name = flaw.name if flaw else RIGHT
        if not asked.names or {workload, name} & set(asked.names):
            verdicts = [verdict_of(workload, flaw, x, asked.seconds) for x in asked.seeds]
            is_met = meets_target(WRONG if flaw else RIGHT, verdicts)
            missed += not is_met
            print(f"{'met' if is_met else 'MISSED':7}{workload:18}{name:18}", *verdicts, flush=True)
    return int(missed > 0)


if __name__ == "__main__":
    sys.exit(main())
