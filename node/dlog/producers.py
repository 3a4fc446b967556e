"""Recognises a batch that a producer sends again, also after a failover. The rules are Kafka's (KIP-98).

The table depends only on the heads of the log. So a new sequencer rebuilds it from the last checkpoint.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from node.dlog.records import Head, Origin, Value
from node.dlog.refusals import Problem, RefusalError

BATCHES_KEPT: Final = 5
"""For each producer. It must not have more batches in flight."""
PRODUCERS_MAX: Final = 1_024
"""For each partition; then a checkpoint has 70 KB. The producer that was silent longest is forgotten."""


class Written(Value, frozen=True):
    """One batch of a producer."""

    sequence: int
    count: int
    offset: int


class ProducerState(Value, frozen=True):
    """What a partition knows about one producer."""

    producer: int
    epoch: int
    batches: tuple[Written, ...] = ()
    offset: int = 0
    """That of its newest batch."""


class Producers:
    """The producers of one partition."""

    def __init__(self, states: Iterable[ProducerState] = ()) -> None:
        self._states = {state.producer: state for state in states}

    def states(self) -> tuple[ProducerState, ...]:
        """Return the table, for a checkpoint."""
        return tuple(self._states.values())

    def duplicate(self, origin: Origin, count: int) -> int | None:
        """Return the offset of a batch if the log has it already."""
        known = self._states.get(origin.producer)
        for batch in known.batches if known and known.epoch == origin.epoch else ():
            if (batch.sequence, batch.count) == (origin.sequence, count):
                return batch.offset
        return None

    def check(self, origin: Origin, tried_from: int | None = None) -> None:
        """Raise `RefusalError` unless this is the next batch of its producer. See `Append`."""
        known = self._states.get(origin.producer)
        if known is None:
            if origin.producer and (origin.sequence or self._may_have_forgotten(tried_from)):
                raise RefusalError(Problem.UNKNOWN_PRODUCER)
            return
        if origin.epoch < known.epoch:
            raise RefusalError(Problem.FENCED)
        last = known.batches[-1] if known.batches and known.epoch == origin.epoch else None
        if origin.sequence != (last.sequence + last.count if last else 0):
            raise RefusalError(Problem.OUT_OF_ORDER)

    def _may_have_forgotten(self, offset: int | None) -> bool:
        """Tell whether a producer may be forgotten that has written at an offset, or later."""
        if offset is None or len(self._states) < PRODUCERS_MAX:
            return False
        return offset < next(iter(self._states.values())).offset

    def add(self, head: Head) -> None:
        """Note the next batch of the log."""
        origin = head.origin
        if not origin.producer:
            return
        known = self._states.pop(origin.producer, None)
        before = known.batches if known and known.epoch == origin.epoch else ()
        batches = (*before, Written(origin.sequence, head.count, head.offset))[-BATCHES_KEPT:]
        self._states[origin.producer] = ProducerState(
            origin.producer, origin.epoch, batches, head.offset
        )
        if len(self._states) > PRODUCERS_MAX:
            del self._states[next(iter(self._states))]
