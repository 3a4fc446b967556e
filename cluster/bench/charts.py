"""Line charts and bar charts as SVG elements, for the pages of the benches and the pictures of the manual."""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from cluster.common.html.page import Element, element, render
from cluster.emulator.status.symbols import UNKNOWN

_LEFT, _RIGHT, _HEIGHT = 58, 345, 150
VIEW_BOX: Final = f"0 -10 {_RIGHT + 5} {_HEIGHT + 36}"
_BAR_WIDTH, _BAR_STEP = 270, 36
_COLOURS: Final = ("#2b7bd6", "#e07b1f", "#1f9e89", "#a050c8", "#8a9097", "#d0455a")
_DASHED: Final = "stroke-dasharray: 5 4"

Curve = Mapping[int, float]
"""Values by their place on the horizontal axis."""


@dataclass(frozen=True, slots=True)
class Chart:
    """Curves over `axis`, by name. The scale of their values is logarithmic, unless it is `linear` from 0."""

    title: str
    curves: Mapping[str, Curve]
    axis: str = "nodes"
    linear: bool = False
    labels: Mapping[int, str] = field(default_factory=dict)
    """Texts for the horizontal axis, in place of its numbers."""
    spreads: Mapping[int, tuple[float, float]] = field(default_factory=dict)
    """The lowest and highest measurement at each place, in a linear chart with one curve."""
    dashed: Sequence[str] = field(default=(), kw_only=True)
    """The curves that are calculated, and not measured. They have no dots."""
    to_scale: bool = field(default=False, kw_only=True)
    """Whether the places are drawn by their numbers, and not at equal distances."""

    @property
    def places(self) -> list[int]:
        """The numbers on the horizontal axis."""
        return sorted({place for curve in (*self.curves.values(), self.labels) for place in curve})

    @property
    def colours(self) -> dict[str, str]:
        """The colour of each curve."""
        return dict(zip(self.curves, _COLOURS, strict=False))

    @property
    def has_zero(self) -> bool:
        """Whether a value is 0. Then the lowest line stands for 0."""
        return any(0 in curve.values() for curve in self.curves.values())

    @property
    def decades(self) -> range:
        """The powers of ten that enclose all values: at least two."""
        values = [y for curve in self.curves.values() for y in curve.values() if y > 0] or [1]
        low = math.floor(math.log10(min(values))) - self.has_zero
        return range(low, max(low + 1, math.ceil(math.log10(max(values)))) + 1)

    @property
    def ticks(self) -> dict[float, str]:
        """The values of the horizontal lines, with their labels."""
        if not self.linear:
            zero = self.decades[0] if self.has_zero else None
            return {10.0**x: "0" if x == zero else decade_text(x) for x in self.decades}
        values = [y for curve in self.curves.values() for y in curve.values()]
        top = max([*values, *(high for _, high in self.spreads.values())], default=0) or 1
        unit = 10.0 ** math.floor(math.log10(top / 6))
        step = next(unit * x for x in (1, 2, 5, 10, 20) if top / (unit * x) <= 6)
        return {n * step: f"{n * step:,.10g}" for n in range(math.ceil(top / step) + 1)}

    def share(self, value: float) -> float:
        """Return the height of a value, from 0 to 1."""
        if self.linear:
            return value / max(self.ticks)
        decades = self.decades
        return (math.log10(value) - decades[0]) / (len(decades) - 1) if value > 0 else 0


@dataclass(frozen=True, slots=True)
class Bars:
    """Values by name, as bars on a linear scale from 0 to the greatest, or to `top` if that is greater."""

    title: str
    values: Mapping[str, float]
    top: float = 0


def figure(value: str | float | None) -> str:
    """Return a cell as text. A number below 100 gets three digits."""
    if value is None or isinstance(value, str):
        return UNKNOWN if value is None else value
    if isinstance(value, int) or not 0 < abs(value) < 100:
        return f"{value:,.0f}"
    return f"{value:.{min(4, 2 - math.floor(math.log10(abs(value))))}f}"


def decade_text(power: int) -> str:
    """Return a power of ten for an axis: 0.1, 1, 10, 100, 1k and so on."""
    return f"{10.0**power:g}" if power < 3 else f"{10 ** (power % 3)}{' kMGT'[power // 3]}"


def draw_curves(chart: Chart) -> Iterator[Element]:
    """Yield the axes and the curves, without a legend. They fill `VIEW_BOX`."""
    step = (_RIGHT - _LEFT) / len(chart.places)
    x = {place: round(_LEFT + (n + 0.5) * step) for n, place in enumerate(chart.places)}
    if chart.to_scale:
        x = {place: round(_LEFT + 0.95 * (_RIGHT - _LEFT) * place / max(x)) for place in x}

    def y(value: float) -> float:
        return round(_HEIGHT * (1 - chart.share(value)), 1)

    yield element("text", "soft end", chart.axis, x=_LEFT - 6, y=_HEIGHT + 20)
    for place, left in x.items():
        yield element(
            "text", "soft middle", chart.labels.get(place, str(place)), x=left, y=_HEIGHT + 20
        )
    for value, text in chart.ticks.items():
        yield element("path", "lane", d=f"M{_LEFT} {y(value)}H{_RIGHT}")
        yield element("text", "soft end", text, x=_LEFT - 6, y=y(value) + 4)
    for name, colour in chart.colours.items():
        curve = sorted(chart.curves[name].items())
        points = " ".join(f"{x[place]},{y(value)}" for place, value in curve)
        if name in chart.dashed:
            yield element("polyline", stroke=colour, points=points, style=_DASHED)
            continue
        yield element("polyline", stroke=colour, points=points)
        if curve:
            for place, (low, high) in chart.spreads.items():
                whisker = f"M{x[place] - 5} {y(low)}h10m-5 0V{y(high)}m-5 0h10"
                yield element(
                    "path",
                    tooltip=f"{figure(low)} to {figure(high)}",
                    stroke=colour,
                    fill="none",
                    d=whisker,
                )
        for place, value in curve:
            tooltip = f"{name}: {figure(value)}"
            yield element("circle", tooltip=tooltip, fill=colour, cx=x[place], cy=y(value), r=3)


def _legend(chart: Chart) -> Iterator[Element]:
    for number, (name, colour) in enumerate(chart.colours.items()):
        y = _HEIGHT + 42 + 16 * number
        if chart.curves[name]:  # without points it is only a note
            yield element("rect", fill=colour, x=_LEFT, y=y - 9, width=10, height=10)
        yield element("text", "", name, x=_LEFT + 16, y=y)


def _draw_bars(bars: Bars) -> Iterator[Element]:
    top = max(bars.top, *bars.values.values()) or 1
    for number, (name, value) in enumerate(bars.values.items()):
        y, width = _BAR_STEP * number, max(1, _BAR_WIDTH * value / top)
        yield element("text", "soft", name, x=0, y=y + 4)
        yield element("rect", fill=_COLOURS[0], x=0, y=y + 9, width=width, height=13)
        yield element("text", "", figure(value), x=width + 6, y=y + 20)


def side_by_side(charts: Sequence[Chart | Bars]) -> str:
    """Return an SVG file that has the charts in rows of two."""
    panels, height = [], 0
    for chart in charts:
        if isinstance(chart, Bars):
            panels.append((chart.title, list(_draw_bars(chart))))
            height = max(height, _BAR_STEP * len(chart.values))
        else:
            panels.append((chart.title, [*draw_curves(chart), *_legend(chart)]))
            height = max(height, _HEIGHT + 40 + 16 * len(chart.curves))
    return render("charts.svg", panels=panels, width=_RIGHT + 35, height=height + 48)
