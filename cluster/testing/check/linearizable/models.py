"""Definitions of data types: what a single copy with one client at a time would answer.

A model translates each operation into an *action*, a hashable value. Operations with equal actions
are interchangeable, which saves work in the search. States are hashable too. `step` returns the
next state, or `ILLEGAL` if the action is impossible in this state.

A new data type is a subclass of `Model` and a line in `judge.JUDGES`.
"""

from abc import ABC, abstractmethod
from bisect import bisect_left
from collections.abc import Hashable, Iterable, Sequence
from typing import Any, ClassVar, Final, override

from cluster.testing.check.history import HistoryError, Operation, Status

Action = tuple[Any, ...]
"""(f, arguments and results): operations with equal actions are interchangeable."""
State = Hashable


class _Illegal:
    """The state after an impossible action."""

    @override
    def __repr__(self) -> str:
        return "ILLEGAL"


class _Unseen:
    """Any text that no get returns."""

    @override
    def __repr__(self) -> str:
        return "a string that no get returned"


ILLEGAL: Final = _Illegal()
UNSEEN: Final = _Unseen()


class Model(ABC):
    """One data type. The search creates an instance for each key, from the operations on that key."""

    name: ClassVar[str]
    functions: ClassVar[tuple[str, ...]]
    """The names of its operations."""
    is_opaque: ClassVar[bool] = False
    """Only `step` tells what an action does, so none counts as a read, and the search finds the useful ones itself."""
    initial: State = None

    def __init__(self, operations: Sequence[Operation] = ()) -> None:
        """Prepare for these operations. None of them failed."""
        del operations

    @classmethod
    def action(cls, operation: Operation) -> Action | None:
        """Return the action of an operation; None if it cannot matter. Raises HistoryError."""
        if operation.f not in cls.functions:
            raise HistoryError(
                operation.line,
                f"{operation.f!r} is not an operation of model {cls.name}, which supports"
                f" {', '.join(cls.functions)}; choose another --model",
            )
        if operation.status is Status.FAIL:
            return None
        return cls.translate(operation)

    @classmethod
    @abstractmethod
    def translate(cls, operation: Operation) -> Action | None:
        """Return the action of an operation that happened or may have happened."""

    @abstractmethod
    def step(self, state: State, action: Action) -> State | _Illegal:
        """Return the state after an action."""

    @staticmethod
    @abstractmethod
    def is_read(action: Action) -> bool:
        """Tell whether an action never changes the state."""

    def is_useful(self, after: State, enabled: Iterable[Action]) -> bool:
        """Tell whether the search should try an operation of unknown outcome.

        `after` is the state after it. `enabled` are the other actions that can come next. Return
        False only if every order works as well without the operation.
        """
        return True

    def can_reach(self, state: State, read: Action, changes: Iterable[Action]) -> bool:
        """Tell whether `changes`, in any order, can lead from `state` to a state that `read` returns.

        Return False only if that is certainly impossible.
        """
        return True

    @classmethod
    def required_state(cls, action: Action) -> tuple[Hashable] | None:
        """Return the state that an action needs, as a tuple of one; None if it needs no particular state."""
        del action
        return None

    @classmethod
    def resulting_state(cls, action: Action) -> tuple[Hashable] | None:
        """Return the state that an action always leaves, as a tuple of one; None if that depends."""
        del action
        return None

    def show(self, state: State) -> str:
        """Return a state as text."""
        return "nil" if state is None else repr(state)

    def objection(self, state: State, action: Action) -> str:
        """Say why an action is impossible in a state."""
        del action
        return f"finds {self.show(state)}"


class RegisterModel(Model):
    """A register with read, write and cas (write `new` if the value is `old`). It is nil at first."""

    name = "register"
    functions = ("read", "write", "cas")

    @classmethod
    @override
    def translate(cls, operation: Operation) -> Action | None:
        """See `Model.translate`. A read of unknown outcome says nothing."""
        if operation.f == "read":
            return ("read", operation.result) if operation.status is Status.OK else None
        if operation.f == "write":
            return ("write", operation.argument)
        pair = operation.argument
        if not isinstance(pair, tuple) or len(pair) != 2:
            raise HistoryError(operation.line, f"cas needs [old new], got {pair!r}")
        return ("cas", pair[0], pair[1])

    @override
    def step(self, state: State, action: Action) -> State | _Illegal:
        """See `Model.step`."""
        if action[0] == "write":
            after: State = action[1]
            return after
        if state != action[1]:
            return ILLEGAL
        return state if action[0] == "read" else action[2]

    @staticmethod
    @override
    def is_read(action: Action) -> bool:
        """See `Model.is_read`."""
        return bool(action[0] == "read")

    @override
    def is_useful(self, after: State, enabled: Iterable[Action]) -> bool:
        """See `Model.is_useful`. A value that is overwritten unread can be left out."""
        return any(action[0] != "write" and action[1] == after for action in enabled)

    @classmethod
    @override
    def required_state(cls, action: Action) -> tuple[Hashable] | None:
        """See `Model.sees`."""
        return None if action[0] == "write" else (action[1],)

    @classmethod
    @override
    def resulting_state(cls, action: Action) -> tuple[Hashable] | None:
        """See `Model.resulting_state`. It is the last value in a write or a cas."""
        return None if action[0] == "read" else (action[-1],)


class KvAppendModel(Model):
    """A text with put, append and get. It is empty at first, and nil reads as empty.

    If no get returns a text that begins with the current one, a put will replace it before anybody
    reads it. So its content does not matter, and all such texts are one state, `UNSEEN`. Otherwise
    every order of a few appends before a put would be a state of its own.
    """

    name = "kv-append"
    functions = ("get", "put", "append")
    initial = ""

    def __init__(self, operations: Sequence[Operation] = ()) -> None:
        """Collect all texts that a get returns."""
        actions = [action for op in operations if (action := self.action(op)) is not None]
        self._seen = sorted({action[1] for action in actions if action[0] == "get"})

    @classmethod
    @override
    def translate(cls, operation: Operation) -> Action | None:
        """See `Model.translate`."""
        if operation.f == "get":
            if operation.status is not Status.OK:
                return None
            return ("get", cls._text(operation, operation.result))
        return (operation.f, cls._text(operation, operation.argument))

    @staticmethod
    def _text(operation: Operation, value: Hashable) -> str:
        if value is None:
            return ""
        if not isinstance(value, str):
            raise HistoryError(operation.line, f"kv-append supports only strings, got {value!r}")
        return value

    @override
    def step(self, state: State, action: Action) -> State | _Illegal:
        """See `Model.step`."""
        if action[0] == "get":
            return state if state == action[1] else ILLEGAL
        if action[0] == "put":
            return self._known(action[1])
        return UNSEEN if state is UNSEEN else self._known(f"{state}{action[1]}")

    @staticmethod
    @override
    def is_read(action: Action) -> bool:
        """See `Model.is_read`."""
        return bool(action[0] == "get")

    @override
    def is_useful(self, after: State, enabled: Iterable[Action]) -> bool:
        """See `Model.helps`."""
        return after is not UNSEEN

    @override
    def can_reach(self, state: State, read: Action, changes: Iterable[Action]) -> bool:
        """See `Model.can_reach`. A text grows by appends, or a put replaces it."""
        text: str = read[1]
        if state is not UNSEEN and text.startswith(str(state)):
            return True
        return any(action[0] == "put" and text.startswith(action[1]) for action in changes)

    def _known(self, text: str) -> State:
        """Return the state for a text: the text itself, or UNSEEN."""
        place = bisect_left(self._seen, text)
        seen = place < len(self._seen) and self._seen[place].startswith(text)
        return text if seen else UNSEEN

    @override
    def show(self, state: State) -> str:
        """See `Model.show`. Of a long text, return the end, where it changes."""
        text = str(state)
        if state is UNSEEN:
            return text
        return repr(text) if len(text) <= 60 else f"…{text[-56:]!r} ({len(text)} characters)"


class CounterModel(Model):
    """A number with read and add; the amount may be negative. It is 0 at first."""

    name = "counter"
    functions = ("read", "add", "increment", "inc", "decrement", "dec")
    initial = 0

    @classmethod
    @override
    def translate(cls, operation: Operation) -> Action | None:
        """See `Model.translate`."""
        if operation.f == "read":
            if operation.status is not Status.OK:
                return None
            return ("read", cls.number(operation, operation.result))
        value = 1 if operation.argument is None else cls.number(operation, operation.argument)
        return ("add", -value if operation.f.startswith("dec") else value)

    @staticmethod
    def number(operation: Operation, value: Hashable) -> int:
        """Return a value if it is a whole number. Raises HistoryError otherwise."""
        if type(value) is not int:
            raise HistoryError(operation.line, f"{operation.f} needs an integer, got {value!r}")
        return value

    @override
    def step(self, state: State, action: Action) -> State | _Illegal:
        """See `Model.step`."""
        if action[0] == "add":
            assert isinstance(state, int)
            total: int = state + action[1]
            return total
        return state if state == action[1] else ILLEGAL

    @staticmethod
    @override
    def is_read(action: Action) -> bool:
        """See `Model.is_read`."""
        return bool(action[0] == "read")

    @override
    def can_reach(self, state: State, read: Action, changes: Iterable[Action]) -> bool:
        """See `Model.can_reach`. The bounds are the sum of all decrements and the sum of all increments."""
        assert isinstance(state, int)
        distance: int = read[1] - state
        amounts: list[int] = [action[1] for action in changes]
        return sum(min(0, n) for n in amounts) <= distance <= sum(max(0, n) for n in amounts)
