"""The results of a bench for people: sections that become text for a terminal, or one HTML or SVG file."""

from __future__ import annotations

import html
import math
import re
import textwrap
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, Final

from cluster.bench.report import BenchReport, spread_percent
from cluster.view.page import Element, element, render
from cluster.view.signs import UNKNOWN
from cluster.view.tables import aligned

TEXT_COLUMNS: Final = 100
KEY_COLUMNS: Final = (
    "NODES", "CASE", "WHO", "VALUE", "COST", "SCENARIO", "SYSTEM", "PROFILE", "INPUT", "BATCH KIB", "CODEC",
)  # fmt: skip
"""At the start of a table, these columns identify a row. Each part of a wide table repeats them."""
BAR_CELLS: Final = 24
BAR: Final = re.compile("(█+)")
_LEFT, _RIGHT, _HEIGHT = 58, 345, 150
_COLOURS: Final = ("#2b7bd6", "#e07b1f", "#1f9e89", "#a050c8", "#8a9097", "#d0455a")

Columns = Mapping[str, str | Callable[[Mapping[str, Any]], str | float | None]]
"""By heading: the field of a row that a column shows ("ours.p50_ms"), or a function of the row."""
Curve = Mapping[int, float]
"""Values by their place on the horizontal axis."""


@dataclass(frozen=True, slots=True)
class Chart:
    """Curves over `axis`, by name. The scale of their values is logarithmic."""

    title: str
    curves: Mapping[str, Curve]
    axis: str = "nodes"

    @property
    def places(self) -> list[int]:
        """The numbers on the horizontal axis. They are drawn at equal distances."""
        return sorted({place for curve in self.curves.values() for place in curve})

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

    def share(self, value: float) -> float:
        """Return the height of a value, from 0 to 1."""
        decades = self.decades
        return (math.log10(value) - decades[0]) / (len(decades) - 1) if value > 0 else 0


@dataclass(frozen=True, slots=True)
class Section:
    """A title with paragraphs, charts (only in HTML) and a table. Each of them may be empty."""

    title: str
    paragraphs: Sequence[str] = ()
    columns: Sequence[str] = ()
    rows: Sequence[Sequence[str | float | None]] = ()
    charts: Sequence[Chart] = ()

    @property
    def numeric(self) -> frozenset[str]:
        """The columns without words."""
        cells = zip(self.columns, *self.rows, strict=True)
        return frozenset(
            str(x[0]) for x in cells if not any(isinstance(y, str) and y for y in x[1:])
        )


def table(
    title: str, rows: Sequence[Mapping[str, Any]], columns: Columns, *paragraphs: str
) -> list[Section]:
    """Return a section with a line for each row of a report; none without rows."""
    cells = [[x(row) if callable(x) else _field(row, x) for x in columns.values()] for row in rows]
    return [Section(title, paragraphs, tuple(columns), cells)] if rows else []


def _field(row: Mapping[str, Any], path: str) -> Any:
    name, _, rest = path.partition(".")
    return _field(row[name], rest) if rest else row.get(name)


def spread_of(path: str) -> Callable[[Mapping[str, Any]], int | None]:
    """Return a column with the spread of the rounds in a field."""
    return lambda row: spread_percent(_field(row, path) or ())


def bar(share: float) -> str:
    """Return a cell that shows a share from 0 to 1, such as `Chart.share`."""
    return "█" * max(1, round(BAR_CELLS * min(1, share)))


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


def as_text(sections: Sequence[Section], width: int = 200) -> str:
    """Return the sections for a terminal. A table that is wider than it comes in parts."""
    parts = []
    for section in sections:
        lines = [
            textwrap.fill(text, min(width, TEXT_COLUMNS))
            for text in (section.title, *section.paragraphs)
        ]
        if section.rows:
            lines.append("\n\n".join(_text_tables(section, width)))
        parts.append("\n".join(lines))
    return "\n\n".join(parts)


def _text_tables(section: Section, width: int) -> Iterator[str]:
    def part(places: list[int]) -> str:
        cells = [[figure(row[place]) for place in places] for row in section.rows]
        return aligned([section.columns[place] for place in places], cells, section.numeric)

    names = takewhile(lambda name: name in KEY_COLUMNS, section.columns)
    keys = [place for place, _ in enumerate(names)]
    shown = keys
    for place in range(len(keys), len(section.columns)):
        if shown != keys and max(map(len, part([*shown, place]).splitlines())) > width:
            yield part(shown)
            shown = keys
        shown = [*shown, place]
    yield part(shown)


def as_svg(sections: Sequence[Section]) -> str:
    """Return the text of the sections as a picture that needs no other file."""
    lines = as_text(sections).splitlines()
    size = f"{9 * max(map(len, lines)) + 20} {18 * len(lines) + 20}"
    texts = (f'<text x="10" y="{18 * n}">{html.escape(x)}</text>' for n, x in enumerate(lines, 1))
    body = BAR.sub(r'<tspan fill="green">\1</tspan>', "\n".join(texts))
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" xml:space="preserve" viewBox="0 0 {size}"'
        f' font-family="monospace" font-size="14"><rect width="100%" height="100%" fill="#fff"/>\n{body}\n</svg>\n'
    )


def as_html(report: BenchReport, sections: Sequence[Section]) -> str:
    """Return a page that needs no other file. Ratios with goals come first."""
    limits = [
        (x.name, x.value, x.goal_text if x.at_most else f"≥ {x.goal_text}", x.verdict)
        for x in report.ratios
        if x.goal_text
    ]
    others = [(x.name, x.value) for x in report.ratios if not x.goal_text]
    ordered = [Section("Goals", (), ("NAME", "VALUE", "GOAL", "RESULT"), limits)] if limits else []
    ordered += sections
    ordered += [Section("Further figures", (), ("NAME", "VALUE"), others)] if others else []
    facts = {"commit": report.commit, **report.machine}
    machine = [(name.replace("_", " "), str(value)) for name, value in facts.items()]
    ordered.append(Section("Where this was measured", (), ("NAME", "VALUE"), machine))
    return render(
        "bench.html",
        title=f"raftdeck bench {report.bench}",
        sections=ordered,
        figure=figure,
        draw=_draw,
        view_box=f"0 -10 {_RIGHT + 5} {_HEIGHT + 36}",
    )


def _draw(chart: Chart) -> Iterator[Element]:
    step = (_RIGHT - _LEFT) / len(chart.places)
    x = {place: round(_LEFT + (n + 0.5) * step) for n, place in enumerate(chart.places)}

    def y(value: float) -> float:
        return round(_HEIGHT * (1 - chart.share(value)), 1)

    yield element("text", "soft end", chart.axis, x=_LEFT - 6, y=_HEIGHT + 20)
    for place, left in x.items():
        yield element("text", "soft middle", str(place), x=left, y=_HEIGHT + 20)
    for power in chart.decades:
        text = "0" if chart.has_zero and power == chart.decades[0] else decade_text(power)
        yield element("path", "lane", d=f"M{_LEFT} {y(10**power)}H{_RIGHT}")
        yield element("text", "soft end", text, x=_LEFT - 6, y=y(10**power) + 4)
    for name, colour in chart.colours.items():
        curve = sorted(chart.curves[name].items())
        points = " ".join(f"{x[place]},{y(value)}" for place, value in curve)
        yield element("polyline", stroke=colour, points=points)
        for place, value in curve:
            tooltip = f"{name}: {figure(value)}"
            yield element("circle", tooltip=tooltip, fill=colour, cx=x[place], cy=y(value), r=3)
