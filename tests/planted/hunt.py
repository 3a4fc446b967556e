"""Measures how soon `raftdeck sim run`, with its default faults, finds each bug of `real_raft_bugs`."""

import argparse
import json
import re
import resource
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from tests.planted.own_raft_bugs import edited
from tests.planted.real_raft_bugs import BUGS

SEEDS = 400
_OF_BUSY_MACHINE = re.compile("^not deterministic|did not answer init within|of real time")
"""A node that gets no CPU for seconds fails too, but not because of its bug."""


class Hunt(NamedTuple):
    """`seed` is the first that failed, if any did. `cpu_s` counts the whole command, with its nodes."""

    seed: int | None
    reason: str
    cpu_s: float


def planted(name: str, directory: Path) -> Path:
    """Write the program that has this bug."""
    return edited(BUGS[name].edits, directory, "full")


def hunt(program: Path, seeds: int = SEEDS, first: int = 1) -> Hunt:
    """Run seeds on one core, until one fails. The failure is not made smaller."""
    options = f"--seed {first} --seeds {seeds} --jobs 1 --fail-fast --no-shrink --json".split()
    command = [Path(sys.executable).with_name("raftdeck"), "sim", "run", "--bin", program, *options]
    began = _cpu_s()
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.stdout, done.stderr
    result, cpu_s = json.loads(done.stdout), _cpu_s() - began
    if not result["failures"]:
        return Hunt(None, f"{result['verdict']} after {result['seeds']} seeds", cpu_s)
    failure = result["failures"][0]
    reason = f"{failure['kind']}: {failure['text']}"
    if _OF_BUSY_MACHINE.search(reason):
        return Hunt(None, f"no result; repeat it on a quiet machine ({reason})", cpu_s)
    return Hunt(failure["seed"], reason, cpu_s)


def _cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def main() -> int:
    """Print a line for each bug. Exit with 1 if one was missed."""
    known = list(BUGS)
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"names: {', '.join(known)}")
    parser.add_argument("names", nargs="*", default=known, help="default: all")
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=SEEDS, help="give up after so many")
    parser.add_argument("--keep", type=Path, help="leave the programs in this directory")
    given = parser.parse_args()
    if unknown := set(given.names) - set(known):
        parser.error(f"there is no bug {unknown.pop()!r}; there are {', '.join(known)}")
    print(f"{'bug':<28} {'seed':>6} {'CPU s':>6}  reason")
    seeds = []
    for name in given.names:
        with tempfile.TemporaryDirectory() as directory:
            program = planted(name, Path(directory))
            if given.keep:
                given.keep.mkdir(parents=True, exist_ok=True)
                shutil.copy(program, given.keep / f"{name}.py")
            seed, reason, cpu_s = hunt(program, given.seeds, given.seed)
        shown = "missed" if seed is None else seed
        print(f"{name:<28} {shown:>6} {cpu_s:>6.0f}  {reason.splitlines()[0]}", flush=True)
        seeds.append(seed)
    return int(None in seeds)


if __name__ == "__main__":
    sys.exit(main())
