"""The result of a check: pass, fail or unknown, with its reason. Unknown never counts as a pass.

A `Finding` passes through three stages. A check makes it, explaining returns a copy with a cause, advice or a doubt,
and rendering only reads it. A user's program may change a finding in place; raftdeck makes copies.

Its evidence is the dictionary `facts`, in the form that the JSON has. raftdeck reads it through typed attributes.
"""

# `inspect.signature` evaluates the annotations of public functions, and some name what only type checkers import.
from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field, replace
from enum import StrEnum, auto
from typing import (
    TYPE_CHECKING,
    Any,
    NamedTuple,
    Protocol,
    TypedDict,
    Unpack,
    cast,
)

from cluster.common.exits import Exit
from cluster.testing.check.history import Operation

if TYPE_CHECKING:
    from cluster.testing.check.linearizable.counterexample import Counterexample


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


class KnownFacts(TypedDict, total=False):
    """The facts that raftdeck itself reads. Each is an attribute of `Finding`, which is None if the fact is absent."""

    at_s: float | None
    step: int | None
    culprits: Sequence[Culprit] | None
    counts: Mapping[str, int] | None
    """The anomalies by name, if `lines` has a paragraph for each of the first. Its key is "anomalies"."""
    is_repeated: bool | None
    """A request of a step took effect twice, or got another answer."""
    open_outcomes: int | None
    """The undecided keys, if only unknown outcomes keep the committed order from deciding."""
    fault: str | None
    """The error that a crash test has injected."""
    directory: str | None
    """Where a crash test keeps the failing state. The last of `lines` then tells how to use it."""

    # What the clients have measured. Latencies are by quantile.
    operations: int | None
    availability: float | None
    latencies_ms: Mapping[str, float] | None
    stable_latencies_ms: Mapping[str, float] | None


def _as_json(known: KnownFacts) -> dict[str, Any]:
    facts = {"anomalies" if k == "counts" else k: x for k, x in known.items() if x is not None}
    if (culprits := known.get("culprits")) is not None:
        facts["culprits"] = [
            {name: x for name, x in one._asdict().items() if (name, x) != ("line", None)}
            for one in culprits
        ]
    return facts


class _Fact[Value]:
    """Reads one key of `Finding.facts` as a typed attribute."""

    def __init__(self, key: str) -> None:
        self._key = key

    def __get__(self, finding: Finding | None, _: type) -> Value | None:
        return None if finding is None else finding.facts.get(self._key)


@dataclass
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

    # These two are no fields: `changed` copies them, but `asdict`, `==` and evidence.json leave them out.
    anomalies = cast("Sequence[Anomaly]", ())
    doubt = ""
    """Why a failure counts only as unknown."""

    at_s = _Fact[float]("at_s")
    step = _Fact[int]("step")
    counts = _Fact[Mapping[str, int]]("anomalies")
    is_repeated = _Fact[bool]("is_repeated")
    open_outcomes = _Fact[int]("open_outcomes")
    fault = _Fact[str]("fault")
    directory = _Fact[str]("directory")
    operations = _Fact[int]("operations")
    availability = _Fact[float]("availability")
    latencies_ms = _Fact[Mapping[str, float]]("latencies_ms")
    stable_latencies_ms = _Fact[Mapping[str, float]]("stable_latencies_ms")

    def changed(self, **values: object) -> Finding:
        """Return a copy with other values. Unlike `dataclasses.replace`, it keeps the anomalies and the doubt."""
        assert all(hasattr(self, name) for name in values), values.keys()
        vars(other := copy(self)).update(values)
        return other

    @property
    def culprits(self) -> list[Culprit] | None:
        """The operations that the failure names."""
        try:
            return [
                Culprit(*map(x.get, Culprit._fields)) for x in self.facts["culprits"] if x["text"]
            ]
        except KeyError, TypeError:  # a program may mean something else by this word
            return None

    def with_facts(self, **known: Unpack[KnownFacts]) -> Finding:
        """Return a copy that also has these facts, except those that are None."""
        return self.changed(facts=self.facts | _as_json(known))

    def doubted(self, doubt: str, joint: str = ": ") -> Finding:
        """Return a failure as unknown, with the doubt before its reason. Other findings stay, as all do without one."""
        if self.verdict is not Verdict.FAIL or not doubt:
            return self
        reason = doubt + joint + self.reason
        return self.changed(verdict=Verdict.UNKNOWN, reason=reason, doubt=doubt)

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


@dataclass(slots=True)
class Judgement:
    """The findings of all checks on one history."""

    findings: list[Finding] = field(default_factory=list)
    counterexample: Counterexample | None = None

    @property
    def verdict(self) -> Verdict:
        """The verdict over all findings."""
        return worst(self.findings)

    def plus(self, *findings: Finding) -> Judgement:
        """Return a copy with further findings."""
        return replace(self, findings=[*self.findings, *findings])

    def each(self, explain: Callable[[Finding], Finding]) -> Judgement:
        """Return a copy with every finding passed through `explain`."""
        return replace(self, findings=[*map(explain, self.findings)])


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
