"""Ends the story of a failure with its cause: the way of a wrong value, the stall, and the rule."""

from __future__ import annotations

import textwrap
from typing import Final

from cluster.check.audit.letters import Letter, clock
from cluster.check.audit.rules import Offence, conclusion, first_cause
from cluster.sim.guests.inquiry import Inquiry
from cluster.sim.guests.narrator import listed
from cluster.sim.guests.outcome import GuestOutcome
from cluster.sim.guests.plan import GuestPlan
from cluster.sim.guests.schedule import NEMESIS_OF
from cluster.sim.guests.stall import STALLS, Stall
from cluster.sim.guests.trail import Trail
from cluster.sim.world.schedule import FaultKind
from node.guest.wire import is_client

_NOT_IN_MAELSTROM: Final = {
    FaultKind.DUPLICATE: "duplicated messages",
    FaultKind.LOSS: "messages that are lost without a partition",
    FaultKind.CUT_IN: "a one-way cut",
    FaultKind.CUT_OUT: "a one-way cut",
    FaultKind.POWER: "a power cut",
    FaultKind.SLOW_DISK: "slow syncs",
    FaultKind.CLOCK_RATE: "drifting clocks",
}
"""Maelstrom has partitions and latencies, and its newer versions also kill and pause nodes."""


class Causes:
    """What the messages of a run say about its failure. All parts are empty if it has none."""

    def __init__(self, inquiry: Inquiry) -> None:
        failure, self._inquiry = inquiry.run.failure, inquiry
        self.stall = Stall(inquiry) if failure and failure.kind in STALLS else None
        wrong = _wrong_answer(inquiry)
        self.trail = Trail(inquiry, wrong[0]) if wrong and wrong[0].kind != "write" else None
        end_ns = wrong[1].at_ns if wrong else inquiry.run.virtual_ns
        offences = [x for x in inquiry.audit.found.offences if failure and x.at_ns <= end_ns]
        self.offences: list[Offence] = list(
            dict.fromkeys(filter(None, [*offences[:1], first_cause(offences)]))
        )
        """The first, and one that tells which rule that was. Later ones are usually consequences."""

    def lines(self) -> list[str]:
        """Return the lines that follow the verdict."""
        lines = [f"  {line}" for line in self.trail.lines()] if self.trail else []
        lines = ["the way of the value:", *lines] if lines else []
        stuck = self.stall.diagnosis() if self.stall else ""
        lines += ["where it is stuck (inferred):", textwrap.indent(stuck, "  ")] if stuck else []
        if cause := first_cause(self.offences):
            step = f"{cause.node} at {clock(cause.at_ns)}"
            lines.append(f"the broken rule (inferred; see {step}): {conclusion(cause.rules)}")
        elif self.trail and self._inquiry.audit.found.deeds:
            text, rules = self.trail.suspicion()
            lines.append(f"No message breaks a rule of elections or logs. {text}".strip())
            lines.append(f"the likely rule (inferred): {conclusion(rules)}")
        return lines


def _wrong_answer(inquiry: Inquiry) -> tuple[Letter, Letter] | None:
    """Return the request and the answer of the last operation that a check of lin-kv blames."""
    failure = inquiry.run.failure
    if not failure or not failure.finding or inquiry.plan.traffic.kind != "lin-kv":
        return None
    culprits = failure.finding.facts.get("culprits", [])
    calls = {(each["process"].partition("@")[0], each["call_ns"]) for each in culprits}
    letters = inquiry.letters.values()
    asked = {(x.src, x.msg_id): x for x in letters if (x.src, x.at_ns) in calls}
    answers = [x for x in letters if is_client(x.dest) and (x.dest, x.reply_to) in asked]
    pairs = [(asked[x.dest, x.reply_to], x) for x in answers]
    # If two reads disagree, the later one may be right.
    while (
        len(pairs) > 1 and pairs[-2][0].kind == "read" and Trail(inquiry, pairs[-1][0]).is_current
    ):
        pairs.pop()
    return pairs[-1] if pairs else None


def beyond_maelstrom(plan: GuestPlan, run: GuestOutcome, *, is_minimal: bool) -> list[str]:
    """Name the faults of a failed run that Maelstrom never causes, and the flag that leaves them out."""
    faults = [fault for fault in run.struck if fault.kind in _NOT_IN_MAELSTROM]
    if not faults:
        return []
    what = listed({_NOT_IN_MAELSTROM[fault.kind] for fault in faults})
    foreign = {NEMESIS_OF[fault.kind] for fault in faults}
    # `--nemesis kill` also kills a program that stores nothing, which no seed does by itself.
    has_storage = run.exercised.wal or run.exercised.restarts
    usual = ["partition", "delay"] if plan.nodes > 1 else []
    usual += ["pause", "kill"] if has_storage else ["pause"]
    flags = [f"give --nemesis {','.join(usual)}"] if foreign - {"clock-drift"} else []
    flags += ["omit --clock-drift"] if "clock-drift" in foreign else []
    needs = "needs" if is_minimal else "may need"
    return [
        (
            f"This failure {needs} {what}, which Maelstrom never causes."
            f" To leave such faults out, {' and '.join(flags)}."
        )
    ]
