"""Reads the fields of JSON records and chooses their types, for tables, views and files alike."""

import contextlib
import json
import math
import re
import sys
from collections.abc import Iterable
from typing import Any, Final

import msgspec

from cluster.services.sql.catalog import Columns, Kind

EXACT_MAX: Final = 1 << 53
"""A float holds every integer up to this one."""
_KINDS: Final[dict[type, Kind]] = {int: "int", float: "float", str: "text", bool: "bool"}
_WIDENING: Final[tuple[Kind, ...]] = ("bool", "text", "int", "float")
"""A field has the last of these types that any of its values has. As text, 9 would be above 100."""
_FIELDS: Final = msgspec.json.Decoder(dict[str, Any])
_SURROGATE: Final = re.compile("[\ud800-\udfff]")


def text_of(value: str | bytes) -> str:
    """Return a record without its byte order mark. Bytes of an unknown encoding become surrogates."""
    content = value.encode() if isinstance(value, str) else value
    encoding = json.detect_encoding(content)
    return content.decode(encoding, "surrogateescape" if "utf-8" in encoding else "replace")


def object_of(value: str | bytes) -> dict[str, Any] | None:
    """Return the fields of a JSON object, or None for any other value.

    A NaN or a string in an unknown encoding does not hide the other fields.
    """
    with contextlib.suppress(ValueError, RecursionError):
        return _FIELDS.decode(value)
    text = text_of(value).strip()
    if text.startswith("{"):
        with contextlib.suppress(ValueError, RecursionError):
            return dict(json.loads(text, strict=False))
    return None


def is_unicode(text: str) -> bool:
    """Tell whether a string can be encoded as UTF-8."""
    return text.isascii() or not _SURROGATE.search(text)


def is_storable(value: object) -> bool:
    """Tell whether strict JSON can hold a value from `object_of`."""
    try:
        json.dumps(value, allow_nan=False, ensure_ascii=False).encode()
    except ValueError, RecursionError:
        return False
    return True


def kind_of(value: object) -> Kind | None:
    """Return the type of a number, a string or a boolean. `8.0` is a float."""
    return _KINDS.get(type(value))


def is_wider(kind: Kind, other: Kind) -> bool:
    """Tell whether a value of the first type changes the type of a field that has the other."""
    return _WIDENING.index(kind) > _WIDENING.index(other)


def widest(columns: Iterable[tuple[str, Kind]]) -> Columns:
    """Return the widest type of each name."""
    found: Columns = {}
    for name, kind in columns:
        if name not in found or is_wider(kind, found[name]):
            found[name] = kind
    return found


def kinds_in(objects: Iterable[dict[str, Any]]) -> Columns:
    """Choose a type for each field that has numbers, strings or booleans. The order of the objects has no effect."""
    return widest(
        (name, kind)
        for fields in objects
        for name, value in fields.items()
        if (kind := kind_of(value))
    )


def typed(kind: Kind, value: Any) -> tuple[Any, str]:
    """Return a value as its column holds it, and the problem with it, if any. Text holds every value.

    Segments store these sentences, and `misfits` reads them.
    """
    own = _KINDS.get(type(value))
    if value is None:
        return None, ""
    if kind == "text" != own:
        return _escaped(json.dumps(value, ensure_ascii=False)), ""
    if kind == "text" and not is_unicode(value):
        return _escaped(value), "is not UTF-8, and is read with escapes"
    if own == "float" and not math.isfinite(value):
        return None, "is NaN or infinite, and is read as NULL"
    if own == kind != "int":
        return value, ""
    if kind in ("int", "float") and own in ("int", "float"):
        return _number(kind, value)
    return (
        None,
        f"is not {'true or false' if kind == 'bool' else f'of type {kind}'}, and is read as NULL",
    )


def _escaped(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()


def _number(kind: Kind, value: float) -> tuple[float | None, str]:
    if kind == "float" and abs(value) <= sys.float_info.max:
        return float(value), "" if float(
            value
        ) == value else "is too long for a float, and is rounded"
    if kind == "int" and -(1 << 63) <= value < 1 << 63 and value == int(value):
        return int(value), ""
    return None, f"does not fit the type {kind}, and is read as NULL"
