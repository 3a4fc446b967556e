"""What a scenario can expect of a return: `caught up n3 by snapshot with 100 entries within 5s`. Pure."""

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
    """The nodes, and what must hold for the newest return of each."""

    selector: str
    by: str
    entries_min: int
    seconds_max: float

    @override
    def __str__(self) -> str:
        words = [CAUGHT_UP, self.selector]
        if self.by:
            words.append(f"by {self.by}")
        if self.entries_min:
            words.append(f"with {self.entries_min} entries")
        if self.seconds_max != inf:
            words.append(f"within {decimal_text(self.seconds_max)}s")
        return " ".join(words)

    def problem(self, frame: ClusterFrame, node: int, commit: int) -> str:
        """Say what does not hold; empty if all does. A node that has not applied `commit` has a return ahead."""
        name = frame.names(node)
        part = next((part for part in frame.nodes if part.node == node), None)
        if part is None or (way := part.way_back) is None:
            return f"{name} has not returned"
        if way.is_over and not (part.fresh and (part.figure("applied") or 0) >= commit):
            return f"{name} has not reported entry {commit:,} as applied"
        means = "snapshot" if way.snapshots else "entries" if way.entries else ""
        has_enough = self.by in ("", means) and way.entries >= self.entries_min
        holds = way.is_over and has_enough and way.seconds <= self.seconds_max
        return "" if holds else f"{name} {outcome_text(way)}"


def parse_return(text: str) -> ExpectedCatchUp:
    """Parse an expectation that begins with `RETURN_OF`. Raises `UsageError`."""
    if (found := _FORM.fullmatch(" ".join(text.split()))) is None:
        raise UsageError(
            f"expect {text!r}: write {CAUGHT_UP} NODES [by snapshot|by entries] [with N entries] [within TIME]"
        )
    try:
        seconds = float(read_quantity(found[4], "s")) if found[4] else inf
    except ValueError, OverflowError:
        raise UsageError(f"expect {text!r}: after 'within', write a time such as 5s") from None
    return ExpectedCatchUp(found[1], found[2] or "", int(found[3] or 0), seconds)
