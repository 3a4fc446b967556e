"""Chooses the faults for the requests of a block: each row of `outcomes` at each request that it fits. Pure.

Only two things are *folded*, that is, left out and counted: polls, whose number depends on the timing, and the slow
faults at the repetitions of a request.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from functools import reduce
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

from cluster.common.files.requests import WATCH_EVENT, WITH_RECORDS, Request
from cluster.emulator.faults.apis import REQUESTS, api_of
from cluster.emulator.faults.options import Options
from cluster.emulator.faults.table import ACTIONS_BY_COMMAND, DOWN_MS, QUIET_MS
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.explore.outcomes import HOUSEKEEPING, OUTCOMES, Cost, Outcome, Situation
from cluster.testing.explore.targets import Kind, Target, targets_of
from cluster.testing.explore.usage import Usage

POLLS: Final = "LeaseKeepAlive", "Heartbeat", "Fetch"
"""A Fetch that gets records is none."""
TRIES: Final = 3
"""So many runs wait for a request that both runs without a fault have made."""
_KNOWN: Final = {*REQUESTS["etcd"], *REQUESTS["kafka"]} - {*HOUSEKEEPING}
_FIRST_ONES: Final = 2
"""Polls get faults at so many of their kind. Slow faults are also tried at the last repetition."""
_QUIET_MS_MAX: Final = 10_000


@dataclass(frozen=True, slots=True)
class Observed:
    """The requests of a run."""

    earlier: Sequence[Request] | None
    """Those before the block; None if the record was full."""
    block: Sequence[Request]
    block_s: tuple[float, float] = (0.0, 0.0)
    nodes: int = 3

    def usages(self) -> list[Usage]:
        """Return what the program has open before each request of the block, and at its end."""
        if self.earlier is not None:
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


@dataclass(slots=True)
class Plan:
    """The trials in their order, and what they leave out."""

    trials: list[Trial] = field(default_factory=list)
    folded: Counter[str] = field(default_factory=Counter)
    """How many faults are left out, by their kind of request."""
    notes: list[str] = field(default_factory=list)


class _Step(NamedTuple):
    """A request of the block, among those that a row fits."""

    place: int
    situation: Situation
    target: Target


def plan_for(first: Observed, second: Observed, without: Collection[str] = ()) -> Plan:
    """Return the plan for two runs without a fault. A method that only one of them has gets its faults too."""
    plan = _plan_of(second, first, without)
    planned = {trial.command.options.get("requests") for trial in plan.trials}
    others = _plan_of(first, second, without).trials
    plan.trials += [x for x in others if x.command.options.get("requests") not in planned]
    return plan


def _plan_of(run: Observed, other: Observed, without: Collection[str]) -> Plan:
    plan, usages, quiet_ms = Plan(), run.usages(), _quiet_ms(run, other)
    situations = [
        Situation(one, usage, run.nodes)
        for one, usage in zip(run.block, usages[:-1], strict=True)
        if one.method in _KNOWN
    ]
    steps = _steps(situations, other.block)
    ranked: list[tuple[tuple[int, ...], Trial]] = []
    for number, row in enumerate(_rows(without)):
        candidates = (
            _with_several_partitions(situations, other) if row.verb == "fail-part" else steps
        )
        for repetitions in _by_kind(row, candidates):
            for count, step in enumerate(repetitions):
                trials = list(_trials(row, step, count, quiet_ms))
                if _is_folded(row, step, count, len(repetitions)):
                    plan.folded[str(step.target.kind)] += len(trials)
                else:
                    # The quick faults of a long loop must not use up the time of the slow ones.
                    is_late = row.cost is Cost.QUICK and count > _FIRST_ONES
                    rank = is_late, row.cost, count, number, step.place
                    ranked += ((rank, trial) for trial in trials)
    at_the_end = (x for x in _at_the_end(steps, usages[-1]) if x.name not in without)
    ranked += (((False, Cost.SLOW, 1), trial) for trial in at_the_end)
    plan.trials = [trial for _, trial in sorted(ranked, key=lambda pair: pair[0])]
    if unknown := {one.method for one in run.block} - _KNOWN - {*HOUSEKEEPING}:
        plan.notes.append(f"no fault can name {', '.join(sorted(unknown))}")
    return plan


def _rows(without: Collection[str]) -> Iterator[Outcome]:
    rows = (row for table in OUTCOMES.values() for row in table)
    return (row for row in rows if set(row.names).isdisjoint(without))


def _steps(situations: Sequence[Situation], other_run: Sequence[Request]) -> list[_Step]:
    known = [one for one in other_run if one.method in _KNOWN]
    targets = targets_of([one.request for one in situations], known)
    return [_Step(place, situations[place], target) for place, target in enumerate(targets)]


def _with_several_partitions(situations: Sequence[Situation], other: Observed) -> list[_Step]:
    """`client fail-part` counts only these requests."""
    own = [one for one in situations if "several partitions" in one.request.traits]
    return _steps(own, [one for one in other.block if "several partitions" in one.traits])


def _by_kind(row: Outcome, steps: Sequence[_Step]) -> list[list[_Step]]:
    """Return the requests that a row fits, with the repetitions of each together."""
    kinds: defaultdict[Kind, list[_Step]] = defaultdict(list)
    for step in steps:
        kind = step.target.kind
        if row.cost is Cost.TIMEOUT and "write" not in kind.access:
            kind = kind._replace(subject="")  # a read that times out leaves nothing in doubt
        if row.fits(step.situation):
            kinds[kind].append(step)
    return list(kinds.values())


def _is_poll(request: Request) -> bool:
    return request.method in POLLS and request.outcome != WITH_RECORDS


def _is_folded(row: Outcome, step: _Step, count: int, repetitions: int) -> bool:
    """`count` is the number of earlier requests of this kind."""
    if row.cost is Cost.TIMEOUT:
        return count > 0
    if count < _FIRST_ONES:
        return False
    if _is_poll(step.situation.request):
        return True
    return row.cost is Cost.SLOW and count < repetitions - 1


def _trials(row: Outcome, step: _Step, count: int, quiet_ms: int) -> Iterator[Trial]:
    request, target = step.situation.request, step.target
    options = {"requests": request.method, **row.options, **target.options}
    if count and row.options.get("event") in ("kill", "isolate"):
        options["brief"] = 1
    if "expire-lease" in row.names and (wait_ms := _within_deadline(quiet_ms, request)) != QUIET_MS:
        options["quiet_ms"] = wait_ms
    is_expected = target.recurs and not _is_poll(request)
    # How often a program reads, and how a library batches records or events, can differ from run to run.
    is_timed = request.method in (*POLLS, WATCH_EVENT) or row.verb == "fail-part"
    is_needed = is_expected and not is_timed and (count == 0 or "write" in request.access)
    leases = _each_lease(step.situation.usage) if row.is_for_each_lease else []
    for lease in leases or [{}]:
        command = Fault(ACTIONS_BY_COMMAND[f"client {row.verb}"], "all", {**options, **lease})
        yield Trial(row.names[0], command, is_needed, TRIES if is_expected else 1)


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
        times = sorted([*run.block_s, *(x.began_s for x in run.block if x.method not in POLLS)])
        longest_s = max(longest_s, *(later - earlier for earlier, later in pairwise(times)))
        if any(usage.leases > 1 for usage in run.usages()):
            least_ms = 2 * QUIET_MS
    return min(_QUIET_MS_MAX, max(least_ms, 1_000 * math.ceil(2 * longest_s)))


def _within_deadline(quiet_ms: int, request: Request) -> int:
    """A client that has given up would not see the request that was held."""
    if not request.deadline_s:
        return quiet_ms
    return min(quiet_ms, max(1, round(request.deadline_s * 1_000 / 2)))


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
    topics = [step.target.subject for step in steps if step.target.kind.method == "Produce"]
    if usage.has_stream:
        leader = "leader"
    elif topics:
        leader = f"leader:{topics[-1]}" if topics[-1] else "leaders"
    else:
        return
    yield Trial("kill", Fault(ACTIONS_BY_COMMAND["node kill"], leader, {"for_ms": DOWN_MS}))
