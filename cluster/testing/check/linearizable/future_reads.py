"""Tells the search early that a read can no longer find its value.

This works for objects whose state is a single value that an operation writes (a register). When the
search overwrites a value, a later read may still need it. Then an operation that writes it again
must be left, and it must begin before the read ends. Without one, no order can be completed, and
the search gives up this branch. Each value is checked only when it is overwritten: O(log n) and a
few operations around it.
"""

from bisect import bisect_left
from collections.abc import Hashable, Sequence

from cluster.testing.check.history import NEVER


class _Readers:
    """Completed operations that read one value."""

    __slots__ = ("earliest", "numbers")

    def __init__(self) -> None:
        self.numbers: list[int] = []
        self.earliest: list[int] = []
        """Per place, the earliest completion from there on."""


class FutureReads:
    """Readers and writers of each value. Operations are numbered by invocation."""

    def __init__(
        self, calls: Sequence[int], rets: Sequence[int], open_calls: Sequence[int]
    ) -> None:
        self._calls = calls
        self._rets = rets
        self._open_calls = open_calls
        self._readers: dict[Hashable, _Readers] = {}
        self._writers: dict[Hashable, list[int]] = {}
        self._open_writers: dict[Hashable, list[int]] = {}
        self._open_readers: dict[Hashable, list[int]] = {}

    def add(self, number: int, reads: Hashable | None, writes: Hashable | None) -> None:
        """Add a completed operation: the value that it reads and the one that it writes.

        Each is a tuple of one value, or None.
        """
        if reads is not None:
            self._readers.setdefault(reads, _Readers()).numbers.append(number)
        if writes is not None:
            self._writers.setdefault(writes, []).append(number)

    def add_open(self, place: int, reads: Hashable | None, writes: Hashable | None) -> None:
        """Add an operation of unknown outcome. It need not happen, but it may write a value."""
        if reads is not None:
            self._open_readers.setdefault(reads, []).append(place)
        if writes is not None:
            self._open_writers.setdefault(writes, []).append(place)

    def prepare(self) -> None:
        """Prepare for questions, after all operations were added."""
        for readers in self._readers.values():
            first = NEVER
            for number in reversed(readers.numbers):
                first = min(first, self._rets[number])
                readers.earliest.append(first)
            readers.earliest.reverse()

    def has_unwritable(self, initial: Hashable) -> bool:
        """Tell whether an operation reads a value that no operation can write in time."""
        return any(
            value != initial and self.fails_without(value, 0, 0, 0) for value in self._readers
        )

    def fails_without(self, value: Hashable, base: int, mask: int, crashed: int) -> bool:
        """Tell whether a remaining read of `value` must fail, once the state has another value.

        `base`, `mask` and `crashed` say which operations already have a place (see `wgl`).
        """
        readers = self._readers.get(value)
        if readers is None:
            return False
        numbers = readers.numbers
        place = bisect_left(numbers, base)
        if place == len(numbers):
            return False
        written = self._next_write(value, base, mask, crashed)
        if written < readers.earliest[place]:
            return False
        top = base + mask.bit_length()
        while place < len(numbers) and numbers[place] < top:
            number = numbers[place]
            if not mask >> (number - base) & 1 and self._rets[number] < written:
                return True
            place += 1
        return place < len(numbers) and readers.earliest[place] < written

    def is_unread(self, value: Hashable, base: int, mask: int, crashed: int) -> bool:
        """Tell whether no remaining operation reads a value, not even one of unknown outcome."""
        readers = self._readers.get(value)
        numbers = () if readers is None else readers.numbers
        for number in numbers[bisect_left(numbers, base) :]:
            if not mask >> (number - base) & 1:
                return False
        return all(crashed >> place & 1 for place in self._open_readers.get(value, ()))

    def _next_write(self, value: Hashable, base: int, mask: int, crashed: int) -> int:
        """Return when the next remaining writer is invoked; a rank after NEVER if there is none."""
        call = NEVER + 1
        writers = self._writers.get(value, ())
        if writers:
            for number in writers[bisect_left(writers, base) :]:
                if not mask >> (number - base) & 1:
                    call = self._calls[number]
                    break
        for place in self._open_writers.get(value, ()):
            if not crashed >> place & 1:
                return min(call, self._open_calls[place])
        return call
