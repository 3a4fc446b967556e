"""Writes docs/reference/performance.md from performance.toml and the stored measurements, and renews them.

The claims and the page on the five documents use the same file of measurements, so they are written here too.
tests/repo/test_performance.py fails if a page differs from what this would write.
"""

import os
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from typing import Any

import click
import msgspec
import psutil

from cluster.bench.charts import figure, side_by_side
from cluster.bench.claims import claims
from cluster.bench.claims import page as claims_page
from cluster.bench.claims.claims import Measurement, Run
from cluster.bench.peers.etcd import etcd_version, newest_etcd
from cluster.bench.replication import batching
from cluster.bench.report import commit, median, spread_percent
from cluster.common.exits import CommandError, Exit
from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import OutputKind
from dashboard.cli.common.output import note
from dashboard.cli.measure.claims_run import Runner, measure_all
from dashboard.cli.measure.execution import scratch
from dashboard.cli.measure.options import data_option
from scripts import documents
from scripts._servers import BENCHMARK_HOME, ETCD_HOME, ETCD_VERSION
from scripts.reference import table as markdown_table

ROOT = Path(__file__).resolve().parents[1]
COMMAND = ".venv/bin/python -m scripts.performance"
IN_README = re.compile(r"(?<=<!-- headline: begin -->\n).*?(?=<!-- headline: end -->)", re.S)
WRITTEN = (
    "README.md",
    "docs/reference/performance.md",
    "docs/reference/claims.md",
    "docs/explanation/documents.md",
    "docs/pictures",
    "cluster/bench/claims/claims.json",
)
BUSY = "busy_cores_before"
BUSY_CORES_MAX = 0.2
LOOK_S = 2
WAIT_S_MAX = 600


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
    provisional: str
    renewal: str
    with_etcd: set[str]
    run: dict[str, Run]
    headline: list[Headline]
    section: list[Section]


@cache
def page() -> Page:
    """Return performance.toml."""
    return msgspec.toml.decode(Path(__file__).with_suffix(".toml").read_bytes(), type=Page)


def runs_named(names: Sequence[str]) -> dict[str, Run]:
    """Return the runs with these names; `headline`, `claims` and `all` stand for several. Raises `CommandError`."""
    known = page().run | {
        name: x for name, x in claims.table().run.items() if name not in page().run
    }
    sets = {"headline": [one.run for one in page().headline], "all": list(page().run)}
    sets["claims"] = list(claims.table().run)
    if unknown := [name for name in names if name not in known | sets]:
        text = f"there is no run {unknown[0]!r}; there are: {', '.join([*sets, *known])}"
        raise CommandError(Exit.USAGE, text)
    return {one: known[one] for name in names for one in sets.get(name, [name])}


def is_provisional(name: str, run: Measurement) -> bool:
    """Tell whether a run had other options than the page asks for, or did not wait for a quiet machine."""
    wanted = page().run[name]
    commands = wanted.command, f"{wanted.command} {wanted.optional}"
    return run.command not in commands or BUSY not in run.machine


def _rate(
    row: Mapping[str, Any], source: str | Sequence[float], digits: int | None = None
) -> str | None:
    """Return a median with its spread. `source` is the rounds, or the path of a field of the row."""
    if isinstance(source, str):
        side, _, name = source.rpartition(".")
        row = row[side] if side else row
        value, rounds = row[name], row.get(f"{name}_rounds", ())
    else:
        value, rounds = median(source), source
    if value is None:
        return None
    text, spread = figure(value if digits is None else round(value, digits)), spread_percent(rounds)
    return text if spread is None else f"{text} ±{spread}%"


def _span(rounds: Sequence[float]) -> str | None:
    return f"{figure(min(rounds))} to {figure(max(rounds))}" if rounds else None


def _value(expression: str, row: Mapping[str, Any], stored: Mapping[str, Measurement]) -> Any:
    """Compute an expression from the fields of a row; None if the row lacks one, or has null there."""

    def each(name: str, where: str, value: str) -> list[Any]:
        return [_value(value, x, stored) for x in stored[name].rows if _value(where, x, stored)]

    names = {**row, "rate": partial(_rate, row), "span": _span, "each": each}
    try:
        return eval(expression, names)  # noqa: S307 - only performance.toml has expressions
    except NameError, LookupError, TypeError:
        return None


def _columns(table: Table, name: str, stored: Mapping[str, Measurement]) -> dict[str, list[str]]:
    """Return the cells by heading. Only a provisional run may lack a column."""
    run, found = stored[name], {}
    rows = [row for row in run.rows if _value(table.where, row, stored)]
    for heading, column in table.columns.items():
        values = [_value(column, row, stored) for row in rows]
        if any(value is not None for value in values):
            found[heading] = ["0" if value == 0 else figure(value) for value in values]
        elif not is_provisional(name, run):
            text = (
                f"`{run.command}` has no {column} where {table.where}; fix scripts/performance.toml"
            )
            raise CommandError(Exit.FAILED, text)
    return found


def headline(stored: Mapping[str, Measurement]) -> str:
    """Return the table of the headline figures."""
    rows = []
    for one in page().headline:
        if one.run in stored:
            value = _columns(Table(one.where, {"": one.value}), one.run, stored)[""][0]
            mark = " (provisional)" if is_provisional(one.run, stored[one.run]) else ""
            facts = stored[one.run].machine
            cpu = re.sub(r"\(\w+\)| Processor| @.*", "", str(facts.get("cpu")))
            rows.append(
                (one.what, f"{value} {one.unit}{mark}", f"{facts.get('cores')} cores, {cpu}")
            )
    return markdown_table(["what", "measured", "machine"], rows)


def _section(section: Section, stored: Mapping[str, Measurement]) -> Iterator[str]:
    yield f"## {section.title}"
    if (run := stored.get(section.run)) is None:
        yield f"The run `{section.run}` has no stored measurement."
        return
    for table in section.table:
        if columns := _columns(table, section.run, stored):
            if table.text:
                yield table.text
            yield markdown_table(list(columns), list(zip(*columns.values(), strict=True)))
    mark = (
        f" Provisional; load average {run.load[0]:.1f}." if is_provisional(section.run, run) else ""
    )
    yield f"Run `{section.run}`: `{run.command}`.{mark}"


def _origin(stored: Mapping[str, Measurement]) -> Iterator[str]:
    """Name each machine once. If there are several, the one with the most runs comes first."""
    machines: dict[str, list[str]] = {}
    shown = {name: stored[name] for name in page().run if name in stored}
    for name, run in shown.items():
        machines.setdefault(claims_page.machine_text(run), []).append(name)
    for place, (machine, names) in enumerate(sorted(machines.items(), key=lambda x: -len(x[1]))):
        times = {f"{shown[x].date} at commit {claims_page.commit_text(shown[x])}" for x in names}
        which = f"Another machine ran `{'`, `'.join(names)}`" if place else "The machine"
        yield f"{which}: {machine}. Measured on {', '.join(sorted(times))}."
    if any(is_provisional(name, run) for name, run in shown.items()):
        yield page().provisional


def pages(stored: Mapping[str, Measurement]) -> dict[Path, str]:
    """Return the text of each file that shows measurements."""
    parts = [f"<!-- Made from scripts/performance.toml by: {COMMAND} -->", page().introduction]
    parts += [*_origin(stored), headline(stored)]
    for section in page().section:
        parts += _section(section, stored)
    parts.append(page().renewal)
    readme = (ROOT / "README.md").read_text("utf-8")
    others = documents.files(stored, COMMAND)
    if run := stored.get("batching"):
        others["docs/pictures/batching.svg"] = side_by_side([batching.chart(run.rows)])
    return {
        ROOT / "docs/reference/performance.md": "\n\n".join(map(str.strip, parts)) + "\n",
        ROOT / "docs/reference/claims.md": claims_page.as_markdown(
            claims.findings(claims.table().claim, stored, {})
        ),
        ROOT / "README.md": IN_README.sub(lambda _: headline(stored) + "\n", readme),
        **{ROOT / name: text for name, text in others.items()},
    }


def wait_for_quiet() -> float:
    """Wait until the processors neither work nor wait for the disk. Return the busy cores.

    The load average would not do: it needs minutes to forget the bench before.
    """
    os.sync()
    for waited_s in range(0, WAIT_S_MAX, LOOK_S):
        cores = psutil.cpu_times_percent(LOOK_S, percpu=True)
        busy = round(sum(1 - core.idle / 100 for core in cores), 2)
        if busy <= BUSY_CORES_MAX:
            return busy
        if waited_s % 30 == 0:
            note(f"waiting for a quiet machine: {busy} cores are busy, {BUSY_CORES_MAX} may be")
    raise CommandError(Exit.UNFIT, f"the machine was busy for {WAIT_S_MAX} s; stop its other work")


def _require_pinned_etcd() -> None:
    program = newest_etcd()
    if program is None or ".".join(map(str, etcd_version(program))) != ETCD_VERSION:
        raise CommandError(
            Exit.UNFIT,
            f"the page compares with etcd {ETCD_VERSION}, but the benches find {program or 'none'};"
            " run `scripts/servers etcd`, and remove any newer etcd from PATH",
        )


def _write_pages(stored: Mapping[str, Measurement]) -> None:
    for path, text in pages(stored).items():
        write_output(path, OutputKind("update", mode=0o666), text)
        note(f"wrote {path.relative_to(ROOT)}")


@click.command()
@click.argument("names", nargs=-1, metavar="[RUN]...")
@click.option(
    "--quick", is_flag=True, help="Less data and fewer rounds; not for headline figures or claims."
)
@data_option
def main(names: tuple[str, ...], data: Path | None, *, quick: bool) -> None:
    """Measure each RUN (or `headline`, `claims`, or `all` of the page), store the results, and write the pages.

    Each run waits for a quiet machine, and is stored when it ends. Exit code 3 means that a run failed; its earlier
    result stays.
    """
    left: list[str] = []
    try:
        wanted, known = runs_named(names), runs_named(["all", "claims"])
        needed_in_full = runs_named(["headline", "claims"])
        if quick and (refused := [name for name in wanted if name in needed_in_full]):
            text = f"headline figures and claims need full runs; measure without --quick: {' '.join(refused)}"
            raise CommandError(Exit.USAGE, text)
        stored = {
            name: x for name, x in claims.read_results(claims.SHIPPED).items() if name in known
        }
        left += wanted
        os.environ["PATH"] += f"{os.pathsep}{ETCD_HOME}"  # the benches take the newest etcd
        os.environ["PATH"] += f"{os.pathsep}{BENCHMARK_HOME}"
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # or each start would compile all modules
        if wanted.keys() & page().with_etcd:
            _require_pinned_etcd()
        for name, run in wanted.items():
            facts, before = {BUSY: wait_for_quiet()}, stored.get(name)
            with scratch(data) as directory:
                runner = Runner(directory, commit(*WRITTEN), quick, note, facts=facts)
                measure_all(runner, {name: run}, stored, claims.SHIPPED)
            if stored.get(name) is not before:
                left.remove(name)
                _write_pages(stored)
        if not wanted:
            _write_pages(stored)
    except CommandError as error:
        note(str(error))
        sys.exit(error.exit_code)
    finally:
        if left:
            note(f"not renewed: {' '.join(left)}")
    if left:
        sys.exit(Exit.UNKNOWN)


if __name__ == "__main__":
    main()
