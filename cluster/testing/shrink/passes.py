"""The smaller scenarios that a search tries. A run takes real time, so the shortest guesses come first."""

from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from cluster.testing.chaos.scenario.script import Scenario, Step
from cluster.testing.check.finding import Topic
from cluster.testing.sim.campaigns.shrink import Search, minimal

CALM_S: Final = 2.0
"""The time that stays before and after a fault. A smaller gain than this is not worth a run."""
Pass = Callable[[Search[Scenario]], None]


def passes_for(scenario: Scenario, topic: Topic, *, is_simulated: bool) -> Sequence[Pass]:
    """Return the passes for a finding. None of them may turn the scenario into one that right nodes fail."""
    if topic is Topic.STEP:  # an expectation is justified only by the steps before it
        return ()
    limits = scenario.invariants
    is_limited = limits.gap_s_max is not None or limits.availability_min is not None
    if topic is Topic.ELECTIONS or (topic is Topic.SERVICE and is_limited):
        return (_timed_faults,)
    passes = (_sections, _last_steps, _end, _steps, _calm, _durations)
    return passes if is_simulated else (*passes, _clients)  # the simulator has its own clients


def _sections(search: Search[Scenario]) -> None:
    """Remove whole sections, each of which begins with a title. The one before the failure is tried alone first."""
    whole, sections = search.plan, list[list[Step]]()
    for step in whole.step:
        if step.title or not sections:
            sections.append([])
        sections[-1].append(step)

    def fails(kept: Sequence[list[Step]]) -> bool:
        return bool(kept) and search.tries(_without_calm(_with_groups(whole, kept)))

    begun = [x for x in sections if x[0].at <= search.failure.at_ns / 1e9]
    if len(sections) > 1 and not fails(begun[-1:]):
        minimal(sections, fails)


def _last_steps(search: Search[Scenario]) -> None:
    """Try only the steps just before the failure."""
    cut = _until_failure(search)
    for count in (1, 2, 4):
        last = _with_groups(cut, _groups(cut)[-count:])
        if len(last.step) >= len(search.plan.step) or search.tries(_without_calm(last)):
            return


def _end(search: Search[Scenario]) -> None:
    _try_shorter(search, _until_failure(search))


def _steps(search: Search[Scenario]) -> None:
    minimal(_groups(search.plan), lambda kept: search.tries(_with_groups(search.plan, kept)))
    for waiting in [step for step in search.plan.step[::-1] if step.when]:
        others = tuple(step for step in search.plan.step if step is not waiting)
        search.tries(replace(search.plan, step=others))


def _groups(scenario: Scenario) -> list[list[Step]]:
    """Keep a step with `when` with the one that causes its moment. Alone, it would wait for its whole timeout."""
    groups: list[list[Step]] = []
    for step in scenario.step:
        if not (step.when and groups):
            groups.append([])
        groups[-1].append(step)
    return groups


def _with_groups(scenario: Scenario, groups: Sequence[list[Step]]) -> Scenario:
    return replace(scenario, step=tuple(step for group in groups for step in group))


def _timed_faults(search: Search[Scenario]) -> None:
    """Remove only faults that end by themselves, so that no outage becomes longer."""
    whole = search.plan

    def fails(kept: Sequence[Step]) -> bool:
        steps = tuple(step for step in whole.step if step in kept or not _duration_s(step))
        return search.tries(replace(whole, step=steps))

    minimal([step for step in whole.step if _duration_s(step)], fails)


def _calm(search: Search[Scenario]) -> None:
    _try_shorter(search, _without_calm(search.plan))


def _durations(search: Search[Scenario]) -> None:
    for at, step in enumerate(search.plan.step):
        if _duration_s(step) >= 2 * CALM_S:
            steps = list(search.plan.step)
            steps[at] = step.stretched(0.5)
            search.tries(replace(search.plan, step=tuple(steps)))


def _clients(search: Search[Scenario]) -> None:
    traffic = search.plan.workload
    fewer = replace(traffic, concurrency=max(1, traffic.concurrency // 2))
    search.tries(replace(search.plan, workload=fewer))


def _try_shorter(search: Search[Scenario], shorter: Scenario) -> None:
    if shorter.seconds <= search.plan.seconds - CALM_S:
        search.tries(shorter)


def _until_failure(search: Search[Scenario]) -> Scenario:
    scenario, failed_s = search.plan, search.failure.at_ns / 1e9
    steps = tuple(step for step in scenario.step if step.at <= failed_s)
    return replace(scenario, step=steps, seconds=min(scenario.seconds, round(failed_s + CALM_S, 1)))


def _without_calm(scenario: Scenario) -> Scenario:
    """Shorten each time without a timed fault to `CALM_S`. Faults overlap as before."""
    steps, busy_s, saved_s = [], 0.0, 0.0
    for step in scenario.step:
        saved_s += max(0, step.at - busy_s - CALM_S)
        busy_s = max(busy_s, step.at + _duration_s(step))
        steps.append(replace(step, at=round(step.at - saved_s, 3)))
    seconds = round(min(scenario.seconds, busy_s + CALM_S) - saved_s, 3)
    return replace(scenario, step=tuple(steps), seconds=seconds)


def _duration_s(step: Step) -> float:
    return step.for_ms / 1000
