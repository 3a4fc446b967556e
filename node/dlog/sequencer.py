"""The sequencer of one partition. It exists as long as its node leads the partition's group in one term.

    sealing → recovering → opening → active
                                   → ended       after a split or a merge, once no transaction is open

While it is active, it numbers batches and sends them to their copysets. It *releases* a batch when that
batch and all earlier ones have their write quorum. Only then does it answer the producer, and only then can
consumers see the batch. Raft stores only the epochs, and a checkpoint from time to time.

There is one way to get a new epoch: a new term. For another node set, the leader campaigns again.

An *epoch* is the range of offsets that one sequencer assigns. Its *placement* names the storage nodes (the *node
set*) and the replication settings. Each batch goes to a *copyset* of N of those nodes, and W copies are its *write
quorum*. To *seal* an epoch is to make enough of its nodes refuse the old sequencer's writes. A *head* is the
metadata of a batch, and a *marker* is a batch that ends a transaction. The *graylist* holds the nodes that failed a
recent probe.
"""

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
from node.dlog.loop import Future, growing_timeouts, only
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
from node.raft.types import LONG_AGO, Buffer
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
    """A batch that is numbered and not released."""

    head: Head
    answer: Future[Reply]
    arrived_ns: int
    has_quorum: bool = False
    is_buffered: bool = False
    """Whether that quorum may have a copy that is not durable."""


class _Window:
    """The batches that are numbered and not released, in the order of their offsets."""

    def __init__(self, host: Host) -> None:
        self.flights: deque[_Flight] = deque()
        self.size = 0
        """The bytes of their payloads. They also count in `Host.window_bytes`."""
        self._host = host

    def is_full(self) -> bool:
        """Tell whether the partition has reached its own limit, or its share of the node's limit."""
        if self.size >= WINDOW_BYTES:
            return True
        return is_exhausted(NODE_WINDOW_BYTES, total=self._host.window_bytes, own=self.size)

    def push(self, flight: _Flight) -> None:
        """Add the newest batch."""
        self.flights.append(flight)
        self.size += flight.head.size
        self._host.window_bytes += flight.head.size

    def pop_oldest(self) -> _Flight:
        """Remove the oldest batch, and return it."""
        flight = self.flights.popleft()
        self.size -= flight.head.size
        self._host.window_bytes -= flight.head.size
        return flight

    def abandon(self) -> None:
        """Tell the producers that the outcome of their batches is unknown, and return the bytes to the node."""
        self._host.window_bytes -= self.size
        for flight in self.flights:
            flight.answer.set(Failed(Problem.DEPOSED))


class _RepairTarget:
    """The offset up to which a storage node must have checked its copies to count as caught up.

    Under load, no node ever reaches the end of the partition. So a checkpoint counts only after the nodes
    have had `CHECKPOINT_NS` to check it.
    """

    def __init__(self) -> None:
        self.offset = 0
        self._recent: deque[tuple[int, int]] = deque()
        """The checkpoints that do not count yet: when each will count, and its offset."""

    def add_checkpoint(self, offset: int, now: int) -> None:
        """Record a checkpoint that was just committed."""
        self.advance(now)
        self._recent.append((now + CHECKPOINT_NS, offset))

    def advance(self, now: int) -> None:
        """Raise `offset` to the newest checkpoint that is old enough."""
        while self._recent:
            counts_at, offset = self._recent[0]
            if counts_at > now:
                return
            self._recent.popleft()
            self.offset = max(self.offset, offset)


class Sequencer:
    """Numbers and replicates a partition's batches. Create it when the node has applied all earlier terms."""

    def __init__(
        self, host: Host, known: Known, term: int, *, meter: WriteMeter | None = None
    ) -> None:
        self.term = term
        self._meter = meter or WriteMeter()
        self.phase: Phase = "sealing"
        self.began_ns: dict[str, int] = {}
        """When each phase first began."""
        self.released = known.state.checkpoint.offset
        """The offset below which all batches have their write quorum."""
        self.next_offset = self.released
        """The offset that the next batch gets. The batches from `released` up to here are in `_window`."""
        self._host = host
        self._loop = host.loop
        self._known = known
        self._id = known.partition.id
        self._state = known.state
        """The partition's state as we have last proposed it to Raft. `_known.state` is the committed one."""
        self._problem = ""
        self._blocker: _Blocker | None = None
        self._recovery: Recovery | None = None
        self.totals = known.state.checkpoint.totals
        self._producers = Producers(known.state.checkpoint.producers, known.state.checkpoint.open)
        """The producer table with the released batches only. `totals` covers the same batches."""
        self._accepted = Producers()
        """The producer table that also includes the batches in flight. New batches are checked against it."""
        self._window = _Window(host)
        self._tail_batches = 0
        """The batches after the committed checkpoint, including those in the window."""
        self.retention = Retention(host, known, self)
        self.syncs = Syncs(host, self._id)
        self._unconfirmed_at: int | None = None
        """Since when `_confirm` has been waiting for group 0; None while it is not waiting."""
        self._refused_at = LONG_AGO
        """When a batch was last refused for lack of disk space or live nodes. Releasing a batch resets it to LONG_AGO."""
        self._repair_target = _RepairTarget()
        self._is_spreading = False
        """Whether the task of `spread_copies` is running."""
        self._loop.spawn(self._run(), self)

    @property
    def is_ready(self) -> bool:
        """Whether it can answer an append."""
        return self.phase in ("active", "ended")

    @property
    def knows_end(self) -> bool:
        """Whether `released` is the true end of the partition, so that readers may be told about it.

        That holds once the sequencer is ready. It also holds if the previous epoch's end is committed, and only a
        lack of storage nodes keeps the next epoch from opening.
        """
        is_closed = self.phase == "opening" and self._known.state.open_epoch is None
        return self.is_ready or (is_closed and self._blocker is _Blocker.NODES)

    @property
    def unconfirmed_ns(self) -> int:
        """How long it has been waiting for group 0."""
        return 0 if self._unconfirmed_at is None else self._loop.now - self._unconfirmed_at

    @property
    def waits_at(self) -> tuple[bool, int] | None:
        """A value by which the watchdog detects a stuck partition: it changes whenever the sequencer makes progress.

        It is None while the sequencer waits for nothing. The sequencer waits if a sync is failing, batches are in
        flight, a batch was recently refused for lack of space or nodes, or the recovery has not finished.
        """
        if self.syncs.problem:
            return self.is_ready, self.syncs.durable(self.released)
        is_refusing = self._loop.now < self._refused_at + _REFUSING_NS
        if self._window.flights or is_refusing or not self.knows_end:
            return self.is_ready, self.released
        return None

    @property
    def awaits_parent(self) -> bool:
        """Whether another partition must end first."""
        return self._blocker is _Blocker.PARENT

    @property
    def waiting_bytes(self) -> int:
        """The size of the oldest batch in flight."""
        return self._window.flights[0].head.size if self._window.flights else 0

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
    def _should_end(self) -> bool:
        """Whether the partition is closed and has no open transaction. Once ended, it could take no marker."""
        return self._known.partition.closed and not (self._accepted.open or self._producers.open)

    @property
    def problem(self) -> str:
        """Why the sequencer cannot accept records, for the status; empty if it can."""
        if self.phase == "active" and not self._problem:
            placement = self._state.epochs[-1].placement
            up = self._host.liveness.up()
            down = set(placement.nodes) - up
            # Dead nodes are a problem only if this epoch cannot write without them, and a new epoch cannot help.
            if down and not placement.can_write(up) and not self._can_renew():
                return f"{Problem.NO_QUORUM}: {names(down)} down"
        if self.unconfirmed_ns > SECOND + self._loop.slack_ns:
            return (
                f"n{self._host.node} must first catch up with group 0, which has the log's settings"
            )
        return self._recovery.problem if self._recovery else self._problem or self.syncs.problem

    def ends(self) -> Ends:
        """Describe the partition for a reader's `Follow` request.

        It has the partition's start and end offsets, its oldest open transaction, its newest time and its epochs.
        """
        assert self.knows_end
        state = self._known.state
        epochs = [(epoch.number, epoch.start) for epoch in state.epochs]
        # The answer must end with the current term. If no epoch has opened in it, because the partition has ended
        # or lacks nodes, add an empty one.
        if not epochs or epochs[-1][0] != self.term:
            epochs.append((self.term, self.released))
        newest_ms = max(self.totals.time_ms, self.totals.dated_ms)
        return Ends(self.term, state.start, self.released, self.oldest, newest_ms, tuple(epochs))

    def note_missed(self) -> None:
        """Take note that a node may have missed any batch so far."""
        self._repair_target.offset = self.next_offset

    def repair_due(self) -> int:
        """Return the offset up to which a storage node must have checked its copies to count as caught up."""
        self._repair_target.advance(self._loop.now)
        return min(self._repair_target.offset, self.released)

    def depose(self) -> None:
        """Stop, because the term is over. The next recovery decides about the batches in flight."""
        self._loop.cancel(self)
        self.syncs.close()
        self._window.abandon()

    # ---- opening and closing epochs -------------------------------------------------------

    async def _run(self) -> None:
        """Recover the previous epoch, wait until nothing blocks a new one, and then open and lead it.

        If the partition was split or merged and has no open transaction, mark it as ended instead.
        """
        self._loop.spawn(self.retention.run(), self)
        if self._state.open_epoch is not None:
            await self._close(self._state.open_epoch)
        self._accepted = Producers(self._producers.states(), self._producers.open.values())
        self.next_offset = self.released
        self._enter("opening")
        await self._confirm()
        await self._await_contact()
        # Check again after each wait, because the confirmed catalog may bring a new blocker.
        while blocked := self._find_blocker():
            self._blocker, number = blocked
            self._problem = self._blocker.value.format(number)
            # Commit the end of the recovered epoch before waiting, because the wait may be long.
            await self._commit()
            await self._loop.until(lambda: not self._find_blocker(), self._known.changed)
            await self._confirm()
        self._blocker = None
        self._problem = ""
        if self._should_end or self._state.ended:
            self._state = replace(self._state, ended=True)
            await self._commit()
            self._enter("ended")
        else:
            await self._lead()

    async def _confirm(self) -> None:
        """Wait until the catalog and the members are current. Meanwhile `unconfirmed_ns` measures the wait."""
        self._unconfirmed_at = self._loop.now
        await self._host.confirm()
        self._unconfirmed_at = None

    async def _close(self, epoch: Epoch) -> None:
        """Recover the previous sequencer's open epoch, and set its end in our local state.

        Seal the epoch, find the batches after the checkpoint that survive (`tail`), give them enough copies, and
        release them. The next `_commit` writes the epoch's end to Raft.
        """
        recovery = Recovery(self._host, self._id, self.term, epoch, self.released)
        self._recovery = recovery
        tail: list[copies.Found] = []
        # Begin again with the seal whenever a surviving batch cannot be fetched from its holder.
        for timeout in growing_timeouts():
            self._enter("sealing")
            tail = recovery.tail(await recovery.seal())
            self._enter("recovering")
            if len(self._host.members) < epoch.placement.replication.w:
                await self._confirm()  # only a cluster that has really shrunk may keep fewer copies
            if await recovery.complete(tail, timeout):
                break
        self._recovery = None
        for found in tail:
            self._advance_released(found.head)
        assert self.released >= epoch.start, "an epoch never ends before it begins"
        epochs = (*self._state.epochs[:-1], replace(epoch, end=self.released))
        self._state = replace(self._state, epochs=epochs)

    async def _await_contact(self) -> None:
        """Wait briefly for slow nodes before choosing the node set, so that the new epoch does not leave them out.

        The wait ends once the nodes that have proved to work give the same placement as all expected nodes would.
        At first every connected member is expected, except the previous sequencer, whose failure has probably
        caused this term. After `_CONTACT_NS`, only the nodes that have been heard are expected.
        """
        host = self._host
        loop = self._loop
        liveness = host.liveness
        began = min(self.began_ns.values())
        previous_sequencer = {epoch.sequencer for epoch in self._state.epochs[-1:]}
        while loop.now < began + _STORED_NS + host.round_trip_ns + loop.slack_ns:
            expected = liveness.up()
            if loop.now < began + _CONTACT_NS + host.round_trip_ns:
                may_be_up = set(host.members) - liveness.disconnected() - previous_sequencer
                expected = expected | may_be_up
            placement_now = self._choose_placement(self._working_nodes())
            placement_expected = self._choose_placement(expected - liveness.graylist())
            if placement_now == placement_expected:
                return
            # Poll often at first, and less often the longer the wait has lasted.
            await loop.sleep(max(MS, (loop.now - began) // 16))

    def _working_nodes(self) -> set[int]:
        """Return the nodes that store in this term and have not failed a recent probe."""
        return self._host.liveness.storing(self._id) - self._host.liveness.graylist()

    def _best_placement(self) -> Placement:
        """Choose the placement of a new epoch from the most trusted nodes that can form a write quorum.

        If the working nodes are too few, it admits graylisted nodes, and then all that are up. They may only
        have been slow.
        """
        for nodes in (self._working_nodes(), self._host.liveness.storing(self._id)):
            if (placement := self._choose_placement(nodes)).can_write(nodes):
                return placement
        return self._choose_placement(self._host.liveness.up())

    def _choose_placement(self, up: set[int]) -> Placement:
        """Return the placement that a new epoch would get if these nodes were up."""
        host = self._host
        return self._known.log.placement(
            self._id, host.members, host.node, up, regions=host.regions
        )

    def _find_blocker(self) -> tuple[_Blocker, int] | None:
        """Return what prevents a new epoch from opening; None if nothing does.

        After a split or a merge, a parent partition must end first: the result is PARENT and that partition's
        number. If the log has too few storage nodes for a write quorum, the result is NODES and the number that it
        needs.
        """
        host = self._host
        known = self._known
        parents = filter(None, map(host.partitions.get, known.partition.parents))
        if waiting := [parent.number for parent in parents if not parent.state.ended]:
            return _Blocker.PARENT, waiting[0]
        nodes = known.log.candidates(host.members, host.node)
        needed = known.log.replication.w
        if len(nodes) < needed and not self._should_end:
            return _Blocker.NODES, needed
        return None

    async def _lead(self) -> None:
        """Open a new epoch, start its background tasks, and wait until the epoch must be replaced.

        That is when the log's nodes, its replication or the cluster's members change, or the partition should end.
        Then let the batches in flight finish, and end the Raft term, so that the next sequencer takes over.
        """
        host = self._host
        known = self._known
        assert self._state.open_epoch is None, "the last epoch is closed before the next one opens"
        assert self.next_offset == self.released, "an epoch begins where the last one has ended"
        settings = known.log.nodes, known.log.replication, host.members
        placement = self._best_placement()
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
                or self._should_end
            ),
            known.changed,
        )
        await host.drain(self._id)
        host.proposals.end_term(self._id, self.term)

    def spread_copies(self) -> None:
        """Start a task that replaces the active epoch once a new one would spread its copies over more regions.

        That happens when a region returns, for example. At most one such task runs.
        """
        if self.phase == "active" and not self._is_spreading:
            self._is_spreading = True
            self._loop.spawn(self._spread_copies(), self)

    async def _spread_copies(self) -> None:
        """Poll until the working nodes allow a better spread over the regions, and then end the term for a new epoch.

        The loop stops if even all members together could not improve the spread.
        """
        host = self._host
        while self._could_spread(set(host.members)):
            # Sleep until the next multiple of the interval, so that all partitions share one wake-up.
            await self._loop.sleep(_SPREAD_NS - self._loop.now % _SPREAD_NS)
            if not self._could_spread(self._working_nodes()):
                continue
            # The probe graylists the nodes that cannot store, so the check after it is more reliable.
            await host.liveness.probe()
            if self._could_spread(self._working_nodes()) and self._can_renew():
                await host.drain(self._id)
                host.proposals.end_term(self._id, self.term)
        self._is_spreading = False

    def _could_spread(self, up: set[int]) -> bool:
        """Tell whether a new epoch on `up` would cover the regions more evenly, or a node has changed its region."""
        regions = self._host.regions
        placement = self._state.epochs[-1].placement
        # Count a copyset's nodes in each region, the largest count first. The more even spread then compares as
        # lower: 1, 1, 1 comes before 2, 1.
        current = region_counts(placement.copysets[0], regions)
        possible = region_counts(self._choose_placement(up).copysets[0], regions)
        return possible < current or placement.has_moved(regions)

    def end_epoch(self, request: EndEpoch) -> None:
        """End the active epoch. During a recovery, only record whether the operator accepts a loss."""
        if self._recovery is not None:
            self._recovery.accepts_loss |= request.accept_loss
        elif self.phase == "active":
            self._host.proposals.end_term(self._id, request.term)

    def _enter(self, phase: Phase) -> None:
        """Begin a phase, and wake the coroutines that wait for the partition."""
        assert not self.is_ready, "a new epoch needs a new term, and so a new sequencer"
        self.phase = phase
        self.began_ns.setdefault(phase, self._loop.now)
        self._known.changed.fire()

    async def _commit(self, trim_below: int = 0) -> None:
        """Checkpoint the partition at `released` through Raft, and wait until that is applied.

        The records below the checkpoint are made durable first. The same proposal trims those below `trim_below`.
        """
        producers, open_transactions = self.producers()
        checkpoint = Checkpoint(self.released, self.totals, producers, open_transactions)
        assert checkpoint.offset >= self._state.checkpoint.offset, "released offsets stay released"
        await self.syncs.reach(checkpoint.offset)
        # Another commit may have proposed a newer checkpoint during that wait.
        checkpoint = max(checkpoint, self._state.checkpoint, key=attrgetter("offset"))
        if trim_below > self._state.start:
            self._state = replace(self._state, start=trim_below)
        assert self._state.start <= checkpoint.offset, "only released records are trimmed"
        assert checkpoint.stable <= checkpoint.offset, "no open transaction begins later"
        self._state = replace(self._state, checkpoint=checkpoint).next_version()
        version = self._state.version
        # Raft refuses proposals during a leadership transfer. If the transfer succeeds, this task is cancelled.
        while not self._host.proposals.propose(self._id, self.term, self._state):
            await self._loop.sleep(10 * MS)
        # `_state` is what we have proposed, and `_known.state` is what Raft has committed.
        await self._loop.until(lambda: self._known.state.version >= version, self._known.changed)

    async def _write_checkpoints(self) -> None:
        """Commit a checkpoint every second while batches are released, or earlier after many batches."""

        def released_batches() -> int:
            """Return how many batches have been released since the committed checkpoint."""
            return self._tail_batches - len(self._window.flights)

        changed = self._known.changed
        while True:
            await self._loop.until(released_batches, changed)
            # All partitions choose the same instants. So their group writes once, and can then rest.
            wait_ns = CHECKPOINT_NS - self._loop.now % CHECKPOINT_NS
            await self._loop.until(
                lambda: released_batches() >= CHECKPOINT_BATCHES, changed, wait_ns
            )
            # Count before the commit, because batches that are released during it may not be in the checkpoint.
            covered = released_batches()
            await self._commit()
            self._repair_target.add_checkpoint(self._known.state.checkpoint.offset, self._loop.now)
            self._tail_batches -= covered
            assert self._tail_batches >= len(self._window.flights), (
                "a checkpoint covers only released batches"
            )

    # ---- the path of a batch --------------------------------------------------------------

    async def append(self, request: Append) -> Reply:
        """Number a batch, replicate it, and answer when it is released. Raises `RefusalError`.

        With `Append.is_early`, answer as soon as the batch has its offset.
        """
        if not self.is_ready:
            raise RefusalError(Problem.NOT_READY, self.problem)
        origin = request.origin
        times = _times_of(request)
        # The marker's transaction is already over, so there is nothing to write.
        if origin.marker and (self.phase == "ended" or self._accepted.is_past(origin)):
            return Done(self.released)
        offset = self._accepted.duplicate(origin, len(times))
        if offset is not None:  # a retry gets the answer of the original, which may be in flight
            flight = next(
                (sent for sent in self._window.flights if sent.head.offset == offset), None
            )
            return Done(offset) if flight is None else await flight.answer
        if self.phase == "ended":
            return Failed(Problem.CLOSED, log=self._known.log)
        # A partition that was split or merged accepts only what its open transactions need in order to finish.
        if self._known.partition.closed and not (origin.marker or self._accepted.is_open(origin)):
            raise RefusalError(
                Problem.NOT_READY, "the partition closes as soon as no transaction is open"
            )
        try:
            self._accepted.check(origin, request.tried_from, is_next=request.is_next)
        except RefusalError as error:
            # The producer says that no earlier batch is on its way, yet one is missing here. Before reporting that,
            # make sure that this node has not been replaced as the sequencer.
            if request.is_next and error.problem is Problem.OUT_OF_ORDER:
                await self.confirm_term()  # a successor may have the missing batch
            raise
        # The producer may demand a particular offset for the batch.
        if request.at not in (None, self.next_offset):
            raise RefusalError(Problem.MISPLACED)
        flight = _Flight(self._number(request, times), Future(), self._meter.clock())
        self._accepted.add(flight.head)
        self._window.push(flight)
        self._tail_batches += 1
        self.next_offset = flight.head.end
        self._loop.spawn(self._replicate(flight, request.payload), self)
        if request.is_early:
            return Numbered(self.term, flight.head.offset, flight.head.end, self.released)
        return await flight.answer

    @property
    def newest_outcome(self) -> Future[Reply]:
        """The future answer for the batch that was just numbered. It is set on release, or when the term ends."""
        return self._window.flights[-1].answer

    async def confirm_term(self, wait_ns: int = 0) -> None:
        """Prove that this node still leads, by committing a checkpoint through Raft.

        Raises `RefusalError` if the commit takes longer than both `wait_ns` and about `_CONFIRM_NS`.
        """
        confirmed: Future[None] = Future()

        async def commit() -> None:
            await self._commit()
            confirmed.set(None)
            self._known.changed.fire()

        self._loop.spawn(commit(), self)  # `depose` cancels it
        timeout = max(wait_ns, _CONFIRM_NS + self._loop.slack_ns)
        if not await self._loop.until(lambda: confirmed.done, self._known.changed, timeout):
            raise RefusalError(Problem.NOT_READY, "the sequencer cannot confirm its term")

    def _number(self, request: Append, times: list[int]) -> Head:
        """Build the head of the next batch, with its offset and its copyset. `times` has the time of each record.

        Raises `RefusalError` if the disk is full, too many batches await their release or a checkpoint, or no
        copyset has a write quorum of live nodes. In the last case, also try to move to a new epoch without the dead
        nodes.
        """
        flights = self._window.flights
        assert self.phase == "active"
        assert self._known.state.open_epoch is not None, "Raft has the epoch before its records"
        assert self.next_offset == (flights[-1].head.end if flights else self.released)
        size = len(request.payload)
        up = self._host.liveness.up()
        if not self._host.has_space(size):
            self._refused_at = self._loop.now
            raise RefusalError(Problem.DISK_FULL)
        if self._window.is_full() or self._tail_batches >= TAIL_BATCHES_MAX:
            raise RefusalError(Problem.BUSY, self._problem)
        placement = self._state.epochs[-1].placement
        copyset = placement.pick(self._id, self.next_offset, up)
        if copyset is None:
            self._refused_at = self._loop.now
            self._avoid_dead_nodes()
            raise RefusalError(Problem.NO_QUORUM, f"{names(set(placement.nodes) - up)} down")
        before = flights[-1].head.totals if flights else self.totals
        return Head(
            partition=self._id,
            epoch=self.term,
            offset=self.next_offset,
            count=len(times),
            copyset=copyset,
            released=self.syncs.durable(self.released),
            totals=_totals_after(before, request, times, self._host.wall_ms()),
            origin=request.origin,
            size=size,
            crc=request.crc,
            codec=request.codec,
        )

    async def _replicate(self, flight: _Flight, payload: Buffer) -> None:
        """Send a batch to its copyset until W nodes have stored it, and then release all batches that are ready.

        Each retry goes only to the live nodes that still lack the batch. If they are too few, try to move to a new
        epoch. A node that misses the batch fetches it later through its own repair.
        """
        request = Store(self._id, self.term, flight.head, payload)
        needed = self._state.epochs[-1].placement.replication.w
        lacking = set(flight.head.copyset)
        # `copies.store` adds the nodes whose confirmation arrives after an attempt has timed out.
        late: set[int] = set()
        for timeout in growing_timeouts():
            nodes = lacking & self._host.liveness.up()
            # A node of the copyset is down and misses this batch, so it must repair before it counts as caught up.
            if nodes != lacking:
                self.note_missed()
            replies = await copies.store(self._loop, nodes, request, needed, timeout, late=late)
            stored = set(only(Done, replies)) | (late & lacking)
            needed = needed - len(stored)
            lacking = lacking - stored
            flight.is_buffered |= Buffered in map(type, replies.values())
            if needed <= 0:
                break
            reasons = "; ".join(f"n{node}: {replies.get(node, 'down')}" for node in sorted(lacking))
            self._problem = f"offset {flight.head.offset} has no write quorum ({reasons})"
            if len(nodes - stored) < needed:
                self._avoid_dead_nodes()
            await self._loop.sleep(timeout // 16)
        flight.has_quorum = True
        self._release()

    def _avoid_dead_nodes(self) -> None:
        """End the term if the working nodes can seal this epoch and write in a new one, which leaves dead nodes out.

        Do nothing in the first half second of an epoch, so that elections do not follow each other without a pause.
        """
        is_young = self._loop.now < self.began_ns["active"] + SECOND // 2
        if not is_young and self._can_renew():
            self._host.proposals.end_term(self._id, self.term)

    def _can_renew(self) -> bool:
        """Tell whether the working nodes can seal this epoch, and can write in the next one."""
        up = self._working_nodes()
        can_seal = self._state.epochs[-1].placement.can_seal(up)
        return can_seal and self._choose_placement(up).can_write(up)

    def _release(self) -> None:
        """Release the oldest batches that have their write quorum, and answer their producers."""
        window = self._window
        while window.flights and window.flights[0].has_quorum:
            flight = window.pop_oldest()
            head = flight.head
            assert head.offset == self.released, "batches are released in order, without holes"
            assert head.epoch == self.term
            self._problem = ""
            self._refused_at = LONG_AGO
            self._advance_released(head)
            if flight.is_buffered:
                self.syncs.note_buffered(head)
            if not head.origin.marker:
                self._meter.acknowledge(Writes(head.count, head.size, flight.arrived_ns))
            flight.answer.set(Done(head.offset))
        assert bool(window.flights) == (window.size > 0)
        self._known.changed.fire()

    def _advance_released(self, head: Head) -> None:
        """Move the released offset, the totals and the producer table past a batch."""
        self.released = head.end
        self.totals = head.totals
        self._producers.add(head)

    # ---- trimming -------------------------------------------------------------------------

    def trim(self, offset: int) -> None:
        """Begin to delete the stable records below an offset. This works in any phase."""
        if self._state.start < offset <= self.stable:
            self._loop.spawn(self._commit(offset), self)

    async def search(self, total: Total, limit: int) -> int:
        """Return the offset of the first batch at which a running total of the partition reaches `limit`.

        `total` names a field of `Totals`, such as the cumulative size or the latest time. The live storage nodes
        search their copies, one epoch after another. If nodes are down, the result may be too low. If the total has
        not reached the limit, the result is `released`.
        """
        offset = self._state.start
        released = self.released
        if getattr(self.totals, total) < limit:
            return released
        for epoch in self._state.epochs:
            request = Search(self._id, epoch.number, offset, epoch.limit(released), total, limit)
            replies = await self._loop.ask_all(self._host.liveness.up(), request, SECOND)
            offset = max([offset, *(done.offset for done in only(Done, replies).values())])
            # The limit is reached within this epoch, so later epochs need no search.
            if offset < request.end:
                break
        return offset


def _totals_after(before: Totals, request: Append, times: list[int], wall_ms: int) -> Totals:
    """Return the partition's totals with one more batch. No time falls, even if the clock steps back."""
    now_ms = max(before.appended_ms, wall_ms)
    # A record with time 0 counts with the time of its append.
    newest_ms = max(*times, 0 if all(times) else now_ms)
    # `dated_ms` is the newest time of any record or marker. `Totals` stores it as its distance from `now_ms`.
    dated_ms = max(before.dated_ms, now_ms if request.origin.marker else newest_ms)
    return Totals(
        size=before.size + len(request.payload),
        appended_ms=now_ms,
        time_ms=max(before.time_ms, newest_ms),
        behind_ms=now_ms - dated_ms,
    )


def _times_of(request: Append) -> list[int]:
    """Validate an append request, and return the time of each of its records. Raises `RefusalError`.

    The whole payload is decoded here, so that no consumer can later fail on a malformed batch.
    """
    if len(request.payload) > PAYLOAD_BYTES_MAX or crc32c(request.payload) != request.crc:
        raise RefusalError(Problem.BAD_REQUEST, "the payload is too large, or damaged")
    origin = request.origin
    if (origin.marker and not origin.transaction) or (origin.transaction and not origin.producer):
        raise RefusalError(
            Problem.BAD_REQUEST, "a marker needs a transaction, and a transaction needs a producer"
        )
    try:
        return list(map(attrgetter("time_ms"), unpack_records(request.payload)))
    # AttributeError means that a record is None, which only compaction may write.
    except (ValueError, AttributeError) as error:
        raise RefusalError(Problem.BAD_REQUEST, str(error)) from None
