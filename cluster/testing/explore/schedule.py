"""Decides from the runs so far which one follows. Pure."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from cluster.testing.explore import wording
from cluster.testing.explore.attempt import IN_VAIN, Attempt, Effect
from cluster.testing.explore.plan import TRIES, Plan, Trial, plan_for

_CONFIRMATIONS_MAX: Final = 5
"""If a repetition fails by itself, so many more tell a race from state that the test keeps."""
_REPLAYS_MAX: Final = 10
_REPLAY_FAILURES_MAX: Final = 3
_SLOW_REPLAYS_MAX: Final = 3
_SLOW_S: Final = 60.0
"""Replays are slow once they have taken so long together."""

type Upcoming = list[Trial | None]
"""The faults of the runs that are still due. None is a run without one."""


def attempts_by_trial(attempts: Sequence[Attempt]) -> dict[Trial, list[Attempt]]:
    """Return the runs of each fault."""
    found: defaultdict[Trial, list[Attempt]] = defaultdict(list)
    for one in attempts:
        if one.trial is not None:
            found[one.trial].append(one)
    return found


def is_settled(trial: Trial, attempts: Sequence[Attempt]) -> bool:
    """Tell whether a fault needs no further run. `attempts` are its own."""
    effects = {one.effect for one in attempts}
    if not effects <= IN_VAIN:
        return True
    return len(attempts) >= (TRIES if Effect.NOT_INJECTED in effects else trial.tries)


@dataclass(slots=True)
class Search:
    """Two runs without a fault, and then one for each fault of the plan."""

    without: Collection[str] = ()
    keeps_going: bool = False
    suspect: str = ""
    """The sentence of the fault that failed last time. It is tried first."""
    plan: Plan | None = None

    def upcoming(self, attempts: Sequence[Attempt], elapsed_s: float) -> Upcoming:
        """Return what is due after these runs."""
        for place, one in enumerate(attempts):
            if one.fails_by_itself:
                return _confirmations(attempts[place + 1 :]) if place else []
            if one.observed is None or one.is_hopeless:
                return []
            if one.failure is not None and not self.keeps_going:
                return []
        if len(attempts) < 2:
            return [None]
        self.plan = self.plan or self._planned(attempts[0], attempts[1])
        done = attempts_by_trial(attempts)
        return [x for x in self.plan.trials if not is_settled(x, done.get(x, ()))]

    def _planned(self, first: Attempt, second: Attempt) -> Plan:
        assert first.observed is not None
        assert second.observed is not None
        plan = plan_for(first.observed, second.observed, self.without)
        plan.trials.sort(key=lambda trial: wording.sentence(trial.command) != self.suspect)
        return plan


def _confirmations(later: Sequence[Attempt]) -> Upcoming:
    is_decided = len(later) >= _CONFIRMATIONS_MAX or any(one.failure is None for one in later)
    return [] if is_decided else [None]


@dataclass(slots=True)
class Replay:
    """One fault that the user has named. It runs several times, because the failure may need a race."""

    trial: Trial
    stops_at_failure: bool = False

    @property
    def plan(self) -> Plan:
        """As for `Search`."""
        return Plan([self.trial])

    def upcoming(self, attempts: Sequence[Attempt], elapsed_s: float) -> Upcoming:
        """Return what is due after these runs."""
        failures = sum(one.failure is not None for one in attempts)
        is_clear = failures >= (1 if self.stops_at_failure else _REPLAY_FAILURES_MAX)
        is_enough = len(attempts) >= (_SLOW_REPLAYS_MAX if elapsed_s > _SLOW_S else _REPLAYS_MAX)
        return [] if is_clear or is_enough or attempts[0].observed is None else [self.trial]
