"""Draws the faults that aim at snapshots and at changes of members, where real libraries have most of their bugs.

A *transfer* keeps one or two nodes away until they need a snapshot. A fault may then strike the message with the
snapshot, or its receiver. Soon afterwards a *star* leaves that node as the only one that can win an election, so it
must serve the clients, and the second node, from what it has installed. The clients often pause meanwhile, because
the next entry hides most mistakes of an installation.

*Changes* of members come on top of a seed's style. Many go to a leader that is new or cut off, so that logs hold
changes that never commit. Other faults affect the node that first uses new voters.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from cluster.testing.sim.guests.schedule import ALL_TYPES, CUT_OFF, TRANSFERS, VOTERS, GuestFault
from cluster.testing.sim.world.schedule import DEATHS, FaultKind
from wal.common.quantities import MS
from wal.faults.draws import Stream


def draw_transfers(
    seed: int, nodes: int, kinds: Sequence[FaultKind], until_ns: int, stretch: int
) -> tuple[list[GuestFault], tuple[tuple[int, int], ...]]:
    """Return the faults of some transfers, one after another, and the lulls of the clients."""
    stream, unit_ns = Stream(seed, "transfer rounds"), MS * stretch
    faults, lulls = list[GuestFault](), list[tuple[int, int]]()
    if FaultKind.DUPLICATE in kinds and stream.chance(400):
        late = GuestFault(0, 0, FaultKind.DUPLICATE, "all", until_ns, 700, types=ALL_TYPES - 1)
        faults.append(late)
    # A node that is away from the start has an empty log, as a new member has.
    at_ns = stream.pick((0, 0, 0, 900)) * unit_ns
    first = 0
    while (back_ns := max(at_ns, 400 * unit_ns) + stream.between(1100, 1500) * unit_ns) < until_ns:
        order = stream.shuffled(list(range(1, nodes + 1)))
        # The previous node probably leads, and an election would leave no time to fall behind.
        first, second, *_ = (node for node in order if node != first)
        if at_ns and FaultKind.PAUSE in kinds and stream.chance(500):
            # It returns with a backlog, so it is busy with a snapshot of its own when the leader's comes.
            faults.append(_of_node(FaultKind.PAUSE, first, at_ns, back_ns))
            faults.append(_of_node(FaultKind.CUT, first, (at_ns + back_ns) // 2, back_ns))
        else:
            faults.append(_of_node(FaultKind.CUT, first, at_ns, back_ns))
            if stream.chance(500):
                faults += _disturbance(stream, kinds, back_ns, unit_ns)
        # Without a delay, the node is still outdated, and must not win.
        delay_ms = 0 if at_ns and stream.chance(300) else stream.between(200, 400)
        star_ns = back_ns + delay_ms * unit_ns
        end_ns = star_ns + stream.between(800, 1100) * unit_ns
        if nodes >= 5:
            faults.append(_of_node(FaultKind.CUT, second, at_ns, star_ns))
        if at_ns and FaultKind.CRASH in kinds and stream.chance(500):
            faults.append(_of_node(FaultKind.CRASH, first, star_ns, star_ns + MS))
        faults.append(_of_node(FaultKind.STAR, first, star_ns, end_ns))
        if stream.chance(800):
            lulls.append((back_ns - stream.pick((100, 300)) * unit_ns, end_ns - 200 * unit_ns))
        at_ns = end_ns + stream.between(100, 500) * unit_ns
    return faults, tuple(lulls)


def _of_node(kind: FaultKind, node: int, at_ns: int, end_ns: int) -> GuestFault:
    return GuestFault(0, at_ns, kind, "one", end_ns - at_ns, nodes=(node,))


def _disturbance(
    stream: Stream, kinds: Sequence[FaultKind], at_ns: int, unit_ns: int
) -> Iterator[GuestFault]:
    """Yield a short fault for the next snapshot that is sent or received."""
    wanted = (*DEATHS * 2, FaultKind.CUT, FaultKind.PAUSE, FaultKind.LATE, FaultKind.SLOW_DISK)
    kind = stream.pick([kind for kind in wanted if kind in kinds])
    sends, receives = TRANSFERS
    if kind in DEATHS:
        fault = GuestFault(0, at_ns, kind, "one", 5 * MS, 0, receives)
        if stream.chance(500):
            yield replace(fault, operations=stream.between(1, 4))
        else:
            yield replace(fault, delay_ns=stream.below(stream.pick((20, 150)) * unit_ns))
    else:
        amount = {FaultKind.LATE: 1000, FaultKind.SLOW_DISK: 100}.get(kind, 0)
        after = receives if kind is FaultKind.SLOW_DISK else stream.pick((sends, receives))
        yield GuestFault(0, at_ns, kind, "one", stream.between(30, 150) * unit_ns, amount, after)


def draw_changes(
    seed: int, nodes: int, kinds: Sequence[FaultKind], until_ns: int, stretch: int
) -> Iterator[GuestFault]:
    """Yield requests that change the members, and faults for the node that first uses new voters."""
    stream, unit_ns = Stream(seed, "changes of members"), MS * stretch

    def times(gap_ms: int) -> Iterator[int]:
        at_ns = 0
        while (at_ns := at_ns + stream.between(gap_ms // 4, gap_ms) * unit_ns) < until_ns:
            yield at_ns

    if FaultKind.CUT in kinds and stream.chance(600):
        until_ns -= 2000 * unit_ns
        yield from _unnoticed_addition(stream.between(1, nodes), until_ns, unit_ns)
    events = {"": stream.pick((600, 1500, 3000)), "leader": 2000, CUT_OFF: 1500}
    for after, gap_ms in events.items():
        if not after or stream.chance(600):
            for at_ns in times(gap_ms):
                victims, amount = stream.pick((("leader", 0), ("one", 0), ("one", 1), ("one", 1)))
                yield GuestFault(0, at_ns, FaultKind.MEMBERS, victims, 0, amount, after)
    able = [kind for kind in (FaultKind.CUT, FaultKind.CUT, FaultKind.CRASH) if kind in kinds]
    if able and stream.chance(500):
        for at_ns in times(3000):
            kind, victims = stream.pick(able), stream.pick(("one", "one", "minority"))
            duration_ms = 5 if kind is FaultKind.CRASH else stream.between(500, 2000)
            delay_ns = stream.below(stream.pick((1, 1, 30)) * MS)
            yield GuestFault(0, at_ns, kind, victims, duration_ms * unit_ns, 0, VOTERS, delay_ns)


def _unnoticed_addition(node: int, at_ns: int, unit_ns: int) -> Iterator[GuestFault]:
    """Remove a node, cut it off, and add it again. The bare majority at the end may then need its vote.

    Each request is repeated, because other faults often get in its way.
    """
    yield GuestFault(
        0, at_ns, FaultKind.CUT, "one", 2000 * unit_ns, 0, VOTERS, 250 * unit_ns, (node,)
    )
    for after_ms, amount in ((1, 0), (300, 0), (600, 0), (1100, 1), (1400, 1), (1700, 1)):
        yield GuestFault(
            0, at_ns + after_ms * unit_ns, FaultKind.MEMBERS, "one", 0, amount, nodes=(node,)
        )
