"""The distributed log that the cluster's own load writes records to, as the knobs describe it."""

from typing import Final, NamedTuple

from cluster.common.exits import UsageError
from cluster.emulator.status.knobs import Knobs

LOG: Final = "raftdeck-load"
COPIES: Final = 3
LOG_STEP: Final = "dlog"
"""The `Event.step` of the note about a seal, a split or a merge. It ends a comparison, as a fault does."""


class Layout(NamedTuple):
    """The knobs of the log. When one of them turns, the load makes a new log."""

    partitions: int
    write_quorum: int
    copysets: str
    coordinator: bool


def layout_of(knobs: Knobs) -> Layout | None:
    """Return the layout of the distributed log that the load appends to; None if the load writes keys instead."""
    if not knobs.writes_records:
        return None
    return Layout(knobs.partitions, knobs.write_quorum, knobs.copysets, knobs.coordinator)


def check_nodes(knobs: Knobs) -> None:
    """Raise `UsageError` if the load writes records, and the cluster has too few nodes for their copies."""
    # With `coordinator`, the sequencer, which orders the records, takes a node that stores no copy.
    needed = COPIES + 1 if knobs.coordinator else COPIES
    if knobs.writes_records and knobs.nodes < needed:
        what_needs_nodes = f"{COPIES} copies of each record"
        if knobs.coordinator:
            what_needs_nodes += " and a sequencer that stores nothing"
        raise UsageError(f"{what_needs_nodes} need {needed} nodes, not {knobs.nodes}")
