"""The faults of one seed, as a list of values. Each fault has its own random stream.

If possible, a fault names its victims by role ("leader"); the role is looked up when the fault begins. Every
fault has a duration and ends by itself. The simulator ends all faults that are left after the safety phase.

`hold` and `reset` bring *probes*: clients that write a key and immediately read it from the victim, by lease or as a
follower read.

A restore ends one timeline of the cluster and continues that of the copy, and each timeline is checked against its
own log. A write may be missing only if its client had the answer before the restore.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Literal, override

from cluster.common.text.suggestions import choices
from wal.common.quantities import MS
from wal.faults.draws import Stream


class FaultKind(Enum):
    """What a fault does to its victims while it lasts."""

    CRASH = "crash"
    """The process is killed (SIGKILL) and restarted at the end. The disk's cache survives."""
    POWER = "power"
    """As CRASH, and the disk's cache is lost."""
    PAUSE = "pause"
    """The process is frozen (SIGSTOP) and continues at the end."""
    CUT = "cut"
    """No frame passes between victims and the other nodes, in either direction."""
    CUT_OUT = "cut-out"
    """Frames from victims to the others are lost. The other direction works."""
    CUT_IN = "cut-in"
    """Frames from the others to victims are lost. The other direction works."""
    LOSS = "loss"
    """All links lose `amount` permille."""
    DELAY = "delay"
    """All links delay by up to `amount` ms."""
    SLOW_DISK = "slow-disk"
    """Syncs of victims take `amount` ms longer."""
    SYNC_ERROR = "sync-error"
    """The next sync of victims fails with EIO. The process exits, as it must, and restarts."""
    DISK_FULL = "disk-full"
    """Files of victims cannot grow."""
    STALL_DISK = "stall-disk"
    """Syncs that victims begin take `amount` ms longer: several election timeouts."""
    WRITE_ERROR = "write-error"
    """The next write of victims fails with EIO."""
    BRIDGE = "bridge"
    """Two halves cannot reach each other; one node reaches both."""
    RING = "ring"
    """Every node reaches only its nearest neighbours on a ring (`Rings`)."""
    CORRUPT = "corrupt"
    """All links flip a bit in `amount` permille of their frames."""
    CLOCK_RATE = "clock-rate"
    """The clocks of victims run at `amount` permille of the others' rate."""
    CLOCK_JUMP = "clock-jump"
    """The clocks of victims jump `amount` ms ahead, once."""
    SHORT_WRITE = "short-write"
    """The next write of victims stores a drawn part and fails: ENOSPC, with an `amount` EIO."""
    ROT = "rot"
    """`amount` bits on the victims' disks flip, where a start can detect them."""
    WIPE = "wipe"
    """As CRASH, and the directory is emptied; with an `amount` only its log and snapshots are."""
    SWAP = "swap"
    """A victim and another node die, and return with each other's directories until the end. With an
    `amount`, only their logs and snapshots are swapped."""
    MEMBERS = "members"
    """The operator removes the victims and adds `amount` new nodes. When all groups have changed their
    members, the removed nodes run on for the duration."""
    HOLD = "hold"
    """`amount` permille of the frames to and from a victim are held back. The victim restarts after a third
    of the duration, so they arrive in its next life."""
    RESET = "reset"
    """As CUT, but both ends of each connection notice that it broke, although all processes live."""
    RESTORE = "restore"
    """All nodes stop, are copied, and start again. At the end they restart from the copy. Clients stay open."""
    WALL_CLOCK = "wall-clock"
    """A victim restarts at the end, with its wall clock set back by `amount` ms; 0: to 1970. So its new life
    has a lower number than its peers know."""
    LATE = "late"
    """`amount` permille of the frames to and from victims arrive up to `network.LATE_NS_MAX` late."""
    DUPLICATE = "duplicate"
    """`amount` permille of the frames to and from victims arrive twice."""
    STAR = "star"
    """Only the links of the first victim work, so no other node can win an election. Further victims are cut off
    from it too; by default, that is the leader."""


Rings = Literal["majority", "neighbours"]
"""Whom a node reaches in a RING: a majority, as with `net ring`, or two neighbours, as in older schedules.
Up to five nodes, these are the same."""

GUESTS_ONLY = (FaultKind.LATE, FaultKind.DUPLICATE, FaultKind.STAR)
"""Only for a user's program. raftdeck's own node gets this noise from its `LinkProfile` and from HOLD."""

CLOCKS = (FaultKind.CLOCK_RATE, FaultKind.CLOCK_JUMP)

DAMAGE = (FaultKind.SHORT_WRITE, FaultKind.ROT, FaultKind.WIPE, FaultKind.SWAP)
"""Faults that damage stored data. They are drawn separately (`_draw_damage`)."""

LIVES = (FaultKind.HOLD, FaultKind.RESET, FaultKind.RESTORE, FaultKind.WALL_CLOCK)
"""Faults in which an earlier life meets a later one (`cluster.testing.sim.world.lives`). `draw_lives` draws them."""

DEATHS = (FaultKind.CRASH, FaultKind.POWER)
"""With an `amount`, they wait a short time for a write of the first victim, and strike in its middle."""

_WEIGHTS: tuple[tuple[FaultKind, int], ...] = (
    (FaultKind.CRASH, 5),
    (FaultKind.POWER, 7),
    (FaultKind.PAUSE, 3),
    (FaultKind.CUT, 5),
    (FaultKind.CUT_OUT, 2),
    (FaultKind.CUT_IN, 2),
    (FaultKind.LOSS, 2),
    (FaultKind.DELAY, 2),
    (FaultKind.SLOW_DISK, 2),
    (FaultKind.SYNC_ERROR, 1),
    (FaultKind.DISK_FULL, 1),
    (FaultKind.STALL_DISK, 1),
    (FaultKind.WRITE_ERROR, 1),
    (FaultKind.BRIDGE, 1),
    (FaultKind.RING, 1),
    (FaultKind.CORRUPT, 1),
    (FaultKind.CLOCK_RATE, 1),
    (FaultKind.CLOCK_JUMP, 1),
)
_DAMAGE_WEIGHTS = (
    (FaultKind.SHORT_WRITE, 3),
    (FaultKind.ROT, 4),
    (FaultKind.WIPE, 2),
    (FaultKind.SWAP, 2),
)
ALL_KINDS = (*(kind for kind, _ in (*_WEIGHTS, *_DAMAGE_WEIGHTS)), FaultKind.MEMBERS)
ROLES = ("leader", "one", "minority", "majority", "all", "none", "lost", "followers")
"""The words that can name the victims of a fault."""
_VICTIMS = ("leader", "leader", "leader", "one", "one", "minority", "majority", "all")
MID_WRITE_PERMILLE = 500
_ONE_VICTIM = ("leader", "leader", "one")
_AMOUNTS = {
    FaultKind.LOSS: (100, 600),
    FaultKind.DELAY: (10, 400),
    FaultKind.SLOW_DISK: (5, 300),
    FaultKind.STALL_DISK: (500, 2000),
    FaultKind.CORRUPT: (10, 300),
    FaultKind.CLOCK_RATE: (500, 2000),
    FaultKind.CLOCK_JUMP: (20, 2000),
}
_WHOLE = (FaultKind.LOSS, FaultKind.DELAY, FaultKind.CORRUPT, FaultKind.BRIDGE, FaultKind.RING)
"""Faults of the network, not of nodes."""
FAULTS_MIN = 3
FAULTS_MAX = 9
RARE_COUNTS = (0, 0, 0, 1, 1, 2)
"""Half of the seeds damage nothing. Lost data leaves less for other faults to strike. And half of the seeds
keep their members."""
_CHANGES = (
    ("none", 1), ("none", 2), ("one", 0), ("leader", 0), ("minority", 0), ("one", 1), ("leader", 1),
    ("lost", 1), ("minority", 2), ("all", 1), ("all", 3), ("all", 5),
)  # fmt: skip
"""Changes of the members: who leaves, and how many new nodes come."""
ROT_BITS_MAX = 3
STORY_PERMILLE = 400
LIVES_PERMILLE = 150
"""For each kind of `LIVES`. So half of the seeds have none of them."""


_IN_WORDS = {
    FaultKind.CRASH: " in the middle of a write",
    FaultKind.POWER: " in the middle of a write",
    FaultKind.SHORT_WRITE: " then EIO",
    FaultKind.WIPE: " of the log alone",
    FaultKind.SWAP: " of the logs alone",
}
"""The meaning of an amount that is not a number."""


@dataclass(frozen=True, slots=True)
class ScheduledFault:
    """One fault. `victims`: leader, followers, one, minority, majority, all; `number` names its streams.

    For MEMBERS also: none, and lost (nodes that can't start, because their data is damaged).
    """

    number: int
    at_ns: int
    kind: FaultKind
    victims: str
    duration_ns: int
    amount: int = 0

    def __post_init__(self) -> None:
        if self.victims not in ROLES:
            raise ValueError(f"victims: there is no {self.victims!r}{choices(self.victims, ROLES)}")

    @override
    def __str__(self) -> str:
        amount = f" {self.amount}" if self.amount else ""
        if self.amount:
            amount = _IN_WORDS.get(self.kind, amount)
        return (
            f"#{self.number} at {self.at_ns / 1e9:.3f} s: {self.kind.value}{amount}"
            f" {self.victims} for {self.duration_ns / 1e6:.0f} ms"
        )


def draw_faults(
    seed: int,
    until_ns: int,
    kinds: Collection[FaultKind] = ALL_KINDS,
    counts: tuple[int, int] = (FAULTS_MIN, FAULTS_MAX),
    rare: Sequence[int] = RARE_COUNTS,
) -> tuple[ScheduledFault, ...]:
    """Draw the faults of a seed, in the order of their times.

    Single faults of the given kinds, sometimes a story of several faults in a row. Then damage to stored
    data, and changes of the members, each as often as one of `rare` says. Both get the numbers after all
    others, and have their own random streams. So a seed without them has the same other faults.
    """
    stream = Stream(seed, "faults")
    count = stream.between(*counts)
    weighted = [kind for kind, weight in _WEIGHTS if kind in kinds for _ in range(weight)]
    weighted = weighted or [kind for kind, weight in _WEIGHTS for _ in range(weight)]
    faults = [_draw_fault(seed, number, until_ns, weighted) for number in range(count)]
    if stream.chance(STORY_PERMILLE):
        faults += _draw_story(Stream(seed, "story"), count, until_ns)
    damaging = [kind for kind, weight in _DAMAGE_WEIGHTS if kind in kinds for _ in range(weight)]
    if damaging:
        times = Stream(seed, "damage").pick(rare)
        faults += [
            _draw_damage(seed, number, until_ns, damaging)
            for number in range(len(faults), len(faults) + times)
        ]
    if FaultKind.MEMBERS in kinds:
        times = Stream(seed, "members").pick(rare)
        faults += [
            _draw_members(seed, number, until_ns)
            for number in range(len(faults), len(faults) + times)
        ]
    return tuple(sorted(faults, key=lambda fault: (fault.at_ns, fault.number)))


def draw_lives(
    seed: int, first: int, until_ns: int, election_ns: int, kinds: Sequence[FaultKind] = LIVES
) -> list[ScheduledFault]:
    """Draw faults of `LIVES`, with the numbers from `first` on. A long run gets a draw every 6 seconds.

    `election_ns` is the longest election timeout. All steps of a fault fit in before `until_ns`.
    """
    faults: list[ScheduledFault] = []
    for kind in kinds:
        for turn in range(max(1, until_ns // (6000 * MS))):
            stream = Stream(seed, "lives", kind.value, turn)
            if not stream.chance(LIVES_PERMILLE):
                continue
            victims, duration, amount = _draw_life(stream, kind, election_ns)
            duration = min(duration, until_ns // 2)
            latest = until_ns - duration - 100 * MS
            at_ns = stream.between(min(election_ns, latest), latest)
            faults.append(
                ScheduledFault(first + len(faults), at_ns, kind, victims, duration, amount)
            )
    return faults


def _draw_life(stream: Stream, kind: FaultKind, election_ns: int) -> tuple[str, int, int]:
    """Return victims, duration and amount."""
    match kind:
        case FaultKind.HOLD:
            victims = stream.pick(("one", "one", "one", "leader"))
            return victims, stream.between(600, 1500) * MS, stream.between(200, 500)
        case FaultKind.RESET:
            duration = stream.pick((MS, 20 * MS, election_ns // 2, election_ns))
            return stream.pick(_ONE_VICTIM), duration, 0
        case FaultKind.RESTORE:
            return "all", election_ns + stream.between(200, 1000) * MS, 0
        case _:
            back_ms = stream.pick((0, stream.between(1_000, 10_000), 3_600_000))
            return stream.pick(("one", "leader")), stream.between(1, 400) * MS, back_ms


def _draw_story(stream: Stream, number: int, until_ns: int) -> list[ScheduledFault]:
    """Draw faults whose order matters. Single faults rarely have the same effect."""
    start = stream.between(300 * MS, max(301 * MS, until_ns - 2000 * MS))
    death = stream.pick((FaultKind.CRASH, FaultKind.POWER))
    match stream.below(4):
        case 0:  # a deposed leader returns with a long tail when its successor dies
            cut = stream.between(250, 650) * MS
            end = start + cut - stream.between(0, 40) * MS
            return [
                ScheduledFault(number, start, FaultKind.CUT, "leader", cut),
                ScheduledFault(
                    number + 1,
                    end,
                    death,
                    "leader",
                    stream.between(200, 800) * MS,
                    stream.below(2),
                ),
            ]
        case 1:  # Raft figure 8: one leader after the other dies before it has committed
            deaths = []
            for step in range(stream.between(3, 6)):
                lasts = stream.between(100, 700) * MS
                deaths.append(
                    ScheduledFault(number + step, start, death, "leader", lasts, stream.below(2))
                )
                start += stream.between(180, 450) * MS
            return deaths
        case 2:  # a swizzle: one link after the other fails, and they return in another order
            starts = sorted(stream.between(0, 600) for _ in range(4))
            ends = stream.shuffled([700 + 150 * step for step in range(4)])
            return [
                ScheduledFault(
                    number + step,
                    start + begins * MS,
                    stream.pick((FaultKind.CUT, FaultKind.CUT_OUT, FaultKind.CUT_IN)),
                    stream.pick(("leader", "one")),
                    (end - begins) * MS,
                )
                for step, (begins, end) in enumerate(zip(starts, ends, strict=True))
            ]
        case _:  # two power cuts of all nodes
            gap = stream.between(100, 800) * MS
            first, second = (stream.between(1, 100) * MS for _ in range(2))
            return [
                ScheduledFault(number, start, FaultKind.POWER, "all", first, stream.below(2)),
                ScheduledFault(
                    number + 1, start + gap, FaultKind.POWER, "all", second, stream.below(2)
                ),
            ]


def _draw_damage(
    seed: int, number: int, until_ns: int, kinds: Sequence[FaultKind]
) -> ScheduledFault:
    stream = Stream(seed, "damage", number)
    kind = stream.pick(kinds)
    victims = stream.pick(("leader", "one", "one", "minority"))
    at_ns = stream.between(300 * MS, until_ns)
    duration = stream.between(50, 1200)
    amount = int(stream.chance(300))
    if kind is FaultKind.ROT:
        amount = stream.between(1, ROT_BITS_MAX)
    return ScheduledFault(number, at_ns, kind, victims, duration * MS, amount)


def _draw_members(seed: int, number: int, until_ns: int) -> ScheduledFault:
    stream = Stream(seed, "members", number)
    victims, new = stream.pick(_CHANGES)
    at_ns = stream.between(300 * MS, until_ns)
    runs_on = stream.pick((0, stream.between(100, 3000)))
    return ScheduledFault(number, at_ns, FaultKind.MEMBERS, victims, runs_on * MS, new)


def _draw_fault(
    seed: int, number: int, until_ns: int, kinds: Sequence[FaultKind]
) -> ScheduledFault:
    stream = Stream(seed, "fault", number)
    kind = stream.pick(kinds)
    victims = stream.pick(_VICTIMS)
    if kind in (FaultKind.CUT, FaultKind.CUT_OUT, FaultKind.CUT_IN) and victims == "all":
        victims = "leader"
    if kind in _WHOLE:
        victims = "all"
    if kind in (FaultKind.SYNC_ERROR, FaultKind.WRITE_ERROR, FaultKind.DISK_FULL):
        victims = stream.pick(_ONE_VICTIM)
    at_ns = stream.between(300 * MS, until_ns)
    short = stream.chance(500)
    duration = stream.between(1, 200) if short else stream.between(200, 1200)
    low, high = _AMOUNTS.get(kind, (0, 0))
    amount = stream.between(low, high)
    if kind in DEATHS:
        amount = int(stream.chance(MID_WRITE_PERMILLE))
    return ScheduledFault(number, at_ns, kind, victims, duration * MS, amount)
