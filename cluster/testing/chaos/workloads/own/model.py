"""Lets the search for a linearization use a user's class `Model`, whose methods change their object.

The search needs states that never change and can be compared. So each step runs on a copy of the object, and
two objects are the same state if their attributes are equal. Every step is computed once.
"""

import copy
from collections import deque
from collections.abc import Hashable, Mapping, MutableMapping, MutableSequence, MutableSet, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, ClassVar, Final, override

from cluster.kinds.server.clients.runner import Passing, method_layers, passing_by_name
from cluster.testing.chaos.workloads.own.file import WorkloadFile
from cluster.testing.check.formats.values import exact, freeze, thaw
from cluster.testing.check.history import FINAL, Operation, Status, shown
from cluster.testing.check.linearizable.models import ILLEGAL, Action, Model, State

BEFORE_CRASH: Final = "before the last crash"
AFTER_CRASH: Final = "after the last crash"
"""Like `FINAL`, these mark a request in the history. See `rereading`."""
_STEPS_KEPT: Final = 4_096
"""The search comes back only to recent states, and each kept step holds a whole object."""
_STEPS_REPEATED: Final = 200
"""So many first steps run twice, to find a model that depends on anything but its attributes."""
_UNANSWERED: Final = object()
_PLAIN: Final = frozenset((int, str, type(None), bytes))


def mark_of(op: Operation) -> str:
    """Return the mark of an operation; empty if `requests` has yielded it."""
    match op.argument:
        case str(mark) | (str(mark), _) if mark in (FINAL, BEFORE_CRASH, AFTER_CRASH):
            return mark
    return ""


def fields_of(op: Operation) -> Hashable:
    """Return the fields of the request that an operation records; None if it has none."""
    if not mark_of(op):
        return op.argument
    return op.argument[1] if isinstance(op.argument, tuple) else None


def check_model(
    file: WorkloadFile, model: type, request: Mapping[str, Any], line: int | None
) -> None:
    """Raise `WorkloadFileError` unless the model has a method that takes a request."""
    kind, fields = request["type"], tuple(name for name in request if name != "type")
    if _passing(model, kind.replace("-", "_"), fields) is None:
        head = f"def {kind.replace('-', '_')}({', '.join(('self', *fields))})"
        raise file.mistake(line, f"Model has no method for this {kind}; it needs: {head}")


def unchanging_types(model: type, requests: Sequence[Mapping[str, Any]]) -> set[str]:
    """Return the types of some requests that never change a model, if others do. The judge reports its mistakes."""
    changing = set()
    try:
        instance = model()
        for request in requests:
            before, fields = _comparable(_attributes(instance)), copy.deepcopy(dict(request))
            _answer(instance, fields.pop("type").replace("-", "_"), fields)
            if _comparable(_attributes(instance)) != before:
                changing.add(request["type"])
    except Exception, SystemExit:  # the user's code may raise anything
        return set()
    return {request["type"] for request in requests} - changing if changing else set()


@lru_cache(maxsize=256)
def _passing(model: type, name: str, fields: tuple[str, ...]) -> Passing | None:
    """Return how a method gets these fields by their names; None if it does not take them."""
    layers = method_layers(model, name)
    if not layers:
        return None
    passing = passing_by_name(layers, {x: x for x in fields})
    try:
        layers[-1].signature.bind(*passing.by_position, **passing.by_keyword)
    except TypeError:
        return None
    return passing


def _answer(instance: object, name: str, fields: Mapping[str, Any]) -> object:
    model: type = type(instance)
    passing = _passing(model, name, tuple(fields))
    assert passing is not None, "`check_model` has accepted the request"
    return passing.call(getattr(instance, name), fields)


@dataclass(frozen=True, slots=True, eq=False)
class _State:
    """An object of the user's class that is no longer changed."""

    instance: object
    attributes: Hashable
    _hash: int = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "_hash", hash(self.attributes))

    @override
    def __hash__(self) -> int:
        return self._hash

    @override
    def __eq__(self, other: object) -> bool:
        return self is other or (isinstance(other, _State) and self.attributes == other.attributes)


def _attributes(value: object) -> dict[str, object]:
    slots = (name for kind in type(value).__mro__ for name in getattr(kind, "__slots__", ()))
    found = {name: getattr(value, name, None) for name in slots if not name.startswith("__")}
    return found | getattr(value, "__dict__", {})


def _comparable(value: Any) -> Hashable:
    """Return a value that is equal for two objects only if they behave alike. The order of a dict counts."""
    if type(value) in _PLAIN or callable(value):
        return value  # type: ignore[no-any-return]  # such values are hashable
    if isinstance(value, list | tuple | deque):
        return type(value), *map(_comparable, value)
    if isinstance(value, dict):
        return type(value), *map(_comparable, value), *map(_comparable, value.values())
    if isinstance(value, set | frozenset):
        return frozenset(map(_comparable, value))
    kind: object = type(value)
    if attributes := _attributes(value):
        return kind, _comparable(attributes)
    # Anything else, such as an iterator, may differ in ways that only its copy protocol tells.
    if isinstance(value, Hashable) and type(value).__eq__ is not object.__eq__:
        return type(value), value
    return kind, _comparable(value.__reduce_ex__(4)[1:3])


class _OwnModel(Model):
    """An action is the type of a request, its fields, and its answer."""

    name = "of the workload"
    is_opaque = True
    file: ClassVar[WorkloadFile]
    own: ClassVar[type]

    def __init__(self, operations: Sequence[Operation] = ()) -> None:
        del operations
        self._line = self.file.line_of(vars(self.own).get("__init__"))
        with self.file.running("Model()", self._line):
            self.initial = self._state(self.own())
        self._repeats = _STEPS_REPEATED
        self._apply = lru_cache(_STEPS_KEPT)(self._checked)

    @classmethod
    @override
    def translate(cls, operation: Operation) -> Action | None:
        """See `Model.translate`."""
        answer = exact(operation.result) if operation.status is Status.OK else _UNANSWERED
        return operation.f, exact(fields_of(operation)), answer

    @override
    def step(self, state: State, action: Action) -> State:
        """See `Model.step`."""
        after, answer = self._apply(state, *action[:2])
        return after if action[2] is _UNANSWERED or action[2] == answer else ILLEGAL

    @staticmethod
    @override
    def is_read(action: Action) -> bool:
        """See `Model.is_read`. Nothing is known of a user's methods."""
        del action
        return False

    @override
    def show(self, state: State) -> str:
        """See `Model.show`."""
        assert isinstance(state, _State)
        with self.file.running("the repr of an attribute of Model"):
            return ", ".join(f"{k}={shown(v)}" for k, v in _attributes(state.instance).items())

    @override
    def objection(self, state: State, action: Action) -> str:
        """See `Model.objection`."""
        return f"Model answers {shown(self._apply(state, *action[:2])[1])} with {self.show(state)}"

    def _checked(self, state: _State, kind: str, fields: Hashable) -> tuple[_State, Hashable]:
        name = kind.replace("-", "_")
        found = self._call(state, name, fields)
        self._repeats -= 1
        if self._repeats >= 0 and found != self._call(state, name, fields):
            raise self.file.mistake(
                self._line_of(name),
                f"Model.{name} gave two results for the same state and request; a model keeps all"
                " its state in self, and makes no choices; if several answers are correct, write a function judge(operations)",
            )
        return found

    def _call(self, state: _State, name: str, fields: Hashable) -> tuple[_State, Hashable]:
        line = self._line_of(name)
        with self.file.running("the copy of a Model", self._line):
            instance = copy.deepcopy(state.instance)
        with self.file.running(f"Model.{name}", line):
            answer = _answer(instance, name, thaw(fields) or {})
        answer = self.file.as_json(answer, line, f"the answer of Model.{name}")
        with self.file.running("the comparison of two objects of Model", line):
            after = self._state(instance)
        return state if after == state else after, exact(freeze(answer))

    def _line_of(self, name: str) -> int | None:
        try:
            return self.file.line_of(getattr(self.own, name))
        except Exception:  # the `__get__` of a decorator may need an object
            return None

    @staticmethod
    def _state(instance: object) -> _State:
        return _State(instance, _comparable(_attributes(instance)))


def model_of(read: WorkloadFile, model: type, operations: Sequence[Operation]) -> type[Model]:
    """Return a user's class as a model for these operations. Raises `WorkloadFileError`."""
    for name, value in (pair for kind in model.__mro__ for pair in vars(kind).items()):
        if isinstance(value, MutableSequence | MutableMapping | MutableSet) and name[:2] != "__":
            text = f"all objects of Model would share {name}; set self.{name} in __init__"
            raise read.mistake(None, text)
    for op in operations:
        fields: object = fields_of(op) or {}
        if not isinstance(fields, Mapping):
            raise read.mistake(None, f"this workload cannot have sent {op}")
        check_model(read, model, {**fields, "type": op.f}, None)

    class OfFile(_OwnModel):
        file, own = read, model
        functions = tuple({op.f for op in operations})

    return OfFile
