"""Makes a failing plan small: fewer faults, operations and nodes, and shorter durations.

The method is delta debugging (Zeller and Hildebrandt 2002): leave parts out as long as the rest fails in the
same way, which means with the same invariant or the same kind of exception. This works because the parts of a
plan are independent: each fault, operation and link has its own random stream (`wal.faults.draws`).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields, replace
from time import monotonic
from typing import Any, Final

from cluster.testing.sim.campaigns.campaign import SeedFailure, outcome_of
from cluster.testing.sim.campaigns.interrupt import is_interrupted
from cluster.testing.sim.world.liveness.lasting import Lasting
from cluster.testing.sim.world.network import LinkProfile
from cluster.testing.sim.world.plan import Plan
from cluster.testing.sim.world.schedule import ScheduledFault
from cluster.testing.sim.world.world import World
from node.runtime.compaction import CompactionPolicy
from wal.common.quantities import MS

RUNS_MAX: Final = 600
SECONDS_MAX: Final = 60.0
_AFTER_NS: Final = MS
_NEVER: Final = 1 << 50


@dataclass(frozen=True, slots=True)
class Shrunk[PlanT]:
    """The smallest plan that fails in the same way."""

    plan: PlanT
    failure: SeedFailure
    runs: int
    """How many worlds were run."""
    complete: bool
    """Whether nothing more can be left out. False if the runs or the time ended first."""


def operations_of(plan: Plan) -> list[tuple[int, int]]:
    """Return the operations that a plan has: (client, number), both from 1."""
    skipped = set(plan.skipped)
    every = (
        (client, number)
        for client in range(1, plan.clients + 1)
        for number in range(1, max(plan.operations, plan.operations_min) + 1)
    )
    return [each for each in every if each not in skipped]


def minimal[Item](items: Sequence[Item], fails: Callable[[Sequence[Item]], bool]) -> list[Item]:
    """Return a part of `items` that still fails, and from which no single item can be removed.

    `fails` is called with parts, in the order of the items. It was true for all of them.
    """
    kept = list(items)
    size = max(1, len(kept))
    while kept:
        start, less = 0, False
        while start < len(kept):
            part = kept[:start] + kept[start + size :]
            if fails(part):
                kept, less = part, True
            else:
                start += size
        if size == 1 and not less:
            break
        size = max(1, min(size, len(kept)) // 2)
    return kept


class _Exhausted(Exception):
    """No more runs, no more time, or Ctrl-C."""


class Search[PlanT]:
    """Holds the smallest plan so far."""

    def __init__(
        self,
        plan: PlanT,
        failure: SeedFailure,
        run: Callable[[PlanT], object],
        runs: int,
        seconds: float,
    ) -> None:
        """`run` returns a `SeedFailure` if a plan fails."""
        self.plan: PlanT = plan
        self.failure, self.runs = failure, 0
        self._run: Callable[[PlanT], object] = run
        self._runs_max, self._end_s = runs, monotonic() + seconds

    def tries(self, plan: PlanT) -> bool:
        """Keep a plan if it fails as the first one did."""
        if plan == self.plan:
            return False
        if self.runs >= self._runs_max or monotonic() > self._end_s or is_interrupted():
            raise _Exhausted
        self.runs += 1
        outcome = self._run(plan)
        if not isinstance(outcome, SeedFailure) or outcome.kind != self.failure.kind:
            return False
        self.plan, self.failure = plan, outcome
        return True

    def repeat(self, *passes: Callable[[Search[PlanT]], object]) -> Shrunk[PlanT]:
        """Run the passes, until a whole round changes nothing."""
        before = None
        try:
            while before != self.plan:
                before = self.plan
                for each in passes:
                    each(self)
        except _Exhausted:
            return Shrunk(self.plan, self.failure, self.runs, complete=False)
        return Shrunk(self.plan, self.failure, self.runs, complete=True)


def _time(search: Search[Plan]) -> None:
    """End the time of the faults at the failure, if it is within."""
    end = search.failure.at_ns + _AFTER_NS
    if end < search.plan.safety_ns:
        faults = tuple(fault for fault in search.plan.faults if fault.at_ns <= end)
        search.tries(replace(search.plan, safety_ns=end, faults=faults))
    search.tries(replace(search.plan, virtual_ns_min=0, operations_min=0))


def _faults(search: Search[Plan]) -> None:
    def fails(faults: Sequence[ScheduledFault]) -> bool:
        return search.tries(replace(search.plan, faults=tuple(faults)))

    minimal(search.plan.faults, fails)
    minimal(search.plan.machines, lambda x: search.tries(replace(search.plan, machines=tuple(x))))


def _lasting(search: Search[Plan]) -> None:
    """Remove the liveness phase, or the parts of it that the failure does not need."""
    search.tries(replace(search.plan, lasting=None))
    for part in fields(Lasting):
        if (lasting := search.plan.lasting) is not None:
            plain: Any = lasting.outsiders[:1] if part.name == "outsiders" else part.default
            search.tries(replace(search.plan, lasting=replace(lasting, **{part.name: plain})))


def _operations(search: Search[Plan]) -> None:
    """Remove whole clients, the last ones first, then single operations."""
    while search.plan.clients > 1 and search.tries(
        replace(search.plan, clients=search.plan.clients - 1)
    ):
        pass
    every = {*operations_of(replace(search.plan, skipped=()))}

    def fails(kept: Sequence[tuple[int, int]]) -> bool:
        skipped = tuple(sorted(every.difference(kept)))
        return search.tries(replace(search.plan, skipped=skipped))

    minimal(operations_of(search.plan), fails)


def _nodes(search: Search[Plan]) -> None:
    for nodes in (1, 2, 3, 5):
        if nodes < search.plan.nodes and search.tries(replace(search.plan, nodes=nodes)):
            break
    if search.plan.groups > 1:
        search.tries(replace(search.plan, groups=1))


def _simpler(search: Search[Plan]) -> None:
    """Remove what is not needed: late messages, noise on the links, compaction, encoding, torn writes."""
    plan = search.plan
    quiet = LinkProfile(plan.links.delay_min, plan.links.delay_spread, 0, in_order=True)
    for change in (
        {"stragglers": 0},
        {"links": quiet},
        {"links": replace(plan.links, loss=0, duplication=0)},
        {"links": replace(plan.links, in_order=True)},
        {"compaction": CompactionPolicy(_NEVER, _NEVER)},
        {"codec": False},
        {"torn": False},
        {"reports_death": True},
        {"value_bytes": (8,)},
    ):
        search.tries(replace(search.plan, **change))


def _durations(search: Search[Plan]) -> None:
    """Halve durations and amounts of the remaining faults, one by one."""
    for at in range(len(search.plan.faults)):
        for name, least in (("duration_ns", MS), ("amount", 1)):
            while True:
                fault = search.plan.faults[at]
                value = int(getattr(fault, name))
                if value <= least or not _tries_fault(search, at, {name: max(least, value // 2)}):
                    break


def _tries_fault(search: Search[Plan], at: int, change: dict[str, int]) -> bool:
    faults = search.plan.faults
    changed = replace(faults[at], **change)  # type: ignore[arg-type]  # fields by name
    return search.tries(replace(search.plan, faults=(*faults[:at], changed, *faults[at + 1 :])))


def shrink(
    plan: Plan, failure: SeedFailure, *, runs: int = RUNS_MAX, seconds: float = SECONDS_MAX
) -> Shrunk[Plan]:
    """Return the smallest plan that fails as `failure` does, within `runs` worlds and `seconds`."""
    search = Search(plan, failure, lambda each: outcome_of(World(each)), runs, seconds)
    return search.repeat(_time, _lasting, _faults, _simpler, _operations, _nodes, _durations)
