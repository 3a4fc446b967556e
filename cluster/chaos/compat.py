"""What earlier releases offered to tests, and stored in runs. Their old names are in `wal.common.moved`."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Any, Final

import msgspec

from cluster.chaos.workloads import base
from cluster.check import compat
from cluster.check.finding import Finding, Topic
from node.guest.rules import Breach

_LOCK: Final = threading.RLock()
_HINT: Final = "\nhint: "
_TOPICS: Final = {
    "steps": Topic.STEP, "set-up": Topic.SERVICE, "recovery": Topic.RECOVERY, "complete": Topic.EARLY_END,
    "the client": Topic.CLIENT, "the command": Topic.COMMAND, "the test": Topic.TEST,
}  # fmt: skip


def stored_finding(fields: dict[str, Any]) -> Finding:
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
    return compat.frozen(one)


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


def drive(
    routine: base.Routine[object],
    call: Callable[[Any], Any],
    lock: AbstractContextManager[object] | None = None,
) -> None:
    """See `base.drive`. Several threads need no lock, because workloads once had their own."""
    base.drive(routine, call, lock or _LOCK)
