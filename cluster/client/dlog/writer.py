"""The producer without I/O: sends records to their partitions, in order and at most once.

Each partition has a pipeline with up to five batches in flight. Records that come meanwhile gather to the next
batch. After a failure, the pipeline sends all its batches again, and the sequencer recognises the duplicates.
When a pipeline gives up, everything in it fails. So the log never has a record without those that waited before it.

*Terms.* The *sequencer* is the node that assigns a partition's offsets. A *chunk* is records that the caller hands
over together, a *piece* is those of them that go to one partition, and a *place* is a record's index in its chunk. A
batch is *in doubt* if an attempt may have stored it. A split or a merge *closes* a partition, and its successors get
its keys.
"""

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
        """Return the position or the error of each record, after `on_done`."""
        by_place: dict[int, Position | ClientError] = {}
        for places, outcome in self.outcomes:
            if isinstance(outcome, Position):
                # An outcome has the position of its first record. The others follow at consecutive offsets.
                for offset, place in enumerate(places, outcome.offset):
                    by_place[place] = Position(outcome.partition, offset)
            else:
                by_place |= dict.fromkeys(places, outcome)
        return [by_place[place] for place in range(len(by_place))]


class _Piece(NamedTuple):
    """The records of a chunk that go to one partition."""

    chunk: Chunk
    places: Sequence[int]

    def end(self, outcome: Position | ClientError) -> None:
        """Record the outcome of these records. The last piece completes the chunk."""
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
    attempts_in_doubt: int = 0
    """Attempts that were not definitely refused."""


class LogWriter:
    """Writes to one log. `producer` is a unique number; with 0, a retry may write a batch twice."""

    def __init__(self, router: Router, log: LogSpec, producer: int) -> None:
        self.router = router
        self.log = log
        self.producer = producer
        self.epoch = 0
        """The producer's epoch; a higher one makes sequencers refuse the lower ones. Set it before the first record."""
        self.transaction = 0
        """The number of the open transaction, or 0. Set it while no record is in flight."""
        self.used: set[int] = set()
        """The ids of the partitions to which it has sent a batch. The owner may clear it."""
        self.written: dict[int, int] = {}
        """By partition id, the offset of the newest acknowledged batch. The owner may clear it."""
        self._pipelines: dict[int, _Pipeline] = {}
        self._turns = count(producer)
        """Chooses the partition for records without a key. It starts at the producer's id, so producers differ."""
        self._held: list[_Piece] | None = None
        """After a split or a merge, new records wait here until the old pipelines are empty."""
        self._returned: list[_Piece] = []
        """Records that closed partitions could not write, until they are routed to the successors."""
        self.idle = Signal()
        """Fires whenever a pipeline has become empty."""

    def write(self, chunk: Chunk) -> None:
        """Send a chunk's records after all earlier ones.

        After a split or a merge, hold them until `_route_again` runs.
        """
        piece = _Piece(chunk, range(len(chunk.records)))
        if self._held is None:
            self._route(piece)
        else:
            self._held.append(piece)

    def _route(self, piece: _Piece) -> None:
        """Pass the records of a piece to the pipelines of their partitions.

        If the chunk names a partition, all go there. Otherwise the hash of each key decides, and the records without
        a key go to one open partition that changes with each call.
        """
        chunk = piece.chunk
        # The lowest key hash and the number of each open partition.
        ranges = sorted(
            (partition.low, number)
            for number, partition in enumerate(self.log.partitions)
            if not partition.closed
        )
        _, round_robin = ranges[next(self._turns) % len(ranges)]
        if chunk.partition is not None or len(ranges) == 1:
            self._pipeline(round_robin if chunk.partition is None else chunk.partition).add(piece)
            return
        lows = [low for low, _ in ranges]
        places_by_partition: dict[int, list[int]] = {}
        for place in piece.places:
            key = chunk.records[place].key
            if key is None:
                number = round_robin
            else:
                # The key belongs to the last partition whose lowest hash is not above the key's hash.
                _, number = ranges[bisect_right(lows, crc32c(key)) - 1]
            places_by_partition.setdefault(number, []).append(place)
        for number, places in places_by_partition.items():
            self._pipeline(number).add(_Piece(chunk, places))

    def _pipeline(self, number: int) -> _Pipeline:
        if number not in self._pipelines:
            self._pipelines[number] = _Pipeline(self, number)
        return self._pipelines[number]

    def take_back(self, pieces: list[_Piece], log: LogSpec) -> None:
        """Adopt `log` if it has more partitions, and take back `pieces` that a closed partition could not write.

        They are routed to its successors later. Until then new records are held, so that they cannot overtake them.
        """
        if len(log.partitions) > len(self.log.partitions):
            self.log = log
        self._returned += pieces
        if self._held is None:
            self._held = []
            self.router.loop.spawn(self._route_again())

    async def _route_again(self) -> None:
        """Wait until the pipelines of closed partitions are empty.

        Then route the records that they returned, and the new ones. In this order, the records of each key stay in
        sequence.
        """

        def are_empty() -> bool:
            """Tell whether the pipelines of all closed partitions have finished or returned their records."""
            closed = (
                pipeline
                for number, pipeline in self._pipelines.items()
                if self.log.partitions[number].closed
            )
            return not any(pipeline.is_busy for pipeline in closed)

        await self.router.loop.until(are_empty, self.idle)
        pieces = [*self._returned, *(self._held or ())]
        self._returned = []
        self._held = None
        for piece in pieces:
            self._route(piece)


class _Pipeline:
    """Sends the records of one partition in order, with up to `BATCHES_KEPT` batches in flight."""

    def __init__(self, writer: LogWriter, number: int) -> None:
        self.is_busy = False
        self._writer = writer
        self._router = writer.router
        self._loop = writer.router.loop
        self._number = number
        self._id = writer.log.partitions[number].id
        self._origin = Origin(writer.producer, writer.epoch)
        """The producer, epoch and sequence number of the next batch, by which the sequencer recognises duplicates."""
        self._waiting: deque[_Piece] = deque()
        """Records that are not in a batch yet."""
        self._batches: deque[_Batch] = deque()
        """The batches that were sent and are not acknowledged, the oldest first."""
        self._changed = Signal()
        """Wakes the sending coroutine when records or an answer arrive, or when a delay ends."""
        self._is_slow = False
        """Whether the latest answer took longer than `SLOW_NS`."""
        self._fastest_ns = 0
        """The shortest time of an answer so far."""
        self._next_at = 0
        """When another batch may join those in flight."""

    def add(self, piece: _Piece) -> None:
        """Queue records, and start the sending coroutine if it is not running."""
        self._waiting.append(piece)
        self._changed.fire()
        if not self.is_busy:
            self.is_busy = True
            self._loop.spawn(self._run())

    @property
    def _deadline(self) -> int:
        """The deadline of the oldest record."""
        oldest = self._batches[0].pieces[0] if self._batches else self._waiting[0]
        return oldest.chunk.deadline

    async def _run(self) -> None:
        """Find the sequencer and stream batches to it, with retries, until the pipeline is empty."""
        timeouts = growing_timeouts(SECOND)
        backoff = MS
        failed_batch = None
        while self._batches or self._waiting:
            node = self._router.sequencers.get(self._id)
            failure = None
            if node is None:
                # If this succeeds, the router knows the sequencer in the next round.
                place = await self._router.locate(self._id, None, self._deadline, is_producer=True)
                failure = place if isinstance(place, Failed) else None
            elif failure := await self._stream(node, next(timeouts)):
                self._router.failed(self._id, node, failure)
                # If another batch has failed than last time, there was progress, so start again with short waits.
                if failed_batch is not self._batches[0]:
                    timeouts = growing_timeouts(SECOND)
                    backoff = MS
                    failed_batch = self._batches[0]
            if failure is not None:
                await self._handle_failure(failure)
                await self._loop.sleep(backoff)
                backoff = min(2 * backoff, 100 * MS)
        self.is_busy = False
        self._writer.idle.fire()

    async def _stream(self, node: int, timeout: int) -> Failed | None:
        """Send the unacknowledged batches to `node` again, and then new ones as records arrive.

        Return None when everything is acknowledged, or the failure of the oldest batch.
        """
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
                batch = self._next_batch()
                batches.append(batch)
                self._send(node, batch, timeout)
                is_distant = self._fastest_ns > SLOW_NS
                is_small = len(batch.request.payload) < _SPACED_BYTES_MAX
                if is_distant and is_small and not self._waiting:
                    # Spread small batches over the long round trip. If all left at once, the next records would wait
                    # for a whole round trip.
                    self._hold_next(self._fastest_ns // BATCHES_KEPT)
            await self._loop.until(lambda: may_send() or oldest_answer(), self._changed)
            reply = oldest_answer()
            if isinstance(reply, Failed):
                return reply
            if isinstance(reply, Done):
                self._acknowledge_oldest(reply.offset)
        return None

    def _acknowledge_oldest(self, offset: int) -> None:
        """Complete the oldest batch, which the log has stored at `offset`, and record its latency."""
        batch = self._batches.popleft()
        self._router.reached[self._id] = offset
        self._writer.written[self._id] = offset
        latency_ns = self._loop.now - batch.made_ns + 1  # never 0, which means "not measured"
        self._fastest_ns = min(latency_ns, self._fastest_ns or latency_ns)
        self._is_slow = latency_ns > SLOW_NS
        # Answers are fast again, so the next batch need not be delayed.
        if not self._is_slow:
            self._next_at = 0
        for piece in batch.pieces:
            piece.end(Position(self._number, offset))
            offset += len(piece.places)

    def _hold_next(self, time: int) -> None:
        """Delay the next batch by `time`, while others are in flight."""
        self._next_at = self._loop.now + time
        self._loop.sleep(time).then(lambda _: self._changed.fire())

    def _share_bytes(self) -> int:
        """Return the batch size that divides all unacknowledged records evenly among `BATCHES_KEPT` batches.

        It is at least `SHARE_BYTES_MIN`. Counting stops when there are enough records to fill all batches.
        """
        size = sum(len(batch.request.payload) for batch in self._batches)
        for chunk, places in self._waiting:
            if size >= BATCHES_KEPT * BATCH_BYTES:
                break
            size += sum(map(chunk.sizes.__getitem__, places))
        return max(SHARE_BYTES_MIN, size // BATCHES_KEPT)

    def _cut_first(self, size: int) -> Sequence[int]:
        """Split the first waiting piece in two, after the record with which it reaches `size` bytes.

        Both parts stay at the front of the queue. Return the places of the first part.
        """
        chunk, places = self._waiting.popleft()
        # Find the first record at which the running total reaches `size`. Adding 1 includes that record.
        cut = 1 + bisect_left([*accumulate(map(chunk.sizes.__getitem__, places))], size)
        # `extendleft` reverses its items, so the second part is given first.
        self._waiting.extendleft(
            _Piece(chunk, part) for part in (places[cut:], places[:cut]) if part
        )
        return places[:cut]

    def _next_batch(self) -> _Batch:
        """Pack waiting records into a batch with the next sequence number. While answers are slow, it is smaller."""
        pieces = list[_Piece]()
        records = list[Record]()
        size = 0
        target_bytes = self._share_bytes() if self._is_slow else BATCH_BYTES
        while self._waiting and size < target_bytes:
            chunk, places = self._waiting[0]
            # For a smaller batch, take only as much of the piece as is needed, if its chunk may be divided.
            if chunk.is_divisible and target_bytes < BATCH_BYTES:
                places = self._cut_first(target_bytes - size)
            # A piece that is a whole chunk can use the chunk's lists directly, which is faster.
            is_whole = len(places) == len(chunk.records)
            size += sum(chunk.sizes if is_whole else map(chunk.sizes.__getitem__, places))
            if pieces and size > BATCH_BYTES:
                break
            pieces.append(self._waiting.popleft())
            records += chunk.records if is_whole else map(chunk.records.__getitem__, places)
        payload = pack(records)
        # The sequence number counts records, so the next batch's is higher by this batch's records. It wraps to 0.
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
        """Send one attempt of a batch. It counts as in doubt unless the sequencer definitely refuses it."""

        def answered(reply: Reply) -> None:
            if isinstance(reply, Failed) and reply.problem.is_definite:
                batch.attempts_in_doubt -= 1
            self._changed.fire()

        # If an earlier attempt may be in the log, tell the sequencer the lowest offset at which it can be.
        request = (
            replace(batch.request, tried_from=batch.reached)
            if batch.attempts_in_doubt
            else batch.request
        )
        batch.attempts_in_doubt += 1
        batch.answer = self._loop.ask(node, request, timeout)
        batch.answer.then(answered)

    async def _handle_failure(self, failure: Failed) -> None:
        """Decide what happens to the records after the oldest batch, or the search for the sequencer, has failed.

        If the partition was closed, reroute them. If the failure is transient and time is left, keep them for a
        retry. If the sequencer has lost track of this producer's sequence numbers, start again in a new epoch where
        that is safe. Otherwise fail them all.
        """
        # A refusal can carry a newer description of the log.
        if failure.log is not None and failure.log.partitions[self._number].closed:
            self._leave_closed_partition(failure, failure.log)
            return
        is_forgotten = failure.problem in (Problem.UNKNOWN_PRODUCER, Problem.OUT_OF_ORDER)
        if not (is_forgotten or failure.problem in FINAL or self._loop.now >= self._deadline):
            return
        for batch in self._batches:  # a refusal that is still on its way may remove a doubt
            if batch.answer is not None:
                await batch.answer
        unfinished = self._take_all()
        any_in_doubt = any(in_doubt for _, in_doubt in unfinished)
        # A new epoch is safe only if no batch may be in the log, because the sequencer would not recognise its
        # duplicate. In a transaction, only the coordinator can give a new epoch.
        if is_forgotten and not self._writer.transaction and not any_in_doubt:
            self._waiting += (piece for piece, _ in unfinished)  # send them again, in the new epoch
            return
        for piece, in_doubt in unfinished:
            piece.end(error_of(failure, self._number, in_doubt=in_doubt))

    def _leave_closed_partition(self, failure: Failed, log: LogSpec) -> None:
        """After a split or a merge, fail the records that name this partition, and reroute the others."""
        left = self._take_all()
        for piece, in_doubt in left:
            if piece.chunk.partition is not None:
                # With a producer id, the closed partition would have acknowledged the retry of a batch that it had
                # stored. So its refusal leaves a doubt only if there is no producer id.
                is_unknown = in_doubt and not self._writer.producer
                piece.end(error_of(failure, self._number, in_doubt=is_unknown))
        keyed = [piece for piece, _ in left if piece.chunk.partition is None]
        self._writer.take_back(keyed, log)

    def _take_all(self) -> list[tuple[_Piece, bool]]:
        """Empty the pipeline, and return each piece together with whether it may already be in the log.

        Outside a transaction, also begin a new producer epoch, so that the sequencer refuses old batches that arrive
        late.
        """
        left = [
            (piece, batch.attempts_in_doubt > 0)
            for batch in self._batches
            for piece in batch.pieces
        ]
        left += ((piece, False) for piece in self._waiting)
        self._batches.clear()
        self._waiting.clear()
        if not self._writer.transaction:  # else its coordinator gives the next epoch
            self._origin = Origin(self._origin.producer, self._origin.epoch + 1)
        return left
