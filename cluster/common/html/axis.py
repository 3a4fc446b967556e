"""The time axis that the charts of a page share, and the bars and labels of their tracks."""

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from cluster.common.html.page import Element, element
from cluster.common.text import widths

WIDTH: Final = 1_140
LEFT: Final = 76
RIGHT: Final = WIDTH - 20
LANE: Final = 20
BUCKETS_MAX: Final = 300
"""A chart divides its time into at most so many parts, so its size does not depend on the run's."""
LETTER: Final = 7.3


@dataclass(frozen=True, slots=True)
class Drawing:
    """The content of one SVG chart."""

    elements: Sequence[Element]
    view_box: str


@dataclass(frozen=True, slots=True)
class Axis:
    """Runs from 0 to `length`."""

    length: float
    unit: str = " s"

    def x(self, at: float) -> float:
        """Return the place of a time. One outside of the axis is at its end."""
        return round(LEFT + (RIGHT - LEFT) * min(1, max(0, at / self.length)), 1)

    def bar(self, begin: float, end: float, lane: float, style: str, title: str) -> Element:
        """Return a bar with a tooltip. That of a fault is visible however short it is."""
        width = max(self.x(end) - self.x(begin), 1.5 if "fault" in style else 0)
        x, y = self.x(begin), lane * LANE
        return element("rect", style, tooltip=title, x=x, y=y, width=width, height=LANE - 3)

    def caption(self, begin: float, end: float, lane: float, text: str) -> Iterator[Element]:
        """Write as many words into a bar as fit."""
        while text and widths.cells(text) * LETTER + 6 > self.x(end) - self.x(begin):
            text = text.rpartition(" ")[0]
        if text:
            yield element("text", "inside", text, x=self.x(begin) + 4, y=lane * LANE + 13)

    def drawing(self, shapes: Sequence[Element], height: int) -> Drawing:
        """Return a chart with this axis below its shapes."""
        step = round_step(self.length / 12)
        step = step if self.unit else max(1, step)
        ticks = [
            element(
                "text",
                "soft middle",
                f"{n * step:.10g}{self.unit}",
                x=self.x(n * step),
                y=height + 20,
            )
            for n in range(int(self.length / step) + 1)
        ]
        return Drawing([*shapes, *ticks], f"0 -8 {WIDTH} {height + 30}")


def label(text: str, lane: float) -> Element:
    """Return the name of a track."""
    return element("text", "soft end", text, x=LEFT - 8, y=lane * LANE + 13)


def lanes_of(spans: Iterable[tuple[float, float]]) -> list[int]:
    """Give each span the first track that is free at its beginning."""
    ends: dict[int, float] = {}
    lanes = []
    for begin, end in spans:
        lanes.append(next((lane for lane, free in ends.items() if free <= begin), len(ends)))
        ends[lanes[-1]] = end
    return lanes


def round_step(least: float) -> float:
    """Return the next of 1, 2, 5, 10, … (or a tenth of them, and so on)."""
    power = 10.0 ** math.floor(math.log10(least))
    return next(power * factor for factor in (1, 2, 5, 10) if power * factor >= least)
