"""The report of a test that ran a cluster: its text and its JSON. `cluster_page` draws its page."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from cluster.common.text.plain import printable
from cluster.testing.chaos.evidence.own_files import cut_warnings
from cluster.testing.chaos.judge.by_kind import judge_of
from cluster.testing.chaos.report.by_kind import reporter_of
from cluster.testing.chaos.report.cluster_text import details, emulation, statement, story, summary
from cluster.testing.chaos.report.common import closing_lines, common_fields
from cluster.testing.chaos.report.judged import JudgedResult
from cluster.testing.chaos.workloads.verdicts import other_outcomes
from cluster.testing.check.history import Status

if TYPE_CHECKING:
    from cluster.testing.chaos.report.page import Page

RATE_SHARE_MIN: Final = 0.95
"""If the clients reach less of the rate, the result says so."""
_SHOWN_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class ClusterReport:
    """The `Report` of a scenario, of a user's command, or of a test with the fixture."""

    result: JudgedResult

    def text(self) -> str:
        """Return the verdict in one line, what was tested, and the problems."""
        result = self.result
        evidence = result.evidence
        reporter = reporter_of(evidence)
        lines = [_headline(result), *summary(result), *statement(result), *self.notes()]
        _, spared = judge_of(evidence).spared_faults(evidence)
        if spared:
            lines.append(spared)
        lines += reporter.warnings(evidence)
        if measured := result.measures:
            lines += [f"{label}: {text}" for label, text in reporter.figures(measured).items()]
        lines += [*details(result), *story(result), *closing_lines(result)]
        return printable("\n        ".join(lines), keep="\n\t")

    def tested(self) -> list[str]:
        """Return the run's `statement`."""
        return statement(self.result)

    def notes(self) -> list[str]:
        """Return what the run, or its count of successful operations, leaves out."""
        result = self.result
        evidence = result.evidence
        rate = evidence.scenario.workload.rate
        notes = [note for note in (evidence.scenario.changes, *evidence.notes) if note]
        if steps := list(dict.fromkeys(evidence.left_out)):
            more = [f"and {len(steps) - _SHOWN_MAX} more"] if steps[_SHOWN_MAX:] else []
            notes.append(f"optional steps left out: {'; '.join(steps[:_SHOWN_MAX] + more)}")
        reporter = reporter_of(evidence)
        if reporter.counts_requests and (
            others := other_outcomes(result.history, has_codes=reporter.names_error_codes)
        ):
            is_free = evidence.scenario.invariants.availability_min is None and not result.problems
            notes.append(
                f"other outcomes: {others}"
                + ("; that is allowed, see --availability" if is_free else "")
            )
        if (reached := result.rate_reached) is not None and reached < RATE_SHARE_MIN * rate:
            notes.append(
                f"rate: {reached:,.{int(reached < 10)}f} of {rate:,.10g} per second; {evidence.unsent:,}"
                " operations were not sent, because all clients were waiting"
                + ("" if evidence.faults or result.problems else " (see --concurrency)")
            )
        found = result.judgement.findings
        notes += (note for finding in found for note in finding.notes)
        return [*notes, *cut_warnings(evidence), *reporter.notes(evidence, found)]

    def document(self) -> dict[str, Any]:
        """Return the fields of results.json. Optional ones are left out if they are empty."""
        result = self.result
        evidence = result.evidence
        nodes = evidence.scenario.cluster.nodes
        fields = common_fields(result, nodes=nodes, faults=len(evidence.faults))
        if evidence.exploration:
            fields["explore"] = evidence.exploration.document()
        fields |= result.measures
        optional = {
            "emulated": emulation(evidence),
            "returns": [catch_up.document() for catch_up in evidence.returns],
            "arguments": evidence.arguments,
            "relaxed": evidence.relaxed,
            "coverage": result.coverage.document() if result.coverage else None,
            "statement": statement(result),
            "summary": summary(result),
            "story": story(result),
            "notes": self.notes(),
        }
        fields |= {name: value for name, value in optional.items() if value}
        if evidence.client:
            fields |= {"command": evidence.client.words, "exit_code": evidence.client.exit_code}
        return fields

    def page(self) -> Page:
        """Return the page, with the timeline, the charts and the sequence diagrams."""
        from cluster.testing.chaos.report.cluster_page import cluster_page  # slow to import

        return cluster_page(self.result, self.notes())


def _headline(result: JudgedResult) -> str:
    """Return the verdict, with the counts of faults and operations."""
    evidence = result.evidence
    reporter = reporter_of(evidence)
    struck = sum(bool(fault.strikes) for fault in evidence.faults.values())
    line = f"{result.verdict:<7} {evidence.scenario.name}, seed {evidence.seed}:"
    if reporter.names_system:
        line += f" {evidence.system},"
    has_faults = evidence.faults or not (reporter.counts_requests or evidence.client)
    if evidence.exploration and not evidence.faults:
        line += f" {len(evidence.exploration.tried):,} faults tried"
    elif has_faults:
        line += f" {struck} of {len(evidence.faults)} faults took effect"
    else:
        line += " no faults"
    if reporter.counts_requests and result.history.operations:
        line += f", {result.history.count(Status.OK):,} of {len(result.history.operations):,} operations ok"
    elif result.availability is not None:
        line += (
            f", {result.history.count(Status.OK):,} operations, {result.availability:.0%} available"
        )
    return line
