"""Draws the next run of a search: what has been reached least. Pure.

Each try of a goal counts once, and once more if it took effect. So untried goals come first, then those that were
missed, and a goal that cannot be reached takes only a part of the time.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import cycle, islice
from statistics import fmean
from typing import Final, NamedTuple

from msgspec.structs import replace

from cluster.testing.chaos.scenario.expectations import Expect, parse_expectation
from cluster.testing.chaos.scenario.script import Step
from cluster.testing.search.episodes import Timeline
from cluster.testing.search.goals import FAULTS as FIRST
from cluster.testing.search.goals import Goal, goals_of, open_goals
from cluster.testing.search.ingredients import (
    ACTION,
    AT_POINTS,
    BEHIND,
    EARLY,
    EXPENSIVE,
    FAULTS,
    LASTING,
    ROLES,
    SETTING,
    SNAPSHOT,
    TAIL,
    WORKLOAD,
    Episode,
)
from cluster.testing.search.points import by_priority, is_long_shot, turns_of, victim_of
from cluster.testing.search.space import Space
from cluster.testing.search.state import Point, Setup, State
from wal.faults.draws import Stream

RUN_S: Final = 14.0
"""No episode is planned to begin later. Each recovery is expected to take as long as a restart."""
EPISODES_MAX: Final = 8
KINDS_MAX: Final = 2
LONG_SHOTS_MAX: Final = 2
"""Of the crash points of a run. Each one that does not come costs its whole wait."""


class Drawn(NamedTuple):
    """One run."""

    seed: int
    setup: Setup
    kinds: Sequence[str]
    episodes: Sequence[Episode]
    steps: Sequence[Step] = ()
    seconds: float = 0
    number: int = 0

    @property
    def title(self) -> str:
        """Its number and its ingredients."""
        setup = self.setup
        nodes = f"{setup.nodes} node{('s' if setup.nodes > 1 else '')}"
        words = [" + ".join(self.kinds), nodes, setup.workload, *setup.settings]
        return (
            f"run {self.number}: {', '.join(words + ([EXPENSIVE] if setup.is_expensive else []))}"
        )


def draw_run(space: Space, state: State, running: Sequence[Drawn] = ()) -> Drawn | None:
    """Return None if nothing is left to draw. The goals of the `running` ones count as tried."""
    draws = Stream(state.seed, "search", number := state.runs + len(running))
    turns = Counter({name: x.tries + x.hits for name, x in state.goals.items()})
    turns.update(name for x in running for name in goals_of(x.setup, x.episodes))
    settings = space.settings_left(state.excluded)
    # Only one setting is new in each run, so a server that does not start names the one to blame.
    new = [x for x in settings if x not in state.working_settings][:1]
    settings = [x for x in settings if x in state.working_settings] + new
    goals = [
        x
        for x in draws.shuffled(open_goals(space, state))
        if (x.kind or x.workload) and x.setting in ("", EXPENSIVE, *settings)
    ]
    goals.sort(key=lambda x: (turns[x.name], x.group != FIRST))
    crashes = _open_crashes(space, state, [x.point for one in running for x in one.episodes])
    if not (workloads := [x for x in space.workloads if WORKLOAD + x not in state.excluded]):
        return None
    setup = Setup(
        nodes=draws.pick(space.sizes),
        workload=draws.pick(workloads),
        rate_factor=draws.pick((0.1, 0.5, 1, 1, 2)),
        value_bytes=draws.pick((0, 0, 4 << 10, 64 << 10)),
        is_expensive=not draws.below(3) and any(x.setting == EXPENSIVE for x in goals),
        settings=tuple(x for x in settings if x in new or draws.below(3)),
    )
    neediest = crashes[:1]  # if a run had no room for it, each later run would be drawn for it too
    if crashes and _are_behind(state, crashes, goals, turns):
        setup, crashes = _for_crashes(space, state, setup, crashes, draws)
        kinds = [crashes[0].kind]
    else:
        (setup, kinds), crashes = _for_goals(space, setup, goals, settings), []
    if not kinds:
        return None
    line = _timeline(space, state, setup, draws)
    for crash in crashes:
        if crash.point and (line.planned_s <= RUN_S or crash in neediest):
            line.crash(crash.kind, crash.point, victim_of(state, crash.point))
    if not crashes:
        _add_episodes(line, kinds, goals, turns)
    if any(x.aim in (SNAPSHOT, TAIL) for x in line.episodes):  # the log must grow meanwhile
        setup = replace(setup, rate_factor=max(1, setup.rate_factor))
    seed, seconds = draws.below(1_000_000), round(line.at_s + 0.3, 1)
    return Drawn(seed, setup, kinds, line.episodes, line.steps, seconds, number + 1)


def _are_behind(
    state: State, crashes: Sequence[Episode], goals: Sequence[Goal], turns: Counter[str]
) -> bool:
    """Tell whether it is the turn of the crash points. On a tie, they alternate with the pairs, since both are many.

    A long shot counts as half tried, so that it does not keep the ordinary faults waiting.
    """
    if not goals:
        return True
    if goals[0].group == FIRST and not turns[goals[0].name]:
        return False
    of_points = [
        turns_of(x.point, AT_POINTS[x.kind]) + is_long_shot(state, x.point) / 2
        for x in crashes
        if x.point
    ]
    of_goals = [turns[x.name] for x in goals]

    def progress(counts: Sequence[float]) -> tuple[int, float]:
        """Return the turns that all have had, and how much of the next round is done."""
        least = int(min(counts))
        return least, fmean(min(1, x - least) for x in counts)

    return progress(of_points) < progress(of_goals)


def _for_goals(
    space: Space, setup: Setup, goals: Sequence[Goal], settings: Sequence[str]
) -> tuple[Setup, list[str]]:
    """Take the first goal, and then each further one that fits. Only the first one decides on settings."""
    kinds, workload = list[str](), ""
    needed = [x.setting for x in goals[:1]]
    if goals and goals[0].aim == SNAPSHOT:
        needed += space.cutting_settings(settings) or ()
    for goal in goals:
        has_room = not goal.kind or goal.kind in kinds or len(kinds) < KINDS_MAX
        if has_room and (not (workload and goal.workload) or goal.workload == workload):
            kinds += [goal.kind] if goal.kind not in ("", *kinds) else []
            workload = workload or goal.workload
    return replace(
        setup,
        workload=workload or setup.workload,
        is_expensive=setup.is_expensive or EXPENSIVE in needed,
        settings=tuple(x for x in settings if x in (*setup.settings, *needed)),
    ), kinds


def _for_crashes(
    space: Space, state: State, setup: Setup, crashes: Sequence[Episode], draws: Stream
) -> tuple[Setup, list[Episode]]:
    """A point may exist only with some settings, or under a heavy load."""
    kind, first = crashes[0].kind, crashes[0].point
    assert first is not None
    seen = draws.pick(_open_setups(space, state, first))
    setup = replace(
        setup,
        settings=seen.settings,
        rate_factor=max(1, seen.rate_factor),
        value_bytes=seen.value_bytes,
    )
    if first.tries != first.hits:
        setup = replace(seen, is_expensive=seen.is_expensive and setup.is_expensive)
    points = _worth_trying(state, [x.point for x in crashes if x.kind == kind and x.point], seen)
    chosen = [*islice(points, EPISODES_MAX)]
    behind = [x for x in chosen if victim_of(state, x) == BEHIND]  # see `Timeline._keep_away`
    if behind:
        known = [x for x in space.settings_left(state.excluded) if x in state.working_settings]
        needed = (*setup.settings, *(space.cutting_settings(known) or ()))
        setup = replace(setup, settings=tuple(dict.fromkeys(needed)))
    return setup, [Episode(kind, x) for x in (*behind[:1], *(x for x in chosen if x not in behind))]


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


def _timeline(space: Space, state: State, setup: Setup, draws: Stream) -> Timeline:
    line = Timeline(
        draws,
        setup.nodes,
        state.excluded | space.left_out,
        has_roles=state.has_roles,
        start_s=state.start_s,
    )
    if space.has_guests:  # a user's program need not report its health
        line.ready = parse_expectation("up=all")
    if space.compares_early and setup.nodes > 1:
        line.checks.append(Expect.EQUAL_REPLICAS)
    if space.cutting_settings(setup.settings) is not None:
        line.log_cut = space.log_cut
    return line


def _add_episodes(
    line: Timeline, kinds: Sequence[str], goals: Sequence[Goal], turns: Counter[str]
) -> None:
    for kind in sorted(EARLY.keys() & kinds):
        line.early(kind)
    line.at_s += 0.5
    if LASTING in kinds:
        line.lasting()
    repeated = [EARLY.get(x, x) for x in kinds if x != LASTING]
    repeated = [x for x in repeated if any(goal.kind == x for goal in goals)]
    for number, kind in enumerate(islice(cycle(repeated), EPISODES_MAX)):
        if number >= len(repeated) and line.planned_s > RUN_S:
            return
        if kind not in FAULTS:
            line.action(kind.removeprefix(ACTION))
        elif aimed := [x for x in goals if x.kind == kind and line.can_aim(kind, x.aim)]:
            # The goal of a state has the name of its aim, so the states take turns too.
            goal = min(aimed, key=lambda x: (turns[x.name], x.aim not in ROLES, turns[x.aim]))
            turns.update({goal.name: 2, goal.aim: 2})
            line.fault(kind, goal.aim)


def _open_setups(space: Space, state: State, point: Point) -> list[Setup]:
    return [
        x
        for x in point.setups
        if space.allows(x)
        and state.excluded.keys().isdisjoint(
            [WORKLOAD + x.workload, *(SETTING + s for s in x.settings)]
        )
    ]


def mark_left_out(space: Space, state: State) -> None:
    """Note which goals and crash points no run can have."""
    goals, points = {x.name for x in open_goals(space, state)}, open_points(space, state)
    for name, tally in state.goals.items():
        tally.is_left_out = name not in goals
    for name, point in state.points.items():
        point.is_left_out = name not in points


def open_points(space: Space, state: State) -> set[str]:
    """Return the names of the crash points that a run can have."""
    return {x.point.name for x in _open_crashes(space, state, ()) if x.point}


def _open_crashes(space: Space, state: State, busy: Sequence[Point | None]) -> list[Episode]:
    """Return the crashes that a run can have, in their order."""
    kinds = {AT_POINTS[x]: x for x in space.kinds if x in AT_POINTS and x not in state.excluded}
    crashes = (
        Episode(kinds[effect], point)
        for point, effect in by_priority(state, kinds)
        if point not in busy and _open_setups(space, state, point)
    )
    return [x for x in crashes if state.excluded.keys().isdisjoint((x.ingredient, x.action))]
