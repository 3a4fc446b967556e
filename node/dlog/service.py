"""The distributed log of one node: follows Raft, starts sequencers, and passes requests on.

It runs at the end of each turn of `MultiRaft`, in a process and in the simulator. A cluster without logs pays
nearly nothing: the groups of the partitions and the second `wal.Log` begin with the first log.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, cast

import msgspec

from node.dlog import messages as m
from node.dlog.barrier import ReadBarrier
from node.dlog.catalog import CATALOG_KEY, Catalog
from node.dlog.cleaner import Cleaner
from node.dlog.copysets import NO_REGIONS, Regions
from node.dlog.ends import follow, locate
from node.dlog.epochs import PartitionState, pack_state, unpack_state
from node.dlog.groups import GroupWatch
from node.dlog.handover import Handovers
from node.dlog.host import Known
from node.dlog.lag import RecordLag
from node.dlog.loop import Loop, Signal
from node.dlog.records import Nodes
from node.dlog.refusals import Problem, RefusalError
from node.dlog.repair import Repair
from node.dlog.sequencer import Sequencer
from node.dlog.status import EPOCHS_MAX, ROWS_MAX, DlogSnapshot, NodeSet, PartitionSnapshot
from node.dlog.storage import Storage
from node.dlog.watchdog import Watchdog
from node.formats import NewerFormatError
from node.hardware.machines import Hardware, hardware_allowance_ns
from node.kv import commands
from node.kv.machine import KeyValueMachine
from node.kv.model import TO_THE_END, Item
from node.limits import MIB
from node.ports import LogStore, ReplySink, Transport
from node.raft.cause import Reason
from node.raft.types import FOREVER, Buffer, GroupId, NodeId, Role, Term
from node.runtime.group import GroupRuntime
from node.runtime.multiraft import MultiRaft
from node.wire.client import RequestError
from node.wire.messages import Parcel
from wal.common.quantities import MS, SECOND

TASKS_MAX: Final = 1 << 15
"""With so many coroutines of 2 KB each, the node refuses requests."""
_PARCEL_PARTS_MAX: Final = 2_048
_PARCEL_BYTES: Final = MIB
_PROPOSED_BYTES: Final = MIB // 4
"""Proposals are written at this size. A checkpoint has at most 80 KB, and usually a few hundred bytes."""
_READS_PER_TURN: Final = 4
_CHECK_NS: Final = 20 * MS
"""While group 0 applies entries, the node looks at the catalog so often."""
_FIRST_GROUP: Final = GroupId(0)


class DlogPorts(msgspec.Struct, frozen=True):
    """What the distributed log needs in addition to the interfaces of Raft."""

    storage: Callable[[], Storage | None]
    """Returns the storage, and creates it if there is none. None: the disk is too full for that."""
    wall_ms: Callable[[], int]
    incarnation: int
    """The number of this process (`node.transport.incarnations`). Calls are numbered from it."""
    has_records: bool = False
    """Whether the process has found records at its start."""


class Dlog:
    """Implements `node.runtime.multiraft.Service` and `node.dlog.host.Host`. Main thread."""

    def __init__(
        self,
        raft: MultiRaft,
        groups: range,
        ports: DlogPorts,
        shared: tuple[Transport, ReplySink, LogStore],
    ) -> None:
        """`groups` are the Raft groups of the partitions."""
        self.node: int = raft.detector.node
        self.loop = Loop(
            self._send, ports.incarnation + 1, lambda node: raft.is_crossing(node, (Parcel, 0))
        )
        self.members: Nodes = ()
        self.leaving: Nodes = ()
        self.regions: Regions = NO_REGIONS
        self.round_trip_ns = self.window_bytes = 0
        self._hardware = Hardware()
        self.partitions: dict[int, Known] = {}
        self.sequencers: dict[int, Sequencer] = {}
        self.storage: Storage | None = None
        self._raft, self._groups, self._ports = raft, groups, ports
        self._transport, self._replies, self._disk = shared
        self._disk.always_sync(groups)
        self._root = raft.groups[_FIRST_GROUP]
        self._barrier = ReadBarrier(self.loop, self._root)
        self._removed: set[int] = set()
        self._repair: Repair | None = None
        self._cleaner = Cleaner(self)
        self._handovers = Handovers(self.loop)
        self._watchdog = Watchdog(self, raft, self.sequencers, self._group_of)
        self._news = Signal()
        self._outbox: dict[int, list[Buffer]] = {}
        self._proposals: dict[GroupRuntime, list[commands.Operation]] = {}
        """The states of partitions that the sequencers have proposed in this turn."""
        self._proposed_bytes = 0
        self._outbox_bytes = self._catalog_revision = self._readers = 0
        self._has_begun = self._has_catalog = self._is_watched = False
        self._root_applied, self._check_at = -1, -FOREVER
        self._followed: dict[GroupId, tuple[int, int]] = {}
        """For each group with partitions: its applied index, and the term in which we lead (or 0)."""
        self._revisions: dict[int, int] = {}
        self._up: set[int] = set()
        self._disconnected: set[int] = set()
        self._lag = RecordLag()
        self._consumers = GroupWatch()
        self._node_sets: tuple[NodeSet, ...] | None = None
        """For the status. None after a change of the catalog or of an epoch."""
        self._node_set_regions: tuple[tuple[str, ...], ...] = ()

    # ---- the turn -------------------------------------------------------------------------

    @property
    def next_deadline(self) -> int:
        """See `Service`."""
        check_at = FOREVER if self._root_applied == self._root.applied else self._check_at
        return min(check_at, self.loop.next_deadline) if self.loop.tasks else check_at

    def turn(self, now: int) -> None:
        """See `Service`."""
        self.loop.now = now
        is_due = now >= self._check_at or (self.loop.tasks and self._barrier.is_awaited)
        if is_due and self._root_applied != self._root.applied:
            self._check_at = now + _CHECK_NS
            self._follow_root()
        if not self._is_watched and len(self._raft.groups) > self._groups.start:
            self._is_watched = True
            self.loop.spawn(self._watchdog.run())
        if not self.loop.tasks:
            return
        self._up = set()
        self._barrier.turn(self._root_applied)
        for number, followed in self._followed.items():
            group = self._raft.groups[number]
            seen = group.applied, _term_led(group)
            if seen != followed and not (seen[1] and group.is_loading):
                self._followed[number] = seen
                self._follow(group, seen[1])
        if self.storage is not None:
            self.storage.turn(now)
            if now >= self._lag.check_at:
                self._lag.check(self._root.policy, self.storage, self.partitions, now)
        self.loop.run(now)
        if self._proposals:
            self._write_proposals()
        self._flush()

    def peer_lost(self, peer: NodeId) -> None:
        """See `Service`."""
        self._disconnected.add(peer)
        self._up = set()
        self.loop.lost(peer)
        for sequencer in self.sequencers.values():
            sequencer.note_missed()

    def note_leaving(self, nodes: Nodes) -> None:
        """See `Service`. They may have the copies of nodes that have left before."""
        if not set(nodes) <= set(self.leaving):
            self.leaving = nodes
            self._begin_repair()

    def use_regions(self, hardware: Hardware) -> None:
        """Spread new epochs over these regions, add the copies that stored records lack, and lengthen the timeouts."""
        before, self._hardware = self.regions, hardware
        self.regions = hardware.regions_of(self.members)
        self.round_trip_ns = max(hardware.round_trips.values(), default=0)
        self.loop.allowance_ns = self._allowance_ns if hardware else None
        if self.regions != before:
            self._begin_repair()
            for sequencer in self.sequencers.values():
                sequencer.spread_copies()

    def _allowance_ns(self, size: int) -> int:
        return hardware_allowance_ns(self._hardware, len(self.members), size)

    def _follow_root(self) -> None:
        """Take the members and the catalog from group 0. They may be old: see `node.dlog.barrier`."""
        if self._root.is_loading:
            return
        self._root_applied = self._root.applied
        members = tuple(sorted(self._root.core.membership.voters))
        if members != self.members:
            self.members, self.regions = members, self._hardware.regions_of(members)
            self._begin_repair()
            self._tell_all()
        item = self._catalog_item()
        revision = item.mod_revision if item else 0
        if not self._has_begun and (item or self._ports.has_records):
            self._has_begun = True
            self.loop.spawn(self._keep_house())
        if revision == self._catalog_revision:
            return
        self._catalog_revision, catalog, self._has_catalog = revision, Catalog(), False
        if item is not None:
            # Any client can write this key; `Admin` reports what is wrong with it.
            with contextlib.suppress(ValueError, NewerFormatError):
                catalog, self._has_catalog = Catalog.decode(bytes(item.value)), True
        self._take_catalog(catalog)

    def _catalog_item(self) -> Item | None:
        return cast("KeyValueMachine", self._root.machine).state.get(CATALOG_KEY)

    def _take_catalog(self, catalog: Catalog) -> None:
        """Run exactly the partitions of a catalog. Delete only the records that it names as removed."""
        self._node_sets, has_other_nodes = None, False
        for log in catalog.logs:
            for number, partition in enumerate(log.partitions):
                known = self.partitions.setdefault(partition.id, Known(log, number))
                has_other_nodes |= known.log.nodes != log.nodes
                known.log, known.number = log, number
                self._raft.table.start(self._group_of(partition.id))
                self._followed[self._group_of(partition.id)] = (-1, 0)
        for removed in set(catalog.removed) - self._removed:
            self._removed.add(removed)
            if self.storage is not None:
                self.storage.follow(removed, None)
        if self.storage is not None and catalog.removed and not self.storage.live_bytes:
            # At once, because a shared cluster deletes the catalog next. A restart must not find the records.
            self.loop.spawn(self.storage.collect())
        listed = {each.id for log in catalog.logs for each in log.partitions} - self._removed
        for gone in sorted(self.partitions.keys() - listed):
            if gone in self.sequencers and gone not in self._removed:
                # If it returns, it needs a new epoch.
                self.end_term(gone, self.sequencers[gone].term)
            self._depose(gone)
            del self.partitions[gone]
            self._revisions.pop(gone, None)
        if has_other_nodes and self.regions:  # stored records may now reach a further region
            self._begin_repair()
        self._tell_all()

    def _follow(self, group: GroupRuntime, term: int) -> None:
        """Take the states of a group's partitions. Run their sequencers if we lead it, in `term`."""
        number = group.core.config.group
        rows = cast("KeyValueMachine", group.machine).state.scan(b"\0", TO_THE_END)
        for _, item in () if group.is_loading else rows:
            partition = int(item.key)
            if partition in self.partitions and self._revisions.get(partition) != item.mod_revision:
                self._revisions[partition] = item.mod_revision
                self._take_state(self.partitions[partition], unpack_state(partition, item.value))
        for partition in [each for each in self.partitions if self._group_of(each) == number]:
            if partition in self.sequencers and self.sequencers[partition].term != term:
                self._depose(partition)
            if term and partition not in self.sequencers:
                self.sequencers[partition] = Sequencer(
                    self, self.partitions[partition], term, meter=self._raft.meter
                )
        self._news.fire()

    def _take_state(self, known: Known, state: PartitionState) -> None:
        if (state.epochs, state.start) != (known.state.epochs, known.state.start):
            self._node_sets = None
        has_ended, known.state = state.ended and not known.state.ended, state
        if self.storage is not None:
            self.storage.follow(known.partition.id, state)
        known.changed.fire()
        if has_ended:
            self._tell_all()

    def _tell_all(self) -> None:
        for known in self.partitions.values():
            known.changed.fire()

    def _depose(self, partition: int) -> None:
        if partition in self.sequencers:
            self.sequencers.pop(partition).depose()
            self.partitions[partition].changed.fire()

    def _group_of(self, partition: int) -> GroupId:
        return GroupId(self._groups[partition % len(self._groups)])

    def _opened(self) -> Storage:
        """Return the storage. Raises `RefusalError` if it cannot be created."""
        if self.storage is None:
            self.storage = self._ports.storage()
            if self.storage is None:
                raise RefusalError(Problem.DISK_FULL)
            for partition, known in self.partitions.items():
                self.storage.follow(partition, known.state)
            for partition in self._removed:
                self.storage.follow(partition, None)
            self._begin_repair()
        return self.storage

    async def _keep_house(self) -> None:
        while True:
            with contextlib.suppress(RefusalError):
                await self._cleaner.run(self._opened())
            await self.loop.sleep(SECOND)

    def _begin_repair(self) -> None:
        if self._repair is not None:
            self.loop.cancel(self._repair)
        if self.storage is not None:
            self._repair = Repair(self, self.storage)
            self.loop.spawn(self._repair.run(self._news), self._repair)

    # ---- `Host` ---------------------------------------------------------------------------

    async def confirm(self) -> None:
        """See `Host`."""
        await self._barrier.confirm()

    def up(self) -> set[int]:
        """See `Host`."""
        if not self._up:
            self._up = {self.node, *self._raft.detector.alive(self.loop.now)}
            self._disconnected -= self._up
        return self._up

    def storing(self, partition: int) -> set[int]:
        """See `Host`."""
        return self._watchdog.storing(partition)

    def graylist(self) -> set[int]:
        """See `Host`."""
        return self._watchdog.graylist()

    async def probe(self) -> set[int]:
        """See `Host`."""
        return await self._watchdog.probe()

    def disconnected(self) -> set[int]:
        """See `Host`."""
        return self._disconnected - self.up()

    def pause_ns(self, usual_ns: int) -> int:
        """See `Host`."""
        return self._raft.detector.pause_ns(usual_ns, self.loop.now)

    def wall_ms(self) -> int:
        """See `Host`."""
        return self._ports.wall_ms()

    def has_space(self, size: int) -> bool:
        """See `Host`."""
        is_full = self._disk.disk_full or (self.storage is not None and self.storage.log.disk_full)
        return not is_full and size <= self._disk.write_bytes_max

    def propose(self, partition: int, term: int, state: PartitionState) -> bool:
        """See `Host`."""
        group = self._raft.groups[self._group_of(partition)]
        self.loop.sleep(0)  # asks for a turn, in which Raft sends it
        if _term_led(group) != term or group.core.hands_over:
            return False
        packed = pack_state(state)
        self._proposals.setdefault(group, []).append(commands.put(b"%d" % partition, packed))
        self._proposed_bytes += len(packed)
        if self._proposed_bytes >= _PROPOSED_BYTES:
            self._write_proposals()
        return True

    def _write_proposals(self) -> None:
        """Give each group one batch. Call it before anything can end a term or begin a transfer."""
        for group, puts in self._proposals.items():
            is_written = group.write_own(puts, self.loop.now)
            assert is_written, "no transfer has begun since `propose`"
        self._proposals, self._proposed_bytes = {}, 0

    async def drain(self, partition: int) -> None:
        """See `Host`."""
        await self._handovers.drain(self._raft.groups[self._group_of(partition)])

    def hand_over(self, group: int, node: int) -> None:
        """See `Host`."""
        self._write_proposals()
        self._raft.groups[GroupId(group)].transfer(NodeId(node), Reason.UNFIT, self.loop.now)
        self.loop.sleep(0)

    def end_term(self, partition: int, term: int) -> None:
        """See `Host`."""
        group = self._raft.groups[self._group_of(partition)]
        if term and _term_led(group) == term:
            self._write_proposals()
            group.campaign_again(self.loop.now)
            self.loop.sleep(0)

    # ---- messages -------------------------------------------------------------------------

    def _send(self, node: int, number: int, message: m.Request | m.Reply) -> None:
        if node == self.node:
            self._take(node, number, message)
            return
        parts = self._outbox.setdefault(node, [])
        parts += m.encode(number, message)
        self._outbox_bytes += len(parts[-2]) + len(parts[-1])
        if self._outbox_bytes >= _PARCEL_BYTES or len(parts) >= _PARCEL_PARTS_MAX:
            self._flush()

    def _flush(self) -> None:
        for node, parts in self._outbox.items():
            parcel = Parcel(_FIRST_GROUP, NodeId(self.node), NodeId(node), Term(0), tuple(parts))
            self._transport.send([parcel])
        self._outbox, self._outbox_bytes = {}, 0

    def receive(self, parcel: Parcel) -> None:
        """See `Service`. A damaged message is dropped, and its sender tries again."""
        for first, payload in zip(parcel.parts[::2], parcel.parts[1::2], strict=True):
            try:
                number, message = m.decode(first, payload)
            except ValueError:
                self._raft.count_dropped()
                continue
            if not isinstance(message, m.Store) or message.head.matches(payload):
                self._take(parcel.sender, number, message)

    def _take(self, node: int, number: int, message: m.Request | m.Reply) -> None:
        if isinstance(message, m.Reply):
            self.loop.receive(node, number, message)
        elif len(self.loop) < 2 * TASKS_MAX:
            self.loop.spawn(self._serve(message, partial(self._send, node, number)))

    def request(self, client: bytes, parts: Sequence[Buffer]) -> None:
        """See `Service`."""
        try:
            number, request = m.decode(*parts)
        except ValueError as error:
            raise RequestError(str(error)) from None
        if not isinstance(request, m.ClientRequest):
            raise RequestError("only nodes may send this message")
        self._raft.is_in_use |= not isinstance(request, m.Follow)  # that only waits for news

        def respond(reply: m.Reply) -> None:
            self._replies.send_replies([(client, m.encode(number, reply))])

        if len(self.loop) < TASKS_MAX:
            self.loop.spawn(self._serve(request, respond))
        else:
            respond(m.Failed(Problem.BUSY))

    async def _serve(self, request: m.Request, respond: Callable[[m.Reply], None]) -> None:
        try:
            if isinstance(request, m.CountUnlisted):
                if self._unlisted():
                    await self.confirm()
                respond(m.Done(len(self._unlisted())))
            elif isinstance(request, m.Probe):
                respond(await self._opened().probe(self._groups.start, request.size))
            elif isinstance(request, m.Canvass):
                respond(await self._watchdog.reach(request))
            elif request.partition in self._removed:
                raise RefusalError(Problem.REMOVED)
            elif isinstance(request, m.Store | m.Seal | m.Span | m.Read):
                respond(await self._ask_storage(request))
            elif isinstance(request, m.Compact):
                respond(await self._compact(request))
            elif isinstance(request, m.Locate):
                respond(await locate(self, self.sequencers, request))
            elif isinstance(request, m.Follow):
                respond(await follow(self, self.sequencers, request))
            else:
                respond(await self._ask_sequencer(request))
        except RefusalError as error:
            group = self._raft.groups.get(self._group_of(request.partition))
            respond(m.Failed(error.problem, error.detail, group.core.leader if group else 0))

    async def _ask_storage(self, request: m.Request) -> m.Reply:
        storage, group = self._opened(), self._group_of(request.partition)
        if isinstance(request, m.Store):
            return await storage.store(group, request)
        if isinstance(request, m.Seal):
            return await storage.seal(group, request)
        if isinstance(request, m.Describe):
            found = storage.describe(request)
            if isinstance(request, m.Sync):
                await storage.sync(found.heads)
            return found
        if isinstance(request, m.Search):
            return m.Done(storage.search(request))
        assert isinstance(request, m.Read)
        await self._wait_for_turn_to_read()
        return storage.read(request)

    async def _compact(self, request: m.Compact) -> m.Done:
        known, repair = self.partitions.get(request.partition), self._repair
        if known is None or repair is None or not known.log.compact:
            raise RefusalError(Problem.NOT_READY, "the node does not know this compacted partition")
        if known.state.checkpoint.offset - repair.behind(known) < request.offset:
            raise RefusalError(Problem.NOT_READY, "the node has not checked all its copies yet")
        if not await self._cleaner.compact(request.partition):
            is_full = self._opened().log.disk_full
            raise RefusalError(Problem.DISK_FULL if is_full else Problem.NOT_READY)
        return m.Done()

    async def _wait_for_turn_to_read(self) -> None:
        """Let only a few reads into one turn, because each may take 2 ms."""
        self._readers += 1
        for _ in range(self._readers // _READS_PER_TURN + 1):
            await self.loop.sleep(0)
        self._readers -= 1

    async def _ask_sequencer(self, request: m.Request) -> m.Reply:
        sequencer = self.sequencers.get(request.partition)
        if isinstance(request, m.Append) and request.partition in self.partitions:
            group = self._raft.groups[self._group_of(request.partition)]
            reply = await self._handovers.append(group, sequencer, request)
            is_done = isinstance(reply, m.Done)
            if is_done and sequencer and not sequencer.syncs.has(sequencer.released):
                # A decision in group 0 relies on the records, and the end of it on the markers. And a
                # recovery drops a durable batch if an unsynced one before it is lost.
                is_buffered = self.storage and self.storage.log.policy.commit == "buffered"
                if request.origin.transaction or not is_buffered:
                    await sequencer.syncs.require(sequencer.released, Problem.DEPOSED)
            return reply
        if sequencer is None:
            raise RefusalError(Problem.NOT_SEQUENCER)
        known = self.partitions[request.partition]
        if isinstance(request, m.FindTime):
            found = await sequencer.search("time_ms", request.time_ms)
            if request.with_markers:
                found = min(found, await sequencer.search("dated_ms", request.time_ms))
            await sequencer.syncs.require(found)
            return m.Done(found)
        if isinstance(request, m.ListProducers):
            if not sequencer.knows_end:
                raise RefusalError(Problem.NOT_READY, sequencer.problem)
            return m.ProducerList(*sequencer.producers())
        if isinstance(request, m.EndEpoch):
            if request.accept_loss:
                await self.confirm()  # a node that has just joined must not count as removed
            if request.drain:
                await self.drain(request.partition)
            sequencer.end_epoch(request)
            return m.Done()
        if isinstance(request, m.Trim):
            offset = request.offset
            if offset > sequencer.released:
                problem = Problem.BAD_REQUEST if sequencer.is_ready else Problem.NOT_READY
                raise RefusalError(problem, f"the partition ends at offset {sequencer.released}")
            if offset > sequencer.stable and not sequencer.knows_end:
                raise RefusalError(Problem.NOT_READY, sequencer.problem)
            offset = min(offset, sequencer.stable)
            sequencer.trim(offset)
            if not await self.loop.until(
                lambda: known.state.start >= offset, known.changed, SECOND + self.loop.slack_ns
            ):
                raise RefusalError(Problem.DEPOSED)
            return m.Done(known.state.start)
        cause = self._raft.groups[self._group_of(request.partition)].core.cause
        began = {"electing": cause.at} | sequencer.began_ns
        return m.PartitionReport(self._row(known), known.state.epochs, self.members, began)

    # ---- status ---------------------------------------------------------------------------

    def snapshot(self) -> DlogSnapshot | None:
        """Return the status; None if the cluster has never had a log."""
        storage, repair, everything = self.storage, self._repair, self.partitions.values()
        if storage is None or repair is None:
            has_logs = self._has_begun or (not self._root.is_loading and self._catalog_item())
            return DlogSnapshot(total=len(everything)) if has_logs else None
        shown = (
            known
            for partition, known in self.partitions.items()
            if self._raft.groups[self._group_of(partition)].core.leader in (0, self.node)
        )
        if self._node_sets is None:
            sets = {
                (x._replace(log=""), regions): x
                for known in everything
                for x, regions in known.placed_sets()
            }
            self._node_set_regions = tuple(regions for _, regions in sets)
            self._node_sets = tuple(sets.values())
        stats = storage.log.stats()
        blocked = [n for n, x in self.sequencers.items() if x.phase == "sealing" and x.problem]
        needed = {node for known in everything for node in repair.silent(known)}
        for partition in blocked:
            needed.update(self.partitions[partition].state.epochs[-1].placement.nodes)
        moving = {x.partition.id for x in everything if repair.needs_former_members(x)}
        moving.update(n for n, x in self.sequencers.items() if set(x.nodes) - set(self.members))
        tells_groups = self._root.core.leader in (0, self.node) and not self._root.is_loading
        if tells_groups:
            self._consumers.check(cast("KeyValueMachine", self._root.machine).state, self.loop.now)
        return DlogSnapshot(
            partitions=tuple(map(self._row, sorted(shown, key=self._is_working)[:ROWS_MAX])),
            total=len(everything),
            copysets=tuple((+storage.copysets).most_common(ROWS_MAX)),
            stored_bytes=storage.live_bytes,
            written_bytes=stats.bytes_written,
            written_records=storage.written_records,
            fsyncs=stats.syncs,
            fsync_p50_ns=stats.sync_p50_ns,
            fsync_p99_ns=stats.sync_p99_ns,
            sync_latency_us=stats.sync_latency_us,
            repaired=repair.repaired,
            behind=sum(map(repair.behind, everything)),
            missing=sum(map(repair.missing, everything)),
            members=self.members if repair.has_begun and self._is_current() else (),
            leaving=self.leaving,
            moving=tuple(sorted(moving)),
            repairing=sum(map(repair.may_lack_copies, everything)),
            lacks_catalog=repair.has_begun and not self._has_catalog and storage.live_bytes > 0,
            unlisted=tuple(sorted(self._unlisted())) if repair.has_begun else (),
            checked=tuple((n, repair.checked(x)) for n, x in self.partitions.items()),
            due=tuple((n, x.repair_due()) for n, x in self.sequencers.items()),
            retention_needs=tuple(
                sorted({node for x in self.sequencers.values() for node in x.retention.needed})
            ),
            held=tuple(n for n, x in self.sequencers.items() if x.retention.is_held),
            blocked=tuple(blocked),
            needed=tuple(sorted(needed)),
            node_sets=self._node_sets,
            node_set_regions=self._node_set_regions,
            groups=self._consumers.groups if tells_groups else (),
            has_more_groups=tells_groups and self._consumers.has_more,
        )

    def _unlisted(self) -> set[int]:
        """Return the stored partitions that the catalog does not know. The catalog may be old."""
        if self.storage is None:
            return set()
        return self.storage.partitions() - self.partitions.keys()

    def _is_working(self, known: Known) -> bool:
        """The status lists the other partitions first, so that its limit never hides a stopped one."""
        sequencer = self.sequencers.get(known.partition.id)
        return sequencer is not None and sequencer.is_ready and not sequencer.problem

    def _is_current(self) -> bool:
        """Tell whether the groups of the partitions have the same members as group 0, and are applied."""
        groups = (self._raft.groups[number] for number in self._followed)
        return all(
            tuple(sorted(group.core.membership.voters)) == self.members
            and group.core.log.term_at(group.applied) == group.core.term
            and not group.has_backlog
            for group in groups
        )

    def _row(self, known: Known) -> PartitionSnapshot:
        partition, state, how = known.partition.id, known.state, known.log.replication
        group = self._raft.groups[self._group_of(partition)]
        core = group.core
        row = PartitionSnapshot(
            partition,
            known.log.name,
            known.number,
            "electing",
            core.term,
            start=state.start,
            released=state.checkpoint.offset,
            epochs=tuple((epoch.number, epoch.start) for epoch in state.epochs[-EPOCHS_MAX:]),
            nodes=state.epochs[-1].placement.nodes if state.epochs else (),
            quorums=(how.n, how.w, how.r),
            copysets=how.copysets,
            scatter=how.scatter,
            replicas=known.log.replicas(
                known.number, self.members, group.policy.config.preferred, regions=self.regions
            ),
            regions=state.epochs[-1].placement.regions if state.epochs else (),
        )
        if (sequencer := self.sequencers.get(partition)) is None:
            return row
        return replace(
            row,
            phase=sequencer.phase,
            term=sequencer.term,
            sequencer=self.node,
            problem=sequencer.problem,
            released=sequencer.released,
            lag=sequencer.next_offset - sequencer.released,
            unstable=sequencer.released - sequencer.stable,
        )


def _term_led(group: GroupRuntime) -> int:
    """Return the term in which we lead a group and have applied all entries of earlier terms; else 0."""
    core = group.core
    return (
        core.term
        if core.role is Role.LEADER and core.log.term_at(group.applied) == core.term
        else 0
    )
