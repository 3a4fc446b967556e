"""What every bench shares: the document, the facts of the machine, medians, ratios.

    {"schema": "raftdeck.bench/1", "bench": NAME, "commit": …, "machine": {…},
     "rows": [{…}, …], "ratios": [{"name", "value", "goal", "holds"}, …]}

`commit` is the checkout's (with `-dirty` if files differ from it), else the version that is
installed. `holds` is null where there is no goal, or where the run proves nothing.

A goal is a speed or a size that the project aims at, so it never decides the exit code. A check (`required`) has the
same fields, and counts wrong results.
"""

import os
import platform
import shutil
import statistics
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any, Final

from cluster.common.exits import Exit
from node.system.counters import cpu_model
from node.system.machine import usable_cpus
from wal.common.installation import ROOT

BENCH_SCHEMA: Final = "raftdeck.bench/1"
_GIT_TIMEOUT_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class Ratio:
    """One value with a goal, or without one for information. Higher is better, except for limits."""

    name: str
    value: float | None
    goal: float | None = None
    holds: bool | None = None
    at_most: bool = False
    """Whether the goal is a limit. The JSON document does not have this field, because the unit in the
    name says it."""
    is_check: bool = field(default=False, kw_only=True)
    """Whether a miss means that a result is wrong, on any machine."""

    @property
    def is_wrong(self) -> bool:
        """Whether this is a check that has failed."""
        return self.is_check and self.holds is False

    @property
    def goal_text(self) -> str:
        """The goal for people; empty without one."""
        return "" if self.goal is None else f"{'≤ ' if self.at_most else ''}{self.goal:,.2f}"

    @property
    def verdict(self) -> str:
        """Whether the goal is met, in words; empty without one."""
        if self.goal is None:
            return ""
        if self.value is None:
            return "not measured"
        if self.is_check:
            return "holds" if self.holds else "wrong"
        words = {True: "reached", False: "not reached here", None: "not reached in a disturbed run"}
        return words[self.holds]


def judge(name: str, value: float | None, goal: float | None, *, disturbed: bool = False) -> Ratio:
    """Compare a value with its goal.

    `disturbed`: something happened that can only have lowered the value (an election, an error). Then a
    value below its goal proves nothing.
    """
    value = rounded(value)
    if value is None or goal is None:
        return Ratio(name, value, goal)
    reached = value >= goal
    return Ratio(name, value, goal, None if disturbed and not reached else reached)


def limit(name: str, value: float | None, goal: float, *, disturbed: bool = False) -> Ratio:
    """Compare a value with a limit: lower is better.

    `disturbed`: something happened that can only have raised the value.
    """
    value = rounded(value)
    reached = None if value is None else value <= goal
    return Ratio(name, value, goal, None if disturbed and not reached else reached, at_most=True)


def required(ratio: Ratio) -> Ratio:
    """Make a comparison a check: if it does not hold, a result is wrong and the bench fails."""
    return replace(ratio, is_check=True)


def median(values: Iterable[float | None]) -> float | None:
    """Return the median; None without values."""
    known = [value for value in values if value is not None]
    return statistics.median(known) if known else None


def spread_percent(rounds: Sequence[float]) -> int | None:
    """Return half the distance between the extremes, in percent of the median; None without two rounds."""
    if len(rounds) < 2 or not (middle := median(rounds)):
        return None
    return round(50 * (max(rounds) - min(rounds)) / middle)


def rounded(value: float | None, digits: int = 4) -> float | None:
    """Round a value that may be unknown."""
    return None if value is None else round(value, digits)


def quotient(ours: float | None, other: float | None) -> float | None:
    """Divide; None if a value is unknown or the divisor is 0."""
    return None if ours is None or not other else ours / other


@dataclass(frozen=True, slots=True)
class BenchReport:
    """A finished bench."""

    bench: str
    rows: Sequence[Mapping[str, Any]]
    ratios: Sequence[Ratio]
    machine: Mapping[str, Any] = field(default_factory=dict)
    commit: str | None = None

    def section(self, name: str) -> list[Mapping[str, Any]]:
        """Return the rows of a section."""
        return [row for row in self.rows if row["section"] == name]

    def with_nodes_on(self, on: str) -> BenchReport:
        """Return the report for `--on`. On Ray it has no goals, because they were set for one machine."""
        if not on:
            return self
        ratios = [one if one.is_check else Ratio(one.name, one.value) for one in self.ratios]
        return replace(self, ratios=ratios, machine={**self.machine, "nodes_on": on})

    def document(self) -> dict[str, Any]:
        """Return the JSON document."""
        return {
            "schema": BENCH_SCHEMA,
            "bench": self.bench,
            "commit": self.commit,
            "machine": dict(self.machine),
            "rows": [dict(row) for row in self.rows],
            "ratios": [
                {name: getattr(ratio, name) for name in ("name", "value", "goal", "holds")}
                for ratio in self.ratios
            ],
        }

    @property
    def exit_code(self) -> Exit:
        """FAILED if a result is wrong, UNKNOWN if a figure with a goal was not measured, else HELD."""
        if any(ratio.is_wrong for ratio in self.ratios):
            return Exit.FAILED
        values = [ratio.value for ratio in self.ratios if ratio.goal is not None]
        return Exit.UNKNOWN if None in values or not self.rows else Exit.HELD

    def ratio_lines(self) -> list[str]:
        """Return one line per ratio."""
        width = max((len(ratio.name) for ratio in self.ratios), default=0)
        return [f"{ratio.name:<{width}}  {_verdict(ratio)}" for ratio in self.ratios]

    def machine_line(self) -> str:
        """Return the facts about the machine as text."""
        facts = ", ".join(f"{name} {value}" for name, value in self.machine.items())
        return f"commit {self.commit}; {facts}"


def _verdict(ratio: Ratio) -> str:
    value = "–" if ratio.value is None else f"{ratio.value:,.2f}"
    if ratio.goal is None:
        return value
    return f"{value}  {'check' if ratio.is_check else 'goal'} {ratio.goal_text}: {ratio.verdict}"


# ---- where and what ----------------------------------------------------------------------------


def machine(directory: Path) -> dict[str, Any]:
    """Return the facts that influence the results. `directory` is where the files are."""
    import psutil
    import zmq

    from wal import checksum

    return {
        "cpu": cpu_model(),
        "cores": usable_cpus(),
        "memory_gib": round(psutil.virtual_memory().total / 2**30, 1),
        "kernel": f"{platform.system()} {platform.release()}",
        "file_system": file_system(directory),
        "python": f"{platform.python_implementation()} {platform.python_version()}",
        "pyzmq": f"{zmq.__version__} (libzmq {zmq.zmq_version()})",
        "checksum": checksum.active(),
        "load_before": round(os.getloadavg()[0], 2),
    }


def file_system(directory: Path) -> str:
    """Name the type of the file system that holds a directory."""
    import psutil

    place = directory.resolve()
    mounts = [p for p in psutil.disk_partitions(all=True) if place.is_relative_to(p.mountpoint)]
    found = max(mounts, key=lambda mount: len(mount.mountpoint), default=None)
    return found.fstype if found else "unknown"


def commit(*ignored: str) -> str | None:
    """Return the measured commit, or the version outside of a checkout. The files `ignored` may differ."""
    head = _git(ROOT, "rev-parse", "HEAD") if (ROOT / ".git").exists() else None
    if head is None:
        try:
            return f"version {version('raftdeck')}"
        except PackageNotFoundError:
            return None
    others = (f":(exclude){path}" for path in ignored)
    changed = _git(ROOT, "status", "--porcelain", "--untracked-files=no", "--", *others)
    return head + ("-dirty" if changed else "")


def _git(root: Path, *arguments: str) -> str | None:
    program = shutil.which("git")
    if program is None:
        return None
    answer = subprocess.run(
        [program, "-C", str(root), *arguments],
        capture_output=True,
        text=True,
        check=False,
        timeout=_GIT_TIMEOUT_S,
    )
    return answer.stdout.strip() if answer.returncode == 0 else None
