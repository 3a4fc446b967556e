"""The report of a crash test: one program under disk faults, without a cluster."""

import shlex
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from cluster.common.text import widths
from cluster.common.text.plain import printable
from cluster.testing.chaos.evidence.crash import CrashRecord
from cluster.testing.chaos.report.common import closing_lines, common_fields
from cluster.testing.chaos.report.judged import JudgedResult
from cluster.testing.check.finding import Finding, Verdict

if TYPE_CHECKING:
    from cluster.testing.chaos.report.page import Page

_INDENT: Final = " " * 8
_WIDTH: Final = 80


@dataclass(frozen=True, slots=True)
class CrashReport:
    """The `Report` of a crash test."""

    result: JudgedResult
    record: CrashRecord

    def text(self) -> str:
        """Return the verdict, the problems and the notes, for a terminal of 80 columns."""
        result = self.result
        name = f"{result.evidence.scenario.name}, seed {result.evidence.seed}"
        headline = f"{result.verdict:<7} {name}: {self.record.headline()}"
        lines = [headline]
        if len(headline) > _WIDTH:
            lines = headline.replace("; ", f";\n{_INDENT}").splitlines()
        for problem in result.problems:
            lines += _problem_lines(problem)
        for note in self.notes():
            lines += _wrapped(note)
        lines += [_INDENT + line for line in closing_lines(result)]
        return printable("\n".join(lines), keep="\n")

    def tested(self) -> list[str]:
        """Return the counts of cuts and runs."""
        return [f"tested: {self.record.headline()}"]

    def notes(self) -> list[str]:
        """Return what the test has covered and left out."""
        return list(self.result.evidence.notes)

    def document(self) -> dict[str, Any]:
        """Return the fields of results.json."""
        fields = common_fields(self.result, nodes=0, faults=self.record.strikes)
        if notes := self.notes():
            fields["notes"] = notes
        return fields | self.record.document()

    def page(self) -> Page:
        """Return the page, with the disk operations around each failure."""
        from cluster.testing.chaos.report.page import CheckRow, Page  # slow to import

        evidence = self.result.evidence
        findings = self.result.judgement.findings
        passed = [finding for finding in findings if finding.verdict is Verdict.PASS]
        return Page(
            test_name=evidence.scenario.name,
            description=evidence.scenario.title,
            facts=[*self._commands(), f"seed {evidence.seed}"],
            figures={"duration": f"{evidence.seconds:.1f} s", **self.record.figures()},
            notes=self.notes(),
            checks=[CheckRow.of(finding) for finding in (*self.result.problems, *passed)],
            timelines=self.record.timelines,
        )

    def _commands(self) -> list[str]:
        commands = [f"program: {shlex.join(self.record.command)}"]
        if self.record.check:
            commands.append(f"check: {self.record.check}")
        if self.record.setup:
            commands.append(f"setup: {self.record.setup}")
        return [printable(command) for command in commands]


def _problem_lines(problem: Finding) -> list[str]:
    """Wrap a finding. The path of its kept state stays in one line, so that it can be copied."""
    label = problem.judge if problem.verdict is Verdict.FAIL else f"no verdict on {problem.judge}"
    lines = _wrapped(f"{label}: {problem.reason}")
    for line in problem.lines:
        if problem.directory and line == problem.lines[-1]:
            lines.append(f"{_INDENT}  {line}")
        else:
            lines += _wrapped(f"  {line}")
    return lines


def _wrapped(text: str) -> list[str]:
    return widths.wrap(_INDENT + text, _WIDTH, _INDENT + "    ", break_long_words=False)
