"""What a partition knows about its producers: their last batches, and their open transactions.

So the sequencer recognises a batch that comes again, also after a failover. The rules are Kafka's (KIP-98).
The table depends only on the heads of the log. So a new sequencer rebuilds it from the last checkpoint.

A transaction is open from its first batch to its marker. The first offset of the oldest open one is the
*last stable offset*: below it, the outcome of every record is known.

A batch's `Origin` names its producer, the producer's epoch, its sequence number and its transaction. A *marker* is
a batch that commits or aborts a transaction. A producer is *fenced* once a later epoch or transaction replaces it.
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from node.dlog.records import SEQUENCES, Head, Origin, Value
from node.dlog.refusals import Problem, RefusalError

BATCHES_KEPT: Final = 5
"""For each producer. It must not have more batches in flight."""
PRODUCERS_MAX: Final = 1_024
"""For each partition; then a checkpoint has 80 KB. The producer that was silent longest is forgotten."""
OPEN_MAX: Final = PRODUCERS_MAX // 2
"""Open transactions in a partition. Their producers are never forgotten."""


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
    transaction: int = 0
    """The number of its newest transaction."""


class Open(Value, frozen=True):
    """A transaction that has no marker yet. `offset` is that of its first record."""

    producer: int
    transaction: int
    offset: int


class Producers:
    """The producers of one partition."""

    def __init__(self, states: Iterable[ProducerState] = (), opened: Iterable[Open] = ()) -> None:
        self._states = {state.producer: state for state in states}
        self.open = {transaction.producer: transaction for transaction in opened}
        """By producer, the oldest first."""

    def states(self) -> tuple[ProducerState, ...]:
        """Return the table, for a checkpoint."""
        return tuple(self._states.values())

    def duplicate(self, origin: Origin, count: int) -> int | None:
        """Return the offset of the original if a batch of `count` records is a retry; otherwise None.

        A marker is a retry if its transaction has already ended. Any other batch is a retry if one of the
        producer's last batches has the same sequence number and count. The epoch must match, and so must the
        transaction, because two producers may hold the same epoch after a restore from a backup.
        """
        known = self._states.get(origin.producer)
        if known and origin.marker:
            has_ended = known.transaction == origin.transaction and not self.is_open(origin)
            return known.offset if has_ended else None
        writer = origin.epoch, origin.transaction
        if known and (known.epoch, known.transaction) == writer:
            for batch in known.batches:
                if (batch.sequence, batch.count) == (origin.sequence, count):
                    return batch.offset
        return None

    def is_open(self, origin: Origin) -> bool:
        """Tell whether the transaction of a batch is open."""
        opened = self.open.get(origin.producer)
        return opened is not None and opened.transaction == origin.transaction

    def is_past(self, origin: Origin) -> bool:
        """Tell whether the producer of a batch has begun a later transaction."""
        known = self._states.get(origin.producer)
        return known is not None and origin.transaction < known.transaction

    def check(
        self, origin: Origin, tried_from: int | None = None, *, is_next: bool = False
    ) -> None:
        """Raise `RefusalError` unless a batch may be appended as the next one of its producer.

        A marker always may. Other batches are refused if their transaction has ended, too many transactions are
        open, the producer is fenced, or the sequence number is not the expected one.

        An unknown producer must begin at sequence 0, unless `is_next` promises that no earlier batch is on its way.
        For a retry, `tried_from` is the lowest offset that the first attempt can have got. The retry is refused if
        the table may have forgotten that attempt, because a duplicate could not be detected.
        """
        if origin.marker:
            return
        known = self._states.get(origin.producer)
        if origin.transaction and not self.is_open(origin):
            if known and known.transaction == origin.transaction:
                raise RefusalError(Problem.FENCED, "its transaction has ended")
            if len(self.open) >= OPEN_MAX and origin.producer not in self.open:
                reason = (
                    f"{OPEN_MAX} transactions are open; a consumer of the log ends the expired ones"
                )
                raise RefusalError(Problem.NOT_READY, reason)
        if known is None:
            # A sequence above 0 means that the producer has sent earlier batches, which this table has not seen.
            lacks_earlier_batches = origin.sequence and not is_next
            if origin.producer and (lacks_earlier_batches or self._may_have_forgotten(tried_from)):
                raise RefusalError(Problem.UNKNOWN_PRODUCER)
            return
        if origin.epoch < known.epoch or self.is_past(origin):
            raise RefusalError(Problem.FENCED)
        # The sequence continues after the producer's last batch. In a new producer epoch it begins at 0.
        last = known.batches[-1] if known.batches and known.epoch == origin.epoch else None
        expected = (last.sequence + last.count) % SEQUENCES if last else 0
        if origin.sequence != expected:
            raise RefusalError(Problem.OUT_OF_ORDER)

    def _may_have_forgotten(self, offset: int | None) -> bool:
        """Tell whether the table may have evicted a producer that has written at this offset or later."""
        if offset is None or len(self._states) < PRODUCERS_MAX:
            return False
        # Every evicted producer last wrote before the one that is next to be evicted.
        return offset < self._silent_longest().offset

    def _silent_longest(self) -> ProducerState:
        """Return the producer to forget next: the least recently active one without an open transaction."""
        return next(state for state in self._states.values() if state.producer not in self.open)

    def add(self, head: Head) -> None:
        """Update the open transactions and the producer's recent batches with the next batch of the log.

        If the table then exceeds `PRODUCERS_MAX`, forget the producer that has been silent longest.
        """
        origin = head.origin
        producer = head.origin.producer
        if not producer:
            return
        # A marker ends the producer's open transaction, and so does a batch that does not belong to it.
        if origin.marker or not self.is_open(origin):
            self.open.pop(producer, None)
            if origin.transaction and not origin.marker:
                self.open[producer] = Open(producer, origin.transaction, head.offset)
        # Remove the entry and insert it again below, so that the dict stays ordered by the latest activity.
        known = self._states.pop(producer, None) or ProducerState(producer, 0)
        if not origin.marker:
            before = known.batches if known.epoch == origin.epoch else ()
            batches = (*before, Written(origin.sequence, head.count, head.offset))[-BATCHES_KEPT:]
            known = ProducerState(producer, origin.epoch, batches)
        self._states[producer] = replace(known, offset=head.offset, transaction=origin.transaction)
        if len(self._states) > PRODUCERS_MAX:
            del self._states[self._silent_longest().producer]
        assert len(self._states) <= PRODUCERS_MAX
