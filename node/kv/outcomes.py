"""The outcomes of the entries in a batch or request, stored compactly.

Nearly always every entry is OK, and its revision is one higher than that of the entry before. Such
a *run* is stored as two numbers, however long it is. So it takes O(1) to create, split, send and
read it.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import overload, override

import msgspec


class Outcome(msgspec.Struct, frozen=True, gc=False):
    """The state machine's answer to one entry (codes: docs/reference/formats.md). It is true only if it is OK."""

    code: int
    """A value of `OutcomeCode`. Only OK means that something has changed."""
    revision: int
    """The revision of the key's group after the write."""
    detail: bytes = b""
    """With CONFLICT: the current value, or its beginning if it is long."""

    def __bool__(self) -> bool:
        """Let `if client.cas(…)` hold only for the winner."""
        return self.code == 0


class OkRun(msgspec.Struct, frozen=True):
    """`count` outcomes that are all OK. Their revisions are `revision`, `revision + 1`, and so on."""

    revision: int
    count: int

    def __getitem__(self, position: int) -> Outcome:
        """Return one outcome. The caller checks that 0 ≤ position < count."""
        return Outcome(0, self.revision + position)


class Outcomes(Sequence[Outcome]):
    """A sequence of outcomes that only grows. It equals any sequence of the same outcomes."""

    __slots__ = ("_length", "_parts", "_starts", "run")

    def __init__(self, outcomes: Iterable[Outcome] = ()) -> None:
        self._parts: list[Outcome | OkRun] = []
        """The outcomes in order. Each part is a run, or one outcome that is not OK or has a detail."""
        self._starts: list[int] = []
        """The position of the first outcome of each part."""
        self._length = 0
        self.run: OkRun | None = None
        """The run that contains all outcomes; None if they are not a single run."""
        for outcome in outcomes:
            self.add(outcome)

    @classmethod
    def of_run(cls, revision: int, count: int) -> Outcomes:
        """Return `count` > 0 outcomes that are OK and have consecutive revisions."""
        # Every reply takes this path, so it saves the calls of `__init__` and `add_run`.
        outcomes = cls.__new__(cls)
        outcomes.run = OkRun(revision, count)
        outcomes._parts = [outcomes.run]
        outcomes._starts = [0]
        outcomes._length = count
        return outcomes

    def add(self, outcome: Outcome) -> None:
        """Append one outcome. An OK (code 0) without a detail is stored as part of a run."""
        if outcome.code == 0 and not outcome.detail:
            self.add_run(outcome.revision, 1)
            return
        self._starts.append(self._length)
        self._parts.append(outcome)
        self._length += 1
        self.run = None

    def add_run(self, revision: int, count: int) -> None:
        """Append `count` > 0 outcomes that are OK and have consecutive revisions."""
        last = self._parts[-1] if self._parts else None
        # If the revisions continue those of the last run, extend that run.
        if type(last) is OkRun and last.revision + last.count == revision:
            run = OkRun(last.revision, last.count + count)
            self._parts[-1] = run
        else:
            run = OkRun(revision, count)
            self._starts.append(self._length)
            self._parts.append(run)
        self._length += count
        self.run = run if run.count == self._length else None

    def places_of(self, code: int) -> list[int]:
        """Return the positions of the outcomes that have `code`, which must not be OK."""
        parts = zip(self._starts, self._parts, strict=True)
        return [place for place, part in parts if type(part) is Outcome and part.code == code]

    def split(self, counts: Sequence[int]) -> Iterator[Outcomes]:
        """Yield the outcomes in groups of the given sizes."""
        start = 0
        for count in counts:
            yield self.cut(start, start + count)
            start += count

    def cut(self, start: int, stop: int) -> Outcomes:
        """Return the outcomes from `start` up to but excluding `stop`. If that is all of them, return `self`."""
        if stop - start == self._length:
            return self
        # If all outcomes are one run, any part of them is a shorter run.
        if (run := self.run) and start < stop:
            return Outcomes.of_run(run.revision + start, stop - start)
        return self._cut(start, stop)

    def _cut(self, start: int, stop: int) -> Outcomes:
        """Copy the outcomes from `start` up to but excluding `stop`. Runs are shortened as needed, and stay runs."""
        cut = Outcomes()
        # Find the part that contains `start`: the last one that begins at or before it.
        place = bisect_right(self._starts, start) - 1
        while start < stop:
            part = self._parts[place]
            offset = start - self._starts[place]
            if type(part) is OkRun:
                count = min(part.count - offset, stop - start)
                cut.add_run(part.revision + offset, count)
                start += count
            else:
                assert type(part) is Outcome
                cut.add(part)
                start += 1
            place += 1
        return cut

    @override
    def __len__(self) -> int:
        return self._length

    @overload
    def __getitem__(self, place: int) -> Outcome: ...

    @overload
    def __getitem__(self, place: slice) -> Outcomes: ...

    @override
    def __getitem__(self, place: int | slice) -> Outcome | Outcomes:
        """Return the outcome at a position, or the outcomes of a slice, as a list would."""
        if isinstance(place, slice):
            start, stop, step = place.indices(self._length)
            if step == 1:
                return self._cut(start, stop)
            return Outcomes(self[position] for position in range(start, stop, step))
        position = place + self._length if place < 0 else place
        if not 0 <= position < self._length:
            raise IndexError(f"outcome {place} is out of range; there are {self._length} outcomes")
        # Find the part that contains `position`: the last one that begins at or before it.
        found = bisect_right(self._starts, position) - 1
        part = self._parts[found]
        if type(part) is OkRun:
            return part[position - self._starts[found]]
        assert type(part) is Outcome
        return part

    @override
    def __iter__(self) -> Iterator[Outcome]:
        """Yield every outcome in order, expanding the runs."""
        for part in self._parts:
            if type(part) is OkRun:
                for position in range(part.count):
                    yield part[position]
            else:
                assert type(part) is Outcome
                yield part

    @override
    def __eq__(self, other: object) -> bool:
        """Compare with any sequence of outcomes. Two `Outcomes` are compared without expanding their runs."""
        if isinstance(other, Outcomes):
            return self._parts == other._parts
        if isinstance(other, Sequence):
            return list(self) == list(other)
        return NotImplemented

    __hash__ = None  # type: ignore[assignment]  # it grows

    @override
    def __repr__(self) -> str:
        return f"Outcomes({self._parts})"
