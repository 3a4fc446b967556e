"""`acks=1` and `acks=0`: the leader answers alone, and its records are lost with it.

The leader's gateway keeps each batch in the *backlog* of its partition until the batch has its write quorum. It
answers as soon as the sequencer has given the batch an offset. If no sequencer does, because the broker is cut off,
the gateway counts the offsets itself. It leaves room for the batches of other producers whose outcome is unknown.

An acknowledged batch is stored at its offset, or not at all (`Append.at`). If batches before it were lost, a marker
fills their offsets, and consumers skip it. If another write has taken its offset, the backlog is lost.

A backlog writes with a producer id of its own. So it can repeat its batches after a change of the sequencer, in
their order and without duplicates. It also gives up when the broker no longer leads. The sequence of that id in the
log then tells how many records were lost (`cluster.common.files.early_acks`).

All of this runs on the thread of the session.
"""

import secrets
from collections import deque
from dataclasses import dataclass
from itertools import count, takewhile
from typing import Final, NamedTuple

from msgspec.structs import replace

from cluster.client.dlog.transactions import SPARE_BITS
from cluster.common.files.early_acks import EarlyAcks, Slot, records_written
from cluster.services.kafka.brokers import Brokers
from cluster.services.kafka.leaders import Leaders
from node.dlog import messages as m
from node.dlog.catalog import PARTITIONS_MAX
from node.dlog.loop import Future, Loop, Signal
from node.dlog.records import RECORDS_MAX, SEQUENCES, Origin, Record, pack
from node.dlog.refusals import Problem
from node.limits import MIB
from wal.checksum import crc32c
from wal.common.quantities import MS, SECOND

BYTES_MAX: Final = 64 * MIB
"""In all backlogs of a gateway. Beyond that, a batch waits for room."""
_BATCH_BYTES: Final = 1_024
"""What a batch counts beside its payload."""
_STALL_NS, _CUT_OFF_NS = SECOND, 250 * MS
"""After so long without an offset from a sequencer, the gateway counts by itself; sooner if it is cut off."""
_TICK_NS: Final = 20 * MS
_OTHERS_MAX: Final = 1_024
"""Batches of other producers with an unknown outcome, for each partition."""
_FINAL: Final = (
    Problem.NOT_SEQUENCER, Problem.REMOVED, Problem.CLOSED, Problem.BAD_REQUEST, Problem.DISK_FULL,
)  # fmt: skip
_IN_DOUBT: Final = m.Failed(Problem.SILENT)


class Taken(NamedTuple):
    """A batch may be acknowledged. Whoever sends the response first calls `slot.acknowledge(total)`."""

    offset: int
    slot: Slot
    total: int


@dataclass(slots=True)
class _Held:
    request: m.Append
    records: int
    total: int
    """The records of the backlog up to its end."""
    offset: int | None = None
    may_be_stored: bool = False
    expected: int | None = None
    """The offset that its attempts demand until it has one. So the gateway knows it even if the reply is lost."""


class Backlogs:
    """Those of one gateway. Partitions are given by their ids."""

    def __init__(self, loop: Loop, leaders: Leaders, brokers: Brokers, acks: EarlyAcks) -> None:
        self.loop, self.leaders, self.brokers, self.acks = loop, leaders, brokers, acks
        self.size, self.has_shrunk = 0, Signal()
        self._backlogs: dict[int, _Backlog] = {}

    async def add(self, request: m.Append, records: int, timeout: int) -> Taken | m.Failed:
        """Take a batch that has no producer id. Raises OSError."""
        if not await self.loop.until(lambda: self.size < BYTES_MAX, self.has_shrunk, timeout):
            return m.Failed(Problem.BUSY)
        return await self._of(request.partition).add(request, records, timeout)

    async def make_way(self, partition: int, timeout: int) -> bool:
        """Before any other batch: wait until the acknowledged ones have taken their offsets."""
        backlog = self._of(partition)
        return await self.loop.until(lambda: not backlog.owes_offsets, backlog.changed, timeout)

    def track(self, request: m.Append, records: int, outcome: Future[m.Reply]) -> None:
        """Note an attempt to store any other batch."""
        self._of(request.partition).track(request, records, outcome)

    def end(self, partition: int) -> int:
        """Return the offset behind the acknowledged records, or 0. Any thread may call it."""
        backlog = self._backlogs.get(partition)
        return backlog.end if backlog and not backlog.failure else 0

    def _of(self, partition: int) -> _Backlog:
        backlog = self._backlogs.get(partition)
        if backlog is None or backlog.failure:
            if len(self._backlogs) > 2 * PARTITIONS_MAX:  # most are those of deleted topics
                self._backlogs = {n: x for n, x in self._backlogs.items() if x.is_running}
            backlog = self._backlogs[partition] = _Backlog(self, partition)
        return backlog


class _Backlog:
    """The batches of one partition, from all connections. After a `failure`, a new one takes its place."""

    def __init__(self, port: Backlogs, partition: int) -> None:
        self.changed, self.is_running = Signal(), False
        self.failure: m.Failed | None = None
        self.end = 0
        """The next offset of the partition, as far as the gateway knows."""
        self._port, self._loop, self._partition = port, port.loop, partition
        self._producer = _new_producer()
        self._slot: Slot | None = None
        self._numbered: deque[_Held] = deque()
        """The sequencer of `_term` has these batches."""
        self._waiting: deque[_Held] = deque()
        self._term = self._total = self._stored = self._taken = self._progress_at = 0
        self._others: dict[tuple[Origin, int], int] = {}
        """The records of other batches that may lie behind `end`, the oldest first. `track` makes the keys."""
        self._attempt_numbers = count()
        self._has_sequencer = True
        """False while the sequencer of `_term` may be gone."""

    @property
    def owes_offsets(self) -> bool:
        """Whether a batch has an offset of which the sequencer may not know."""
        if self._numbered and not self._has_sequencer:
            return True
        return bool(self._waiting) and self._waiting[0].offset is not None

    def track(self, request: m.Append, records: int, outcome: Future[m.Reply]) -> None:
        # A retry with a producer id is stored only once. Without an id, each attempt may be stored, even an equal one.
        number = request.crc if request.origin.producer else next(self._attempt_numbers)
        key = (request.origin, number)
        others = self._others
        was_in_doubt, others[key] = key in others, records
        if len(others) > _OTHERS_MAX:
            del others[next(iter(others))]

        def take(reply: m.Reply) -> None:
            if isinstance(reply, m.Done):
                self.end = max(self.end, reply.offset + records)
                while key in others:  # the earlier ones are below it, or lost
                    del others[next(iter(others))]
            elif isinstance(reply, m.Failed) and reply.problem.is_definite and not was_in_doubt:
                others.pop(key, None)

        outcome.then(take)

    async def add(self, request: m.Append, records: int, timeout: int) -> Taken | m.Failed:
        loop, deadline = self._loop, self._loop.now + timeout
        origin = Origin(self._producer, sequence=self._total % SEQUENCES)
        self._total += records
        held = _Held(replace(request, origin=origin), records, self._total)
        if not self._waiting:
            self._progress_at = loop.now
        self._waiting.append(held)
        self._port.size += _size(held)
        self.changed.fire()
        if not self.is_running:
            self.is_running = True
            loop.spawn(self._run())
        while held.offset is None and not self.failure and loop.now < deadline:
            if self._is_stalled():
                await self._count_offsets()
            slept_at = loop.now
            await loop.until(
                lambda: held.offset is not None or self.failure, self.changed, _TICK_NS
            )
            if loop.now - slept_at >= _CUT_OFF_NS:  # the gateway itself was frozen
                self._progress_at = loop.now
        if held.offset is not None and not self.failure:
            if self._take(held):
                return Taken(held.offset, self._counts(), held.total)
            await loop.until(
                lambda: self._stored >= held.total or self.failure,
                self.changed,
                deadline - loop.now,
            )
        if held.offset is not None and self._stored >= held.total:
            return Taken(held.offset, self._counts(), held.total)
        return self.failure if self.failure and not held.may_be_stored else _IN_DOUBT

    def _counts(self) -> Slot:
        if self._slot is None:
            self._slot = self._port.acks.add(self._partition, self._producer)
            self._slot.write(stored=self._stored)
        return self._slot

    def _take(self, held: _Held) -> bool:
        """Make a clean stop wait for a batch. Return False if it is too late for that."""
        if self._port.acks.are_allowed():
            self._taken = max(self._taken, held.total)
            self._counts().write(taken=self._taken)
        return self._port.acks.are_allowed()

    def _is_stalled(self) -> bool:
        brokers, waited = self._port.brokers, self._loop.now - self._progress_at
        sessions = brokers.sessions
        if not sessions.silent and set(brokers.members) <= set(sessions.registered):
            return False  # a sequencer will come, and only it knows the end
        return waited >= (_CUT_OFF_NS if brokers.node in sessions.silent else _STALL_NS)

    async def _released(self) -> int | None:
        """Return the end that the node knows, with markers and the records of earlier leaders. None if it hangs."""
        locate = m.Locate(self._partition, 0, is_producer=True)
        place = await self._loop.ask(self._port.brokers.node, locate, SECOND)
        if isinstance(place, m.Failed) and place.problem in (Problem.SILENT, Problem.UNREACHABLE):
            return None
        return place.released if isinstance(place, m.Place) else 0

    async def _count_offsets(self) -> None:
        """Give all batches offsets."""
        if (released := await self._released()) is None or not self._is_stalled():
            return
        unsure = sum(self._others.values())
        fresh = list(takewhile(lambda x: x.offset is None, reversed(self._waiting)))
        if fresh and (first := fresh[-1]).may_be_stored:
            if first.expected is None or (released and not self.end):
                return  # it may be stored, and the gateway cannot tell where
            fresh.pop().offset = first.expected
            self.end = max(released, max(self.end + unsure, first.expected) + first.records)
        else:
            self.end = max(self.end, released) + unsure
        self._others.clear()
        for held in reversed(fresh):
            held.offset, self.end = self.end, self.end + held.records
        self.changed.fire()

    # ---- storing --------------------------------------------------------------------------

    async def _run(self) -> None:
        released, pause = await self._released(), MS
        self.end = max(self.end, released or 0)  # others may have written since the last batch
        while self._numbered or self._waiting:
            if await self._loop.until(lambda: self._waiting, self.changed, _TICK_NS):
                if await self._send(self._waiting[0]):
                    pause = MS
                    continue
                await self._loop.sleep(pause := min(2 * pause, 100 * MS))
            if self._numbered:
                await self._follow()
        self.is_running = False

    async def _send(self, held: _Held) -> bool:
        was_in_doubt, held.may_be_stored = held.may_be_stored, True
        others = list(self._others)
        if not was_in_doubt:
            held.expected = self.end + sum(self._others.values())
        reply = await self._append(held)
        if _is_misplaced(reply) and held.offset is None:
            held.expected = None
            reply = await self._append(held)
        if isinstance(reply, m.Failed):
            held.may_be_stored = was_in_doubt or not reply.problem.is_definite
            if _is_misplaced(reply) and held.offset is not None:
                await self._fill_up_to(held.offset)
            if (
                reply.problem is Problem.OUT_OF_ORDER and not self._numbered
            ):  # the log has lost data
                self._give_up(m.Failed(Problem.NOT_READY, str(reply)))
            return False
        assert isinstance(reply, m.Done | m.Numbered)
        assert held.offset in (None, reply.offset), "a record keeps its acknowledged offset"
        for key in others:
            self._others.pop(key, None)
        self._has_sequencer = True
        held.offset, self._progress_at = reply.offset, self._loop.now
        self.end = max(self.end, reply.offset + held.records)
        self._numbered.append(self._waiting.popleft())
        # The sequence proves that this sequencer has all earlier batches.
        if isinstance(reply, m.Numbered):
            self._term = reply.epoch
        self._release(reply.released if isinstance(reply, m.Numbered) else reply.offset + 1)
        return True

    async def _append(self, held: _Held) -> m.Reply:
        at = held.expected if held.offset is None else held.offset
        return await self._ask(replace(held.request, is_next=not self._numbered, at=at))

    async def _fill_up_to(self, offset: int) -> None:
        """Try to make an offset the next one of the partition. Give up if it is taken."""
        ends = await self._ask(m.Follow(self._partition))
        if not isinstance(ends, m.Ends):
            return
        if ends.released > offset:
            self._give_up(m.Failed(Problem.MISPLACED))
        elif gap := min(offset - ends.released, RECORDS_MAX):
            origin = Origin(_new_producer(), transaction=1, marker="abort")
            payload = pack([Record(None, time_ms=1)] * gap)
            await self._ask(
                m.Append(self._partition, origin, crc32c(payload), payload, at=ends.released)
            )

    async def _follow(self) -> None:
        """Forget the batches that are stored. Repeat those that a new sequencer lacks."""
        ends = await self._ask(m.Follow(self._partition))
        if not isinstance(ends, m.Ends):
            return
        self._has_sequencer = ends.term == self._term
        if self._has_sequencer:
            self._release(ends.released)
        elif isinstance(known := await self._ask(m.ListProducers(self._partition)), m.ProducerList):
            stored = records_written(known.producers, self._producer, self._stored)
            while self._numbered and self._numbered[-1].total > stored:
                self._waiting.appendleft(self._numbered.pop())
            self._forget(len(self._numbered))

    async def _ask(self, request: m.Request) -> m.Reply:
        reply: m.Reply
        if self._port.brokers.is_fenced_unawares:
            # When its links return, it must not store its batches in the moment before it hears of its successor.
            reply = m.Failed(Problem.NOT_READY, "the broker is fenced")
        else:
            reply = await self._port.leaders.ask(request, SECOND)
        if isinstance(reply, m.Failed):
            self._has_sequencer = False
            if reply.problem in _FINAL:
                self._give_up(reply)
        return reply

    def _release(self, end: int) -> None:
        below = takewhile(lambda x: x.offset is not None and x.offset < end, self._numbered)
        self._forget(len(list(below)))

    def _forget(self, batches: int) -> None:
        for _ in range(batches):
            held = self._numbered.popleft()
            self._stored = held.total
            self._port.size -= _size(held)
        if batches and self._slot is not None:
            self._slot.write(stored=self._stored)
        self.changed.fire()
        self._port.has_shrunk.fire()

    def _give_up(self, failure: m.Failed) -> None:
        self.failure = failure
        self._port.size -= sum(map(_size, self._numbered + self._waiting))
        self._numbered, self._waiting = deque(), deque()
        if self._slot is not None:
            self._slot.write(pid=0)
        self.changed.fire()
        self._port.has_shrunk.fire()


def _new_producer() -> int:
    return (1 + secrets.randbits(61 - SPARE_BITS)) << SPARE_BITS


def _is_misplaced(reply: m.Reply) -> bool:
    return isinstance(reply, m.Failed) and reply.problem is Problem.MISPLACED


def _size(held: _Held) -> int:
    return len(held.request.payload) + _BATCH_BYTES
