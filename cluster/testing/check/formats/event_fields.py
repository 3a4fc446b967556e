"""Builds an event from its fields. All formats use it."""

import math
import re
from collections.abc import Hashable, Mapping
from typing import Any, Final

from cluster.testing.check.formats.extra_fields import KNOWN, ExtraFields
from cluster.testing.check.formats.values import Keyword, freeze
from cluster.testing.check.history import NEMESIS, Event, EventType, HistoryError, Unnamed

TRANSACTION: Final = "txn"
"""The `f` of a transaction, also if the event has none."""

_VAGUE: Final = (EventType.INFO.value, EventType.FAIL.value)
"""Ends of a transaction that do not tell its steps."""
_TYPES: Final = {member.value: member for member in EventType}


def event_of(fields: Mapping[Any, Any], line: int, extras: ExtraFields | None = None) -> Event:
    """Return the event that a map describes. Raises HistoryError if it is not an event."""
    if not KNOWN.issuperset(fields):
        fields = _plain_names(fields)
    value = freeze(fields.get("value"))
    f = fields.get("f")
    if f is None and (_is_transaction(value) or (value is None and fields.get("type") in _VAGUE)):
        f = TRANSACTION
    if "type" not in fields or ("process" not in fields and f != TRANSACTION):
        missing = "type" if "type" not in fields else "process"
        raise HistoryError(line, f"the event has no {missing!r}; it needs process, type and f")
    process = process_of(fields["process"]) if "process" in fields else Unnamed(f"line {line}")
    type_ = event_type(fields["type"], line)
    if isinstance(f, Keyword) and "/" in f:
        f = Keyword(f.rpartition("/")[2])
    f = f.removeprefix(":") if isinstance(f, str) else ""
    if not f and process != NEMESIS:
        raise HistoryError(line, "the event has no 'f', the name of the operation")
    if fields.get("final?") is True and (f, type_, value) == ("read", EventType.INVOKE, None):
        value = "final"  # as raftdeck's own histories mark a final read
    error, time = fields.get("error"), fields.get("time")
    fraction = time if type(time) is float and math.isfinite(time) and time % 1 else None
    event = Event(
        process,
        type_,
        f,
        value,
        freeze(fields.get("key")),
        None if fraction else _integer(fields, "time", line),
        _integer(fields, "position", line),
        None if error is None else _words(error),
        line,
        _integer(fields, "index", line),
        fraction,
    )
    if extras is not None:
        extras.add(event, fields)
    return event


def _plain_names(fields: Mapping[Any, Any]) -> dict[Any, Any]:
    """Return the fields without the namespaces: `:type`, `:jepsen/type` and `type` are the same.

    A name keeps its namespace if the plain name is taken. So does one like `:raft/index` in an
    event whose own fields have none.
    """
    is_plain = "process" in fields and "type" in fields
    found = {}
    for name, value in fields.items():
        plain = str(name).removeprefix(":").rpartition("/")[2]
        is_foreign = is_plain and plain not in ("f", "key", "value")
        found[name if is_foreign or plain in fields or plain in found else plain] = value
    return found


def _is_transaction(value: Hashable) -> bool:
    """Tell whether a value is `[[f key value] …]`. Elle's examples have no `f`."""
    return (
        isinstance(value, tuple)
        and bool(value)
        and all(isinstance(step, tuple) and len(step) == 3 for step in value)
    )


def process_of(value: Any) -> Hashable:
    """Return a process: a number or a name. A keyword or nil is the nemesis."""
    if type(value) is int:
        return value
    if (
        value is None
        or isinstance(value, Keyword)
        or (isinstance(value, str) and value.startswith(":"))
    ):
        return NEMESIS
    if isinstance(value, str):
        name = value
        if re.fullmatch(r"-?[0-9]{1,40}", name):
            return int(name)
        return name
    return freeze(value)


def event_type(value: Any, line: int) -> EventType:
    """Return the type that a word names."""
    found = _TYPES.get(value.removeprefix(":")) if isinstance(value, str) else None
    if found is None:
        raise HistoryError(line, f"invalid type {value!r}; expected one of {', '.join(_TYPES)}")
    return found


def _integer(fields: Mapping[Any, Any], name: str, line: int) -> int | None:
    value = fields.get(name)
    if value is None or type(value) is int:
        return value
    if type(value) is float and value.is_integer():
        return int(value)
    raise HistoryError(line, f"{name} must be an integer, got {value!r}")


def _words(value: Any) -> str:
    if isinstance(value, (list, tuple)):
        return " ".join(_words(item) for item in value)
    return str(value)
