"""Reads histories in log text. Each event is one line among other log lines.

    INFO  jepsen.util - 4	:invoke	:write	3
    INFO  jepsen.util - 4	:ok	:write	3

The text before the process, and the spaces between the words, do not matter. The text after the
value is an error message, and need not be EDN.

Other lines are skipped and counted, unless a verdict could depend on them. So a line is refused if
it resembles an event. A line that is no log message either is refused if an operation began before
it and never ends, because the line may be that end.
"""

import re
from collections.abc import Callable, Hashable, Iterator
from typing import Final

from cluster.common.text.plain import Tally
from cluster.testing.check.formats.event_fields import event_type, process_of
from cluster.testing.check.formats.read_edn import EdnReader
from cluster.testing.check.formats.text import numbered_lines
from cluster.testing.check.history import CLIENT_FUNCTIONS, NEMESIS, Event, EventType, HistoryError

_EVENT: Final = re.compile(
    r"(?:^|[\s:-])(?P<process>\d+|:?[A-Za-z][\w.-]{0,200}+)\s+:(?P<type>invoke|ok|fail|info)\b"
    r"(?:\s+:?(?P<f>[^\s,\[\]{}\"]+))?(?P<rest>.*)$"
)
_RESEMBLES_EVENT: Final = re.compile(
    r"""(?:^|[-:]\s)\s*+"?\d++"?[\s,;|]*+"?(?::[a-z]++(?:[\s,;|"]++:|\s*$)|:?(?:invoke|ok|fail|info)\b)"""
    r"|(?:^|[-:]\s)\s*+:(?:invoke|ok|fail)\s++:\w|\s:(?:invoke|ok|fail)\t"
    rf"|:(?:invoke|ok|fail)[\s,;|]++:(?:{'|'.join(sorted(CLIENT_FUNCTIONS))})(?![\w-])",
    re.IGNORECASE,
)
"""A process with a misspelt type or with other separators, or a type without a process."""
_SECOND_EVENT: Final = re.compile(r"\d\s++:(?:invoke|ok|fail|info)\s++:\w")
_QUOTED: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"')
_MESSAGE: Final = re.compile(
    r"\s*+(?:[#;]|//|at \S+\(|Caused by: )"
    r"|.{0,100}?\b(?:TRACE|DEBUG|INFO|WARN|WARNING|ERROR|FATAL)\b.{0,200}?[-:]\s++[^\d\s]"
)
"""A comment, a line of a stack trace, or a logger's message that does not begin with a process."""
_FORM: Final = "PROCESS :invoke|:ok|:fail|:info :f VALUE"


def read_log(
    pieces: Iterator[str], *, warn: Callable[[str], None] = lambda _: None
) -> Iterator[Event]:
    """Yield the events of a log, and tell `warn` which lines were skipped.

    Raises HistoryError, also if no line is an event.
    """
    reader, skipped = EdnReader(), Tally()
    found, unreadable = False, 0
    begun: dict[Hashable, int] = {}
    for number, line in numbered_lines(pieces):
        match = _EVENT.search(line)
        if match is None or match["process"] == ":type":  # the latter is a map in a report
            if _RESEMBLES_EVENT.search(line):
                raise HistoryError(number, f"this event cannot be read; expected: {_FORM}")
            skipped.add(number)
            unreadable = unreadable if _MESSAGE.match(line) else number
            continue
        found = True
        _check_alone(match["rest"], number)
        event = _event_of(match, number, reader)
        earlier = begun.pop(event.process, None)
        if event.type is EventType.INVOKE and event.process != NEMESIS:
            _check_end(earlier, unreadable)
            begun[event.process] = number
        yield event
    if not found:
        raise HistoryError(1, f"no event found; expected: {_FORM}")
    _check_end(min(begun.values(), default=None), unreadable)
    if skipped.count:
        warn(f"skipped {skipped.describe('without an event')}")


def _check_end(begun: int | None, unreadable: int) -> None:
    """Refuse an unreadable line after the invocation of an operation that never ends."""
    if begun is not None and begun < unreadable:
        raise HistoryError(
            unreadable,
            f"it cannot be read, and may end the operation of line {begun}; correct or remove it",
        )


def _check_alone(rest: str, line: int) -> None:
    """Refuse a second event in a line, which would be taken for the error message of the first."""
    if _SECOND_EVENT.search(rest) is None:
        return
    before, *after = _SECOND_EVENT.split(_QUOTED.sub("", rest), maxsplit=1)
    if after and sum(map(before.count, "[{(")) == sum(map(before.count, ")}]")):
        raise HistoryError(line, "two events in one line; put each on its own line")


def _event_of(match: re.Match[str], line: int, reader: EdnReader) -> Event:
    process = process_of(match["process"])
    type_ = event_type(match["type"], line)
    if process == NEMESIS:
        return Event(process, type_, match["f"] or "", line=line)
    if match["f"] is None:
        raise HistoryError(
            line, f"process {process} :{match['type']}: the name of the operation is missing"
        )
    try:
        values = reader.values_of(match["rest"])
    except HistoryError as error:
        if type_ in (EventType.INFO, EventType.FAIL):  # an error message; the value is not needed
            return Event(process, type_, match["f"], error=match["rest"].strip(), line=line)
        raise HistoryError(line, str(error).partition(": ")[2]) from None
    if len(values) > 1 and (
        type_ is EventType.INVOKE or (type_ is EventType.OK and isinstance(values[1], int | float))
    ):
        raise HistoryError(line, "more than one value; write [key value], [old new], or quote it")
    value = values[0] if values else None
    said = " ".join(str(word) for word in values[1:]) or None
    return Event(process, type_, match["f"], value, error=said, line=line)
