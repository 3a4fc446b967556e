"""One test through all its runs. The pytest plugin and `raftdeck run` repeat the test itself.

while True:
    with exploration.block(...): ...        # inside the test
    if the test has failed: exploration.fail(cause)
    if not exploration.has_next(): break
    exploration.advance()
exploration.conclude()

`schedule` chooses each run from the earlier ones, `block` carries it out, and `verdict` sums all of them up.
"""

import contextlib
import shlex
from collections.abc import Callable, Collection, Iterator
from dataclasses import replace
from typing import Final

from cluster.common.arguments import check_seconds
from cluster.common.exits import UnsupportedFaultError, UsageError
from cluster.common.text.masking import masked_line
from cluster.common.text.suggestions import choices
from cluster.emulator.explored_block import BlockSettings
from cluster.emulator.local import LocalCluster
from cluster.testing.chaos.evidence.coverage import COVERAGE
from cluster.testing.chaos.judge.judges import STRUCK
from cluster.testing.chaos.play.run import Run
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.scenario.commands import parse_fault
from cluster.testing.check.finding import Finding
from cluster.testing.explore import reports, wording
from cluster.testing.explore.attempt import Attempt
from cluster.testing.explore.block import explored_block
from cluster.testing.explore.outcomes import FAULTS
from cluster.testing.explore.plan import Plan, Trial
from cluster.testing.explore.schedule import Replay, Search, Upcoming
from cluster.testing.explore.verdict import Results
from cluster.testing.service.rest import REACTION_S_MAX
from cluster.testing.service.runner import ServiceRunner
from cluster.testing.service.service import Pace
from wal.common.system.clock import monotonic

HANG_S: Final = 90.0
"""A run hangs after this time plus five times its usual one. A lost reply may keep a client waiting for 65 s."""
_METADATA_AGE_S: Final = 300.0
"""By default, Kafka's clients refresh their metadata this often. Some learn only then that a leader has moved."""
_FIRST_RUN_S_MIN: Final = 60.0
_PROGRESS_S: Final = 10.0
REAL_SERVER: Final = (
    "explore cannot run on a real server, because raftdeck sees only its connections, not single requests;"
    " explore raftdeck's own API, and name the faults for the real server (docs/how-to/explore.md)"
)


def first_run_s(time_limit_s: float) -> float:
    """Return how long a program may work in the first run. An exploration has at least ten runs."""
    return min(time_limit_s, max(_FIRST_RUN_S_MIN, time_limit_s / 10))


def schedule_for(
    fault: str, *, keeps_going: bool = False, suspect: str = "", stops_at_failure: bool = False
) -> Search | Replay:
    """Return the replay of the command `fault`; if that is empty, a search. Raises `UsageError`."""
    if fault:
        return Replay(Trial("", parse_fault(fault)), stops_at_failure)
    return Search(keeps_going=keeps_going, suspect=suspect)


class Exploration:
    """It remembers the runs, and keeps the time."""

    def __init__(self, schedule: Search | Replay, tell: Callable[[str], None], option: str) -> None:
        """`tell` shows the progress. `option` is how the user names a fault for a replay."""
        self.is_open = False
        """Whether the block is running."""
        self._open_block = contextlib.ExitStack()
        self._schedule = schedule
        self._tell = tell
        self._option = option
        self._attempts = [Attempt(schedule.trial if isinstance(schedule, Replay) else None)]
        self._settings: BlockSettings | None = None
        self._began = self._told = monotonic()
        self._usual_s = 0.0
        """How long the first run took; 0 if it has failed, perhaps by hanging."""

    @property
    def has_begun(self) -> bool:
        """Whether the test has entered its block."""
        return self._settings is not None

    @property
    def is_repeating(self) -> bool:
        """Whether the test runs again. It then gets an emptied cluster, and only a failure counts."""
        return len(self._attempts) > 1

    @property
    def has_fault(self) -> bool:
        """Whether the present run is one with a fault."""
        return self._attempts[-1].trial is not None

    @property
    def hang_s(self) -> float | None:
        """How long the present run may take; None for a first one without a fault."""
        trial = self._attempts[-1].trial
        if trial is None and not self._usual_s:
            return None
        seconds = HANG_S + (5 * self._usual_s or HANG_S)
        is_move = trial is not None and trial.command.options.get("event") == "move-leader"
        return seconds + _METADATA_AGE_S if is_move else seconds

    @property
    def is_disturbed(self) -> bool:
        """Whether the fault of the present run has disturbed its block."""
        return self._attempts[-1].is_disturbed

    @property
    def first_request_s(self) -> float | None:
        """When the block of the present run made its first request."""
        observed = self._attempts[-1].observed
        return observed.block[0].began_s if observed and observed.block else None

    @property
    def suspect(self) -> str:
        """The sentence of the first fault that has failed the test; empty if none has."""
        trials = (one.trial for one in self._attempts if one.fails_under_fault)
        return next((wording.sentence(x.command) for x in trials if x is not None), "")

    def tell(self, text: str) -> None:
        """Show a line of progress."""
        self._tell(text)

    # --- inside a run -------------------------------------------------------------------

    @contextlib.contextmanager
    def block(
        self, cluster: LocalCluster, run: Run, services: ServiceRunner, settings: BlockSettings
    ) -> Iterator[None]:
        """Record the requests of the block, and inject this run's fault. The cluster has recovered afterwards."""
        __tracebackhide__ = True
        attempt = self._attempts[-1]
        self._take(settings, cluster, run)
        attempt.directory, attempt.variable = run.directory, settings.variable
        attempt.repeat = run.evidence.repeat = self._with_fault(run.evidence.repeat, attempt.trial)
        with contextlib.ExitStack() as stack:
            self._open_block = stack
            stack.callback(setattr, self, "is_open", False)
            self.is_open = True
            # With `async with`, another thread enters and leaves the block, so it needs its own connection.
            own = stack.enter_context(LocalCluster(cluster.run_dir))
            is_given = isinstance(self._schedule, Replay)
            exploring = services.exploring(
                self._pace(), expects_service=self._attempts[0].has_service
            )
            outline = stack.enter_context(exploring)
            stack.enter_context(explored_block(own, run, attempt, outline, is_given=is_given))
            yield

    def _pace(self) -> Pace:
        """The runs without a fault watch the idle service for a while. The others go by what those have seen."""
        assert self._settings is not None
        if (trial := self._attempts[-1].trial) is None:
            return Pace(linger_s=REACTION_S_MAX, limit_s=first_run_s(self._settings.time_limit_s))
        plan = self._schedule.plan
        return Pace(
            calm_s=plan.calm_s if plan and plan.calm_s else REACTION_S_MAX / 2,
            hastens_leases="expire-lease" not in self._settings.without,
            startups_s=self._attempts[0].startups_s if trial.command.verb.word == "race" else {},
        )

    def abandon_block(self, error: BaseException) -> None:
        """End a block that the error has not passed through, as when an event loop is interrupted while its task waits."""
        self._open_block.__exit__(type(error), error, None)

    def _take(self, settings: BlockSettings, cluster: LocalCluster, run: Run) -> None:
        without = checked_faults(settings.without)
        check_seconds("time_limit_s", settings.time_limit_s)
        if cluster.spec.server:
            raise UnsupportedFaultError(REAL_SERVER)
        if run.record is None:
            raise UsageError(
                "explore needs the requests of a gateway; use raftdeck.etcd(3) or raftdeck.kafka(3)"
            )
        if self._attempts[-1].directory is not None:
            raise UsageError(
                "a test can have only one block of explore; join them, or split the test"
            )
        self._settings = replace(settings, without=without)
        if isinstance(self._schedule, Search):
            self._schedule.without = without
            self._schedule.keeps_going |= settings.keep_going

    def _with_fault(self, repeat: str, trial: Trial | None) -> str:
        """The option comes before a command of `raftdeck run`."""
        if trial is None:
            return repeat
        words = shlex.split(repeat)
        place = words.index("--") if "--" in words else len(words)
        words[place:place] = self._option, str(trial.command)
        return shlex.join(words)

    def problems_of(self, result: RunResult) -> list[Finding]:
        """Return the problems of a run. The exploration itself checks whether its fault has struck."""
        is_explored = (self.is_repeating or self.has_fault) and result.evidence.exploration
        return [x for x in result.problems if not (is_explored and x.judge in (STRUCK, COVERAGE))]

    def doubt(self, reason: str) -> None:
        """Note that the verdict of the present run is unknown."""
        self._attempts[-1].doubts.append(reason)

    def give_up(self) -> None:
        """Let no further run follow. The present one must get a `doubt` that says why."""
        self._attempts[-1].is_hopeless = True

    def fail(self, cause: str) -> None:
        """Note that the present run has failed. Only its first cause counts."""
        attempt = self._attempts[-1]
        if attempt.failure is None:
            attempt.failure = wording.without_ids(cause)

    # --- between the runs ---------------------------------------------------------------

    def has_next(self) -> bool:
        """Tell whether another run follows the present one."""
        if not self.is_repeating and self._attempts[0].failure is None:
            self._usual_s = self._usual_s or monotonic() - self._began
        return bool(self._upcoming())

    def _upcoming(self) -> Upcoming:
        assert self._settings is not None
        elapsed_s = monotonic() - self._began
        upcoming = self._schedule.upcoming(self._attempts, elapsed_s)
        # The runs without a fault are few, and no verdict can do without them.
        is_late = elapsed_s >= self._settings.time_limit_s and any(upcoming)
        return [] if is_late else upcoming

    def advance(self) -> None:
        """Begin the next run, after the clusters of the present one have ended."""
        upcoming = self._schedule.upcoming(self._attempts, 0.0)
        present = self._attempts[-1]
        if not self.is_repeating:
            reports.mark_unfinished(self.results())
        elif present.failure is None:
            reports.discard([present])
            if present.trial is not None and present.observed is not None:
                present.observed = replace(present.observed, earlier=(), block=())  # to save memory
        if present.fails_under_fault and isinstance(self._schedule, Search):
            self._tell(f"{wording.failure(present)}; the exploration goes on")
        self._show_progress(upcoming)
        self._attempts.append(Attempt(upcoming[0]))

    def _show_progress(self, upcoming: Upcoming) -> None:
        plan = self._schedule.plan
        if plan is None or upcoming[0] is None:
            return
        total, is_first = len(plan.trials), not any(one.trial for one in self._attempts)
        if not is_first and monotonic() < self._told + _PROGRESS_S:
            return
        self._told = monotonic()
        if is_first:
            self._tell(f"{total} faults to try")
        elif isinstance(self._schedule, Replay):
            self._tell(f"the fault was tried in {wording.runs(len(self._attempts))}")
        else:
            self._tell(f"{total - len(upcoming)} of {total} faults tried")

    # --- the end ------------------------------------------------------------------------

    def tell_interruption(self) -> None:
        """Say which fault was running, because people interrupt a run that hangs."""
        present = self._attempts[-1]
        text = "interrupted, so the exploration has no verdict"
        if present.trial is not None:
            text += f"\n  the fault of this run: {wording.sentence(present.trial.command)}"
        if present.trial is not None and present.repeat:
            text += f"\n  repeat: {masked_line(present.repeat)}"
        self._tell(text)

    def results(self) -> Results:
        """Return the runs so far, with their verdict."""
        assert self._settings is not None
        return Results(
            self._attempts,
            self._schedule.plan or Plan(),
            list(self._settings.without),
            self._settings.time_limit_s,
            is_replay=isinstance(self._schedule, Replay),
            is_cut_short=bool(self._schedule.upcoming(self._attempts, 0.0)),
        )

    def conclude(self) -> RunResult | None:
        """Write the verdict into the report of the failed run, or else of the first. All clusters must have ended."""
        return reports.write_reports(self.results())


def checked_faults(without: Collection[str]) -> list[str]:
    """Return the names of faults. Raises `UsageError`."""
    names = [without] if isinstance(without, str) else list(without)
    if wrong := [str(x) for x in names if x not in FAULTS]:
        raise UsageError(f"without: there is no fault {wrong[0]!r}{choices(wrong[0], FAULTS)}")
    return names
