"""Writes docs/reference/performance.md from performance.toml and the stored measurements, and renews them.

The claims use the same file of measurements, so both pages show the same figures, and both are written here.
tests/repo/test_performance.py fails if a page differs from what this would write.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

import click
import msgspec

from cluster.bench.claims import claims
from cluster.bench.claims import page as claims_page
from cluster.bench.claims.claims import Measurement, Run
from cluster.bench.page import figure
from cluster.bench.report import commit
from cluster.system.exits import CommandError, Exit
from dashboard.cli.common.output import note
from dashboard.cli.measure.claims_run import Runner, measure_all, write_whole
from dashboard.cli.measure.execution import scratch
from dashboard.cli.measure.options import data_option
from scripts.reference import table as markdown_table

ROOT = Path(__file__).resolve().parents[1]
COMMAND = ".venv/bin/python -m scripts.performance"
IN_README = re.compile(r"(?<=<!-- headline: begin -->\n).*?(?=<!-- headline: end -->)", re.S)


class Table(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The rows of a measurement that meet `where`. The head of performance.toml explains the fields."""

    where: str
    columns: dict[str, str]
    text: str = ""


class Section(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A heading of the page, with the tables of one run."""

    title: str
    run: str
    table: list[Table]


class Headline(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One figure of the first table, which the README repeats."""

    what: str
    run: str
    where: str
    value: str
    unit: str


class Page(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The content of performance.toml."""

    introduction: str
    renewal: str
    run: dict[str, Run]
    headline: list[Headline]
    section: list[Section]


@cache
def page() -> Page:
    """Return performance.toml."""
    return msgspec.toml.decode(Path(__file__).with_suffix(".toml").read_bytes(), type=Page)


def runs_named(names: Sequence[str]) -> dict[str, Run]:
    """Return the runs with these names; `headline`, `claims` and `all` stand for several. Raises `CommandError`."""
    known = {one.run: (claims.table().run | page().run)[one.run] for one in page().section}
    sets = {"headline": [one.run for one in page().headline], "all": list(known)}
    sets["claims"] = list(claims.table().run)
    known |= claims.table().run
    if unknown := [name for name in names if name not in known | sets]:
        text = f"there is no run {unknown[0]!r}; there are: {', '.join([*sets, *known])}"
        raise CommandError(Exit.USAGE, text)
    return {one: known[one] for name in names for one in sets.get(name, [name])}


def _value(expression: str, row: Mapping[str, Any]) -> Any:
    """Compute an expression from the fields of a row; None if the row lacks one, or has null there."""
    try:
        return eval(expression, dict(row))  # noqa: S307 - only performance.toml has expressions
    except (NameError, KeyError, TypeError):
        return None


def _cells(where: str, columns: Sequence[str], run: Measurement) -> list[list[str]]:
    rows = [[_value(one, row) for one in columns] for row in run.rows if _value(where, row)]
    for number, column in enumerate(columns):
        if all(row[number] is None for row in rows):
            text = f"`{run.command}` has no {column} where {where}; mend scripts/performance.toml"
            raise CommandError(Exit.FAILED, text)
    return [["0" if value == 0 else figure(value) for value in row] for row in rows]


def headline(stored: Mapping[str, Measurement]) -> str:
    """Return the table of the headline figures."""
    rows = [
        (one.what, f"{_cells(one.where, [one.value], stored[one.run])[0][0]} {one.unit}")
        for one in page().headline
        if one.run in stored
    ]
    return markdown_table(["what", "measured"], rows)


def _section(section: Section, run: Measurement | None) -> Iterator[str]:
    yield f"## {section.title}"
    for table in section.table:
        if table.text:
            yield table.text.strip()
        if run:
            rows = _cells(table.where, list(table.columns.values()), run)
            yield markdown_table(list(table.columns), rows)
    if run:
        yield f"Run `{section.run}`: `{run.command}`, {claims_page.origin(run)}."
    else:
        yield f"The run `{section.run}` has no stored measurement."


def pages(stored: Mapping[str, Measurement]) -> dict[Path, str]:
    """Return the text of each file that shows measurements."""
    parts = [f"<!-- Made from scripts/performance.toml by: {COMMAND} -->", page().introduction]
    parts.append(headline(stored))
    for section in page().section:
        parts += _section(section, stored.get(section.run))
    parts.append(page().renewal)
    readme = (ROOT / "README.md").read_text("utf-8")
    return {
        ROOT / "docs/reference/performance.md": "\n\n".join(map(str.strip, parts)) + "\n",
        ROOT / "docs/reference/claims.md": claims_page.as_markdown(
            claims.findings(claims.table().claim, stored, {})
        ),
        ROOT / "README.md": IN_README.sub(lambda _: headline(stored) + "\n", readme),
    }


@click.command()
@click.argument("names", nargs=-1, metavar="[RUN]...")
@click.option("--quick", is_flag=True, help="Less data and fewer rounds.")
@data_option
def main(names: tuple[str, ...], data: Path | None, *, quick: bool) -> None:
    """Measure each RUN (or `headline`, `claims`, or `all` of the page), store the results, and write the pages.

    Exit code 3 means that a run failed; its earlier result stays.
    """
    failures: dict[str, str] = {}
    try:
        stored = claims.read_results(claims.SHIPPED)
        if wanted := runs_named(names):
            with scratch(data) as directory:
                runner = Runner(directory, commit(), quick, note)
                _, failures = measure_all(runner, wanted, stored, claims.SHIPPED)
        for path, text in pages(stored).items():
            write_whole(path, text.encode())
            note(f"wrote {path.relative_to(ROOT)}")
    except CommandError as error:
        note(str(error))
        sys.exit(error.exit_code)
    if failures:
        note(f"not measured: {', '.join(failures)}")
        sys.exit(Exit.UNKNOWN)


if __name__ == "__main__":
    main()
