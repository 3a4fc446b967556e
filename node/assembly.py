"""Creates the groups of one node from its recovered log. A process and the simulator both use this."""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import msgspec

from node.config import APPEND_BATCHES_MAX, ELECTION_MS, NodeConfig
from node.dlog.service import Dlog, DlogPorts
from node.engines.directory import EngineDirectory
from node.kv.commands import as_first_of_term, encode_noop
from node.kv.machine import KeyValueMachine
from node.limits import LOG_STATES, LOG_STATES_SMALL
from node.policy.preference import preferred_node
from node.policy.readiness import OwnLags
from node.policy.state import PolicyConfig
from node.ports import (
    Clock,
    IsCrossing,
    LogStore,
    ReplySink,
    SnapshotError,
    StateMachine,
    StoredGroup,
    Transport,
    Unsent,
    never_crossing,
)
from node.raft.core import Core
from node.raft.log_view import LogView
from node.raft.types import (
    HOLD_BYTES_MAX,
    NO_NODE,
    CoreConfig,
    GroupId,
    HardState,
    Index,
    LogStart,
    NodeId,
    Term,
)
from node.runtime.budget import WORK_MIN
from node.runtime.compaction import CompactionPolicy, CompactionPorts, Compactor
from node.runtime.failure_detector import FailureDetector
from node.runtime.group import ActiveGroups, GroupRuntime, GroupStart
from node.runtime.group_table import GroupTable
from node.runtime.multiraft import MultiRaft, TurnPorts
from node.runtime.shared import Shared
from node.runtime.snapshot_service import SnapshotService
from node.runtime.write_meter import WriteMeter
from node.storage.snapshots import SnapshotStore
from node.storage.transfer import PIECE_BYTES, SnapshotTransfer
from node.tracing.messages import MessageTrace
from node.wire.codec import batch_builder
from node.wire.compression import BatchCompression
from wal.common.quantities import MS, SECOND
from wal.compression import CODECS, Codec

SNAPSHOT_SEGMENTS: Final = 3
"""Log segments between two snapshots, at least."""


@dataclass(frozen=True, slots=True)
class Member:
    """One node: its number, the voters and its timers (ms). The groups are 0 to `groups` - 1."""

    node: NodeId
    voters: tuple[NodeId, ...]
    seed: int
    groups: int = 1
    heartbeat_ms: int = 50
    election_ms_min: int = 150
    election_ms_max: int = 300
    preferred_leader: NodeId = NO_NODE
    compaction: CompactionPolicy = field(default_factory=CompactionPolicy)
    compression: Codec = Codec.NONE
    hold_bytes_max: int = HOLD_BYTES_MAX
    piece_bytes: int = PIECE_BYTES
    noop: bytes = encode_noop()
    """What the node writes when it begins to lead."""
    dlog_groups: int = 0
    """So many further groups are for the partitions of logs."""
    incarnation: int = field(default=0, kw_only=True)
    """The number of this process (`node.transport.incarnations`)."""
    announces_commit: bool = field(default=False, kw_only=True)
    """See `CoreConfig`. It applies to group 0."""
    pre_vote: bool = field(default=True, kw_only=True)
    timers_only: bool = field(default=False, kw_only=True)
    append_batches: int = field(default=APPEND_BATCHES_MAX, kw_only=True)
    hurries: bool = field(default=False, kw_only=True)
    """Whether the first timeout of a new cluster is short. There is no leader yet that it could disturb."""
    has_gateway: bool = field(default=False, kw_only=True)
    """Whether the timers may be long. With `hurries`, every new group begins as with the default ones."""
    elects_as_etcd: bool = field(default=False, kw_only=True)
    """`timers_only` for group 0."""
    has_ledger: bool = field(default=False, kw_only=True)

    def core_config(self, group: GroupId) -> CoreConfig:
        """Return the configuration of one group's core.

        All groups prefer `preferred_leader`, if it is a voter. Otherwise, with several groups, each
        prefers another node. That spreads the leaders over the nodes.
        """
        voters = sorted(self.voters)
        # A node that has joined later is not among the first voters, and uses its number as its place.
        place = voters.index(self.node) if self.node in voters else self.node
        is_chosen = self.preferred_leader in voters
        # The nodes are ranked for elections, and the preferred node has rank 0. With `ranks` 1, all are equal.
        ranks = len(voters) if self.groups > 1 or group > 0 or is_chosen else 1
        preferred_place = voters.index(preferred_node(group, voters, self.preferred_leader))
        return CoreConfig(
            group=group,
            node=self.node,
            voters=self.voters,
            seed=self.seed + group,
            # The rank is the distance from the preferred node. A lower rank draws shorter election timeouts.
            rank=(place - preferred_place) % ranks,
            ranks=ranks,
            heartbeat_ns=self.heartbeat_ms * MS,
            election_ns_min=self.election_ms_min * MS,
            election_ns_max=self.election_ms_max * MS,
            hold_bytes_max=self.hold_bytes_max,
            incarnation=self.incarnation,
            # As in etcd, followers learn of a commit at once. Only group 0 does this, because it holds etcd's keys.
            announces_commit=self.announces_commit and group == 0,
            pre_vote=self.pre_vote,
            # Whether only a timeout, and not a broken connection, starts an election.
            timers_only=self.timers_only or (self.elects_as_etcd and group == 0),
            message_batches_max=self.append_batches,
        )

    def policy_config(self, config: CoreConfig) -> PolicyConfig:
        """Return the leadership policy for the group of `config`: which node should lead it, if any.

        The user's `preferred_leader` is binding only for the groups that hold keys.
        """
        is_chosen = self.preferred_leader in self.voters and config.group < self.groups
        preferred = preferred_node(config.group, self.voters, self.preferred_leader)
        return PolicyConfig(
            # With a single rank, all nodes are equal and none is preferred.
            preferred=preferred if config.ranks > 1 else NO_NODE,
            leader_nodes=(self.preferred_leader,) if is_chosen else (),
            is_chosen=is_chosen,
            # `timers_only` is set in slow motion, where the leadership stays where it is.
            keeps_leader=self.timers_only,
        )


def member_of(config: NodeConfig, incarnation: int) -> Member:
    """Translate a node's configuration file into the `Member` from which its groups are assembled."""
    return Member(
        node=NodeId(config.node),
        voters=tuple(NodeId(voter) for voter in config.voters),
        seed=config.seed,
        groups=config.groups,
        heartbeat_ms=config.timers.heartbeat_ms,
        election_ms_min=config.timers.election_ms_min,
        election_ms_max=config.timers.election_ms_max,
        preferred_leader=NodeId(config.preferred_leader),
        compaction=CompactionPolicy(
            SNAPSHOT_SEGMENTS * config.wal.segment_bytes,
            config.retain_bytes or config.wal.segment_bytes,
            retain_ns=config.retain_s * SECOND,
            log_states=LOG_STATES,
            log_states_small=LOG_STATES_SMALL,
            work_min=WORK_MIN,
            # Groups that write little keep less log, unless the user has asked for a certain amount.
            shares_trailing=not config.retain_bytes,
        ),
        compression=CODECS[config.compression],
        # A new leader's no-op entry gives all replicas two settings: the size limit of the key history, and the
        # revision of an empty store (1 with etcd's API, else 0).
        noop=encode_noop(config.history_bytes_max, int(config.etcd)),
        dlog_groups=config.dlog_groups,
        incarnation=incarnation,
        announces_commit=config.etcd,
        pre_vote=config.pre_vote,
        timers_only=config.slow,
        append_batches=config.append_batches,
        # In slow motion or with held messages, the user wants to watch the first election, so it is not hurried.
        hurries=not (config.slow or config.hold),
        has_gateway=config.etcd or config.kafka,
        elects_as_etcd=config.elects_as_etcd,
        has_ledger=config.engine == "ledger",
    )


class Ports(msgspec.Struct, frozen=True):
    """The implementations of `node.ports` for one node."""

    clock: Clock
    transport: Transport
    store: LogStore
    replies: ReplySink
    snapshots: SnapshotStore | None = None
    """None: the logs are never released."""
    engines: Sequence[EngineDirectory] = ()
    """One for each group. Empty: the state is in memory."""
    dlog: DlogPorts | None = None
    say: Callable[[str], None] = lambda _: None
    """See `Shared.say`."""
    is_crossing: IsCrossing = never_crossing
    unsent: Callable[[], Unsent] = Unsent
    trace: MessageTrace | None = None
    """Where the node notes its syncs, and what its cores remark. None: nobody reads that."""
    wrap_machine: Callable[[GroupId, StateMachine], StateMachine] = lambda _, machine: machine
    """Gets the restored machine of each group, and returns the one to use. The simulator observes it in this way."""


def assemble(member: Member, stored: Mapping[GroupId, StoredGroup], ports: Ports) -> MultiRaft:
    """Create a node's runtime and its groups from the recovered log. Nothing is applied or sent yet.

    The groups that hold keys are always created. A group for partitions is created now only if the log has data of
    it, and otherwise at its first use.
    """
    trace = ports.trace or MessageTrace(ports.clock.now_ns)
    detector = FailureDetector(member.core_config(GroupId(0)))
    factory = _GroupFactory(member, stored, ports, detector)
    key_numbers = map(GroupId, range(member.groups))
    groups = {number: factory.create(number) for number in key_numbers}
    dlog_groups = member.dlog_groups if ports.dlog is not None else 0
    dlog_numbers = range(member.groups, member.groups + dlog_groups)
    unused = {number: partial(factory.create, number) for number in map(GroupId, dlog_numbers)}
    table = GroupTable(groups, unused, factory.active, detector, ports.clock, remarks=trace.remarks)
    turn_ports = TurnPorts(
        clock=ports.clock,
        store=ports.store,
        transport=ports.transport,
        is_crossing=ports.is_crossing,
        unsent=ports.unsent,
        trace=trace,
    )
    snapshots = _snapshot_service(member, table, ports)
    node = MultiRaft(table, detector, snapshots, factory.shared, turn_ports)
    # Create the groups for partitions of which the log has data.
    for number in sorted(unused.keys() & stored.keys()):
        table.join(number)
    if ports.dlog is not None and dlog_numbers:
        node.service = Dlog(
            node, dlog_numbers, ports.dlog, (ports.transport, ports.replies, ports.store)
        )
    return node


def _snapshot_service(member: Member, table: GroupTable, ports: Ports) -> SnapshotService | None:
    """Return the compactor and the transfer of a node; None if it has no place for snapshots."""
    if ports.snapshots is None:
        return None
    compaction_ports = CompactionPorts(ports.store, ports.snapshots, ports.clock)
    compactor = Compactor(table.groups, compaction_ports, member.compaction)
    transfer = SnapshotTransfer(member.node, ports.snapshots, member.piece_bytes, ports.is_crossing)
    return SnapshotService(table.groups, compactor, transfer, ports.transport)


class _GroupFactory:
    """Creates the groups of one node, at its start or when a partition needs one."""

    def __init__(
        self,
        member: Member,
        stored: Mapping[GroupId, StoredGroup],
        ports: Ports,
        detector: FailureDetector,
    ) -> None:
        self.shared = Shared(
            compression=BatchCompression(member.compression, ports.clock.now_ns),
            meter=WriteMeter(ports.clock.now_ns),
            say=ports.say,
            has_ledger=member.has_ledger,
        )
        self.active: ActiveGroups = {}
        self._member = member
        self._stored = dict(stored)
        self._ports = ports
        self._detector = detector
        self._own_lags = OwnLags()
        """How far this node lags in each group. All groups share it, to decide whether the node is fit to lead."""

    def create(self, number: GroupId) -> GroupRuntime:
        """Create a group from what the log has of it. Raises SnapshotError."""
        ports = self._ports
        holds_keys = number < self._member.groups
        noop = self._member.noop if holds_keys else encode_noop()
        # In a group with keys, a new leader's first no-op also renews all leases.
        core = self._create_core(number, as_first_of_term(noop) if holds_keys else noop)
        machine, start = _restore_machine(core, ports, noop)
        group = GroupRuntime(
            core,
            ports.wrap_machine(number, machine),
            ports.store,
            ports.replies,
            shared=self.shared,
            active_groups=self.active,
            start=start,
        )
        group.policy.own_lags = self._own_lags
        group.policy.config = self._member.policy_config(core.config)
        return group

    def _create_core(self, number: GroupId, first_entry: bytes) -> Core:
        """Create a core that appends `first_entry` whenever it becomes the leader."""
        now = self._ports.clock.now_ns()
        # The list of recovered batches is large, and is not needed again.
        stored = self._stored.pop(number, None) or StoredGroup(number, HardState(), LogStart(), ())
        core = Core(
            self._member.core_config(number),
            stored.hard_state,
            LogView(stored.start, stored.batches),
            batch_builder(number, first_entry),
            now,
            contacts=self._detector.contacts,
            arrivals=self._detector.arrivals,
        )
        # The previous process may have promised a leader not to campaign during that leader's read lease.
        core.keep_earlier_promise(now)
        # A group that is still in term 0 has never had a leader.
        if self._member.hurries and not stored.hard_state.term:
            self._hurry_first_election(core, now)
        return core

    def _hurry_first_election(self, core: Core, now: int) -> None:
        """Shorten the first election timeout of a new group, which has no leader that it could disturb.

        A cluster that serves etcd's or Kafka's API (`has_gateway`) may have long timeouts. Then scale this one down to
        the default range, `ELECTION_MS`. Otherwise, a group that holds keys skips nine tenths of the minimum timeout,
        and other groups keep their timeout. A negative `postpone` moves the timer earlier.
        """
        member = self._member
        usual_ms_min, usual_ms_max = ELECTION_MS
        if member.has_gateway and member.election_ms_min > usual_ms_min:
            timeout_ns = core.next_deadline - now
            usual_ns = timeout_ns * usual_ms_max // member.election_ms_max
            core.postpone(usual_ns - timeout_ns)
        elif core.config.group < member.groups:
            core.postpone(-core.config.election_ns_min * 9 // 10)  # the random part stays


def _restore_machine(core: Core, ports: Ports, noop: bytes) -> tuple[KeyValueMachine, GroupStart]:
    """Rebuild a group's state machine at a start, and return it with a description of what it holds.

    An engine on disk keeps its state, unless that is older than the snapshot or does not match the log. Otherwise
    the machine loads the newest snapshot, if there is one. Raises SnapshotError.
    """
    group = core.config.group
    disk = ports.engines[group] if group < len(ports.engines) else None
    machine = KeyValueMachine(disk=disk)
    # `trust` marks the engine's files as complete, so that the next start may use them too.
    if disk is not None:
        disk.trust()  # if the snapshot is damaged, the engine is the only good copy here
    snapshot = ports.snapshots.newest(group, core.log.start.index) if ports.snapshots else None
    # The index up to which the engine has kept its state on disk; 0 if it has none.
    kept = Index(machine.state.index)
    is_behind = snapshot is not None and kept < snapshot.place.index
    if disk and kept and (is_behind or not core.log.matches(kept, Term(machine.state.term))):
        disk.clear(f"the log does not continue from the engine's index {kept}")
        machine = KeyValueMachine(disk=disk)
        kept = Index(0)
        disk.trust()
    if snapshot is not None:
        # Even if the engine has the state, the chunks are read and checked: the next power cut would need them.
        steps = snapshot.chunks if kept else machine.load(snapshot.chunks)
        try:
            # This runs the iterator to its end.
            deque(steps, maxlen=0)
        except ValueError as error:
            raise SnapshotError(snapshot.path, str(error)) from None
    start = GroupStart(noop=noop, snapshot=snapshot, kept=kept, machine_on_disk=disk is not None)
    return machine, start
