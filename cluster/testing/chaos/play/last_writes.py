"""After the last fault, the workload goes on until it has shown what a pass needs (`coverage`), within bounds."""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from cluster.testing.chaos.evidence.attempts import Attempt
from cluster.testing.chaos.evidence.coverage import RAISE_SETTLE, TRIES_MIN, idle_kinds
from cluster.testing.chaos.evidence.record import Scope
from cluster.testing.chaos.play.scheduler import Scheduler
from cluster.testing.chaos.workloads.base import POLL_S, Client, Exchange, Pause, Workload
from cluster.testing.check.finding import Finding, Topic, Verdict

WRITES_RESUME: Final = "writes resume"
RESUME_S: Final = 30.0
"""Nodes that run again get at least this long to accept a write."""
RESUME_ADVICE: Final = (
    f"The nodes' logs may say why. If they need longer to recover, {RAISE_SETTLE}."
    " A client of your own must connect again after an error."
)
PROGRESS_S: Final = 10.0
"""The wait for other evidence ends if none has come for this long."""
_PAUSE_S_MAX: Final = 0.4
_TRIES_MIN: Final = 3
_ERRORS_SHOWN: Final = 2
_USUAL_SHARE: Final = 0.05
"""A rarer kind of write, such as the creation of a table, need not be sent again, unless it is a user's."""


def refusal(details: str, at_s: float) -> Finding:
    """Return the failure of nodes that accept no write any more."""
    return Finding(
        WRITES_RESUME,
        Verdict.FAIL,
        f"all faults had ended and all nodes ran, but no write was acknowledged: {details}",
        topic=Topic.RECOVERY,
        advice=RESUME_ADVICE,
    ).with_facts(at_s=round(at_s, 3))


def _calm_refusals(writes: Sequence[Attempt], faults: Sequence[tuple[float, float]]) -> set[str]:
    """Return the errors with which the node that took the last write refused all others, before a fault came."""
    if (last := next((one for one in reversed(writes) if one.is_ok), None)) is None:
        return set()
    fault_s = min((begin_s for begin_s, end_s in faults if end_s > last.began_s), default=0)
    calm = [
        one
        for one in writes
        if one.node == last.node and last.began_s < one.began_s and one.ended_s < fault_s
    ]
    is_steady = len(calm) >= _TRIES_MIN and all(one.refusal and one.is_sent for one in calm)
    return set(map(_wording, calm)) if is_steady else set()


def _wording(attempt: Attempt) -> str:
    return re.sub(r"\d+", "", attempt.refusal)


class LastWrites:
    """One phase of a run. `attempts` grows while it goes on."""

    def __init__(
        self,
        scheduler: Scheduler,
        workload: Workload,
        attempts: Sequence[Attempt],
        now: Callable[[], float],
        faults: Sequence[tuple[float, float]],
    ) -> None:
        """`faults` has the time at which each began and ended."""
        self._scope = scope = Scope(kinds=list(workload.kinds), reads=list(workload.reads))
        self._workload, self._attempts, self._now = workload, attempts, now
        self._began_s = self._progress_s = now()
        self._taken = len(attempts)
        self._idle = set(idle_kinds(scope, attempts))
        acked = Counter(one.kind for one in attempts if one.is_ok and scope.is_write(one))
        self._writes, self._had_writes = acked.total(), bool(acked)
        self._must_resume = bool(faults) and not workload.writes_finally
        self._has_resumed = False
        tried = Counter(one.kind for one in attempts if scope.is_write(one))
        least = 0 if workload.is_own else _USUAL_SHARE * tried.total()
        usual = {kind for kind in acked if tried[kind] >= least}
        self._again = usual if self._must_resume else set()
        """The kinds of write that have not succeeded in this phase."""
        self._tries = Counter[str]()
        """By kind, the writes of this phase."""
        self._has_answer = False
        writes = [one for one in attempts if scope.is_write(one)]
        self._calm_refusals, self._is_full = _calm_refusals(writes, faults), False
        self._open: list[Attempt] = []
        self._scheduler, traffic = scheduler, scheduler.traffic
        workload.spare_written()
        self._patience_s = max(RESUME_S, 3 * traffic.settle_s, 3 * (traffic.timeout_s or 0))

    @property
    def is_needed(self) -> bool:
        """Whether anything is missing that may still come."""
        self._take()
        workload, now_s = self._workload, self._now()
        if workload.has_crashed or self._scheduler.has_given_up:
            return False
        if self.excuse:
            return now_s < self._began_s + PROGRESS_S
        if self._is_stalled:
            return now_s < self._began_s + self._patience_s
        is_missing = (
            self._idle - workload.unsupported or self._again or self._writes < workload.writes_min
        )
        return bool(is_missing) and now_s < self._progress_s + PROGRESS_S

    @property
    def excuse(self) -> str:
        """Why it is no fault's doing that no write has succeeded in this phase; empty if it may be."""
        if not (self._is_stalled and self._workload.is_own and self._has_answer):
            return ""
        if not self._tries:
            return "the workload sent no further write"
        return "the nodes had begun to refuse all writes without a fault" if self._is_full else ""

    @property
    def _is_stalled(self) -> bool:
        return self._must_resume and self._had_writes and not self._has_resumed

    def work(self, client: Client) -> Exchange:
        """Perform operations while they are needed. The pauses grow, since most of a long wait is in vain."""
        while client in self._workload.last_writers and self.is_needed:
            yield from self._scheduler.set_up(client)
            yield from self._workload.operate(client)
            if self.is_needed:
                yield Pause(min(_PAUSE_S_MAX, max(POLL_S, (self._now() - self._progress_s) / 20)))

    def judge(self) -> Iterator[Finding]:
        """Fail nodes that took writes before the faults, and refuse them now. An unasked node may be the leader."""
        self._take()
        workload, tries = self._workload, self._tries.total()
        is_fair = {one.node for one in workload.last_writers}.issuperset(workload.options.nodes)
        has_ended = workload.has_crashed or self._scheduler.has_given_up
        if self._is_stalled and tries >= _TRIES_MIN and is_fair and not (has_ended or self.excuse):
            waited = f"{tries:,} were tried in {self._now() - self._began_s:.0f} s"
            finding = refusal(waited, self._began_s).changed(lines=self._usual_errors())
            if workload.is_own:
                full = "A store that is only full must say so with a value, not an error."
                finding = finding.changed(advice=f"{finding.advice} {full}")
            yield finding

    def _usual_errors(self) -> list[str]:
        late = (x for x in self._attempts if x.began_s >= self._began_s and x.refusal)
        errors = Counter((x.kind, x.refusal) for x in late).most_common(_ERRORS_SHOWN)
        return [f"`{kind}` failed {times:,} times with: {text}" for (kind, text), times in errors]

    def doubt(self) -> str:
        """Return which kind of write has not resumed although another has; empty if none. See `coverage`."""
        refused = (kind for kind in sorted(self._again) if self._tries[kind] >= TRIES_MIN)
        kind = next(refused, "") if self._has_resumed else ""
        return (
            kind and f"after the last fault, no `{kind}` succeeded in {self._tries[kind]:,} tries"
        )

    def _take(self) -> None:
        """Count the attempts that have succeeded since the last call."""
        begun, self._taken = self._attempts[self._taken :], len(self._attempts)
        self._open += begun
        for one in filter(self._scope.is_write, begun):
            self._tries[one.kind] += 1
            if one.kind in self._again and self._tries[one.kind] <= TRIES_MIN:
                self._progress_s = self._now()  # fewer failures of a rare write would prove nothing
        self._is_full |= any(_wording(one) in self._calm_refusals for one in self._open)
        for one in (x for x in self._open if x.is_ok):
            is_write = self._scope.is_write(one)
            is_wanted = is_write and (self._is_stalled or self._writes < self._workload.writes_min)
            if is_wanted or one.kind in self._idle | self._again:
                self._progress_s = self._now()
            self._idle.discard(one.kind)
            self._has_answer = True
            if is_write:
                self._again.discard(one.kind)
                self._writes, self._has_resumed = self._writes + 1, True
        self._open = [one for one in self._open if one.ended_s > self._now()]
