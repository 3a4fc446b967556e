"""Reads histories in JSON: raftdeck's own lines, an array of events, or Porcupine-style operations.

raftdeck's own format (`raftdeck.history/1`) has one event per line:

    {"schema": "raftdeck.history/1", "model": "register"}
    {"process": 0, "type": "invoke", "f": "write", "key": "k1", "value": 3, "time": 1200}
    {"process": 0, "type": "ok", "f": "write", "key": "k1", "value": 3, "time": 3400, "position": 7}

The first line may be missing, and may name the `consistency` that transactions must satisfy.
Lines that begin with `#` or `//` are skipped. `{"history": [ … ]}`
is a list of events. `time` is in ns of one clock. `position` is the place of the operation in the
committed order of its group, if the answer tells it. Bytes that are not text are written as
`{"base64": "…"}`.

A Porcupine-style line is one operation: `{"ClientId", "Input", "Call", "Output", "Return"}`, with
`Input` = `{"f", "key", "value"}` and `Output` = `{"value"}`, `{"failed": true}`, or null if
unknown.
"""

import contextlib
import io
import json
import re
import reprlib
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, Final

from cluster.common.text.plain import unique_fields
from cluster.testing.check.formats.event_fields import event_of
from cluster.testing.check.formats.extra_fields import ExtraFields
from cluster.testing.check.formats.text import extended, numbered_lines
from cluster.testing.check.formats.values import freeze
from cluster.testing.check.history import NEMESIS, Event, EventType, HistoryError

HISTORY_SCHEMA: Final = "raftdeck.history/1"
_HELD: Final = re.compile(r'\s*\{\s*"history"\s*:\s*\[')
"""An object that contains the list of events."""
_COMMENT_LINES: Final = re.compile(r"\A(?:\s*+(?:#|//)[^\n]*+\n)+")
_FIRST: Final = re.compile(r"\s*")
_NEXT: Final = re.compile(r"\s*,\s*")
_END: Final = re.compile(r"\s*\]")
_NUMBERS_MAX: Final = 100_000
"""Numbers in the cache. A full cache is cleared."""
_OPERATION: Final = ("ClientId", "Input", "Call", "Output", "Return", "Metadata")
_HUGE: Final = "a number has more than 4,300 digits"


def model_of(begin: bytes) -> str | None:
    """Return the model that the first line of a history in raftdeck's own format names, or None."""
    header = header_of(begin)
    return str(header.get("model")) if header else None


def header_of(begin: bytes) -> dict[str, Any]:
    """Return the first line of a history in raftdeck's own format; empty for any other."""
    text = begin.decode(json.detect_encoding(begin), "replace")  # it may end inside a character
    lines = map(str.strip, io.StringIO(text, newline=None))
    first = next((line for line in lines if line and not line.startswith(("#", "//"))), "")
    with contextlib.suppress(ValueError, RecursionError):  # another format, or not a history
        document = json.loads(first)
        if isinstance(document, dict) and document.get("schema") == HISTORY_SCHEMA:
            return document
    return {}


def read_json(pieces: Iterator[str], *, extras: ExtraFields | None = None) -> Iterator[Event]:
    """Yield the events of a JSON text. Its first piece must not be blank. Raises HistoryError."""
    begin = _COMMENT_LINES.sub(lambda found: "\n" * found[0].count("\n"), next(pieces, ""))
    is_whole = begin.lstrip().startswith("[") or _HELD.match(begin) is not None
    documents = _array(begin, pieces) if is_whole else _lines(chain((begin,), pieces))
    operations: list[tuple[int, dict[str, Any]]] = []
    has_events = False
    for line, document in documents:
        if "ClientId" in document:
            operations.append((line, document))
        elif "schema" in document and document.keys().isdisjoint(("process", "value")):
            if document["schema"] != HISTORY_SCHEMA:
                raise HistoryError(
                    line, f"unsupported schema {document['schema']!r}; expected {HISTORY_SCHEMA}"
                )
        else:
            event = event_of(document, line, extras)
            has_events = has_events or event.process != NEMESIS
            yield event
        if has_events and operations:
            raise HistoryError(line, "events and Porcupine's operations are mixed; use one form")
    yield from _events_of(operations, extras or ExtraFields())


class _Numbers(dict[str, int]):
    """Cache of whole numbers by their digits, since a history repeats the same numbers many times."""

    def __missing__(self, digits: str) -> int:
        if len(self) >= _NUMBERS_MAX:
            self.clear()
        found = self[digits] = int(digits)
        return found


def _decoder() -> json.JSONDecoder:
    return json.JSONDecoder(parse_int=_Numbers().__getitem__, object_pairs_hook=unique_fields)


def _refusal(error: ValueError, line: int) -> HistoryError:
    """Explain why valid JSON was refused: a huge number, or a repeated field."""
    return HistoryError(line, _HUGE if "integer string conversion" in str(error) else str(error))


def _lines(pieces: Iterable[str]) -> Iterator[tuple[int, dict[str, Any]]]:
    decode = _decoder().decode
    for number, line in numbered_lines(pieces):
        if not line.lstrip().startswith(("#", "//")):
            try:
                document = decode(line)
            except json.JSONDecodeError as error:
                raise HistoryError(
                    number, f"not valid JSON: {error.msg} (column {error.colno})"
                ) from None
            except ValueError as error:
                raise _refusal(error, number) from None
            yield number, _checked(document, number)


def _array(text: str, pieces: Iterator[str]) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield the items of a list one by one: all at once would take ten times the memory of the text."""
    held = _HELD.match(text)
    place = held.end() if held else text.index("[") + 1
    decode = _decoder().raw_decode
    number, gone, separator = 0, 0, _FIRST
    while (end := _END.match(text, place)) is None:
        try:
            found = separator.match(text, place)
            if found is None:
                raise json.JSONDecodeError("Expecting ',' delimiter", text, place)
            document, after = decode(text, found.end())
        except json.JSONDecodeError as error:  # or the item continues in the next piece
            rest = text[place:]
            longer = extended(rest, pieces)
            if len(longer) == len(rest):
                raise HistoryError(gone + error.lineno, f"not valid JSON: {error.msg}") from None
            gone += text.count("\n", 0, place)
            text, place = longer, 0
        except ValueError as error:
            raise _refusal(error, gone + text.count("\n", 0, place) + 1) from None
        else:
            number += 1
            yield number, _checked(document, number)
            place, separator = after, _NEXT
    rest = "".join((text[end.end() :], *pieces))
    try:
        json.loads("{" + rest.lstrip().removeprefix(",") if held else f"0 {rest}")
    except json.JSONDecodeError as error:
        gone += text.count("\n", 0, end.end())
        raise HistoryError(gone + error.lineno, f"not valid JSON: {error.msg}") from None


def _checked(document: Any, line: int) -> dict[str, Any]:
    if not isinstance(document, dict):
        raise HistoryError(line, f"an event must be an object, got {reprlib.repr(document)}")
    return document


def _events_of(
    operations: list[tuple[int, dict[str, Any]]], extras: ExtraFields
) -> Iterator[Event]:
    """Split operations into their events and sort these by time. Of equal times, calls come first."""
    ends: list[tuple[int, int, Event]] = []
    for number, (line, document) in enumerate(operations):
        call, asked = document.get("Call"), document.get("Input")
        if type(call) is not int or not isinstance(asked, Mapping) or "f" not in asked:
            raise HistoryError(
                line, "an operation needs ClientId, Call (an integer) and Input with 'f'"
            )
        # A client may continue after an operation without an answer, so each operation is its own process.
        process = f"{document['ClientId']}/{number}"
        f, key, value = str(asked["f"]), freeze(asked.get("key")), freeze(asked.get("value"))
        began = Event(process, EventType.INVOKE, f, value, key, call, line=line)
        outer = {name: item for name, item in document.items() if name not in _OPERATION}
        if misplaced := sorted(outer.keys() & {"key", "value"} - asked.keys()):
            raise HistoryError(
                line, f"misplaced field {misplaced[0]!r}; move it into Input or Output"
            )
        extras.add(began, {**outer, **asked})
        ends.append((call, 0, began))
        if (ended := _end_of(began, document)) is not None:
            extras.add(ended, {**outer, **document["Output"], "failed": None, "unknown": None})
            ends.append((document["Return"], 1, ended))
    ends.sort(key=lambda end: end[:2])
    return (event for _, _, event in ends)


def _end_of(began: Event, document: dict[str, Any]) -> Event | None:
    """Return the completion of a Porcupine-style operation; None if its outcome is unknown."""
    said, ret, line = document.get("Output"), document.get("Return"), began.line
    if said is None:
        if "Output" not in document and (ret is not None or document.keys() & {"output", "return"}):
            raise HistoryError(line, "Return without Output; write null if it is unknown")
        return None
    if not isinstance(said, Mapping):
        raise HistoryError(line, f"Output must be an object or null, got {reprlib.repr(said)}")
    for flag in ("unknown", "failed"):
        if said.get(flag) not in (None, True, False):
            raise HistoryError(
                line, f"{flag} must be true or false, got {reprlib.repr(said[flag])}"
            )
    if said.get("unknown"):
        return None
    if type(ret) is not int:
        raise HistoryError(line, f"Return must be an integer (ns), got {reprlib.repr(ret)}")
    if ret < document["Call"]:
        raise HistoryError(line, "Return is before Call; write Output null if there was no answer")
    error, position = said.get("error"), said.get("position")
    if error and said.keys().isdisjoint(("failed", "value")):
        raise HistoryError(line, "Output has an error; add 'failed' or 'unknown' to it")
    if position is not None and type(position) is not int:
        raise HistoryError(line, f"position must be an integer, got {position!r}")
    return began._replace(
        type=EventType.FAIL if said.get("failed") else EventType.OK,
        value=freeze(said.get("value")),
        time=ret,
        position=position,
        error=None if error is None else str(error),
    )
