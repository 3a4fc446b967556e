"""Replaces functions of the standard library."""

from __future__ import annotations

import math
import operator
import types
from collections.abc import Callable
from typing import Any

from .errors import guarded

Function = Callable[..., Any]


def patch(owner: object, **attributes: Any) -> None:
    """Replace attributes, and guard the functions among them.

    Like the built-in that it replaces, a module's function never becomes a method.
    """
    for name, value in attributes.items():
        if not isinstance(value, types.FunctionType):
            setattr(owner, name, value)
        else:
            call: Any = guarded(value)
            setattr(owner, name, call.__call__ if isinstance(owner, types.ModuleType) else call)


def stand_in(real: type, **attributes: Any) -> Any:
    """Return a subclass to replace a built-in class. The instances of `real` count as its own."""

    class AnyInstance(type):
        def __instancecheck__(cls, value: object) -> bool:
            return type.__instancecheck__(real if cls is made else cls, value)

    made = AnyInstance(real.__name__, (real,), {"__module__": real.__module__})
    patch(made, **attributes)
    return made


def checked_seconds(seconds: Any) -> float:
    """Raise what the standard library raises for a wrong timeout, which must not reach the scheduler."""
    if not isinstance(seconds, float):
        return operator.index(seconds)
    if math.isnan(seconds):
        raise ValueError("Invalid value NaN (not a number)")
    return seconds
