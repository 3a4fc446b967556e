"""The harness of all benches: common settings, the checks before a run, interleaved rounds, and the report."""

import contextlib
import math
import shutil
import statistics
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar, Final

import psutil

from cluster.bench.children import ChildError
from cluster.bench.report import BenchReport, Ratio, commit, machine, median
from cluster.common import features
from cluster.common.exits import UnfitEnvironmentError, is_of_output
from cluster.external.loopback import enter_new_loopback
from node.config import EVERYBODY, OWNER

Row = dict[str, Any]
Say = Callable[[str], None]
"""Takes a line of progress."""
LEAST_S: Final = 1.0
"""In a full run, a rate is measured for so long in each round."""
LEAST_ROUNDS: Final = 3
"""A verdict needs a median of so many rounds."""


@dataclass(frozen=True, slots=True)
class Needs:
    """Free space for a run, and whether it uses counters or baselines that only Linux has."""

    disk_bytes: int = 0
    linux: bool = False
    has_servers: bool = False
    """It starts other products' servers, which serve every user who reaches their ports."""


@dataclass(frozen=True, slots=True)
class Results:
    """What a bench has measured. The report shows `facts` with those of the machine."""

    rows: Sequence[Row]
    ratios: Sequence[Ratio]
    facts: Row = field(default_factory=dict)


class Bench(ABC):
    """The cases of a bench, and how they are measured.

    A subclass is a dataclass, and each option of its command sets the field of the same name. These mean the same
    everywhere: `parts` to run, the number of `rounds`, and the `seconds` of one turn. A turn with a
    fixed amount of work repeats it for `least_s`, which is 0 with `--quick`.
    """

    name: ClassVar[str]
    has_nodes: ClassVar[bool] = True
    """Whether `on` moves nodes. Their goals were set for one machine, and do not apply then."""
    directory: Path
    """For its files, on the disk to be measured."""
    on: str = ""
    """Where the nodes run (`ClusterSpec.on`). Clients and baselines always run on this machine."""

    def needs(self) -> Needs:
        """Return what a run needs. Raise `CommandError` for wrong settings or a missing program."""
        return Needs()

    @property
    def is_quick(self) -> bool:
        """Whether the settings are too small for a verdict on a document's claims."""
        return False

    @abstractmethod
    def measure(self, say: Say) -> Results:
        """Measure all cases, and leave no process behind."""


def run_bench(bench: Bench, say: Say, *, open_to: str = OWNER) -> BenchReport:
    """Run a bench, or refuse it before it starts. Raises `CommandError`.

    A bench with other products' servers moves this process into a private loopback for good, unless `open_to` is `all`.
    """
    needs = bench.needs()
    if needs.linux:
        features.require("benches that read the kernel's counters", f"bench {bench.name}")
    if needs.has_servers and open_to != EVERYBODY:
        enter_new_loopback()
    with running(bench.directory, needs.disk_bytes, say) as facts:
        found = bench.measure(say)
    if bench.is_quick:
        facts["quick"] = True
    report = BenchReport(bench.name, found.rows, found.ratios, facts | found.facts, commit())
    return report.with_nodes_on(bench.on) if bench.has_nodes else report


@contextlib.contextmanager
def running(directory: Path, disk_bytes: int, say: Say) -> Iterator[dict[str, Any]]:
    """Check the disk of a bench, and give the facts of the machine. A failed child is a `CommandError`."""
    free = shutil.disk_usage(directory).free
    if free < disk_bytes:
        raise UnfitEnvironmentError(
            f"{directory.parent}: {free / 1e9:.1f} GB are free, raftdeck may need"
            f" {disk_bytes / 1e9:.1f} GB for a while; give --data a directory on another disk",
        )
    facts = machine(directory)
    if disk_bytes and facts["file_system"] in ("tmpfs", "ramfs"):
        say(
            f"{directory.parent}: this directory is in memory, where fsync costs nothing; give"
            " --data a directory on a disk"
        )
    try:
        yield facts
    except (ChildError, OSError, psutil.Error) as error:
        if isinstance(error, OSError) and is_of_output(error):
            raise
        raise UnfitEnvironmentError(f"the bench failed: {error}; see: raftdeck doctor") from None


@dataclass(frozen=True, slots=True)
class Turns:
    """A number of rounds, or as many as begin within some seconds; at least one.

    On a disk that other programs keep busy, a round may take twenty times as long.
    """

    rounds: int
    seconds: float = math.inf
    least_s: float = 0.0
    """For how long each turn repeats its work: see `repeated`."""

    def __iter__(self) -> Iterator[int]:
        deadline = time.monotonic() + self.seconds
        for number in range(1, self.rounds + 1):
            yield number
            if time.monotonic() >= deadline:
                return


def by_turns[Side, Sample](
    sides: Mapping[Side, Callable[[], Sample]],
    rounds: int | Turns,
    say: Say = lambda _: None,
    show: Callable[[Sample], str] | None = None,
) -> dict[Side, list[Sample]]:
    """Measure the sides by turns (A B A B …), so that other load affects them alike. Return the samples of each.

    Each round ends with a line of progress, in which `show` describes each sample.
    """
    turns = Turns(rounds) if isinstance(rounds, int) else rounds
    samples: dict[Side, list[Sample]] = {side: [] for side in sides}
    for number in turns:
        for side, measure in sides.items():
            samples[side].append(measure())
        line = f"round {number} of {turns.rounds}"
        if show is not None:
            line += ": " + ", ".join(f"{side} {show(own[-1])}" for side, own in samples.items())
        say(line)
    return samples


def repeated[Sample](
    work: Callable[[], Sample], least_s: float, seconds_of: Callable[[Sample], float]
) -> list[Sample]:
    """Do some work once, and then again until the times that it reports add up to `least_s`."""
    samples = [work()]
    left_s = least_s - seconds_of(samples[0])
    while left_s > 0:
        samples.append(work())
        left_s -= seconds_of(samples[-1])
    return samples


def mean_seconds(work: Callable[[], float], least_s: float) -> float:
    """Return the mean time of `repeated` work that returns its own seconds."""
    return statistics.fmean(repeated(work, least_s, float))


def with_rounds(name: str, values: Sequence[float]) -> Row:
    """Return the median as the field `name`, and all values as `name_rounds`, which gives the spread."""
    return {name: median(values), f"{name}_rounds": [round(value, 4) for value in values]}


def medians_of(samples: Sequence[Mapping[str, float | None]]) -> Row:
    """Return the median of each figure. A rate, whose name ends with `per_s`, also keeps its rounds."""
    row: Row = {}
    for name in samples[0]:
        values = [value for sample in samples if (value := sample[name]) is not None]
        row |= with_rounds(name, values) if name.endswith("per_s") else {name: median(values)}
    return row


def timed[Sample](work: Callable[..., Sample], *arguments: object) -> tuple[float, Sample]:
    """Return the seconds of a call, and its result."""
    began = time.perf_counter()
    result = work(*arguments)
    return time.perf_counter() - began, result


@contextlib.contextmanager
def temporary(directory: Path) -> Iterator[Path]:
    """Make a directory, and remove it afterwards."""
    directory.mkdir(parents=True)
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)
