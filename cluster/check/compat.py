"""The mutable `Finding` and `Judgement` of the public interface, and their conversion to and from our values."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import wraps
from traceback import walk_stack
from typing import TYPE_CHECKING, Any, Final

from cluster.check import finding
from cluster.check.assessment import Assessment
from cluster.check.finding import PLAIN_FACTS, Culprit, Topic, Verdict, worst

if TYPE_CHECKING:
    from cluster.check.linearizable.methods import Counterexample

_SHARED: Final = ("judge", "verdict", "reason", "seconds", "topic", "cause", "advice", "rule_advice")  # fmt: skip
_BLANK: Final = finding.Finding("", Verdict.UNKNOWN, "")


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

    _origin = _BLANK  # it has the anomalies and the doubt, which are no facts

    @property
    def hint(self) -> str:
        """The cause and the advice as one text; empty if both are."""
        return frozen(self).hint

    def worded(self) -> tuple[str, list[str]]:
        """Return the reason and the lines, with the hint after the one that it belongs to."""
        return frozen(self).worded()

    def document(self) -> dict[str, Any]:
        """Return the finding as a part of the JSON output."""
        return frozen(self).document()

    if not TYPE_CHECKING:

        def __getattr__(self, name):
            """A program may pass this class to a function that reads the typed fields."""
            if name.startswith("_") or name in self.__dataclass_fields__:
                raise AttributeError(name)
            return getattr(frozen(self), name)


@dataclass(slots=True)
class Judgement:
    """The findings of all checks on one history."""

    findings: list[Finding] = field(default_factory=list)
    counterexample: Counterexample | None = None

    @property
    def verdict(self) -> Verdict:
        """The verdict over all findings."""
        return worst(self.findings)


def frozen(one: Finding | finding.Finding) -> finding.Finding:
    """Return a finding that may come from a program or a file as a value. Its JSON stays the same."""
    if isinstance(one, finding.Finding):
        return one
    facts = dict(one.facts)
    fields = {name: getattr(one, name) for name in (*_SHARED, "lines", "notes")}
    fields |= {name: facts.get(name) for name in PLAIN_FACTS}
    culprits = None
    with suppress(KeyError, TypeError):  # a program may mean something else by this word
        culprits = [Culprit(*map(x.get, Culprit._fields)) for x in facts["culprits"] if x["text"]]
    origin, counts = one._origin, facts.get("anomalies")
    value = replace(origin, **fields, figures={}, culprits=culprits, counts=counts)
    typed = value.facts.items()
    return replace(value, figures=dict(fact for fact in facts.items() if fact not in typed))


def released(value: Any) -> Any:
    """Return a finding or an assessment in its public class, also inside a list, a tuple or an iterator."""
    if isinstance(value, finding.Finding):
        fields = {name: getattr(value, name) for name in _SHARED}
        one = Finding(**fields, lines=[*value.lines], facts=value.facts, notes=[*value.notes])
        one._origin = value
        return one
    if isinstance(value, Assessment):
        return Judgement(released([*value.findings]), value.counterexample)
    if isinstance(value, Iterator):
        return (released(one) for one in value)
    return type(value)(map(released, value)) if type(value) in (list, tuple) else value


def returns_released(old: Any) -> None:
    """Let a released function, a table of them, or a workload return the public classes, except to raftdeck."""
    if isinstance(old, dict):
        old.update({name: _for_programs(function) for name, function in old.items()})
    elif hasattr(old, "judge_final"):
        old.judge_final = _for_programs(old.judge_final)
    else:
        setattr(sys.modules[old.__module__], old.__name__, _for_programs(old))


def _for_programs(function: Callable[..., object]) -> Callable[..., object]:
    @wraps(function)
    def call(*given: object, **named: object) -> object:
        callers = (frame.f_globals.get("__name__", "") for frame, _ in walk_stack(sys._getframe(1)))
        caller = next(name for name in callers if name != "wal.common.redirect")
        result = function(*given, **named)
        return result if caller.startswith(("cluster.", "dashboard.")) else released(result)

    return call


def culprit_facts(operations: Any) -> dict[str, Any]:
    """Return the facts `culprits` and `at_s` for some operations."""
    from cluster.check.anomalies import with_culprits

    return with_culprits(_BLANK, operations).facts
