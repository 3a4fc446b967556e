"""What one seed stands for when the nodes are a user's program: the load, the delays and the faults.

A schedule of version 1 lacks some fields, and replays unchanged. Without `"rings": "majority"`, a ring leaves each node
only two neighbours.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Literal

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import choices
from cluster.testing.chaos.scenario.script import Traffic
from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from cluster.testing.sim.guests.aimed import draw_changes, draw_transfers
from cluster.testing.sim.guests.schedule import (
    ABSENCES,
    HEALING,
    NEMESES,
    NEMESIS_OF,
    GuestFault,
    refuse_negative,
    require_permille,
)
from cluster.testing.sim.guests.styles import (
    clock_drifts,
    last_fault,
    slow_leaders,
    style_faults,
    swarm_faults,
)
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.network import LinkProfile
from cluster.testing.sim.world.schedule import FaultKind, Rings
from node.config import GUESTS_MAX
from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream

SETS: Final = ("broadcast", "g-set")
_SWARM_STYLES: Final = (
    *("mixed", "succession", "restarts") * 3, *("laggard",) * 6, *("diverged",) * 2, "stale",
)  # fmt: skip
_COMMON_STYLES: Final = ("mixed", "succession", "laggard", "backlog")
"""Only these share their seeds with changes of members, and give some to the style transfers."""
_TRANSFERS_EVERY: Final = 6
"""A fixed stride, so that a short campaign has that style too."""
_AIMED_KINDS: Final = (FaultKind.STAR, FaultKind.MEMBERS)
"""Only `aimed` draws these."""
_WITHOUT_LINKS: Final = ("pause", "kill", "powercut")
_IDEMPOTENT: Final = ("lin-kv", *SETS)
"""Raft and sets must bear duplicates. Other programs get them only on request: Maelstrom has none."""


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
    kills: Literal["stored", "written", "always"] = "stored"
    """With "written", kills and power cuts strike once the program has stored something. Older schedules have
    "stored", with which a power cut is only a kill until the program has synced."""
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
    lulls: tuple[tuple[int, int], ...] = ()
    """From when until when the clients send nothing, in ns."""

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
            raise ValueError(f"api: a program has no {api} gateway; leave this field out")
        if wrong := [list(request) for request in self.skipped if min(request) < 1]:
            raise ValueError(f"skipped: clients and requests count from 1; correct {wrong[0]}")
        if wrong := [list(lull) for lull in self.lulls if not 0 <= lull[0] <= lull[1]]:
            raise ValueError(f"lulls: give a start and a later end in ns; correct {wrong[0]}")
        refuse_negative(self, "safety_ns", "timeout_ns", "burst_ns")
        refuse_negative(self.links, "delay_min", "delay_spread", "delay_tail", "rate")
        require_permille(self.links, "loss", "duplication")
        refuse_negative(self.disk, "wake", "operation", "sync_min", "sync_spread", "slow")

    @property
    def cuts_files(self) -> bool:
        """Whether a power cut may reach the program's own files."""
        has_cuts = any(fault.kind is FaultKind.POWER for fault in self.faults)
        return has_cuts and self.own_files != "spared"


@dataclass(frozen=True, slots=True)
class _Shape:
    """What a seed draws before its faults."""

    workload: str
    nodes: int
    stretch: int
    """Multiplies all times, for programs whose timeouts take seconds."""
    style: str
    rate: float
    keys: int
    is_swarm: bool = False
    clients: int = 0
    burst_ns: int = 0

    @property
    def safety_ns(self) -> int:
        return (6 if self.style == "transfers" else 10) * SECOND * self.stretch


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
    stream, swarm = Stream(seed, "guest plan"), Stream(seed, "swarm")
    name = workload if isinstance(workload, str) else workload.kind
    shape = _draw_shape(stream, swarm, name, nodes)
    kinds = _kinds_for(name, shape.nodes, nemesis, is_ordered=ordered_links)
    if shape.nodes == 1 and shape.style == "succession":  # it would keep the only node down
        shape = replace(shape, style="restarts")
    shape = _aim_shape(seed, shape, kinds, has_drift=clock_drift > 0)
    if shape.style == "transfers" and nodes is None and Stream(seed, "five").chance(750):
        shape = replace(shape, nodes=5)  # only then can two nodes fall behind at once
    nodes, style, stretch, safety_ns = shape.nodes, shape.style, shape.stretch, shape.safety_ns
    drifts = list(clock_drifts(seed, nodes, clock_drift, safety_ns))
    if isinstance(workload, str):
        clients = max(nodes, shape.clients)
        # With more keys, a wrong value lives longer before a write hides it.
        count = max(shape.keys, clients - nodes) if workload == "lin-kv" else None
        workload = Traffic(kind=workload, rate=shape.rate, concurrency=clients, key_count=count)
    faults, lulls = _draw_faults(seed, shape, kinds, clock_drift)
    endings = ("majority", "majority", "quiet") if shape.is_swarm else ("majority", "plain")
    ending, is_raft = swarm.pick(endings), name == "lin-kv" and nodes >= 3
    if is_raft:
        faults += last_fault(seed, ending, kinds, safety_ns, stretch)
    if style != "lease":
        faults += drifts
    # They come last, so that the other faults keep their numbers, and with them their victims.
    if is_raft and _draw_has_changes(seed, shape, ending, nemesis):
        faults += draw_changes(seed, nodes, kinds, safety_ns, stretch)
    is_hasty = _draw_haste(workload, style, stream)
    try:
        return GuestPlan(
            seed=seed,
            nodes=nodes,
            traffic=workload,
            safety_ns=safety_ns,
            links=LinkProfile(MS, stream.pick((2, 10, 25)) * MS, 20 * MS, in_order=ordered_links),
            faults=tuple(replace(fault, number=at) for at, fault in enumerate(faults)),
            disk=DiskTimes(sync_spread=stream.pick((1, 5, 20)) * MS),
            torn=stream.chance(300),
            kills="written" if nemesis is None else "always",
            timeout_ns=100 * MS * stretch * is_hasty,
            duplicates="own" if nemesis is None else "opaque",
            strict_syncs=True,
            burst_ns=shape.burst_ns,
            quiet_healing=ending == "quiet",
            infers_roles=True,
            own_files="ext4",
            rings="majority",
            own_files_version=2,
            lulls=lulls,
        )
    except ValueError as error:
        raise UsageError(str(error)) from None


def _draw_shape(stream: Stream, swarm: Stream, workload: str, nodes: int | None) -> _Shape:
    drawn_nodes, stretch = stream.pick((3, 3, 3, 3, 3, 4, 5, 5)), stream.pick((1,) * 11 + (4,))
    style = stream.pick(("mixed",) * 6 + ("succession",) * 6 + ("stale",) * 3 + ("backlog",))
    rate = (60 if style == "backlog" else stream.pick((4, 8, 8, 16))) / stretch
    nodes, keys = drawn_nodes if nodes is None else nodes, stream.pick((2, 6, 12))
    shape = _Shape(workload, nodes, stretch, style, rate, keys, swarm.chance(500))
    if not shape.is_swarm or workload != "lin-kv":
        return shape
    style = swarm.pick(_SWARM_STYLES)
    return replace(
        shape,
        style=style,
        rate=(100 if style == "diverged" else swarm.pick((4, 8, 16, 40))) / stretch,
        clients=10 if style == "diverged" else swarm.pick((0, 6)),
        burst_ns=swarm.pick((0, 100, 100, 400)) * MS,
    )


def _aim_shape(seed: int, shape: _Shape, kinds: Sequence[FaultKind], *, has_drift: bool) -> _Shape:
    """Give some seeds of a store one of the styles that need partitions, and aim at one part of Raft."""
    if shape.workload != "lin-kv" or FaultKind.CUT not in kinds:
        return shape
    if has_drift and Stream(seed, "lease").chance(250):
        return replace(shape, style="lease", is_swarm=False, rate=40 / shape.stretch, burst_ns=MS)
    if shape.nodes < 3:
        return shape
    if not shape.is_swarm and Stream(seed, "rivals").chance(250):
        return replace(shape, style="rivals", rate=16 / shape.stretch, burst_ns=100 * MS)
    if shape.style in _COMMON_STYLES and seed % _TRANSFERS_EVERY == 0:
        return replace(shape, style="transfers", rate=60 / shape.stretch, burst_ns=MS)
    return shape


def _draw_faults(
    seed: int, shape: _Shape, kinds: Sequence[FaultKind], clock_drift: int
) -> tuple[list[GuestFault], tuple[tuple[int, int], ...]]:
    """Return the faults of a seed's style by their times, and the lulls."""
    style, times = shape.style, (shape.safety_ns, shape.stretch)
    lulls: tuple[tuple[int, int], ...] = ()
    if style == "lease":
        faults = list(slow_leaders(seed, clock_drift, *times))
    elif style == "transfers":
        faults, lulls = draw_transfers(seed, shape.nodes, kinds, *times)
    else:
        faults = style_faults(seed, style, kinds, *times, nodes=shape.nodes)
        if shape.is_swarm:
            faults += swarm_faults(seed, style, kinds, *times)
    return sorted(faults, key=lambda fault: fault.at_ns), lulls


def _draw_has_changes(
    seed: int, shape: _Shape, ending: str, nemesis: Collection[str] | None
) -> bool:
    """Tell whether the members change too. A program that has not opted in gets the same run either way."""
    if nemesis is not None:
        return "members" in nemesis
    if shape.nodes == 3 and ending == "majority":  # two voters can spare no node
        return False
    permille = 500 if shape.style in _COMMON_STYLES else 200 if shape.style == "transfers" else 0
    return Stream(seed, "has changes").chance(permille)


def _draw_haste(traffic: Traffic, style: str, stream: Stream) -> bool:
    """Tell whether the clients of a store give up early. A timeout that the user has chosen stays."""
    if traffic.kind != "lin-kv" or traffic.timeout_s is not None:
        return False
    return stream.chance(500) or style in ("diverged", "lease", "transfers")


def with_majority(plan: GuestPlan, nemesis: Collection[str] | None) -> GuestPlan:
    """Demand progress of a bare majority. Raises `UsageError` if no seed could leave one."""
    if plan.traffic.kind != "lin-kv" or plan.nodes < 3:
        raise UsageError("--majority needs the workload lin-kv, and at least three nodes")
    if plan.traffic.concurrency < plan.nodes:
        raise UsageError("--majority needs a client for each node; give more --concurrency")
    if nemesis is not None and not any(NEMESIS_OF[kind] in nemesis for kind in ABSENCES):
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
    elif "members" in nemesis and (workload != "lin-kv" or nodes < 3):
        raise UsageError("--nemesis members needs the workload lin-kv, and at least three nodes")
    for name in nemesis:
        if name not in NEMESES:
            raise UsageError(f"--nemesis: there is no {name!r}{choices(name, NEMESES)}")
        if name not in able:
            raise UsageError(f"--nemesis {name}: one node has no links; give more --nodes")
    kinds = (kind for name, kinds in NEMESES.items() if name in nemesis for kind in kinds)
    return [kind for kind in kinds if kind not in _AIMED_KINDS]
