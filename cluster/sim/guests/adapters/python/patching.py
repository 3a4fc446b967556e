"""Replaces functions of the standard library."""

from __future__ import annotations

import types
from collections.abc import Callable
from typing import Any

Function = Callable[..., Any]


def patch(owner: object, **attributes: Any) -> None:
    """Replace attributes. Like the built-in that it replaces, a module's function never becomes a method."""
    for name, value in attributes.items():
        is_builtin = isinstance(owner, types.ModuleType) and isinstance(value, types.FunctionType)
        setattr(owner, name, value.__call__ if is_builtin else value)


def stand_in(real: type, **attributes: Any) -> Any:
    """Return a subclass to replace a built-in class. The instances of `real` count as its own."""

    class AnyInstance(type):
        def __instancecheck__(cls, value: object) -> bool:
            return type.__instancecheck__(real if cls is made else cls, value)

    made = AnyInstance(real.__name__, (real,), {"__module__": real.__module__, **attributes})
    return made
