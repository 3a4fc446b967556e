"""The result of a check: pass, fail or unknown, with its reason. Unknown never counts as a pass."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Protocol

from cluster.system.exits import Exit


class Verdict(StrEnum):
    """The three results of a check."""

    PASS = "pass"  # noqa: S105 - a verdict, no password
    FAIL = "fail"
    UNKNOWN = "unknown"

    @property
    def exit_code(self) -> Exit:
        """The exit code of a command that ends with this verdict: 0 pass, 1 fail, 3 unknown."""
        return {
            Verdict.PASS: Exit.HELD,
            Verdict.FAIL: Exit.FAILED,
            Verdict.UNKNOWN: Exit.UNKNOWN,
        }[self]


@dataclass(slots=True)
class Finding:
    """The result of one check. `judge` is the name of the check, `reason` says why in one sentence."""

    judge: str
    verdict: Verdict
    reason: str
    lines: list[str] = field(default_factory=list)
    """The evidence as text, as short as possible, in order."""
    facts: dict[str, Any] = field(default_factory=dict)
    """The evidence as data; `document` copies it into the JSON output."""
    seconds: float = 0.0

    def document(self) -> dict[str, Any]:
        """Return the finding as a part of the JSON output."""
        return {
            "name": self.judge,
            "verdict": self.verdict.value,
            "reason": self.reason,
            "lines": self.lines,
            "seconds": round(self.seconds, 3),
            **self.facts,
        }


class Judged(Protocol):
    """Anything with a verdict."""

    @property
    def verdict(self) -> Verdict:
        """Its verdict."""


def worst(findings: Iterable[Judged]) -> Verdict:
    """Return the verdict over all findings: fail if one failed, else unknown if one is unknown.

    Without any finding the verdict is unknown, because nothing was checked.
    """
    verdicts = {finding.verdict for finding in findings}
    if Verdict.FAIL in verdicts:
        return Verdict.FAIL
    return Verdict.PASS if verdicts == {Verdict.PASS} else Verdict.UNKNOWN
