"""Turns the runs of an exploration into its verdict, and into the lists of its report. Pure."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from cluster.common.text.masking import masked_line
from cluster.testing.chaos.evidence.exploration import EXPLORE, ExplorationRecord
from cluster.testing.chaos.evidence.record import REPORT
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.explore import wording
from cluster.testing.explore.attempt import IN_VAIN, Attempt, Effect
from cluster.testing.explore.outcomes import SILENCE_MS
from cluster.testing.explore.plan import Plan, Trial
from cluster.testing.explore.schedule import attempts_by_trial, is_settled

_LINES_MAX: Final = 10
_FAULTS_PER_CAUSE_MAX: Final = 3


@dataclass(frozen=True, slots=True)
class Results:
    """All runs, and what they were meant to be."""

    attempts: Sequence[Attempt]
    plan: Plan
    without: Sequence[str]
    limit_s: float
    is_replay: bool
    is_cut_short: bool = False
    """Whether runs were still due when the time ended."""

    def failures(self) -> list[Attempt]:
        """Return the first run that has failed for each cause."""
        failed = [one for one in self.attempts if one.failure is not None]
        causes = self._causes()
        if self.is_replay or not causes:
            return sorted(failed, key=lambda one: not one.fails_under_fault)[:1]
        return [same[0] for same in causes.values()]

    def finding(self) -> Finding:
        """Return the verdict."""
        if failures := self.failures():
            return self.finding_on(failures[0])
        gaps, notes = list(self._gaps()), self.plan.notes
        if not gaps:
            reason = f"no run failed; {self.record().headline()}"
            return Finding(EXPLORE, Verdict.PASS, reason, notes=notes, topic=Topic.TEST)
        reason, *lines = gaps
        if more := len(lines[_LINES_MAX:]):
            lines[_LINES_MAX:] = [f"and {more} more"]
        return Finding(EXPLORE, Verdict.UNKNOWN, reason, lines, notes=notes, topic=Topic.TEST)

    def finding_on(self, failed: Attempt) -> Finding:
        """Return the explanation of a failure."""
        if failed.fails_under_fault:
            reason, lines = wording.failure(failed), wording.explanation(failed)
        else:
            reason, lines = self._without_fault(failed), []
        if self.is_replay:
            count = sum(one.failure is not None for one in self.attempts)
            lines.append(f"it failed in {count} of {wording.runs(len(self.attempts))}")
        elif sum(map(len, self._causes().values())) > 1:
            lines += self._summary_of_causes()
        if failed.fails_under_fault and not self.is_replay:
            others = (one for one in self.attempts if one.fails_by_itself)
            if other := next(others, None):
                lines.append(
                    f"the exploration ended early: the test also {self._without_fault(other)}"
                )
        return Finding(EXPLORE, Verdict.FAIL, reason, lines, topic=Topic.TEST)

    def record(self, failed: Attempt | None = None) -> ExplorationRecord:
        """Return the lists for the report of a failed run, or of the first one."""
        observed = (failed or self.attempts[0]).observed
        record = ExplorationRecord(observed.block_s if observed else (0.0, 0.0))
        record.without, record.folded = list(self.without), dict(self.plan.folded)
        done = attempts_by_trial(self.attempts)
        for trial in self.plan.trials:
            text, own = self._sentence(trial), done.get(trial, [])
            if any(one.fails_under_fault for one in own):
                record.tried.append(f"{text}: the test fails")
            elif any(one.effect is Effect.STRUCK for one in own):
                record.tried.append(text)
            else:
                record.untried.append(f"{text}: {self._why_untried(trial, own)}")
        if failed is not None and failed.fails_under_fault:
            record.failure = wording.failure(failed)
        if not self.is_replay:
            causes = self._causes().items()
            record.causes = {cause: [*map(wording.failure, same)] for cause, same in causes}
        record.remarks = list(self._remarks())
        return record

    def _sentence(self, trial: Trial) -> str:
        return wording.sentence(trial.command, is_service=self.attempts[0].has_service)

    def _causes(self) -> dict[str, list[Attempt]]:
        found: defaultdict[str, list[Attempt]] = defaultdict(list)
        for one in self.attempts:
            if one.fails_under_fault:
                found[str(one.failure)].append(one)
        return found

    def _summary_of_causes(self) -> Iterator[str]:
        causes = self._causes()
        yield f"{sum(map(len, causes.values()))} faults fail the test, by cause:"
        for number, (cause, same) in enumerate(causes.items(), 1):
            yield f"{number}. {cause}"
            yield from (f"   {wording.failure(one)}" for one in same[:_FAULTS_PER_CAUSE_MAX])
            if more := len(same[_FAULTS_PER_CAUSE_MAX:]):
                yield f"   and under {more} more"
            yield f"   repeat: {masked_line(same[0].repeat)}"
            if same[0].directory is not None:
                yield f"   report: {same[0].directory / REPORT}"

    def _without_fault(self, failed: Attempt) -> str:
        place = next(x for x, one in enumerate(self.attempts) if one is failed)
        if self.is_replay:
            return "fails although its fault did not take effect"
        if not place:
            return "fails without a fault of explore"
        if all(one.failure is not None for one in self.attempts[1:]):
            return (
                "fails whenever it is repeated on an emptied cluster, without a fault of explore;"
                " does it keep state between runs?"
            )
        calm = [one for one in self.attempts if one.effect is not Effect.STRUCK]
        count = sum(one.failure is not None for one in calm)
        how_often = f"fails in {count} of {wording.runs(len(calm))} without a fault of explore"
        if all(one.failure is not None for one in self.attempts[place:]):
            return f"{how_often}, and in all since the first of them"
        return f"{how_often}, so it depends on timing, as a race does"

    def _why_untried(self, trial: Trial, attempts: Sequence[Attempt]) -> str:
        if is_settled(trial, attempts):
            return str(attempts[-1].effect.value)
        return "the time was over" if self.is_cut_short else "another run failed first"

    def _remarks(self) -> Iterator[str]:
        if self.is_replay:
            struck = sum(one.effect is Effect.STRUCK for one in self.attempts)
            yield f"the fault took effect in {wording.runs(struck)}"
        if not self.attempts[0].has_service and self.plan.trials and not self.failures():
            yield "the program itself was never crashed"
        if count := sum(one.outlasts_silence for one in self.attempts):
            seconds = SILENCE_MS // 1000
            yield f"in {wording.runs(count)}, the client still waited for a lost reply after {seconds} s"

    def _gaps(self) -> Iterator[str]:
        """Yield why the exploration has not earned a pass."""
        attempts, done = self.attempts, attempts_by_trial(self.attempts)
        yield from (doubt for one in attempts for doubt in one.doubts)
        if any(one.is_hopeless for one in attempts):
            return
        if any(one.observed is None for one in attempts):
            yield "the test did not reach the block when it was repeated"
            return
        if any(one.is_cut for one in attempts if one.trial is None or one.has_service):
            yield "the block made more requests than can be recorded; make it shorter"
        left = [x for x in self.plan.trials if not is_settled(x, done.get(x, ()))]
        if left:
            yield f"the time limit of {self.limit_s:g} s ended before {len(left):,} faults were tried; raise it"
        for trial, own in done.items():
            if self._lacks(trial, own):
                yield f"not tried: {self._sentence(trial)}: {own[-1].effect.value}"
        if any(one.effect is Effect.NO_RACE for one in attempts) and not self.is_replay:
            races = (one for one in attempts if one.trial and one.trial.name == "race")
            if all(one.effect is not Effect.STRUCK for one in races):
                yield "the copies never raced; if they cannot, leave out the fault race"
                return
        if not left and all(one.effect is not Effect.STRUCK for one in attempts):
            has_requests = any(one.observed and one.observed.block for one in attempts)
            if has_requests or self.is_replay:
                yield "no fault fits the requests of the block"
            elif attempts[0].has_service:
                yield "no process of the service made a request to a gateway; a container does not count"
            else:
                yield "the block made no request to a gateway; put the program's calls inside it"

    def _lacks(self, trial: Trial, attempts: Sequence[Attempt]) -> bool:
        effects = {one.effect for one in attempts}
        if self.is_replay:
            return Effect.STRUCK not in effects
        if not (effects <= IN_VAIN and is_settled(trial, attempts)):
            return False
        return trial.is_needed or Effect.NOT_INJECTED in effects
