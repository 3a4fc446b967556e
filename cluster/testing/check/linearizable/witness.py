"""Checks whether the committed order explains a history. One sort and one pass: O(n log n).

If every answer contains its position in the committed order (a log index or a revision), no search
is needed. The operations are replayed through the model in that order, a change before the reads at
the same position, and each answer is compared. The order must also respect real time: no operation
may have ended before an earlier one of the order began. The latest invocation so far is enough to
check that.

An order that passes is a proof. An order that fails proves only that the positions do not explain
the answers; another order might. Operations of unknown outcome have no position. They are placed
where an answer needs them: up to four that build on each other (such as a delete, then a
compare-and-set that expects nothing). Not every place is tried, so a failure may be uncertain
(`NoWitness.complete`).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from cluster.testing.check.history import Operation, Status
from cluster.testing.check.linearizable.models import ILLEGAL, Action, Model, State

_CHAIN_MAX: Final = 4
"""At most this many operations of unknown outcome are placed in a row for one answer."""
_STEPS_MAX: Final = 20_000
"""Steps per answer that needs them: enough for all pairs of 140, and a tenth of a second."""


@dataclass(frozen=True, slots=True)
class NoWitness:
    """Why the committed order fails, and the operations that show it."""

    reason: str
    operations: tuple[Operation, ...]
    complete: bool = True
    """Whether this is certain: no place for the operations of unknown outcome could change it."""


def has_positions(operations: Sequence[Operation]) -> bool:
    """Tell whether every completed operation has a position."""
    return all(op.position is not None for op in operations if op.status is Status.OK)


def check_witness(operations: Sequence[Operation], model: type[Model]) -> NoWitness | None:
    """Check the operations on one object. None: the order of their positions explains every answer."""
    return _Replay(operations, model).run()


class _Replay:
    """One pass over the operations in the order of their positions."""

    def __init__(self, operations: Sequence[Operation], model: type[Model]) -> None:
        self._model = model(operations)
        self._placed: list[tuple[int, bool, int, Operation, Action]] = []
        self._loose: list[tuple[Operation, Action]] = []
        """Operations of unknown outcome and position, by invocation."""
        for op in operations:
            action = model.action(op)
            if action is None:
                continue
            if op.position is None:
                assert op.status is Status.INFO, "has_positions was asked"
                self._loose.append((op, action))
            else:
                self._placed.append((op.position, model.is_read(action), op.call, op, action))
        self._placed.sort(key=lambda place: place[:3])
        self._state: State = self._model.initial
        self._chosen = False
        """Whether operations of unknown outcome were placed. Others might have fitted as well."""
        self._steps = 0
        """Steps left for the current answer."""
        self._latest: Operation | None = None
        """The operation in the order that was invoked last."""
        self._latest_sure: Operation | None = None
        """The same, without operations of unknown outcome."""

    def run(self) -> NoWitness | None:
        """Replay everything."""
        model = self._model
        for position, _, _, op, action in self._placed:
            after = model.step(self._state, action)
            if after is ILLEGAL:
                self._place_loose_ones(op, action)
                after = model.step(self._state, action)
            if after is ILLEGAL:
                reason = (
                    f"at position {position} the state is {model.show(self._state)}, which"
                    " contradicts"
                )
                others = self._chosen or any(loose.call <= op.ret for loose, _ in self._loose)
                return NoWitness(f"{reason}: {op}", (op,), complete=not others)
            self._state = after
            for latest in (self._latest_sure, self._latest):
                if latest is not None and op.ret < latest.call:
                    return NoWitness(
                        f"{op} ended before {latest} began, but comes after it in the order",
                        (op, latest),
                        complete=latest.position is not None,
                    )
            self._latest = _later(self._latest, op)
            self._latest_sure = _later(self._latest_sure, op)
        return None

    def _place_loose_ones(self, op: Operation, action: Action) -> None:
        """Place the fewest operations of unknown outcome that make `action` possible, if any do."""
        self._steps = _STEPS_MAX
        chain: tuple[int, ...] | None = None
        for length in range(1, _CHAIN_MAX + 1):
            chain = chain or self._chain(self._state, (), length, op.ret, action)
        self._chosen = self._chosen or chain is not None
        for number in chain or ():
            loose, change = self._loose[number]
            self._state = self._model.step(self._state, change)
            self._latest = _later(self._latest, loose)
        self._loose = [
            each for number, each in enumerate(self._loose) if number not in (chain or ())
        ]

    def _chain(
        self, state: State, used: tuple[int, ...], length: int, until: int, action: Action
    ) -> tuple[int, ...] | None:
        """Extend `used` by `length` operations that make `action` possible; None if there are none."""
        model = self._model
        for number, (loose, change) in enumerate(self._loose):
            if loose.call > until or self._steps <= 0:
                return None
            if number in used:
                continue
            self._steps -= 1
            after = model.step(state, change)
            if after is ILLEGAL:
                continue
            taken = (*used, number)
            if length > 1:
                found = self._chain(after, taken, length - 1, until, action)
                if found is not None:
                    return found
            elif model.step(after, action) is not ILLEGAL:
                return taken
        return None


def _later(one: Operation | None, other: Operation) -> Operation:
    """Return the one of two operations that was invoked later."""
    return other if one is None or other.call > one.call else one
