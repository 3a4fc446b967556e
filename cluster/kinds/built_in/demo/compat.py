"""What earlier releases of the demo offered. Old module paths are in `wal.common.moved`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import fields
from functools import wraps
from types import MethodType
from typing import Any, Final, TypeVar

from cluster.check.finding import Finding
from cluster.kinds.built_in.audit import StoreAudit, check_audit
from cluster.kinds.built_in.demo.tour import TourEvent, check_steps
from cluster.kinds.built_in.inspector import BuiltInInspector
from cluster.load.demo import Acknowledged

_Class = TypeVar("_Class", bound=type)
_FIELDS: Final = {one.name for one in fields(BuiltInInspector)} - {"cluster", "evidence"}
_MEMBERS: Final = _FIELDS | {name for name in dir(BuiltInInspector) if not name.startswith("_")}


def judge_demo(
    found: StoreAudit, acked: Acknowledged, faults: Sequence[TourEvent]
) -> list[Finding]:
    """Return the findings on the data and on the steps of the tour."""
    return [*check_audit(found, acked), *check_steps(faults)]


def with_inspector_members(cls: _Class) -> _Class:
    """Let `demo.now` stand for `demo.inspector.now`, and so on. `Demo` once was its own inspector."""
    for name in _MEMBERS:
        setattr(cls, name, _Forwarded(name))
    play = vars(cls)["play"]

    @wraps(play)
    def with_overrides(demo: Any, *given: Any, **named: Any) -> Iterator[None]:
        follow_overrides(demo)
        steps: Iterator[None] = play(demo, *given, **named)
        return steps

    cls.play = with_overrides  # type: ignore[attr-defined]  # `Demo` has it
    return cls


def follow_overrides(demo: Any) -> None:
    """Let the inspector use the members that a subclass of `Demo` has replaced."""
    for name in _MEMBERS:
        if not isinstance(getattr(type(demo), name), _Forwarded):
            setattr(demo.inspector, name, getattr(demo, name))


class _Forwarded(property):
    """A member of the inspector. An override reaches the original by `super()` or as `Demo.see(self, ...)`."""

    def __init__(self, name: str) -> None:
        super().__init__(self._get, lambda demo, value: setattr(demo.inspector, name, value))
        self._name = name

    def __call__(self, demo: Any, *given: Any, **named: Any) -> Any:
        return self._get(demo)(*given, **named)

    def _get(self, demo: Any) -> Any:
        if self._name in _FIELDS or getattr(type(demo), self._name) is self:
            return getattr(demo.inspector, self._name)
        original = getattr(type(demo.inspector), self._name)
        return MethodType(original, demo.inspector) if callable(original) else original
