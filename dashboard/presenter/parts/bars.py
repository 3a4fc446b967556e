"""Bars and small charts made of block characters, on scales with round maxima.

A row is a tuple of spans, and a span is (text, style name).
"""

from collections.abc import Iterable
from itertools import chain, groupby
from operator import itemgetter
from typing import Final

from dashboard.presenter.text import Row, Span

BLOCKS: Final = "▁▂▃▄▅▆▇█"
PARTS: Final = "▏▎▍▌▋▊▉█"


def nice_ceiling(value: float) -> float:
    """Return the smallest of 10, 20, 50, 100, … that is at least `value`."""
    top = 10.0
    while True:
        for factor in (1, 2, 5):
            if top * factor >= value:
                return top * factor
        top *= 10


def median_ceiling(moments: Iterable[Iterable[float]]) -> float:
    """Return a round maximum for a chart, from the values of all nodes at each moment.

    It covers each moment's median and not its maximum, because a node that catches up would dwarf the others.
    """
    # The comparison drops NaN, which stands for an unknown value.
    ordered = (sorted(value for value in values if value >= 0) for values in moments)
    return nice_ceiling(max((known[len(known) // 2] for known in ordered if known), default=0))


def sparkline(values: list[float | None], ceiling: float, cells: int) -> str:
    """Draw the last `cells` values as one-row bars from 0 to `ceiling`. None is blank, and 0 is the lowest bar."""
    signs = []
    for value in values[-cells:]:
        if value is None:
            signs.append(" ")
            continue
        level = int(min(1.0, value / ceiling) * (len(BLOCKS) - 1) + 0.5) if ceiling else 0
        signs.append(BLOCKS[level])
    return "".join(signs).rjust(cells)


def column(value: float | None, top: float, bars: int, line: int) -> str:
    """Return the character of a vertical bar on one `line` (from 1 at the bottom) of a chart `bars` lines high.

    The value `top` fills all lines. Zero is a thin line at the bottom, and an unknown value is
    blank.
    """
    if value is None:
        return " "
    # The bar's height in eighths of a line, minus the lines below this one.
    eighths = round(value / top * bars * 8) - (line - 1) * 8
    if eighths <= 0:
        return "▁" if line == 1 else " "
    return BLOCKS[min(8, eighths) - 1]


def bar(share: float, room: int) -> str:
    """Return a horizontal bar that fills `share` of `room` cells, such as "██▌". Only 0 gives an empty one."""
    eighths = round(share * room * 8)
    if share > 0 and eighths == 0:
        eighths = 1
    whole, rest = divmod(eighths, 8)
    return "█" * whole + (PARTS[rest - 1] if rest else "")


def meter(share: float, room: int, style: str) -> list[Span]:
    """Return a thin horizontal bar that fills `share` of `room` cells, with a dim line for the rest.

    Unlike `bar`, it does not touch the one in the next row. Any share above 0 fills at least one cell.
    """
    filled = min(room, max(1 if share > 0 else 0, round(share * room)))
    return [("━" * filled, style), ("─" * (room - filled), "frame")]


def merged(cells: Iterable[Span]) -> list[Span]:
    """Join adjacent spans of the same style into one span."""
    runs = groupby(cells, itemgetter(1))
    return [("".join([text for text, _ in run]), style) for style, run in runs]


def side_by_side(*panes: Iterable[Row]) -> tuple[Row, ...]:
    """Join panes of the same height."""
    return tuple(tuple(chain(*rows)) for rows in zip(*panes, strict=True))
