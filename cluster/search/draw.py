"""Draws the next run of a search, from its seed and from what earlier runs have reached. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from cluster.chaos.scenario.script import EQUAL_REPLICAS, Step
from cluster.search.episodes import Timeline
from cluster.search.ingredients import (
    ACTION,
    AT_POINTS,
    EARLY,
    EXPENSIVE,
    FAULTS,
    LASTING,
    SETTING,
    WORKLOAD,
    Episode,
)
from cluster.search.points import by_priority, is_long_shot
from cluster.search.space import Space
from cluster.search.state import Point, Setup, State
from wal.faults.draws import Stream

RUN_S: Final = 14.0
"""No episode begins later. The waits for recovery come on top."""
EPISODES_MAX: Final = 8
LONG_SHOTS_MAX: Final = 2
"""Of the crash points of a run. Each one that does not come costs its whole wait."""
_WEIGHTS: Final = {"kill at a point": 10, "early kill": 4, "kill": 3, "power cut at a point": 2.5}
"""Runs for each run of another kind. Crash points are many, and most storage bugs need a crash."""


class Drawn(NamedTuple):
    """One run."""

    seed: int
    setup: Setup
    kinds: Sequence[str]
    episodes: Sequence[Episode]
    steps: Sequence[Step]
    seconds: float


def draw_run(space: Space, state: State) -> Drawn | None:
    """Return None if nothing is left to draw."""
    draws = Stream(state.seed, "search", state.runs)
    workloads = [x for x in space.workloads if WORKLOAD + x not in state.excluded]
    kinds = [x for x in space.kinds if x not in state.excluded]
    kinds = [x for x in kinds if x not in AT_POINTS or _open_points(state, x)]
    if not (workloads and kinds):
        return None
    setup, chosen = _setup(space, state, workloads, draws), _kinds(state, kinds, draws)
    points = _open_points(state, chosen[0]) if chosen[0] in AT_POINTS else []
    if points:  # a point may exist only with some settings, or under a heavy load
        seen = draws.pick(_open_setups(state, points[0]))
        setup = replace(
            setup, settings=seen.settings, rate_factor=max(1, seen.rate_factor), value_bytes=seen.value_bytes
        )  # fmt: skip
        if points[0].tries != points[0].hits:
            setup = replace(seen, is_expensive=seen.is_expensive and setup.is_expensive)
        points = [*islice(_worth_trying(state, points, seen), EPISODES_MAX)]
    line = Timeline(
        draws, setup.nodes, state.excluded, has_roles=state.has_roles, start_s=state.start_s
    )
    if space.has_guests:  # a user's program need not report its health
        line.ready = "up=all"
    if space.compares_early and setup.nodes > 1:
        line.checks.append(EQUAL_REPLICAS)
    _add_episodes(line, chosen, points, state)
    return Drawn(
        draws.below(1_000_000), setup, chosen, line.episodes, line.steps, round(line.at_s + 1, 1)
    )


def _worth_trying(state: State, points: Sequence[Point], setup: Setup) -> Iterator[Point]:
    """Yield the points that exist with these settings, each place in only one activity."""
    places, long_shots = set(), 0
    for x in points:
        if x.place in places or not any({*s.settings} <= {*setup.settings} for s in x.setups):
            continue
        long_shots += (is_unlikely := is_long_shot(state, x))
        if not is_unlikely or long_shots <= LONG_SHOTS_MAX:
            places.add(x.place)
            yield x


def _add_episodes(
    line: Timeline, kinds: Sequence[str], points: Sequence[Point], state: State
) -> None:
    for kind in sorted(EARLY.keys() & kinds):
        line.early(kind)
    line.at_s += 1
    if LASTING in kinds:
        line.lasting()
    repeated = [EARLY.get(x, x) for x in kinds if x != LASTING]
    repeated = [x for x in repeated if x not in state.excluded]
    for number in range(min(EPISODES_MAX, len(points) or EPISODES_MAX) if repeated else 0):
        kind = repeated[number % len(repeated)]
        if line.at_s > RUN_S:
            return
        if kind in AT_POINTS:
            line.crash(kind, points[number])
        elif kind in FAULTS:
            line.fault(kind)
        else:
            line.action(kind.removeprefix(ACTION))


def _kinds(state: State, kinds: Sequence[str], draws: Stream) -> list[str]:
    """Take the kind that is furthest behind its share. Actions come early, because they reveal crash points."""
    order = sorted(
        draws.shuffled(kinds), key=lambda x: (state.kinds.get(x, 0) + 0.5) / _WEIGHTS.get(x, 1)
    )
    if (first := order[0]) in AT_POINTS:
        return [first]
    untried = [x for x in order[1:] if x.startswith(ACTION) and x not in state.kinds]
    others = untried or [x for x in order[1:] if x in FAULTS or x.startswith(ACTION)]
    needs_other = untried or first == LASTING or first.startswith(ACTION)
    return [first, others[0]] if others and (needs_other or draws.below(3)) else [first]


def _setup(space: Space, state: State, workloads: Sequence[str], draws: Stream) -> Setup:
    """Only one setting is new in each run, so a server that does not start names the one to blame."""
    settings = [x for x in space.settings if SETTING + x not in state.excluded]
    new = [x for x in settings if x not in state.working_settings][:1]
    return Setup(
        nodes=draws.pick(space.sizes),
        workload=draws.pick(workloads),
        rate_factor=draws.pick((0.1, 0.5, 1, 1, 2)),
        value_bytes=draws.pick((0, 0, 4 << 10, 64 << 10)),
        is_expensive=not draws.below(2)
        and space.has_transactions
        and EXPENSIVE not in state.excluded,
        settings=(*(x for x in settings if x in state.working_settings and draws.below(3)), *new),
    )


def _open_setups(state: State, point: Point) -> list[Setup]:
    return [
        x
        for x in point.setups
        if state.excluded.keys().isdisjoint(
            [WORKLOAD + x.workload, *(SETTING + s for s in x.settings)]
        )
    ]


def _open_points(state: State, kind: str) -> list[Point]:
    return [
        x
        for x in by_priority(state, AT_POINTS[kind])
        if state.excluded.keys().isdisjoint((Episode(kind, x).ingredient, Episode(kind, x).action))
        and _open_setups(state, x)
    ]
