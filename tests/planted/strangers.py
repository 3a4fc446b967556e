"""Measures what the simulator still finds if a faulty Raft sends no status and has other names for its messages.

    python -m tests.planted.strangers results.json           run, or go on from that file
    python -m tests.planted.strangers results.json --show    only print what the file holds
    python -m tests.planted.strangers other.json --majority  as with `sim run --majority`

The faulty programs are the wrong mutants of the reference Raft and ten bugs of `real_raft_bugs`. Each gets
400 seeds with its status. If one of them fails, it gets twice as many in each of two styles of `disguises`.
All programs get a few seeds before any gets many, so an unfinished run already says much.
The exit code is 0 if each style finds at least 90 % of what is found with a status, in at most twice
the seeds in total.
"""

import argparse
import json
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from cluster.testing.sim.guests.plan import draw_guest_plan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.world import run_guest
from tests.planted.disguises import STYLES, disguised
from tests.planted.hunt import planted
from tests.planted.real_raft_bugs import BUGS
from tests.planted.reference_mutants import MUTANTS, NODES, SEEDS, WRONG

STATUS = "status"
SHARE_MIN = 0.9
_REAL_BUGS = list(BUGS)[:10]
"""Most later ones concern members, which the simulator changes only for a program with a status."""
_ROUNDS = (2, 6, 15, 40, 100, 200, SEEDS)
"""The seeds that a program with a status has had after each round."""
_STEP_S = 120
"""Real time for one step, so that a busy machine does not look like a hang."""


@dataclass
class Search:
    """One program in one style. If `check` is not empty, that check failed in the last of the seeds."""

    seeds: int = 0
    check: str = ""
    has_warned: bool = False
    """Whether a seed has warned of something that fails a run only with a status."""


Results = dict[str, dict[str, Search]]
"""By style, and then by program."""


def sources() -> dict[str, str]:
    """Return the source of each faulty program."""
    with tempfile.TemporaryDirectory() as directory:
        real = {name: planted(name, Path(tempfile.mkdtemp(dir=directory))) for name in _REAL_BUGS}
        texts = {name: path.read_text(encoding="utf-8") for name, path in real.items()}
    return {name: MUTANTS[name] for name in WRONG} | texts


def extend(search: Search, source: str, seeds: int, nodes: int | None, *, majority: bool) -> None:
    """Run further seeds, until one fails or the search has had `seeds`."""
    with tempfile.TemporaryDirectory() as directory:
        (program := Path(directory, "node.py")).write_text(source, encoding="utf-8")
        with Processes(command_for((sys.executable, "-I", "-S", program), _STEP_S)) as processes:
            while not search.check and search.seeds < seeds:
                plan = draw_guest_plan(search.seeds + 1, nodes=nodes)
                run = run_guest(replace(plan, demands_majority=majority), processes)
                search.seeds += 1
                search.check = run.failure.kind if run.failure else ""
                search.has_warned |= any("only if the program reports" in x for x in run.warnings)


def advance(
    results: Results, programs: dict[str, str], styles: list[str], *, majority: bool
) -> Iterator[None]:
    """Do the searches that are left, and yield after each piece of work."""
    for seeds in _ROUNDS:
        for name, source in programs.items():
            for style in styles:
                is_own = style == STATUS
                if not is_own and not results[STATUS].get(name, Search()).check:
                    continue
                search = results.setdefault(style, {}).setdefault(name, Search())
                if not search.check and search.seeds < (most := seeds if is_own else 2 * seeds):
                    text = source if is_own else disguised(source, style)
                    extend(search, text, most, NODES.get(name), majority=majority)
                    yield


def show(results: Results, names: list[str], styles: list[str]) -> bool:
    """Print the programs that a style has not found, and the sums. Tell whether the goal is met."""
    own = {name: results[STATUS].get(name, Search()) for name in names}
    found = {name: search for name, search in own.items() if search.check}
    left = sum(not search.check and search.seeds < SEEDS for search in own.values())
    print(f"{STATUS}: {len(found)} of {len(names)} found; {left} searches are unfinished")
    is_met = bool(found) and not left
    for style in (style for style in styles if style != STATUS):
        theirs = {name: results.get(style, {}).get(name, Search()) for name in found}
        both = [name for name in found if theirs[name].check]
        soon = sum(theirs[name].seeds <= 2 * found[name].seeds for name in both)
        left = sum(not one.check and one.seeds < 2 * SEEDS for one in theirs.values())
        spent, usual = (sum(part[name].seeds for name in both) for part in (theirs, found))
        print(
            f"{style}: {len(both)} of these {len(found)} found ({len(both) / max(1, len(found)):.0%}),"
            f" in {spent:,} seeds instead of {usual:,}; {soon} within twice their own seeds;"
            f" {left} searches are unfinished"
        )
        for name in (name for name in found if name not in both):
            was = f"with a status, seed {found[name].seeds}: {found[name].check}"
            how = ", but warns" if theirs[name].has_warned else ""
            print(f"  passes {theirs[name].seeds} seeds{how}: {name} ({was})")
        is_met = is_met and len(both) >= SHARE_MIN * len(found) and spent <= 2 * usual
    return is_met


def main() -> int:
    """Run the experiment, and keep its results after each piece of work."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("file", type=Path, help="holds the results so far")
    parser.add_argument("--show", action="store_true", help="run nothing")
    parser.add_argument("--majority", action="store_true", help="use it with a file of its own")
    parser.add_argument("--only", default="", help="only programs whose names contain this")
    parser.add_argument(
        "--styles", nargs="+", choices=(STATUS, *STYLES), default=[STATUS, "pascal", "kebab"]
    )
    given = parser.parse_args()
    stored = json.loads(given.file.read_text(encoding="utf-8")) if given.file.exists() else {}
    results = {STATUS: {}} | {
        style: {name: Search(**one) for name, one in part.items()} for style, part in stored.items()
    }
    programs = {name: source for name, source in sources().items() if given.only in name}
    work = advance(results, programs, given.styles, majority=given.majority)
    for _ in () if given.show else work:
        draft = given.file.with_suffix(".draft")
        draft.write_text(json.dumps(results, default=asdict, indent=1), encoding="utf-8")
        draft.replace(given.file)
    return int(not show(results, list(programs), given.styles))


if __name__ == "__main__":
    sys.exit(main())
