"""Explains a failure: what reached the disk, what did not, and which sync is missing. Pure."""

import errno
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

from cluster.common.text.plain import printable
from cluster.external.tracer.losses import written_sectors
from cluster.external.tracer.records import DATA_KINDS, SYNC_KINDS, Operation
from cluster.external.tracer.targeted_fault import Step
from cluster.testing.chaos.evidence.crash import Fate, Row
from cluster.testing.crash.checker import Answer
from cluster.testing.crash.outcomes import damaged
from cluster.testing.crash.recording import Cut, Recording, Traced
from cluster.testing.crash.scratch import last_lines
from cluster.testing.crash.search import Failure

ROWS_MAX: Final = 2_000
_NAMED_MAX: Final = 2
_CONTEXT: Final = 100
"""Operations before the cut in the timeline of a failure, besides those that were lost."""
_MODELS: Final = {
    "kill": "It needs no power cut: a kill at this moment does the same.",
    "ext4": "This could happen on ext4.",
    "strict": "This needs the strict model: ext4 prevents it by default.",
}


class MissingSync(NamedTuple):
    """A path to sync after an operation. `before` names what must wait for that."""

    path: str
    after: Operation
    before: str

    @property
    def call(self) -> str:
        """The sync in words."""
        if self.after.is_mapped:
            return f"msync (MS_SYNC) of {_readable(self.path)}"
        if self.after.kind in DATA_KINDS:
            return f"fsync of {_readable(self.path)}"
        return f"fsync of the directory {printable(self.path)}".removesuffix(" .")


def in_words(operation: Operation) -> str:
    """Return an operation as in "#2 rename f.new to f"."""
    return f"#{operation.number} {_readable(str(operation))}".removesuffix(" .")


def fate_of(step: Step) -> str:
    """Return the error of a call, or how much a short write has stored."""
    return errno.errorcode[step.error] if step.error else f"only {step.room:,} bytes"


def with_fate(step: Step) -> str:
    """Return a step as in "#2 sync f (EIO)"."""
    return f"{in_words(step.operation)} ({fate_of(step)})"


def _readable(text: str) -> str:
    """Linux calls a file of `O_TMPFILE` "#" and its inode, which looks like the number of an operation."""
    return re.sub(r"(?<![^ /])#\d+(?![^ ])", "(unnamed file)", printable(text))


def moment(cut: Cut, recording: Recording) -> str:
    """Return when the power failed."""
    if cut.before is not None:
        return f"before {in_words(cut.before)}"
    return "when it was stopped" if recording.exit_code is None else "after the program's end"


class Cause:
    """The explanation of one failure."""

    def __init__(self, failure: Failure, recording: Recording) -> None:
        self._failure, self._recording = failure, recording
        self._cut, self._outcome = failure.state
        self._damaged = damaged(self._outcome)
        self._trace = _with_stores(recording.trace[: self._cut.position], self._cut)
        self.lost = [one for one in self._cut.pending.changes if one.number in self._damaged]
        known = {x.operation.number: x.operation for x in self._trace}
        known = {number: one for number, one in known.items() if number not in recording.failed}
        known |= {one.number: one for one in self._cut.pending.changes}
        self.stored = [
            one
            for number, one in sorted(known.items())
            if number not in self._damaged and one.kind not in SYNC_KINDS
        ]
        before = self._cut.before
        self._struck = [
            x for x in recording.struck if before is None or x.operation.number < before.number
        ]
        self.missing = self._missing()
        self.needs = "kill" if not self.lost else "strict" if failure.needs_strict else "ext4"

    @property
    def key(self) -> tuple[object, ...]:
        """Equal for failures that have the same kind of remedy."""
        syncs = frozenset(one.after.kind in DATA_KINDS for one in self.missing)
        return self._failure.checked.answer, syncs

    def reason(self) -> str:
        """Return when it happened."""
        return f"power cut {moment(self._cut, self._recording)}"

    def lines(self) -> Iterator[str]:
        """Yield the explanation."""
        yield f"the check {self._failure.checked.ending}"
        yield from (f"| {line}" for line in self._failure.checked.lines)
        if self._struck:
            yield f"failed earlier: {'; '.join(map(with_fate, self._struck[:_NAMED_MAX]))}"
        printed = last_lines(bytes(self._recording.printed[: self._cut.printed]))
        yield f"last printed: {printed[-1] if printed else '(nothing)'}"
        yield f"on the disk: {self._listed(self.stored[-_NAMED_MAX:], len(self.stored), 'earlier')}"
        if self.lost:
            yield f"not on the disk: {self._listed(self.lost[:_NAMED_MAX], len(self.lost), 'later')}"
        for sync in self.missing[:_NAMED_MAX]:
            yield f"missing: {sync.call}, after #{sync.after.number} and before {sync.before}"
        if self.missing and any(x.operation.kind in SYNC_KINDS for x in self._struck):
            yield "A sync that fails protects nothing: stop, or write the data again."
        if not self.missing:
            yield "no sync can help: the change is not atomic, and nothing repairs it"
            last = self.lost[0] if self.lost else self._cut.before
            kinds = {one.kind for one in self.stored if last and one.inode == last.inode}
            is_partial = "truncate" not in kinds and (self.lost or "write" in kinds)
            if last and last.kind == "write" and last.growth and is_partial:
                yield f"remedy: if {_readable(last.path)} is a log, truncate it to its last whole record at the next start"
        yield _MODELS[self.needs]

    def facts(self) -> dict[str, Any]:
        """Return the explanation for results.json."""
        before = self._cut.before
        failed = [with_fate(step) for step in self._struck[:_CONTEXT]]
        return {
            "needs": self.needs,
            "cut_before": before and in_words(before),
            "stored": [in_words(one) for one in self.stored[-_CONTEXT:]],
            "not_stored": [self._named(one) for one in self.lost[:_CONTEXT]],
            "missing_syncs": [printable(one.path) for one in self.missing],
            **({"failed_calls": failed} if failed else {}),
        }

    def timeline(self) -> list[Row]:
        """Return the operations up to the cut, with their fates."""
        rows, start = list[Row](), max(0, len(self._trace) - _CONTEXT)
        first = self._trace[start].operation.number if self._trace else 0
        printed = self._trace[start - 1].printed if start else 0
        for one in [one for one in self.lost if one.number < first][:_CONTEXT]:
            rows += self._rows_of(one)
        rows += [Row("skipped", "", f"… {start:,} earlier operations")] if start else []
        for operation, upto in self._trace[start:]:
            rows += [*_printed(self._recording, printed, upto), *self._rows_of(operation)]
            printed = upto
        rows += _printed(self._recording, printed, self._cut.printed)
        return [*rows, Row("cut", "power cut", moment(self._cut, self._recording))]

    def _rows_of(self, operation: Operation) -> Iterator[Row]:
        if operation.number in self._outcome.dropped:
            yield Row("lost", "not on the disk", in_words(operation))
        elif operation.number in self._damaged:
            yield Row("torn", "torn", in_words(operation))
        elif operation.number in self._recording.failed:
            yield Row("skipped", "call failed", in_words(operation))
        else:
            label = "done" if operation.kind in SYNC_KINDS else "on the disk"
            yield Row("stored", label, in_words(operation))
        yield from (Row("missing", "missing", x.call) for x in self.missing if x.after == operation)

    def _named(self, operation: Operation) -> str:
        number, outcome = operation.number, self._outcome
        if number in outcome.dropped and any(number == x for x, _ in outcome.zeroed):
            return f"the length of {in_words(operation)} (its zeros are there)"
        if number not in self._damaged - outcome.dropped:
            return in_words(operation)
        if all((number, n) in outcome.torn for n in written_sectors(operation)):
            return f"{in_words(operation)} (zeros in its place)"
        return f"part of {in_words(operation)}"

    def _listed(self, shown: Sequence[Operation], count: int, others: str) -> str:
        names = [self._named(one) for one in shown]
        names += [f"and {count - len(shown):,} {others}"] if count > len(shown) else []
        return "; ".join(names) or "(nothing)"

    def _missing(self) -> list[MissingSync]:
        """A sync is missing only if something depended on a lost change: a later change, or a printed line."""
        names = [one for one in self.lost if one.kind not in DATA_KINDS]
        found: dict[str, MissingSync] = {}
        # The outcome is the smallest one, so the later names were only lost with the first.
        for one in (*(x for x in self.lost if x.kind in DATA_KINDS), *names[:1]):
            if before := self._dependent(one):
                for path in self._cut.pending.missing_syncs(one):
                    if not (one.is_store and path in found):  # a later store may follow the line
                        found[path] = MissingSync(path, one, before)
        return list(found.values())

    def _dependent(self, lost: Operation) -> str | None:
        printed = {x.operation.number: x.printed for x in self._trace}
        upto = self._cut.printed if self._failure.needs_last_lines else self._cut.printed_earlier
        start = printed.get(lost.number, upto)
        partial = (self._damaged - self._outcome.dropped) | {x for x, _ in self._outcome.zeroed}
        visible = [*self.stored, *(one for one in self.lost if one.number in partial)]
        later = sorted((x for x in visible if x.number > lost.number), key=lambda x: x.number)
        renames = (x for x in later if x.kind in ("rename", "link") and x.inode == lost.inode)
        others = (x for x in later if x.kind != "write" or x.inode != lost.inode)
        step = next(renames, None) or next(others, None)
        end = printed.get(step.number if step else -1, upto)
        if lost.is_mapped and end > start:  # some of these lines may be older than the store
            if step is not None:
                return f"#{step.number}, or a line that acknowledges it"
            if self._recording.printed.count(b"\n", start, end) > 1:
                return "the line that acknowledges it"
        if end > start:
            line = bytes(self._recording.printed[start : start + 40]).partition(b"\n")[0]
            return f'printing "{printable(line)}"'
        if step is not None:
            return f"#{step.number}"
        if peer := self._found_with(lost):
            return f"the store #{peer.number}"
        return f"#{later[0].number}" if later else None

    def _found_with(self, lost: Operation) -> Operation | None:
        """Return a surviving store that the same comparison found. Whatever its number, it may be the later one."""
        for is_store, run in groupby((x.operation for x in self._trace), lambda x: x.is_store):
            if is_store and lost in (stores := list(run)):
                return next((one for one in stores if one.number not in self._damaged), None)
        return None


def _with_stores(trace: Sequence[Traced], cut: Cut) -> list[Traced]:
    """Add the unsynced stores into mappings. Each came at some time after the operation before it."""
    stores = [Traced(one, 0) for one in cut.pending.changes if one.is_store]
    merged = sorted([*trace, *stores], key=lambda one: one.operation.number)
    for at, (operation, _) in enumerate(merged):
        if at and operation.is_store:
            merged[at] = Traced(operation, merged[at - 1].printed)
    return merged


def overview(recording: Recording, answers: Mapping[int, Counter[Answer]]) -> list[Row]:
    """Return the program's operations and lines, with the result of the cut before each operation."""
    rows, printed = list[Row](), 0
    for position, (operation, upto) in enumerate(recording.trace[:ROWS_MAX]):
        rows += _printed(recording, printed, upto)
        remark = " (the call failed)" if operation.number in recording.failed else ""
        rows.append(Row(*_result(answers.get(position)), in_words(operation) + remark))
        printed = upto
    if (more := recording.operations - ROWS_MAX) > 0:
        rows.append(Row("skipped", "", f"… {more:,} more operations"))
    rows += _printed(recording, printed, len(recording.printed))
    end = "stopped by raftdeck" if recording.exit_code is None else "the end of the program"
    return [*rows, Row(*_result(answers.get(recording.operations)), end)]


def _result(answers: Counter[Answer] | None) -> tuple[Fate, str]:
    if not answers:
        return "skipped", "not in the sample"
    if failed := answers.total() - answers[Answer.PASSED]:
        return "failed", f"{failed} of {answers.total()} outcomes failed"
    return "passed", f"{answers.total()} passed"


def _printed(recording: Recording, start: int, end: int) -> list[Row]:
    return [Row("printed", "printed", x) for x in last_lines(bytes(recording.printed[start:end]))]
