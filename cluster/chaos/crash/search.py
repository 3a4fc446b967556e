"""Checks the states that the cuts can leave, and finds the smallest failure of each kind.

It goes in rounds, with one more outcome for every cut, so a time limit leaves an even sample. A failure counts
only if it repeats, while a state without a cut passes in between.
"""

from __future__ import annotations

import random
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from cluster.chaos.crash.checker import Answer, Checked, Checker
from cluster.chaos.crash.outcomes import damaged, proposed, smaller
from cluster.chaos.crash.recording import Cut
from cluster.chaos.crash.scratch import Scratch, fingerprint, size_of
from node.disk.outcomes import Model, Outcome
from node.disk.records import DATA_KINDS
from node.disk.tree import remove

FAILURES_MAX: Final = 50
"""The search ends after so many failed states."""
CONFIRMATIONS: Final = 4
"""A check that fails at random gets through these rounds with a chance of at most 4 ** -4."""


class State(NamedTuple):
    """What one cut has left."""

    cut: Cut
    outcome: Outcome


class Failure(NamedTuple):
    """A state on which the check did not pass. `size` is that of its directory."""

    state: State
    checked: Checked
    size: int

    @property
    def needs_strict(self) -> bool:
        """Whether only the strict model allows this state."""
        return self.state.cut.pending.needs_strict(self.state.outcome)

    @property
    def kind(self) -> tuple[object, ...]:
        """Failures of one kind probably have one cause."""
        cut, outcome = self.state
        lost = {x.kind in DATA_KINDS for x in cut.pending.changes if x.number in damaged(outcome)}
        return self.checked.answer, frozenset(lost), bool(outcome.torn or outcome.short)

    @property
    def order(self) -> tuple[int, ...]:
        """The least is the best to show."""
        cut, outcome = self.state
        is_torn = bool(outcome.torn or outcome.short)
        return self.needs_strict, is_torn, self.size, cut.position, len(damaged(outcome))


class Search:
    """Builds states in the scratch directory, and remembers what the check said about each."""

    def __init__(self, scratch: Scratch, checker: Checker, printed: bytes, limit_s: float) -> None:
        """`limit_s` is the time for one check."""
        self._scratch, self.checker, self._printed = scratch, checker, printed
        self.limit_s = limit_s
        self._known: dict[tuple[bytes, int], Checked] = {}
        self.has_lost_something = False
        self.failures: list[Failure] = []
        self.answers: dict[int, Counter[Answer]] = {}
        """By the position of the cut."""

    @property
    def checked(self) -> list[Checked]:
        """The result of each different state."""
        return list(self._known.values())

    def build(self, state: State) -> bytes:
        """Put a state into the scratch directory. Return what the check gets on stdin."""
        remove(self._scratch.directory)
        state.cut.pending.copy(state.outcome, self._scratch.directory)
        return self._printed[: state.cut.printed]

    def check(self, state: State) -> Failure:
        """Check a state, unless an equal one was checked. The answer may also be `PASSED`."""
        printed = self.build(state)
        key = fingerprint(self._scratch.directory), len(printed)
        size = size_of(self._scratch.directory)
        if key not in self._known:
            self._known[key] = self.checker.run(printed, self.limit_s)
        return Failure(state, self._known[key], size)

    def explore(
        self, cuts: Sequence[Cut], model: Model, seed: int, goes_on: Callable[[float], bool]
    ) -> bool:
        """Check states while `goes_on(share_done)` says so. Return whether all were checked."""
        order = list(cuts[:-1])
        random.Random(seed).shuffle(order)
        waiting = deque(
            (x, proposed(x.pending, model, seed + x.position)) for x in [cuts[-1], *order]
        )
        total, done, seen = sum(len(rest) for _, rest in waiting), 0, set[int]()
        while waiting:
            if len(self.failures) >= FAILURES_MAX or not goes_on(done / total):
                return False
            cut, rest = waiting.popleft()
            outcome, done = rest.pop(0)(), done + 1
            if (key := hash((cut.position, outcome))) not in seen:
                seen.add(key)
                found = self._visit(State(cut, outcome))
                if found.checked.answer is Answer.HANGS:
                    return False
                # If the cut fails without any loss, its other outcomes can only hide that cause.
                if found.checked.answer is not Answer.PASSED and not damaged(found.state.outcome):
                    done += len(rest)
                    continue
            if rest:
                waiting.append((cut, rest))
        return True

    def _visit(self, state: State) -> Failure:
        found = self.check(state)
        self.has_lost_something |= bool(damaged(state.outcome))
        if found.checked.answer in (Answer.LOST, Answer.NO_START):
            whole = self.check(State(state.cut, Outcome()))
            found = found if whole.checked.answer is Answer.PASSED else whole
        self.answers.setdefault(state.cut.position, Counter())[found.checked.answer] += 1
        if found.checked.answer is not Answer.PASSED:
            self.failures.append(found)
        return found

    def smallest(self, deadline: float) -> Iterator[Failure]:
        """Yield one failure of each kind, the best first. Shrinking ends at the deadline."""
        kinds = set[tuple[object, ...]]()
        for failure in sorted(self.failures, key=lambda one: one.order):
            if failure.kind not in kinds:
                kinds.add(failure.kind)
                yield self._shrunk(failure, deadline)

    def _shrunk(self, failure: Failure, deadline: float) -> Failure:
        cut, answer = failure.state.cut, failure.checked.answer
        candidates = smaller(cut.pending, failure.state.outcome)
        while answer is not Answer.HANGS and time.monotonic() < deadline:
            if (outcome := next(candidates, None)) is None:
                break
            if (found := self.check(State(cut, outcome))).checked.answer is answer:
                failure, candidates = found, smaller(cut.pending, outcome)
        return failure

    def doubt(self, failure: Failure, control: State) -> str | None:
        """Repeat a failure and a state that has passed, in turns. Say why the check cannot be trusted."""
        for _ in range(CONFIRMATIONS):
            again = self.checker.run(self.build(failure.state), self.limit_s)
            if again.answer is not failure.checked.answer:
                return (
                    f"on the same state, it first {failure.checked.ending}, and then {again.ending}"
                )
            again = self.checker.run(self.build(control), self.limit_s)
            if again.answer is not Answer.PASSED:
                return f"without a cut, it first passed, and then {again.ending}"
        return None
