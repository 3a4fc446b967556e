"""Decides whether the fields that no reader knows can be ignored.

A Jepsen test may add any field to an event, so an unknown field is no error by itself. It is an
error if it may hold the value, the key or the outcome: the event would then be judged as something
that it is not. A field that also appears beside a value is evidently not the value.
"""

from collections.abc import Mapping
from typing import Any, Final

from cluster.testing.check.history import NEMESIS, READS, Event, EventType, HistoryError

KNOWN: Final = frozenset(
    ("process", "type", "f", "value", "key", "time", "index", "position", "error", "final?")
)
_USUAL: Final = KNOWN | {"node", "exception", "debug"}
_VALUES: Final = frozenset(
    ("value", "values", "val", "v", "result", "res", "ret", "return", "output", "amount", "delta")
)
_KEYS: Final = frozenset(("key", "k", "register"))
_OUTCOMES: Final = frozenset(("ok", "success", "succeeded", "swapped", "applied"))
_NAMED_MAX: Final = 8


class ExtraFields:
    """The unknown fields of one history."""

    def __init__(self) -> None:
        self._names: dict[str, set[str]] = {}
        """Per field, the operations in which it appears beside a value."""
        self._valued: set[str] = set()
        """Operations that have a value at least once."""
        self._doubts: dict[tuple[str, str, bool], int] = {}
        """The first line without a value, by field, operation, and whether nil is written out."""

    def add(self, event: Event, fields: Mapping[Any, Any]) -> None:
        """Take note of the fields that an event was made of. Raises HistoryError."""
        if event.process == NEMESIS:
            return
        needs_value = event.type is (EventType.OK if event.f in READS else EventType.INVOKE)
        if needs_value and event.value is not None:
            self._valued.add(event.f)
        if _USUAL.issuperset(fields):
            return
        for field, content in fields.items():
            if field in _USUAL or content is None:
                continue
            name = str(field)
            _check_meaning(name, content, event)
            beside = self._names.setdefault(name, set())
            if event.value is not None:
                beside.add(event.f)
            elif needs_value and not name.endswith("?"):  # Clojure's name for a flag
                self._doubts.setdefault((name, event.f, "value" in fields), event.line)

    def conclude(self) -> list[str]:
        """Return the warnings. Raises HistoryError if a field may hold a missing value."""
        for (name, f, says_nil), line in self._doubts.items():
            if _word(name) in _VALUES:
                is_extra = f in self._names[name] and f in self._valued
            else:
                is_extra = bool(self._names[name]) or (says_nil and f in self._valued)
            if not is_extra:
                raise HistoryError(
                    line,
                    f"{f!r} has no value, but a field {name!r}; write it as 'value', or remove it",
                )
        names = ", ".join(f"{name!r:.40}" for name in list(self._names)[:_NAMED_MAX])
        more = ", ..." if len(self._names) > _NAMED_MAX else ""
        return [f"ignored unknown fields: {names}{more}"] if names else []


def _word(name: str) -> str:
    return name.strip(" :?").lower()


def _check_meaning(name: str, content: object, event: Event) -> None:
    """Refuse a field whose name says that it is the key, or that the operation did not succeed."""
    word, value = _word(name), event.value
    has_key = event.key is not None or (isinstance(value, tuple) and value[:1] == (content,))
    if word in _KEYS and event.type is EventType.INVOKE and not has_key:
        raise HistoryError(
            event.line, f"unexpected field {name!r}; write it as 'key', or remove it"
        )
    denies = content is False if word in _OUTCOMES else word in ("failed", "unknown") and content
    if denies and event.type is EventType.OK:
        raise HistoryError(
            event.line,
            f"{event.f!r} would count as ok, but its field {name!r} says otherwise;"
            " mark the operation as failed or unknown, or remove the field",
        )
