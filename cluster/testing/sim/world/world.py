"""One simulation: a cluster, its clients, its faults, and the checks that run with them.

In the safety phase, faults begin and end, clients work, and every turn is checked. In the liveness phase, a core
must serve while the other nodes stay broken (`cluster.testing.sim.world.liveness`). Then all faults end and all nodes start.
Now every client needs an answer to a last operation, all replicas must have applied the same, and the cluster must
become quiet. `cluster.testing.sim.campaigns.judges` judges the run afterwards.
"""

from collections.abc import Callable, Sequence

from cluster.testing.sim.checks.coverage import Coverage, CoverageWatch, Mark
from cluster.testing.sim.checks.exposure import Exposure, Period
from cluster.testing.sim.checks.fetches import FetchProgress, unfinished
from cluster.testing.sim.checks.invariants import GroupInvariants
from cluster.testing.sim.checks.oracle import Applied, Op, OracleError
from cluster.testing.sim.checks.shadow_state import Change
from cluster.testing.sim.checks.timeline import Timeline
from cluster.testing.sim.checks.traffic import FullDiskWatch, TrafficWatch
from cluster.testing.sim.world.caller import Caller
from cluster.testing.sim.world.client import SimClient
from cluster.testing.sim.world.devices import HeapCards
from cluster.testing.sim.world.dlog import LogUsers
from cluster.testing.sim.world.faults import FaultPlay
from cluster.testing.sim.world.heap import EventHeap
from cluster.testing.sim.world.holder import LeaseHolder
from cluster.testing.sim.world.liveness.phase import LASTING_NUMBER, LivenessPhase
from cluster.testing.sim.world.lives import LifePlay
from cluster.testing.sim.world.log_settings import SettingsUsers
from cluster.testing.sim.world.machines import Machines
from cluster.testing.sim.world.members import Operator
from cluster.testing.sim.world.network import Network
from cluster.testing.sim.world.node import SimNode
from cluster.testing.sim.world.plan import Plan
from cluster.testing.sim.world.policies import PolicyChange
from cluster.testing.sim.world.probe import Probe
from cluster.testing.sim.world.schedule import LIVES, FaultKind, ScheduledFault
from cluster.testing.sim.world.seals import SealWatch
from cluster.testing.sim.world.stragglers import Stragglers
from cluster.testing.sim.world.sync_users import SyncUsers
from cluster.testing.sim.world.syncs import SyncSwitch
from cluster.testing.sim.world.timers import TimerChange
from cluster.testing.sim.world.trace import Trace
from cluster.testing.sim.world.transactions import TransactionUsers
from node.hardware.machines import hardware_allowance_ns
from node.kv.outcomes import Outcome
from node.raft.follower import LostCommitError
from node.raft.messages import Append, Heartbeat, Message, SnapshotOffer
from node.raft.types import (
    BatchMeta,
    Buffer,
    GroupId,
    Index,
    LogStart,
    NodeId,
    Role,
    Term,
)
from node.runtime.timers import Rules
from node.storage.records import hard_state_of
from node.storage.transfer import SnapshotTransfer
from node.tracing.messages import MessageTrace
from node.wire.messages import Parcel, SnapshotPart
from wal import AppendHandle, Kind, Record, RecordHeader
from wal.common.quantities import MS
from wal.faults.draws import Stream
from wal.frame import body_of_hard_state
from wal.policy import policy_of_text

FIRST_GROUP = GroupId(0)
"""The group whose leader a fault strikes."""
_LOOK_NS = 20 * MS
_AIMED_FROM = 1_000
"""The faults that follow an event have numbers above this."""
_TRANSFER_NS_MAX = 4000 * MS
"""Longest time between two requests for a transfer of a leadership."""


class RefusalError(AssertionError):
    """A node refuses an undamaged disk, or finds it corrupt."""

    name = "only damage is refused"


class LivenessError(AssertionError):
    """A healed cluster does not answer, or its nodes do not agree, in time."""


class World:
    """A cluster on one heap."""

    option = ""
    """Further options of `raftdeck sim replay SEED` for a world of this class."""

    def __init__(
        self,
        plan: Plan,
        *,
        tracing: bool = False,
        coverage: Coverage | None = None,
    ) -> None:
        """Set everything up at time 0. Nothing has run yet. `coverage` collects what the world reaches."""
        self.plan = plan
        self.cover = None if coverage is None else CoverageWatch(coverage)
        self.heap = EventHeap()
        self.network = Network(self.heap, plan.seed, plan.links, self._deliver)
        self.machines = Machines()
        """The hardware in force."""
        self.trace = Trace() if tracing else None
        self.groups = [GroupId(number) for number in range(plan.groups + plan.dlog_groups)]
        voters = [NodeId(node) for node in plan.node_ids]
        self.timeline = Timeline.begin(len(self.groups), voters)
        self.undone: list[Timeline] = []
        """The timelines that a restore has ended."""
        self.nodes = {node: SimNode(self, node) for node in voters}
        """Every node that there ever was, by number."""
        self._seals = SealWatch(plan)
        self.exposure = Exposure()
        self._switch = SyncSwitch(self)
        self.log = self._log_users() if plan.dlog_groups else None
        self.clients = [SimClient(self, n) for n in range(1, plan.clients + 1) if not self.log]
        is_probed = not self.log and any(fault.kind in LIVES for fault in plan.faults)
        self.probes = [Probe(self, plan.clients + n) for n in (1, 2) if is_probed]
        self.callers: list[Caller] = [*self.clients, *self.probes]
        """All clients of the map, by number."""
        if plan.leases:
            self.callers.append(LeaseHolder(self, len(self.callers) + 1))
        self.play = FaultPlay(self)
        self._lives = LifePlay(self)
        self._stragglers = Stragglers(self.heap, self.network, plan)
        self.operator = Operator(self, self.play.atlas)
        self.faults = len(plan.faults)
        self.copies = 0
        """Batches that were appended to the log again, so that old segments can go."""
        self._transfers = Stream(plan.seed, "transfers")
        self._past_elections = 0
        self._traffic: TrafficWatch | None = None
        """From the end of the random faults on."""
        self.full_disk: FullDiskWatch | None = None

    def _log_users(self) -> LogUsers:
        if self.plan.transactions:
            return TransactionUsers(self)
        if self.plan.log_settings:
            return SettingsUsers(self)
        return SyncUsers(self) if self.plan.sync_turns else LogUsers(self)

    @property
    def watches(self) -> list[GroupInvariants]:
        """The invariants of each group."""
        return self.timeline.watches

    # ---- the phases ----------------------------------------------------------------------

    def run(self) -> None:
        """Run until the healed cluster agrees. Every violation is raised as an AssertionError."""
        plan, heap = self.plan, self.heap
        for machines in plan.machines:
            if not machines.at_ns:
                self.use_machines(machines)
            elif machines.at_ns <= plan.safety_ns:
                heap.at(machines.at_ns, self.use_machines, machines)
        for node in self.nodes.values():
            node.boot()
        for client in self.callers:
            client.start()
        self._run_faults()
        self.play.heal()
        self._lives.heal()
        self.note("healed")
        self._switch.heal()
        if plan.lasting is not None:
            self._traffic = TrafficWatch(reorders=not plan.links.in_order)
            if LivenessPhase(self, plan.lasting).run():
                self.sometimes(Mark.CORE_SERVED)
        self.operator.replace_lost()
        for client in self.callers:
            client.finish(self.operator.wish)
        if self.log is not None:
            self.log.finish()
        if not self.reaches(self._agreed, plan.liveness_ns):
            raise LivenessError(self._what_is_missing())
        if plan.lasting is not None and not self.reaches(self._is_quiet, plan.liveness_ns):
            raise LivenessError("; ".join(["the idle cluster is never quiet", *self.states()]))

    def reaches(self, goal: Callable[[], object], within_ns: int) -> bool:
        """Run until a condition holds. The time counts anew whenever a snapshot advances on a narrow link."""
        heap, fetches = self.heap, FetchProgress()
        end = heap.now + within_ns
        while not goal():
            if self.plan.links.snapshot_rate and fetches.has_advanced(self._snapshot_transfers()):
                end = heap.now + within_ns
            if heap.now >= end:
                return False
            heap.run_until(heap.now + _LOOK_NS)
        return True

    def use_machines(self, machines: Machines) -> None:
        """Give all nodes other hardware, also those that join later."""
        self.note(f"the hardware is {machines}")
        self.machines, hardware, network = machines, machines.hardware, self.network
        if network.cards or hardware.has_network:
            network.cards = network.cards or HeapCards(self.heap)
            network.cards.follow(hardware)
        for node in self.nodes.values():
            node.change_hardware(hardware)
        for caller in self.callers:
            caller.allow(self.allowance_ns)
        if self.log is not None:
            self.log.follow(hardware, self.allowance_ns)

    def allowance_ns(self, size: int) -> int:
        """Return how much longer a request of `size` bytes takes on the hardware."""
        return hardware_allowance_ns(self.machines.hardware, len(self.operator.wish), size)

    def _snapshot_transfers(self) -> dict[NodeId, SnapshotTransfer]:
        running = (node for node in self.nodes.values() if node.up)
        return {node.node: its for node in running if (its := node.multi.snapshot_transfer)}

    def _run_faults(self) -> None:
        """Run the safety phase."""
        self.play.schedule(self.plan.faults)
        for change in self.plan.policy_changes:
            self.heap.after(change.at_ns, self._change_policy, change)
        self._schedule_timers()
        for turn in self.plan.sync_turns:
            if turn.at_ns <= self.plan.safety_ns:  # a shrunk plan ends earlier
                self.heap.after(turn.at_ns, self._switch.turn, turn.sync)
        for at_ns in self.plan.snapshots_at_ns:
            self.heap.after(at_ns, self._ask_for_snapshots)
        self._ask_for_transfer()
        self.heap.run_until(self.plan.safety_ns)

    def _change_policy(self, change: PolicyChange) -> None:
        if node := self.nodes.get(NodeId(change.node)):  # a shrunk plan has fewer nodes
            self.note(f"node {node.node} gets the policy {change.policy}")
            node.change_policy(policy_of_text(change.policy, self.plan.policy))

    def _schedule_timers(self) -> None:
        plan = self.plan
        changes = [x for x in plan.timer_changes if x.at_ns < plan.safety_ns]
        nodes = sorted({change.node for change in changes})
        for change in (*changes, *(TimerChange(plan.safety_ns, x, plan.timers) for x in nodes)):
            self.heap.after(change.at_ns, self._change_timers, change)

    def _change_timers(self, change: TimerChange) -> None:
        if node := self.nodes.get(NodeId(change.node)):
            beat, low, high = change.timers
            self.note(
                f"node {node.node} gets a heartbeat of {beat} ms and timeouts of {low} to {high} ms"
            )
            node.change_timers(
                change.timers, Rules(change.stretches, leader_nodes=change.leader_nodes)
            )

    def _ask_for_snapshots(self) -> None:
        if (leader := self.leader()) is not None:
            self.note(f"node {leader} is asked for snapshots")
            self.nodes[leader].take_snapshots()

    def _ask_for_transfer(self) -> None:
        """From time to time, until the faults end, ask a leader to hand over to any node."""
        if self.heap.now >= self.plan.safety_ns:
            return
        group, target = self._transfers.pick(self.groups), self._transfers.pick(list(self.nodes))
        leader = self.leader(group)
        if leader is not None:
            self.note(f"node {leader} is asked to hand group {group} over to node {target}")
            self.nodes[leader].transfer(group, target)
        self.heap.after(self._transfers.between(0, _TRANSFER_NS_MAX), self._ask_for_transfer)

    def _is_quiet(self) -> bool:
        groups = (x for node in self.members() if node.up for x in node.multi.groups.values())
        return all(group.core.quiescent for group in groups) and self._agreed()

    def _agreed(self) -> bool:
        if self.heap.now < self.plan.virtual_ns_min:
            return False
        if not self.operator.settled or not all(client.done for client in self.callers):
            return False
        if self.exposure.current or (self.log is not None and self.log.missing()):
            return False
        learners = (self.nodes[node] for node in self.operator.learners)
        members = [*self.members(), *(node for node in learners if not node.out)]
        if not all(node.up for node in members):
            return False
        for group in self.groups:
            applied = {node.multi.groups[group].applied for node in members}
            if applied != {self.watches[group].committed_index}:
                return False
            if self.leader(group) is None:
                return False
        return not self._has_leases()

    def _has_leases(self) -> bool:
        """Tell whether a lease is left. After healing nobody renews them, so all must expire."""
        members = (node for node in self.members() if node.up)
        return any(node.machine(FIRST_GROUP).due_ms is not None for node in members)

    def members(self) -> list[SimNode]:
        """Return the voters that did not lose their disk for good: at least a quorum."""
        voters = [self.nodes[node] for node in self.operator.wish]
        members = [node for node in voters if not node.out]
        assert 2 * len(members) > len(voters), "the atlas keeps a quorum of good copies"
        return members

    def present(self) -> list[SimNode]:
        """Return the nodes that were not removed and stopped."""
        return [node for node in self.nodes.values() if not node.retired]

    def states(self) -> list[str]:
        """Describe the groups, snapshots and stopped partitions of the running nodes."""
        states = [
            f"node {node.node} group {number}: {group.core.role.value} of term {group.core.term},"
            f" last {group.core.log.last_index}, commit {group.core.commit},"
            f" applied {group.applied}"
            for node in self.nodes.values()
            if node.up
            for number, group in node.multi.groups.items()
        ]
        states += unfinished(self._snapshot_transfers())
        return states + (self.log.problems() if self.log else [])

    def _what_is_missing(self) -> str:
        waiting = [client.number for client in self.callers if not client.done]
        states = self.states()
        states += self.log.missing() if self.log else []
        states += ["a lease does not expire"] if self._has_leases() else []
        states += ["syncs are not on"] if self.exposure.current else []
        down = [node.node for node in self.present() if not node.up]
        return (
            f"{self.plan.liveness_ns / 1e9:.0f} s after healing: clients {waiting} wait,"
            f" nodes {down} are down, the members shall be {list(self.operator.wish)}; "
            + "; ".join(states)
        )

    # ---- for the judges ------------------------------------------------------------------

    @property
    def elections(self) -> int:
        """Elections that were begun, in all lives of the nodes except the last lives of lost disks."""
        return self._past_elections + sum(map(_elections, self.members()))

    def committed(self, group: GroupId) -> dict[Index, Applied]:
        """Return the committed batches of a group in order, by their first index."""
        return self.timeline.committed(group)

    def operations(self) -> list[Op]:
        """Return the operations of all clients, without those that a restore has taken back."""
        return [op for caller in self.callers for op in caller.history]

    # ---- for the faults ------------------------------------------------------------------

    def leader(self, group: GroupId | None = None) -> NodeId | None:
        """Return the living leader of the highest term. By default, of group 0 or of a partition."""
        if group is None:
            group = GroupId(self.plan.groups) if self.log else FIRST_GROUP
        best: tuple[Term, NodeId] | None = None
        for node in self.nodes.values():
            if node.up and not node.paused:
                core = node.multi.groups[group].core
                if core.role is Role.LEADER and (best is None or core.term > best[0]):
                    best = (core.term, node.node)
        return None if best is None else best[1]

    def connection_lost(self, node: NodeId) -> None:
        """Let all peers and clients notice that a node's process has died."""
        if not self.plan.reports_death:
            return
        delay = self.plan.links.delay_min
        for peer in self.nodes.values():
            if peer.node != node and peer.up:
                self.heap.after(delay, peer.peer_lost, node, peer.incarnation)
        for client in self.callers:
            self.heap.after(delay, client.node_lost, node)
        if self.log is not None:
            self.heap.after(delay, self.log.node_lost, node)

    def change_members(self, fault: ScheduledFault, victims: Sequence[NodeId]) -> bool:
        """See `FaultyWorld`."""
        return self.operator.change(fault, victims)

    def begin_life_fault(self, fault: ScheduledFault, victims: tuple[NodeId, ...]) -> None:
        """See `FaultyWorld`."""
        self._lives.begin(fault, victims)

    def join(self) -> NodeId:
        """See `StaffedWorld`."""
        number = NodeId(max(self.nodes) + 1)
        self.nodes[number] = SimNode(self, number)
        self.nodes[number].policy = self._switch.policy
        self.nodes[number].change_hardware(self.machines.hardware)
        for watch in self.watches:
            watch.join(number)
        self.play.boot(number)
        return number

    def retire(self, node: NodeId) -> None:
        """See `StaffedWorld`."""
        removed = self.nodes[node]
        self.note(f"node {node} is removed")
        removed.retired = True
        if removed.up:
            removed.kill()
            self.connection_lost(node)
        if self.plan.cuts_after_retiring and self._switch.policy.commit == "buffered":
            number = _AIMED_FROM + node
            self.play.schedule(
                [ScheduledFault(number, self.heap.now + MS, FaultKind.POWER, "all", MS)]
            )

    def sometimes(self, mark: Mark) -> None:
        """Note that a situation was reached."""
        if self.cover is not None:
            self.cover.coverage.sometimes(mark)

    def fault_began(self, fault: ScheduledFault, victims: tuple[NodeId, ...]) -> None:
        """Called when a fault begins."""
        if fault.number != LASTING_NUMBER:
            self.note(f"fault {fault} hits {list(victims)}")
        if self.cover is not None:
            self.cover.hit(fault.kind.value, self.present())

    def note_lasting(self, text: str) -> None:
        """See `LiveWorld`."""
        self.note(text)

    def note(self, text: str) -> None:
        """Put a row into the trace, if there is one."""
        if self.trace is not None:
            self.trace.note(self.heap.now, text)

    # ---- what nodes and clients tell -----------------------------------------------------

    def is_up(self, node: NodeId) -> bool:
        """See `ClientWorld`."""
        return self.nodes[node].up

    def addresses(self) -> list[NodeId]:
        """See `ClientWorld`."""
        return list(self.nodes)

    def floor(self, group: int, at_ns: int) -> int:
        """See `ClientWorld`."""
        rises = reversed(self.timeline.floors[group])
        return next(revision for since, revision in rises if since <= max(0, at_ns))

    def completed(self, op: Op) -> None:
        """See `ClientWorld`."""
        if op.status == "ok":
            floors = self.timeline.floors[op.group]
            if op.revision > floors[-1][1]:
                floors.append((self.heap.now, op.revision))
        if self.cover is not None:
            self.cover.completed(op.status)
        if self.trace is not None:
            answer = op.revision if op.status == "ok" else 0
            self.note(f"client {op.client} {op.kind} {op.key.decode()}: {op.status} {answer}")

    def last_voters(self) -> tuple[NodeId, ...]:
        """See `NodeWorld`."""
        return self.operator.last_voters

    def submitted(self, node: NodeId, handle: AppendHandle) -> None:
        """See `NodeWorld`. A copy changes nothing. Its bytes must be those of its batch."""
        for record in handle.records:
            group, change = self._change_of(record)
            if self.cover is not None:
                self.cover.stored(RecordHeader.unpack(record.header).kind, handle.again)
            if handle.again:
                change = None
                self.copies += 1
            for number, watch in enumerate(self.timeline.watches):
                watch.stored(node, change if number == group else None)

    def synced(self, node: NodeId, count: int) -> None:
        """See `NodeWorld`. Every group's model follows the order of the node's log."""
        for watch in self.timeline.watches:
            watch.synced(node, count)

    def written(self, node: NodeId, count: int) -> None:
        """See `NodeWorld`."""
        for watch in self.timeline.watches:
            watch.written(node, count)

    def lost_unsynced(self, node: NodeId) -> None:
        """See `NodeWorld`."""
        self.note(f"node {node} may have lost unsynced writes")
        for watch in self.timeline.watches:
            watch.lost_unsynced(node)

    def period_without_syncs(self) -> Period | None:
        """See `NodeWorld`."""
        return self.exposure.current

    def diverged(self, node: SimNode, error: LostCommitError) -> None:
        """See `NodeWorld`. A restart drops the lost entries. No snapshot may have them."""
        if error.is_in_snapshot or not self.exposure.has_loss:
            raise error
        self.died(node, str(error))

    def stopped(self, node: SimNode) -> None:
        """See `NodeWorld`."""
        if node.up:
            self._past_elections += _elections(node)
        if self.cover is not None:
            self.cover.stopped(node)
        for watch in self.watches:
            watch.stopped(node.node)

    def message_trace(self, node: NodeId) -> MessageTrace | None:
        """See `NodeWorld`."""
        return None

    def started(self, node: SimNode) -> None:
        """See `NodeWorld`."""
        self.note(f"node {node.node} starts, incarnation {node.incarnation}")
        self._check_disk(node)
        if node.records is not None:
            self._seals.started(node)
        if self.cover is not None:
            self.cover.started(node)
        for number, group in node.multi.groups.items():
            self.watches[number].started(group.core)
            if self.trace is not None:
                self.trace.observe(self.heap.now, group.core, group.applied)

    def _check_disk(self, node: SimNode) -> None:
        """Raise if a node has started from a disk that it had to refuse."""
        atlas, name = self.play.atlas, f"node {node.node}"
        assert node.node not in atlas.wiped, f"{name} begins anew: what it promised is forgotten"
        assert node.node not in atlas.swapped, f"{name} starts from another node's directory"
        flip = atlas.unnoticed(node.node, node.disk)
        assert flip is None, f"{name} starts from what has rotted: {flip}"

    def turned(self, node: SimNode, messages: Sequence[Message], requests: int) -> None:
        """See `NodeWorld`."""
        if self.cover is not None:
            self.cover.turned(node, messages, requests)
        if self.log is not None:
            self.log.watch(node)
        groups, watches, now = node.multi.groups, self.timeline.watches, node.clock.now_ns()
        for message in messages:
            if type(message) is Heartbeat:
                watches[message.group].heard(groups[message.group].core, message, now)
        for number, group in groups.items():
            watches[number].observe(group.core, group.applied)
            watches[number].observe_promise(group.core, now)
            if self.trace is not None:
                self.trace.observe(self.heap.now, group.core, group.applied)

    def sending(self, message: Message) -> None:
        """See `NodeWorld`."""
        if self.cover is not None:
            self.cover.sending(message)
        if type(message) is Parcel:
            self._seals.sending(message)
        else:
            self.timeline.watches[message.group].sent(message)
        if self.full_disk is not None and type(message) is SnapshotPart:
            self.full_disk.sending(message)
        if self._traffic is not None and isinstance(message, Append | SnapshotOffer):
            ends, link = (message.sender, message.to), self.network.link
            leader, follower = (self.nodes[end] for end in ends)
            if follower.up and not (link(*ends).cuts or link(*ends[::-1]).cuts):
                cores = (node.multi.groups[message.group].core for node in (leader, follower))
                self._traffic.sending(message, *cores)

    def holds(self, message: Message, frame: object) -> bool:
        """See `NodeWorld`."""
        if self.log is not None and self.log.drops(message):
            return True
        return self._lives.holds(message, frame) or self._stragglers.holds(message, frame)

    def applied(
        self,
        place: tuple[NodeId, GroupId],
        meta: BatchMeta,
        body: Buffer,
        outcome: Sequence[Outcome],
        *,
        time_ms: int = 0,
    ) -> None:
        """See `NodeWorld`."""
        node, group = place
        self.timeline.watches[group].applied(node, meta, outcome)
        bodies = self.timeline.bodies[group]
        if (meta.term, meta.base_index) not in bodies:
            bodies[meta.term, meta.base_index] = (meta.count, bytes(body), outcome)
            self.timeline.times[group, meta.term, meta.base_index] = (time_ms, self.heap.now)

    def died(self, node: SimNode, reason: str) -> None:
        """See `NodeWorld`. A process whose log failed ends, and is restarted later."""
        self.note(f"node {node.node} exits: {reason}")
        self.sometimes(Mark.EXITED)
        self.connection_lost(node.node)
        self.play.restart_later(node.node)

    def refused(self, node: SimNode, error: Exception) -> None:
        """See `NodeWorld`: only a node with a damaged disk may refuse, and it stays down until the repair."""
        atlas = self.play.atlas
        if not atlas.is_hurt(node.node):
            raise RefusalError(
                f"node {node.node} refuses a disk that nobody damaged: {error}"
            ) from error
        self.note(f"node {node.node} refuses to start: {error}")
        if node.node in atlas.swapped:
            self.sometimes(Mark.SWAP_REFUSED)
        elif node.node in atlas.wiped:
            self.sometimes(Mark.WIPE_REFUSED)
        else:
            self.sometimes(Mark.ROT_REFUSED)

    def found_damage(self, node: SimNode, error: Exception) -> None:
        """See `NodeWorld`."""
        if not self.play.atlas.is_hurt(node.node):
            raise RefusalError(f"node {node.node} finds its log corrupt: {error}") from error
        self.sometimes(Mark.ROT_READ)

    # ---- small parts ---------------------------------------------------------------------

    def _deliver(self, source: int, target: int, frame: object) -> None:
        if target >= 0:
            self.nodes[NodeId(target)].receive(source, frame)
        elif self.log is not None:
            self.log.receive(source, target, frame)
        else:
            self.callers[-target - 1].receive(source, frame)

    def _change_of(self, record: Record) -> tuple[GroupId | None, Change | None]:
        """Translate a record for the observers. A batch's bytes must be the same on all nodes."""
        header = RecordHeader.unpack(record.header)
        group = GroupId(header.group)
        if header.kind is Kind.BATCH:
            name = (header.group, header.term, header.base_index)
            if self.timeline.headers.setdefault(name, record.header) != record.header:
                raise OracleError(f"batch {name} has different bytes on different nodes")
            base, term = Index(header.base_index), Term(header.term)
            return group, BatchMeta(term, base, header.count, 64 + header.payload_len)
        if header.kind is Kind.HARD_STATE:
            return group, hard_state_of(header.term, *body_of_hard_state(record.body))
        if header.kind is Kind.TRUNCATE:
            return group, Index(header.base_index)
        if header.kind is Kind.RELEASE:
            return group, LogStart(Index(header.base_index), Term(header.term))
        return None, None


def _elections(node: SimNode) -> int:
    """How many elections a node has begun in its present life."""
    return sum(group.core.elections_started for group in node.multi.groups.values())
