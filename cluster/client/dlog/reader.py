"""Reads one partition, without I/O of its own.

A read has three steps. The reader *locates* its offset: it asks for the partition's bounds (a `Place`) and for the
*epoch* that holds the offset, which is the stretch that one sequencer wrote. It *surveys* the nodes for the *heads*
(headers) of the batches that they store. Then it *fetches* the batches. Offsets below `released` are readable.

A transaction ends with a *marker*, a batch that says commit or abort. A reader of committed records stays below the
last stable offset, where every transaction has ended. It looks ahead in the heads until it has seen the marker, and
does not fetch the batches of an aborted transaction. So no node keeps a list of aborted ranges.
"""

from collections import deque
from collections.abc import Iterable
from itertools import accumulate, islice, takewhile
from typing import cast

import msgspec

from cluster.client.dlog.errors import (
    BehindEndError,
    DataLossError,
    DivergedError,
    GapError,
    TrimmedError,
    error_of,
)
from cluster.client.dlog.router import Router
from cluster.client.dlog.transactions import Transactions
from cluster.client.types import NoQuorumDefiniteError
from node.dlog import copies
from node.dlog.catalog import LogSpec
from node.dlog.copies import Found, Gap
from node.dlog.epochs import Epoch
from node.dlog.host import names
from node.dlog.loop import LATE_NS, growing_timeouts
from node.dlog.messages import HEADS_MAX, Describe, Ends, Failed, Follow, Place
from node.dlog.records import PAYLOAD_BYTES_MAX, Batch, Head, unpack_records
from node.limits import KIB
from node.transport.pacer import Window
from wal.common.quantities import MS, SECOND


class Entry(msgspec.Struct, frozen=True, gc=False):
    """A `Record` as a consumer gets it. Epoch and offset together are its LSN."""

    partition: int
    offset: int
    epoch: int
    value: bytes | None
    key: bytes | None
    time_ms: int
    headers: tuple[tuple[str, bytes | None], ...]
    schema: int


def entries_of(batch: Batch, partition: int, start: int = 0) -> list[Entry]:
    """Decode the records of a batch from the offset `start` on, without those that compaction has removed."""
    head = batch.head
    appended_ms = batch.head.totals.appended_ms
    # A record's stored time 0 means that it has none, so it gets the time of the append. A negative time
    # (`TIME_ZERO`) stands for the real Unix time 0.
    return [
        Entry(
            partition,
            offset,
            head.epoch,
            record.value,
            record.key,
            0 if record.time_ms < 0 else record.time_ms or appended_ms,
            record.headers,
            record.schema,
        )
        for offset, record in enumerate(unpack_records(batch.payload), head.offset)
        if record is not None and offset >= start
    ]


class _Ahead:
    """The batches that a reader has found but not fetched yet, in order.

    A batch is *undecided* until the end of its transaction is found. It is *skipped* if its transaction was aborted,
    or if it is a marker that the reader does not want. All others are *wanted*.
    """

    def __init__(self, *, committed: bool, markers: bool) -> None:
        self.batches: deque[Found] = deque()
        self.epochs: dict[int, Epoch] = {}
        """The epochs that contain these batches, by epoch number."""
        self._committed = committed
        self._markers = markers
        self._open: dict[int, list[Head]] = {}
        """By producer: the batches of the transaction whose end was not seen yet."""
        self._undecided: set[int] = set()
        """The first offset of each undecided batch."""
        self._skipped: set[int] = set()
        """The first offset of each skipped batch."""

    @property
    def is_ready(self) -> bool:
        """Whether the outcome of the first batch is known."""
        return bool(self.batches) and self.batches[0].head.offset not in self._undecided

    def extend(self, batches: Iterable[Found], epoch: Epoch) -> None:
        """Append found batches. Those of a transaction stay undecided until its end is found.

        A transaction ends with its marker. It is also aborted when its producer begins another one.
        """
        if not self.batches:
            self.epochs.clear()
        self.epochs[epoch.number] = epoch
        for found in batches:
            self.batches.append(found)
            head = found.head
            origin = found.head.origin
            if origin.marker and not self._markers:
                self._skipped.add(head.offset)
            # Outcomes matter only to a reader of committed records, and only for batches of transactions.
            if not (self._committed and origin.transaction):
                continue
            earlier = self._open.get(origin.producer, [])
            is_same_transaction = (
                bool(earlier) and earlier[0].origin.transaction == origin.transaction
            )
            if origin.marker or not is_same_transaction:
                # The producer's open transaction ends here. Skip its batches unless this is its commit marker.
                offsets = {sent.offset for sent in self._open.pop(origin.producer, ())}
                self._undecided -= offsets
                if not (is_same_transaction and origin.marker == "commit"):
                    self._skipped |= offsets
            if not origin.marker:
                self._open.setdefault(origin.producer, []).append(head)
                self._undecided.add(head.offset)

    def wanted(self) -> list[Found]:
        """Return the next batches to fetch. They end before the first undecided batch or the next epoch."""
        epoch = self.batches[0].head.epoch
        decided = takewhile(
            lambda found: found.head.epoch == epoch and found.head.offset not in self._undecided,
            islice(self.batches, HEADS_MAX),
        )
        return [found for found in decided if found.head.offset not in self._skipped]

    def drop(self, count: int, end: int) -> int:
        """Remove the first `count` wanted batches, which were fetched, and the skipped ones before and after them.

        Return the offset after the last removed batch, or `end` if none was removed.
        """
        while self.batches and (count or self.batches[0].head.offset in self._skipped):
            head = self.batches.popleft().head
            if head.offset not in self._skipped:
                count -= 1
            self._skipped.discard(head.offset)
            end = head.end
        return end


class Reader:
    """Reads from `offset` on. Only one `read` may run at a time."""

    def __init__(
        self,
        router: Router,
        log: LogSpec,
        number: int,
        offset: int,
        transactions: Transactions | None = None,
        *,
        markers: bool = False,
    ) -> None:
        """Prepare to read the partition `number` of `log` from `offset` on.

        With `transactions`, the reader returns only committed records, and ends abandoned transactions that block
        it. With `markers`, it also returns the batches that end transactions.
        """
        self.offset = offset
        self.has_ended = False
        """Whether it has read all of a partition that was split or merged."""
        self.place: Place | None = None
        """What it has last heard about the partition."""
        self._router = router
        self._loop = router.loop
        self._transactions = transactions
        self._number = number
        self._id = log.partitions[number].id
        self._copies = log.replication.r
        """The read quorum: on how many nodes a batch must be found before it is read."""
        self._committed = transactions is not None
        self._markers = markers
        self._ahead = _Ahead(committed=self._committed, markers=markers)
        # The window limits the bytes of one fetch. It adapts so that a fetch queues for about a second at most, and
        # never shrinks below 16 KiB. It starts wide, because no heartbeat waits behind a fetch that is too large.
        self._window = Window(16 * KIB, SECOND, copies.READ_BYTES)
        self._fetch_ns = 0
        """How long the last fetch took."""
        self._last_read: tuple[Epoch, int] | None = None
        """The epoch and the offset of the last fetched record, to notice if that record vanishes."""
        self._trusted: tuple[int, int] | None = None
        """The identity of a later epoch, in which the reader has already checked that this record still exists."""

    async def read(self, deadline: int) -> list[Batch]:
        """Return the next batches, or [] if none arrives soon or all are skipped.

        The first may begin before `offset`. Failures are retried with growing timeouts until `deadline`. If records
        were trimmed or lost, move past them and raise `GapError`. After any other `ClientError`, the offset stays as
        it was.
        """
        timeouts = growing_timeouts(500 * MS)
        while True:
            timeout = next(timeouts)
            # Why this attempt has failed, for the error message; empty while all is well.
            trouble = ""
            if not self._ahead.is_ready and not await self._has_news(deadline):
                return []
            while not (self._ahead.is_ready or trouble):
                trouble = await self._find_batches(timeout, deadline)
            if not trouble:
                wanted = self._ahead.wanted()
                batches = await self._fetch(wanted, timeout, deadline) if wanted else []
                # This is progress: some batches have arrived, or the next ones are all skipped.
                if batches or not wanted:
                    self.offset = self._ahead.drop(len(batches), self.offset)
                    if batches:
                        epoch = self._ahead.epochs[wanted[0].head.epoch]
                        self._last_read = epoch, batches[-1].head.end - 1
                    return batches
                trouble = "the node that stores the record does not answer"
            # Forget the batches that were found, so that the next attempt surveys the nodes again.
            self._move_to(self.offset)
            if self._loop.now >= deadline:
                raise NoQuorumDefiniteError(
                    f"partition {self._number}, offset {self.offset}: {trouble}"
                )
            # Pause briefly before the retry. The pause grows with the timeout, from about 16 ms.
            await self._loop.sleep(timeout // 32)

    async def _fetch(self, wanted: list[Found], timeout: int, deadline: int) -> list[Batch]:
        """Fetch the first of the `wanted` batches: as many as fit into the byte window, but at least one.

        Return those that arrived. The window adapts to the measured speed, and starts over if nothing arrived.
        """
        window = self._window
        began = self._loop.now
        running_sizes = list(accumulate(found.head.size for found in wanted))
        count = max(1, sum(size <= window.size for size in running_sizes))
        # LATE_NS is what the largest batch needs on the slowest link. Scale it to the size of this fetch.
        slowest_ns = LATE_NS * running_sizes[count - 1] // PAYLOAD_BYTES_MAX
        # A slow link needs a longer timeout. Add the smallest of three times: twice the duration of the last fetch,
        # what these bytes need on the slowest link, and what the timeout leaves until the deadline.
        timeout += min(2 * self._fetch_ns, slowest_ns, max(0, deadline - began - timeout))
        batches = await copies.fetch(self._loop, wanted[:count], timeout)
        self._fetch_ns = self._loop.now - began
        if batches:
            size = running_sizes[len(batches) - 1]
            # Only one fetch runs at a time, so the bytes that arrived are also all that were under way.
            window.measure(size, size, self._fetch_ns, self._loop.now)
        else:
            window.restart()
        return batches

    def _move_to(self, offset: int) -> None:
        """Continue at an offset, and forget the batches that were found ahead."""
        self.offset = offset
        self._ahead = _Ahead(committed=self._committed, markers=self._markers)

    async def _has_news(self, deadline: int) -> bool:
        """Wait briefly for a readable record at the reader's offset, and tell whether there is one.

        Update `has_ended`. If an open transaction blocks the reader, try to end it, in case its producer has died.
        """
        place = await self._locate(self.offset, deadline, committed=self._committed)
        # `oldest` is the oldest open transaction, and `stable` is the offset at which it begins.
        if self._transactions and place.oldest and self.offset >= place.stable:
            await self._transactions.settle(self._id, place.oldest)
            return False
        self.has_ended = place.ended and self.offset == place.released
        return self.offset < place.released

    async def _locate(self, offset: int | None, deadline: int, *, committed: bool = False) -> Place:
        """Return the partition's bounds and the epoch of `offset`. With None, only the sequencer answers.

        Retry while the reported end is below the offset, because the answer may be outdated. Raises `BehindEndError`
        if the end really is lower. If the reader's own offset was trimmed, move to the start and raise
        `TrimmedError`.
        """
        while True:
            place = await self._router.locate(self._id, offset, deadline, committed=committed)
            if isinstance(place, Failed):
                raise error_of(place, self._number)
            await self._check_history(place, deadline)
            self.place = place
            if self.offset < place.start:
                raise self._skip(TrimmedError, place.start)
            if (self.offset if offset is None else offset) <= place.released:
                return place
            if self._loop.now >= deadline or await self._ends_before(self.offset, place):
                raise BehindEndError(f"partition {self._number} ends at offset {place.released}")
            await self._loop.sleep(50 * MS)  # this sequencer may not know yet that it is deposed

    async def _ends_before(self, offset: int, place: Place) -> bool:
        """Tell whether the partition ends below `offset`, according to a sequencer that proves it is not deposed.

        If so, the reader must fail. If it waited for the partition to grow, it would silently skip the new records.
        """
        if not place.sequencer:
            return False
        ends = await self._loop.ask(place.sequencer, Follow(self._id, confirm=True), SECOND)
        return isinstance(ends, Ends) and ends.released < offset

    async def _check_history(self, place: Place, deadline: int) -> None:
        """Raise `DivergedError` if the record that was read last has vanished, as after a restore from a backup.

        Such a loss always begins a new epoch. So when `place` shows an epoch that the reader has not checked yet, it
        asks which epoch holds that record's offset now. It must be the same one, unless the record was trimmed.
        """
        if self._last_read is None or place.epoch is None:
            return
        epoch, offset = self._last_read
        found = place.epoch
        # Nothing to check: this is the record's own epoch, or one that has passed the check before.
        if found.identity in (epoch.identity, self._trusted):
            return
        while True:
            located = await self._router.locate(self._id, offset, deadline)
            if isinstance(located, Failed):
                raise error_of(located, self._number)
            # Accept the answer if it covers the offset, or comes from an epoch at least as new as ours.
            if offset < located.released or (
                located.epoch and located.epoch.number >= epoch.number
            ):
                break
            if self._loop.now >= deadline:
                raise BehindEndError(f"partition {self._number} ends at offset {located.released}")
            await self._loop.sleep(50 * MS)  # this sequencer may not know yet that it is deposed
        is_same_epoch = located.epoch is not None and located.epoch.identity == epoch.identity
        if offset >= located.start and not is_same_epoch:
            raise DivergedError(
                f"partition {self._number} no longer has the record that this consumer read at offset"
                f" {offset}: the cluster was restored, or a loss was accepted; create a new consumer"
            )
        self._trusted = found.identity

    def _skip(self, kind: type[GapError], end: int) -> GapError:
        """Move the reader to the end of a gap, and return the error that reports the gap."""
        start = self.offset
        self._move_to(end)
        return kind(self._number, start, end)

    async def _find_batches(self, timeout: int, deadline: int) -> str:
        """Ask the nodes for the heads of the next batches, and add those with enough copies to `_ahead`.

        Return "" if there are any, and otherwise the reason as text. If all nodes have answered and none has the
        next batch, move past the gap and raise `GapError`.
        """
        start = self._ahead.batches[-1].end if self._ahead.batches else self.offset
        # `self.place` describes the reader's own offset. A search further ahead may be in another epoch.
        place = self.place if start == self.offset else await self._locate(start, deadline)
        assert place is not None
        if start == place.released:
            # The look-ahead has reached the partition's end, and the first batch is still undecided.
            return "the end of its transaction cannot be found"
        epoch = place.epoch
        assert epoch is not None, "every released offset is in an epoch"
        span = Describe(self._id, epoch.number, start, epoch.limit(place.released))
        nodes = {*place.members, *self._router.nodes()}
        # A cluster that has shrunk cannot have more copies than members.
        needed = min(self._copies, len(place.members))
        # `stretch` lists the batches that were found and the gaps between them, in the order of their offsets.
        stretch, answered = await copies.survey(self._loop, nodes, span, timeout, needed)
        readable = [
            *takewhile(
                lambda part: isinstance(part, Found) and len(part.holders) >= needed, stretch
            )
        ]
        self._ahead.extend(cast("list[Found]", readable), epoch)
        if readable:
            return ""
        if nodes - answered:
            return f"too few copies can be reached; no answer from {names(nodes - answered)}"
        gap = stretch[0]
        if isinstance(gap, Gap):
            if gap.start < gap.trimmed_to:
                raise self._skip(TrimmedError, gap.trimmed_to)
            # After a restart, only the sequencer knows of a trim. This raises `TrimmedError` if there was one.
            await self._locate(None, deadline)
            # The gap may have had the marker of the records before it. So they count as lost too.
            raise self._skip(DataLossError, gap.end)
        return f"it does not yet have {needed} copies"
