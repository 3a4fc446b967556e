"""Ends the story of a failure with its cause: the way of a wrong value, the stall, and the rule.

Messages do not show what a node has executed. If no step broke a rule, the story therefore searches the log of the
node that gave the wrong answer:

| It finds | The likely rule is about |
|---|---|
| a read that did not go through the log | how a leader confirms a read |
| the request's own entry, which a leader has replaced | which entry's result a request gets |
| a replaced entry at the index of a change of that key | what a follower commits |
| the last acknowledged write, and none of these | how entries are executed |
"""

import textwrap
from collections.abc import Sequence
from typing import Final, NamedTuple, override

from cluster.external.maelstrom.journal import Sent
from cluster.external.maelstrom.services import DEFINITE
from cluster.testing.check.audit.findings import Offence, conclusion, first_cause
from cluster.testing.check.audit.inquiry import Inquiry
from cluster.testing.check.audit.relevance import behind_answer, behind_check, behind_stall
from cluster.testing.check.audit.stall import Stall
from cluster.testing.check.audit.trail import Trail
from cluster.testing.check.audit.words import clock, listed
from cluster.testing.check.finding import Culprit
from wal.common.quantities import MS

_CLOCKS_NS: Final = MS
"""The beginning of a run on real processes is known only to the millisecond."""
_OTHERS_MAX: Final = 3
_REFUSAL_HOLDS: Final = "A request that gets a definite error never takes effect. If it still may, answer with error 0 or not at all."


class _TwoAnswers(NamedTuple):
    request: Sent
    first: Sent
    second: Sent

    @property
    def revokes_refusal(self) -> bool:
        code = self.first.fields.get("code")
        return type(code) is int and code in DEFINITE and self.second.kind != "error"

    @override
    def __str__(self) -> str:
        head = f"{self.request.origin}'s {self.request} got two different answers, and a client takes only the first:"
        both = self.first, self.second
        return head + "".join(f"\n  {x.origin} sent {x} at {clock(x.at_ns)}." for x in both)


class Causes:
    """What the messages of a failed run say about its failure."""

    def __init__(
        self, inquiry: Inquiry, culprits: Sequence[Culprit], stall: Stall | None, check: str = ""
    ) -> None:
        """`check` is the name of the check that has failed."""
        self._inquiry, self.stall = inquiry, stall
        blamed = [x for each in culprits if (x := _request_of(inquiry, each))]
        wrong = _wrongly_answered(inquiry, blamed)
        self.trail = Trail(inquiry, wrong) if wrong and wrong.kind != "write" else None
        source = self.trail.source if self.trail and not self.trail.is_current else None
        self._twice = _answered_twice(inquiry, [source, *blamed] if source else blamed)
        self._false_refusal: Sent | None = None
        """The error with which a node has answered the change whose value was then read."""
        if (twice := self._twice) and twice.request is source and twice.revokes_refusal:
            self._false_refusal, offences = twice.first, list[Offence]()
        elif wrong:
            offences = behind_answer(inquiry, wrong, blamed)
        else:
            offences = behind_stall(inquiry) if stall else behind_check(inquiry, check)
        self.offences: list[Offence] = list(
            dict.fromkeys(filter(None, [*offences[:1], first_cause(offences)]))
        )
        """The first that can lead to the failure, and one that tells which rule that was."""

    def symptoms(self) -> list[str]:
        """Return a request with two answers, the way of a wrong value, and where a stall is stuck."""
        lines = [f"  {line}" for line in self.trail.lines()] if self.trail else []
        lines = ["the history of the value:", *lines] if lines else []
        stuck = self.stall.diagnosis() if self.stall else ""
        lines += ["where it is stuck (inferred):", textwrap.indent(stuck, "  ")] if stuck else []
        return [str(self._twice), *lines] if self._twice else lines

    def rule(self) -> list[str]:
        """Return the rule that explains the failure, and then the other broken rules."""
        told = {rule for x in self.offences for rule in x.rules}
        others: list[str] = []
        for x in self._inquiry.offences:
            if x.is_proven and told.isdisjoint(x.rules):
                told.update(x.rules)
                step = f"{x.node} at {clock(x.at_ns)}"
                others.append(f"also broken (inferred; {step}): {conclusion(x.rules)}")
        return [*self._main_rule(), *others[:_OTHERS_MAX]]

    def _main_rule(self) -> list[str]:
        if refusal := self._false_refusal:
            step = f"{refusal.origin} at {clock(refusal.at_ns)}"
            return [f"the likely rule (inferred; see {step}): {_REFUSAL_HOLDS}"]
        if cause := first_cause(self.offences):
            step = f"{cause.node} at {clock(cause.at_ns)}"
            which = "broken" if cause.is_proven else "likely"
            return [f"the {which} rule (inferred; see {step}): {conclusion(cause.rules)}"]
        if not (self.trail and self._inquiry.audit.found.deeds):
            return []
        text, rules = self.trail.suspicion()
        unread = listed({x.kind or "replies without a type" for x in self._inquiry.unread})
        limit = f" Not understood, and so not checked: {unread}." if unread else ""
        scope = "that leads to this answer" if self._inquiry.offences else "of elections or logs"
        return [
            f"The messages prove no broken rule {scope}.{limit} {text}".strip(),
            f"the likely rule (inferred): {conclusion(rules)}",
        ]


def _answered_twice(inquiry: Inquiry, suspects: Sequence[Sent]) -> _TwoAnswers | None:
    """Return a request with two different answers: one of the suspects, or else one for the same key."""
    keys = [x.fields.get("key") for x in suspects]
    for request in (*suspects, *(x for x in inquiry.answers if x.fields.get("key") in keys)):
        answers = inquiry.answers.get(request, [])
        for later in answers[1:]:
            if not later.is_cut and _meaning(later) != _meaning(answers[0]):
                return _TwoAnswers(request, answers[0], later)
    return None


def _meaning(answer: Sent) -> dict[str, object]:
    return {name: x for name, x in answer.fields.items() if name not in ("msg_id", "text")}


def _wrongly_answered(inquiry: Inquiry, blamed: Sequence[Sent]) -> Sent | None:
    """Return the last answered request that a check of lin-kv blames."""
    if inquiry.workload != "lin-kv":
        return None
    asked = [x for x in blamed if x in inquiry.answers]
    asked.sort(key=lambda x: inquiry.answers[x][0].at_ns)
    # If two reads disagree, the later one may be right.
    while len(asked) > 1 and asked[-2].kind == "read" and Trail(inquiry, asked[-1]).is_current:
        asked.pop()
    return asked[-1] if asked else None


def _request_of(inquiry: Inquiry, culprit: Culprit) -> Sent | None:
    """On real processes, a request is recorded when it arrives, and a client waits for one answer at a time."""
    client, call_ns = culprit.client, culprit.call_ns
    if call_ns is None:
        return None
    end_ns = (culprit.ret_ns or call_ns) + _CLOCKS_NS
    own = (x for x in inquiry.messages if x.origin == client and call_ns <= x.at_ns <= end_ns)
    return next((x for x in own if x.kind in culprit.text), None)
