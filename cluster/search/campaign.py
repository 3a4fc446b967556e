"""The loop of a search: draw a run, play it, and learn from it."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

from cluster.chaos.evidence.record import Evidence
from cluster.chaos.report.result import RunResult
from cluster.check.finding import Verdict
from cluster.check.history import Status
from cluster.search.draw import Drawn, draw_run
from cluster.search.failures import played_episodes
from cluster.search.ingredients import AT_POINTS, EXPENSIVE, SETTING
from cluster.search.points import learn_points
from cluster.search.report import clock_text
from cluster.search.runs import Runs
from cluster.search.state import count
from cluster.search.triage import Triage
from cluster.system.exits import CommandError

FAILURES_MAX: Final = 20
ERRORS_MAX: Final = 3
"""A search ends after so many runs in a row that could not start."""
UNCHECKED_MAX: Final = 20
_START_S_MAX: Final = 15
_WORKING: Final = ("leader", "follower")


class Campaign:
    """One search."""

    def __init__(self, runs: Runs, tell: Callable[[str], None], shrink_s: float) -> None:
        """`tell` gets lines of progress. Each new failure is shrunk for `shrink_s`."""
        self._runs, self._space, self._state, self._tell = runs, runs.space, runs.state, tell
        self._triage = Triage(runs, tell, shrink_s)
        self._errors = 0
        self._refused: set[str] = set()

    def run(self) -> None:
        """Search until no run fits into the limit. Any exception leaves a state from which it can continue."""
        state = self._state
        try:
            while self._runs.spare_s > 0 and len(state.failures) < FAILURES_MAX:
                self._runs.save()
                if (drawn := draw_run(self._space, state)) is None:
                    self._tell("no ingredient is left")
                    break
                self._take_turn(drawn)
            if self._runs.left_s > 0 and self._runs.spare_s <= 0:
                self._tell(f"[{clock_text(self._runs.left_s)} left] too little for another run")
            state.is_over = True
        finally:
            self._runs.save()

    def _take_turn(self, drawn: Drawn) -> None:
        state, setup = self._state, drawn.setup
        nodes = f"{setup.nodes} node{'s' * (setup.nodes > 1)}"
        words = [" + ".join(drawn.kinds), nodes, setup.workload, *setup.settings]
        words += [EXPENSIVE] if setup.is_expensive else []
        state.running = f"run {state.runs + 1}: {', '.join(words)}"
        self._tell(f"[{clock_text(self._runs.left_s)} left] {state.running}")
        try:
            scenario = self._space.scenario(setup, drawn.steps, drawn.seconds)
            result = self._runs.play(drawn, scenario)
        except CommandError as error:
            self._runs.require_space()
            state.running = ""
            self._not_started(drawn, error)
            return
        state.running, self._errors = "", 0
        self._learn(drawn, result)
        self._count_reached(result)
        if result.problems:
            self._triage.take(drawn, result)
            return
        count(state.outcomes, Verdict.PASS)
        for note in (x for x in result.notes if x.startswith("not checked")):
            if note in state.unchecked or len(state.unchecked) < UNCHECKED_MAX:
                count(state.unchecked, note)
        self._tell(f"  pass, {result.history.count(Status.OK):,} operations")

    def _not_started(self, drawn: Drawn, error: CommandError) -> None:
        state, why = self._state, str(error).splitlines()[0]
        if new := [x for x in drawn.setup.settings if x not in state.working_settings]:
            if new[0] not in self._refused:  # once may be an accident, so the same run follows
                self._refused.add(new[0])
                self._tell(f"  the nodes did not start: {why}")
                return
            state.excluded[SETTING + new[0]] = f"the nodes did not start with it: {why}"
            self._tell(f"  going on without the {SETTING}{new[0]}: {why}")
            return
        self._errors += 1
        if self._errors >= ERRORS_MAX or not state.runs:
            state.is_over = not state.runs  # its settings were blamed wrongly
            raise error
        self._triage.doubt("it did not run", why)

    def _learn(self, drawn: Drawn, result: RunResult) -> None:
        """Take what the next draws depend on."""
        state, evidence = self._state, result.evidence
        state.system = Path(evidence.command[0]).name if evidence.command else evidence.system
        state.has_roles |= bool(evidence.leaders)
        state.working_settings.update(drawn.setup.settings)
        state.start_s = _start_s(evidence) or state.start_s
        for kind in drawn.kinds:
            count(state.kinds, kind)
        for episode, is_hit in played_episodes(evidence, drawn.episodes):
            count(state.effects, episode.kind, is_hit)
            if episode.point:
                count(episode.point.tries, AT_POINTS[episode.kind])
                count(episode.point.hits, AT_POINTS[episode.kind], is_hit)
        learn_points(state, drawn.setup, evidence, result.directory)

    def _count_reached(self, result: RunResult) -> None:
        reached, evidence = self._state.reached, result.evidence
        count(reached, "successful operations", result.history.count(Status.OK))
        count(reached, "faults", sum(bool(x.strikes) for x in evidence.faults.values()))
        if self._state.has_roles:
            count(reached, "leader changes", max(0, len(evidence.leaders) - 1))
        if evidence.scenario.kind.runs_raft:
            count(reached, "snapshots sent", sum(bool(x.snapshot_bytes) for x in evidence.returns))
        for log in result.directory.glob("logs/n[0-9]*.log") if self._space.counts else ():
            text = log.read_text("utf-8", errors="replace")
            for name, pattern in self._space.counts.items():
                count(reached, name, len(re.findall(pattern, text)))


def _start_s(evidence: Evidence) -> float:
    """Return a little more than the shortest time from the restart of a node until it worked; 0 if it is unknown."""
    times = []
    for event in (x for x in evidence.events if x.kind == "started" and x.node):
        began_s = evidence.at(event.unix_ms)
        later = (x for x in evidence.samples if x.at_s > began_s)
        if ready := next((x for x in later if x.states.get(event.node or 0) in _WORKING), None):
            times.append(ready.at_s - began_s)
    return min(_START_S_MAX, round(min(times) + 1, 1)) if times else 0
