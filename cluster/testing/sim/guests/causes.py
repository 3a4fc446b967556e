"""Finds the cause of a simulated failure: in its messages, and in the faults that it needs."""

from typing import Final

from cluster.external.maelstrom.rules import CATCH_UP
from cluster.testing.check.audit.causes import Causes
from cluster.testing.check.audit.inquiry import Inquiry
from cluster.testing.check.audit.stall import Stall
from cluster.testing.check.audit.words import listed
from cluster.testing.sim.guests.outcome import GuestOutcome, Note
from cluster.testing.sim.guests.plan import GuestPlan
from cluster.testing.sim.guests.schedule import NEMESIS_OF
from cluster.testing.sim.world.schedule import FaultKind

_STALLS: Final = ("progress", "majority", CATCH_UP)
"""The kinds of failures in which the nodes have had a long calm time."""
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


def inquire(plan: GuestPlan, run: GuestOutcome) -> Inquiry:
    """Read the journal of a run."""
    return Inquiry(plan.nodes, plan.traffic.kind, run.journal, run.virtual_ns)


def causes_of(inquiry: Inquiry, run: GuestOutcome) -> Causes | None:
    """Return what the messages say about the failure of a run; None if it has not failed."""
    if (failure := run.failure) is None:
        return None
    stall = None
    if failure.kind in _STALLS:
        calm = [x for x in run.journal if isinstance(x, Note) and x.kind in ("healed", "majority")]
        last = calm[-1] if calm else Note(0, "healed")
        stall = Stall(inquiry, last.at_ns, set(map(inquiry.names, last.nodes)))
    return Causes(inquiry, failure.found.culprits or (), stall, failure.kind)


def beyond_maelstrom(
    plan: GuestPlan, run: GuestOutcome, *, is_minimal: bool, has_nemesis: bool = False
) -> list[str]:
    """Name the faults of a failed run that Maelstrom never causes, and the flag that leaves them out.

    A user who has chosen the faults with `--nemesis` needs no other choice.
    """
    faults = [fault for fault in run.struck if fault.kind in _NOT_IN_MAELSTROM]
    if not faults:
        return []
    what = listed({_NOT_IN_MAELSTROM[fault.kind] for fault in faults})
    foreign = {NEMESIS_OF[fault.kind] for fault in faults}
    # `--nemesis kill` also kills a program that stores nothing, which no seed does by itself.
    has_storage = run.exercised.wal or run.exercised.restarts
    usual = ["partition", "delay"] if plan.nodes > 1 else []
    usual += ["pause", "kill"] if has_storage else ["pause"]
    flags = (
        [f"give --nemesis {','.join(usual)}"]
        if foreign - {"clock-drift"} and not has_nemesis
        else []
    )
    flags += ["omit --clock-drift"] if "clock-drift" in foreign else []
    needs = "needs" if is_minimal else "may need"
    advice = f" To leave such faults out, {' and '.join(flags)}." if flags else ""
    return [f"This failure {needs} {what}, which Maelstrom never causes.{advice}"]
