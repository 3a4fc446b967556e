"""The result of a check: pass, fail or unknown, with its reason. Unknown never counts as a pass.

A `Finding` is a value that passes through three stages. A check makes it, explaining returns a copy with a cause,
advice or a doubt, and rendering only reads it. Programs outside raftdeck get the mutable classes of `compat`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field, replace
from enum import StrEnum, auto
from typing import Any, Final, NamedTuple, Protocol

from cluster.check.history import Operation
from cluster.system.exits import Exit

PLAIN_FACTS: Final = (
    "at_s", "is_repeated", "step", "open_outcomes", "fault", "directory",
    "operations", "availability", "latencies_ms", "stable_latencies_ms",
)  # fmt: skip
"""The fields of `Finding` that the JSON has under their own names, unless they are None."""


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


class Dependency(NamedTuple):
    """Why one transaction must come before another."""

    before: Operation
    after: Operation
    kind: str
    """ww, wr, rw or real time."""
    why: str


@dataclass(frozen=True, slots=True)
class Anomaly:
    """Something that no correct system does. The first operation is the one that shows it."""

    name: str
    text: str
    operations: Sequence[Operation]
    cycle: Sequence[Dependency] = field(default=(), kw_only=True)
    """Each dependency ends where the next begins."""
    between: tuple[Operation, Operation] | None = field(default=None, kw_only=True)
    """The last read that was still right, and the next one. They date the damage."""


class Culprit(NamedTuple):
    """An operation that a failure names. Its process is called like "c7@n1"."""

    text: str
    process: str
    call_ns: int | None
    ret_ns: int | None
    line: int | None = None
    """Its line in the history. None for the request of a step."""

    @property
    def client(self) -> str:
        """The process without its node."""
        return self.process.partition("@")[0]


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check. `compat.Finding` explains the fields that both classes have."""

    judge: str
    verdict: Verdict
    reason: str
    lines: Sequence[str] = ()
    figures: Mapping[str, object] = field(default_factory=dict)
    """Further fields of the JSON. What raftdeck itself reads has a typed field below."""
    seconds: float = 0.0
    _: KW_ONLY
    topic: Topic = Topic.DATA
    notes: Sequence[str] = ()

    # When and where it failed.
    at_s: float | None = None
    step: int | None = None
    culprits: Sequence[Culprit] | None = None
    anomalies: Sequence[Anomaly] = field(default=(), repr=False)
    counts: Mapping[str, int] | None = None
    """The anomalies by name, if `lines` has a paragraph for each of the first."""
    is_repeated: bool | None = None
    """A request of a step took effect twice, or got another answer."""
    open_outcomes: int | None = None
    """The undecided keys, if only unknown outcomes keep the committed order from deciding."""
    fault: str | None = None
    """The error that a crash test has injected."""
    directory: str | None = None
    """Where a crash test keeps the failing state. The last of `lines` then tells how to use it."""

    # What the clients have measured. Latencies are by quantile.
    operations: int | None = None
    availability: float | None = None
    latencies_ms: Mapping[str, float] | None = None
    stable_latencies_ms: Mapping[str, float] | None = None

    # The explanation.
    cause: str = ""
    advice: str = ""
    rule_advice: str = ""
    doubt: str = ""
    """Why a failure counts only as unknown."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "lines", tuple(self.lines))
        object.__setattr__(self, "notes", tuple(self.notes))

    def doubted(self, doubt: str, joint: str = ": ") -> Finding:
        """Return a failure as unknown, with the doubt before its reason. Other findings stay, as all do without one."""
        if self.verdict is not Verdict.FAIL or not doubt:
            return self
        reason = doubt + joint + self.reason
        return replace(self, verdict=Verdict.UNKNOWN, reason=reason, doubt=doubt)

    @property
    def hint(self) -> str:
        """The cause and the advice as one text; empty if both are."""
        return f"{self.cause} {self.advice}".strip()

    def worded(self) -> tuple[str, list[str]]:
        """Return the reason and the lines, with the hint after the one that it belongs to."""
        hints = [f"hint: {self.hint}"] if self.hint else []
        if self.topic.has_general_advice:
            of_rule = [f"hint: {self.rule_advice}"] if self.rule_advice else []
            return "\n".join([self.reason, *of_rule, *hints]), [*self.lines]
        return self.reason, [*self.lines, *hints]

    @property
    def facts(self) -> dict[str, Any]:
        """The evidence as the JSON has it."""
        culprits = None if self.culprits is None else [
            {name: x for name, x in one._asdict().items() if (name, x) != ("line", None)}
            for one in self.culprits
        ]  # fmt: skip
        plain = {name: getattr(self, name) for name in PLAIN_FACTS}
        typed = {"culprits": culprits, **plain, "anomalies": self.counts}
        return {
            **self.figures,
            **{k: self.figures.get(k, x) for k, x in typed.items() if x is not None},
        }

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
