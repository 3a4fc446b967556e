"""Draws the faults of `[nemesis]` and `--nemesis` from a seed, as commands for the steps of a scenario. Pure.

Each kind of fault begins and ends in turn, after a time between 0 and twice the interval. The shapes are Jepsen's.
"""

from collections.abc import Iterator, Sequence
from itertools import cycle
from typing import Final

from cluster.common.names import NUMBERED, NodeNames
from cluster.common.scenario_terms import NEMESES
from cluster.emulator.faults.options import DIRECTIONS
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.kind.protocol import NodeKind
from cluster.testing.chaos.scenario.commands import Fault, parse_fault
from cluster.testing.chaos.scenario.kinds import OF_LINKS
from node.faults.fields import FOR_MS_MAX
from wal.faults.draws import Stream

SHORTEST_MS: Final = 1_000
"""A shorter fault would often meet no message. A shorter interval or run lowers this."""
FIRST_TURN_MS: Final = (500, 1_500)
"""The length of a command is unknown, so its first fault does not wait for a whole interval."""
_LATE_MS: Final = (100, 500, 2_000)
"""From a few heartbeats to a few terms."""


def draw_faults(
    kind: str,
    nodes: int,
    seed: int,
    *,
    interval_s: float,
    seconds: float,
    names: NodeNames = NUMBERED,
    target: NodeKind | None = None,
) -> Iterator[tuple[float, Fault]]:
    """Yield the time and the command of each fault. The first one begins in the first third of the run.

    Where several verbs can play a kind, this chooses one that the nodes of the `target` have.
    """
    draws = Stream(seed, "nemesis", kind)
    end_ms, longest_ms = round(seconds * 1000), round(2000 * interval_s)
    shortest_ms = min(SHORTEST_MS, longest_ms // 2, end_ms // 3)
    at_ms = draws.between(0, min(longest_ms, end_ms // 3))
    while at_ms + shortest_ms <= end_ms:
        for_ms = min(draws.between(shortest_ms, longest_ms), end_ms - at_ms, FOR_MS_MAX)
        yield at_ms / 1000, _draw(kind, nodes, draws, names, target).with_options(for_ms=for_ms)
        at_ms += for_ms + draws.between(shortest_ms, longest_ms)


def draw_turns(
    kinds: Sequence[str],
    nodes: int,
    seed: int,
    *,
    interval_s: float,
    seconds: float,
    target: NodeKind | None = None,
) -> Iterator[tuple[float, Fault]]:
    """As `draw_faults`, but the kinds take turns, and at least one interval of calm follows each fault.

    A user's command must finish its work, and overlapping kinds would leave it almost no time for that.
    """
    draws, interval_ms = Stream(seed, "nemesis", "turns"), round(1000 * interval_s)
    at_ms = draws.between(*FIRST_TURN_MS)
    for kind in cycle(draws.shuffled(sorted(set(kinds)))):
        if at_ms >= 1000 * seconds:
            return
        for_ms = min(draws.between(interval_ms // 2, 3 * interval_ms // 2), FOR_MS_MAX)
        yield at_ms / 1000, _draw(kind, nodes, draws, NUMBERED, target).with_options(for_ms=for_ms)
        at_ms += for_ms + draws.between(interval_ms, 3 * interval_ms // 2)


def aimed(selector: str, leader: str) -> str:
    """Return as many nodes as were drawn, with the leader among them."""
    drawn = selector.split(",")
    return selector if {leader, "all"} & set(drawn) else ",".join([leader, *drawn[1:]])


def sample_command(kind: str, target: NodeKind) -> Fault:
    """Return one command of a kind, to check that it fits. Nodes that have one of its verbs have all."""
    return _draw(kind, 3, Stream(0, "nemesis", kind), NUMBERED, target)


def _draw(kind: str, nodes: int, draws: Stream, names: NodeNames, target: NodeKind | None) -> Fault:
    if kind not in NEMESES:  # one node, because nobody knows how many the fault may strike at once
        return Fault(ACTIONS_BY_NAME[DECLARED], "random", {"name": kind})
    return parse_fault(_line(kind, nodes, draws, names, target))


def _line(kind: str, nodes: int, draws: Stream, names: NodeNames, target: NodeKind | None) -> str:
    order = draws.shuffled(range(1, nodes + 1))

    def some(*sizes: int) -> str:
        return names.join(order[: max(1, draws.pick(sizes))])

    if kind.startswith("client-"):
        return _of_clients(kind.removeprefix("client-"), some(1, nodes), draws)
    if (
        kind == "delay"
        and target is not None
        and (target.has_switch or target.lacks_verb("net-reorder"))
    ):
        # Nothing overtakes in a stream, so all of it is late. TCP would replace single late packets at once.
        verb = draws.pick(("delay", "jitter", *(["reorder"] if target.has_switch else [])))
        return f"net {verb} {some(1, nodes)} --by {draws.pick(_LATE_MS)}ms"
    if kind not in OF_LINKS:
        group = "disk" if kind == "powercut" else "node"
        return f"{group} {kind} {some(1, (nodes - 1) // 2, nodes // 2 + 1, nodes)}"
    if kind == "one-way":
        return f"net {draws.pick(('mute', 'deaf'))} {some(1, nodes // 2)}"
    if kind != "partition":
        verb = {"delay": "reorder", "loss": "loss", "duplicate": "replay"}[kind]
        late = "" if kind == "loss" else f" --by {draws.pick(_LATE_MS)}ms"
        return f"net {verb} {some(1, nodes)} --odds {draws.between(20, 50)}{late}"
    if nodes >= 4 and not draws.below(4):
        return "net ring all"
    return f"net partition {some(1, (nodes - 1) // 3, nodes // 2)}"


def _of_clients(effect: str, selector: str, draws: Stream) -> str:
    if effect == "one-way":
        return f"client {draws.pick(('cut', 'hang'))} {selector} --only {draws.pick(DIRECTIONS)}"
    late = f" --by {draws.pick(_LATE_MS)}ms" if effect == "delay" else ""
    return f"client {effect} {selector}{late}"
