"""One simulated node: the code of a real process with simulated interfaces.

`boot` opens a real `Log` on the node's disk and calls `node.assembly.assemble`. A turn runs shortly after
something arrived, became durable or is due. Only the interfaces are replaced: the clock, the transport, the
replies, and the file system and driver below the log.
"""

import contextlib
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Protocol, cast

from cluster.testing.sim.checks.exposure import Period
from cluster.testing.sim.world.clock import SimClock
from cluster.testing.sim.world.devices import HeapDisk
from cluster.testing.sim.world.disk import SimDisk
from cluster.testing.sim.world.driver import HeapDriver, HeapOperations, StorageObserver, Unwatched
from cluster.testing.sim.world.heap import EventHeap
from cluster.testing.sim.world.network import Network
from cluster.testing.sim.world.plan import Plan
from node import identity
from node.assembly import Member, Ports, assemble
from node.config import NodeConfig, Tempo, Timers
from node.dlog.directory import DLOG_DIRECTORY
from node.dlog.service import Dlog, DlogPorts
from node.dlog.storage import Storage
from node.exits import StartError
from node.hardware.machines import Hardware
from node.hardware.use import HardwareUse
from node.identity import IDENTITY_FILE, Identity, encode_identity
from node.kv.machine import KeyValueMachine
from node.kv.outcomes import Outcome, Outcomes
from node.kv.state import State
from node.limits import ASK_ALL_NS, DISK_FULL_RETRY_NS, FORGET_SPREAD_NS
from node.ports import FrozenState, StateMachine
from node.process.tuning import Tuner
from node.raft.cause import Reason
from node.raft.follower import LostCommitError
from node.raft.messages import Message
from node.raft.types import BatchMeta, Buffer, GroupId, NodeId
from node.runtime.multiraft import MultiRaft
from node.runtime.timers import Rules, set_tempo
from node.storage.snapshots import SNAPSHOT_DIRECTORY, SnapshotStore
from node.storage.store import WalStore, stored_groups
from node.tracing.messages import MessageTrace
from node.transport.admin import AdminError
from node.transport.incarnations import Freshness, PeerIncarnations, new_incarnation
from node.wire.client import decode_request
from node.wire.codec import Sender, WireError, decode_peer_frame, encode_alone
from node.wire.messages import Bulk, SnapshotPart
from wal import (
    AppendHandle,
    JobRunner,
    Log,
    LogIdentity,
    OpenOptions,
    PoisonedLogError,
    Recovered,
    SegmentIO,
    SyncPolicy,
)
from wal.common.quantities import MS
from wal.driver import OnComplete
from wal.errors import CorruptLogError, IdentityMismatchError, WalError
from wal.faults.draws import Stream
from wal.faults.power_cut import PowerCut

CLUSTER_ID = b"raftdeck-sim-01!"
LOG_DIRECTORY = "wal"
_TIGHT_PERMILLE = 250
"""Nodes of a swarm whose disk is always nearly full."""
_COUNTED = "INCARNATION"
_CLIENT_BYTES = 4

ValueFrame = tuple[Sender, list[Message]]
"""A frame between nodes in a world without `Plan.codec`."""


class NodeWorld(Protocol):
    """What a node needs from the world."""

    heap: EventHeap
    network: Network
    plan: Plan

    def last_voters(self) -> tuple[NodeId, ...]:
        """Return the latest voters that all groups had. A group without entries begins with them."""

    def submitted(self, node: NodeId, handle: AppendHandle) -> None:
        """Called when a handle's records were queued in a node's log."""

    def synced(self, node: NodeId, count: int) -> None:
        """Called when a node's oldest queued records are durable."""

    def written(self, node: NodeId, count: int) -> None:
        """Called instead of `synced` when they are complete without a sync, because syncs are off."""

    def lost_unsynced(self, node: NodeId) -> None:
        """Called when a node that is down may have lost such records."""

    def period_without_syncs(self) -> Period | None:
        """Return the present one, if the operator has switched syncs off."""

    def diverged(self, node: SimNode, error: LostCommitError) -> None:
        """Called when a node has ended because its leader lacks an entry that it has committed."""

    def stopped(self, node: SimNode) -> None:
        """Called just before a node's process ends."""

    def message_trace(self, node: NodeId) -> MessageTrace | None:
        """Return where a node notes its syncs and remarks; None if nobody reads them."""

    def started(self, node: SimNode) -> None:
        """Called when a node has been assembled."""

    def turned(self, node: SimNode, messages: Sequence[Message], requests: int) -> None:
        """Called after a node's turn, with its messages and the number of its client requests."""

    def sending(self, message: Message) -> None:
        """Called for each message that a node sends."""

    def holds(self, message: Message, frame: object) -> bool:
        """Tell whether a fault holds a frame back. Then the fault sends it later."""

    def applied(
        self,
        place: tuple[NodeId, GroupId],
        meta: BatchMeta,
        body: Buffer,
        outcome: Sequence[Outcome],
        *,
        time_ms: int = 0,
    ) -> None:
        """Called when a batch was applied to a replica, with the result."""

    def died(self, node: SimNode, reason: str) -> None:
        """Called when a node's process has ended by itself."""

    def refused(self, node: SimNode, error: Exception) -> None:
        """Called when a node refuses the data on its disk. If nothing damaged the disk, it is a bug."""

    def found_damage(self, node: SimNode, error: Exception) -> None:
        """Called when a running node found damage on its disk, and ends."""


@dataclass(frozen=True, slots=True)
class _Observed:
    """Wraps a state machine, and reports its inputs and results."""

    machine: StateMachine
    world: NodeWorld
    place: tuple[NodeId, GroupId]

    def apply_in_steps(
        self, meta: BatchMeta, leader_time_ms: int, body: Buffer
    ) -> Generator[None, None, Outcomes]:
        outcomes = yield from self.machine.apply_in_steps(meta, leader_time_ms, body)
        self.world.applied(self.place, meta, body, outcomes, time_ms=leader_time_ms)
        return outcomes

    def load(self, chunks: Iterator[bytes]) -> Iterator[None]:
        return self.machine.load(chunks)

    def query_all(self, queries: Sequence[object]) -> list[object]:
        return self.machine.query_all(queries)

    @property
    def state(self) -> State:
        return cast("KeyValueMachine", self.machine).state

    def freeze(self) -> FrozenState:
        return self.machine.freeze()

    @property
    def due_ms(self) -> int | None:
        return self.machine.due_ms

    @property
    def state_bytes(self) -> int:
        return self.machine.state_bytes

    @property
    def snapshot_bytes(self) -> int:
        return self.machine.snapshot_bytes

    @property
    def leader_time_ms(self) -> int:
        return self.machine.leader_time_ms


@dataclass(slots=True)
class _RecordLog:
    """See `node.process.tuning.RecordLog`."""

    policy: SyncPolicy
    log: Log | None


class SimNode:
    """A node that can be killed, powered off, frozen and restarted."""

    def __init__(self, world: NodeWorld, number: int) -> None:
        """Create a node that is down. A launcher has prepared its directory."""
        self.node = NodeId(number)
        self.disk = SimDisk()
        self._identity = Identity(CLUSTER_ID.hex(), number)
        self._directory = Path(f"n{number}")
        self.disk.kept[IDENTITY_FILE] = encode_identity(self._identity)
        self.out = ""
        """Why the node refuses to start; empty if it does not refuse."""
        self.retired = False
        """Whether the node was removed from the cluster and stopped for good."""
        self.times = replace(world.plan.disk)
        self.times.sync_min += world.plan.sync_delay_ns
        self.policy = world.plan.policy
        self._hardware = Hardware()
        self._emulated = HeapDisk(world.heap, writes_zeros=self.policy.prepare == "zero_fill")
        self.tempo: Tempo | None = None
        """What the knob `slow` has set. The network delays the messages."""
        self.timers, self.rules = world.plan.timers, Rules()
        self.unsynced_in: Period | None = None
        """While the node is down: the period of which its disk's cache has writes that were acknowledged."""
        self.up = False
        self.paused = False
        self.incarnation = 0
        """How often the node was started. Its peers see `life` instead."""
        self.turns = 0
        self.malformed = 0
        """Malformed frames, over all lives."""
        self.tore = False
        """Whether the last start removed a torn tail."""
        self.trap: Callable[[], None] | None = None
        """Called once, in the middle of the next write: between cache and disk."""
        self._world = world
        self._heap = world.heap
        self._stream = Stream(world.plan.seed, "node", number)
        self._torn = Stream(world.plan.seed, "torn", number)
        if world.plan.profile == "swarm":
            self.disk.tight = Stream(world.plan.seed, "tight", number).chance(_TIGHT_PERMILLE)
        self.clock = SimClock(world.heap, self._stream.below(10_000 * MS))
        self._messages: list[object] = []
        self._requests: list[tuple[bytes, Sequence[Buffer]]] = []
        self._turn_at: int | None = None
        self._turn_waits = False
        self._timer_at: int | None = None
        self._retry_at = 0
        self._multi: MultiRaft | None = None
        self._store: WalStore | None = None
        self._drivers: list[HeapDriver] = []
        self._tuner: Tuner | None = None
        self.records: Storage | None = None
        """Of the distributed log, in the last life of the node."""
        self._operations: HeapOperations | None = None
        self._sender = Sender(CLUSTER_ID, self.node, 1)
        self._lives = PeerIncarnations()

    @property
    def life(self) -> int:
        """The number of the node's latest process (`node.transport.incarnations`)."""
        return self._sender.incarnation

    @property
    def multi(self) -> MultiRaft:
        """The node's groups; only while it is up."""
        assert self._multi is not None, "the node is down"
        return self._multi

    @property
    def store(self) -> WalStore:
        """The node's log store; only while it is up."""
        assert self._store is not None, "the node is down"
        return self._store

    @property
    def snapshotting(self) -> bool:
        """Whether a snapshot is being written or removed."""
        return self._operations is not None and self._operations.busy

    @property
    def has_unsynced(self) -> bool:
        """Whether one of the logs of the process has completed writes without a sync."""
        return any(driver.has_unsynced for driver in self._drivers)

    def machine(self, group: GroupId) -> StateMachine:
        """Return a group's state machine."""
        observed = self.multi.groups[group].machine
        assert isinstance(observed, _Observed)
        return observed.machine

    # ---- life ----------------------------------------------------------------------------

    def boot(self, fuse: int | None = None) -> bool:
        """Recover and start.

        False if the disk failed, the power failed after `fuse` operations, or the node is `out`.
        """
        assert not self.up
        self.incarnation += 1
        started_at = self.clock.wall_ns() + self.incarnation * MS  # here a start takes no time
        self._sender = Sender(CLUSTER_ID, self.node, new_incarnation(started_at))
        self._lives = PeerIncarnations()
        self.disk.fuse = fuse
        kept = self.disk.kept
        # Any log is accepted: no fault puts back an older copy of a single node.
        known_end = int(_COUNTED in kept)
        options = self._options(self, known_end)
        try:
            text = kept.get(IDENTITY_FILE)
            identity.recognise(
                self._directory, None if text is None else text.encode(), self._identity
            )
            log, found = Log.open(
                self.disk, LOG_DIRECTORY, LogIdentity(CLUSTER_ID, self.node), options
            )
            self._store = WalStore(log, found, self._wake)
            self._store.emulated = self._emulated
            self._multi = self._assembled(found)
        except PowerCut:
            self._forget()
            self.power_loss()
            return False
        except OSError as error:
            self._exit(f"cannot open its log: {error}")
            return False
        except (CorruptLogError, IdentityMismatchError, StartError) as error:
            self.kill()
            self.out = str(error)
            self._world.refused(self, error)
            return False
        self.disk.fuse = self.unsynced_in = None
        self.tore = found.torn is not None
        self.up = True
        self._world.started(self)
        self._arm_timer()
        return True

    def _assembled(self, found: Recovered) -> MultiRaft:
        plan = self._world.plan
        member = Member(
            node=self.node,
            voters=tuple(NodeId(node) for node in plan.node_ids),
            seed=plan.seed,
            groups=plan.groups,
            heartbeat_ms=plan.heartbeat_ms,
            election_ms_min=plan.election_ms_min,
            election_ms_max=plan.election_ms_max,
            compaction=plan.compaction,
            compression=plan.compression,
            hold_bytes_max=plan.hold_bytes_max,
            piece_bytes=plan.piece_bytes,
            dlog_groups=plan.dlog_groups,
            incarnation=self.life,
        )
        dlog = self._open_records() if plan.dlog_groups else None
        is_crossing = partial(self._world.network.is_crossing, self.node)
        ports = Ports(
            self.clock,
            self,
            self.store,
            self,
            self._open_snapshots(),
            dlog=dlog,
            is_crossing=is_crossing,
            unsent=partial(self._world.network.unsent, self.node),
            trace=self._world.message_trace(self.node),
            wrap_machine=lambda group, machine: _Observed(machine, self._world, (self.node, group)),
        )
        multi = assemble(member, stored_groups(found), ports)
        for number in list(
            multi.table.unused
        ):  # the invariants watch all groups from their beginning
            multi.table.start(number)
        multi.table.begin(list(multi.groups), self._world.last_voters(), self.clock.now_ns())
        self._use_hardware(multi)
        self._use_tempo(multi)
        if self.policy.commit == "buffered" and found.number and not found.sealed:
            for group in multi.groups.values():
                group.core.await_all_voters(self.clock.now_ns() + ASK_ALL_NS)
        return multi

    def _options(self, observer: StorageObserver, known_end: int = 0) -> OpenOptions:
        driver, heap = partial(self._make_driver, observer), self._heap
        return OpenOptions(
            self.policy, driver, self._draw_uid, clock=lambda: heap.now, known_end=known_end
        )

    def change_policy(self, policy: SyncPolicy) -> None:
        """Use another policy, now and after a restart."""
        self.policy = policy
        if self.up:
            for log in (self.store.log, *([self.records.log] if self.records else [])):
                with contextlib.suppress(PoisonedLogError):  # the node ends in its next turn
                    log.change_policy(policy)
            self.multi.use_policy(policy, self._hardware, self._world.plan.sync_delay_ns)
            self._wake()

    def change_hardware(self, hardware: Hardware) -> None:
        """Use another disk and other regions, now and after a restart. The network has the NIC."""
        self._hardware, disk = hardware, hardware.disk(self.node)
        self._emulated.change(disk)
        self.disk.has_slow_zeros = disk.is_limited
        if self.up:
            self._use_hardware(self.multi)
            self._wake()

    def _use_hardware(self, multi: MultiRaft) -> None:
        multi.use_policy(self.policy, self._hardware, self._world.plan.sync_delay_ns)
        distance_ns = partial(self._hardware.one_way_ns, self.node)
        multi.detector.round_trips.expect_distances(distance_ns if self._hardware.regions else None)
        if isinstance(multi.service, Dlog):
            multi.service.use_regions(self._hardware)

    def hardware_use(self) -> HardwareUse | None:
        """Return `NodeSnapshot.hardware`."""
        disk, cards = self._emulated, self._world.network.cards
        use = HardwareUse(disk.model.use(self._heap.now)) if disk.is_on else None
        return cards.of(self.node).added_to(use) if cards and self._hardware.has_network else use

    def change_tempo(self, tempo: Tempo) -> None:
        """Change the timers of this life, and of later ones (`node.runtime.timers`)."""
        self.tempo = tempo
        if self.up:
            self._use_tempo(self.multi)
            self._wake()

    def change_timers(self, timers: Timers, rules: Rules, tempo: Tempo = "fast") -> None:
        """As `change_tempo`, with other timers."""
        self.timers, self.rules = timers, rules
        self.change_tempo(tempo)

    def _use_tempo(self, multi: MultiRaft) -> None:
        if self.tempo is not None:
            set_tempo(multi, self.tempo, self.timers, self.timers.slowed(), rules=self.rules)

    def tune(self) -> bool:
        """Ask the process to use `policy`, with the admin verb `tune`. Return whether it has confirmed that."""
        if self._tuner is None:
            root, log = Path("/"), self.store.log
            config = NodeConfig(
                CLUSTER_ID.hex(),
                "sim",
                self.node,
                (self.node,),
                root,
                root,
                wal=log.policy,
                sync_delay_us=self._world.plan.sync_delay_ns // 1000,
            )
            records = _RecordLog(log.policy, self.records.log if self.records else None)
            self._tuner = Tuner(config, self.multi, log, records)
        self._wake()
        try:
            return self._tuner.tune({"wal": asdict(self.policy)})
        except AdminError:  # a log has failed, so the node ends in its next turn
            return False
        finally:
            if self._hardware:  # the tuner does not know it
                self._use_hardware(self.multi)

    def _open_records(self) -> DlogPorts:
        options = self._options(Unwatched(self.wrote))
        opened = Log.open(self.disk, DLOG_DIRECTORY, LogIdentity(CLUSTER_ID, self.node), options)
        self.records = Storage(opened, self.store, self._wake)
        return DlogPorts(lambda: self.records, lambda: self.clock.now_ns() // MS, self.life)

    def _open_snapshots(self) -> SnapshotStore:
        """Open the snapshots on the same disk. Their thread is events on the heap as well."""
        self.disk.mkdirs(SNAPSHOT_DIRECTORY)
        io = SegmentIO(self.disk, SNAPSHOT_DIRECTORY)
        self._operations = HeapOperations(io, self._heap, self.times, self._stream)
        self._operations.disk = self._emulated
        owner = LogIdentity(CLUSTER_ID, self.node)
        return SnapshotStore(
            self.disk,
            SNAPSHOT_DIRECTORY,
            owner,
            self._operations,
            self._wake,
            reserve_bytes=self._world.plan.policy.reserve,
        )

    def kill(self) -> None:
        """End the process at once; the disk's cache survives."""
        for driver in self._drivers:
            with contextlib.suppress(OSError):
                driver.die()
        self._forget()
        self.disk.kill()

    def power_loss(self) -> None:
        """Cut the power: the process ends, and unsynced data is lost."""
        if self.up:
            self.kill()
        torn = self._world.plan.torn
        self.disk.power_cut(self._torn if torn else None)
        self.doubt_unsynced()

    def doubt_unsynced(self) -> None:
        """Tell the checks that the unsynced writes of the last process may be gone."""
        if self.unsynced_in is not None:
            self.unsynced_in.is_lossy, self.unsynced_in = True, None
            self._world.lost_unsynced(self.node)

    def pause(self) -> None:
        """Freeze the process (SIGSTOP)."""
        self.paused = True
        self.stall_disk()

    def stall_disk(self) -> None:
        """Let no operation on the disk end until `resume`."""
        for driver in self._drivers:
            driver.pause()
        if self._operations is not None:
            self._operations.pause()

    def resume(self) -> None:
        """Continue the process."""
        self.paused = False
        for driver in self._drivers:
            driver.resume()
        if self._operations is not None:
            self._operations.resume()
        if self._turn_waits:
            self._turn_waits = False
            self._wake()

    # ---- what arrives --------------------------------------------------------------------

    def receive(self, source: int, frame: object) -> None:
        """Receive a frame from a peer or a client. It is lost if the process is down."""
        if not self.up:
            return
        if source < 0:
            assert isinstance(frame, list)
            self._requests.append((client_identity(source), frame))
        else:
            self._messages.append(frame)
        if self._turn_at is None:
            self._wake()

    def peer_lost(self, peer: NodeId, incarnation: int) -> None:
        """Called when the connection to a peer broke."""
        if self.up and not self.paused and self.incarnation == incarnation:
            self.multi.peer_lost(peer, self.clock.now_ns(), FORGET_SPREAD_NS)
            self._wake()

    def transfer(self, group: GroupId, target: NodeId) -> None:
        """Ask this node to hand a group over, as `raftdeck node lead` does."""
        if self.up and not self.paused:
            now = self.clock.now_ns()
            self.multi.groups[group].transfer(target, Reason.REQUEST, now)
            self._wake()

    def change_voters(
        self,
        voters: tuple[NodeId, ...],
        learners: tuple[NodeId, ...] = (),
        down: Sequence[int] = (),
    ) -> None:
        """Ask this node for other voters, as the supervisor of a real cluster does."""
        if self.up and not self.paused:
            self.multi.table.change_voters(voters, self.clock.now_ns(), learners, down)
            self._wake()

    def take_snapshots(self) -> None:
        """Ask this node for a snapshot of each group, as the admin verb `snapshot` does."""
        assert self.multi.compactor is not None
        for number, group in self.multi.groups.items():
            if group.snapshot_index < group.applied:
                self.multi.compactor.hurry(number)
        self._wake()

    def note_leaving(self, nodes: tuple[NodeId, ...]) -> None:
        """Tell this node which nodes leave, as the supervisor does with `change_voters`."""
        if self.up and not self.paused and self.multi.service is not None:
            self.multi.service.note_leaving(nodes)

    # ---- interfaces ----------------------------------------------------------------------

    def send(self, messages: Sequence[Message]) -> None:
        """See `node.ports.Transport`."""
        world = self._world
        network = world.network
        codec, links = world.plan.codec, world.plan.links
        for message in messages:
            world.sending(message)
            frame = self._encoded(message) if codec else (self._sender, [message])
            if world.holds(message, frame):
                continue
            if (
                network.cards
                or links.rate
                or (links.snapshot_rate and type(message) is SnapshotPart)
            ):
                network.send_narrow(message, frame, sum(map(len, self._encoded(message))))
            else:
                network.send(self.node, message.to, frame, isinstance(message, Bulk))

    def send_replies(self, replies: Sequence[tuple[bytes, Sequence[Buffer]]]) -> None:
        """See `node.ports.ReplySink`."""
        for client, parts in replies:
            number = -int.from_bytes(client, "little")
            self._world.network.send(self.node, number, list(map(bytes, parts)))

    def submitted(self, handle: AppendHandle) -> None:
        """See `StorageObserver`."""
        self._world.submitted(self.node, handle)

    def synced(self, count: int) -> None:
        """See `StorageObserver`. After the first sync, each start must find a log.

        A write without a sync is taken for a synced one, unless the operator has switched syncs off.
        """
        if self._drivers[0].has_unsynced and self._world.period_without_syncs():
            self._world.written(self.node, count)
            return
        self.disk.kept.setdefault(_COUNTED, "1")
        self._world.synced(self.node, count)

    def wrote(self) -> None:
        """See `StorageObserver`. A fault may have waited for this moment."""
        trap, self.trap = self.trap, None
        if trap is not None:
            self._heap.after(self._stream.below(self.times.sync_min), trap)

    def _encoded(self, message: Message) -> list[bytes]:
        return list(map(bytes, encode_alone(self._sender, message)))

    # ---- turns ---------------------------------------------------------------------------

    def _wake(self) -> None:
        """Schedule a turn soon."""
        if self._turn_at is None and self.up:
            self._turn_at = self._heap.now + self._world.plan.turn_ns
            self._heap.at(self._turn_at, self._turn, self.incarnation)

    def _turn(self, incarnation: int) -> None:
        if incarnation != self.incarnation or not self.up:
            return
        self._turn_at = None
        if self.paused:
            self._turn_waits = True
            return
        self.turns += 1
        multi, store, now = self._multi, self._store, self.clock.now_ns()
        assert multi is not None
        assert store is not None
        frames, self._messages = self._messages, []
        requests, self._requests = self._requests, []
        if requests:
            rejected = multi.take_requests([decode_request(parts, x) for x, parts in requests])
            assert not rejected, "simulated clients ask only for groups that exist"
        messages = self._admitted(frames, now) if frames else []
        try:
            multi.turn(now, messages, self._world.plan.apply_ns)
            failure = store.failure
        except CorruptLogError as error:
            self._world.found_damage(self, error)
            failure = error
        except WalError as error:
            failure = error
        except LostCommitError as error:
            self.kill()
            self._world.diverged(self, error)
            return
        self._world.turned(self, messages, len(requests))  # the last turn has sent messages too
        if failure is not None:
            self._exit(str(failure))
            return
        if store.space.disk_full and self._heap.now >= self._retry_at:
            self._retry_at = self._heap.now + DISK_FULL_RETRY_NS
            store.log.retry()
        if multi.has_backlog:
            self._wake()
        self._arm_timer_at(multi.due_at)

    def _admitted(self, frames: Sequence[object], now: int) -> list[Message]:
        """Decode frames, and drop those that a real node drops. They have no numbers, so duplicates pass."""
        messages: list[Message] = []
        for frame in frames:
            try:
                if isinstance(frame, list):
                    sender, decoded = decode_peer_frame(self.node, frame)
                else:
                    sender, decoded = cast("ValueFrame", frame)
            except WireError:
                self.malformed += 1
                continue
            if self._lives.admit(sender, "", now) is Freshness.FRESH:
                messages += decoded
        return messages

    def _arm_timer(self) -> None:
        self._arm_timer_at(self.multi.next_deadline)

    def _arm_timer_at(self, deadline: int) -> None:
        """Keep one timer event, at or before the deadline. Deadlines mostly move later."""
        due = self.clock.due_at(deadline)
        if self._timer_at is None or (due < self._timer_at and self._heap.now < self._timer_at):
            self._timer_at = due = max(due, self._heap.now)
            self._heap.at(due, self._timer, due, self.incarnation)

    def clock_changed(self) -> None:
        """Compute the deadline again, because the rate of its clock has changed."""
        if self.up:
            self._timer_at = None
            self._arm_timer()

    def _timer(self, armed: int, incarnation: int) -> None:
        if armed != self._timer_at or incarnation != self.incarnation or not self.up:
            return
        self._timer_at = None
        if self.clock.due_at(self.multi.next_deadline) <= self._heap.now:
            self._wake()
        else:
            self._arm_timer()

    # ---- small parts ---------------------------------------------------------------------

    def _make_driver(
        self, observer: StorageObserver, runner: JobRunner, done: OnComplete
    ) -> HeapDriver:
        driver = HeapDriver(
            runner, done, heap=self._heap, times=self.times, stream=self._stream, observer=observer
        )
        driver.disk = self._emulated
        self._drivers.append(driver)
        return driver

    def _draw_uid(self) -> int:
        return self._stream.bits()

    def _exit(self, reason: str) -> None:
        self.kill()
        self.doubt_unsynced()  # a failed sync drops the pages that it covered
        self._world.died(self, reason)

    def _forget(self) -> None:
        """Drop everything that was in the process's memory."""
        self._world.stopped(self)
        if self.has_unsynced:
            self.unsynced_in = self._world.period_without_syncs()
        self._world.network.disconnect(self.node)
        self.up = False
        self.paused = False
        for driver in self._drivers:
            driver.close()
        self._multi = self._store = self._tuner = None
        self._drivers = []
        if self._operations is not None:
            self._operations.close()
            self._operations = None
        self._messages.clear()
        self._requests.clear()
        self._turn_at = self._timer_at = None
        self._turn_waits = False
        self._retry_at = 0


def client_identity(endpoint: int) -> bytes:
    """Return the name that a node's ROUTER gives to the client at a (negative) endpoint."""
    return (-endpoint).to_bytes(_CLIENT_BYTES, "little")
