"""Keeps the reports that an exploration needs: that of the first run, or one for each cause of a failure."""

import shutil
from collections.abc import Sequence

from cluster.testing.chaos.evidence.exploration import EXPLORE, ExplorationRecord
from cluster.testing.chaos.evidence.record import read_evidence
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.explore.attempt import Attempt
from cluster.testing.explore.verdict import Results


def mark_unfinished(results: Results) -> None:
    """Keep the first run's report from saying pass, in case the exploration never ends."""
    finding = Finding(EXPLORE, Verdict.UNKNOWN, "the exploration did not end", topic=Topic.TEST)
    _amend(results.attempts[0], results.record(), finding)


def discard(attempts: Sequence[Attempt]) -> None:
    """Remove the reports of these runs."""
    for one in attempts:
        if one.directory is not None:
            shutil.rmtree(one.directory, ignore_errors=True)


def write_reports(results: Results) -> RunResult | None:
    """Add the verdict to the reports that stay, and return the first. The clusters must have ended."""
    kept = [one for one in results.failures() if one.directory is not None]
    if kept:
        written = [_amend(one, results.record(one), results.finding_on(one)) for one in kept]
    else:
        kept = [results.attempts[0]]
        written = [_amend(kept[0], results.record(), results.finding())]
    directories = {one.directory for one in kept}
    discard([one for one in results.attempts if one.directory not in directories])
    return written[0]


def _amend(attempt: Attempt, record: ExplorationRecord, finding: Finding) -> RunResult | None:
    directory = attempt.directory
    if directory is None or not directory.exists():  # pytest may be told to remove `tmp_path`
        return None
    evidence = read_evidence(directory)
    evidence.exploration = record
    evidence.found = [finding, *(x for x in evidence.found if x.judge != EXPLORE)]
    evidence.save(directory)
    return conclude(directory)
