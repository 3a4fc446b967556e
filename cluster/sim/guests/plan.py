"""What one seed stands for when the nodes are a user's program: the load, the delays and the faults.

Each seed uses only some kinds of faults, because together they hide each other's findings. Faults at random
times seldom meet the few milliseconds in which a leader is new or a vote is fresh. So many faults wait for such
a change in a node's status, and then hit that node. A seed has one of four styles:

    mixed        any faults, which often overlap
    succession   every new leader is soon removed, so logs diverge and nodes lead twice, as in Figure 8 of the paper
    stale        a node's requests leave in time, and then all its messages are late, so replies come terms later
    backlog      many requests and a few long faults, so a node falls behind by more than one message holds
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Literal

from cluster.chaos.scenario import Traffic
from cluster.chaos.workloads import GUEST_WORKLOADS
from cluster.sim.world.driver import DiskTimes
from cluster.sim.world.network import LinkProfile
from cluster.sim.world.outages import NOISE
from cluster.sim.world.schedule import DEATHS, FaultKind, ScheduledFault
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
_KINDS: Final = tuple(kind for kinds in NEMESES.values() for kind in kinds)
_WITHOUT_LINKS: Final = ("pause", "kill", "powercut")
_IDEMPOTENT: Final = ("lin-kv", "broadcast", "g-set")
"""Raft and sets must bear duplicates. Other programs get them only on request: Maelstrom has none."""
_WEIGHTS: Final = {FaultKind.CUT: 6, FaultKind.POWER: 6, FaultKind.CUT_OUT: 2}


@dataclass(frozen=True, slots=True)
class GuestFault(ScheduledFault):
    """A fault that may wait for a change of status, or name its victims."""

    after: str = ""
    """One of `CHANGES`. From `at_ns` on, the fault waits for it, and that node is among the victims."""
    delay_ns: int = 0
    """From that change to the fault."""
    nodes: tuple[int, ...] = ()
    """If given, these are the victims."""

    def __post_init__(self) -> None:
        ScheduledFault.__post_init__(self)
        if self.kind not in _KINDS:
            known = ", ".join(kind.value for kind in _KINDS)
            raise ValueError(f"kind: {self.kind.value} cannot strike a program; there are {known}")
        if self.after and self.after not in CHANGES:
            raise ValueError(f"after: there is no {self.after!r}{choices(self.after, CHANGES)}")
        _refuse_negative(self, "at_ns", "duration_ns", "amount", "delay_ns")
        if self.kind in NOISE:
            _require_permille(self, "amount")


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

    def __post_init__(self) -> None:
        if (kind := self.traffic.kind) not in GUEST_WORKLOADS:
            raise ValueError(f"a program has no workload {kind!r}{choices(kind, GUEST_WORKLOADS)}")
        if not 1 <= self.nodes <= GUESTS_MAX:
            raise ValueError(f"nodes: give 1 to {GUESTS_MAX}, not {self.nodes}")
        for node in (node for fault in self.faults for node in fault.nodes):
            if not 1 <= node <= self.nodes:
                valid = f"give 1 to {self.nodes}, where {self.nodes} is n0"
                raise ValueError(f"faults: there is no node {node}; {valid}")
        if (api := self.traffic.api) != "raftdeck":
            raise ValueError(f"api: a program has no {api} port; leave this field out")
        if wrong := [list(request) for request in self.skipped if min(request) < 1]:
            raise ValueError(f"skipped: clients and requests count from 1; correct {wrong[0]}")
        _refuse_negative(self, "safety_ns", "timeout_ns")
        _refuse_negative(self.links, "delay_min", "delay_spread", "delay_tail", "rate")
        _require_permille(self.links, "loss", "duplication")
        _refuse_negative(self.disk, "wake", "operation", "sync_min", "sync_spread", "slow")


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
) -> GuestPlan:
    """Draw the plan of a seed. Without `nemesis`, it has the faults that fit. Raises `UsageError`."""
    stream = Stream(seed, "guest plan")
    drawn_nodes = stream.pick((3, 3, 3, 3, 3, 4, 5, 5))
    nodes = drawn_nodes if nodes is None else nodes
    stretch = stream.pick((1,) * 11 + (4,))  # for programs whose timeouts take seconds
    style = stream.pick(("mixed",) * 6 + ("succession",) * 6 + ("stale",) * 3 + ("backlog",))
    rate = (60 if style == "backlog" else stream.pick((4, 8, 8, 16))) / stretch
    keys = stream.pick((2, 6, 12))
    if isinstance(workload, str):
        # With more keys, a wrong value lives longer before a write hides it.
        count = keys if workload == "lin-kv" else None
        workload = Traffic(kind=workload, rate=rate, concurrency=nodes, key_count=count)
    kinds = _kinds_for(workload.kind, nodes, nemesis)
    safety_ns = 10 * SECOND * stretch
    faults = _faults(seed, style, kinds, safety_ns, stretch)
    faults.sort(key=lambda fault: fault.at_ns)
    is_hasty = workload.kind == "lin-kv" and workload.timeout_s is None and stream.chance(500)
    try:
        return GuestPlan(
            seed=seed,
            nodes=nodes,
            traffic=workload,
            safety_ns=safety_ns,
            links=LinkProfile(MS, stream.pick((2, 10, 25)) * MS, 20 * MS),
            faults=tuple(replace(fault, number=number) for number, fault in enumerate(faults)),
            disk=DiskTimes(sync_spread=stream.pick((1, 5, 20)) * MS),
            torn=stream.chance(300),
            kills="stored" if nemesis is None else "always",
            timeout_ns=100 * MS * stretch * is_hasty,
        )
    except ValueError as error:
        raise UsageError(str(error)) from None


def _kinds_for(workload: str, nodes: int, nemesis: Collection[str] | None) -> list[FaultKind]:
    able = _WITHOUT_LINKS if nodes == 1 else tuple(NEMESES)
    if nemesis is None:
        nemesis = [name for name in able if name != "duplicate" or workload in _IDEMPOTENT]
    for name in nemesis:
        if name not in NEMESES:
            raise UsageError(f"--nemesis: there is no {name!r}{choices(name, NEMESES)}")
        if name not in able:
            raise UsageError(f"--nemesis {name}: one node has no links; give more --nodes")
    return [kind for name, kinds in NEMESES.items() if name in nemesis for kind in kinds]


def _faults(
    seed: int, style: str, kinds: Sequence[FaultKind], until_ns: int, stretch: int
) -> list[GuestFault]:
    """Return the faults of a style. If `kinds` has none for it, they are mixed."""
    stream = Stream(seed, "style")
    if style == "stale" and FaultKind.LATE in kinds:
        return list(_late_replies(seed, until_ns, stretch))
    faults = list(_successions(seed, kinds, until_ns, stretch)) if style == "succession" else []
    if not faults:
        faults += _blows(seed, kinds, until_ns, stretch * (3 if style == "backlog" else 1))
    if not faults or stream.chance(700 if style == "mixed" else 300):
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
