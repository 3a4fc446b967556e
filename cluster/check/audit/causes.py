"""Ends the story of a failure with its cause: the way of a wrong value, the stall, and the rule."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from typing import Final

from cluster.check.audit.findings import Offence, conclusion, first_cause
from cluster.check.audit.inquiry import Inquiry
from cluster.check.audit.stall import Stall
from cluster.check.audit.trail import Trail
from cluster.check.audit.words import clock, listed
from cluster.check.finding import Culprit
from node.guest.journal import Sent
from node.guest.wire import is_client
from wal.common.quantities import MS

_CLOCKS_NS: Final = MS
"""The beginning of a run on real processes is known only to the millisecond."""


class Causes:
    """What the messages of a failed run say about its failure."""

    def __init__(self, inquiry: Inquiry, culprits: Sequence[Culprit], stall: Stall | None) -> None:
        self._inquiry, self.stall = inquiry, stall
        wrong = _wrong_answer(inquiry, culprits)
        self.trail = Trail(inquiry, wrong[0]) if wrong and wrong[0].kind != "write" else None
        offences = [x for x in inquiry.offences if wrong is None or x.at_ns <= wrong[1].at_ns]
        self.offences: list[Offence] = list(
            dict.fromkeys(filter(None, [*offences[:1], first_cause(offences)]))
        )
        """The first, and one that tells which rule that was. Later ones are usually consequences."""

    def symptoms(self) -> list[str]:
        """Return the way of a wrong value, and where a stall is stuck."""
        lines = [f"  {line}" for line in self.trail.lines()] if self.trail else []
        lines = ["the way of the value:", *lines] if lines else []
        stuck = self.stall.diagnosis() if self.stall else ""
        lines += ["where it is stuck (inferred):", textwrap.indent(stuck, "  ")] if stuck else []
        return lines

    def rule(self) -> list[str]:
        """Return the rule that was broken, or that the circumstances suggest."""
        if cause := first_cause(self.offences):
            step = f"{cause.node} at {clock(cause.at_ns)}"
            which = "broken" if cause.is_proven else "likely"
            return [f"the {which} rule (inferred; see {step}): {conclusion(cause.rules)}"]
        if not (self.trail and self._inquiry.audit.found.deeds):
            return []
        text, rules = self.trail.suspicion()
        unread = listed({x.kind or "replies without a type" for x in self._inquiry.unread})
        limit = f" Not understood, and so not checked: {unread}." if unread else ""
        return [
            f"The messages prove no broken rule of elections or logs.{limit} {text}".strip(),
            f"the likely rule (inferred): {conclusion(rules)}",
        ]


def _wrong_answer(inquiry: Inquiry, culprits: Sequence[Culprit]) -> tuple[Sent, Sent] | None:
    """Return the request and the answer of the last operation that a check of lin-kv blames."""
    if inquiry.workload != "lin-kv":
        return None
    answers = {(x.dest, x.reply_to): x for x in inquiry.messages if is_client(x.dest)}
    requests = [x for each in culprits if (x := _request_of(inquiry, each))]
    pairs = [(x, y) for x in requests if (y := answers.get((x.origin, x.msg_id)))]
    pairs.sort(key=lambda pair: pair[1].at_ns)
    # If two reads disagree, the later one may be right.
    while (
        len(pairs) > 1 and pairs[-2][0].kind == "read" and Trail(inquiry, pairs[-1][0]).is_current
    ):
        pairs.pop()
    return pairs[-1] if pairs else None


def _request_of(inquiry: Inquiry, culprit: Culprit) -> Sent | None:
    """On real processes, a request is recorded when it arrives, and a client waits for one answer at a time."""
    client, call_ns = culprit.client, culprit.call_ns
    if call_ns is None:
        return None
    end_ns = (culprit.ret_ns or call_ns) + _CLOCKS_NS
    own = (x for x in inquiry.messages if x.origin == client and call_ns <= x.at_ns <= end_ns)
    return next((x for x in own if x.kind in culprit.text), None)
