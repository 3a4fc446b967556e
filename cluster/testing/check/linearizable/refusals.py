"""Finds a compare-and-set that was refused while its register certainly held the expected value.

A failed operation usually says nothing about the state. But if its error is marked with `compared`, the system
has claimed that the register held another value, and that is a read. Only a proof counts:

- The expected value was written once, and an operation that ended before the refusal began had stored or found it.
- An operation that began after the refusal still found it, or no change can have come in between.
- No other attempt to change the register overlapped the refusal. Optimistic stores report such a conflict in the same way.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Hashable, Sequence
from itertools import accumulate
from typing import Final

from cluster.testing.check.history import Operation, Status
from cluster.testing.check.linearizable.models import RegisterModel
from cluster.testing.check.linearizable.proofs import Proof

_MARK: Final = " after a comparison"


def compared(error: str) -> str:
    """Mark the error of a cas that did not find the old value. The text after a colon is the system's own."""
    name, colon, text = error.partition(":")
    return name + _MARK + colon + text


def is_mismatch(op: Operation) -> bool:
    """Tell whether an operation claims that the register did not hold its old value."""
    is_refused = op.f == "cas" and op.status is Status.FAIL
    return is_refused and (op.error or "").partition(":")[0].endswith(_MARK)


class _Spans:
    """Some intervals of ranks, in the order of their beginnings."""

    def __init__(self, spans: Sequence[tuple[int, int]]) -> None:
        self._begins = [begin for begin, _ in spans]
        self._ends = [-1, *accumulate((end for _, end in spans), max)]

    def latest_end(self, before: int) -> int:
        """Return the latest end of those that began before a rank."""
        return self._ends[bisect_left(self._begins, before)]

    def begin_inside(self, op: Operation) -> bool:
        """Tell whether one began while an operation was open."""
        return bisect_left(self._begins, op.call + 1) < bisect_left(self._begins, op.ret)


def wrong_refusal(operations: Sequence[Operation]) -> Proof | None:
    """Return the proof against the first wrong refusal of one register, whose other operations are linearizable."""
    if not (refusals := list(filter(is_mismatch, operations))):
        return None
    writers: defaultdict[Hashable, list[Operation]] = defaultdict(list)
    finders: defaultdict[Hashable, list[Operation]] = defaultdict(list)
    for op in operations:
        if (action := RegisterModel.action(op)) is not None:
            if op.f != "read":
                writers[action[-1]].append(op)
            if op.f != "write":
                finders[action[1]].append(op)
    attempts = _Spans([(op.call, op.ended) for op in operations if op.f != "read"])
    writes = [op for op in operations if op.f == "write" and op.status is not Status.FAIL]
    for refusal in refusals:
        old = (RegisterModel.translate(refusal) or ())[1]
        has_rival = attempts.latest_end(refusal.call) > refusal.call or attempts.begin_inside(
            refusal
        )
        if has_rival or len(writers[old]) + (old is None) != 1:
            continue
        if proof := _prove(refusal, writers[old], finders[old], writes):
            return proof
    return None


def _prove(
    refusal: Operation,
    writers: Sequence[Operation],
    finders: Sequence[Operation],
    writes: Sequence[Operation],
) -> Proof | None:
    """`writers` and `finders` are those of the expected value. An operation of unknown outcome never returns."""
    shown = [*writers, *(op for op in finders if op.f == "read")]
    before = max(
        (op for op in shown if op.ret < refusal.call), key=lambda op: op.call, default=None
    )
    if before is None:
        return None
    reason = (
        f"wrong refusal: {refusal} did not find its old value, but the key held it since {before}"
    )
    for op in finders:
        if op.status is Status.OK and op.call > refusal.ret:
            return Proof(f"{reason} and until {op}", (refusal, before, op), "wrong-refusal")
    for changes in ((op for op in finders if op.f == "cas"), writes):
        if any(
            before.call < op.ret and op.call < refusal.ret and op not in writers for op in changes
        ):
            return None
    return Proof(f"{reason}, and nothing changed it", (refusal, before), "wrong-refusal")
