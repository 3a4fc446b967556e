"""The result of a check: pass, fail or unknown, with its reason. Unknown never counts as a pass."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum, auto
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


class Topic(StrEnum):
    """What a finding is about. It decides what can excuse a failure, and which failure is told first."""

    DATA = auto()
    """What the system answered or stored, and whatever has no other topic."""
    CONVERGENCE = auto()
    """The final reads of replicas that may lag."""
    OWN_JUDGE = auto()
    """What the function `judge` of a user's workload has found."""
    SERVICE = auto()
    """Whether requests were served, and in time."""
    RECOVERY = auto()
    """Whether the nodes work again after the last fault."""
    ELECTIONS = auto()
    PROTOCOL = auto()
    """The form of a program's messages."""
    CRASH = auto()
    STEP = auto()
    """What a step of the scenario expects."""
    RULE = auto()
    """A rule of Raft."""
    CLIENT = auto()
    """A mistake of the user's client."""
    COMMAND = auto()
    """The command of `raftdeck run`."""
    TEST = auto()
    """The user's test function."""
    HISTORY = auto()
    """The history cannot be read."""
    EARLY_END = auto()

    @property
    def has_general_advice(self) -> bool:
        """Whether advice belongs to the step or the rule, and does not come from the evidence of this run."""
        return self in (Topic.STEP, Topic.RULE)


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
    topic: Topic = field(default=Topic.DATA, kw_only=True)
    cause: str = field(default="", kw_only=True)
    """What led to a failure, if the evidence shows it, such as the power cut that took the data."""
    advice: str = field(default="", kw_only=True)
    """What to check or to change."""
    rule_advice: str = field(default="", kw_only=True)
    """If a step with its own advice has broken a rule: how to keep that rule."""
    notes: list[str] = field(default_factory=list, kw_only=True)
    """What the check leaves out. They are shown even with a pass."""

    @property
    def hint(self) -> str:
        """The cause and the advice as one text; empty if both are."""
        return f"{self.cause} {self.advice}".strip()

    def worded(self) -> tuple[str, list[str]]:
        """Return the reason and the lines, with the hint after the one that it belongs to."""
        hints = [f"hint: {self.hint}"] if self.hint else []
        if self.topic.has_general_advice:
            of_rule = [f"hint: {self.rule_advice}"] if self.rule_advice else []
            return "\n".join([self.reason, *of_rule, *hints]), self.lines
        return self.reason, self.lines + hints

    def document(self) -> dict[str, Any]:
        """Return the finding as a part of the JSON output."""
        reason, lines = self.worded()
        hints = {"hint": self.hint, "cause": self.cause, "advice": self.advice}
        return {
            "name": self.judge,
            "verdict": self.verdict.value,
            "reason": reason,
            "lines": lines,
            "seconds": round(self.seconds, 3),
            **self.facts,
            **{name: text for name, text in hints.items() if text},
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
