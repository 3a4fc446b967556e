"""The distributed log of one node: follows Raft, starts sequencers, and passes requests on.

It runs at the end of each turn of `MultiRaft`, in a process and in the simulator. A cluster without logs pays
nearly nothing: the groups of the partitions and the second `wal.Log` begin with the first log.

`Dlog` connects these parts, and runs them in each turn:

    CatalogWatch      reads the catalog from group 0
    PartitionTable    follows the groups of the partitions, and starts and stops their sequencers
    StorageNode       stores, repairs and compacts this node's copies
    RequestServer     answers requests
    Proposals         writes the states of the partitions to Raft
    Liveness          knows which nodes can store; the `Watchdog` frees stuck partitions
    Outbox            sends the messages of the turn
    StatusReporter    builds the status
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec

from node.dlog import messages as m
from node.dlog.barrier import ReadBarrier
from node.dlog.catalog_watch import CatalogWatch
from node.dlog.copysets import NO_REGIONS, Regions
from node.dlog.handover import Handovers
from node.dlog.host import Known
from node.dlog.liveness import Liveness
from node.dlog.loop import Loop
from node.dlog.outbox import Outbox
from node.dlog.partition_groups import PartitionGroups
from node.dlog.partition_table import PartitionTable
from node.dlog.proposals import Proposals
from node.dlog.records import Nodes
from node.dlog.refusals import Problem
from node.dlog.reporter import StatusReporter
from node.dlog.sequencer import Sequencer
from node.dlog.server import RequestServer
from node.dlog.status import DlogSnapshot
from node.dlog.storage import Storage
from node.dlog.storage_node import StorageNode
from node.dlog.watchdog import Watchdog
from node.hardware.machines import Hardware, hardware_allowance_ns
from node.ports import LogStore, ReplySink, Transport
from node.raft.types import FOREVER, Buffer, GroupId, NodeId
from node.runtime.multiraft import MultiRaft
from node.wire.client import RequestError
from node.wire.messages import Parcel
from wal.common.quantities import MS

TASKS_MAX: Final = 1 << 15
"""With this many coroutines of 2 KB each, the node refuses clients. Peers get twice as many."""
_CATALOG_POLL_NS: Final = 20 * MS
"""While group 0 applies entries, the node polls the catalog at this interval."""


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
        """`groups` are the Raft groups of the partitions. `shared` are the ports that Raft uses too."""
        transport, replies, disk = shared
        # These groups store the epochs, which must survive a power cut even while syncs are off.
        disk.always_sync(groups)
        root = raft.groups[GroupId(0)]
        self._raft = raft
        self._ports = ports
        self._replies = replies
        self._hardware = Hardware()
        self._groups = PartitionGroups(raft, groups)

        self.node: int = raft.detector.node
        # Request numbers begin above `incarnation`, so that a late reply to an earlier process matches no request. A
        # request does not time out while a parcel is still crossing a slow link to or from its node. `(Parcel, 0)`
        # selects those messages by their type and Raft group, which is 0 for every parcel.
        self.loop = Loop(
            self._send, ports.incarnation + 1, lambda node: raft.is_crossing(node, (Parcel, 0))
        )
        self.members: Nodes = ()
        self.leaving: Nodes = ()
        self.regions: Regions = NO_REGIONS
        self.round_trip_ns = 0
        self.window_bytes = 0
        self.partitions: dict[int, Known] = {}
        self.liveness = Liveness(self.loop, raft.detector, self._groups)
        self.proposals = Proposals(self.loop, self._groups)

        self._outbox = Outbox(self.node, transport)
        self._catalog = CatalogWatch(root)
        self._barrier = ReadBarrier(self.loop, root)
        self._handovers = Handovers(self.loop)
        self._storage_node = StorageNode(self, ports.storage, disk)
        self._table = PartitionTable(self, raft, self._groups, self._storage_node)
        self._watchdog = Watchdog(self, raft, self.sequencers, self._groups)
        self._server = RequestServer(
            self, self._table, self._storage_node, self._watchdog, self._handovers
        )
        self._reporter = StatusReporter(self, self._table, self._storage_node, self._catalog)

    @property
    def sequencers(self) -> dict[int, Sequencer]:
        """The sequencers that this node runs, by partition."""
        return self._table.sequencers

    def snapshot(self) -> DlogSnapshot | None:
        """Return the status; None if the cluster has never had a log."""
        return self._reporter.snapshot()

    # ---- the turn -------------------------------------------------------------------------

    @property
    def next_deadline(self) -> int:
        """When the next turn is due: to poll the catalog, or to continue a coroutine."""
        catalog = self._catalog
        # The catalog needs a poll only if group 0 has applied entries since the last one.
        poll_at = FOREVER if catalog.applied == catalog.root.applier.index else catalog.poll_at
        return min(poll_at, self.loop.next_deadline) if self.loop.tasks else poll_at

    def turn(self, now: int) -> None:
        """Run one step of the distributed log, after Raft's own step.

        Read the catalog if group 0 has advanced, update the partitions from their groups, run the coroutines that
        are ready, and send what they have proposed and queued.
        """
        self.loop.now = now
        catalog = self._catalog
        # The catalog is read at intervals, but at once if a coroutine waits for it to become current.
        is_poll_due = now >= catalog.poll_at or (self.loop.tasks and self._barrier.is_awaited)
        if is_poll_due and catalog.applied != catalog.root.applier.index:
            catalog.poll_at = now + _CATALOG_POLL_NS
            self._follow_root()
        if not self._watchdog.is_started and len(self._raft.groups) > self._groups.numbers.start:
            self._watchdog.start()  # the first group of a partition has started
        if not self.loop.tasks:
            return  # the cluster has no logs
        self.liveness.begin_turn()
        self._barrier.turn(catalog.applied)
        self._table.follow_groups()
        self._storage_node.turn(catalog.root.policy, now)
        self.loop.run(now)
        self.proposals.flush()
        self._outbox.flush()

    def _follow_root(self) -> None:
        """Read the members and the catalog from this node's copy of group 0 (the root group), and apply any change.

        New members restart the repair, and the storage starts once there is a catalog or there are stored records.
        The copy may be stale: see `node.dlog.barrier`.
        """
        root = self._catalog.root
        if root.is_loading:
            return
        self._catalog.applied = root.applied
        members = tuple(sorted(root.core.membership.voters))
        if members != self.members:
            self.members = members
            self.regions = self._hardware.regions_of(members)
            self._storage_node.restart_repair()
            self._table.notify_all()
        item = self._catalog.item()
        if not self._storage_node.is_started and (item or self._ports.has_records):
            self._storage_node.start()
        catalog = self._catalog.decode_if_changed(item)
        if catalog is not None:
            self._table.apply_catalog(catalog)

    def peer_lost(self, peer: NodeId) -> None:
        """Stop waiting for a peer whose connection has broken. It may have missed batches."""
        self.liveness.peer_lost(peer)
        self.loop.lost(peer)
        for sequencer in self.sequencers.values():
            sequencer.note_missed()

    def note_leaving(self, nodes: Nodes) -> None:
        """Record which nodes are leaving the cluster, and restart the repair if one of them is new.

        The repair also asks these nodes for missing batches, because they may hold copies that they took over from
        nodes that left earlier.
        """
        if not set(nodes) <= set(self.leaving):
            self.leaving = nodes
            self._storage_node.restart_repair()

    def use_regions(self, hardware: Hardware) -> None:
        """Adopt new emulated hardware: the regions of the nodes, and the extra time that replies may take.

        If the regions have changed, restart the repair so that stored records get copies in further regions, and
        let each sequencer check whether a new epoch would spread its copies better.
        """
        regions_before = self.regions
        self._hardware = hardware
        self.regions = hardware.regions_of(self.members)
        self.round_trip_ns = max(hardware.round_trips.values(), default=0)
        self.loop.allowance_ns = self._allowance_ns if hardware else None
        if self.regions != regions_before:
            self._storage_node.restart_repair()
            for sequencer in self.sequencers.values():
                sequencer.spread_copies()

    def _allowance_ns(self, size: int) -> int:
        """Return how much longer a reply may take on the emulated hardware, with `size` bytes in flight."""
        return hardware_allowance_ns(self._hardware, len(self.members), size)

    # ---- `Host` ---------------------------------------------------------------------------

    async def confirm(self) -> None:
        """Wait until the catalog and `members` are at least as new as this call."""
        await self._barrier.confirm()

    async def drain(self, partition: int) -> None:
        """Wait briefly until the partition's group has no batch in flight."""
        await self._handovers.drain(self._groups.of(partition))

    def wall_ms(self) -> int:
        """Return the Unix time."""
        return self._ports.wall_ms()

    def has_space(self, size: int) -> bool:
        """Tell whether the disk has space for a new batch of this size."""
        return self._storage_node.has_space(size)

    # ---- messages -------------------------------------------------------------------------

    def _send(self, node: int, number: int, message: m.Request | m.Reply) -> None:
        """Queue a message for a peer, or deliver it at once if it is for this node."""
        if node == self.node:
            self._deliver(node, number, message)
        else:
            self._outbox.add(node, number, message)

    def receive(self, parcel: Parcel) -> None:
        """Deliver the messages in a peer's parcel. A damaged message is dropped, and its sender tries again."""
        # The parts alternate: each message is a header followed by its payload.
        for header, payload in zip(parcel.parts[::2], parcel.parts[1::2], strict=True):
            try:
                number, message = m.decode(header, payload)
            except ValueError:
                self._raft.count_dropped()
                continue
            is_damaged = isinstance(message, m.Store) and not message.head.matches(payload)
            if not is_damaged:
                self._deliver(parcel.sender, number, message)

    def _deliver(self, sender: int, number: int, message: m.Request | m.Reply) -> None:
        """Pass a reply to its waiting coroutine, or serve a request. An overloaded node drops the request."""
        if isinstance(message, m.Reply):
            self.loop.receive(sender, number, message)
        # Peers get twice the limit of clients, so that a flood of clients cannot shut out replication.
        elif len(self.loop) < 2 * TASKS_MAX:
            self.loop.spawn(self._server.serve(message, partial(self._send, sender, number)))

    def request(self, client: bytes, parts: Sequence[Buffer]) -> None:
        """Decode a client's request, and start a coroutine that serves it. If too many are running, answer BUSY.

        Raises `RequestError` if the message is malformed, or is one that only nodes may send.
        """
        try:
            number, request = m.decode(*parts)
        except ValueError as error:
            raise RequestError(str(error)) from None
        if not isinstance(request, m.ClientRequest):
            raise RequestError("only nodes may send this message")
        if not isinstance(request, m.Follow):  # an idle reader sends `Follow` all the time
            self._raft.is_in_use = True

        def respond(reply: m.Reply) -> None:
            self._replies.send_replies([(client, m.encode(number, reply))])

        if len(self.loop) < TASKS_MAX:
            self.loop.spawn(self._server.serve(request, respond))
        else:
            respond(m.Failed(Problem.BUSY))
