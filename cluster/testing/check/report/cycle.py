"""Draws a cycle of transactions: a row of boxes, and an arrow from the last back to the first."""

from collections.abc import Iterator, Sequence
from typing import Final

from cluster.common.html.axis import WIDTH, Drawing
from cluster.common.html.page import Element, element
from cluster.testing.check.finding import Dependency

BOXES_MAX: Final = 7
"""So many fit the width of a page. In a longer cycle, one box stands for those in the middle."""
_BOX: Final = 72
_STEP: Final = 164


def draw_cycle(cycle: Sequence[Dependency]) -> Drawing:
    """Return the drawing of a cycle."""
    boxes = [(f"T{one.before.number}", one.kind, one.why) for one in cycle]
    if len(boxes) > BOXES_MAX:
        boxes[BOXES_MAX - 2 : -1] = [(f"{len(boxes) - BOXES_MAX + 1} more", *boxes[-2][1:])]
    return Drawing(list(_shapes(boxes)), f"0 0 {WIDTH} 66")


def _shapes(boxes: Sequence[tuple[str, str, str]]) -> Iterator[Element]:
    for place, (name, kind, why) in enumerate(boxes):
        x, first = 2 + place * _STEP, 2 + _BOX / 2
        yield element("rect", "bar bad", x=x, y=4, width=_BOX, height=28, rx=5)
        yield element("text", "order middle", name, x=x + _BOX / 2, y=22)
        if place + 1 < len(boxes):
            yield element("path", "edge", d=f"M{x + _BOX} 18H{x + _STEP - 2}m-7 -4l7 4l-7 4")
            yield element("text", "middle", kind, tooltip=why, x=x + (_BOX + _STEP) / 2, y=12)
        else:
            yield element("path", "edge", d=f"M{x + _BOX / 2} 32V58H{first}V34m-4 7l4 -7l4 7")
            yield element("text", "middle", kind, tooltip=why, x=first + place * _STEP / 2, y=52)
