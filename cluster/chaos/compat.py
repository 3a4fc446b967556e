"""What earlier releases offered to tests, and stored in runs. Their old names are in `wal.common.moved`."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from copy import copy
from dataclasses import replace
from functools import partial
from operator import attrgetter
from typing import Any, Final

import msgspec

from cluster.chaos.workloads import base
from cluster.check import compat
from cluster.check.assessment import Assessment
from cluster.check.finding import Finding, Topic
from node.guest.rules import Breach

_LOCK: Final = threading.RLock()
_HINT: Final = "\nhint: "
_TOPICS: Final = {
    "steps": Topic.STEP, "set-up": Topic.SERVICE, "recovery": Topic.RECOVERY, "complete": Topic.EARLY_END,
    "the client": Topic.CLIENT, "the command": Topic.COMMAND, "the test": Topic.TEST,
}  # fmt: skip
_HOOKS: Final = {
    "setup": "fit settings options arguments needs_new_nodes measures_processes",
    "judge": "judge_history judge_nodes excuse spared_faults explain idle_links_note",
    "reporter": "notes warnings measures figures names_system names_error_codes counts_requests"
    " draw_elections draw_failure diagram_notes",
}
"""The former fields of `Profile`, by the part that has them now."""


def stored_finding(fields: dict[str, Any]) -> compat.Finding:
    """Return a finding of evidence.json. Raises `msgspec.ValidationError`.

    That of an earlier release has no topic, and its hints are in its reason. The last hint is the most exact one.
    """
    one = msgspec.convert(fields, compat.Finding)
    if "topic" not in fields:
        one.topic = _TOPICS.get(one.judge, Topic.RULE if _HINT in one.reason else Topic.DATA)
        if one.topic.has_general_advice and _HINT in one.reason:
            one.reason, *of_rule, one.advice = one.reason.split(_HINT)
            one.rule_advice = " ".join(of_rule)
        if one.facts.get("lost_records") or one.facts.get("undecided_records"):
            one.notes = [f"{one.judge}: {one.reason}"]
    return one


def told_rules(breaches: Iterable[Breach], found: Sequence[Finding]) -> list[str]:
    """Return `Evidence.told_rules` for the run of an earlier release, which has them only in its reasons."""
    return [x.rule for x in breaches if any(x.text in one.reason for one in found)]


def with_hint_fact(one: Finding) -> Finding:
    """Offer `Finding.hint` also as `facts["hint"]`, where programs for earlier releases read it."""
    if one.hint and not one.topic.has_general_advice:
        return replace(one, figures={**one.figures, "hint": one.hint})
    if "hint" in one.figures and not one.hint:  # from a kind of node for an earlier release
        advice = str(one.figures["hint"])
        return replace(one, advice=advice, lines=[x for x in one.lines if x != f"hint: {advice}"])
    return one


def with_flat_hooks(profile: Any) -> None:
    """Let `Profile` take and show its former fields. Each replaces a member in a copy of its part."""
    parts = {hook: part for part, hooks in _HOOKS.items() for hook in hooks.split()}
    of_parts = profile.__init__

    def of_hooks(self: Any, **given: Any) -> None:
        given.pop("lists_culprits", None)  # it has no effect
        of_parts(self, **{name: value for name, value in given.items() if name not in parts})
        for hook in given.keys() & parts:
            part = copy(getattr(self, parts[hook]))
            setattr(part, hook, _converted(given[hook], compat.released, _frozen))
            object.__setattr__(self, parts[hook], part)

    def shown(hook: str, self: Any) -> Any:
        return _converted(getattr(getattr(self, parts[hook]), hook), _frozen, compat.released)

    profile.__init__, profile.lists_culprits = of_hooks, False
    for hook in parts:
        setattr(profile, hook, property(partial(shown, hook)))


def _converted(hook: Any, argument: Callable[[Any], Any], result: Callable[[Any], Any]) -> Any:
    """A former hook gets and returns mutable findings."""
    return (lambda *given: result(hook(*map(argument, given)))) if callable(hook) else hook


def _frozen(value: Any) -> Any:
    if isinstance(value, compat.Judgement):
        return Assessment(_frozen(tuple(value.findings)), value.counterexample)
    if type(value) in (list, tuple):
        return type(value)(map(_frozen, value))
    return compat.frozen(value) if isinstance(value, compat.Finding) else value


def with_former_fields(plan: Any) -> None:
    """Let a `Plan` show the fields of its `service` as its own, and its `program` as `server`."""
    plan.server = property(attrgetter("program"))
    for name in ("apis", "is_slow", "failover_s"):
        setattr(plan, name, property(attrgetter(f"service.{name}")))


def drive(
    routine: base.Routine[object],
    call: Callable[[Any], Any],
    lock: AbstractContextManager[object] | None = None,
) -> None:
    """See `base.drive`. Several threads need no lock, because workloads once had their own."""
    base.drive(routine, call, lock or _LOCK)
