"""Explains a failure after a full disk or an error: what failed, what the program did then, and what helps. Pure."""

from collections.abc import Collection, Iterator, Sequence
from enum import Enum
from typing import Any, Final

from cluster.external.tracer.records import DATA_KINDS, SYNC_KINDS, Operation
from cluster.external.tracer.targeted_fault import Step
from cluster.testing.chaos.evidence.crash import Row
from cluster.testing.crash.cause import fate_of, in_words, with_fate
from cluster.testing.crash.context import quoted
from cluster.testing.crash.judge import Ruling
from cluster.testing.crash.suspects import Tail
from cluster.testing.crash.trials import Trial

_NAMED_MAX: Final = 2
_CONTEXT: Final = 100
"""Steps before and after the fault in the timeline of a failure."""


class Remedy(Enum):
    """What a program must change. A test follows each of these."""

    GIVE_UP = "give up after a few tries, and exit with an error"
    WRITE_REST = "a write can store a part and return its count: check that, and write the rest"
    CUT_BACK = (
        "after a failed write, truncate the file to its last whole record before you append again"
    )
    REPAIR_TAIL = "the last record is torn: truncate the file to its last whole record, after the error or at the next start"
    NO_RETRY = "a failed sync may drop the data, and a second one does not store it: stop, or write the data again"
    STOP = "stop at the first error, and exit with a code other than 0 (in a script: set -e)"
    KEEP_OLD = "after an error, leave the old file alone: do not replace it with an incomplete one"
    NEW_FILE = "write a new file and sync it; only then rename it over the old one, or remove that"
    KEEP_NAME = "leave the old file under its name, and rename the complete new one over it; make a backup with a hard link"
    ONE_STEP = "the change has several steps: let one rename complete it, or repair the files at the next start"


class Blame:
    """The explanation of one failed run."""

    def __init__(self, trial: Trial, ruling: Ruling) -> None:
        assert trial.began is not None
        self._trial, self._struck = trial, trial.struck
        self._first = trial.steps[trial.began].operation
        self._ruling = ruling
        first, last = self._struck[0].operation.number, self._struck[-1].operation.number
        ran = [step.operation for step in trial.steps if not step.error]
        self._in_place = next((x for x in ran if x.number <= last and _destroys(x, ruling)), None)
        self._is_torn = ruling.tail in (Tail.ONLY_CAUSE, Tail.ONE_CAUSE)
        if self._is_torn or (ruling.tail and self._is_moved):  # the old content is safe
            self._in_place = None
        later = [] if self._in_place else [x for x in ran if x.number > first]
        # `mv` tries a rename twice.
        self._went_on = list({str(x): x for x in later if _harms(x, ruling.files)}.values())
        self._is_synced_again = any(
            x.number > first and x.kind == "sync" and x.inode == self._first.inode for x in ran
        )
        self.remedies = tuple(self._remedies())

    @property
    def _is_full(self) -> bool:
        return self._trial.target is not None and self._trial.target.fault == "full"

    @property
    def needs_rival(self) -> bool:
        """Whether the program had freed space before the disk filled up, so that somebody else has taken it."""
        freeing = self._in_place
        return bool(
            self._is_full and freeing and freeing.growth < 0 and freeing.number < self._first.number
        )

    @property
    def _is_moved(self) -> bool:
        return self._in_place is not None and self._in_place.source in self._ruling.files

    @property
    def _has_space_again(self) -> bool:
        return self._trial.target is not None and self._trial.target.refusals is not None

    def _appends_behind_a_part(self) -> bool:
        """Tell whether the next change of a file after a short write leaves the stored part in it."""
        short, room = self._struck[0].operation, self._struck[0].room
        later = (x.operation for x in self._trial.steps[short.number :] if not x.error)
        change = next((x for x in later if x.inode == short.inode and x.kind in DATA_KINDS), None)
        matters = change in self._went_on or self._ruling.tail
        return bool(room and matters and change and change.offset >= short.offset + room)

    def _remedies(self) -> Iterator[Remedy]:
        trial = self._trial
        if trial.exit_code is None:
            yield Remedy.GIVE_UP
            return
        carries_on = trial.exit_code == 0 or self._went_on
        if carries_on and (self._ruling.ignores_count or not any(x.error for x in self._struck)):
            yield Remedy.WRITE_REST
        elif self._has_space_again and self._appends_behind_a_part():
            yield Remedy.CUT_BACK
        elif carries_on and trial.has_dropped and self._is_synced_again:
            yield Remedy.NO_RETRY
        elif carries_on and self._ruling.tail is not Tail.ONLY_CAUSE:
            yield Remedy.KEEP_OLD if trial.exit_code else Remedy.STOP
        if self._is_torn:
            yield Remedy.REPAIR_TAIL
        elif self._in_place:
            yield Remedy.KEEP_NAME if self._is_moved else Remedy.NEW_FILE
        elif not carries_on:
            yield Remedy.ONE_STEP

    def reason(self) -> str:
        """Return the fault, and where it began."""
        first = in_words(self._first)
        if self._is_full:
            return f"the disk fills up at {first}"
        return f"I/O error at {first}" + (
            ", which drops its data" if self._trial.has_dropped else ""
        )

    def lines(self) -> Iterator[str]:
        """Yield what the program saw and did."""
        trial = self._trial
        if self._in_place:
            label = "moved away" if self._is_moved else "changed in place"
            yield f"{label}: {in_words(self._in_place)}"
        if self._in_place and self.needs_rival:
            yield f"This needs another process to take the space that #{self._in_place.number} freed."
        yield f"failed: {_listed([with_fate(step) for step in self._struck])}"
        if self._has_space_again:
            yield f"the disk has space again after #{self._struck[-1].operation.number}"
        if self._went_on:
            yield f"went on with: {_listed([in_words(one) for one in self._went_on])}"
        yield f"the program {trial.ending}"
        yield from quoted(trial.output)
        yield from (f"remedy: {remedy.value}" for remedy in self.remedies)
        if trial.exit_code is None:
            yield "If it is only slow, raise --time-limit."

    def facts(self) -> dict[str, Any]:
        """Return the explanation for results.json."""
        return {
            "fault_at": in_words(self._first),
            "failed_calls": [with_fate(step) for step in self._struck[:_CONTEXT]],
            "dropped_data": self._trial.has_dropped,
            "exit_code": self._trial.exit_code,
            "remedies": [remedy.value for remedy in self.remedies],
        }

    def timeline(self) -> list[Row]:
        """Return the steps around the fault, with their fates."""
        steps, at = self._trial.steps, self._first.number - 1
        start, rows = max(0, at - _CONTEXT), list[Row]()
        rows += [Row("skipped", "", f"… {start:,} earlier operations")] if start else []
        rows += map(_row, steps[start:at])
        rows += [Row("cut", "fault", self.reason()), *map(_row, steps[at : at + _CONTEXT])]
        if (more := len(steps) - at - _CONTEXT) > 0:
            rows.append(Row("skipped", "", f"… {more:,} more operations"))
        return [*rows, Row("printed", "end", f"the program {self._trial.ending}")]


def _harms(operation: Operation, files: Collection[str]) -> bool:
    """Tell whether a step changes a file of the setup."""
    return operation.kind not in SYNC_KINDS and (
        operation.path in files or operation.source in files
    )


def _destroys(operation: Operation, ruling: Ruling) -> bool:
    """Tell whether a step gives up the old content of a file, other than by replacing it whole."""
    is_emptied = operation.kind == "unlink" or (operation.kind == "truncate" and not operation.size)
    is_changed = operation.kind in DATA_KINDS and ruling.is_by_rule  # logs and databases may do so
    return operation.source in ruling.files or (
        operation.path in ruling.files and (is_emptied or is_changed)
    )


def _row(step: Step) -> Row:
    if not step.is_struck:
        return Row("stored", "ran", in_words(step.operation))
    return Row("lost" if step.error else "torn", fate_of(step), in_words(step.operation))


def _listed(names: Sequence[str]) -> str:
    more = [f"and {len(names) - _NAMED_MAX:,} later"] if len(names) > _NAMED_MAX else []
    return "; ".join([*names[:_NAMED_MAX], *more])
