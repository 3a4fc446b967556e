"""Values in a history. All are hashable, and some exist in EDN but not in JSON."""

from collections.abc import Hashable
from contextlib import suppress
from enum import Enum
from typing import Any, Final, override

DEPTH_MAX: Final = 200
"""Levels of collections in a value."""


class Keyword(str):
    """An EDN keyword without its colon. It equals the string with the same letters."""

    __slots__ = ()

    @override
    def __repr__(self) -> str:
        """Return the keyword as EDN writes it."""
        return f":{self}"


class Table(dict[Hashable, Hashable]):
    """A map that is never changed, so it can be hashed."""

    __slots__ = ()

    @override
    def __hash__(self) -> int:  # type: ignore[override]  # a dict has no hash; this one is never changed
        return hash(frozenset(self.items()))


class Boolean(Enum):
    """Stands in for Python's booleans, which equal 1 and 0."""

    TRUE = True
    FALSE = False

    @override
    def __repr__(self) -> str:
        """Return the value as JSON and EDN write it."""
        return self.name.lower()

    __str__ = __repr__


_PLAIN: Final = frozenset((int, str, type(None), Keyword))
"""Almost all values have one of these types."""


def freeze(value: Any, *, depth: int = 0) -> Hashable:
    """Return a JSON value in hashable form: lists become tuples, objects become tables.

    Raises RecursionError if it has more than `DEPTH_MAX` levels.
    """
    if type(value) in _PLAIN:
        return value  # type: ignore[no-any-return]  # its type was checked in the line above
    if depth > DEPTH_MAX:
        raise RecursionError
    if isinstance(value, list):
        return tuple([freeze(item, depth=depth + 1) for item in value])
    if isinstance(value, dict):
        if value.keys() == {"base64"} and isinstance(value["base64"], str):
            with suppress(ValueError):  # a map that only looks like encoded bytes
                return _bytes_of(value["base64"])
        return Table((key, freeze(item, depth=depth + 1)) for key, item in value.items())
    assert isinstance(value, Hashable)
    return value


def exact(value: Hashable) -> Hashable:
    """Return a value in which no boolean equals a number."""
    if type(value) in _PLAIN:
        return value
    if isinstance(value, tuple | frozenset) and not _PLAIN.issuperset(map(type, value)):
        items = map(exact, value)
        return tuple(items) if isinstance(value, tuple) else frozenset(items)
    if isinstance(value, Table):
        return Table((exact(key), exact(item)) for key, item in value.items())
    return Boolean(value) if isinstance(value, bool) else value


def thaw(value: Hashable) -> Any:
    """Return a value for `json.dumps`: sets become sorted lists, and keys of maps become strings."""
    if isinstance(value, tuple):
        return [thaw(item) for item in value]
    if isinstance(value, Table):
        return {_name(key): thaw(item) for key, item in value.items()}
    if isinstance(value, frozenset):
        return [thaw(item) for item in sorted(value, key=repr)]
    if isinstance(value, bytes):
        return _text_or_base64(value)
    return value.value if isinstance(value, Boolean) else value


def _name(key: Hashable) -> str:
    return key if isinstance(key, str) else str(thaw(key))


def _bytes_of(text: str) -> bytes:
    import base64

    return base64.b64decode(text, validate=True)


def _text_or_base64(value: bytes) -> Any:
    import base64

    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(value).decode()}
