"""What the phases of a crash test observe, and how their observations combine into the verdict.

A phase yields its observations one by one. If an error ends the phase, the report still has the earlier ones.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from cluster.common.text.plain import printable
from cluster.testing.check.finding import Finding, Verdict

_THE_RULE: Final = "the rule"


@dataclass(frozen=True, slots=True)
class CoverageGap:
    """Something that was not tested. It turns a pass into `unknown`, and never excuses a failure."""

    subject: str
    reason: str


@dataclass(frozen=True, slots=True)
class Note:
    """A line that is shown with the verdict, and does not change it."""

    text: str


@dataclass(frozen=True, slots=True)
class Abort:
    """The test has ended early, because raftdeck could not trace or copy the files exactly."""

    subject: str
    reason: str


type Observation = Finding | CoverageGap | Note | Abort


@dataclass(frozen=True, slots=True, kw_only=True)
class RuleStatus:
    """The built-in rule, which replaces a missing check, at the end of a test."""

    applied_text: str = ""
    """The rule in words; empty if no fault took effect."""
    why_idle: str = ""
    """Why the rule demands nothing of this program; empty if it demands something."""
    why_undecided: str = ""
    """A state that the rule can neither accept nor reject; empty if there was none."""


class Conclusion(NamedTuple):
    """What the report lists. The verdict is the worst one of the findings."""

    findings: list[Finding]
    notes: list[str]


def combine(observations: Sequence[Observation], rule: RuleStatus) -> Conclusion:
    """Return the findings and notes of a whole test, given the observations of its phases in order."""
    findings = _trusted_findings(observations)
    notes = [note.text for note in observations if isinstance(note, Note)]
    gaps = [
        Finding(gap.subject, Verdict.UNKNOWN, printable(gap.reason))
        for gap in observations
        if isinstance(gap, CoverageGap)
    ]

    is_pass_vacuous = bool(rule.why_idle) and _all_pass(findings)
    if is_pass_vacuous:
        findings.append(Finding(_THE_RULE, Verdict.UNKNOWN, rule.why_idle))
    elif rule.why_undecided:
        gaps.append(Finding(_THE_RULE, Verdict.UNKNOWN, rule.why_undecided))

    distinct_gaps = {gap.reason: gap for gap in gaps}.values()
    if _all_pass(findings):
        findings += distinct_gaps
    else:
        notes += _gaps_as_notes(distinct_gaps, findings)

    notes = list(dict.fromkeys(notes))
    if rule.applied_text and not is_pass_vacuous:
        notes.append(f"rule: {rule.applied_text}")
    return Conclusion(findings, notes)


def _trusted_findings(observations: Sequence[Observation]) -> list[Finding]:
    """Return the findings that count.

    After an abort, only failures from a full disk or an I/O error count: their runs were traced to the end.
    """
    findings: list[Finding] = []
    for observation in observations:
        if isinstance(observation, Finding):
            findings.append(observation)
        elif isinstance(observation, Abort):
            proven = [found for found in findings if found.verdict is Verdict.FAIL and found.fault]
            return [*proven, Finding(observation.subject, Verdict.UNKNOWN, observation.reason)]
    return findings


def _all_pass(findings: Iterable[Finding]) -> bool:
    return all(finding.verdict is Verdict.PASS for finding in findings)


def _gaps_as_notes(gaps: Iterable[Finding], findings: Iterable[Finding]) -> list[str]:
    """Return a note for each gap that the findings do not mention already."""
    reasons = " ".join(finding.reason for finding in findings)
    return [f"{gap.judge}: {gap.reason}." for gap in gaps if gap.reason not in reasons]
