"""Collects the results of several runs: their JUnit report, and one verdict for all of them."""

import random
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cluster.common.files.output_files import RewrittenOutput
from cluster.common.files.output_kinds import JUNIT
from cluster.testing.check.finding import Verdict

if TYPE_CHECKING:
    from cluster.testing.chaos.report.result import RunResult

type RunDocument = dict[str, Any]
"""The result of one run, as `--json` prints it."""


@dataclass(frozen=True, slots=True)
class Summary:
    """The results of all runs of a command."""

    runs: list[RunDocument]
    left_out: Mapping[str, str] = field(default_factory=dict)
    """The reason for each scenario that did not run, by name."""

    @property
    def verdict(self) -> Verdict:
        """The worst verdict of the runs."""
        if self.count(Verdict.FAIL):
            return Verdict.FAIL
        return Verdict.UNKNOWN if self.count(Verdict.UNKNOWN) else Verdict.PASS

    def count(self, verdict: Verdict) -> int:
        """Return how many runs have a verdict."""
        return sum(run["verdict"] == verdict for run in self.runs)

    def document(self) -> dict[str, object]:
        """Return the summary for `--json`."""
        document = {
            "schema": self.runs[0]["schema"],
            "verdict": self.verdict.value,
            "runs": self.runs,
        }
        if self.left_out:
            document["left_out"] = self.left_out
        return document


def seeds_from(first: int | None, count: int = 1) -> range:
    """Return consecutive seeds. Without `first`, they begin at a random one."""
    if first is None:
        first = random.SystemRandom().randrange(1_000_000)
    return range(first, first + count)


def summarise(
    finished: Iterable[tuple[int, RunDocument]],
    expected: int,
    junit_path: Path | None,
    say: Callable[[str], None],
    left_out: Mapping[str, str],
) -> Summary:
    """Collect numbered runs as they finish, and return them in the order of their numbers.

    The JUnit report is written before the first run and after each one. It has an error until all `expected` runs have
    finished, so that CI cannot take an interrupted command for a pass. Raises `CommandError`.
    """
    from cluster.testing.chaos.report.files import junit

    report = RewrittenOutput(junit_path, JUNIT, say) if junit_path else None
    by_number: dict[int, RunDocument] = {}
    runs: list[RunDocument] = []

    def write_report() -> None:
        if report is not None:
            report.write(junit(runs, missing=expected - len(runs), left_out=left_out))

    write_report()
    for number, document in finished:
        by_number[number] = document
        runs[:] = [by_number[position] for position in sorted(by_number)]
        write_report()
    return Summary(runs, left_out)


def run_seeds(
    run: Callable[[int], RunResult],
    seeds: range,
    junit_path: Path | None,
    *,
    show: Callable[[str], None],
    say: Callable[[str], None],
) -> Summary:
    """Run a test with one seed after the other. `show` gets each verdict. Raises `CommandError`."""

    def finished() -> Iterator[tuple[int, RunDocument]]:
        for seed in seeds:
            result = run(seed)
            show(str(result))
            yield seed, result.document()

    return summarise(finished(), len(seeds), junit_path, say, left_out={})
