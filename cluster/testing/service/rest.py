"""Decides whether a service is at rest: each copy has had the chance to act on what has happened to it. Pure.

A test's condition often holds just before a bug shows. The offsets are committed, say, and the copy that was paused
has yet to book its records a second time. So the service runs on until two things are true:

1. Each copy has *reacted* to its start, and to a fault that has hit it, with a request. A program need not make one,
   so that is awaited only for a limited time.
2. Since then, the service has made no *new* request for a while. The requests of its idle loop are not new.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from cluster.common.files.copies import START_S
from cluster.common.files.requests import HELD, LOST, OK, WITH_RECORDS, Request, stem
from cluster.emulator.faults.apis import HOUSEKEEPING, POLLS
from cluster.testing.chaos.evidence.copies import CopyRecord, IncarnationRecord

REACTION_S_MAX: Final = 6.0
"""So long is a request awaited that may never come. Kafka's clients commit every 5 s by default."""
_WAITING_FOR_GROUP: Final = "JoinGroup", "SyncGroup"
_CALMS_MAX: Final = 3
"""Repeated work counts as new only for so many times `calm_s`, because an idle loop may write too."""


@dataclass(frozen=True, slots=True)
class ServiceState:
    """A service at one moment. Times are seconds since the run began, and infinite for what has yet to happen."""

    copies: Sequence[CopyRecord]
    requests: Sequence[Request]
    """Those of these copies."""
    faults_over_s: float
    """When the last fault stopped holding a copy."""
    pauses: frozenset[int]
    """The numbers of the faults that pause a copy."""
    leases_gone_s: Mapping[int, float]
    """By the serial number of a dead incarnation: when its last lease expired."""
    reached_s: float
    """Since when the test's condition holds."""
    calm_s: float
    """A service that makes no new request for so long has nothing left to do."""


def rest_time(state: ServiceState) -> float:
    """Return from when the service is at rest, unless it makes further requests."""
    reactions = (at_s for copy in state.copies for at_s in _reactions(state, copy))
    last_event_s = max([state.faults_over_s, *reactions])
    return max([last_event_s, *_news(state, last_event_s)]) + state.calm_s


def _reactions(state: ServiceState, copy: CopyRecord) -> Iterator[float]:
    """Yield the time by which a copy has dealt with each thing that happened to it."""
    requests = [one for one in state.requests if one.copy == copy.number]
    calls_s = [one.began_s for one in requests if one.method not in HOUSEKEEPING]
    first = copy.incarnations[0]
    yield _first_after(calls_s, first.began_s, START_S)
    # A restarted copy may have nothing to do, so it gets only twice the time that its first start took.
    restart_s = 2 * (calls_s[0] - first.began_s) + state.calm_s if calls_s else START_S
    *earlier, newest = copy.incarnations
    if len(earlier) > 1 and all(incarnation.has_failed for incarnation in earlier[-2:]):
        # It may keep crashing, so it must outlast its predecessor.
        yield newest.began_s + 2 * (newest.began_s - earlier[-1].began_s)
    for incarnation, successor in zip(
        copy.incarnations, [*copy.incarnations[1:], None], strict=True
    ):
        own = [one for one in requests if _is_within(one, incarnation)]
        if incarnation.ended_s is None:
            yield from (_reaction(state, one, own) for one in own)
        elif incarnation.has_failed or any(one.fault for one in own):
            yield _first_after(calls_s, successor.began_s, restart_s) if successor else math.inf
            yield state.leases_gone_s.get(incarnation.serial, 0.0)


def _is_within(request: Request, incarnation: IncarnationRecord) -> bool:
    return incarnation.began_s <= request.began_s <= (incarnation.ended_s or math.inf)


def _first_after(times_s: Sequence[float], begin_s: float, timeout_s: float) -> float:
    return min([begin_s + timeout_s, *(at_s for at_s in times_s if at_s >= begin_s)])


def _reaction(state: ServiceState, request: Request, all_own: Sequence[Request]) -> float:
    """Return by when a running copy has dealt with the outcome of a request; 0 if that is nothing unusual."""
    if request.ended_s is None:
        return math.inf if request.method in _WAITING_FOR_GROUP else 0.0
    if not request.fault or (request.is_ok and request.fault not in state.pauses):
        return 0.0
    released_s = request.ended_s
    if request.outcome == LOST:
        released_s = request.abandoned_s or math.inf
    elif request.outcome == HELD or request.fault in state.pauses:
        released_s = max(released_s, state.faults_over_s)
    # A library goes on polling while its program backs off.
    routine = {*POLLS, *HOUSEKEEPING} - {request.method}
    later_s = [x.began_s for x in all_own if x.method not in routine]
    # A client may retry before it closes the old connection, and a paused one acts before its fault has ended.
    retries_s = [max(at_s, released_s) for at_s in later_s if at_s > request.ended_s]
    is_lost = request.outcome == LOST
    return _first_after(later_s if is_lost else retries_s, released_s, REACTION_S_MAX)


def _news(state: ServiceState, since_s: float) -> Iterator[float]:
    """Yield the times of the requests that show that the service still has work."""
    work_until_s = max(since_s, state.reached_s) + _CALMS_MAX * state.calm_s
    seen: defaultdict[tuple[int, bytes], set[str]] = defaultdict(set)
    for one in state.requests:
        at_s = one.ended_s or one.began_s
        if at_s < since_s:
            continue
        outcomes = seen[one.copy, stem(one.title.encode())]
        is_known = one.outcome in outcomes or (bool(outcomes) and one.ended_s is None)
        is_work = one.outcome == WITH_RECORDS or ("write" in one.access and one.outcome == OK)
        if not is_known or (is_work and at_s < work_until_s):
            yield at_s
        outcomes.add(one.outcome)
