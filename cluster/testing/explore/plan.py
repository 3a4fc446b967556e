"""Chooses the faults for the requests of a block. Pure.

Theory of operation. Two runs without a fault show which requests recur. A request is recognised by its method, its
*subject* and its count. The subject is its topic, or as much of its key as is the same in both runs. Requests with equal
method, subject and access are of one *kind*. Each trial is a command of the fault table, so an ordinary test can
inject it too.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from cluster.client.store import with_prefix
from cluster.common.files.requests import UNANSWERED, Request
from cluster.emulator.faults.apis import REQUESTS, api_of
from cluster.emulator.faults.kafka_codes import ERRORS_OF
from cluster.emulator.faults.options import EVENTS, Options
from cluster.emulator.faults.table import ACTIONS_BY_COMMAND, DOWN_MS
from cluster.testing.chaos.scenario.commands import Fault
from node.kv.model import upper_bound

FAULTS: Final = "fail", "fail-after", "reset", "lose-reply", *reversed(EVENTS)
"""The names for `without`. The quick ones come first."""
HOUSEKEEPING: Final = "ApiVersions", "Metadata", "LeaveGroup"
"""A library sends them on its own, and its program never learns their outcome."""
_KNOWN: Final = {*REQUESTS["etcd"], *REQUESTS["kafka"]} - {*HOUSEKEEPING}
POLLS: Final = "LeaseKeepAlive", "Heartbeat", "Fetch"
"""Their number depends on the timing."""
OPENINGS: Final = "FindCoordinator", "InitProducerId", "JoinGroup", "SyncGroup", "OffsetFetch", "ListOffsets", "Watch"  # fmt: skip
"""A client that was made before the block sends them in the background, before the block or in it."""
SILENCE_MS: Final = 5_000
"""So long after a lost reply, the connection is reset, unless the client has told a deadline."""
DEADLINE_S_MAX: Final = 10
"""No run waits for a later deadline."""
LOOP_MAX: Final = 10
SLOW_LOOP_MAX: Final = 3
"""Of more requests of one kind, only the first ones and the last are tried. The lower limit is for slow faults."""
_BEGINNINGS: Final = "LeaseGrant", "LeaseKeepAlive", "Watch", "Authenticate", "SyncGroup", "AddOffsetsToTxn"  # fmt: skip
_SLOW: Final = "lose-reply", "kill", "isolate"
_SIBLINGS_MAX: Final = 3
"""More keys with the same parent are one subject."""
_PLAIN: Final = re.compile(r"(?:(?![0-9]{5})[\w/.:@+-])*")
"""The beginning of a key that needs no quotes, and is no time or id."""
_REFUSALS: Final = (
    "NOT_LEADER_OR_FOLLOWER", "COORDINATOR_LOAD_IN_PROGRESS", "COORDINATOR_NOT_AVAILABLE", "NOT_CONTROLLER",
)  # fmt: skip
"""Kafka has not applied a request with one of these errors, and a retry can succeed."""


class Observed(NamedTuple):
    """The requests of a run without a fault."""

    earlier: Sequence[Request]
    block: Sequence[Request]

    @classmethod
    def after_a_gap(cls, block: Sequence[Request]) -> Observed:
        """Return a run whose earlier requests are not known. The program may then use anything."""
        apis = {api_of(one.method) for one in block if one.method in _KNOWN}
        methods = (x for x in _BEGINNINGS if api_of(x) in apis)
        return cls([Request(0, 0, method, 0) for method in methods], block)


class Trial(NamedTuple):
    """One fault, in one run. A command without a kind of request is run at the end of the block."""

    name: str
    command: Fault
    is_needed: bool = False
    """Whether the exploration cannot pass without it."""


def trials_for(first: Observed, second: Observed) -> tuple[list[Trial], list[str]]:
    """Return the trials, beginning with the first request of each kind, and notes on what they leave out."""
    trials, notes = _trials_of(second, first)
    methods = {trial.command.options.get("requests") for trial in trials}
    others = _trials_of(first, second)[0]
    return trials + [x for x in others if x.command.options.get("requests") not in methods], notes


def _trials_of(run: Observed, other: Observed) -> tuple[list[Trial], list[str]]:
    """Return the trials for the requests of `run`."""
    block = [one for one in run.block if one.method in _KNOWN]
    subjects, kinds = _subjects(block, other.block), defaultdict(list)
    for place, (one, subject) in enumerate(zip(block, subjects, strict=True)):
        kinds[one.method, subject, one.access].append(place)
    found: list[tuple[int, int, int, Trial]] = []
    for (method, subject, _), places in kinds.items():
        fitting = [x for x, one in enumerate(block) if _fits(one, method, subject)]
        recurs = sum(_fits(one, method, subject) for one in other.block)
        counts = defaultdict[str, int](int)
        for place in _unfolded(method, places):
            nth = fitting.index(place) + 1
            aim: Options = {**_selecting(method, subject), "nth": nth}
            for name, verb, options in _faults(block[place], [*run.earlier, *block[:place]]):
                if name in _SLOW and counts[name] >= SLOW_LOOP_MAX - 1 and place != places[-1]:
                    continue
                given = {"requests": method, **options, **aim}
                command = Fault(ACTIONS_BY_COMMAND[f"client {verb}"], "all", given)
                is_needed = not counts[name] and nth <= recurs
                trial = Trial(name, command, is_needed)
                found.append((counts[name], FAULTS.index(name), place, trial))
                counts[name] += 1
    found += [(0, FAULTS.index(x.name), len(block), x) for x in _at_the_end(run, block, subjects)]
    notes = [
        f"folded: {len(places):,} times {f'{method} {subject}'.strip()}"
        for (method, subject, _), places in kinds.items()
        if len(places) > SLOW_LOOP_MAX
    ]
    if patient := {one.method: None for one in block if one.deadline_s > DEADLINE_S_MAX}:
        notes.append(
            f"no reply of {', '.join(patient)} was lost, because the client waits for more than {DEADLINE_S_MAX} s"
        )
    if unknown := {one.method for one in run.block} - _KNOWN - {*HOUSEKEEPING}:
        notes.append(f"no fault can name {', '.join(sorted(unknown))}")
    return [trial for *_, trial in sorted(found, key=lambda x: x[:3])], notes


def _unfolded(method: str, places: list[int]) -> list[int]:
    if method in POLLS:
        return places[:2]
    return places if len(places) <= LOOP_MAX else [*places[: SLOW_LOOP_MAX - 1], places[-1]]


# --- recognising a request --------------------------------------------------------------


def _key(request: Request) -> str:
    """Return the first key. No prefix can select an empty range."""
    return next((key for key, end in request.ranges if key < end), b"").decode(errors="replace")


def _parent(key: str) -> str:
    """Return the key up to its last separator but a final one."""
    return re.sub(r"[^/.:_-]*.\Z", "", key, flags=re.DOTALL)


def _subjects(block: Sequence[Request], other_run: Sequence[Request]) -> list[str]:
    """Return the subject of each request."""
    known = {(one.method, _key(one)) for one in other_run}
    for method, key in list(known):
        while key := _parent(key):
            known.add((method, key))
    subjects = []
    for one in block:
        key, is_topic = _key(one), api_of(one.method) == "kafka"
        while key and ((one.method, key) not in known or not _PLAIN.fullmatch(key)):
            key = "" if is_topic else _parent(key)
        subjects.append(key)
    while True:
        families = defaultdict(set)
        for one, key in zip(block, subjects, strict=True):
            if key and api_of(one.method) == "etcd":
                families[one.method, _parent(key)].add(key)
        large = {family for family, keys in families.items() if len(keys) > _SIBLINGS_MAX}
        if not large:
            return subjects
        subjects = [
            _parent(key) if (one.method, _parent(key)) in large else key
            for one, key in zip(block, subjects, strict=True)
        ]


def _selecting(method: str, subject: str) -> Options:
    return {"topic" if api_of(method) == "kafka" else "key": subject} if subject else {}


def _fits(request: Request, method: str, subject: str) -> bool:
    """Tell whether a gateway counts a request for `--nth`."""
    if request.method != method or not subject:
        return request.method == method
    begin = subject.encode()
    bound = begin + b"\0" if api_of(method) == "kafka" else upper_bound(*with_prefix(begin))
    return any(key < bound and begin < end for key, end in request.ranges)


# --- the faults that the real server can produce ----------------------------------------

_Fault = tuple[str, str, Options]
"""Its name, its verb of the group `client`, and its options."""


def _faults(request: Request, history: Sequence[Request]) -> Iterator[_Fault]:
    is_etcd = api_of(request.method) == "etcd"
    faults: list[_Fault] = [
        *(_of_etcd if is_etcd else _of_kafka)(request),
        ("reset", "lose-reply", {"reset_ms": 0}),
    ]
    has_reply = (
        request.is_ok and request.outcome != UNANSWERED
    )  # the other verbs hit only such a reply
    yield from (one for one in faults if has_reply or one[1] == "fail")
    for event in _events(request, history):
        yield event, "before", {"event": event}


def _of_etcd(request: Request) -> Iterator[_Fault]:
    if request.access == "write":
        yield "fail", "fail", {"error": "ErrTimeout"}
        yield "fail-after", "fail-after", {"error": "ErrTimeout"}
    elif request.access == "read":
        error = "ErrNoLeader" if request.method.startswith("Lease") else "ErrLeaderChanged"
        yield "fail", "fail", {"error": error}
    if request.method in ("Watch", "Observe", "LeaseKeepAlive"):
        return  # a stream that stays silent until its reset is no other fault than the reset
    if request.deadline_s <= DEADLINE_S_MAX:
        silence_ms = max(SILENCE_MS, 1000 * (round(request.deadline_s) + 1))
        yield "lose-reply", "lose-reply", {"reset_ms": silence_ms}


def _of_kafka(request: Request) -> Iterator[_Fault]:
    errors = ERRORS_OF[request.method]
    if refusal := next((x for x in _REFUSALS if x in errors), None):
        yield "fail", "fail", {"error": refusal}
    if request.access != "read":
        if request.access == "write" and "REQUEST_TIMED_OUT" in errors:  # it waits for replicas
            yield "fail-after", "fail-after", {"error": "REQUEST_TIMED_OUT"}
        yield "lose-reply", "lose-reply", {"reset_ms": SILENCE_MS}


def _events(request: Request, history: Sequence[Request]) -> Iterator[str]:
    """Yield what may happen just before a request, as far as it concerns what the program has used."""
    method, used = request.method, _in_use(history)
    if api_of(method) == "etcd":
        yield "kill"
        yield from (x for x in ("expire-lease", "expire-token") if x in used)
        if method == "Watch" or ("compact" in used and request.access == "write"):
            yield "compact"
    elif request.access != "read" or method == "Fetch":
        yield "kill"
        yield from (x for x in ("rebalance", "expire-transaction") if x in used)
        if request.access == "early write":
            yield "isolate"


def _in_use(history: Sequence[Request]) -> set[str]:
    """Return the events that would hit something after these requests."""
    counts = defaultdict[str, int](int)
    for one in history:
        counts[one.method] += 1
        if one.method == "EndTxn":
            counts["AddPartitionsToTxn"] = counts["AddOffsetsToTxn"] = 0
        elif one.method == "LeaveGroup":
            counts["SyncGroup"] = max(0, counts["SyncGroup"] - 1)
    hit = {
        "expire-lease": counts["LeaseGrant"] > counts["LeaseRevoke"],
        "expire-token": counts["Authenticate"],
        "compact": counts["Watch"],
        "rebalance": counts["SyncGroup"],
        "expire-transaction": counts["AddPartitionsToTxn"] + counts["AddOffsetsToTxn"],
    }
    return {event for event, is_hit in hit.items() if is_hit}


def _at_the_end(
    run: Observed, block: Sequence[Request], subjects: Sequence[str]
) -> Iterator[Trial]:
    """Yield the faults for what outlasts the block: streams, groups, transactions, and records that were sent."""
    history = [*run.earlier, *run.block]
    events, methods = _in_use(history) - {"expire-token"}, {one.method for one in history}
    if "LeaseKeepAlive" not in methods:  # nobody could notice the expiry
        events.discard("expire-lease")
    for event in events if block else ():
        yield Trial(event, Fault(ACTIONS_BY_COMMAND[f"client {event}"], "all", {}), True)
    pairs = zip(block, subjects, strict=True)
    topics = [topic for one, topic in pairs if one.method == "Produce"]
    leaders = [f"leader:{topic}" if topic else "leaders" for topic in topics]
    leaders += ["leader"] * bool(block and methods & {"Watch", "Observe", "LeaseKeepAlive"})
    for leader in leaders[-1:]:
        kill = Fault(ACTIONS_BY_COMMAND["node kill"], leader, {"for_ms": DOWN_MS})
        yield Trial("kill", kill, True)
