"""What earlier releases offered to tests, and stored in runs. Their old names are in `wal.common.moved`."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from typing import Any, Final

import msgspec

from cluster.chaos.workloads import base
from cluster.check.verdict import Finding, Topic

_LOCK: Final = threading.RLock()
_HINT: Final = "\nhint: "
_TOPICS: Final = {
    "steps": Topic.STEP, "set-up": Topic.SERVICE, "recovery": Topic.RECOVERY, "complete": Topic.EARLY_END,
    "the client": Topic.CLIENT, "the command": Topic.COMMAND, "the test": Topic.TEST,
}  # fmt: skip


class _Stored(msgspec.Struct):
    found: list[dict[str, Any]] = []


def upgrade_findings(findings: Sequence[Finding], stored: bytes) -> None:
    """Fill in the fields that the findings of an earlier release lack. `stored` is their evidence.json.

    Such a finding has no topic, and its hints are in its reason. The last hint is the most exact one.
    """
    for one, fields in zip(findings, msgspec.json.decode(stored, type=_Stored).found, strict=True):
        if "topic" in fields:
            continue
        one.topic = _TOPICS.get(one.judge, Topic.RULE if _HINT in one.reason else Topic.DATA)
        if one.topic.has_general_advice and _HINT in one.reason:
            one.reason, *of_rule, one.advice = one.reason.split(_HINT)
            one.rule_advice = " ".join(of_rule)
        if one.facts.get("lost_records") or one.facts.get("undecided_records"):
            one.notes = [f"{one.judge}: {one.reason}"]


def keep_hint_facts(findings: Iterable[Finding]) -> None:
    """Offer `Finding.hint` also as `facts["hint"]`, where programs for earlier releases read it."""
    for one in findings:
        if one.hint and not one.topic.has_general_advice:
            one.facts["hint"] = one.hint
        elif "hint" in one.facts and not one.hint:  # from a kind of node for an earlier release
            one.advice = one.facts["hint"]
            one.lines = [line for line in one.lines if line != f"hint: {one.advice}"]


def drive(
    routine: base.Routine[object],
    call: Callable[[Any], Any],
    lock: AbstractContextManager[object] | None = None,
) -> None:
    """See `base.drive`. Several threads need no lock, because workloads once had their own."""
    base.drive(routine, call, lock or _LOCK)
