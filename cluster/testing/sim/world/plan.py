"""A plan is what one seed stands for: sizes, latencies, policies and the list of faults."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Literal, get_args

from cluster.emulator.knobs.timers import fitting_timers
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.liveness.lasting import Lasting, draw_lasting
from cluster.testing.sim.world.machines import Machines, draw_machines
from cluster.testing.sim.world.network import LinkProfile
from cluster.testing.sim.world.policies import PolicyChange, SyncTurn, draw_policy_changes
from cluster.testing.sim.world.schedule import (
    ALL_KINDS,
    CLOCKS,
    DEATHS,
    LIVES,
    FaultKind,
    Rings,
    ScheduledFault,
    draw_faults,
    draw_lives,
)
from cluster.testing.sim.world.timers import TimerChange, draw_timer_changes
from node.config import Timers
from node.dlog.copysets import RULES
from node.dlog.quorums import Replication
from node.raft.types import HOLD_BYTES_MAX
from node.runtime.compaction import CompactionPolicy
from node.storage.transfer import PIECE_BYTES
from wal import SyncPolicy
from wal.common.quantities import MS, SECOND
from wal.compression import Codec
from wal.faults.draws import Stream
from wal.policy import Prepare

Profile = Literal[
    "lite",
    "swarm",
    "soak",
    "dlog",
    "transactions",
    "settings",
    "failover",
    "policies",
    "syncs",
    "timers",
    "hardware",
]
DEFAULT_PROFILE: Profile = "lite"
PROFILES: tuple[Profile, ...] = get_args(Profile)
"""lite: five nodes and eight virtual seconds, every kind of fault. swarm: sizes, latencies and the
kinds of faults themselves are drawn. soak: a minute of many faults. dlog: producers and consumers of a
distributed log, instead of clients of the map. transactions: the same in transactions, and Percolator.
settings: a log whose settings and members change while group 0 lags. failover: three nodes that lose
one leader after the other. policies: swarm or dlog, while the nodes change their sync policies.
syncs: swarm or dlog, while syncs are switched off and on, members change and the power fails.
timers: three nodes serve lease reads and lose their leader, while each changes its timers.
hardware: one of the others on emulated disks, NICs and regions, which may change."""


_SEGMENT_BYTES = 64 << 10
_FILL_STEP_BYTES = 16 << 10
_JOB_RECORDS = (2, 8, 256)
_LITE_FAULTS = (3, 7)
_LITE_OPERATIONS_MIN = 60
_SOAK_FAULTS = (30, 60)
_SHORT_HOLD_PERMILLE = 600
_SOAK_RARE = (2, 3, 4, 5)
_MODES_PERMILLE = 250
_STRAGGLERS_PERMILLE = 330
_LEARNERS_PERMILLE = 400
_LEASES_PERMILLE = 200
_NARROW_PERMILLE = 150
READS = ("linearizable", "lease", "lease", "follower", "stale:0.2")
"""The modes of reads, in the seeds that use them."""
_PREPARATIONS: tuple[Prepare, ...] = ("recycle", "append", "zero_fill", "fallocate")


@dataclass(frozen=True, slots=True)
class Plan:
    """Everything that a world needs to know. `faults` may be replaced by a shorter list."""

    seed: int
    nodes: int
    groups: int
    clients: int
    operations: int
    """Per client, before the last operation, which must be acknowledged."""
    keys: int
    safety_ns: int
    """Faults begin before this time; then everything heals."""
    liveness_ns: int
    """How long a healed cluster may take until it answers and all nodes agree."""
    heartbeat_ms: int
    election_ms_min: int
    election_ms_max: int
    links: LinkProfile
    policy: SyncPolicy
    faults: tuple[ScheduledFault, ...]
    disk: DiskTimes = field(default_factory=DiskTimes)
    compaction: CompactionPolicy = field(default_factory=CompactionPolicy)
    compression: Codec = Codec.NONE
    """Not drawn, because a seed must mean the same whatever packages are installed."""
    value_bytes: tuple[int, ...] = (8, 60, 60, 700, 2500)
    """The possible sizes of values. A torn write needs writes of several sectors."""
    hold_bytes_max: int = HOLD_BYTES_MAX
    """How much log is kept for a node that is behind. Beyond that it gets a snapshot."""
    piece_bytes: int = PIECE_BYTES
    """How much of a snapshot travels in one message."""
    turn_ns: int = 20_000
    """From the arrival of a message to the turn that handles it."""
    apply_ns: int = 5 * MS
    """The slice of `MultiRaft.turn`; 0 applies one batch per turn."""
    codec: bool = False
    """Whether peer messages travel as the bytes of `node.wire.codec`."""
    torn: bool = False
    """Whether a power cut tears (some unsynced sectors survive) instead of losing all of them."""
    reports_death: bool = True
    """Whether peers and clients notice a dead process at once, as a broken connection tells."""
    operations_min: int = 0
    """Per client. A client with fewer operations at the end of the faults goes on, without pauses."""
    pace_ns: int = 100 * MS
    """Longest pause of a client of one operation at a time, between two of them."""
    skipped: tuple[tuple[int, int], ...] = ()
    """Operations that are left out: (client, number), both from 1."""
    profile: str = ""
    """The profile of the drawn plan; empty for other plans."""
    reads: tuple[str, ...] = ("linearizable",)
    """The modes from which clients choose for each read (`cluster.client.types.read_mode`)."""
    virtual_ns_min: int = 0
    """How long the world runs at least, also if all nodes agree earlier."""
    dlog_groups: int = 0
    """Further groups, for partitions. With them, the clients use a log (`cluster.testing.sim.world.dlog`)."""
    transactions: bool = False
    """Whether they use transactions (`cluster.testing.sim.world.transactions`)."""
    leases: bool = field(default=False, kw_only=True)
    """Whether one more client holds leases of keys (`cluster.testing.sim.world.holder`). It needs one group."""
    log_settings: bool = field(default=False, kw_only=True)
    """Whether the log's settings change while group 0 lags (`cluster.testing.sim.world.log_settings`)."""
    policy_changes: tuple[PolicyChange, ...] = field(default=(), kw_only=True)
    sync_turns: tuple[SyncTurn, ...] = field(default=(), kw_only=True)
    """With them, the users of a log are those of `cluster.testing.sim.world.sync_users`."""
    sync_delay_ns: int = field(default=0, kw_only=True)
    """The knob `sync_ms`: it is added to each sync."""
    snapshots_at_ns: tuple[int, ...] = field(default=(), kw_only=True)
    """When the leader of the first group, or of the first partition, is asked for snapshots."""
    moves_records: bool = field(default=False, kw_only=True)
    """Whether leaving nodes run until others have their records (`cluster.testing.sim.world.members`)."""
    learners: bool = field(default=False, kw_only=True)
    """Whether each membership change also adds a permanent learner (`cluster.testing.sim.world.members`)."""
    cuts_after_retiring: bool = field(default=False, kw_only=True)
    """Whether all nodes lose power as soon as a node has left while syncs are off."""
    rings: Rings = field(default="neighbours", kw_only=True)
    timer_changes: tuple[TimerChange, ...] = field(default=(), kw_only=True)
    """The first timers return when everything heals."""
    machines: tuple[Machines, ...] = field(default=(), kw_only=True)
    """`links` and `disk` add to their times."""
    lasting: Lasting | None = field(default=None, kw_only=True)
    """None: everything heals at once, and the cluster need not become quiet."""
    stragglers: int = field(default=0, kw_only=True)
    """Permille of the messages of elections that arrive late (`cluster.testing.sim.world.stragglers`)."""

    @property
    def timers(self) -> Timers:
        """The timers with which the nodes begin."""
        return Timers(self.heartbeat_ms, self.election_ms_min, self.election_ms_max)

    @property
    def keeps_time(self) -> bool:
        """Whether no fault changes a clock. Only then do leases and ages of reads promise anything."""
        return all(fault.kind not in CLOCKS for fault in self.faults)

    @property
    def node_ids(self) -> tuple[int, ...]:
        """The nodes, 1 to n."""
        return tuple(range(1, self.nodes + 1))


def draw_plan(seed: int, profile: Profile = DEFAULT_PROFILE) -> Plan:
    """Draw the plan of a seed. ValueError for a profile that does not exist."""
    if profile not in PROFILES:
        raise ValueError(f"profile {profile!r} is not one of {', '.join(PROFILES)}")
    plan = replace(_with_lives(_DRAWN[profile](seed)), rings="majority")
    lasting = draw_lasting(seed, plan.election_ms_max, has_log=plan.dlog_groups > 0)
    if plan.policy.job_records_max < _JOB_RECORDS[-1] or plan.policy_changes or plan.sync_turns:
        lasting = replace(
            lasting, slow_ns=0
        )  # without group commit, the clients would overload that disk
    plan = replace(plan, lasting=lasting)
    if plan.groups == 1 and not plan.dlog_groups:
        plan = replace(plan, leases=Stream(seed, "leases").chance(_LEASES_PERMILLE))
    if any(fault.kind is FaultKind.MEMBERS for fault in plan.faults):
        plan = replace(plan, learners=Stream(seed, "learners").chance(_LEARNERS_PERMILLE))
    hold = Stream(seed, "hold")
    if hold.chance(_SHORT_HOLD_PERMILLE):
        # A node that was down for a while needs a snapshot.
        kept, piece = hold.below(3_000), hold.pick((500, 2_000, PIECE_BYTES))
        plan = replace(plan, hold_bytes_max=kept, piece_bytes=piece)
        if (narrow := Stream(seed, "narrow links")).chance(_NARROW_PERMILLE):
            plan = _narrowed(plan, narrow)
    if Stream(seed, "read modes").chance(_MODES_PERMILLE):
        plan = replace(plan, reads=READS)
    if not plan.dlog_groups and (late := Stream(seed, "stragglers")).chance(_STRAGGLERS_PERMILLE):
        plan = replace(plan, reads=READS, stragglers=late.pick((150, 300, 450)))
    corrupts = any(fault.kind is FaultKind.CORRUPT for fault in plan.faults)
    if corrupts and Stream(seed, "codec").chance(500):
        return replace(plan, codec=True)  # without bytes there is no bit to flip
    return plan


def _narrowed(plan: Plan, stream: Stream) -> Plan:
    """Narrow the links. The largest piece of a snapshot takes 2.5 s, and many snapshots have several."""
    rate, snapshot_rate = stream.pick((0, 0, 50_000, 200_000)), stream.between(1_000, 1_500)
    links = replace(plan.links, rate=rate, snapshot_rate=snapshot_rate)
    return replace(
        plan, links=links, piece_bytes=5 * snapshot_rate // 2, value_bytes=(60, 2500, 2500)
    )


def _with_lives(plan: Plan) -> Plan:
    """Add faults of `LIVES`. The judges of a distributed log know no restore."""
    kinds = [kind for kind in LIVES if kind is not FaultKind.RESTORE or not plan.dlog_groups]
    first = max(fault.number for fault in plan.faults) + 1
    lives = draw_lives(plan.seed, first, plan.safety_ns, plan.election_ms_max * MS, kinds)
    if not lives:
        return plan
    faults = sorted((*plan.faults, *lives), key=lambda fault: (fault.at_ns, fault.number))
    return replace(plan, faults=tuple(faults))


def _draw_swarm(seed: int) -> Plan:
    stream = Stream(seed, "plan")
    nodes = stream.pick((3, 3, 3, 3, 5, 5, 5, 7, 1, 2))
    groups = stream.pick((1, 1, 1, 1, 2, 2, 3, 4))
    clients = stream.between(2, 4)
    fast = stream.chance(700)
    safety_ns = stream.between(3500, 6500) * MS
    small = stream.chance(500)
    sliced = stream.chance(400)
    heartbeat_ms = stream.pick((20, 50, 50, 50, 100))
    policy = _draw_policy(stream, small)
    operations = -(-stream.between(80, 130) // clients)
    return Plan(
        seed=seed,
        nodes=nodes,
        groups=groups,
        clients=clients,
        operations=operations,
        pace_ns=2 * safety_ns // operations,
        keys=stream.between(2, 6),
        safety_ns=safety_ns,
        liveness_ns=12 * SECOND,
        heartbeat_ms=heartbeat_ms,
        election_ms_min=3 * heartbeat_ms,
        election_ms_max=6 * heartbeat_ms,
        links=_draw_links(stream, fast),
        policy=policy,
        faults=draw_faults(seed, safety_ns, _draw_kinds(seed)),
        profile="swarm",
        disk=_draw_disk(stream),
        compaction=_draw_compaction(seed),
        turn_ns=stream.pick((200_000, MS, 3 * MS) if sliced else (5_000, 20_000, 200_000)),
        apply_ns=0 if sliced else 5 * MS,
        codec=stream.chance(60),
        torn=stream.chance(600),
        reports_death=stream.chance(600),
    )


def _draw_lite(seed: int) -> Plan:
    """Draw five nodes on a quiet network for eight virtual seconds; faults begin in the first six."""
    stream = Stream(seed, "lite")
    clients = stream.between(2, 4)
    heartbeat_ms = stream.between(100, 250)
    safety_ns = 6 * SECOND
    small = stream.chance(500)
    policy = _draw_policy(stream, small)
    operations = -(-stream.between(84, 110) // clients)
    return Plan(
        seed=seed,
        nodes=5,
        groups=1,
        clients=clients,
        operations=operations,
        operations_min=-(-_LITE_OPERATIONS_MIN // clients),
        pace_ns=2 * safety_ns // operations,
        keys=stream.between(1, 4),
        safety_ns=safety_ns,
        liveness_ns=20 * SECOND,
        heartbeat_ms=heartbeat_ms,
        election_ms_min=3 * heartbeat_ms,
        election_ms_max=6 * heartbeat_ms,
        links=_draw_links(stream, fast=True),
        policy=policy,
        faults=draw_faults(seed, safety_ns, counts=_LITE_FAULTS),
        disk=_draw_disk(stream),
        compaction=_draw_compaction(seed),
        turn_ns=stream.pick((20_000, 200_000, MS)),
        apply_ns=0 if stream.chance(300) else 5 * MS,
        codec=stream.chance(30),
        torn=stream.chance(600),
        reports_death=stream.chance(600),
        profile="lite",
        virtual_ns_min=8 * SECOND,
    )


def _draw_soak(seed: int) -> Plan:
    """Draw a minute of many faults over what swarm draws, with more nodes and operations."""
    plan = _draw_swarm(seed)
    stream = Stream(seed, "soak")
    return replace(
        plan,
        nodes=stream.pick((3, 5, 5, 7)),
        operations=10 * plan.operations,
        safety_ns=60 * SECOND,
        faults=draw_faults(seed, 60 * SECOND, counts=_SOAK_FAULTS, rare=_SOAK_RARE),
        profile="soak",
    )


def draw_replication(seed: int, nodes: int) -> Replication:
    """Draw how the log of a seed copies its records."""
    stream = Stream(seed, "replication")
    n, w = stream.pick(((3, 2), (3, 2), (3, 2), (2, 2), (3, 3), (3, 1), (2, 1), (4, 3)))
    r = stream.pick((1, 1, 2))
    return Replication(min(n, nodes), min(w, nodes), min(r, nodes), stream.pick(RULES), block=8)


def _draw_dlog(seed: int) -> Plan:
    """Draw a swarm for a log. If W is above 1, one node may lose its disk or be replaced."""
    stream, safety_ns = Stream(seed, "dlog"), 4 * SECOND
    nodes = stream.pick((3, 3, 4, 5, 5))
    kinds = set(_draw_kinds(seed)) - {
        FaultKind.ROT,
        FaultKind.WIPE,
        FaultKind.SWAP,
        FaultKind.MEMBERS,
    }
    faults = list(draw_faults(seed, safety_ns, kinds))
    if draw_replication(seed, nodes).w > 1 and stream.chance(300):
        kind = stream.pick((FaultKind.WIPE, FaultKind.MEMBERS))
        faults.append(
            ScheduledFault(len(faults), stream.between(SECOND, safety_ns), kind, "leader", MS, 1)
        )
    return replace(
        _draw_swarm(seed),
        nodes=nodes,
        groups=1,
        dlog_groups=stream.pick((1, 1, 2)),
        clients=2,
        operations=25,
        pace_ns=300 * MS,
        safety_ns=safety_ns,
        liveness_ns=60 * SECOND,
        heartbeat_ms=80,
        election_ms_min=240,
        election_ms_max=480,
        faults=tuple(faults),
        profile="dlog",
    )


def _draw_settings(seed: int) -> Plan:
    """Draw a log with a late restart and a slow replay. A node may leave, and another one join later."""
    plan, stream = _draw_dlog(seed), Stream(seed, "settings")
    faults = [x for x in plan.faults if x.kind not in (FaultKind.WIPE, FaultKind.MEMBERS)][:3]
    story = [(5, FaultKind.CRASH, stream.pick(("all", "all", "leader")), 0)]
    if stream.chance(500):
        story.append((4, FaultKind.MEMBERS, "none", 1))
        if draw_replication(seed, plan.nodes).w > 1:
            story.append((1, FaultKind.MEMBERS, "one", 0))
    first = max(fault.number for fault in plan.faults) + 1
    for number, (second, kind, victims, amount) in enumerate(story, first):
        at_ns = second * SECOND + stream.below(SECOND)
        faults.append(ScheduledFault(number, at_ns, kind, victims, 50 * MS, amount))
    return replace(
        plan,
        operations=40,
        safety_ns=7 * SECOND,
        faults=tuple(sorted(faults, key=lambda fault: (fault.at_ns, fault.number))),
        turn_ns=stream.pick((MS, 5 * MS)),
        apply_ns=0,
        log_settings=True,
        profile="settings",
    )


def _draw_failover(seed: int) -> Plan:
    """Draw three busy nodes. Each fault hits the leader, at about the time when the one before it ends."""
    stream, at_ns, faults = Stream(seed, "failover"), 400 * MS, []
    for number in range(stream.between(3, 5)):
        kind = stream.pick((FaultKind.CUT, FaultKind.CUT, FaultKind.CUT_OUT, FaultKind.CRASH))
        lasts_ns = stream.between(250, 500) * MS
        faults.append(ScheduledFault(number, at_ns, kind, "leader", lasts_ns))
        at_ns += lasts_ns + stream.between(-80, 40) * MS
    return replace(
        _draw_lite(seed),
        nodes=3,
        clients=3,
        operations=15,
        operations_min=0,
        pace_ns=at_ns // 15,
        safety_ns=at_ns,
        heartbeat_ms=50,
        election_ms_min=150,
        election_ms_max=300,
        faults=tuple(faults),
        profile="failover",
        virtual_ns_min=0,
    )


def _draw_policies(seed: int) -> Plan:
    plan = _draw_dlog(seed) if Stream(seed, "users").chance(200) else _draw_swarm(seed)
    changes = draw_policy_changes(seed, plan.nodes, plan.safety_ns)
    return replace(plan, policy_changes=changes, profile="policies")


def _draw_timers(seed: int) -> Plan:
    """A follower often restarts just after the leader was lost, while the lease still relies on its promise."""
    stream, losses_ns = Stream(seed, "timer faults"), (700 * MS, 2_500 * MS)
    faults: list[ScheduledFault] = []
    for at_ns in losses_ns:
        kind = stream.pick((*[FaultKind.CUT] * 4, FaultKind.PAUSE, FaultKind.CRASH))
        faults.append(ScheduledFault(len(faults), at_ns, kind, "leader", 1_400 * MS))
        if stream.chance(400):
            soon_ns = at_ns + stream.between(1, 20) * MS
            faults.append(ScheduledFault(len(faults), soon_ns, FaultKind.CRASH, "followers", MS))
    if len(faults) == len(losses_ns):  # every seed restarts a node under changed timers
        faults.append(ScheduledFault(len(faults), 3_950 * MS, FaultKind.CRASH, "followers", MS))
    return replace(
        _draw_lite(seed),
        nodes=3,
        clients=4,
        keys=2,
        faults=tuple(faults),
        reads=("lease",),
        pace_ns=20 * MS,
        operations=200,
        safety_ns=4 * SECOND,
        virtual_ns_min=0,
        profile="timers",
        timer_changes=draw_timer_changes(seed, 3, losses_ns),
    )


def _draw_hardware(seed: int) -> Plan:
    """If the hardware needs longer timers, the faults and the clients slow down as much."""
    bases: tuple[Profile, ...] = (
        "swarm",
        "swarm",
        "failover",
        "dlog",
        "dlog",
        "settings",
        "transactions",
    )
    plan = _DRAWN[Stream(seed, "base").pick(bases)](seed)
    drawn = draw_machines(seed, plan.safety_ns)
    fitting = (fitting_timers(machines.hardware) for machines in drawn)
    timers = max(plan.timers, *fitting, key=lambda each: each.election_ms_min)

    def slowed(ns: int) -> int:
        return ns * timers.election_ms_min // plan.election_ms_min

    faults = (
        replace(x, at_ns=slowed(x.at_ns), duration_ns=slowed(x.duration_ns)) for x in plan.faults
    )
    return replace(
        plan,
        **timers._asdict(),
        machines=tuple(replace(x, at_ns=slowed(x.at_ns)) for x in drawn),
        faults=tuple(faults),
        safety_ns=slowed(plan.safety_ns),
        liveness_ns=slowed(plan.liveness_ns),
        pace_ns=slowed(plan.pace_ns),
        disk=DiskTimes(),
        profile="hardware",
    )


_SLOW_SYNCS_PERMILLE = 40
_SCRIPTED_PERMILLE = 200
_Unnumbered = tuple[int, FaultKind, str, int, int]
"""The fields of a `ScheduledFault` after its number."""
_LOST_DISKS = (FaultKind.ROT, FaultKind.WIPE, FaultKind.SWAP)


def _draw_syncs(seed: int) -> Plan:
    """Draw one or two periods without syncs, and a few other faults. No disk is damaged."""
    stream = Stream(seed, "syncs")
    if stream.chance(_SLOW_SYNCS_PERMILLE):
        return _draw_slow_syncs(_draw_dlog(seed), stream)
    has_log = stream.chance(600)
    plan = _draw_dlog(seed) if has_log else _draw_swarm(seed)
    left_out = (*_LOST_DISKS, FaultKind.MEMBERS) if has_log else _LOST_DISKS
    others = [fault for fault in plan.faults if fault.kind not in left_out]
    faults = stream.shuffled(others)[: stream.pick((1, 1, 2, 4))]
    first, at_ns, turns = max(fault.number for fault in plan.faults) + 1, 0, []
    for _ in range(stream.pick((1, 1, 2))):
        off_ns = at_ns + stream.between(300, 2_000) * MS
        on_ns = off_ns + stream.between(200, 4_000) * MS
        at_ns = on_ns + stream.between(100, 1_500) * MS
        turns += [
            SyncTurn(off_ns, "off"),
            SyncTurn(on_ns, "naive" if stream.chance(200) else "group"),
        ]
        story = _draw_period(stream, plan.nodes, (off_ns, on_ns, at_ns))
        scripted = Stream(seed, "late leader", len(turns))
        if is_late := scripted.chance(_SCRIPTED_PERMILLE):
            story = _draw_late_leader(scripted, on_ns)
            at_ns = max(at_ns, on_ns + 1_500 * MS)
            if scripted.chance(500):
                snapshot_ns = story[0][0] - scripted.between(5, 60) * MS
                plan = replace(plan, snapshots_at_ns=(*plan.snapshots_at_ns, snapshot_ns))
        if is_replaced := has_log and not is_late and scripted.chance(_SCRIPTED_PERMILLE):
            story = [(off_ns + 60 * MS, FaultKind.MEMBERS, "all", 0, plan.nodes), *story[-2:]]
        if is_late or is_replaced:
            plan = replace(plan, value_bytes=(8, 60))  # the end of a segment would sync
        faults += [ScheduledFault(number, *each) for number, each in enumerate(story, first)]
        first += len(story)
    safety_ns = max(at_ns, plan.safety_ns)
    return replace(
        plan,
        safety_ns=safety_ns,
        operations=plan.operations * safety_ns // plan.safety_ns,
        faults=tuple(sorted(faults, key=lambda fault: (fault.at_ns, fault.number))),
        sync_turns=tuple(turns),
        moves_records=has_log,
        cuts_after_retiring=stream.chance(700),
        profile="syncs",
    )


def _draw_slow_syncs(plan: Plan, stream: Stream) -> Plan:
    """Draw 16 groups for logs, which restart with one sync per write. A sync takes much of an election timeout."""
    sync_ns = stream.between(40, 120) * MS
    deaths = [(stream.pick(DEATHS), victims) for victims in ("leader", "majority", "all")]
    return replace(
        plan,
        nodes=3,
        dlog_groups=16,
        operations=5,
        pace_ns=SECOND,
        heartbeat_ms=50,
        election_ms_min=150,
        election_ms_max=300,
        disk=DiskTimes(),
        sync_delay_ns=sync_ns,
        faults=tuple(
            ScheduledFault(number, (2_500 + 500 * number) * MS, kind, victims, 50 * MS)
            for number, (kind, victims) in enumerate(deaths)
        ),
        sync_turns=(SyncTurn(2 * SECOND, "naive"),),
        moves_records=True,
        profile="syncs",
    )


def _draw_period(stream: Stream, nodes: int, times: tuple[int, int, int]) -> list[_Unnumbered]:
    """Draw the faults of a period without syncs, and of the time after it. `times`: off, on, and the end."""
    off_ns, on_ns, end_ns = times
    story = []
    if stream.chance(500):
        victims, new = stream.pick((("all", nodes), ("all", nodes), ("one", 1), ("leader", 1)))
        story.append((off_ns + stream.below(200 * MS), FaultKind.MEMBERS, victims, 0, new))
    for begin, end in ((off_ns, on_ns), ((off_ns + on_ns) // 2, on_ns), (on_ns, end_ns)):
        kind = stream.pick(
            (FaultKind.POWER, FaultKind.POWER, FaultKind.POWER, FaultKind.CRASH, FaultKind.CUT)
        )
        victims = stream.pick(("all", "all", "majority", "minority", "leader"))
        victims = "leader" if kind is FaultKind.CUT else victims
        story.append((stream.between(begin, end), kind, victims, stream.between(1, 400) * MS, 0))
    return story


def _draw_late_leader(stream: Stream, on_ns: int) -> list[_Unnumbered]:
    """Draw a leader that returns with entries which the others have lost and replaced.

    They restart after the switch to syncs, because otherwise their election would wait for it.
    """
    at_ns = on_ns - stream.between(1, 100) * MS
    kind = stream.pick((FaultKind.POWER, FaultKind.CUT, FaultKind.PAUSE))
    return [
        (at_ns, FaultKind.POWER, "followers", 110 * MS, 0),
        (at_ns, kind, "leader", stream.between(800, 1_400) * MS, 0),
        (on_ns + 1_450 * MS, FaultKind.POWER, "all", MS, 0),
    ]


_DRAWN: dict[Profile, Callable[[int], Plan]] = {
    "lite": _draw_lite,
    "swarm": _draw_swarm,
    "soak": _draw_soak,
    "failover": _draw_failover,
    "policies": _draw_policies,
    "syncs": _draw_syncs,
    "timers": _draw_timers,
    "hardware": _draw_hardware,
    "dlog": _draw_dlog,
    "settings": _draw_settings,
    "transactions": lambda seed: replace(
        _draw_dlog(seed), transactions=True, profile="transactions"
    ),
}


def _draw_kinds(seed: int) -> tuple[FaultKind, ...]:
    """Draw the kinds of faults of a seed: a few of them, or all.

    If all kinds always occur together, they hide each other's findings (swarm testing, Groce et al.
    2012).
    """
    stream = Stream(seed, "kinds")
    if stream.chance(400):
        return ALL_KINDS
    kinds = tuple(kind for kind in ALL_KINDS if stream.chance(500))
    return kinds or ALL_KINDS


def _draw_policy(stream: Stream, small: bool) -> SyncPolicy:
    return SyncPolicy(
        segment_bytes=_FILL_STEP_BYTES if small else _SEGMENT_BYTES,
        fill_step_bytes=_FILL_STEP_BYTES,
        prepare=stream.pick(_PREPARATIONS),
        job_records_max=stream.pick(_JOB_RECORDS),
    )


def _draw_links(stream: Stream, fast: bool) -> LinkProfile:
    return LinkProfile(
        delay_min=stream.between(20, 100) * 1000 if fast else stream.between(1, 5) * MS,
        delay_spread=stream.between(50, 400) * 1000 if fast else stream.between(1, 15) * MS,
        delay_tail=stream.between(1, 40) * MS,
        loss=stream.pick((0, 0, 5, 20, 60)),
        duplication=stream.pick((0, 0, 10, 50)),
        in_order=stream.chance(500),
    )


def _draw_disk(stream: Stream) -> DiskTimes:
    slow = stream.chance(300)
    return DiskTimes(
        wake=stream.between(5, 50) * 1000,
        operation=stream.between(5, 40) * 1000,
        sync_min=stream.between(1, 8) * MS if slow else stream.between(50, 300) * 1000,
        sync_spread=stream.between(1, 20) * MS if slow else stream.between(100, 900) * 1000,
    )


def _draw_compaction(seed: int) -> CompactionPolicy:
    """Draw how often the nodes compact, and how much log a group may keep.

    Two seeds in five take no snapshots. Then only copied entries release old segments. One in ten has a budget for replays.
    """
    stream = Stream(seed, "compaction", 0)
    pinned = stream.pick((0, 0, 1, 4))
    if stream.below(5) < 2:
        return CompactionPolicy(1 << 40, 1 << 40, pinned)
    log_bytes_min, trailing_bytes = 1_000 + stream.below(4_000), stream.below(4_000)
    policy = CompactionPolicy(log_bytes_min, trailing_bytes, pinned)
    if seed % 2 or stream.below(3):
        return policy
    return replace(policy, work_min=1 + stream.below(1_000), shares_trailing=stream.chance(700))
