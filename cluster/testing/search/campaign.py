"""The loop of a search: draw a run, play it, and learn from it."""

import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from cluster.common.exits import CommandError
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.check.finding import Verdict
from cluster.testing.check.history import Status
from cluster.testing.search.draw import Drawn, draw_run
from cluster.testing.search.failures import played_episodes, reached_episodes
from cluster.testing.search.goals import goals_of, note_goals
from cluster.testing.search.ingredients import AT_POINTS, SETTING, SNAPSHOT
from cluster.testing.search.points import learn_points
from cluster.testing.search.recording import Recorder
from cluster.testing.search.report import clock_text
from cluster.testing.search.runs import Runs
from cluster.testing.search.space import NO_START
from cluster.testing.search.state import count
from cluster.testing.search.triage import Triage

FAILURES_MAX: Final = 20
ERRORS_MAX: Final = 3
"""A search ends after so many runs in a row that could not start."""
UNCHECKED_MAX: Final = 20
SNAPSHOTS_SENT: Final = "snapshots sent"
NO_RUN: Final = "it did not run"
_START_S_MAX: Final = 15
_WORKING: Final = ("leader", "follower")


class Campaign:
    """One search."""

    def __init__(self, runs: Runs, tell: Callable[[str], None], shrink_s: float) -> None:
        """`tell` gets lines of progress. Each new failure is shrunk for up to `shrink_s`."""
        self._runs, self._space, self._state = runs, runs.space, runs.state
        self._recorder = recorder = Recorder(runs.save, tell)
        self._tell, self._triage = recorder.tell, Triage(runs, recorder, shrink_s)
        self._errors = 0
        self._refused: set[str] = set()
        self._is_wary = False
        """Whether the last run did not start. Overload can cause that, so the next one is alone."""
        self._lone: Drawn | None = None

    def run(self) -> None:
        """Search until no run fits into the limit. Any exception leaves a state from which it can continue."""
        state, runs = self._state, self._runs
        try:
            while True:
                why = self._start_runs()
                state.running = "; ".join(x.title for x in runs.running)
                runs.save()
                if runs.running:
                    drawn, result = runs.take()
                    with self._recorder.step():
                        self._take_run(drawn, result)
                elif state.unrepeated:
                    self._triage.confirm_next()
                elif state.unshrunk:
                    self._triage.shrink_next()
                else:
                    break
            self._tell(f"[{clock_text(runs.left_s)} left] {why}")
            state.is_over = True
        finally:
            runs.close()

    def _start_runs(self) -> str:
        """Start as many as may run at once. Return why no further one begins."""
        runs = self._runs
        while runs.has_room and runs.spare_s > self._triage.reserve_s:
            if self._state.unrepeated or (self._is_wary and runs.running):
                break
            if len(self._state.failures) >= FAILURES_MAX:
                return f"the search ends after {FAILURES_MAX} failures"
            if (drawn := draw_run(self._space, self._state, runs.running)) is None:
                return "no ingredient is left"
            self._tell(f"[{clock_text(runs.left_s)} left] {drawn.title}")
            self._lone = None if runs.running else drawn
            try:
                runs.start(drawn)
            except CommandError as error:
                self._not_started(drawn, error)
        return "too little time for another run"

    def _take_run(self, drawn: Drawn, result: RunResult | CommandError) -> None:
        state = self._state
        if isinstance(result, CommandError):
            self._not_started(drawn, result)
            return
        self._errors, self._is_wary = 0, self._is_wary and drawn is not self._lone
        if result.problems:
            self._triage.take(drawn, result)
        else:
            self._passed(drawn, result)
        state.running = "; ".join(x.title for x in self._runs.running)
        self._learn(drawn, result)
        self._count_reached(result, signs := self._signs(result))
        self._count_goals(drawn, result.evidence, signs)
        learn_points(state, drawn.setup, result.evidence, result.directory)

    def _passed(self, drawn: Drawn, result: RunResult) -> None:
        state = self._state
        count(state.outcomes, Verdict.PASS)
        for note in (x for x in result.notes if x.startswith("not checked")):
            if note in state.unchecked or len(state.unchecked) < UNCHECKED_MAX:
                count(state.unchecked, note)
        self._tell(f"  run {drawn.number}: pass, {result.history.count(Status.OK):,} operations")

    def _not_started(self, drawn: Drawn, error: CommandError) -> None:
        state, why = self._state, str(error).splitlines()[0]
        self._runs.require_space()
        new = [x for x in drawn.setup.settings if x not in state.working_settings][:1]
        self._is_wary = True
        if drawn is not self._lone or not self._refused.issuperset(new):  # once may be an accident
            self._refused.update(new)
            self._tell(f"  run {drawn.number}: the nodes did not start: {why}")
            return
        if new:
            why = self._keeping_files(error)
            state.excluded[SETTING + new[0]] = f"{NO_START}: {why}"
            self._tell(f"  going on without the {SETTING}{new[0]}: {why}")
            return
        self._errors += 1
        if self._errors >= ERRORS_MAX or not state.runs:
            state.is_over = not state.runs  # its settings were blamed wrongly
            raise self._runs.keeping_files_of(error)
        self._triage.doubt(NO_RUN, why if NO_RUN in state.doubts else self._keeping_files(error))

    def _keeping_files(self, error: CommandError) -> str:
        """Keep the run that an error names. Return the error's first line, with its log."""
        first, _, more = str(self._runs.keeping_files_of(error)).partition("\n")
        log = re.search(re.escape(str(self._runs.directory)) + r"[^\s:]*", more)
        return f"{first}; see {log[0]}" if log else first

    def _learn(self, drawn: Drawn, result: RunResult) -> None:
        """Take what the next draws depend on."""
        state, evidence = self._state, result.evidence
        state.system = Path(evidence.command[0]).name if evidence.command else evidence.system
        state.has_roles |= bool(evidence.leaders)
        state.working_settings.update(drawn.setup.settings)
        state.start_s = _start_s(evidence) or state.start_s
        for kind in dict.fromkeys([*drawn.kinds, *(x.kind for x in drawn.episodes)]):
            count(state.kinds, kind)
        for episode, is_hit in played_episodes(evidence, drawn.episodes):
            count(state.effects, episode.kind, is_hit)
            if episode.point:
                count(episode.point.tries, AT_POINTS[episode.kind])
                count(episode.point.hits, AT_POINTS[episode.kind], is_hit)

    def _count_goals(self, drawn: Drawn, evidence: Evidence, signs: Mapping[str, int]) -> None:
        lacks_snapshot = signs.get(SNAPSHOTS_SENT) == 0
        reached = reached_episodes(evidence, drawn.episodes)
        episodes = [x for x in reached if not (x.aim == SNAPSHOT and lacks_snapshot)]
        tried = goals_of(drawn.setup, drawn.episodes, drawn.kinds)
        note_goals(self._space, self._state, tried, goals_of(drawn.setup, episodes))

    def _count_reached(self, result: RunResult, signs: Mapping[str, int]) -> None:
        reached, evidence = self._state.reached, result.evidence
        count(reached, "successful operations", result.history.count(Status.OK))
        count(reached, "faults", sum(bool(x.strikes) for x in evidence.faults.values()))
        if self._state.has_roles:
            count(reached, "leader changes", max(0, len(evidence.leaders) - 1))
        for name, number in signs.items():
            count(reached, name, number)
        if SNAPSHOTS_SENT in signs:
            count(reached, "runs with a snapshot sent", bool(signs[SNAPSHOTS_SENT]))

    def _signs(self, result: RunResult) -> dict[str, int]:
        """Return what the nodes have told of themselves."""
        signs, evidence = dict[str, int](), result.evidence
        if evidence.scenario.kind.runs_raft:
            signs[SNAPSHOTS_SENT] = sum(bool(x.snapshot_bytes) for x in evidence.returns)
        if self._space.counts:
            for log in result.directory.glob("logs/n[0-9]*.log"):
                text = log.read_text("utf-8", errors="replace")
                for name, pattern in self._space.counts.items():
                    count(signs, name, len(re.findall(pattern, text)))
        return signs


def _start_s(evidence: Evidence) -> float:
    """Return a little more than the shortest time from the restart of a node until it worked; 0 if it is unknown."""
    times = []
    for event in (x for x in evidence.events if x.kind == "started" and x.node):
        began_s = evidence.at(event.unix_ms)
        later = (x for x in evidence.samples if x.at_s > began_s)
        if ready := next((x for x in later if x.states.get(event.node or 0) in _WORKING), None):
            times.append(ready.at_s - began_s)
    return min(_START_S_MAX, round(min(times) + 1, 1)) if times else 0
