"""Searches for a serial order of transactions over registers whose values are unique.

Theory of operation. Each read names the transaction that it read from. The search appends one
transaction at a time, and takes one only if

* all transactions that it read from are in the order,
* it overwrites no value that a remaining transaction still has to read, and
* no remaining transaction ended before it began.

Under these rules the future depends only on the set of the transactions so far, not on their order
(Biswas and Enea, "On the complexity of checking transactional consistency", OOPSLA 2019). So a set
that led nowhere is never tried again. A transaction whose writes nobody reads is taken as soon as it
is possible, without an alternative. The search is exact, and exponential only in the number of
transactions that overlap.
"""

from collections import Counter
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Final

from cluster.testing.check.budget import Budget
from cluster.testing.check.history import NEVER

INITIAL: Final = -1
"""The writer of a register that was never written."""
_ASK_EVERY: Final = 20_000
"""Steps between two looks at the budget: about 20 ms."""


@dataclass(frozen=True, slots=True)
class Access:
    """A transaction as the search sees it. Transactions are named by their place in the input."""

    call: int
    ret: int
    reads: Mapping[Hashable, int]
    """For each key that it read before it wrote it, the writer of the value."""
    writes: Sequence[Hashable]


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Why `blocked` cannot come next: `other` must first write `key`, or must first read it."""

    blocked: int
    other: int
    key: Hashable
    other_writes: bool


class TooHardError(Exception):
    """The search has used the steps that it was given."""


_State = tuple[int, tuple[int, ...]]
"""How many transactions have begun, and those of them that are not in the order yet."""


class SerialSearch:
    """One search."""

    def __init__(self, accesses: Sequence[Access], budget: Budget) -> None:
        self._all = accesses
        self._budget = budget
        self._by_call = sorted(range(len(accesses)), key=lambda t: accesses[t].call)
        ends = (accesses[t].ret for t in reversed(self._by_call))
        self._first_end = list(accumulate(ends, min, initial=NEVER))[::-1]
        """For each place in `_by_call`, the earliest end of a transaction from there on."""
        self._readers: dict[tuple[int, Hashable], list[int]] = {}
        for reader, access in enumerate(accesses):
            for key, writer in access.reads.items():
                self._readers.setdefault((writer, key), []).append(reader)
        self._read_from = {writer for writer, _ in self._readers}
        self._done = {INITIAL}
        self._waiting = Counter(
            {key: len(who) for (writer, key), who in self._readers.items() if writer == INITIAL}
        )
        """For each key, the remaining transactions that read its current value."""

    def run(self, steps_max: int = NEVER) -> list[Obstacle] | None:
        """Return None if an order exists, and otherwise what ends the longest order.

        Raises TooHardError after `steps_max` steps, and OutOfBudgetError.
        """
        state = self._admit(0, [])
        stack = [(state, self._choices(state), INITIAL)]
        dead: set[_State] = set()
        ended = state
        steps = asked = longest = 0
        while stack:
            state, choices, last = stack[-1]
            if not state[1]:
                return None
            steps += len(state[1])
            if steps > steps_max:
                raise TooHardError
            if steps > asked + _ASK_EVERY:
                asked = steps
                self._budget.check()
            chosen = next(choices, None)
            if chosen is None:
                if len(stack) > longest:
                    longest, ended = len(stack), state
                dead.add(state)
                stack.pop()
                if stack:
                    self._move(last, -1)
                continue
            after = self._admit(state[0], [t for t in state[1] if t != chosen])
            if after not in dead:
                self._move(chosen, 1)
                stack.append((after, self._choices(after), chosen))
        self._done |= set(self._by_call[: ended[0]]).difference(ended[1])
        return [self._obstacle(t) for t in sorted(ended[1], key=lambda t: self._all[t].ret)]

    def _admit(self, begun: int, open_now: list[int]) -> _State:
        """Add the transactions that began before any remaining one ended."""
        horizon = min([self._first_end[begun], *(self._all[t].ret for t in open_now)])
        while begun < len(self._by_call) and self._all[self._by_call[begun]].call < horizon:
            open_now.append(self._by_call[begun])
            begun += 1
        return begun, tuple(open_now)

    def _choices(self, state: _State) -> Iterator[int]:
        possible = []
        for t in state[1]:
            access = self._all[t]
            if self._done.issuperset(access.reads.values()) and all(
                self._waiting[key] == (key in access.reads) for key in access.writes
            ):
                if t not in self._read_from:
                    return iter((t,))
                possible.append(t)
        return iter(sorted(possible, key=lambda t: self._all[t].ret))

    def _move(self, t: int, sign: int) -> None:
        """Append a transaction to the order (1), or take it back (-1)."""
        self._done ^= {t}
        for key in self._all[t].reads:
            self._waiting[key] -= sign
        for key in self._all[t].writes:
            self._waiting[key] += sign * len(self._readers.get((t, key), ()))

    def _obstacle(self, t: int) -> Obstacle:
        for key, writer in self._all[t].reads.items():
            if writer not in self._done:
                return Obstacle(t, writer, key, other_writes=True)
        return next(
            Obstacle(t, reader, key, other_writes=False)
            for (writer, key), readers in self._readers.items()
            if key in self._all[t].writes and writer in self._done
            for reader in readers
            if reader != t and reader not in self._done
        )
