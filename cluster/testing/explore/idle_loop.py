"""Tells the work of a service from its idle loop, which never ends and so cannot get a fault at each request. Pure."""

from collections import Counter
from collections.abc import Mapping, Sequence, Set
from typing import Final

from msgspec.structs import replace

from cluster.common.files.requests import WITH_RECORDS, Request, stem
from cluster.emulator.faults.apis import HOUSEKEEPING, POLLS
from cluster.testing.explore.targets import Kind

_REPETITIONS_MIN: Final = 3


def of_service(block: Sequence[Request], idle: Sequence[tuple[float, float]]) -> list[Request]:
    """Return the requests of a service's copies, as far as faults can hit them.

    Each has its rarest key first. A fenced write begins with the key of its lock, as the requests of the idle loop do,
    and only its other keys tell it from those.
    """
    own = [one for one in block if one.copy]
    uses = Counter((one.method, stem(key)) for one in own for key in {x for x, _ in one.ranges})

    def prepared(request: Request) -> Request:
        ranges = sorted(request.ranges, key=lambda keys: uses[request.method, stem(keys[0])])
        # The Lock of a standby, say, returns only when the leader is shut down.
        is_late = any(request.began_s < end_s < (request.ended_s or 0) for _, end_s in idle)
        outcome = "open until the shutdown" if is_late else request.outcome
        return replace(request, ranges=tuple(ranges), outcome=outcome)

    return list(map(prepared, own))


def idle_kinds(
    requests: Sequence[Request], kinds: Sequence[Kind], idle: Sequence[tuple[float, float]]
) -> set[Kind]:
    """Return the kinds of requests that a service keeps making in the times in which it has no work."""
    found = set()
    for begin_s, end_s in idle:
        times = [(x.began_s, kind) for x, kind in zip(requests, kinds, strict=True)]
        counts = Counter(kind for at_s, kind in times if begin_s <= at_s <= end_s)
        # The last requests of its work may come at the beginning of that time.
        late = {kind for at_s, kind in times if (begin_s + end_s) / 2 <= at_s <= end_s}
        found |= {kind for kind in late if counts[kind] >= _REPETITIONS_MIN}
    return found


def idle_places(requests: Sequence[Request], kinds: Sequence[Kind], looping: Set[Kind]) -> set[int]:
    """Return the places of the requests that repeat one of the same copy, with no work in between."""
    since_work: dict[int, set[Kind]] = {}
    places = set()
    for place, (request, kind) in enumerate(zip(requests, kinds, strict=True)):
        seen = since_work.setdefault(request.copy, set())
        if kind in seen:
            places.add(place)
        elif kind in looping:
            seen.add(kind)
        elif not _is_routine(request):
            seen.clear()
    return places


def startups_s(requests: Sequence[Request], starts_s: Mapping[int, float]) -> dict[int, float]:
    """Return how long each copy took from its start to its first request."""
    found: dict[int, float] = {}
    for one in requests:
        if one.copy in starts_s and one.method not in HOUSEKEEPING:
            found.setdefault(one.copy, one.began_s - starts_s[one.copy])
    return found


def longest_gap_s(requests: Sequence[Request]) -> float:
    """Return the longest time that a copy has let pass between a reply and its next request."""
    replied_s: dict[int, float] = {}
    longest_s = 0.0
    for one in requests:
        if _is_routine(one):
            continue
        last_s = replied_s.get(one.copy, one.began_s)
        longest_s = max(longest_s, one.began_s - last_s)
        replied_s[one.copy] = max(last_s, one.ended_s or one.began_s)
    return longest_s


def _is_routine(request: Request) -> bool:
    """Tell whether the library makes a request on its own, and the program learns nothing from it."""
    return request.method in (*POLLS, *HOUSEKEEPING) and request.outcome != WITH_RECORDS
