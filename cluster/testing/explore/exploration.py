"""The runs of one exploration, and its verdict. The pytest plugin and `raftdeck run` repeat the test itself.

while True:
    with exploration.block(...): ...        # inside the test
    if the test has failed: exploration.fail(); break
    if not exploration.has_next(): break
    exploration.advance()
exploration.conclude()
"""

from __future__ import annotations

import contextlib
import shlex
import shutil
import time
from collections import deque
from collections.abc import Callable, Collection, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from cluster.common.arguments import check_seconds
from cluster.common.exits import CommandError, UnsupportedFaultError, UsageError
from cluster.common.files.requests import Request
from cluster.common.text.suggestions import choices
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.frames import ClusterFrame
from cluster.testing.chaos.evidence.coverage import COVERAGE
from cluster.testing.chaos.evidence.exploration import EXPLORE, ExplorationRecord
from cluster.testing.chaos.evidence.record import Evidence, read_evidence
from cluster.testing.chaos.judge.judges import STRUCK
from cluster.testing.chaos.play.inspector import RECOVERY_S
from cluster.testing.chaos.play.run import Run
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.scenario.commands import Fault, parse_fault
from cluster.testing.chaos.scenario.stored_commands import printed_fault
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.explore import wording
from cluster.testing.explore.plan import FAULTS, OPENINGS, POLLS, Observed, Trial, trials_for
from wal.common.system.clock import monotonic

HANG_S: Final = 90.0
"""A run hangs after this time plus five times its usual one. A lock may wait for a lease of 60 s."""
_READING_S: Final = 0.5
_PROGRESS_S: Final = 10.0
_LINES_MAX: Final = 10
REAL_SERVER: Final = (
    "explore cannot run on a real server, because raftdeck sees only its connections, not single requests;"
    " explore raftdeck's own API, and name the faults for the real server (docs/how-to/explore.md)"
)


class Exploration:
    """One test, through all its runs."""

    def __init__(self, tell: Callable[[str], None], option: str, only: str = "") -> None:
        """With `only`, there is one run, with that command of a fault. `option` is how the user gives it."""
        self.has_begun = self.is_over = self.is_open = False
        """Whether the test has entered its block, the verdict is known, and the block is running."""
        self._tell, self._option, self._only = tell, option, only
        self._trial = Trial("", parse_fault(only), True) if only else None
        self._observed: list[Observed] = []
        self._todo: deque[Trial] = deque()
        self._retried: list[Trial] = []
        self._record = ExplorationRecord((0, 0))
        self._missing: list[str] = []
        self._notes: list[str] = []
        self._finding: Finding | None = None
        self._began = self._told = self._run_began = monotonic()
        self._limit_s = self._usual_s = self._armed_s = 0.0
        self._first: tuple[Path, tuple[float, float]] | None = None
        """The directory of the first run, and its block."""
        self._directory: Path | None = None
        self._block_s = 0.0, 0.0
        self._struck: list[FaultTruth] = []
        self.requests: list[Request] = []
        self._fault = -1
        self._opened: set[str] = set()
        """Of the present run: the requests of its block, the number of its fault, and the `OPENINGS` before it."""
        self._repeat = self._variable = ""
        self._is_cut = self._has_block = self._is_repeating = False

    @property
    def is_repeating(self) -> bool:
        """Whether the test runs again. It then gets an emptied cluster, and only a failure counts."""
        return self._is_repeating

    @property
    def has_fault(self) -> bool:
        """Whether the present run is one with a fault."""
        return self._trial is not None

    @property
    def hang_s(self) -> float | None:
        """How long the present run may take; None for the first one."""
        return HANG_S + 5 * self._usual_s if self._usual_s else None

    # --- inside a run -------------------------------------------------------------------

    @contextlib.contextmanager
    def block(
        self, cluster: LocalCluster, run: Run, without: Collection[str], limit_s: float,
        variable: str = "",
    ) -> Iterator[None]:  # fmt: skip
        """Record the requests of the block, and inject this run's fault. The cluster has recovered afterwards.

        `variable` is the cluster's name in a test of Python.
        """
        __tracebackhide__ = True
        self._variable = variable
        self._begin(cluster, run, without, limit_s)
        record, evidence, trial = run.record, run.evidence, self._trial
        assert record is not None
        record.extend()
        is_early = trial is not None and "requests" in trial.command.options
        began_s = run.now()
        number = _inject(cluster, trial.command) if trial and is_early else 0
        self._armed_s, self.is_open = run.now(), True
        try:
            yield
            if trial and not is_early:
                # What it aims at may be gone, such as a topic.
                with contextlib.suppress(*[] if self._only else [CommandError]):
                    number = _inject(cluster, trial.command)
        finally:
            # With acks=0, a producer may be done before the gateway has read its request.
            time.sleep(_READING_S * (cluster.spec.kafka and trial is None))
            with contextlib.suppress(CommandError):  # it has not come
                _await_strike(cluster, number)
            self._block_s, self.is_open = (began_s, run.now()), False
            with contextlib.suppress(CommandError):  # the cluster is gone
                self._struck = _settle(cluster, number) if number else []
            self._take(record.read(), record.cuts, number)
            evidence.exploration = ExplorationRecord(self._block_s)
            if self._first is None and run.directory is not None:
                self._first = run.directory, self._block_s

    def _take(self, requests: list[Request], cuts: list[float], fault: int) -> None:
        began_s, ended_s = self._block_s
        self.requests = [x for x in requests if began_s <= x.began_s <= ended_s]
        self._fault = fault or -1
        self._opened = {x.method for x in requests if x.began_s < self._armed_s} & {*OPENINGS}
        if self._trial is None:
            self._is_cut |= any(began_s < at_s < ended_s for at_s in cuts)
            if any(at_s <= began_s for at_s in cuts):
                self._observed.append(Observed.after_a_gap(self.requests))
            else:
                earlier = [x for x in requests if x.began_s < began_s]
                self._observed.append(Observed(earlier, self.requests))

    def _begin(
        self, cluster: LocalCluster, run: Run, without: Collection[str], limit_s: float
    ) -> None:
        names = checked_faults(without)
        check_seconds("time_limit_s", limit_s)
        if cluster.spec.server:
            raise UnsupportedFaultError(REAL_SERVER)
        if run.record is None:
            raise UsageError(
                "explore needs the requests of a gateway; use raftdeck.etcd(3) or raftdeck.kafka(3)"
            )
        if self._has_block:
            raise UsageError(
                "a test can have only one block of explore; join them, or split the test"
            )
        self._record.without, self._limit_s = names, limit_s
        self._has_block, self._directory = True, run.directory
        self.has_begun = True
        self._repeat = run.evidence.repeat = self._repeating(run.evidence)

    def _repeating(self, evidence: Evidence) -> str:
        """The option comes before a command of `raftdeck run`."""
        words = shlex.split(evidence.repeat)
        if self._trial is None:
            return evidence.repeat
        place = words.index("--") if "--" in words else len(words)
        words[place:place] = self._option, str(self._trial.command)
        return shlex.join(words)

    # --- between the runs ---------------------------------------------------------------

    def has_next(self) -> bool:
        """Note that the present run has passed, and tell whether another one follows. Call it once for each run."""
        now = monotonic()
        self._usual_s = self._usual_s or now - self._run_began
        if self._trial is not None:
            self._count(self._trial)
        elif not self._has_block:
            self._missing.append("the test did not reach the block when it was repeated")
            return False
        elif len(self._observed) < 2:
            return True
        else:
            trials, self._notes = trials_for(*self._observed)
            self._todo += (x for x in trials if x.name not in self._record.without)
        done, left = len(self._record.tried) + len(self._record.untried), len(self._todo)
        if left and (self._trial is None or now > self._told + _PROGRESS_S):
            self._told = now
            self._tell(f"{done} of {done + left} faults tried" if done else f"{left} faults to try")
        return bool(self._todo) and now < self._began + self._limit_s

    def problems_of(self, result: RunResult) -> list[Finding]:
        """Return the problems of a run. After the first one, the exploration itself judges whether the fault has struck."""
        is_explored = (self._is_repeating or self._only) and result.evidence.exploration
        return [x for x in result.problems if not (is_explored and x.judge in (STRUCK, COVERAGE))]

    def advance(self) -> None:
        """Choose the fault of the next run, after the clusters of the present one have ended."""
        if self._first is not None and not self._is_repeating:
            reason = "the exploration did not end"  # until `conclude`, its report must not say pass
            self._amend(*self._first, Finding(EXPLORE, Verdict.UNKNOWN, reason, topic=Topic.TEST))
        self._discard()
        self._is_repeating = True
        self._trial = self._todo.popleft() if self._todo else None
        self._has_block, self._struck, self._run_began = False, [], monotonic()

    def _discard(self) -> None:
        """Remove the report of a repetition that has passed."""
        if self._directory and self._first and self._directory != self._first[0]:
            shutil.rmtree(self._directory, ignore_errors=True)
        self._directory = None

    def _count(self, trial: Trial) -> None:
        text = wording.sentence(trial.command)
        if self._has_struck:
            self._record.tried.append(text)
        elif "requests" not in trial.command.options or (self._struck and self._struck[0].strikes):
            self._record.untried.append(f"{text}: it found nothing to hit")
        elif trial.is_needed and trial not in self._retried and not self._only:
            self._retried.append(trial)
            self._todo.appendleft(trial)
        elif trial.command.options["requests"] in self._opened and not self._only:
            self._leave_out(trial._replace(is_needed=False), "that request came before the block")
        else:
            if trial.command.options.get("requests") in POLLS and not self._only:
                trial = trial._replace(is_needed=False)
            self._leave_out(trial, "that request did not come, or did not succeed")

    @property
    def _has_struck(self) -> bool:
        return bool(self._struck) and all(one.strikes for one in self._struck)

    def _leave_out(self, trial: Trial, why: str) -> None:
        self._record.untried.append(text := f"{wording.sentence(trial.command)}: {why}")
        self._missing += [f"not tried: {text}"] * trial.is_needed

    # --- the end ------------------------------------------------------------------------

    def doubt(self, reason: str) -> None:
        """Note that the verdict of the present run is unknown."""
        self._missing.append(reason)

    def fail(self) -> str:
        """Note that the present run has failed, and return the explanation; nothing for a second failure."""
        if self._finding is not None and self._finding.verdict is Verdict.FAIL:
            return ""
        self.is_over = True
        if self._trial is None or not self._has_struck:
            when = (
                "without a fault of explore"
                if self._trial is None
                else "although its fault did not strike"
            )
            if self.is_repeating:
                when = f"when it is repeated on an emptied cluster, {when}; does it keep state between runs?"
            self._finding = Finding(EXPLORE, Verdict.FAIL, f"fails {when}", topic=Topic.TEST)
            return self._finding.reason
        command = self._trial.command
        if (text := wording.sentence(command)) not in self._record.tried[-1:]:
            self._record.tried.append(text)
        self._record.untried += (
            f"{wording.sentence(x.command)}: another fault failed first" for x in self._todo
        )
        struck = wording.as_it_struck(command, self.requests, self._fault)
        self._record.failure = f"fails if {wording.sentence(struck)}"
        where = "before" if "requests" in command.options else "after"
        line = f"without --explore, {where} the command: raftdeck {command}"
        if self._variable:
            line = f"without explore(), {where} the block: {wording.python_line(command, self._variable)}"
        lines = [*wording.around(self.requests, self._fault), f"to inject it {line}"]
        self._finding = Finding(
            EXPLORE, Verdict.FAIL, self._record.failure, lines, topic=Topic.TEST
        )
        return "\n  ".join([self._record.failure, *lines, f"repeat: {self._repeat}"])

    def finish(self) -> Finding:
        """Note that no run has failed, and return the finding: pass or unknown."""
        self.is_over = True
        if needed := sum(trial.is_needed for trial in self._todo):
            limit = f"the time limit of {self._limit_s:g} s"
            self._missing.append(
                f"{limit} ended before {needed} needed faults were tried; raise it"
            )
        while self._todo:
            self._leave_out(self._todo.popleft()._replace(is_needed=False), "the time was over")
        if self._is_cut:
            self._missing.append(
                "the block made more requests than can be recorded; make it shorter"
            )
        if not self._record.tried and not self._missing:
            has_requests = self._only or any(x.block for x in self._observed)
            self._missing.append(
                "no fault fits the requests of the block"
                if has_requests
                else "the block made no request to a gateway; put the program's calls inside it"
            )
        verdict, (reason, *lines) = Verdict.UNKNOWN, self._missing or [""]
        if not reason:
            verdict, reason = Verdict.PASS, f"no run failed; {self._record.headline()}"
        if more := len(lines[_LINES_MAX:]):
            lines[_LINES_MAX:] = [f"and {more} more"]
        self._finding = Finding(
            EXPLORE, verdict, reason, lines, notes=self._notes, topic=Topic.TEST
        )
        return self._finding

    def conclude(self) -> RunResult | None:
        """Add the finding to the report of the failed run, or else of the first. Their clusters must have ended."""
        finding, self._finding = self._finding, None
        if finding is None or self._first is None:
            return None
        if finding.verdict is not Verdict.FAIL or self._directory in (None, self._first[0]):
            self._discard()
            return self._amend(*self._first, finding)
        assert self._directory is not None
        shutil.rmtree(self._first[0], ignore_errors=True)
        return self._amend(self._directory, self._block_s, finding)

    def _amend(
        self, directory: Path, block_s: tuple[float, float], finding: Finding
    ) -> RunResult | None:
        if not directory.exists():  # pytest may be told to remove `tmp_path`
            return None
        evidence = read_evidence(directory)
        evidence.exploration = replace(self._record, block_s=block_s)
        evidence.found = [finding, *(x for x in evidence.found if x.judge != EXPLORE)]
        evidence.save(directory)
        return conclude(directory)


def checked_faults(without: Collection[str]) -> list[str]:
    """Return the names of faults. Raises `UsageError`."""
    names = [without] if isinstance(without, str) else list(without)
    if wrong := [str(x) for x in names if x not in FAULTS]:
        raise UsageError(f"without: there is no fault {wrong[0]!r}{choices(wrong[0], FAULTS)}")
    return names


def _inject(cluster: LocalCluster, command: Fault) -> int:
    return cluster.act(command.verb.name, command.selector, seed=None, **command.options).fault


def _await_strike(cluster: LocalCluster, number: int) -> None:
    """Give a fault a moment for a request that is still on its way."""
    if number and cluster.spec.kafka:
        cluster.wait_for(
            lambda x: all(y.number != number or y.strikes for y in x.faults), _READING_S
        )


def _settle(cluster: LocalCluster, number: int) -> list[FaultTruth]:
    """End a fault of requests, and let its event run its course. Return both; none if the event could not begin."""
    own = next(one for one in cluster.faults() if one.number == number)
    if own.action.startswith("client-") and own.ended_unix_ms is None:
        with contextlib.suppress(CommandError):  # it has just ended
            cluster.end_fault(number)
    own, *later = (one for one in cluster.faults() if one.number >= number)
    last = own
    if own.action == "client-before" and own.strikes and "compacted at" not in own.proof:
        event = str(printed_fault(own.text).options["event"])
        if not (events := [one for one in later if one.action.endswith(event)]):
            return []
        last = events[0]

    def is_over(frame: ClusterFrame) -> bool:
        return all(one.number != last.number for one in frame.faults)

    with contextlib.suppress(CommandError):  # the run's own checks report that
        if last.ended_unix_ms is None and "--for" in last.text:
            cluster.wait_for(is_over, RECOVERY_S)
        if not last.action.startswith("client-"):
            cluster.wait_ready(RECOVERY_S)
    return [one for one in cluster.faults() if one.number in (number, last.number)]
