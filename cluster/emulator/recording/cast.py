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
"""Cells. Moving the cursor takes as many bytes as writing these."""

_PLAIN: Final = "\x1b[0m"
_BEGIN: Final = f"\x1b[?25l{_PLAIN}\x1b[2J"
_END: Final = f"{_PLAIN}\x1b[?25h"
_STYLE: Final = re.compile("(\x1b\\[[0-9;]*m)")
_Cell = tuple[str, str]


class Film(NamedTuple):
    """How to make a film. `idle_s` 0 means that pauses are not shortened."""

    width: int
    height: int
    title: str = ""
    idle_s: float = 0.0
    bytes_max: int = BYTES_MAX


def plain_picture(frame: ClusterFrame) -> str:
    """Return a frame as status tables. This is the default drawing."""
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
    waiting = iter(events)
    event = next(waiting, None)
    begin = -1
    at = 0.0
    used = 0
    before: list[str] = []
    for frame in frames:
        lines: list[str] = []
        if begin < 0:
            begin = frame.unix_ms
            lines.append(_head(film, begin))
        at = (frame.unix_ms - begin) / 1000
        while event is not None and event.unix_ms <= frame.unix_ms:
            moment = min(at, max(0.0, (event.unix_ms - begin) / 1000))
            lines.append(_line(moment, "m", printable(event.text)))
            event = next(waiting, None)
        picture = draw(frame).splitlines()[: film.height]
        picture += [""] * (film.height - len(picture))
        if painted := _changes(before, picture, film.width):
            lines.append(_line(at, "o", painted))
        before = picture
        used += sum(len(line.encode()) + 1 for line in lines)
        if used > film.bytes_max:
            yield _line(at, "m", f"truncated: the animation has reached {film.bytes_max >> 20} MiB")
            break
        yield from lines
    if begin >= 0:
        yield _line(at, "o", f"\x1b[{film.height};1H{_END}")


def _head(film: Film, begin_ms: int) -> str:
    head: dict[str, Any] = {"version": 2, "width": film.width, "height": film.height}
    head |= {"timestamp": begin_ms // 1000, "env": {"TERM": "xterm-256color"}}
    if film.idle_s:
        head["idle_time_limit"] = film.idle_s
    return json.dumps(
        head | ({"title": printable(film.title)} if film.title else {}), ensure_ascii=False
    )


def _line(at: float, code: str, text: str) -> str:
    return json.dumps([round(at, 3), code, text], ensure_ascii=False)


def _changes(before: list[str], after: list[str], width: int) -> str:
    """Return the text that changes one picture into another."""
    found = "" if before else _BEGIN
    old_rows = before or [""] * len(after)
    for at, (old, new) in enumerate(zip(old_rows, after, strict=True)):
        if new != old:
            found += _row_changes(at, _cells(old, width), _cells(new, width))
    return found


def _row_changes(row: int, old: list[_Cell], new: list[_Cell]) -> str:
    """Return the text that changes one row into another.

    A few unchanged cells cost less than moving the cursor.
    """
    changed = [at for at, cell in enumerate(new) if cell != old[at]]
    found = ""
    style = ""
    last = -GAP
    for at in changed:
        if at - last >= GAP:
            found += f"{_PLAIN if found else ''}\x1b[{row + 1};{at + 1}H"
            style = ""
            last = at - 1
        for sign_style, sign in new[last + 1 : at + 1]:
            if sign_style != style:
                found += (_PLAIN if style else "") + sign_style
                style = sign_style
            found += sign
        last = at
    return found + _PLAIN if found else ""


def _cells(line: str, width: int) -> list[_Cell]:
    """Return a line as this many cells, each with its colours and its sign."""
    found: list[_Cell] = []
    style = ""
    for place, part in enumerate(_STYLE.split(line)):
        if place % 2:
            style = "" if part == _PLAIN else style + part
        else:
            found += [(style, sign) for sign in printable(part)]
    return found[:width] + [("", " ")] * (width - len(found))
