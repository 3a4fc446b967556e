"""Gives a release and newer code the same inputs, and lists where they behave differently.

    python -m tests.releases.behaviour.compare OLD [NEW] [-k PATTERN] [--seed N]

OLD and NEW are commits; NEW defaults to the working tree. The exit code is 1 if anything differs that
`corrections.py` does not name, or if an input no longer tests anything.

| inputs | what must be equal |
|---|---|
| `queries`: seeded, from a grammar | column names and rows; a query that took under 2 CPU seconds must take under 8 |
| `habits`, `programs`: nodes with relative paths, own files and extra fields | exit codes, verdicts, JSON fields and their types, names of the files left behind |
| `scenarios`: those of the release, simulated where possible | the same |
| `scripts`, `examples`: command lines, and the release's Python examples | the same, and the data that they print |
| `correct`: saves, backups and rotations under `crash-test`, caches and stores under `test`, small writes under `disk full` | exit code 0, and names of the files left behind |
| `old`: the programs that the next release was most likely to hurt, with warnings as errors; one needs `etcd` | as for `programs` |
| `examples/recipes`: read, but not started | ports and commands |

New code may add JSON fields, checks, and files in raftdeck's own directories. OLD must be 0.6.0 or later, and a whole run
takes about 15 minutes. Both sides use the libraries of `.venv`, so the comparison needs no network, but cannot see what
an upgrade of a library changes.
"""

import argparse
import re
import sys
import tempfile
from itertools import zip_longest
from pathlib import Path
from typing import NamedTuple

from tests.releases.behaviour.cases import cases_of
from tests.releases.behaviour.commands import changed_fields, documents_in, observe
from tests.releases.behaviour.corrections import is_corrected, restate
from tests.releases.behaviour.queries import TOO_SLOW, answers, draw_queries
from tests.releases.behaviour.sides import TREE, install

QUERIES = 250
SEEDS = 4
OLD_CPU_S_MAX, NEW_CPU_S_MAX = 2, 8
"""For one query, which usually needs 0.03 s. With the gap between them, noise cannot make a difference."""
UNANSWERED_SHARE_MAX = 0.04
"""The grammar writes only valid queries, but the engine refuses a few."""


class Difference(NamedTuple):
    subject: str
    old: object
    new: object

    def __str__(self):
        return f"{self.subject}\n  old: {self.old!r:.600}\n  new: {self.new!r:.600}"


def compare_queries(old, new, seed, queries):
    """Return the unexplained differences. Queries that cannot be compared are printed, and too many fail."""
    before = answers(old, seed, queries, OLD_CPU_S_MAX)
    after = answers(new, seed, queries, NEW_CPU_S_MAX)
    unanswered, differing = [], []
    for pair in map(Difference, queries, before, after):
        is_slow = pair.old == TOO_SLOW and not is_corrected(old.name, pair)
        if is_slow or (isinstance(pair.old, str) and isinstance(pair.new, str)):
            unanswered.append(pair)
            print(f"not compared: {pair}")
        elif repr(pair.old) != repr(pair.new):  # 1, 1.0 and True are equal in Python
            differing.append(pair)
    found = [x for x in differing if not is_corrected(old.name, x)]
    second = answers(old, seed, [restate(old.name, x.subject) for x in found], NEW_CPU_S_MAX)
    found = [
        x
        for x, rows in zip(found, second, strict=True)
        if not _has_columns(x, rows) and not is_corrected(old.name, x._replace(old=rows))
    ]
    print(
        f"{len(queries) - len(unanswered)} queries compared, {len(differing) - len(found)} corrected"
    )
    return found + (unanswered if len(unanswered) > UNANSWERED_SHARE_MAX * len(queries) else [])


def _has_columns(difference, restated):
    """Tell whether each column keeps its name, and has its old values or those of the restated query."""
    if isinstance(restated, str) or isinstance(difference.new, str):
        return False
    old = restated if isinstance(difference.old, str) else difference.old
    columns = (map(repr, zip(*x[1:], strict=True)) for x in (difference.new, old, restated))
    if isinstance(difference.old, list) and old[0] != difference.new[0]:
        return False
    return all(new in allowed for new, *allowed in zip_longest(*columns))


def compare_case(old, new, case):
    """Yield the differences. After a wrong exit code, the rest would only repeat it."""
    (old_runs, old_files), (new_runs, new_files) = observe(old, case), observe(new, case)
    for step, *runs in zip(case.steps, old_runs, new_runs, strict=True):
        if any(run.returncode != step.code for run in runs):
            ends = ((x.returncode, x.stderr[-300:] + x.stdout) for x in runs)
            yield Difference(f"exit code of `{step.line}`, which should be {step.code}", *ends)
            return
        before, after = (run.stdout for run in runs)
        if step.is_exact and before != after:
            yield Difference(f"output of `{step.line}`", before, after)
        if "--json" in step.line:
            for path, *facts in changed_fields(documents_in(before), documents_in(after)):
                yield Difference(f"field {path} of `{step.line}`", *facts)
    users_folders = {Path(), *(Path(name).parent for name in case.files)}
    for name in sorted({*old_files, *(x for x in new_files if Path(x).parent in users_folders)}):
        states = old_files.get(name, "missing"), new_files.get(name, "missing")
        if states[0] != states[1]:
            yield Difference(f"file {name}", *states)


def inputs_of(release, first_seed=1):
    return [f"queries/{seed}" for seed in range(first_seed, first_seed + SEEDS)] + [
        *cases_of(release)
    ]


def compare(old, new, name):
    """Return the unexplained differences for one input."""
    if case := cases_of(old.name).get(name):
        found = (x._replace(subject=f"{name}: {x.subject}") for x in compare_case(old, new, case))
        return [x for x in found if not is_corrected(old.name, x)]
    seed = int(name.removeprefix("queries/"))
    return compare_queries(old, new, seed, draw_queries(seed, QUERIES))


def main():
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("old")
    parser.add_argument("new", nargs="?", default=TREE)
    parser.add_argument("-k", default="", help="only the inputs whose names match this pattern")
    parser.add_argument("--seed", type=int, default=1, help="the first seed of the queries")
    options = parser.parse_args()
    names = [x for x in inputs_of(options.old, options.seed) if re.search(options.k, x)]
    if not names:
        parser.error(f"no input matches {options.k}")
    count = 0
    with tempfile.TemporaryDirectory(prefix="rd-") as directory:
        old, new = (install(getattr(options, x), Path(directory, x)) for x in ("old", "new"))
        for name in names:
            print(f"== {name}", flush=True)
            for difference in compare(old, new, name):
                print(f"DIFFERENT: {difference}")
                count += 1
    print(f"{len(names)} inputs, {count} unexplained differences")
    return 1 if count else 0


if __name__ == "__main__":
    sys.exit(main())
