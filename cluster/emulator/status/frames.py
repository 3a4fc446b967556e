"""`ClusterFrame`: the state of a whole cluster at one moment, for every reader.

A supervisor merges what nodes say of themselves (their status: `NodeSnapshot`) with what the
kernel says of their processes into an immutable frame. Dashboard, `status`, recorder, JSON
and checkers consume frames and nothing else. What is not known is None, never an invented 0: a
dead node has no snapshot, a node that has not answered lately has an old one and its age.

On the wire a frame is a map of plain values (msgpack, JSON alike) with `schema`
"raftdeck.frame/1". New fields may appear within a schema version; readers ignore unknown ones.

A frame is a consistent cut. Only groups that changed are sent. A
node that stays silent for 0.3 s is shown with the age of its last status. With a subscriber there are ten frames a
second (five above six nodes), otherwise one, plus one for each event. Frames take at most a quarter of a core, and list
at most 64 groups, active ones first.

An *obstacle* is what keeps a running node from voting or storing entries, such as a full disk. A follower is *stuck* if
its leader's replication to it makes no progress.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, Final

import msgspec

from cluster.common.names import NodeNames
from cluster.emulator.kind.declared import DeclaredFault
from cluster.emulator.kind.names import kind_of
from cluster.emulator.kind.parts import Part
from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.status.brokers import BrokerSessions
from cluster.emulator.status.emulation import Emulation
from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import HOLD, FaultTruth
from cluster.emulator.status.knobs import Knobs, LoadFigures
from cluster.emulator.status.nodes import FRESH_MS, NodeFrame
from cluster.emulator.status.obstacles import FAR_BEHIND_ENTRIES, STALLED_NS, Obstacle
from cluster.emulator.status.significance import MachineLoad
from cluster.emulator.status.sweeps import Sweep
from cluster.emulator.status.traffic import ClientFigures
from cluster.emulator.status.write_time import WriteTime
from node.dlog.status import PartitionSnapshot
from node.hardware.machines import Hardware
from node.hardware.notation import read_hardware, texts_of
from node.raft.progress import ProgressState
from node.raft.quorum import quorum_size
from node.status.metrics import GroupSnapshot, LagSnapshot

LATE_MS_MAX: Final = 30_000
UNANSWERED_MS_MAX: Final = 10_000
"""The lower limit for a late status while the cluster's own load reports that it gets no answers."""
FRAME_SCHEMA: Final = "raftdeck.frame/1"
LOST_MS: Final = 9_000
"""If no fault explains a node's silence, it has failed only after this time: the session of a Kafka broker."""
_NO_HARDWARE: Final = Hardware()
MOMENT_MS: Final = 50
"""Statuses with a larger distance are from different times, and are not compared."""


class FrameError(ValueError):
    """Bytes that are not a frame, or have a schema that this version does not read."""


@dataclass(frozen=True, slots=True)
class ClusterFrame:
    """A whole cluster at one moment. `sequence` grows by one per frame of a supervisor.

    A node's status is *fresh* if it is recent, and *overdue* if the node runs but its status is old. An overdue
    node is *late* if it may still work, and *silent* otherwise. A node *hears* a peer when it receives its messages.
    A system of real servers may consist of several `parts`, such as an application and its etcd, each with its own
    leader. A *sharded* part has several leaders at once.
    """

    sequence: int
    unix_ms: int
    cluster_id: str
    name: str
    supervisor_pid: int
    groups: int
    nodes: tuple[NodeFrame, ...]
    events: tuple[Event, ...] = ()
    recording: bool | None = None
    """Whether the supervisor records its frames; None if unknown."""
    faults: tuple[FaultTruth, ...] = ()
    """The active faults."""
    guests: bool = field(default=False, kw_only=True)
    """Whether the nodes run a user's program. Such a node has a group only once its status or its messages show a role."""
    brokers: BrokerSessions | None = field(default=None, kw_only=True)
    """Only a cluster with Kafka's gateways has them."""
    knobs: Knobs | None = field(default=None, kw_only=True)
    """The live settings in force. Recordings of earlier releases have none."""
    load: LoadFigures | None = field(default=None, kw_only=True)
    """None until the cluster's own load has run."""
    machine: MachineLoad | None = field(default=None, kw_only=True)
    """How busy the supervisor's machine is. It is measured only while the cluster takes writes."""
    sweep: Sweep | None = field(default=None, kw_only=True)
    """The running sweep, or the last one until a knob is turned."""
    write_time: WriteTime | None = field(default=None, kw_only=True)
    """Where a write's time goes. None without writes to raftdeck's own map, and in recordings of earlier releases."""
    server: str = field(default="", kw_only=True)
    """The name of the real server that the nodes run."""
    kind_name: str = field(default="", kw_only=True)
    """The name of a kind of node that does not come with raftdeck."""
    parts: tuple[Part, ...] = field(default=(), kw_only=True)
    """The parts of a system of real servers. The leader and the quorum are those of the part that serves clients."""
    declared: tuple[DeclaredFault, ...] = field(default=(), kw_only=True)
    """The faults that the recipe of a real server declares."""
    clients: ClientFigures | None = field(default=None, kw_only=True)
    """Only while a test runs a workload through a user's client."""
    emulation: Emulation | None = field(default=None, kw_only=True)
    """Only a cluster on emulated hardware has it."""
    started_unix_ms: int | None = field(default=None, kw_only=True)
    """When this run of the cluster began. Recordings of earlier releases do not tell."""

    @property
    def kind(self) -> NodeKind:
        """What the nodes can do."""
        return kind_of(self)

    @property
    def hardware(self) -> Hardware:
        """The emulated machines. Without any, this is an empty `Hardware`, which is false in a condition."""
        knobs = self.knobs
        if knobs is None or not (knobs.disk or knobs.nic or knobs.regions):
            return _NO_HARDWARE
        return read_hardware(**texts_of(knobs))

    @property
    def names(self) -> NodeNames:
        """The names of the nodes, for everything that people read. If the kind counts from zero, the last node is n0."""
        return NodeNames(len(self.nodes) if self.kind.counts_from_zero else 0)

    def node(self, node: int) -> NodeFrame:
        """Return the frame of one node; KeyError if there is no such node."""
        for node_frame in self.nodes:
            if node_frame.node == node:
                return node_frame
        raise KeyError(node)

    def of_part(self, part: Part) -> ClusterFrame:
        """Return the frame with only the nodes of one of its `parts`."""
        nodes = tuple(node_frame for node_frame in self.nodes if node_frame.node in part.nodes)
        return replace(self, nodes=nodes, parts=(part,))

    def by_part(self) -> tuple[ClusterFrame, ...]:
        """Return a frame for each of its `parts`; without parts, only this one."""
        return tuple(map(self.of_part, self.parts)) if len(self.parts) > 1 else (self,)

    def around(self, node: int) -> ClusterFrame:
        """Return the frame of a node's own part; without parts, this one."""
        if len(self.parts) > 1:
            for part in self.parts:
                if node in part.nodes:
                    return self.of_part(part)
        return self

    def serving(self) -> ClusterFrame:
        """Return the frame of the part that serves clients; without parts, this one."""
        if len(self.parts) <= 1:
            return self
        return self.of_part(next(part for part in self.parts if part.serves_clients))

    def claimants(self, group: int = 0) -> tuple[int, ...]:
        """Return the nodes with a fresh status that claim to lead, rightly or not."""
        states = (
            (node_frame.node, node_frame.group(group))
            for node_frame in self.nodes
            if node_frame.fresh
        )
        return tuple(node for node, state in states if state and state.role == "leader")

    def leaders(self, group: int = 0) -> tuple[int, ...]:
        """Return the leader of each part, and all leaders of a sharded one."""
        if len(self.parts) > 1:
            return tuple(
                node for part_frame in self.by_part() for node in part_frame.leaders(group)
            )
        if self._is_sharded:
            return self.claimants(group)
        return () if (leader := self.leader(group)) is None else (leader,)

    @property
    def _is_sharded(self) -> bool:
        return any(part.is_sharded for part in self.parts)

    def held(self) -> set[int]:
        """Return the nodes whose messages and timers are held."""
        return {node for fault in self.faults if fault.action == HOLD for node in fault.nodes}

    def leader(self, group: int = 0) -> int | None:
        """Return the leader of a group: of the nodes with a fresh status that lead, the one with the highest term.

        A frozen or cut-off leader of an older term may still claim to lead. It does not count.
        A leader whose status is late counts while a node with a fresh status follows it and hears it.
        """
        claims = []
        for node_frame in self.serving().nodes:
            state = node_frame.group(group)
            if state is None or state.role != "leader":
                continue
            if node_frame.fresh or (
                node_frame.is_overdue and self._is_followed(node_frame.node, state)
            ):
                # A real server may report no terms. Among equal terms, the node that began to lead last wins.
                leads_since_ns = node_frame.server.leads_since_ns if node_frame.server else 0
                claims.append((state.term, leads_since_ns, node_frame.node))
        if not claims:
            return None
        _term, _since_ns, node = max(claims)
        return node

    def _is_followed(self, node: int, leader_state: GroupSnapshot) -> bool:
        """Tell whether some node has lately heard the leader `node`, and follows it in the term of `leader_state`."""
        states = (
            node_frame.group(leader_state.group)
            for node_frame in self.nodes
            if node_frame.has_heard(node)
        )
        return any(
            state and (state.leader, state.term) == (node, leader_state.term) for state in states
        )

    def _is_at_work(self, node_frame: NodeFrame) -> bool:
        """Tell whether a node is known to work: its status is fresh, or it is overdue but a peer has heard it lately."""
        if node_frame.fresh:
            return True
        return node_frame.is_overdue and any(peer.has_heard(node_frame.node) for peer in self.nodes)

    def late(self, group: int = 0) -> tuple[int, ...]:
        """Return the running nodes whose status is overdue, but which may still work.

        Such a node is late if a peer has heard it lately. If none has, it is late only while no leader or candidate has
        a link to it (which would have got an answer), and its status is not so old that all nodes may hang.
        """
        overdue = [node_frame for node_frame in self.nodes if node_frame.is_overdue]
        if not overdue:
            return ()
        nodes = tuple(node_frame.node for node_frame in self.nodes)
        cut = self.cut_links()
        contacted: set[int] = set()
        for node_frame in self.nodes:
            state = node_frame.group(group) if node_frame.fresh else None
            if state and state.role != "follower":
                contacted.update(_linked(node_frame.node, nodes, cut))
        limit_ms = self._late_ms_max()
        return tuple(
            node_frame.node
            for node_frame in overdue
            if self._is_at_work(node_frame)
            or (node_frame.node not in contacted and (node_frame.snapshot_age_ms or 0) <= limit_ms)
        )

    def _late_ms_max(self) -> float:
        """Return the age up to which an overdue status counts as late.

        There is no limit while the cluster's own load gets answers, since the nodes evidently work. If the load gets
        none, the limit is shorter than usual.
        """
        if self.load is None or not self.load.writers:  # it is off, or has not reported lately
            return LATE_MS_MAX
        return inf if self.load.writes_per_s or self.load.reads_per_s else UNANSWERED_MS_MAX

    def is_leader_unknown(self, group: int = 0) -> bool:
        """Tell whether no `leader` is known, but there may be one: the `late` nodes and their followers are a quorum."""
        if not (late := self.late(group)) or self.leader(group) is not None:
            return False
        states = (
            (node_frame.node, node_frame.group(group))
            for node_frame in self.nodes
            if node_frame.fresh
        )
        their_followers = (node for node, state in states if state and state.leader in late)
        return self._margin(group, (*late, *their_followers)) >= 0

    def lacks_quorum(self, group: int = 0) -> bool:
        """Tell whether too few nodes are `present`, even if every node with a `late` status turns out to work."""
        # A late node that is known to work is left to `present`, so that it does not count twice.
        unknown = {node for node in self.late(group) if not self._is_at_work(self.node(node))}
        possible = len(self.present(group)) + len(unknown.intersection(self.deciding(group)))
        return possible < self.quorum(group)

    def following(self, group: int = 0) -> tuple[int, ...]:
        """Return the nodes that run, answer, and follow (or are) the leader in its term.

        A restarted node counts only after the leader has heard its new process.
        """
        if len(self.parts) > 1:
            return tuple(
                node for part_frame in self.by_part() for node in part_frame.following(group)
            )
        leader = self.leader(group)
        if leader is None:
            return ()
        if self._is_sharded:  # no status says which of the leaders a node follows
            return tuple(
                node_frame.node
                for node_frame in self.nodes
                if node_frame.fresh and node_frame.group(group)
            )
        leader_frame = self.node(leader)
        leader_state = leader_frame.group(group)
        assert leader_state is not None
        followers = []
        for node_frame in self.nodes:
            state = node_frame.group(group) if node_frame.fresh else None
            if state is None:
                continue
            # A real server may not report its leader or its term. Then that is not compared.
            if state.leader != leader and (node_frame.knows("leader") or state.role == "leader"):
                continue
            if (
                state.term != leader_state.term
                and node_frame.knows("term")
                and leader_frame.knows("term")
            ):
                continue
            if _has_heard(leader_frame, node_frame):
                followers.append(node_frame.node)
        return tuple(followers)

    def present(self, group: int = 0) -> tuple[int, ...]:
        """Return the voters that can take part in a decision now: they run, answer, and are not cut off.

        A node that does not know the new leader yet can take part. A node that the leader has not heard
        for `SILENT_MS`, and that does not follow it, cannot. Without a leader, all nodes that run and
        answer count, because they can elect one. If faults cut links, only the `connected` nodes count.
        """
        connected = self.connected(group)
        deciding = self.deciding(group, connected)
        return tuple(node for node in connected if node in deciding)

    def as_last_reported(self) -> ClusterFrame:
        """Return the frame as if the newest status of each running node were `fresh`."""
        return replace(self, nodes=tuple(map(_as_fresh, self.nodes)))

    def in_service(self) -> tuple[int, ...]:
        """Return the nodes that are not known to have failed, whether they vote or not.

        Unlike in `present`, a node counts until there is evidence against it, so a late status changes
        nothing. A node has failed if its process does not run, if cut links separate it from the quorum, or if
        the leader of group 0 does not hear it: for `SILENT_MS` under a fault, and otherwise for `LOST_MS`.
        """
        reported = self.as_last_reported()
        running = tuple(node_frame.node for node_frame in reported.nodes if node_frame.fresh)
        if (leader := reported.leader()) is None:
            return reported._connected(0, running, running)
        leader_frame = reported.node(leader)
        under_fault = {node for fault in self.faults for node in fault.nodes}
        unheard = {
            node
            for node in running
            if leader_frame.misses(node)
            and (
                node in under_fault
                or leader in under_fault
                or (leader_frame.silence_ms(node) or 0) > LOST_MS
            )
        }
        # The leader's status may be old. A node's own fresh status, if it shows that the node follows, overrides it.
        unheard -= {node for node in reported.reachable() if self.node(node).fresh}
        return reported._connected(
            0, tuple(number for number in running if number not in unheard), running
        )

    def able_brokers(self) -> tuple[int, ...]:
        """Return the Kafka brokers that have a session, and so may lead partitions and coordinate groups."""
        return self.brokers.registered if self.brokers else ()

    def late_brokers(self) -> tuple[int, ...]:
        """Return the nodes that have a process, but do not renew a session as a Kafka broker."""
        if self.brokers is None:
            return ()
        serving = set(self.brokers.registered) - set(self.brokers.silent)
        serving.update(self.learners())  # they need no session
        return tuple(
            node_frame.node
            for node_frame in self.nodes
            if node_frame.process.state.alive and node_frame.node not in serving
        )

    def connected(self, group: int = 0, without: int | None = None) -> tuple[int, ...]:
        """Return the reachable nodes that have links to the leader and back, whether they vote or not.

        If cut links leave the leader no quorum, or there is none, the best connected voter takes its
        place: that one can be elected. With `without`, answer as if that node were dead.
        """
        if len(self.parts) > 1:
            return self.serving().connected(group, without)
        reachable = tuple(node for node in self.reachable(group) if node != without)
        working = tuple(
            node_frame.node
            for node_frame in self.nodes
            if self._is_at_work(node_frame) and node_frame.node != without
        )
        return self._connected(group, reachable, working)

    def _connected(
        self, group: int, reachable: tuple[int, ...], fresh: tuple[int, ...]
    ) -> tuple[int, ...]:
        """Return the nodes that can work together despite the cut links.

        These are the `reachable` nodes with links to the leader, if they are a quorum. Otherwise each other voter is
        tried as the leader of the `fresh` (working) nodes, and the set with the most spare voters wins.
        """
        cut = self.cut_links()
        if not cut or self._is_sharded:
            return reachable
        leader = self.leader(group)
        with_leader = _linked(leader, reachable, cut)
        if self._margin(group, with_leader) >= 0:
            return with_leader
        with_others = (_linked(node, fresh, cut) for node in self.voters(group) if node != leader)
        return max((with_leader, *with_others), key=lambda nodes: self._margin(group, nodes))

    def is_leader_cut_off(self, group: int = 0) -> bool:
        """Tell whether cut links keep the leader from a quorum. It commits nothing, and will step down."""
        leader = self.leader(group)
        cut = self.cut_links()
        if leader is None or not any(leader in link for link in cut):
            return False
        return self._margin(group, _linked(leader, self.reachable(group), cut)) < 0

    def _margin(self, group: int, nodes: tuple[int, ...]) -> int:
        """Return how many more voters there are among `nodes` than a quorum needs; below 0 if they are too few."""
        deciding = self.deciding(group, nodes)
        return len(set(nodes).intersection(deciding)) - self._needed(len(deciding))

    def _needed(self, voters: int) -> int:
        """Return the quorum among this many voters.

        One node is enough for a part that may have its leader elected elsewhere, such as in etcd.
        """
        is_majority = all(part.needs_majority for part in self.serving().parts)
        return quorum_size(voters) if is_majority else 1

    def cut_links(self) -> set[tuple[int, int]]:
        """Return the links, as (sender, receiver), on which a fault drops all messages."""
        return {link for fault in self.faults if fault.sign == "CUT" for link in fault.links}

    def reachable(self, group: int = 0) -> tuple[int, ...]:
        """Return the nodes that run, answer, and are heard by the leader, whether they vote or not."""
        working = tuple(
            node_frame.node for node_frame in self.serving().nodes if self._is_at_work(node_frame)
        )
        leader = self.leader(group)
        if leader is None or not self.node(leader).fresh:
            return working
        leader_frame = self.node(leader)
        silent = {node for node in working if leader_frame.misses(node)}
        # A node that reports that it follows this leader is reachable after all, unless replication to it is stuck.
        silent -= {node for node in self.following(group) if not self.node(node).stuck}
        return tuple(node for node in working if node not in silent)

    def voters(self, group: int = 0) -> tuple[int, ...]:
        """Return the nodes that vote in a group, by the newest membership that a node reports.

        Without such a report, and in a system of parts, these are all nodes of the part that serves clients.
        """
        state = None if self.parts else self._newest(group)
        return (
            tuple(node_frame.node for node_frame in self.serving().nodes)
            if state is None
            else state.voters
        )

    def learners(self, group: int = 0) -> tuple[int, ...]:
        """Return the permanent learners of a group. They can be `healthy`, but count for no quorum."""
        state = self._newest(group)
        return () if state is None else state.learners

    def deciding(self, group: int = 0, among: Iterable[int] | None = None) -> tuple[int, ...]:
        """Return the voters that `present` and `quorum` count.

        Usually these are all voters. Joint consensus needs a majority of both the old and the new voters. Then the
        result is the set that is closer to losing its majority, if only the nodes `among` vote (default: `connected`).
        """
        state = self._newest(group)
        if state is None or not state.outgoing:
            return self.voters(group)
        nodes = set(self.connected(group) if among is None else among)
        sides = state.voters, state.outgoing
        return min(sides, key=lambda side: len(nodes.intersection(side)) - quorum_size(len(side)))

    def _newest(self, group: int) -> GroupSnapshot | None:
        """Return the group's state on the most advanced node that reports voters. It has the newest membership."""
        known = [
            state
            for node_frame in self.nodes
            if (state := node_frame.group(group)) and state.voters
        ]
        return max(known, key=lambda state: (state.term, state.commit, state.last), default=None)

    def voters_change(self, group: int = 0) -> str:
        """Say how the voters of a group are changing: "n1 n2 n3 → n2 n3 n4"; empty if they are not."""
        state = self._newest(group)
        if state is None or not (state.outgoing or state.incoming):
            return ""
        # `incoming` has the target before joint consensus begins. During it, `outgoing` has the old voters.
        before = state.outgoing or state.voters
        after = state.incoming or state.voters
        return " → ".join(" ".join(self.names(node) for node in side) for side in (before, after))

    def quorum(self, group: int = 0) -> int:
        """Return how many voters a decision needs."""
        return self._needed(len(self.deciding(group)))

    def healthy(self, group: int = 0) -> tuple[int, ...]:
        """Return the ready voters and learners: they follow the leader (or lead), can store entries, and are not far behind."""
        if len(self.parts) > 1:
            return tuple(
                node for part_frame in self.by_part() for node in part_frame.healthy(group)
            )
        # Real servers without roles have no leader to follow, so only their own readiness counts.
        if any(node_frame.server and not node_frame.server.has_roles for node_frame in self.nodes):
            return tuple(
                node_frame.node
                for node_frame in self.nodes
                if node_frame.fresh and node_frame.server and node_frame.server.ready
            )
        unready = {
            node_frame.node
            for node_frame in self.nodes
            if node_frame.server and not node_frame.server.ready
        }
        linked = set(self.connected(group)) - unready
        return tuple(
            node
            for node in self.following(group)
            if node in linked and not self.obstacle(node, group)
        )

    def obstacle(self, node: int, group: int = 0) -> Obstacle | None:
        """Return what keeps a running node from voting or storing entries; None if nothing is known."""
        return _obstacle_of(self.around(node), node, group)

    def lag(self, node: int, group: int = 0) -> LagSnapshot | None:
        """Return the time that a node needs to catch up; None if it is level with the others, or nobody knows.

        Both the leader and the node estimate it.
        """
        leader = self.leader(group)
        leader_state = None if leader is None else self.node(leader).group(group)
        lags = leader_state.lags if leader_state else None
        by_leader = next((lag for lag in lags or () if lag.node == node), None)
        node_frame = self.node(node)
        by_node = node_frame.snapshot.lag if node_frame.fresh and node_frame.snapshot else None
        if by_node is None:
            return by_leader
        # Prefer the node's estimate, which covers its other groups and earlier terms. But the leader knows the missing
        # bytes, so it wins if it finds the node too far behind to vote, and the node names the same cause or "apply".
        if by_leader and not by_leader.can_vote and by_node.cause in ("apply", by_leader.cause):
            return by_leader
        return by_node

    def cut_stores(self, row: PartitionSnapshot) -> set[int]:
        """Return the storage nodes of an active partition that a fault cuts off from its sequencer, in either direction."""
        if row.phase != "active":
            return set()
        # "Parcel" is the type of all messages of the distributed log.
        return {
            node
            for fault in self.faults
            for node in row.nodes
            if fault.cuts("Parcel", row.sequencer, node)
            or fault.cuts("Parcel", node, row.sequencer)
        }

    def caught_up(self, group: int = 0) -> tuple[int, ...]:
        """Return the healthy nodes that have applied everything that the leader has committed.

        A new leader knows what is committed only after it has committed an entry of its own term.
        """
        if len(self.parts) > 1:
            return tuple(
                node for part_frame in self.by_part() for node in part_frame.caught_up(group)
            )
        leader = self.leader(group)
        if leader is None or not self.node(leader).fresh:
            return ()
        leader_state = self.node(leader).group(group)
        assert leader_state is not None
        # Has the leader committed an entry of its last term? `log` has pairs of a first index and a term, so
        # `log[-2]` is where that term begins.
        if leader_state.log and leader_state.commit < min(leader_state.log[-2], leader_state.last):
            return ()
        return tuple(
            node
            for node in self.healthy(group)
            if (state := self.node(node).group(group))
            and state.applied >= leader_state.commit
            and self.node(node).knows("commit")
        )

    def late_ms(self, part: NodeFrame) -> int:
        """Return how much older the fresh status of the node `part` is than the newest status in the frame.

        The result is 0 up to `MOMENT_MS`, and for a status that is not fresh. Above 0, the node was busy, and its
        indexes must not be compared with the leader's.
        """
        if not part.fresh or part.snapshot_age_ms is None:
            return 0
        ages = (other.snapshot_age_ms or 0 for other in self.nodes if other.fresh)
        late = part.snapshot_age_ms - min(ages)
        return late if late > MOMENT_MS else 0

    def with_events(self, events: tuple[Event, ...]) -> ClusterFrame:
        """Return the same frame with other events."""
        return replace(self, events=events)

    def slimmed(self, groups_max: int) -> ClusterFrame:
        """Return the frame with at most `groups_max` groups: group 0, then the active ones, then those with low numbers.

        A group is kept or left out on all nodes. `groups` still has the full number.
        """
        if self.groups <= groups_max:
            return self
        active = {
            group.group
            for node_frame in self.nodes
            if node_frame.snapshot is not None
            for group in node_frame.snapshot.groups
            if not group.quiescent
        }
        order = sorted(range(self.groups), key=lambda group: (group != 0, group not in active))
        kept = frozenset(order[:groups_max])
        return replace(self, nodes=tuple(_slimmed(node_frame, kept) for node_frame in self.nodes))

    @property
    def has_watched_disks(self) -> bool:
        """Whether the metrics of the disks come from watching the files of a server or program."""
        return any(node_frame.reported and node_frame.reported.disk for node_frame in self.nodes)

    def encode(self) -> dict[str, Any]:
        """Return nested maps and lists of plain values, ready for msgpack or JSON."""
        document: dict[str, Any] = msgspec.to_builtins(self)
        return {"schema": FRAME_SCHEMA} | document

    @classmethod
    def decode(cls, document: object) -> ClusterFrame:
        """Decode the result of `encode`. `FrameError` if it is malformed or has another schema.

        Unknown keys are ignored, and missing ones get the default if there is one. So neighbouring
        versions understand each other.
        """
        if not isinstance(document, Mapping) or document.get("schema") != FRAME_SCHEMA:
            raise FrameError(f"not a frame of schema {FRAME_SCHEMA}")
        try:
            frame = msgspec.convert(document, cls)
        except msgspec.ValidationError as error:
            raise FrameError(f"malformed frame: {error}") from None
        if frame.knobs is None or "engine" in document["knobs"]:
            return frame
        # A frame of an earlier release has no knob "engine", so take the engine from the first node that names it.
        named = (
            node_frame.reported.map.engine
            for node_frame in frame.nodes
            if node_frame.reported and node_frame.reported.map.engine
        )
        return replace(frame, knobs=replace(frame.knobs, engine=next(named, frame.knobs.engine)))


def _linked(
    center: int | None, nodes: tuple[int, ...], cut: set[tuple[int, int]]
) -> tuple[int, ...]:
    """Return the nodes that have links to and from `center`, as Raft needs; none if `center` is not among them."""
    if center not in nodes:
        return ()
    return tuple(node for node in nodes if (center, node) not in cut and (node, center) not in cut)


def _as_fresh(node_frame: NodeFrame) -> NodeFrame:
    """Return the node with the age of its status capped, so that the status counts as fresh."""
    is_late = (node_frame.snapshot_age_ms or 0) > FRESH_MS
    return replace(node_frame, snapshot_age_ms=FRESH_MS) if is_late else node_frame


def _has_heard(leader_frame: NodeFrame, node_frame: NodeFrame) -> bool:
    """Tell whether a leader has heard a node since that node's process began. True if unknown."""
    silence_ms = leader_frame.silence_ms(node_frame.node)
    if silence_ms is None or node_frame.snapshot is None:
        return True
    uptime_ms = node_frame.snapshot.uptime_ns / 1e6 + (node_frame.snapshot_age_ms or 0)
    # Both sides count back from the frame's time, so each includes the age of its status.
    return silence_ms + (leader_frame.snapshot_age_ms or 0) <= uptime_ms


def _slimmed(node_frame: NodeFrame, kept: frozenset[int]) -> NodeFrame:
    """Return the node with only the groups in `kept`."""
    if node_frame.snapshot is None:
        return replace(
            node_frame,
            last_groups=tuple(state for state in node_frame.last_groups if state.group in kept),
        )
    groups = tuple(group for group in node_frame.snapshot.groups if group.group in kept)
    return replace(node_frame, snapshot=replace(node_frame.snapshot, groups=groups))


def _obstacle_of(frame: ClusterFrame, node: int, group: int) -> Obstacle | None:
    """Return what keeps a node from voting or storing entries; None if nothing is known.

    The frame has only the nodes of this node's part. The first cause that applies is the result.
    """
    node_frame = frame.node(node)
    if not node_frame.fresh or node_frame.snapshot is None:
        return None
    if node_frame.server and node_frame.server.is_failing:
        return Obstacle.NOT_READY
    if node not in frame.voters(group) and node not in frame.learners(group):
        return Obstacle.NO_VOTE
    if node_frame.snapshot.wal.disk_full:
        return Obstacle.DISK_FULL
    if node_frame.snapshot.wal.stalled_ns > STALLED_NS:
        return Obstacle.DISK_STALLED
    state = node_frame.group(group)
    lag = frame.lag(node, group)
    if state is not None and state.applied < state.start:
        return Obstacle.NEEDS_SNAPSHOT  # the entries to apply next are compacted
    # The leader's view of the lag comes after the disk checks, because a bad disk may cause the lag.
    lag_obstacle = _late_peers(frame, group).get(node)
    if lag_obstacle is not None:
        return lag_obstacle
    if not node_frame.stuck:
        follows = state is not None and state.leader == frame.leader(group)
        # Far behind: the node says so itself, or its leader finds it too far behind to lead.
        if node_frame.snapshot.lag or (follows and lag and not lag.can_lead):
            return Obstacle.FAR_BEHIND
        return Obstacle.NO_RECORDS if _misses_records(frame, node) else None
    # The node is stuck. `stuck` lists the affected groups; look for the cause at the leader of the first one.
    leader = frame.leader(node_frame.stuck[0])
    is_unheard = leader is not None and frame.node(leader).fresh and frame.node(leader).misses(node)
    if is_unheard:
        return Obstacle.UNHEARD
    # A node confirms no entry while it gets a snapshot, but that is progress.
    is_fetching = node_frame.snapshot.fetch_size and not node_frame.snapshot.snapshot_problem
    return Obstacle.NEEDS_SNAPSHOT if is_fetching else Obstacle.NO_PROGRESS


def _misses_records(frame: ClusterFrame, node: int) -> bool:
    """Tell whether a fault keeps the records of a distributed log from this node."""
    # "Parcel" is the type of all messages of the distributed log.
    if not any("Parcel" in fault.cut_messages for fault in frame.faults):
        return False
    logs = (
        node_frame.snapshot.dlog
        for node_frame in frame.nodes
        if node_frame.fresh and node_frame.snapshot and node_frame.snapshot.dlog
    )
    return any(node in frame.cut_stores(row) for log in logs for row in log.partitions)


def _late_peers(frame: ClusterFrame, group: int) -> dict[int, Obstacle]:
    """Return the followers that lag far behind the leader's log, each with `NEEDS_SNAPSHOT` or `FAR_BEHIND`."""
    leader = frame.leader(group)
    leader_state = None if leader is None else frame.node(leader).group(group)
    if leader is None or leader_state is None:
        return {}
    reported_last: dict[int, int] = {}
    if not frame.node(leader).fresh:  # then the followers' own statuses are newer
        reported_last = {
            node_frame.node: state.last
            for node_frame in frame.nodes
            if (state := node_frame.group(group))
        }
    lagging: dict[int, Obstacle] = {}
    for peer in leader_state.peers:
        last = reported_last.get(peer.node, -1)  # -1: rely on the leader's view alone
        unsent = leader_state.last - max(peer.next, last)
        if peer.state == ProgressState.COMPACTED.value and last < leader_state.start:
            lagging[peer.node] = Obstacle.NEEDS_SNAPSHOT
        # Counting entries is only the fallback for a leader that reports no `lags`.
        elif leader_state.lags is None and unsent >= FAR_BEHIND_ENTRIES:
            lagging[peer.node] = Obstacle.FAR_BEHIND
    return lagging
