"""The sequencer of one partition. It exists as long as its node leads the partition's group in one term.

    sealing → recovering → opening → active
                                   → ended       after a split or a merge, once no transaction is open

While it is active, it numbers batches and sends them to their copysets. It *releases* a batch when that
batch and all earlier ones have their write quorum. Only then does it answer the producer, and only then can
consumers see the batch. Raft stores only the epochs, and a checkpoint from time to time.

There is one way to get a new epoch: a new term. For another node set, the leader campaigns again.
"""

from __future__ import annotations

from collections import deque
from enum import Enum
from operator import attrgetter
from typing import Final

import msgspec
from msgspec.structs import replace

from node.dlog import copies
from node.dlog.copysets import region_counts
from node.dlog.epochs import Checkpoint, Epoch
from node.dlog.host import Host, Known, names
from node.dlog.loop import Later, only, patience
from node.dlog.messages import (
    Append,
    Buffered,
    Done,
    EndEpoch,
    Ends,
    Failed,
    Numbered,
    Reply,
    Search,
    Store,
    Total,
)
from node.dlog.producers import Open, Producers, ProducerState
from node.dlog.quorums import Placement
from node.dlog.records import PAYLOAD_BYTES_MAX, Head, Nodes, Totals, unpack_records
from node.dlog.recovery import Recovery
from node.dlog.refusals import Problem, RefusalError
from node.dlog.retention import Retention
from node.dlog.status import Phase
from node.dlog.syncs import Syncs
from node.limits import MIB
from node.raft.types import NEVER, Buffer
from node.runtime.write_meter import WriteMeter, Writes
from node.sharing import is_exhausted
from wal.checksum import crc32c
from wal.common.quantities import MS, SECOND

WINDOW_BYTES: Final = 32 * MIB
"""Batches of a partition that are not released. This is room for six producers at full speed."""
NODE_WINDOW_BYTES: Final = 4 * WINDOW_BYTES
"""The same for all partitions that a node sequences."""
CHECKPOINT_NS: Final = SECOND
CHECKPOINT_BATCHES: Final = 1_024
TAIL_BATCHES_MAX: Final = 4 * CHECKPOINT_BATCHES
"""Batches after the committed checkpoint. Recovery reads their heads in one message of 300 KB."""
_CONTACT_NS: Final = 100 * MS
"""A new leader has heard only a majority. It gives the other nodes so long before it counts them as dead."""
_STORED_NS: Final = SECOND // 2
"""A node that is heard gets so long to store the first entry of the term. Otherwise the epoch leaves it out."""
_SPREAD_NS: Final = SECOND // 2
"""An epoch that lacks a region checks so often whether that region has returned. All share one wake-up."""
_REFUSING_NS: Final = 10 * SECOND
"""A refused batch counts as waiting for so long, so that a producer which gives up still frees the partition."""
_CONFIRM_NS: Final = SECOND // 2
"""Clients wait one second for an answer."""


class _Blocker(Enum):
    """Why a sequencer cannot open an epoch. The value is the text for a person."""

    PARENT = "partition {} must end first"
    NODES = "the log needs {} storage nodes; see: raftdeck node add"


class _Flight(msgspec.Struct):
    head: Head
    answer: Later[Reply]
    arrived_ns: int
    has_quorum: bool = False
    is_buffered: bool = False
    """Whether that quorum may have a copy that is not durable."""


class Sequencer:
    """Create it when the node has applied all entries of earlier terms."""

    def __init__(
        self, host: Host, known: Known, term: int, *, meter: WriteMeter | None = None
    ) -> None:
        self.term = term
        self._meter = meter or WriteMeter()
        self.phase: Phase = "sealing"
        self.began_ns: dict[str, int] = {}
        self.released = self.next_offset = known.state.checkpoint.offset
        self._host, self._loop, self._known, self._id = host, host.loop, known, known.partition.id
        self._state = known.state
        """As we have last proposed it."""
        self._problem = ""
        self._blocker: _Blocker | None = None
        self._recovery: Recovery | None = None
        self.totals = known.state.checkpoint.totals
        self._producers = Producers(known.state.checkpoint.producers, known.state.checkpoint.open)
        """Both are as of `released`."""
        self._accepted = Producers()
        """As of `next_offset`."""
        self._window: deque[_Flight] = deque()
        self._window_bytes = self._tail_batches = 0
        self.retention = Retention(host, known, self)
        self.syncs = Syncs(host, self._id)
        self._unconfirmed_at: int | None = None
        self._refused_at = NEVER
        """When a batch last found no space or no copyset, unless one was released since."""
        self._repair_due = 0
        self._is_spreading = False
        self._young: deque[tuple[int, int]] = deque()
        """Time and offset of the checkpoints that the nodes have had no time to check."""
        self._loop.spawn(self._run(), self)

    @property
    def is_ready(self) -> bool:
        """Whether it can answer an append."""
        return self.phase in ("active", "ended")

    @property
    def knows_end(self) -> bool:
        """Whether `released` is the end of the partition. That also holds if it lacks nodes for an epoch."""
        is_closed = self.phase == "opening" and self._known.state.open_epoch is None
        return self.is_ready or (is_closed and self._blocker is _Blocker.NODES)

    @property
    def unconfirmed_ns(self) -> int:
        """How long it has been waiting for group 0."""
        return 0 if self._unconfirmed_at is None else self._loop.now - self._unconfirmed_at

    @property
    def waits_at(self) -> tuple[bool, int] | None:
        """If it waits for other nodes or for a disk: a value that changes when it makes progress."""
        if self.syncs.problem:
            return self.is_ready, self.syncs.durable(self.released)
        is_refusing = self._loop.now < self._refused_at + _REFUSING_NS
        if self._window or is_refusing or not self.knows_end:
            return self.is_ready, self.released
        return None

    @property
    def awaits_parent(self) -> bool:
        """Whether another partition must end first."""
        return self._blocker is _Blocker.PARENT

    @property
    def waiting_bytes(self) -> int:
        """The size of the oldest batch in flight."""
        return self._window[0].head.size if self._window else 0

    @property
    def nodes(self) -> Nodes:
        """The node set of the open epoch, even if that is only proposed."""
        return self._state.open_epoch.placement.nodes if self._state.open_epoch else ()

    @property
    def oldest(self) -> Open | None:
        """The oldest transaction that is open at `released`."""
        return next(iter(self._producers.open.values()), None)

    def producers(self) -> tuple[tuple[ProducerState, ...], tuple[Open, ...]]:
        """Return the producers and their open transactions, at `released`."""
        return self._producers.states(), tuple(self._producers.open.values())

    @property
    def stable(self) -> int:
        """The last stable offset."""
        return self.released if self.oldest is None else self.oldest.offset

    @property
    def _shall_end(self) -> bool:
        """An ended partition takes no markers. So it waits for its open transactions."""
        return self._known.partition.closed and not (self._accepted.open or self._producers.open)

    @property
    def problem(self) -> str:
        """Why it takes no records; empty if it does."""
        if self.phase == "active" and not self._problem:
            placement, up = self._state.epochs[-1].placement, self._host.up()
            down = set(placement.nodes) - up
            if down and not placement.can_write(up) and not self._can_renew():
                return f"{Problem.NO_QUORUM}: {names(down)} down"
        if self.unconfirmed_ns > SECOND + self._loop.slack_ns:
            return (
                f"n{self._host.node} must first catch up with group 0, which has the log's settings"
            )
        return self._recovery.problem if self._recovery else self._problem or self.syncs.problem

    def ends(self) -> Ends:
        """Return the answer to `Follow`."""
        assert self.knows_end
        state = self._known.state
        epochs = [(epoch.number, epoch.start) for epoch in state.epochs]
        if not epochs or epochs[-1][0] != self.term:  # it has ended, or lacks nodes
            epochs.append((self.term, self.released))
        newest_ms = max(self.totals.time_ms, self.totals.dated_ms)
        return Ends(self.term, state.start, self.released, self.oldest, newest_ms, tuple(epochs))

    def note_missed(self) -> None:
        """Take note that a node may have missed any batch so far."""
        self._repair_due = self.next_offset

    def repair_due(self) -> int:
        """Return the offset that a node must have checked to be caught up. Under load, none reaches the end."""
        self._age_checkpoints()
        return min(self._repair_due, self.released)

    def _age_checkpoints(self) -> None:
        while self._young and self._young[0][0] + CHECKPOINT_NS <= self._loop.now:
            self._repair_due = max(self._repair_due, self._young.popleft()[1])

    def depose(self) -> None:
        """Stop, because the term is over. The next recovery decides about the batches in flight."""
        self._loop.cancel(self)
        self.syncs.close()
        self._host.window_bytes -= self._window_bytes
        for flight in self._window:
            flight.answer.set(Failed(Problem.DEPOSED))

    # ---- the life of an epoch -------------------------------------------------------------

    async def _run(self) -> None:
        self._loop.spawn(self.retention.run(), self)
        if self._state.open_epoch is not None:
            await self._close(self._state.open_epoch)
        self._accepted = Producers(self._producers.states(), self._producers.open.values())
        self.next_offset = self.released
        self._enter("opening")
        await self._confirm()
        await self._await_contact()
        while blocked := self._why_not_open():
            self._blocker, self._problem = blocked[0], blocked[0].value.format(blocked[1])
            await self._commit()
            await self._loop.until(lambda: not self._why_not_open(), self._known.changed)
            await self._confirm()
        self._blocker, self._problem = None, ""
        if self._shall_end or self._state.ended:
            self._state = replace(self._state, ended=True)
            await self._commit()
            self._enter("ended")
        else:
            await self._lead()

    async def _confirm(self) -> None:
        self._unconfirmed_at = self._loop.now
        await self._host.confirm()
        self._unconfirmed_at = None

    async def _close(self, epoch: Epoch) -> None:
        """Recover an epoch. Its closing record goes to Raft with the next commit."""
        recovery = self._recovery = Recovery(self._host, self._id, self.term, epoch, self.released)
        tail: list[copies.Found] = []
        for timeout in patience():
            self._enter("sealing")
            tail = recovery.tail(await recovery.seal())
            self._enter("recovering")
            if len(self._host.members) < epoch.placement.replication.w:
                await self._confirm()  # only a cluster that has really shrunk may keep fewer copies
            if await recovery.complete(tail, timeout):
                break
        self._recovery = None
        for found in tail:
            self._count(found.head)
        assert self.released >= epoch.start, "an epoch never ends before it begins"
        epochs = (*self._state.epochs[:-1], replace(epoch, end=self.released))
        self._state = replace(self._state, epochs=epochs)

    async def _await_contact(self) -> None:
        """Wait briefly for the nodes that the node set would have. A failover does not wait for its cause."""
        host, loop, began = self._host, self._loop, min(self.began_ns.values())
        former = {epoch.sequencer for epoch in self._state.epochs[-1:]}
        while loop.now < began + _STORED_NS + host.round_trip_ns + loop.slack_ns:
            expected = host.up()
            if loop.now < began + _CONTACT_NS + host.round_trip_ns:
                expected = expected | (set(host.members) - host.disconnected() - former)
            if self._choose(self._working()) == self._choose(expected - host.graylist()):
                return
            await loop.sleep(max(MS, (loop.now - began) // 16))

    def _working(self) -> set[int]:
        return self._host.storing(self._id) - self._host.graylist()

    def _choose_best(self) -> Placement:
        """Trust further nodes only if the working ones are too few. They may only have been slow."""
        for nodes in (self._working(), self._host.storing(self._id)):
            if (placement := self._choose(nodes)).can_write(nodes):
                return placement
        return self._choose(self._host.up())

    def _choose(self, up: set[int]) -> Placement:
        host = self._host
        return self._known.log.placement(
            self._id, host.members, host.node, up, regions=host.regions
        )

    def _why_not_open(self) -> tuple[_Blocker, int] | None:
        """Return the blocker, and the number for its text."""
        host, known = self._host, self._known
        parents = filter(None, map(host.partitions.get, known.partition.parents))
        if waiting := [parent.number for parent in parents if not parent.state.ended]:
            return _Blocker.PARENT, waiting[0]
        nodes, needed = known.log.candidates(host.members, host.node), known.log.replication.w
        if len(nodes) < needed and not self._shall_end:
            return _Blocker.NODES, needed
        return None

    async def _lead(self) -> None:
        """Open an epoch, and keep it until the settings or the members ask for another one."""
        host, known = self._host, self._known
        assert self._state.open_epoch is None, "the last epoch is closed before the next one opens"
        assert self.next_offset == self.released, "an epoch begins where the last one has ended"
        settings = known.log.nodes, known.log.replication, host.members
        placement = self._choose_best()
        opening = Epoch(self.term, host.node, placement, self.released, None, host.wall_ms())
        self._state = replace(self._state, epochs=(*self._state.epochs, opening))
        await self._commit()
        self._enter("active")
        self._loop.spawn(self._write_checkpoints(), self)
        self._loop.spawn(self.syncs.run(opening, self._avoid_dead_nodes), self)
        if host.regions or placement.regions:
            self.spread_copies()
        await self._loop.until(
            lambda: (
                settings != (known.log.nodes, known.log.replication, host.members)
                or self._shall_end
            ),
            known.changed,
        )
        await host.drain(self._id)
        host.end_term(self._id, self.term)

    def spread_copies(self) -> None:
        """Renew the epoch as soon as that spreads its copies better, as after the return of a region."""
        if self.phase == "active" and not self._is_spreading:
            self._is_spreading = True
            self._loop.spawn(self._spread_copies(), self)

    async def _spread_copies(self) -> None:
        host = self._host
        while self._could_spread(set(host.members)):
            await self._loop.sleep(_SPREAD_NS - self._loop.now % _SPREAD_NS)
            if not self._could_spread(self._working()):
                continue
            await host.probe()
            if self._could_spread(self._working()) and self._can_renew():
                await host.drain(self._id)
                host.end_term(self._id, self.term)
        self._is_spreading = False

    def _could_spread(self, up: set[int]) -> bool:
        placement, regions = self._state.epochs[-1].placement, self._host.regions
        now, best = (region_counts(x.copysets[0], regions) for x in (placement, self._choose(up)))
        return best < now or placement.has_moved(regions)

    def end_epoch(self, request: EndEpoch) -> None:
        """See `EndEpoch`."""
        if self._recovery is not None:
            self._recovery.accepts_loss |= request.accept_loss
        elif self.phase == "active":
            self._host.end_term(self._id, request.term)

    def _enter(self, phase: Phase) -> None:
        assert not self.is_ready, "a new epoch needs a new term, and so a new sequencer"
        self.phase = phase
        self.began_ns.setdefault(phase, self._loop.now)
        self._known.changed.fire()

    async def _commit(self, start: int = 0) -> None:
        """Write our state with a new checkpoint, trimmed to `start`, and wait until Raft has applied it."""
        producers, opened = self.producers()
        checkpoint = Checkpoint(self.released, self.totals, producers, opened)
        assert checkpoint.offset >= self._state.checkpoint.offset, "released offsets stay released"
        await self.syncs.reach(checkpoint.offset)
        checkpoint = max(checkpoint, self._state.checkpoint, key=attrgetter("offset"))
        if start > self._state.start:
            self._state = replace(self._state, start=start)
        assert self._state.start <= checkpoint.offset, "only released records are trimmed"
        assert checkpoint.stable <= checkpoint.offset
        self._state = replace(self._state, checkpoint=checkpoint).next_version()
        version = self._state.version
        while not self._host.propose(self._id, self.term, self._state):
            await self._loop.sleep(10 * MS)
        await self._loop.until(lambda: self._known.state.version >= version, self._known.changed)

    async def _write_checkpoints(self) -> None:
        def released_batches() -> int:
            return self._tail_batches - len(self._window)

        changed = self._known.changed
        while True:
            await self._loop.until(released_batches, changed)
            # All partitions choose the same instants. So their group writes once, and can then rest.
            wait_ns = CHECKPOINT_NS - self._loop.now % CHECKPOINT_NS
            await self._loop.until(
                lambda: released_batches() >= CHECKPOINT_BATCHES, changed, wait_ns
            )
            covered = released_batches()
            await self._commit()
            self._age_checkpoints()
            self._young.append((self._loop.now, self._known.state.checkpoint.offset))
            self._tail_batches -= covered
            assert self._tail_batches >= len(self._window), (
                "a checkpoint covers only released batches"
            )

    # ---- the path of a batch --------------------------------------------------------------

    async def append(self, request: Append) -> Reply:
        """See `Append`. Raises `RefusalError`."""
        if not self.is_ready:
            raise RefusalError(Problem.NOT_READY, self.problem)
        origin, times = request.origin, _times_of(request)
        if origin.marker and (self.phase == "ended" or self._accepted.is_past(origin)):
            return Done(self.released)
        offset = self._accepted.duplicate(origin, len(times))
        if offset is not None:
            flight = next((each for each in self._window if each.head.offset == offset), None)
            return Done(offset) if flight is None else await flight.answer
        if self.phase == "ended":
            return Failed(Problem.CLOSED, log=self._known.log)
        if self._known.partition.closed and not (origin.marker or self._accepted.is_open(origin)):
            raise RefusalError(
                Problem.NOT_READY, "the partition closes as soon as no transaction is open"
            )
        try:
            self._accepted.check(origin, request.tried_from, is_next=request.is_next)
        except RefusalError as error:
            if request.is_next and error.problem is Problem.OUT_OF_ORDER:
                await self.confirm_term()  # a successor may have the missing batch
            raise
        if request.at not in (None, self.next_offset):
            raise RefusalError(Problem.MISPLACED)
        flight = _Flight(self._number(request, times), Later(), self._meter.clock())
        self._accepted.add(flight.head)
        self._window.append(flight)
        self._window_bytes += flight.head.size
        self._host.window_bytes += flight.head.size
        self._tail_batches += 1
        self.next_offset = flight.head.end
        self._loop.spawn(self._replicate(flight, request.payload), self)
        if request.is_early:
            return Numbered(self.term, flight.head.offset, flight.head.end, self.released)
        return await flight.answer

    @property
    def newest_outcome(self) -> Later[Reply]:
        """It is set when the batch that was just numbered is released, or when the term ends."""
        return self._window[-1].answer

    async def confirm_term(self, wait_ns: int = 0) -> None:
        """Raise `RefusalError` unless Raft still commits for this sequencer."""
        confirmed: Later[None] = Later()

        async def commit() -> None:
            await self._commit()
            confirmed.set(None)
            self._known.changed.fire()

        self._loop.spawn(commit(), self)  # `depose` cancels it
        timeout = max(wait_ns, _CONFIRM_NS + self._loop.slack_ns)
        if not await self._loop.until(lambda: confirmed.done, self._known.changed, timeout):
            raise RefusalError(Problem.NOT_READY, "the sequencer cannot confirm its term")

    def _number(self, request: Append, times: list[int]) -> Head:
        """Make the head of the next batch. Raises `RefusalError` if it could not be stored now."""
        assert self.phase == "active"
        assert self._known.state.open_epoch is not None, "Raft has the epoch before its records"
        assert self.next_offset == (self._window[-1].head.end if self._window else self.released)
        size, up = len(request.payload), self._host.up()
        if not self._host.has_space(size):
            self._refused_at = self._loop.now
            raise RefusalError(Problem.DISK_FULL)
        own, total = self._window_bytes, self._host.window_bytes
        is_full = own >= WINDOW_BYTES or is_exhausted(NODE_WINDOW_BYTES, total=total, own=own)
        if is_full or self._tail_batches >= TAIL_BATCHES_MAX:
            raise RefusalError(Problem.BUSY, self._problem)
        placement = self._state.epochs[-1].placement
        copyset = placement.pick(self._id, self.next_offset, up)
        if copyset is None:
            self._refused_at = self._loop.now
            self._avoid_dead_nodes()
            raise RefusalError(Problem.NO_QUORUM, f"{names(set(placement.nodes) - up)} down")
        before = self._window[-1].head.totals if self._window else self.totals
        now_ms = max(before.appended_ms, self._host.wall_ms())
        newest_ms = max(*times, 0 if all(times) else now_ms)
        dated_ms = max(before.dated_ms, now_ms if request.origin.marker else newest_ms)
        return Head(
            self._id,
            self.term,
            self.next_offset,
            len(times),
            copyset,
            self.syncs.durable(self.released),
            Totals(before.size + size, now_ms, max(before.time_ms, newest_ms), now_ms - dated_ms),
            request.origin,
            size,
            request.crc,
            request.codec,
        )

    async def _replicate(self, flight: _Flight, payload: Buffer) -> None:
        """Send a batch until it has its write quorum. A node that misses it repairs that later."""
        request = Store(self._id, self.term, flight.head, payload)
        needed, lacking = self._state.epochs[-1].placement.replication.w, set(flight.head.copyset)
        late: set[int] = set()
        for timeout in patience():
            nodes = lacking & self._host.up()
            if nodes != lacking:
                self.note_missed()
            replies = await copies.store(self._loop, nodes, request, needed, timeout, late=late)
            stored = set(only(Done, replies)) | (late & lacking)
            needed, lacking = needed - len(stored), lacking - stored
            flight.is_buffered |= Buffered in map(type, replies.values())
            if needed <= 0:
                break
            why = "; ".join(f"n{node}: {replies.get(node, 'down')}" for node in sorted(lacking))
            self._problem = f"offset {flight.head.offset} has no write quorum ({why})"
            if len(nodes - stored) < needed:
                self._avoid_dead_nodes()
            await self._loop.sleep(timeout // 16)
        flight.has_quorum = True
        self._release()

    def _avoid_dead_nodes(self) -> None:
        """End the epoch if the next one would work."""
        is_young = self._loop.now < self.began_ns["active"] + SECOND // 2
        if not is_young and self._can_renew():
            self._host.end_term(self._id, self.term)

    def _can_renew(self) -> bool:
        """Tell whether the working nodes can seal this epoch, and can write in the next one."""
        up = self._working()
        return self._state.epochs[-1].placement.can_seal(up) and self._choose(up).can_write(up)

    def _release(self) -> None:
        while self._window and self._window[0].has_quorum:
            flight = self._window.popleft()
            assert flight.head.offset == self.released, (
                "batches are released in order, without holes"
            )
            assert flight.head.epoch == self.term
            self._window_bytes -= flight.head.size
            self._host.window_bytes -= flight.head.size
            self._problem, self._refused_at = "", NEVER
            self._count(head := flight.head)
            if flight.is_buffered:
                self.syncs.note_buffered(head)
            if not head.origin.marker:
                self._meter.acknowledge(Writes(head.count, head.size, flight.arrived_ns))
            flight.answer.set(Done(flight.head.offset))
        assert bool(self._window) == (self._window_bytes > 0)
        self._known.changed.fire()

    def _count(self, head: Head) -> None:
        self.released, self.totals = head.end, head.totals
        self._producers.add(head)

    # ---- trimming -------------------------------------------------------------------------

    def trim(self, offset: int) -> None:
        """Begin to give up the stable records below an offset. This works in any phase."""
        if self._state.start < offset <= self.stable:
            self._loop.spawn(self._commit(offset), self)

    async def search(self, total: Total, limit: int) -> int:
        """Return an offset before which a total is below a limit. If nodes are down, it may be too low."""
        offset, released = self._state.start, self.released
        if getattr(self.totals, total) < limit:
            return released
        for epoch in self._state.epochs:
            request = Search(self._id, epoch.number, offset, epoch.limit(released), total, limit)
            replies = await self._loop.ask_all(self._host.up(), request, SECOND)
            offset = max([offset, *(done.offset for done in only(Done, replies).values())])
            if offset < request.end:
                break
        return offset


def _times_of(request: Append) -> list[int]:
    """Check a payload, so that no consumer fails on it. Return the times of its records."""
    if len(request.payload) > PAYLOAD_BYTES_MAX or crc32c(request.payload) != request.crc:
        raise RefusalError(Problem.BAD_REQUEST, "the payload is too large, or damaged")
    origin = request.origin
    if (origin.marker and not origin.transaction) or (origin.transaction and not origin.producer):
        raise RefusalError(
            Problem.BAD_REQUEST, "a marker needs a transaction, and a transaction needs a producer"
        )
    try:
        return list(map(attrgetter("time_ms"), unpack_records(request.payload)))
    except (ValueError, AttributeError) as error:
        raise RefusalError(Problem.BAD_REQUEST, str(error)) from None
