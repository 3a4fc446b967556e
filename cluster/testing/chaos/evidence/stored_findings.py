"""Reads the findings of evidence.json, in every form that a release has stored."""

from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from cluster.external.maelstrom.rules import Breach
from cluster.testing.check.finding import Finding, Topic, Verdict

_HINT: Final = "\nhint: "
_TOPICS: Final = {
    "steps": Topic.STEP, "set-up": Topic.SERVICE, "recovery": Topic.RECOVERY, "complete": Topic.EARLY_END,
    "the client": Topic.CLIENT, "the command": Topic.COMMAND, "the test": Topic.TEST,
}  # fmt: skip


class _StoredFinding(msgspec.Struct):
    """The fields of `Finding` in evidence.json. msgspec cannot decode a class with an InitVar."""

    judge: str
    verdict: Verdict
    reason: str
    lines: list[str] = []
    facts: dict[str, Any] = {}
    seconds: float = 0.0
    topic: Topic = Topic.DATA
    cause: str = ""
    advice: str = ""
    rule_advice: str = ""
    notes: list[str] = []


def stored_finding(fields: dict[str, Any]) -> Finding:
    """Return a finding of evidence.json. Raises `msgspec.ValidationError`.

    That of an earlier release has no topic, and its hints are in its reason. The last hint is the most exact one.
    """
    one = Finding(**msgspec.structs.asdict(msgspec.convert(fields, _StoredFinding)))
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
