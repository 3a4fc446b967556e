"""Collects the crash points that a run has seen, and orders them for the next crashes."""

import contextlib
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from itertools import product
from pathlib import Path
from typing import Final

import msgspec

from cluster.emulator.kind.declared import DECLARED
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.scenario.stored_commands import printed_fault
from cluster.testing.search.ingredients import BEHIND, FOLLOWER, LEADER
from cluster.testing.search.state import DURING, Point, Setup, State
from node.faults.crash_points import Sighting

SIGHTINGS: Final = "crash-points.jsonl"
LEADING: Final = "while leading"
SERVING: Final = "while serving"
RECOVERING: Final = "while recovering"
CATCHING_UP: Final = "while catching up"
ELECTING: Final = "in an election"
POINTS_MAX: Final = 2_000
_ROUTINE: Final = (LEADING, SERVING)
_ROUTINE_SHARE_MIN: Final = 0.2
_ELECTION_S: Final = 0.6
"""A probe tells of a change of the leader this much later."""
_CATCH_UP_MS: Final = 2_000
_SETUPS_MAX: Final = 6
_SIGHTINGS_MIN: Final = 3
_TRIES_PER_HIT_MAX: Final = 3
_AFTER_ACTION_MS: Final = 100
_MOMENTS: Final = {
    "rename": ("before", "after"),
    "sync": ("before", "after"),
    "dir-sync": ("before",),
}
"""A crash before any other operation leaves the files as one after the previous operation does."""
_LESS_TELLING: Final = {
    "kill": ("sync.before", "sync.after", "dir-sync.before"),
    "powercut": ("create.after", "truncate.after", "unlink.after", "rename.before"),
}
"""A sync does not change what a kill leaves, and a power cut undoes what is not synced."""


def learn_points(state: State, setup: Setup, evidence: Evidence, directory: Path) -> None:
    """Add what the nodes have listed. No step can reach the time before the first one."""
    first_ms: dict[int, int] = {}
    first_step_s = evidence.story[0][0] if evidence.story else 0
    for seen in _sightings(directory / SIGHTINGS):
        began_ms = first_ms.setdefault(seen.pid, seen.unix_ms)
        if not first_step_s < evidence.at(seen.unix_ms) < evidence.seconds:
            continue
        is_early = evidence.began_unix_ms < began_ms > seen.unix_ms - 1000 * state.start_s
        has_restarted = is_early and any(
            (event.kind, event.node) == ("started", seen.node) and event.unix_ms <= began_ms
            for event in evidence.events
        )
        activity = _activity(evidence, seen)
        if has_restarted and not activity.startswith(DURING):
            activity = RECOVERING
        for moment in _MOMENTS.get(seen.place.partition(".")[2], ("after",)):
            new = Point(f"{seen.place}.{moment}", seen.files, activity)
            if new.name in state.points or len(state.points) < POINTS_MAX:
                point = state.points.setdefault(new.name, new)
                point.sightings += 1
                if setup not in point.setups:
                    point.setups = [*point.setups, setup][-_SETUPS_MAX:]
    _drop_masked(state)


def _drop_masked(state: State) -> None:
    """A crash is armed before its action, election or catch-up begins. An operation that is routine then fires it too early."""
    routine = Counter[str]()
    for x in state.points.values():
        routine[x.place] += x.sightings if x.activity in _ROUTINE else 0
    for name, x in [*state.points.items()]:
        if (x.action or x.activity in (ELECTING, CATCHING_UP)) and routine[x.place] > x.sightings:
            del state.points[name]


def _likely_points(state: State) -> list[Point]:
    """A routine point that a crash has missed, and that is far more common in other activities, was one of those."""
    elsewhere = Counter[str]()
    for x in state.points.values():
        elsewhere[x.place] += 0 if x.activity in _ROUTINE else x.sightings
    return [
        x
        for x in state.points.values()
        if x.activity not in _ROUTINE
        or any(x.hits.values())
        or not any(x.tries.values())
        or x.sightings >= _ROUTINE_SHARE_MIN * elsewhere[x.place]
    ]


def _sightings(path: Path) -> Iterator[Sighting]:
    if path.exists():
        for line in path.read_bytes().splitlines():
            with contextlib.suppress(msgspec.DecodeError):  # the disk was full in the middle of it
                yield msgspec.json.decode(line, type=Sighting)


def _activity(evidence: Evidence, seen: Sighting) -> str:
    for fault in evidence.faults.values():
        end_ms = (fault.ended_unix_ms or seen.unix_ms) + _AFTER_ACTION_MS
        is_running = seen.node in fault.nodes and fault.began_unix_ms <= seen.unix_ms <= end_ms
        if fault.action == DECLARED and is_running:
            return f"{DURING}{printed_fault(fault.text).declared}"
    if _has_just_returned(evidence, seen):
        return CATCHING_UP
    at_s = evidence.at(seen.unix_ms)
    near = [x.leaders for x in evidence.samples if abs(x.at_s - at_s) <= _ELECTION_S]
    leaders = near[0] if near else []
    if any(x != leaders for x in near) or (
        not leaders and any(x.leaders for x in evidence.samples)
    ):
        return ELECTING
    return LEADING if any(node == seen.node for _, node in leaders) else SERVING


def _has_just_returned(evidence: Evidence, seen: Sighting) -> bool:
    own = (x for x in evidence.faults.values() if seen.node in x.nodes and x.action != DECLARED)
    ends_ms = (x.ended_unix_ms for x in own if x.ended_unix_ms)
    return any(0 <= seen.unix_ms - x <= _CATCH_UP_MS for x in ends_ms)


def is_long_shot(state: State, point: Point) -> bool:
    """Tell whether a crash will probably wait in vain, because its operation is too rare or was mostly missed."""
    operation = point.point.rpartition(".")[0]
    same = [
        x for x in state.points.values() if x.files == point.files and x.point.startswith(operation)
    ]
    tries, hits = _tries_and_hits(same)
    is_rare = point.sightings < _SIGHTINGS_MIN and not point.action
    return 2 * hits < tries or (is_rare and not hits)


def _tries_and_hits(points: Collection[Point]) -> tuple[int, int]:
    return sum(sum(x.tries.values()) for x in points), sum(sum(x.hits.values()) for x in points)


def victim_of(state: State, point: Point) -> str:
    """Return the aim of the next crash at a point.

    A follower, a former leader and a node that lags recover differently, so they take turns. The other activities in
    which the operation was seen tell who begins.
    """
    if point.activity != RECOVERING:
        return {CATCHING_UP: BEHIND, LEADING: LEADER}.get(point.activity, FOLLOWER)
    seen = {x.activity for x in state.points.values() if x.place == point.place}
    first = 2 if CATCHING_UP in seen else 1 if ELECTING in seen else 0
    return (FOLLOWER, LEADER, BEHIND)[(first + sum(point.tries.values())) % 3]


def turns_of(point: Point, effect: str) -> int:
    """Return how far a crash has been reached, as `draw` counts it."""
    return point.tries.get(effect, 0) + point.hits.get(effect, 0)


def by_priority(state: State, effects: Iterable[str]) -> list[tuple[Point, str]]:
    """Return each point with each effect, the least reached first.

    On a tie, an untried point comes first, then a crash that leaves a new state, and then a rare operation, which no
    random crash would hit. While most crashes have waited in vain, a common operation comes before a rare one.
    """
    tries, hits = _tries_and_hits(state.points.values())
    order = -1 if tries >= _TRIES_PER_HIT_MAX * (hits + 1) else 1

    def rank(pair: tuple[Point, str]) -> tuple[int, ...]:
        x, effect = pair
        is_dull = x.point.partition(".")[2] in _LESS_TELLING[effect]
        return turns_of(x, effect), sum(x.tries.values()), is_dull, order * x.sightings

    return sorted(product(_likely_points(state), effects), key=rank)
