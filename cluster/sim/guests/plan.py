"""What one seed stands for when the nodes are a user's program: the load, the delays and the faults.

Each seed uses only some kinds of faults, because together they hide each other's findings. Faults at random
times seldom meet the few milliseconds in which a leader is new or a vote is fresh. So many faults wait for such
a change in a node's status, or in what its messages show, and then hit that node. A seed has one of these styles:

    mixed        any faults, which often overlap
    succession   every new leader is soon removed, so logs diverge and nodes lead twice, as in Figure 8 of the paper
    stale        a node's requests leave in time, and then all its messages are late, so replies come terms later
    backlog      many requests and a few long faults, so a node falls behind by more than one message holds
    laggard      a node is away while the others change their leader, so it returns several terms behind
    diverged     the same with so many requests that a deposed leader's own entries fill more than one message;
                 in half of these, leaders change three times while copies of the first one's messages are under way
    restarts     many short crashes, often of all nodes and with slow disks
    rivals       two nodes campaign in one term without hearing of each other, and their voters restart in between
    lease        only with clock drift: a leader is cut off while its clock is slow and the others are fast

Half of the seeds are a *swarm* (Groce et al., "Swarm Testing", 2012). They have more requests, and add a random
choice of further faults to their style: faults at a few of the `MOMENTS`, and noise for some types of messages.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Literal

from cluster.chaos.scenario import Traffic
from cluster.chaos.workloads import GUEST_WORKLOADS
from cluster.sim.guests.clock import TRUE_RATE
from cluster.sim.world.driver import DiskTimes
from cluster.sim.world.network import LinkProfile
from cluster.sim.world.outages import NOISE
from cluster.sim.world.schedule import DEATHS, FaultKind, Rings, ScheduledFault
from cluster.system.exits import UsageError
from cluster.system.suggestions import choices
from node.config import GUESTS_MAX
from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream

NEMESES: Final = {
    "partition": (FaultKind.CUT, FaultKind.BRIDGE, FaultKind.RING),
    "one-way": (FaultKind.CUT_IN, FaultKind.CUT_OUT),
    "loss": (FaultKind.LOSS,),
    "delay": (FaultKind.LATE,),
    "duplicate": (FaultKind.DUPLICATE,),
    "pause": (FaultKind.PAUSE,),
    "kill": (FaultKind.CRASH,),
    "powercut": (FaultKind.POWER, FaultKind.SLOW_DISK),
}
CHANGES: Final = ("leader", "candidate", "vote", "append", "commit")
"""A node wins, campaigns, votes for another, gets a longer log, or commits as the leader."""
MOMENTS: Final = (
    "start", "store", "sync", "synced", "repair", "rare-send", "rare-receive", "rare-write",
)  # fmt: skip
"""A node restarts, writes because of a peer's message, asks for a sync, learns of its end, cuts its log back, sends
or receives a rare type of message, or uses `wal` in a rare way."""
HEALING: Final = "healing"
"""A fault that waits for this keeps a minority away from `safety_ns` until the others have acknowledged a write.
If its victims are "leader", that minority includes the leader."""
ALL_TYPES: Final = 1000
DRIFT_PERCENT_MAX: Final = 90
SETS: Final = ("broadcast", "g-set")
NEMESIS_OF: Final = {
    **{kind: name for name, kinds in NEMESES.items() for kind in kinds},
    FaultKind.CLOCK_RATE: "clock-drift",
}
_KINDS: Final = tuple(NEMESIS_OF)
_EVENTS: Final = (*CHANGES, *MOMENTS, HEALING)
_ABSENCES: Final = (FaultKind.CUT, FaultKind.PAUSE, *DEATHS)
_SWARM_STYLES: Final = (
    *("mixed", "succession", "restarts") * 3, *("laggard",) * 6, *("diverged",) * 2, "stale",
)  # fmt: skip
_WITHOUT_LINKS: Final = ("pause", "kill", "powercut")
_IDEMPOTENT: Final = ("lin-kv", *SETS)
"""Raft and sets must bear duplicates. Other programs get them only on request: Maelstrom has none."""
_WEIGHTS: Final = {FaultKind.CUT: 6, FaultKind.POWER: 6, FaultKind.CUT_OUT: 2}


@dataclass(frozen=True, slots=True)
class GuestFault(ScheduledFault):
    """A fault that may wait for a change of status, or name its victims."""

    after: str = ""
    """One of `CHANGES` or `MOMENTS`, or `HEALING`. From `at_ns` on, the fault waits for it, and hits that node."""
    delay_ns: int = 0
    """From that change to the fault."""
    nodes: tuple[int, ...] = ()
    """If given, these are the victims."""
    operations: int = 0
    """A crash then waits for so many changes or syncs of its first victim's `wal`, and interrupts that step.
    If the plan cuts the program's own files, their syncs count too, and the crash comes just before the last."""
    types: int = ALL_TYPES
    """Noise hits this permille of the types of messages. If not all, a duplicate comes up to seconds later."""

    def __post_init__(self) -> None:
        ScheduledFault.__post_init__(self)
        if self.kind not in _KINDS:
            known = ", ".join(kind.value for kind in _KINDS)
            raise ValueError(
                f"kind: {self.kind.value} cannot be applied to a program; choose from: {known}"
            )
        if self.after and self.after not in _EVENTS:
            raise ValueError(f"after: there is no {self.after!r}{choices(self.after, _EVENTS)}")
        _refuse_negative(self, "at_ns", "duration_ns", "amount", "delay_ns", "operations")
        if self.kind in NOISE:
            _require_permille(self, "amount", "types")
        elif self.types != ALL_TYPES:
            raise ValueError("types: only loss, late and duplicate can choose types of messages")
        if self.operations and (self.kind not in DEATHS or self.after == HEALING):
            raise ValueError(
                "operations: only crash and power faults can wait for a wal operation, and not"
                " with after: healing"
            )
        if self.kind is FaultKind.CLOCK_RATE and not 0 < self.amount <= 10 * TRUE_RATE:
            raise ValueError(f"amount: give a rate of 1 to 10000 permille, not {self.amount}")
        if self.after == HEALING and (
            self.kind not in _ABSENCES or self.victims not in ("leader", "minority")
        ):
            raise ValueError(
                "after: healing needs a fault of the kind cut, pause, crash or power, whose"
                " victims are leader or minority"
            )


@dataclass(frozen=True, slots=True)
class GuestPlan:
    """Everything that decides a run, apart from the program."""

    seed: int
    nodes: int
    traffic: Traffic
    safety_ns: int
    """At this time all faults end."""
    links: LinkProfile = field(default_factory=LinkProfile)
    faults: tuple[GuestFault, ...] = ()
    disk: DiskTimes = field(default_factory=DiskTimes)
    torn: bool = False
    """Whether some unsynced sectors survive a power cut."""
    skipped: tuple[tuple[int, int], ...] = ()
    """Requests that are not sent: (client, number), both from 1."""
    kills: Literal["stored", "always"] = "stored"
    """With "stored", kills strike once the program has stored something, and power cuts once it has synced."""
    timeout_ns: int = 0
    """If not 0, the timeout of clients until the faults end. A short one gives a cut-off leader a long log."""
    duplicates: Literal["own", "opaque", "without-key"] = "without-key"
    """Which messages of a follower in lin-kv may arrive twice. "own": those that cannot be a forwarded request.
    "opaque": all that do not name the type of a request. "without-key" is the rule of schedules of version 1."""
    strict_syncs: bool = False
    """Whether a sync leaves out the changes that arrive while it runs."""
    burst_ns: int = 0
    """How long the clients ignore their rate after a leader is elected or cut off. If not 0, they also read
    the latest write back at those times, and while two nodes claim to lead."""
    quiet_healing: bool = False
    """Whether the followers of a Raft must catch up before the clients continue, when all faults have ended."""
    infers_roles: bool = False
    """Whether faults and clients follow the roles that the messages show, if the program sends no status."""
    own_files: Literal["spared", "ext4", "strict"] = "spared"
    """The model by which power cuts treat the files in $RAFTDECK_NODE_DIR. Older schedules spare them."""
    demands_majority: bool = False
    """Whether a bare majority must make progress, even if no status has shown an election."""
    rings: Rings = "neighbours"
    own_files_version: Literal[1, 2] = 1
    """The version of the models of `own_files`. Older schedules have 1, which misses states of a real ext4."""

    def __post_init__(self) -> None:
        if (kind := self.traffic.kind) not in GUEST_WORKLOADS:
            raise ValueError(f"a program has no workload {kind!r}{choices(kind, GUEST_WORKLOADS)}")
        if not 1 <= self.nodes <= GUESTS_MAX:
            raise ValueError(f"nodes: give 1 to {GUESTS_MAX}, not {self.nodes}")
        for node in (node for fault in self.faults for node in fault.nodes):
            if not 1 <= node <= self.nodes:
                valid = f"give 1 to {self.nodes}, where {self.nodes} is n0"
                raise ValueError(f"faults: there is no node {node}; {valid}")
        absences = [len(fault.nodes) or 1 for fault in self.faults if fault.after == HEALING]
        if len(absences) > 1 or 2 * sum(absences) >= self.nodes:
            raise ValueError(
                "faults: only one fault can follow healing, and it must leave a majority"
            )
        if (api := self.traffic.api) != "raftdeck":
            raise ValueError(f"api: a program has no {api} port; leave this field out")
        if wrong := [list(request) for request in self.skipped if min(request) < 1]:
            raise ValueError(f"skipped: clients and requests count from 1; correct {wrong[0]}")
        _refuse_negative(self, "safety_ns", "timeout_ns", "burst_ns")
        _refuse_negative(self.links, "delay_min", "delay_spread", "delay_tail", "rate")
        _require_permille(self.links, "loss", "duplication")
        _refuse_negative(self.disk, "wake", "operation", "sync_min", "sync_spread", "slow")

    @property
    def cuts_files(self) -> bool:
        """Whether a power cut may reach the program's own files."""
        has_cuts = any(fault.kind is FaultKind.POWER for fault in self.faults)
        return has_cuts and self.own_files != "spared"


def _refuse_negative(part: object, *names: str) -> None:
    for name in names:
        if (value := getattr(part, name)) < 0:
            raise ValueError(f"{name}: {value} is negative; give 0 or more")


def _require_permille(part: object, *names: str) -> None:
    for name in names:
        if not 0 <= (value := getattr(part, name)) <= 1000:
            raise ValueError(f"{name}: give 0 to 1000 permille, not {value}")


def draw_guest_plan(
    seed: int,
    workload: str | Traffic = "lin-kv",
    *,
    nodes: int | None = None,
    nemesis: Collection[str] | None = None,
    clock_drift: int = 0,
    ordered_links: bool = False,
) -> GuestPlan:
    """Draw the plan of a seed. Without `nemesis`, it has the faults that fit. Raises `UsageError`.

    Each node's clock runs up to `clock_drift` percent too fast or too slow. With `ordered_links`, a link
    delivers in order and at most once.
    """
    stream = Stream(seed, "guest plan")
    drawn_nodes = stream.pick((3, 3, 3, 3, 3, 4, 5, 5))
    nodes = drawn_nodes if nodes is None else nodes
    stretch = stream.pick((1,) * 11 + (4,))  # for programs whose timeouts take seconds
    style = stream.pick(("mixed",) * 6 + ("succession",) * 6 + ("stale",) * 3 + ("backlog",))
    rate = (60 if style == "backlog" else stream.pick((4, 8, 8, 16))) / stretch
    keys, name = stream.pick((2, 6, 12)), workload if isinstance(workload, str) else workload.kind
    swarm, clients, burst_ns = Stream(seed, "swarm"), nodes, 0
    if (is_swarm := swarm.chance(500)) and name == "lin-kv":
        style = swarm.pick(_SWARM_STYLES)
        rate = (100 if style == "diverged" else swarm.pick((4, 8, 16, 40))) / stretch
        clients = max(nodes, 10 if style == "diverged" else swarm.pick((0, 6)))
        burst_ns = swarm.pick((0, 100, 100, 400)) * MS
    kinds = _kinds_for(name, nodes, nemesis, is_ordered=ordered_links)
    can_rival = name == "lin-kv" and nodes >= 3 and FaultKind.BRIDGE in kinds and not is_swarm
    if can_rival and Stream(seed, "rivals").chance(250):
        style, rate, burst_ns = "rivals", 16 / stretch, 100 * MS
    drifts = list(_drifts(seed, nodes, clock_drift, safety_ns := 10 * SECOND * stretch))
    if drifts and name == "lin-kv" and FaultKind.CUT in kinds and Stream(seed, "lease").chance(250):
        style, is_swarm, rate, burst_ns = "lease", False, 40 / stretch, MS
    if isinstance(workload, str):
        # With more keys, a wrong value lives longer before a write hides it.
        count = max(keys, clients - nodes) if workload == "lin-kv" else None
        workload = Traffic(kind=workload, rate=rate, concurrency=clients, key_count=count)
    if style == "lease":
        faults, drifts = list(_slow_leaders(seed, clock_drift, safety_ns, stretch)), []
    else:
        faults = _faults(seed, style, kinds, safety_ns, stretch, nodes=nodes)
    if is_swarm:
        faults += _swarm_faults(seed, style, kinds, safety_ns, stretch)
    faults.sort(key=lambda fault: fault.at_ns)
    ending = swarm.pick(("majority", "majority", "quiet") if is_swarm else ("majority", "plain"))
    if name == "lin-kv" and nodes >= 3:
        faults += _last_fault(seed, ending, kinds, safety_ns, stretch)
    is_hasty = _draw_haste(workload, style, stream)
    try:
        return GuestPlan(
            seed=seed,
            nodes=nodes,
            traffic=workload,
            safety_ns=safety_ns,
            links=LinkProfile(MS, stream.pick((2, 10, 25)) * MS, 20 * MS, in_order=ordered_links),
            faults=tuple(replace(fault, number=at) for at, fault in enumerate(faults + drifts)),
            disk=DiskTimes(sync_spread=stream.pick((1, 5, 20)) * MS),
            torn=stream.chance(300),
            kills="stored" if nemesis is None else "always",
            timeout_ns=100 * MS * stretch * is_hasty,
            duplicates="own" if nemesis is None else "opaque",
            strict_syncs=True,
            burst_ns=burst_ns,
            quiet_healing=ending == "quiet",
            infers_roles=True,
            own_files="ext4",
            rings="majority",
            own_files_version=2,
        )
    except ValueError as error:
        raise UsageError(str(error)) from None


def _draw_haste(traffic: Traffic, style: str, stream: Stream) -> bool:
    """Tell whether the clients of a store give up early. A timeout that the user has chosen stays."""
    if traffic.kind != "lin-kv" or traffic.timeout_s is not None:
        return False
    return stream.chance(500) or style in ("diverged", "lease")


def with_majority(plan: GuestPlan, nemesis: Collection[str] | None) -> GuestPlan:
    """Demand progress of a bare majority. Raises `UsageError` if no seed could leave one."""
    if plan.traffic.kind != "lin-kv" or plan.nodes < 3:
        raise UsageError("--majority needs the workload lin-kv, and at least three nodes")
    if plan.traffic.concurrency < plan.nodes:
        raise UsageError("--majority needs a client for each node; give more --concurrency")
    if nemesis is not None and not any(NEMESIS_OF[kind] in nemesis for kind in _ABSENCES):
        raise UsageError("--majority needs partition, pause, kill or powercut in --nemesis")
    return replace(plan, demands_majority=True)


def _kinds_for(
    workload: str, nodes: int, nemesis: Collection[str] | None, *, is_ordered: bool
) -> list[FaultKind]:
    able = _WITHOUT_LINKS if nodes == 1 else tuple(NEMESES)
    if nemesis is None:
        has_copies = workload in _IDEMPOTENT and not is_ordered
        nemesis = [name for name in able if name != "duplicate" or has_copies]
    elif is_ordered and "duplicate" in nemesis:
        raise UsageError("--ordered-links delivers a message at most once; leave out duplicate")
    for name in nemesis:
        if name not in NEMESES:
            raise UsageError(f"--nemesis: there is no {name!r}{choices(name, NEMESES)}")
        if name not in able:
            raise UsageError(f"--nemesis {name}: one node has no links; give more --nodes")
    return [kind for name, kinds in NEMESES.items() if name in nemesis for kind in kinds]


def _faults(
    seed: int, style: str, kinds: Sequence[FaultKind], until_ns: int, stretch: int, *, nodes: int
) -> list[GuestFault]:
    """Return the faults of a style. If `kinds` has none for it, they are mixed."""
    stream = Stream(seed, "style")
    if style == "rivals":
        return list(_rivals(seed, nodes, kinds, until_ns, stretch))
    if style == "stale" and FaultKind.LATE in kinds:
        return list(_late_replies(seed, until_ns, stretch))
    if style == "diverged" and FaultKind.CUT in kinds and Stream(seed, "comeback").chance(500):
        return list(_comeback(seed, kinds, stretch))
    own = {
        "succession": _successions,
        "laggard": _laggards,
        "diverged": _laggards,
        "restarts": _restarts,
    }
    faults = list(own[style](seed, kinds, until_ns, stretch)) if style in own else []
    if not faults:
        faults += _blows(seed, kinds, until_ns, stretch * (3 if style == "backlog" else 1))
    if not faults or stream.chance({"mixed": 700, "diverged": 0}.get(style, 300)):
        faults += _noise(seed, kinds, until_ns)
    return faults


def _noise(seed: int, kinds: Sequence[FaultKind], until_ns: int) -> Iterator[GuestFault]:
    """Yield loss, late messages and duplicates, each for most of the run."""
    for kind in kinds:
        stream = Stream(seed, "noise", kind.value)
        is_late = kind is FaultKind.LATE
        if kind in NOISE and (stream.chance(700 if is_late else 400) or len(kinds) == 1):
            at_ns, amount = stream.below(until_ns // 8), stream.between(20, 700 if is_late else 400)
            yield GuestFault(0, at_ns, kind, "all", until_ns - at_ns, amount)


def _late_replies(seed: int, until_ns: int, stretch: int) -> Iterator[GuestFault]:
    """Yield delays for candidates and for leaders, in turn."""
    stream = Stream(seed, "late replies")
    for turn, at_ns in enumerate(range(100 * MS, until_ns, 900 * MS * stretch)):
        after = stream.pick(("commit", "append")) if turn % 2 else "candidate"
        duration_ns = stream.between(600, 1800) * MS * stretch
        yield GuestFault(0, at_ns, FaultKind.LATE, "one", duration_ns, 1000, after)


def _successions(
    seed: int, kinds: Sequence[FaultKind], until_ns: int, stretch: int
) -> Iterator[GuestFault]:
    """Yield a fault for each new leader. Some strike before its first message arrives."""
    stream = Stream(seed, "successions")
    wanted = (*[FaultKind.CUT] * 6, FaultKind.CUT_OUT, *DEATHS[: stream.pick((0, 2))])
    able = [kind for kind in wanted if kind in kinds]
    longest_ns = stream.pick((700, 1000, 1400)) * MS * stretch
    for at_ns in range(MS * 100, until_ns if able else 0, 500 * MS * stretch):
        kind, victims = stream.pick(able), stream.pick(("leader", "minority"))
        delay_ns = stream.below(stream.pick((1, 1, 100, 100, 600)) * MS * stretch)
        duration_ns = stream.between(longest_ns // 2, longest_ns)
        yield GuestFault(0, at_ns, kind, victims, duration_ns, 0, "leader", delay_ns)


def _rivals(
    seed: int, nodes: int, kinds: Sequence[FaultKind], until_ns: int, stretch: int
) -> Iterator[GuestFault]:
    """Yield rounds that turn a second vote in one term into a second leader, which clients can see.

    All nodes start together, and only one reaches both halves. The winner is cut off before its first append
    arrives, so its voters' logs stay no newer than that of the other half's candidate.
    """
    stream, unit_ns = Stream(seed, "rival rounds"), MS * stretch
    deaths = [kind for kind in DEATHS if kind in kinds]
    if FaultKind.DUPLICATE in kinds and stream.chance(500):
        yield GuestFault(0, 0, FaultKind.DUPLICATE, "all", until_ns, 700)
    for at_ns in range(0, until_ns, 2000 * unit_ns):
        yield GuestFault(0, at_ns, FaultKind.BRIDGE, "all", 1000 * unit_ns)
        if deaths and at_ns:
            yield GuestFault(0, at_ns, deaths[0], "all", MS)
        for _ in range(nodes // 2 if deaths else 0):
            yield GuestFault(0, at_ns, stream.pick(deaths), "one", MS, 0, "vote")
        duration_ns = stream.between(400, 700) * unit_ns
        yield GuestFault(0, at_ns, FaultKind.CUT, "leader", duration_ns, 0, "leader")


def _blows(
    seed: int, kinds: Sequence[FaultKind], until_ns: int, stretch: int
) -> Iterator[GuestFault]:
    """Yield the faults of nodes and the cuts."""
    stream = Stream(seed, "blows")
    able = [kind for kind in kinds if kind not in NOISE]
    chosen = [kind for kind in able if stream.chance(600)] or able
    weighted = [kind for kind in chosen for _ in range(_WEIGHTS.get(kind, 1))]
    changes = ["", *(change for change in (*CHANGES, "leader", "commit") if stream.chance(500))]
    gap_ns, at_ns = stream.pick((800, 1500, 2500)) * MS * stretch, 0
    while weighted and (at_ns := at_ns + stream.below(gap_ns)) < until_ns:
        kind, after = stream.pick(weighted), stream.pick(changes)
        victims = stream.pick(("leader", "leader", "leader", "one", "minority", "minority"))
        longest_ms = stream.pick((700, 1500, 1500, 3000)) * stretch
        if kind in DEATHS and stream.chance(500):
            victims, longest_ms = stream.pick((victims, victims, "majority", "all")), 10
        if kind is FaultKind.POWER and stream.chance(400):
            # An answer that does not wait for its sync shows only if the disks are slower than the network.
            yield GuestFault(0, at_ns, FaultKind.SLOW_DISK, "all", SECOND * stretch, 150)
            victims, after = stream.pick(("majority", "all")), stream.pick(("commit", "leader"))
        amount = stream.between(20, 500) if kind is FaultKind.SLOW_DISK else 0
        delay_ns = stream.below(stream.pick((1, 1, 20, 150)) * MS) if after else 0
        duration_ns = stream.between(longest_ms * MS // 4, longest_ms * MS)
        yield GuestFault(0, at_ns, kind, victims, duration_ns, amount, after, delay_ns)


def _laggards(
    seed: int, kinds: Sequence[FaultKind], until_ns: int, stretch: int
) -> Iterator[GuestFault]:
    """Yield long absences, one after another, and short faults that depose the leader of the other nodes."""
    stream, unit_ns = Stream(seed, "laggards"), MS * stretch
    if not (able := [kind for kind in _ABSENCES if kind in kinds]):
        return
    at_ns, longest_ms = stream.between(500, 3500) * unit_ns, stream.pick((1500, 3000, 4500))
    while at_ns < until_ns:
        duration_ns = stream.between(longest_ms // 2, longest_ms) * unit_ns
        kind = able[0] if stream.chance(850) else stream.pick(able)
        victims = stream.pick(("leader", "leader", "leader", "one", "minority"))
        yield GuestFault(0, at_ns, kind, victims, duration_ns)
        at_ns += duration_ns + stream.between(200, longest_ms // 2) * unit_ns
    at_ns, gap_ms, kind = 0, stream.pick((1500, 2500, 5000)), stream.pick(able)
    while (at_ns := at_ns + stream.between(gap_ms // 2, gap_ms) * unit_ns) < until_ns:
        duration_ms = 5 if kind in DEATHS else stream.between(400, 800)
        yield GuestFault(0, at_ns, kind, "leader", duration_ms * unit_ns)


def _comeback(seed: int, kinds: Sequence[FaultKind], stretch: int) -> Iterator[GuestFault]:
    """Yield cuts after which the first leader may lead again, and must repair the second one's long log.

    The refusal of a late copy then sends it far back, to entries that end before the logs diverge.
    """
    stream, unit_ns = Stream(seed, "comeback times"), MS * stretch
    at_ns = stream.between(1500, 2500) * unit_ns
    if FaultKind.DUPLICATE in kinds:
        yield GuestFault(0, 0, FaultKind.DUPLICATE, "all", at_ns, 700, types=ALL_TYPES - 1)
    long_cut = stream.between(1000, 1400), stream.between(3200, 3600)
    for after_ms, duration_ms in ((0, 650), long_cut, (3000, 650)):
        yield GuestFault(
            0, at_ns + after_ms * unit_ns, FaultKind.CUT, "leader", duration_ms * unit_ns
        )


def _restarts(
    seed: int, kinds: Sequence[FaultKind], until_ns: int, stretch: int
) -> Iterator[GuestFault]:
    """Yield short crashes of nodes that have just written, and power cuts that test what they have promised."""
    stream, at_ns = Stream(seed, "restarts"), 0
    able = [kind for kind in DEATHS if kind in kinds]
    if FaultKind.SLOW_DISK in kinds and stream.chance(700):
        victims = stream.pick(("all", "all", "majority", "one"))
        yield GuestFault(0, 0, FaultKind.SLOW_DISK, victims, until_ns, stream.between(10, 80))
    while able and (at_ns := at_ns + stream.between(500, 1500) * MS * stretch) < until_ns:
        for _ in range(stream.pick((0, 0, 0, 1, 2))):
            yield GuestFault(0, at_ns, able[0], "one", MS, 0, "store")
        after = stream.pick(("commit", "commit", "commit", "leader", "synced", "start"))
        victims = stream.pick(("all", "all", "majority", "one"))
        delay_ns = stream.below(stream.pick((1, 1, 20, 150)) * MS)
        yield GuestFault(0, at_ns, able[-1], victims, 5 * MS, 0, after, delay_ns)


def _swarm_faults(
    seed: int, style: str, kinds: Sequence[FaultKind], until_ns: int, stretch: int
) -> Iterator[GuestFault]:
    """Yield what a swarm adds to its style. Logs diverge widely only if most requests succeed."""
    stream = Stream(seed, "late copies")
    if FaultKind.DUPLICATE in kinds and stream.chance(800 if style == "diverged" else 500):
        amount, types = stream.pick((100, 300, 700)), stream.pick((500, 950, 950))
        yield GuestFault(0, 0, FaultKind.DUPLICATE, "all", until_ns, amount, types=types)
    if style != "diverged":
        yield from _at_moments(seed, kinds, until_ns, stretch)
        yield from _selective_noise(seed, kinds, until_ns)


def _at_moments(
    seed: int, kinds: Sequence[FaultKind], until_ns: int, stretch: int
) -> Iterator[GuestFault]:
    """Yield faults for a few of the `MOMENTS`. Most are crashes that interrupt a node's work on its log."""
    wanted = (*DEATHS * 2, FaultKind.CRASH, FaultKind.CUT, FaultKind.PAUSE, FaultKind.LATE)
    able = [kind for kind in wanted if kind in kinds]
    for moment in MOMENTS if able else ():
        stream, at_ns = Stream(seed, "moments", moment), 0
        if not stream.chance(300 if moment.startswith(("rare", "repair")) else 100):
            continue
        only_kills = FaultKind.CRASH in able and stream.chance(400)
        while (at_ns := at_ns + stream.between(700, 2000) * MS * stretch) < until_ns:
            kind = FaultKind.CRASH if only_kills else stream.pick(able)
            longest_ms = stream.pick((10, 10, 700) if kind in DEATHS else (100, 1000)) * stretch
            duration_ns = stream.between(longest_ms * MS // 2, longest_ms * MS)
            amount = 1000 if kind is FaultKind.LATE else 0
            fault = GuestFault(0, at_ns, kind, "one", duration_ns, amount, moment)
            # A kill keeps exactly the operations so far. A power cut is most telling during or after a sync.
            if kind in DEATHS and stream.chance(800 if kind is FaultKind.CRASH else 300):
                yield replace(
                    fault, operations=stream.pick((1, 1, 1, 2, 2, 3, stream.between(4, 9)))
                )
            else:
                yield replace(fault, delay_ns=stream.below(stream.pick((1, 5, 20, 150)) * MS))


def _selective_noise(seed: int, kinds: Sequence[FaultKind], until_ns: int) -> Iterator[GuestFault]:
    """Yield noise for some types of messages. It can be heavy, because the other types keep the cluster going."""
    for kind in kinds:
        stream = Stream(seed, "selective noise", kind.value)
        if kind in (FaultKind.LOSS, FaultKind.LATE) and stream.chance(250):
            for _ in range(stream.between(1, 3)):
                at_ns, amount = stream.below(until_ns * 3 // 4), stream.pick((500, 800, 1000))
                victims, duration_ns = stream.pick(("all", "one")), stream.below(until_ns // 2)
                yield GuestFault(0, at_ns, kind, victims, duration_ns, amount, types=300)


def _last_fault(
    seed: int, ending: str, kinds: Sequence[FaultKind], until_ns: int, stretch: int
) -> Iterator[GuestFault]:
    """Yield the absence that leaves a bare majority, or one that leaves a log to repair in a quiet healing."""
    stream = Stream(seed, "last fault")
    victims = stream.pick(("leader", "leader", "leader", "minority"))
    kind = next((kind for kind in _ABSENCES if kind in kinds), None)
    if kind and ending == "majority":
        yield GuestFault(0, 0, kind, victims, 0, after=HEALING)
    elif kind and ending == "quiet":
        duration_ns = stream.between(500, 2500) * MS * stretch
        yield GuestFault(0, until_ns - duration_ns, kind, victims, duration_ns)


def _slow_leaders(seed: int, percent: int, until_ns: int, stretch: int) -> Iterator[GuestFault]:
    """Yield the worst case for a lease. Random rates seldom give it, because a fast clock wins most elections."""
    stream, most, at_ns = Stream(seed, "slow leaders"), percent * TRUE_RATE // 100, 0
    span_ns = SECOND * stretch
    while (at_ns := at_ns + span_ns + stream.between(span_ns // 2, span_ns)) < until_ns:
        yield GuestFault(0, at_ns, FaultKind.CLOCK_RATE, "all", span_ns, TRUE_RATE + most)
        yield GuestFault(0, at_ns, FaultKind.CLOCK_RATE, "leader", span_ns, TRUE_RATE - most)
        yield GuestFault(0, at_ns, FaultKind.CUT, "leader", span_ns)


def _drifts(seed: int, nodes: int, percent: int, until_ns: int) -> Iterator[GuestFault]:
    """Yield a rate for each clock. Most are at the limits, where a lease is most likely to be too long."""
    if not 0 <= percent <= DRIFT_PERCENT_MAX:
        raise UsageError(f"--clock-drift: give 0 to {DRIFT_PERCENT_MAX} percent, not {percent}")
    stream, most = Stream(seed, "drifts"), percent * TRUE_RATE // 100
    # A fast clock wins most elections, so the rates change. Otherwise a leader's clock would seldom be slow.
    span_ns = until_ns // stream.pick((1, 4, 4))
    for at_ns in range(0, until_ns if percent else 0, span_ns):
        for node in range(1, nodes + 1):
            drift = stream.pick((-1, 1)) * stream.pick((most, most, most, stream.between(1, most)))
            rate = TRUE_RATE + drift
            yield GuestFault(0, at_ns, FaultKind.CLOCK_RATE, "one", span_ns, rate, nodes=(node,))
