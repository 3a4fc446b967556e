"""The results of a bench for people: sections that become text for a terminal, or one HTML or SVG file."""

import html
import re
import textwrap
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, Final

from cluster.bench.charts import VIEW_BOX, Chart, draw_curves, figure
from cluster.bench.report import BenchReport, spread_percent
from cluster.common.html.page import render
from cluster.emulator.status.tables import aligned

TEXT_COLUMNS: Final = 100
KEY_COLUMNS: Final = (
    "NODES", "CASE", "WHO", "VALUE", "COST", "SCENARIO", "SYSTEM", "PROFILE", "INPUT", "BATCH KIB", "CODEC",
)  # fmt: skip
"""At the start of a table, these columns identify a row. Each part of a wide table repeats them."""
BAR_CELLS: Final = 24
BAR: Final = re.compile("(█+)")
_CELL: Final = 8.4
"""The width of a character in the SVG."""

Columns = Mapping[str, str | Callable[[Mapping[str, Any]], str | float | None]]
"""By heading: the field of a row that a column shows ("ours.p50_ms"), or a function of the row."""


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


def as_text(sections: Sequence[Section], width: int = 200) -> str:
    """Return the sections for a terminal. A table that is wider than it comes in parts."""
    parts = []
    for section in sections:
        if section.charts and not section.paragraphs and not section.rows:
            continue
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
    size = f"{_CELL * max(map(len, lines)) + 20:.0f} {18 * len(lines) + 20}"
    body = "\n".join(part for n, line in enumerate(lines, 1) for part in _svg_line(line, 18 * n))
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {size}"'
        f' font-family="monospace" font-size="14"><rect width="100%" height="100%" fill="#fff"/>\n{body}\n</svg>\n'
    )


def _svg_line(line: str, y: int) -> Iterator[str]:
    """Give each cell its own position, because browsers collapse runs of spaces."""
    for cell in re.finditer(r"█+|[^ █]+(?: [^ █]+)*", line):
        x, width = f"{10 + _CELL * cell.start():.1f}", f"{_CELL * len(cell[0]):.1f}"
        if BAR.match(cell[0]):
            yield f'<rect x="{x}" y="{y - 12}" width="{width}" height="14" fill="green"/>'
        else:
            yield f'<text x="{x}" y="{y}" textLength="{width}">{html.escape(cell[0])}</text>'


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
    ordered += [Section("Further results", (), ("NAME", "VALUE"), others)] if others else []
    facts = {"commit": report.commit, **report.machine}
    machine = [(name.replace("_", " "), str(value)) for name, value in facts.items()]
    ordered.append(Section("Where this was measured", (), ("NAME", "VALUE"), machine))
    return render(
        "bench.html",
        title=f"raftdeck bench {report.bench}",
        sections=ordered,
        figure=figure,
        draw=draw_curves,
        view_box=VIEW_BOX,
    )
