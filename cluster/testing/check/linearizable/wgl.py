"""Searches for an order that explains a history, as Wing and Gong do, with the improvements of Lowe.

Theory of operation
-------------------
The search builds an order, one operation after the other, depth first. An operation can be the next
one if it began before the first completion among the remaining operations. The search remembers
every configuration: the set of operations in the order, and the state. If it meets one again, it
turns back (Lowe, "Testing for linearizability", 2017; Wing and Gong 1993).

The set of operations is a number and a bit set. Completed operations are numbered by invocation.
All before `base` are in the order, and bit i of `mask` stands for operation `base + i`. So a
configuration is as large as the concurrency, not as the history. Operations of unknown outcome have
a bit set of their own (`crashed`), since they need not be in the order.

These reductions save work. Each keeps at least one order, if there is any:

* A read that fits the state comes at once. It changes nothing, and a later place is never better.
* Of operations with equal actions, only the one that ends first is tried.
* A write comes at once if nobody reads its value and nobody reads the value that it overwrites.
* An operation of unknown outcome is tried only if it is useful (`Model.is_useful`). If the model cannot tell,
  the next operation must not have the same effect without it.
* The search turns back if a later read must fail: its value was overwritten and nobody can write it
  again (`future_reads`), or no remaining changes lead to it (`Model.can_reach`).

While there is no alternative to return to, nothing is remembered.

A search runs in slices, so that the searches of many keys can take turns.
"""

import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, override

from cluster.testing.check.budget import Budget
from cluster.testing.check.history import NEVER, Operation, Status
from cluster.testing.check.linearizable.future_reads import FutureReads
from cluster.testing.check.linearizable.models import ILLEGAL, Action, Model, State

_CHECK_EVERY: Final = 2048
"""Steps between two checks of the budget, about 10 ms."""
_AHEAD_MAX: Final = 512
"""How many operations ahead to search for the next read; about 20 µs."""

Path = tuple[Any, ...]
"""The order so far, newest first: (operation, state after it, the path before it)."""


@dataclass(frozen=True, slots=True)
class Placed:
    """An operation in the order, and the state after it."""

    operation: Operation
    state: str


@dataclass(frozen=True, slots=True)
class Stuck:
    """The longest order that was found, and why none of the next operations can follow.

    The first operation in `next` ends first, so it is the one that the order fails on.
    """

    prefix: tuple[Placed, ...]
    state: str
    next: tuple[tuple[Operation, str], ...]


@dataclass(slots=True)
class _Branch:
    """A configuration with alternatives that have not been tried."""

    base: int
    mask: int
    crashed: int
    path: Path | None
    placed: int
    options: list[tuple[int, State]]
    """(operation, state after it), the best one last.

    Operations of unknown outcome are numbered after the completed ones.
    """


class _Window(NamedTuple):
    """The operations that can come next in a configuration."""

    fits: int
    """A read that fits the state; -1 if there is none. If there is one, the other fields are
    incomplete.
    """
    due: int
    """Rank of the first completion among the remaining operations."""
    reads: list[int]
    """The reads in `enabled`; without one, the next read after them."""
    enabled: list[int]
    changes: list[Action]
    """Actions that change the state and are invoked before the last completion of `reads`."""
    horizon: int
    """Rank of that completion."""


class Search:
    """The search over the operations on one object."""

    def __init__(self, operations: Sequence[Operation], model: type[Model]) -> None:
        """Prepare the search. `operations` are in the order of invocation. Raises HistoryError."""
        self.operations = operations
        self.model = model(operations)
        pairs = [(op, action) for op in operations if (action := model.action(op)) is not None]
        done = [pair for pair in pairs if pair[0].status is Status.OK]
        lost = [pair for pair in pairs if pair[0].status is Status.INFO]
        self._ops = [op for op, _ in done + lost]
        self._actions: list[Action] = [action for _, action in done + lost]
        self._done = len(done)
        self._calls = [op.call for op, _ in done]
        self._rets = [op.ret for op, _ in done]
        self._is_read = [model.is_read(action) for _, action in done]
        self._open_calls = [op.call for op, _ in lost]
        self._future = self._make_future()
        self._seen: dict[int, set[tuple[int, int, State]]] = {}
        self._stack: list[_Branch] = []
        self._best: Path | None = None
        self._best_placed = -1
        self._started = False
        self.steps = 0
        self.order: tuple[Placed, ...] | None = None
        """An order that explains everything, once it is found."""

    def _make_future(self) -> FutureReads | None:
        """Return the readers and writers of each value; None if the model's states are not single values."""
        future = FutureReads(self._calls, self._rets, self._open_calls)
        reads, writes, done = self.model.required_state, self.model.resulting_state, self._done
        if all(reads(action) is None for action in self._actions):
            return None
        for number, action in enumerate(self._actions):
            if number < done:
                future.add(number, reads(action), writes(action))
            else:
                future.add_open(number - done, reads(action), writes(action))
        future.prepare()
        return future

    @property
    def size(self) -> int:
        """Number of operations in the search."""
        return len(self._ops)

    def advance(self, steps: int, budget: Budget) -> bool | None:
        """Continue for some steps. True: there is an order. False: there is none. None: not known yet.

        Raises OutOfBudgetError.
        """
        end = self.steps + steps
        stack = self._stack
        if not self._started:
            self._started = True
            if self._future is not None and self._future.has_unwritable((self.model.initial,)):
                return False
            if self._descend(_Branch(0, 0, 0, None, 0, []), self.model.initial, budget):
                return True
        while stack:
            if self.steps >= end:
                return None
            branch = stack[-1]
            number, state = branch.options.pop()
            if not branch.options:
                stack.pop()
            if self._descend(self._after(branch, number, state), state, budget):
                return True
        self._seen.clear()
        return False

    def _after(self, at: _Branch, number: int, state: State) -> _Branch:
        """Return the configuration after one more operation."""
        path = (number, state, at.path)
        if number >= self._done:
            crashed = at.crashed | 1 << (number - self._done)
            return _Branch(at.base, at.mask, crashed, path, at.placed, [])
        base, mask = at.base, at.mask | 1 << (number - at.base)
        while mask & 1:
            mask >>= 1
            base += 1
        return _Branch(base, mask, at.crashed, path, at.placed + 1, [])

    def _descend(self, at: _Branch, state: State, budget: Budget) -> bool:
        """Extend the order until there is a choice. Return True if the order is complete."""
        done = self._done
        base, mask, crashed, path, placed = at.base, at.mask, at.crashed, at.path, at.placed
        while True:
            self.steps += 1
            if not self.steps % _CHECK_EVERY:
                self._check(budget, base)
            here = (mask, crashed, state)
            known = self._seen.setdefault(base, set()) if self._stack else None
            if known is not None and here in known:
                return False
            if placed > self._best_placed:
                self._best_placed, self._best = placed, path
            if base == done:
                self.order = self._told(path)
                return True
            window = self._window(base, mask, state)
            if window.fits >= 0:
                options = [(window.fits, state)]
            elif self._is_dead_end(window, crashed, state):
                return False
            else:
                options = self._options(state, window, base, mask, crashed)
                if self.model.is_opaque and path is not None and path[0] >= done:
                    options = self._dependent(options, path[2])
            if known is not None:
                known.add(here)
            if len(options) != 1:
                if options:
                    self._stack.append(_Branch(base, mask, crashed, path, placed, options))
                return False
            ((number, state),) = options
            path = (number, state, path)
            if number >= done:
                crashed |= 1 << (number - done)
                continue
            placed += 1
            mask |= 1 << (number - base)
            while mask & 1:
                mask >>= 1
                base += 1

    def _window(self, base: int, mask: int, state: State) -> _Window:
        """Collect the operations that can come next: those invoked before the first remaining completion."""
        calls, rets, done = self._calls, self._rets, self._done
        due = horizon = NEVER
        number, ahead = base, base + (0 if self.model.is_opaque else _AHEAD_MAX)
        enabled: list[int] = []
        reads: list[int] = []
        changes: list[Action] = []
        while number < done:
            call = calls[number]
            if call > due and (call > horizon or number > ahead):
                break
            if not mask & 1:
                action, ret = self._actions[number], rets[number]
                if not self._is_read[number]:
                    changes.append(action)
                elif call < due and self.model.step(state, action) is not ILLEGAL:
                    return _Window(number, due, reads, enabled, changes, horizon)
                elif call < due or not reads:
                    reads.append(number)
                    horizon = ret if horizon == NEVER else max(horizon, ret)
                if call < due:
                    enabled.append(number)
                due = min(due, ret)
            mask >>= 1
            number += 1
        return _Window(-1, due, reads, enabled, changes, horizon)

    def _is_dead_end(self, window: _Window, crashed: int, state: State) -> bool:
        """Tell whether one of the next reads must fail."""
        if self._future is not None or not window.reads:
            return False
        for place, call in enumerate(self._open_calls):
            if call < window.horizon and not crashed >> place & 1:
                window.changes.append(self._actions[self._done + place])
        can_reach = self.model.can_reach
        actions = {self._actions[number] for number in window.reads}
        return not all(can_reach(state, action, window.changes) for action in actions)

    def _options(
        self, state: State, window: _Window, base: int, mask: int, crashed: int
    ) -> list[tuple[int, State]]:
        """Return the operations to try, the first one last, each with the state after it."""
        step, actions, model = self.model.step, self._actions, self.model
        future = self._future
        unseen = self._unseen(state, window, base, mask, crashed)
        if unseen is not None:
            return [unseen]
        options: list[tuple[int, State]] = []
        tried: set[Action] = set()
        enabled = sorted(window.enabled, key=self._rets.__getitem__)
        for number in enabled:
            action = actions[number]
            if self._is_read[number] or action in tried:
                continue
            tried.add(action)
            after = step(state, action)
            if after is ILLEGAL or (
                future is not None
                and after != state
                and future.fails_without((state,), base, mask | 1 << (number - base), crashed)
            ):
                continue
            options.append((number, after))
        lost = [
            self._done + place
            for place, call in enumerate(self._open_calls)
            if call < window.due and not crashed >> place & 1
        ]
        if lost:
            others = [actions[number] for number in enabled + lost]
            for number in lost:
                action = actions[number]
                if action in tried:
                    continue
                tried.add(action)
                after = step(state, action)
                if after is ILLEGAL or after == state or not model.is_useful(after, others):
                    continue
                taken = crashed | 1 << (number - self._done)
                if future is None or not future.fails_without((state,), base, mask, taken):
                    options.append((number, after))
        if future is not None:  # first try the values that the next reads need
            awaited = {model.required_state(actions[number]) for number in window.reads}
            options.sort(key=lambda option: (option[1],) in awaited, reverse=True)
        options.reverse()
        return options

    def _dependent(
        self, options: list[tuple[int, State]], before: Path | None
    ) -> list[tuple[int, State]]:
        """Return the options that need the operation of unknown outcome which has followed `before`."""
        state = before[1] if before else self.model.initial
        return [x for x in options if self.model.step(state, self._actions[x[0]]) != x[1]]

    def _unseen(
        self, state: State, window: _Window, base: int, mask: int, crashed: int
    ) -> tuple[int, State] | None:
        """Return a write that nobody reads, over a value that nobody reads. It can come at once."""
        future, model = self._future, self.model
        if future is None or not future.is_unread((state,), base, mask, crashed):
            return None
        for number in window.enabled:
            action = self._actions[number]
            made = model.resulting_state(action)
            if made is None or model.required_state(action) is not None:
                continue
            if future.is_unread(made, base, mask, crashed):
                return number, made[0]
        return None

    def _check(self, budget: Budget, base: int) -> None:
        """Forget configurations that cannot occur again, and check the budget."""
        if self._stack:
            lowest = self._stack[0].base
            for passed in [number for number in self._seen if number < lowest]:
                del self._seen[passed]
        else:
            self._seen.clear()
        # A full set allocates four times its size.
        budget.check(4 * sys.getsizeof(self._seen.get(base)))

    # ---- explaining a failure --------------------------------------------------------------

    def stuck(self) -> Stuck:
        """Return the longest order that was found."""
        path, model = self._best, self.model
        placed = {number for number, _ in _links(path)}
        state = path[1] if path else model.initial
        open_ = [n for n in range(len(self._ops)) if n not in placed]
        due = min((self._rets[n] for n in open_ if n < self._done), default=NEVER)
        following = []
        for number in sorted(open_, key=lambda n: (self._ops[n].ret, self._ops[n].call)):
            operation = self._ops[number]
            if operation.call < due:
                possible = model.step(state, self._actions[number]) is not ILLEGAL
                why = (
                    "is valid here, but no order can continue after it"
                    if possible
                    else model.objection(state, self._actions[number])
                )
                following.append((operation, why))
        return Stuck(self._told(path), model.show(state), tuple(following))

    def _told(self, path: Path | None) -> tuple[Placed, ...]:
        told = [Placed(self._ops[n], self.model.show(state)) for n, state in _links(path)]
        return tuple(reversed(told))


class Explainer(Search):
    """A search without the reductions that turn back early, since a longer order explains more."""

    @override
    def _make_future(self) -> FutureReads | None:
        return None

    @override
    def _is_dead_end(self, window: _Window, crashed: int, state: State) -> bool:
        return False


def _links(path: Path | None) -> Iterator[tuple[int, State]]:
    while path is not None:
        number, state, path = path
        yield number, state
