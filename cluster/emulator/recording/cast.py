"""A recording as a film for a terminal: an asciicast, version 2 (docs.asciinema.org).

The first line is a JSON object, each other line an array `[seconds, code, text]`: "o" is what a
terminal is given, "m" a chapter. Times are those of the recording; `idle_time_limit` tells players
how long a pause they may show at most. A picture is painted whole once, and after that only where it
differs from the one before: that makes a film ten times smaller. Pure.
"""

import json
import re
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

from cluster.common.text.plain import printable
from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.narrator import words
from cluster.emulator.status.tables import headline, status_table

Draw = Callable[[ClusterFrame], str]
"""Draws a frame as lines of text, plain or with terminal colours."""

BYTES_MAX: Final = 64 << 20
"""Maximum size of one film: an hour of five nodes under load, at 5 pictures a second (20 KB per second)."""
EVENTS_SHOWN: Final = 8
GAP: Final = 8
"""Moving the cursor takes about as many bytes as writing this many cells."""

_PLAIN: Final = "\x1b[0m"
_BEGIN: Final = f"\x1b[?25l{_PLAIN}\x1b[2J"
"""Hides the cursor, resets the style and clears the screen."""
_END: Final = f"{_PLAIN}\x1b[?25h"
"""Resets the style and shows the cursor."""
_STYLE: Final = re.compile("(\x1b\\[[0-9;]*m)")
_Cell = tuple[str, str]
"""One position on the screen: the escape codes of its style, and its character."""


class Film(NamedTuple):
    """How to make a film. `idle_s` 0 means that pauses are not shortened."""

    width: int
    height: int
    title: str = ""
    idle_s: float = 0.0
    bytes_max: int = BYTES_MAX


def plain_picture(frame: ClusterFrame) -> str:
    """Draw a frame as plain text: its headline, its status table and its last events. This is the default drawing."""
    lines = [f"{_clock(event.unix_ms)}  {words(event)}" for event in frame.events[-EVENTS_SHOWN:]]
    picture = "\n".join([printable(headline(frame)), "", status_table(frame), "", *lines])
    return printable(picture, keep="\n")


def _clock(unix_ms: int) -> str:
    """Return the time of day (UTC)."""
    return f"{time.strftime('%H:%M:%S', time.gmtime(unix_ms // 1000))}.{unix_ms % 1000:03}"


def cast(
    frames: Iterable[ClusterFrame], events: Iterable[Event], film: Film, draw: Draw = plain_picture
) -> Iterator[str]:
    """Yield the lines of an asciicast: the pictures of all frames, and a marker per event.

    If it would grow beyond `film.bytes_max`, it ends early, with a marker that says so.
    """
    later_events = iter(events)
    event = next(later_events, None)
    begin_ms = -1  # the time of the first frame, once there is one
    time_s = 0.0
    used_bytes = 0
    previous_picture: list[str] = []
    for frame in frames:
        lines: list[str] = []
        if begin_ms < 0:
            begin_ms = frame.unix_ms
            lines.append(_header_line(film, begin_ms))
        time_s = (frame.unix_ms - begin_ms) / 1000
        while event is not None and event.unix_ms <= frame.unix_ms:
            event_s = min(time_s, max(0.0, (event.unix_ms - begin_ms) / 1000))
            lines.append(_line(event_s, "m", printable(event.text)))
            event = next(later_events, None)
        picture = draw(frame).splitlines()[: film.height]
        picture += [""] * (film.height - len(picture))
        if painted := _picture_changes(previous_picture, picture, film.width):
            lines.append(_line(time_s, "o", painted))
        previous_picture = picture
        used_bytes += sum(len(line.encode()) + 1 for line in lines)
        if used_bytes > film.bytes_max:
            yield _line(
                time_s, "m", f"truncated: the animation has reached {film.bytes_max >> 20} MiB"
            )
            break
        yield from lines
    # Leave the terminal usable: the cursor is visible and in the last row.
    if begin_ms >= 0:
        yield _line(time_s, "o", f"\x1b[{film.height};1H{_END}")


def _header_line(film: Film, begin_ms: int) -> str:
    """Return the first line of an asciicast."""
    header: dict[str, Any] = {
        "version": 2,
        "width": film.width,
        "height": film.height,
        "timestamp": begin_ms // 1000,
        "env": {"TERM": "xterm-256color"},
    }
    if film.idle_s:
        header["idle_time_limit"] = film.idle_s
    if film.title:
        header["title"] = printable(film.title)
    return json.dumps(header, ensure_ascii=False)


def _line(time_s: float, code: str, text: str) -> str:
    return json.dumps([round(time_s, 3), code, text], ensure_ascii=False)


def _picture_changes(before: list[str], after: list[str], width: int) -> str:
    """Return the terminal output that changes one picture into another. An empty `before` clears the screen first."""
    output = "" if before else _BEGIN
    old_rows = before or [""] * len(after)
    for row, (old, new) in enumerate(zip(old_rows, after, strict=True)):
        if new != old:
            output += _row_changes(row, _cells(old, width), _cells(new, width))
    return output


def _row_changes(row: int, old: list[_Cell], new: list[_Cell]) -> str:
    """Return the terminal output that changes one row into another.

    Fewer than `GAP` unchanged cells between two changes are written again, which costs less than
    moving the cursor.
    """
    changed_columns = [column for column, cell in enumerate(new) if cell != old[column]]
    output = ""
    style = ""
    last_written = -GAP  # so that the first change always moves the cursor
    for column in changed_columns:
        if column - last_written >= GAP:
            if output:
                output += _PLAIN
            output += f"\x1b[{row + 1};{column + 1}H"  # moves the cursor
            style = ""
            last_written = column - 1
        for cell_style, char in new[last_written + 1 : column + 1]:
            if cell_style != style:
                if style:
                    output += _PLAIN
                output += cell_style
                style = cell_style
            output += char
        last_written = column
    return output + _PLAIN if output else ""


def _cells(line: str, width: int) -> list[_Cell]:
    """Return a line as `width` cells, each with its escape codes for colours and its character."""
    cells: list[_Cell] = []
    style = ""
    for index, piece in enumerate(_STYLE.split(line)):
        is_escape_code = index % 2 == 1  # the split alternates between texts and codes
        if is_escape_code:
            style = "" if piece == _PLAIN else style + piece
        else:
            cells += [(style, char) for char in printable(piece)]
    padding = [("", " ")] * (width - len(cells))
    return cells[:width] + padding
