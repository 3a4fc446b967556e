"""Explains a failure after a full disk or an error: what failed, what the program did then, and what helps. Pure."""

from __future__ import annotations

import errno
from collections.abc import Collection, Iterator, Sequence
from enum import Enum
from typing import Any, Final

from cluster.chaos.crash.cause import in_words
from cluster.chaos.crash.context import quoted
from cluster.chaos.crash.record import Row
from cluster.chaos.crash.trials import Trial
from node.disk.accident import Step
from node.disk.records import DATA_KINDS, SYNC_KINDS

_NAMED_MAX: Final = 2
_CONTEXT: Final = 100
"""Steps before and after the fault in the timeline of a failure."""


class Remedy(Enum):
    """What a program must change. A test follows each of these."""

    GIVE_UP = "give up after a few tries, and exit with an error"
    WRITE_REST = "a write can store a part and return its count: check that, and write the rest"
    NO_RETRY = "a failed sync may drop the data, and a second one does not store it: stop, or write the data again"
    STOP = "stop at the first error, and exit with a code other than 0 (in a script: set -e)"
    NEW_FILE = "write a new file and sync it; only then rename it over the old one, or remove that"
    ONE_STEP = "the change has several steps: let one rename complete it, or repair the files at the next start"


class Blame:
    """The explanation of one failed run."""

    def __init__(self, trial: Trial, files: Collection[str]) -> None:
        """`files` are those of the setup that may be the damaged ones."""
        assert trial.began is not None
        self._trial, self._struck = trial, trial.struck
        self._first = trial.steps[trial.began].operation
        at = self._struck[0].operation.number
        later = (step for step in trial.steps[at:] if not step.error)
        # `mv` tries a rename twice.
        self._went_on = list({str(x.operation): x for x in later if _harms(x, files)}.values())
        earlier = (step for step in trial.steps[:at] if not step.error)
        self._in_place = next((step for step in earlier if _destroys(step, files)), None)
        self._is_synced_again = any(
            step.operation.kind == "sync" and step.operation.inode == self._first.inode
            for step in trial.steps[at:]
        )
        self.remedies = tuple(self._remedies())

    def _remedies(self) -> Iterator[Remedy]:
        trial = self._trial
        if trial.exit_code is None:
            yield Remedy.GIVE_UP
            return
        carries_on = trial.exit_code == 0 or (self._went_on and not self._in_place)
        if carries_on and not any(step.error for step in self._struck):
            yield Remedy.WRITE_REST
        elif carries_on:
            yield Remedy.NO_RETRY if trial.has_dropped and self._is_synced_again else Remedy.STOP
        if self._in_place:
            yield Remedy.NEW_FILE
        elif not carries_on:
            yield Remedy.ONE_STEP

    def reason(self) -> str:
        """Return the fault, and where it began."""
        target, first = self._trial.target, in_words(self._first)
        if target is not None and target.fault == "full":
            return f"the disk fills up at {first}"
        return f"I/O error at {first}" + (
            ", which drops its data" if self._trial.has_dropped else ""
        )

    def lines(self) -> Iterator[str]:
        """Yield what the program saw and did."""
        trial = self._trial
        if self._in_place:
            yield f"changed in place: {in_words(self._in_place.operation)}"
        yield f"failed: {_listed([_with_fate(step) for step in self._struck])}"
        if self._went_on:
            yield f"went on with: {_listed([in_words(step.operation) for step in self._went_on])}"
        yield f"the program {trial.ending}"
        yield from quoted(trial.output)
        yield from (f"remedy: {remedy.value}" for remedy in self.remedies)
        if trial.exit_code is None:
            yield "If it is only slow, raise --time-limit."

    def facts(self) -> dict[str, Any]:
        """Return the explanation for results.json."""
        return {
            "fault_at": in_words(self._first),
            "failed_calls": [_with_fate(step) for step in self._struck[:_CONTEXT]],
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


def _harms(step: Step, files: Collection[str]) -> bool:
    """Tell whether a step changes a file of the setup."""
    operation = step.operation
    return operation.kind not in SYNC_KINDS and (
        operation.path in files or operation.source in files
    )


def _destroys(step: Step, files: Collection[str]) -> bool:
    """Tell whether a step gives up the old content of a file, other than by replacing it whole."""
    operation = step.operation
    is_in_place = operation.kind in DATA_KINDS or operation.kind == "unlink"
    return operation.source in files or (is_in_place and operation.path in files)


def _fate(step: Step) -> str:
    return errno.errorcode[step.error] if step.error else f"only {step.room:,} bytes"


def _with_fate(step: Step) -> str:
    return f"{in_words(step.operation)} ({_fate(step)})"


def _row(step: Step) -> Row:
    if not step.is_struck:
        return Row("stored", "ran", in_words(step.operation))
    return Row("lost" if step.error else "torn", _fate(step), in_words(step.operation))


def _listed(names: Sequence[str]) -> str:
    more = [f"and {len(names) - _NAMED_MAX:,} later"] if len(names) > _NAMED_MAX else []
    return "; ".join([*names[:_NAMED_MAX], *more])
