"""Draws the faults of a seed for a user's program.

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
    transfers    followers return from far behind, need a snapshot, and must then lead (see `aimed`)

Half of the seeds are a *swarm* (Groce et al., "Swarm Testing", 2012). They have more requests, and add a random
choice of further faults to their style: faults at a few of the `MOMENTS`, and noise for some types of messages.

In `lin-kv`, one seed in eight lets two nodes campaign in one term, cuts the winner off, and restarts its voters. A
node that then votes again elects a second leader, which clients notice even if the program sends no status. When a
leader is elected or cut off, the clients of some seeds briefly exceed their rate and read the latest write back.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from cluster.common.exits import UsageError
from cluster.testing.sim.guests.clock import TRUE_RATE
from cluster.testing.sim.guests.schedule import (
    ABSENCES,
    ALL_TYPES,
    CHANGES,
    HEALING,
    MOMENTS,
    GuestFault,
)
from cluster.testing.sim.world.outages import NOISE
from cluster.testing.sim.world.schedule import DEATHS, FaultKind
from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream

DRIFT_PERCENT_MAX: Final = 90
_WEIGHTS: Final = {FaultKind.CUT: 6, FaultKind.POWER: 6, FaultKind.CUT_OUT: 2}


def style_faults(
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
    if not (able := [kind for kind in ABSENCES if kind in kinds]):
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


def swarm_faults(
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
    if able:
        for moment in MOMENTS:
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


def last_fault(
    seed: int, ending: str, kinds: Sequence[FaultKind], until_ns: int, stretch: int
) -> Iterator[GuestFault]:
    """Yield the absence that leaves a bare majority, or one that leaves a log to repair in a quiet healing."""
    stream = Stream(seed, "last fault")
    victims = stream.pick(("leader", "leader", "leader", "minority"))
    kind = next((kind for kind in ABSENCES if kind in kinds), None)
    if kind and ending == "majority":
        yield GuestFault(0, 0, kind, victims, 0, after=HEALING)
    elif kind and ending == "quiet":
        duration_ns = stream.between(500, 2500) * MS * stretch
        yield GuestFault(0, until_ns - duration_ns, kind, victims, duration_ns)


def slow_leaders(seed: int, percent: int, until_ns: int, stretch: int) -> Iterator[GuestFault]:
    """Yield the worst case for a lease. Random rates seldom give it, because a fast clock wins most elections."""
    stream, most, at_ns = Stream(seed, "slow leaders"), percent * TRUE_RATE // 100, 0
    span_ns = SECOND * stretch
    while (at_ns := at_ns + span_ns + stream.between(span_ns // 2, span_ns)) < until_ns:
        yield GuestFault(0, at_ns, FaultKind.CLOCK_RATE, "all", span_ns, TRUE_RATE + most)
        yield GuestFault(0, at_ns, FaultKind.CLOCK_RATE, "leader", span_ns, TRUE_RATE - most)
        yield GuestFault(0, at_ns, FaultKind.CUT, "leader", span_ns)


def clock_drifts(seed: int, nodes: int, percent: int, until_ns: int) -> Iterator[GuestFault]:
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
