"""The producer without I/O: sends records to their partitions, in order and at most once.

Each partition has a pipeline with up to five batches in flight. Records that come meanwhile gather to the next
batch. After a failure, the pipeline sends all its batches again, and the sequencer recognises the duplicates.
When a pipeline gives up, everything in it fails. So the log never has a record without those that waited before it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from itertools import accumulate, count
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from cluster.client.dlog.errors import FINAL, error_of
from cluster.client.dlog.router import Router
from cluster.client.types import ClientError
from node.dlog.catalog import LogSpec
from node.dlog.loop import Future, Signal, growing_timeouts
from node.dlog.messages import Append, Done, Failed, Reply
from node.dlog.producers import BATCHES_KEPT
from node.dlog.records import RECORDS_MAX, SEQUENCES, Origin, Record, pack
from node.dlog.refusals import Problem
from node.limits import MIB
from wal.checksum import crc32c
from wal.common.quantities import MS, SECOND

BATCH_BYTES: Final = MIB
RECORD_OVERHEAD_BYTES: Final = BATCH_BYTES // RECORDS_MAX
"""It counts for each record and header. So `BATCH_BYTES` also limits the number of records."""
SLOW_NS: Final = 50 * MS
SHARE_BYTES_MIN: Final = 8 << 10
"""While answers are slow, a pipeline divides its records among its five batches, down to this size. One large batch
would pass the sequencer's downlink, its uplink and the disks in turn, and leave two of them idle."""
_SPACED_BYTES_MAX: Final = 64 << 10
"""With a distant quorum, smaller batches leave at even intervals. After five in a row, records would wait for a whole round trip."""


class Position(NamedTuple):
    """Where a record is."""

    partition: int
    offset: int


class _Divisible(msgspec.Struct, kw_only=True):
    is_divisible: bool = False
    """Whether the records came from separate calls, so that those of one partition may go in several batches."""


class Chunk(_Divisible):
    """Records that were handed over together: one, or at most `BATCH_BYTES`."""

    records: list[Record]
    sizes: list[int]
    deadline: int
    on_done: Callable[[Chunk], object]
    partition: int | None = None
    """None: by their keys. Records without a key go to the partitions in turn."""
    outcomes: list[tuple[Sequence[int], Position | ClientError]] = []
    """Places in `records`, and the position of the first of them."""

    def results(self) -> list[Position | ClientError]:
        """Return what has become of each record, after `on_done`."""
        found = {
            place: Position(first.partition, first.offset + n)
            if isinstance(first, Position)
            else first
            for places, first in self.outcomes
            for n, place in enumerate(places)
        }
        return [found[place] for place in range(len(found))]


class _Piece(NamedTuple):
    """The records of a chunk that go to one partition."""

    chunk: Chunk
    places: Sequence[int]

    def end(self, outcome: Position | ClientError) -> None:
        chunk = self.chunk
        chunk.outcomes.append((self.places, outcome))
        if sum(len(places) for places, _ in chunk.outcomes) == len(chunk.sizes):
            chunk.on_done(chunk)


class _Batch(msgspec.Struct):
    pieces: list[_Piece]
    request: Append
    reached: int
    """An offset that the partition had reached before the first try."""
    made_ns: int
    answer: Future[Reply] | None = None
    doubts: int = 0
    """Attempts that were not definitely refused."""


class LogWriter:
    """Writes to one log. `producer` is a unique number; with 0, a retry may write a batch twice."""

    def __init__(self, router: Router, log: LogSpec, producer: int) -> None:
        self.router, self.log, self.producer = router, log, producer
        self.epoch = self.transaction = 0
        """See `Origin`. Set `epoch` before the first record, and `transaction` while none is on its way."""
        self.used: set[int] = set()
        """The ids of the partitions to which it has sent a batch. The owner may clear it."""
        self.written: dict[int, int] = {}
        """By partition id, the offset of the newest acknowledged batch. The owner may clear it."""
        self._pipelines: dict[int, _Pipeline] = {}
        self._turns = count(producer)
        self._held: list[_Piece] | None = None
        """After a split or a merge, new records wait here until the old pipelines are empty."""
        self._returned: list[_Piece] = []
        self.idle = Signal()

    def write(self, chunk: Chunk) -> None:
        """Send records after all earlier ones."""
        piece = _Piece(chunk, range(len(chunk.records)))
        if self._held is None:
            self._route(piece)
        else:
            self._held.append(piece)

    def _route(self, piece: _Piece) -> None:
        chunk = piece.chunk
        ranges = sorted((x.low, n) for n, x in enumerate(self.log.partitions) if not x.closed)
        any_one = ranges[next(self._turns) % len(ranges)][1]
        if chunk.partition is not None or len(ranges) == 1:
            self._pipeline(any_one if chunk.partition is None else chunk.partition).add(piece)
            return
        lows, shares = [low for low, _ in ranges], dict[int, list[int]]()
        for place in piece.places:
            key = chunk.records[place].key
            number = any_one if key is None else ranges[bisect_right(lows, crc32c(key)) - 1][1]
            shares.setdefault(number, []).append(place)
        for number, places in shares.items():
            self._pipeline(number).add(_Piece(chunk, places))

    def _pipeline(self, number: int) -> _Pipeline:
        if number not in self._pipelines:
            self._pipelines[number] = _Pipeline(self, number)
        return self._pipelines[number]

    def take_back(self, pieces: list[_Piece], log: LogSpec) -> None:
        """Take the records of a partition that has ended. Its successors in `log` get them."""
        if len(log.partitions) > len(self.log.partitions):
            self.log = log
        self._returned += pieces
        if self._held is None:
            self._held = []
            self.router.loop.spawn(self._route_again())

    async def _route_again(self) -> None:
        def are_empty() -> bool:
            closed = (x for n, x in self._pipelines.items() if self.log.partitions[n].closed)
            return not any(pipeline.is_busy for pipeline in closed)

        await self.router.loop.until(are_empty, self.idle)
        pieces, self._returned, self._held = [*self._returned, *(self._held or ())], [], None
        for piece in pieces:
            self._route(piece)


class _Pipeline:
    def __init__(self, writer: LogWriter, number: int) -> None:
        self.is_busy = False
        self._writer, self._router, self._loop = writer, writer.router, writer.router.loop
        self._number, self._id = number, writer.log.partitions[number].id
        self._origin = Origin(writer.producer, writer.epoch)
        self._waiting: deque[_Piece] = deque()
        self._batches: deque[_Batch] = deque()
        self._changed = Signal()
        self._is_slow = False
        self._fastest_ns = self._next_at = 0
        """The shortest time of an answer, and when another batch may join those in flight."""

    def add(self, piece: _Piece) -> None:
        self._waiting.append(piece)
        self._changed.fire()
        if not self.is_busy:
            self.is_busy = True
            self._loop.spawn(self._run())

    @property
    def _deadline(self) -> int:
        return (self._batches[0].pieces if self._batches else self._waiting)[0].chunk.deadline

    async def _run(self) -> None:
        timeouts, pause, failed_at = growing_timeouts(SECOND), MS, None
        while self._batches or self._waiting:
            node, failure = self._router.sequencers.get(self._id), None
            if node is None:
                place = await self._router.locate(self._id, None, self._deadline, is_producer=True)
                failure = place if isinstance(place, Failed) else None
            elif failure := await self._stream(node, next(timeouts)):
                self._router.failed(self._id, node, failure)
                if failed_at is not self._batches[0]:
                    timeouts, pause, failed_at = growing_timeouts(SECOND), MS, self._batches[0]
            if failure is not None:
                await self._react(failure)
                await self._loop.sleep(pause)
                pause = min(2 * pause, 100 * MS)
        self.is_busy = False
        self._writer.idle.fire()

    async def _stream(self, node: int, timeout: int) -> Failed | None:
        """Send batches until all are acknowledged, or until the oldest one fails."""
        batches = self._batches

        def may_send() -> bool:
            is_due = self._loop.now >= self._next_at or not batches
            return is_due and bool(self._waiting) and len(batches) < BATCHES_KEPT

        def oldest_answer() -> Reply | None:
            answer = batches[0].answer
            return answer.value if answer and answer.done else None

        for batch in batches:
            self._send(node, batch, timeout)
        while batches or self._waiting:
            while may_send():
                batches.append(self._gather())
                self._send(node, batches[-1], timeout)
                if (
                    self._fastest_ns > SLOW_NS
                    and not self._waiting
                    and len(batches[-1].request.payload) < _SPACED_BYTES_MAX
                ):
                    self._hold_next(self._fastest_ns // BATCHES_KEPT)
            await self._loop.until(lambda: may_send() or oldest_answer(), self._changed)
            reply = oldest_answer()
            if isinstance(reply, Failed):
                return reply
            if isinstance(reply, Done):
                offset = self._router.reached[self._id] = reply.offset
                self._writer.written[self._id] = offset
                took = self._loop.now - batches[0].made_ns + 1
                self._is_slow, self._fastest_ns = (
                    took > SLOW_NS,
                    min(took, self._fastest_ns or took),
                )
                if not self._is_slow:
                    self._next_at = 0
                for piece in batches.popleft().pieces:
                    piece.end(Position(self._number, offset))
                    offset += len(piece.places)
        return None

    def _hold_next(self, time: int) -> None:
        self._next_at = self._loop.now + time
        self._loop.sleep(time).then(lambda _: self._changed.fire())

    def _share_bytes(self) -> int:
        """Return one batch's share of all records in the pipeline."""
        size = sum(len(batch.request.payload) for batch in self._batches)
        for chunk, places in self._waiting:
            if size >= BATCHES_KEPT * BATCH_BYTES:
                break
            size += sum(map(chunk.sizes.__getitem__, places))
        return max(SHARE_BYTES_MIN, size // BATCHES_KEPT)

    def _cut_first(self, size: int) -> Sequence[int]:
        """End the first waiting piece with the record that reaches `size`. Return its places."""
        chunk, places = self._waiting.popleft()
        cut = 1 + bisect_left([*accumulate(map(chunk.sizes.__getitem__, places))], size)
        self._waiting.extendleft(_Piece(chunk, x) for x in (places[cut:], places[:cut]) if x)
        return places[:cut]

    def _gather(self) -> _Batch:
        pieces, records, size = list[_Piece](), list[Record](), 0
        enough = self._share_bytes() if self._is_slow else BATCH_BYTES
        while self._waiting and size < enough:
            chunk, places = self._waiting[0]
            if chunk.is_divisible and enough < BATCH_BYTES:
                places = self._cut_first(enough - size)
            is_whole = len(places) == len(chunk.records)
            size += sum(chunk.sizes if is_whole else map(chunk.sizes.__getitem__, places))
            if pieces and size > BATCH_BYTES:
                break
            pieces.append(self._waiting.popleft())
            records += chunk.records if is_whole else map(chunk.records.__getitem__, places)
        payload = pack(records)
        origin = replace(self._origin, transaction=self._writer.transaction)
        self._origin = replace(origin, sequence=(origin.sequence + len(records)) % SEQUENCES)
        self._writer.used.add(self._id)
        return _Batch(
            pieces,
            Append(self._id, origin, crc32c(payload), payload),
            self._router.reached.get(self._id, 0),
            self._loop.now,
        )

    def _send(self, node: int, batch: _Batch, timeout: int) -> None:
        def answered(reply: Reply) -> None:
            batch.doubts -= isinstance(reply, Failed) and reply.problem.is_definite
            self._changed.fire()

        request = (
            replace(batch.request, tried_from=batch.reached) if batch.doubts else batch.request
        )
        batch.doubts += 1
        batch.answer = self._loop.ask(node, request, timeout)
        batch.answer.then(answered)

    async def _react(self, failure: Failed) -> None:
        """Decide what follows a failure of the oldest batch. Mostly the pipeline just tries again."""
        if failure.log is not None and failure.log.partitions[self._number].closed:
            left = self._empty()
            for piece, in_doubt in left:
                if piece.chunk.partition is not None:
                    # With a producer id, the ended partition would have recognised the batch.
                    is_unknown = in_doubt and not self._writer.producer
                    piece.end(error_of(failure, self._number, in_doubt=is_unknown))
            keyed = [piece for piece, _ in left if piece.chunk.partition is None]
            self._writer.take_back(keyed, failure.log)
            return
        is_forgotten = failure.problem in (Problem.UNKNOWN_PRODUCER, Problem.OUT_OF_ORDER)
        if is_forgotten or failure.problem in FINAL or self._loop.now >= self._deadline:
            for batch in self._batches:
                if batch.answer is not None:
                    await batch.answer
            left = self._empty()
            if is_forgotten and not self._writer.transaction and not any(x for _, x in left):
                self._waiting += (piece for piece, _ in left)
                return
            for piece, in_doubt in left:
                piece.end(error_of(failure, self._number, in_doubt=in_doubt))

    def _empty(self) -> list[tuple[_Piece, bool]]:
        """Take all records out, and say which may be in the log. A new epoch fences late batches."""
        left = [(piece, batch.doubts > 0) for batch in self._batches for piece in batch.pieces]
        left += ((piece, False) for piece in self._waiting)
        self._batches.clear()
        self._waiting.clear()
        if not self._writer.transaction:  # else its coordinator gives the next epoch
            self._origin = Origin(self._origin.producer, self._origin.epoch + 1)
        return left
