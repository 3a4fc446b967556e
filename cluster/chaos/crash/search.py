"""Checks the states that the cuts can leave, and finds the smallest failure of each kind.

The kinds of step take turns, and so do the cuts of one kind, each with one outcome at a time. So a rare step gets all
its outcomes early, and a time limit leaves an even sample of the common ones. A failure counts
only if it repeats, while a state without a cut passes in between.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from cluster.chaos.crash.checker import Answer, Checked, Checker
from cluster.chaos.crash.outcomes import damaged, proposed, smaller
from cluster.chaos.crash.recording import Cut
from cluster.chaos.crash.scratch import Scratch
from cluster.chaos.crash.states import Builder, Key, State
from cluster.chaos.crash.steps import by_kind, in_turns
from node.disk.outcomes import Model, Outcome
from node.disk.records import DATA_KINDS

FAILURES_MAX: Final = 50
"""The search ends after so many failed states."""
_OUTCOMES_AFTER_FAILURE: Final = 1_000
"""So long it looks for other causes, once the verdict is certain."""
CONFIRMATIONS: Final = 4
"""A check that fails at random gets through these rounds with a chance of at most 4 ** -4."""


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


class _Queue:
    """The states of all cuts, in the order of their turns. The end of the program comes first."""

    def __init__(self, cuts: Sequence[Cut], model: Model, seed: int) -> None:
        self._model, self._seed, self._count = model, seed, len(cuts)
        self.share_done = 0.0
        self.closed: set[int] = set()
        """The positions of the cuts that need no further outcome."""
        kinds = [[len(cuts) - 1], *by_kind((cut.kind for cut in cuts[:-1]), seed)]
        self.states = in_turns(in_turns(self._of(cuts[x]) for x in kind) for kind in kinds)

    def _of(self, cut: Cut) -> Iterator[State]:
        proposals, seen = proposed(cut.pending, self._model, self._seed + cut.position), set[int]()
        for proposal in proposals:
            self.share_done += 1 / (len(proposals) * self._count)
            if cut.position not in self.closed and hash(outcome := proposal()) not in seen:
                seen.add(hash(outcome))
                yield State(cut, outcome)


class Search:
    """Builds states in the scratch directory, and remembers what the check said about each."""

    def __init__(self, scratch: Scratch, checker: Checker, printed: bytes, limit_s: float) -> None:
        """`limit_s` is the time for one check."""
        self._builder, self.checker, self._printed = Builder(scratch, {}), checker, printed
        self.limit_s = limit_s
        self._known: dict[Key, Checked] = {}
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
        self._builder.build(state)
        return self._printed[: state.cut.printed]

    def check(self, state: State) -> Failure:
        """Check a state, unless an equal one was checked. The answer may also be `PASSED`."""
        key, size = self._builder.build(state)
        if key not in self._known:
            self._known[key] = self.checker.run(self._printed[: state.cut.printed], self.limit_s)
        return Failure(state, self._known[key], size)

    def explore(
        self, cuts: Sequence[Cut], model: Model, seed: int, goes_on: Callable[[float], bool]
    ) -> bool:
        """Check states while `goes_on(share_done)` says so. Return whether all were checked."""
        queue, after_failure = _Queue(cuts, model, seed), 0
        for state in queue.states:
            after_failure += bool(self.failures)
            is_enough = (
                len(self.failures) >= FAILURES_MAX or after_failure > _OUTCOMES_AFTER_FAILURE
            )
            if is_enough or not goes_on(queue.share_done):
                return False
            found = self._visit(state)
            if found.checked.answer is Answer.HANGS:
                return False
            # If the cut fails without any loss, its other outcomes can only hide that cause.
            if found.checked.answer is not Answer.PASSED and not damaged(found.state.outcome):
                queue.closed.add(state.cut.position)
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
