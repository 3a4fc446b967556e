"""What a scenario can expect of a catch-up: `caught up n3 by snapshot with 100 entries within 5s`. Pure."""

import re
from dataclasses import dataclass
from math import inf
from typing import Final, override

from cluster.common.exits import UsageError
from cluster.emulator.status.catch_up import CAUGHT_UP, outcome_text
from cluster.emulator.status.expectation import Expectation
from cluster.emulator.status.frames import ClusterFrame
from wal.common.quantities import decimal_text, read_quantity

RETURN_OF: Final = f"{CAUGHT_UP} "
"""Without nodes, these words are an expectation of the stages for a user's Raft."""
_FORM: Final = re.compile(
    rf"{CAUGHT_UP} (\S+)(?: by (snapshot|entries))?(?: with ([0-9]{{1,15}}) entries)?(?: within (\S+))?"
)


@dataclass(frozen=True, slots=True)
class ExpectedCatchUp(Expectation):
    """The nodes, and what must hold for the newest catch-up of each."""

    selector: str
    by: str
    """How the nodes must have caught up: by "snapshot" or by "entries"; empty: either."""
    entries_min: int
    seconds_max: float

    @override
    def __str__(self) -> str:
        """Return the text that `parse_return` turns into an equal value."""
        words = [CAUGHT_UP, self.selector]
        if self.by:
            words.append(f"by {self.by}")
        if self.entries_min:
            words.append(f"with {self.entries_min} entries")
        if self.seconds_max != inf:
            words.append(f"within {decimal_text(self.seconds_max)}s")
        return " ".join(words)

    def problem(self, frame: ClusterFrame, node: int, commit: int) -> str:
        """Say why a node's catch-up does not meet the expectation; empty if it does.

        `commit` is the cluster's commit index when the wait began. The node must have applied it, because a finished
        catch-up may be an earlier one.
        """
        name = frame.names(node)
        node_frame = next(
            (node_frame for node_frame in frame.nodes if node_frame.node == node), None
        )
        if node_frame is None or node_frame.way_back is None:  # it reports no catch-up
            return f"{name} has not returned"
        catch_up = node_frame.way_back
        has_applied = node_frame.fresh and (node_frame.figure("applied") or 0) >= commit
        if catch_up.is_over and not has_applied:
            return f"{name} has not reported entry {commit:,} as applied"
        fetched_by = ""
        if catch_up.snapshots:
            fetched_by = "snapshot"
        elif catch_up.entries:
            fetched_by = "entries"
        is_as_expected = self.by in ("", fetched_by) and catch_up.entries >= self.entries_min
        if catch_up.is_over and is_as_expected and catch_up.seconds <= self.seconds_max:
            return ""
        return f"{name} {outcome_text(catch_up)}"


def parse_return(text: str) -> ExpectedCatchUp:
    """Parse an expectation such as "caught up n3 by snapshot within 5s". Raises `UsageError`."""
    if (found := _FORM.fullmatch(" ".join(text.split()))) is None:
        raise UsageError(
            f"expect {text!r}: write {CAUGHT_UP} NODES [by snapshot|by entries] [with N entries] [within TIME]"
        )
    selector, means, entries, within = found.groups()
    try:
        seconds = float(read_quantity(within, "s")) if within else inf
    except ValueError, OverflowError:
        raise UsageError(f"expect {text!r}: after 'within', write a time such as 5s") from None
    return ExpectedCatchUp(selector, means or "", int(entries or 0), seconds)
