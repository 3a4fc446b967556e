"""Chooses the faults for the requests of a block: each row of `outcomes` at each request that it fits. Pure.

Only two things are *folded*, that is, left out and counted: polls, whose number depends on the timing, and the slow
faults at the repetitions of a request.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import IntEnum
from functools import reduce
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

from cluster.common.files.requests import WATCH_EVENT, WITH_RECORDS, Request
from cluster.emulator.faults.apis import HOUSEKEEPING, POLLS, REQUESTS, api_of
from cluster.emulator.faults.options import Options
from cluster.emulator.faults.table import ACTIONS_BY_COMMAND, DOWN_MS, QUIET_MS
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.explore.idle_loop import idle_kinds, idle_places, longest_gap_s
from cluster.testing.explore.outcomes import ROWS, SERVICE, Cost, Outcome, Situation
from cluster.testing.explore.targets import Kind, Target, targets_of
from cluster.testing.explore.usage import Usage

TRIES: Final = 3
"""So many runs wait for a request that both runs without a fault have made."""
_KNOWN: Final = {*REQUESTS["etcd"], *REQUESTS["kafka"]} - {*HOUSEKEEPING}
_OF_THE_LIBRARY: Final = "FindCoordinator", "Heartbeat"
"""A library repeats them as it likes. For a service, whose runs take longer, only the first gets faults."""
_FIRST_ONES: Final = 2
"""Polls get faults at so many of their kind. Slow faults are also tried at the last repetition."""
_LOOP_MIN: Final = 3
"""After so many repetitions, a request is part of a loop."""
_SERVICE_LOOP_MIN: Final = 10
_DEADLINE_SHARE: Final = 0.4
"""A request is held for up to twice `--quiet`, and its client must not give up meanwhile."""
_QUIET_MS_MAX: Final = 10_000
_CALM_S_MIN: Final = 0.5


@dataclass(frozen=True, slots=True)
class Observed:
    """The requests of a run."""

    earlier: Sequence[Request] | None
    """Those before the block; None if the record was full."""
    block: Sequence[Request]
    block_s: tuple[float, float] = (0.0, 0.0)
    nodes: int = 3
    copies: int = 0
    """Of the user's service; 0 without one. With one, `block` has only its requests."""
    idle: Sequence[tuple[float, float]] = ()
    """The times in which the service had no more work."""

    def usages(self) -> list[Usage]:
        """Return what the program has open before each request of the block, and at its end."""
        if self.copies:  # what was open before its start belongs to the test
            first = Usage(topics=reduce(Usage.after, self.earlier or (), Usage()).topics)
        elif self.earlier is not None:
            first = reduce(Usage.after, self.earlier, Usage())
        else:
            apis = (api_of(one.method) for one in self.block if one.method in _KNOWN)
            first = Usage.unknown(next(apis, "etcd"))
        return list(accumulate(self.block, Usage.after, initial=first))


@dataclass(frozen=True, slots=True)
class Trial:
    """One fault. A command without a kind of request is run at the end of the block."""

    name: str
    command: Fault
    is_needed: bool = True
    """Whether the exploration cannot pass if the request does not come. Otherwise that depends on timing."""
    tries: int = 1
    """How many runs may wait for the request."""
    earlier: int = 0
    """How many requests with its method the run without a fault has made before the block."""


@dataclass(slots=True)
class Plan:
    """The trials in their order, and what they leave out."""

    trials: list[Trial] = field(default_factory=list)
    folded: Counter[str] = field(default_factory=Counter)
    """How many faults are left out, by their kind of request."""
    notes: list[str] = field(default_factory=list)
    calm_s: float = 0.0
    """A service that makes no new request for so long has nothing left to do."""


class _Step(NamedTuple):
    """A request of the block, among those that a row fits."""

    place: int
    situation: Situation
    target: Target
    is_poll: bool
    is_in_idle_loop: bool
    """Whether a service makes such requests also without work."""


class _Phase(IntEnum):
    SERVICE = 0
    """A service's own faults come first, because they find most of its bugs."""
    SERVER = 1
    LONG_LOOP = 2
    """Its quick faults come last, so that they do not use up the time of the slow ones."""


class _Rank(NamedTuple):
    """The order of the trials."""

    phase: _Phase
    cost: Cost
    repetition: int
    row: int = 0
    place: int = 0


_AT_THE_END: Final = _Rank(_Phase.SERVER, cost=Cost.SLOW, repetition=1)


def plan_for(first: Observed, second: Observed, without: Collection[str] = ()) -> Plan:
    """Return the plan for two runs without a fault. A request that only one of them has gets its faults too."""
    plan, other = _plan_of(second, first, without), _plan_of(first, second, without)
    planned = {_aim(trial) for trial in plan.trials}
    plan.trials += [trial for trial in other.trials if _aim(trial) not in planned]
    plan.folded |= other.folded
    plan.notes = list(dict.fromkeys([*plan.notes, *other.notes]))
    plan.calm_s = max(
        _CALM_S_MIN, 1.5 * longest_gap_s(first.block), 1.5 * longest_gap_s(second.block)
    )
    return plan


def _aim(trial: Trial) -> str:
    """Return a trial's command without the options that only set its pace."""
    options = {x: y for x, y in trial.command.options.items() if x not in ("quiet_ms", "brief")}
    return str(replace(trial.command, options=options))


def _plan_of(run: Observed, other: Observed, without: Collection[str]) -> Plan:
    usages, quiet_ms = run.usages(), _quiet_ms(run, other)
    situations = [
        Situation(one, usage, run.nodes, run.copies)
        for one, usage in zip(run.block, usages[:-1], strict=True)
        if one.method in _KNOWN
    ]
    steps = _steps(situations, run, other.block)
    batches = _batches(situations, run, other.block)
    earlier = Counter(one.method for one in run.earlier or ())
    plan = Plan(notes=list(_notes(run)))
    at_the_end = () if run.copies else _at_the_end(steps, usages[-1])  # a service has ended by then
    ranked = [(_AT_THE_END, trial) for trial in at_the_end if trial.name not in without]
    for number, row in enumerate(_rows(without)):
        for step, count, total in _repetitions(row, batches if row.verb == "fail-part" else steps):
            trials = list(_trials(row, step, count, quiet_ms, earlier[step.target.kind.method]))
            if _is_folded(row, step, count, total):
                plan.folded[str(step.target.kind)] += len(trials)
                continue
            rank = _Rank(_phase(row, count), row.cost, count, number, step.place)
            ranked += ((rank, trial) for trial in trials)
    plan.trials = [trial for _, trial in sorted(ranked, key=lambda pair: pair[0])]
    return plan


def _phase(row: Outcome, count: int) -> _Phase:
    if row in SERVICE and count < _SERVICE_LOOP_MIN:
        return _Phase.SERVICE
    return _Phase.LONG_LOOP if row.cost is Cost.QUICK and count >= _LOOP_MIN else _Phase.SERVER


def _notes(run: Observed) -> Iterator[str]:
    if unknown := {one.method for one in run.block} - _KNOWN - {*HOUSEKEEPING}:
        yield f"no fault can name {', '.join(sorted(unknown))}"


def _rows(without: Collection[str]) -> Iterator[Outcome]:
    return (row for row in ROWS if set(row.names).isdisjoint(without))


def _steps(
    situations: Sequence[Situation], run: Observed, other_run: Sequence[Request]
) -> list[_Step]:
    requests = [one.request for one in situations]
    targets = targets_of(requests, [one for one in other_run if one.method in _KNOWN])
    kinds = [target.kind for target in targets]
    looping = idle_kinds(requests, kinds, run.idle)
    idle = idle_places(requests, kinds, looping)
    return [
        _Step(place, x, target, _is_poll(x.request) or place in idle, target.kind in looping)
        for place, (x, target) in enumerate(zip(situations, targets, strict=True))
    ]


def _batches(
    situations: Sequence[Situation], run: Observed, other_run: Sequence[Request]
) -> list[_Step]:
    """Return the requests with several partitions. `client fail-part` counts only these."""
    own = [one for one in situations if "several partitions" in one.request.traits]
    return _steps(own, run, [one for one in other_run if "several partitions" in one.traits])


def _repetitions(row: Outcome, steps: Sequence[_Step]) -> Iterator[tuple[_Step, int, int]]:
    """Yield each request that a row fits, with the number of earlier ones of its kind, and of all."""
    kinds: defaultdict[Kind, list[_Step]] = defaultdict(list)
    for step in steps:
        kind = step.target.kind
        if row.cost is Cost.TIMEOUT and "write" not in kind.access:
            kind = kind._replace(pattern="")  # a read that times out leaves nothing in doubt
        if row.fits(step.situation):
            kinds[kind].append(step)
    for same in kinds.values():
        yield from ((step, count, len(same)) for count, step in enumerate(same))


def _is_poll(request: Request) -> bool:
    return request.method in POLLS and request.outcome != WITH_RECORDS


def _is_folded(row: Outcome, step: _Step, count: int, repetitions: int) -> bool:
    """`count` is the number of earlier requests of this kind."""
    if row.cost is Cost.TIMEOUT:
        return count > 0
    if step.situation.copies and step.target.kind.method in _OF_THE_LIBRARY:
        return count > 0
    if count < _FIRST_ONES:
        return False
    if step.is_poll:
        return True
    return row.cost is Cost.SLOW and count < repetitions - 1


def _trials(row: Outcome, step: _Step, count: int, quiet_ms: int, earlier: int) -> Iterator[Trial]:
    request, target = step.situation.request, step.target
    options = {"requests": request.method, **row.options, **target.options}
    if count and row.options.get("event") in ("kill", "isolate"):
        options["brief"] = 1
    if (wait_ms := _quiet_at(row, step.situation, quiet_ms)) != QUIET_MS:
        options["quiet_ms"] = wait_ms
    tries = TRIES if target.recurs and not (step.is_poll or step.is_in_idle_loop) else 1
    is_needed = not _depends_on_timing(row, step, count)
    leases = _each_lease(step.situation.usage) if row.is_for_each_lease else []
    for lease in leases or [{}]:
        command = Fault(ACTIONS_BY_COMMAND[f"client {row.verb}"], "all", {**options, **lease})
        yield Trial(row.names[0], command, is_needed, tries, earlier)


def _depends_on_timing(row: Outcome, step: _Step, count: int) -> bool:
    """Tell whether a correct program may well not make this request in another run."""
    request, target = step.situation.request, step.target
    if not target.recurs or _is_poll(request) or (count and step.is_in_idle_loop):
        return True
    if request.method == WATCH_EVENT or row.verb == "fail-part":
        return True  # a server batches events, and a library batches records
    if request.method == "Fetch":
        return target.nth > 1  # its count includes the polls
    return count > 0 and "write" not in request.access  # a program reads until it sees a change


def _each_lease(usage: Usage) -> list[Options]:
    """Return the options that select each single lease, if there are several."""
    if usage.leases < 2:
        return []
    return [{"lease": place} for place in range(1, usage.leases + 1)]


def _quiet_ms(*runs: Observed) -> int:
    """Return after which silence the other clients have surely acted.

    That is twice the program's longest silence without a fault, so it grows with the load of the machine. A program
    with several leases has rivals for its locks, which may first back off after an error.
    """
    longest_s, least_ms = 0.0, QUIET_MS
    for run in runs:
        longest_s = max(longest_s, _longest_silence_s(run))
        if any(usage.leases > 1 for usage in run.usages()):
            least_ms = 2 * QUIET_MS
    return min(_QUIET_MS_MAX, max(least_ms, 1_000 * math.ceil(2 * longest_s)))


def _longest_silence_s(run: Observed) -> float:
    if run.copies:  # the faults of a service wait for its start separately
        return longest_gap_s(run.block)
    times = sorted([*run.block_s, *(x.began_s for x in run.block if x.method not in POLLS)])
    return max(later - earlier for earlier, later in pairwise(times))


def _quiet_at(row: Outcome, situation: Situation, quiet_ms: int) -> int:
    """Return the `--quiet` of a row's fault at one request; the default if the fault has no such option."""
    request = situation.request
    if row.verb not in ("pause", "race") and "expire-lease" not in row.names:
        return QUIET_MS
    if row.verb == "pause" and situation.copies:
        return quiet_ms  # the reply is not held, so it needs no deadline
    if row.verb != "race" and request.method in ("LeaseGrant", "LeaseRevoke"):
        return 1  # their outcome is the same, whatever others do meanwhile
    if not request.deadline_s:
        return quiet_ms
    return min(quiet_ms, max(1, round(request.deadline_s * 1_000 * _DEADLINE_SHARE)))


def _at_the_end(steps: Sequence[_Step], usage: Usage) -> Iterator[Trial]:
    """Yield the faults for what outlasts the block: streams, groups, transactions, and records that were sent."""
    if not steps:
        return
    is_open = {
        "expire-transaction": usage.is_in_transaction,
        "rebalance": usage.group_members > 0,
        "compact": usage.has_watch,
    }
    for event in (event for event, hits in is_open.items() if hits):
        yield Trial(event, Fault(ACTIONS_BY_COMMAND[f"client {event}"], "all", {}))
    if usage.leases and usage.renews_leases:  # otherwise nobody could notice the expiry
        for options in ({}, *_each_lease(usage)):
            yield Trial(
                "expire-lease", Fault(ACTIONS_BY_COMMAND["client expire-lease"], "all", options)
            )
    requests = (step.situation.request for step in steps)
    deleted = {name for x in requests if x.method == "DeleteTopics" for name, _ in x.ranges}
    written = (step.target.subject for step in steps if step.target.kind.method == "Produce")
    topics = (x for x in dict.fromkeys(written) if x.encode() not in deleted)
    leaders = [f"leader:{topic}/0" if topic else "leaders" for topic in topics]
    if usage.has_stream:
        leaders.append("leader")
    for leader in leaders:
        yield Trial("kill", Fault(ACTIONS_BY_COMMAND["node kill"], leader, {"for_ms": DOWN_MS}))
