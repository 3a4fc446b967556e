"""`raftdeck sql`, `raftdeck archive …` and `raftdeck view …`. They import Arrow only when they run."""

import contextlib
import os
import re
import signal
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.errors import LogError, UnknownTableError
from cluster.client.types import ClientError
from cluster.common.exits import CommandError, Exit
from cluster.common.files.output_files import check_output, open_output, remove_leftovers
from cluster.common.files.output_kinds import QUERY_RESULT, OutputKind
from cluster.common.text.plain import as_text, printable
from cluster.emulator.spec import require_extra
from cluster.emulator.status.tables import aligned
from cluster.services.sql.catalog import (
    ARCHIVER,
    DIRECTORY,
    KINDS,
    Catalog,
    Table,
    View,
    id_of,
    is_archiver_frozen,
    problems_in,
)
from cluster.services.sql.gaps import count_of, gap_warnings, gaps_of
from dashboard.cli.common import progress
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb, verb_group
from dashboard.cli.common.options import cluster_option, confirm_removal, yes_option
from dashboard.cli.common.output import note
from dashboard.cli.streams.dlog_support import Options, common, log_argument, open_admin, show
from dashboard.cli.streams.sql_output import RAW_CSV, write_result
from node.dlog.catalog import LogSpec
from node.system.orphans import die_with_parent
from wal.common.quantities import read_quantity

if TYPE_CHECKING:
    from cluster.services.sql.warehouse import Warehouse

_SHORT_S: Final = 1.0
"""CPU time. A short query keeps its priority, because a busy machine would starve it."""
_INTERRUPT_S: Final = 2
"""For a query to end after Ctrl-C. A large join does not let the engine look for signals."""
_FORMATS: Final = ("table", "csv", "json", "parquet", "chart")
_DURATION_MS_MAX: Final = 999_999 * 86_400_000
_SQL_EXAMPLES: Final = """raftdeck sql "SELECT key, count(*) FROM orders GROUP BY key" --format chart
raftdeck sql "SELECT value FROM orders AS OF OFFSET 100 MATCHING 'pizza'"
raftdeck sql "SELECT * FROM orders JOIN 'prices.csv' USING (dish)" -o bills.parquet"""


@contextlib.contextmanager
def _admin(options: Options) -> Iterator[Admin]:
    require_extra("analytics", "datafusion")
    with open_admin(options) as admin:
        yield admin


@verb("sql", example=_SQL_EXAMPLES)
@click.argument("query", required=False)
@click.option(
    "-f",
    "--format",
    "form",
    type=click.Choice(_FORMATS),
    help="json has one line for each row. chart draws the last column. [table, or as FILE ends]",
)
@click.option(
    "-o",
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Write the result to a file.",
)
@click.option(
    "--raw", is_flag=True, help="With csv: do not put ' before text that looks like a formula."
)
@click.option(
    "--threads", type=click.IntRange(1, 256), metavar="N", help="Threads of a query. [all cores]"
)
@common
def sql(query: str | None, form: str | None, output: Path | None, **options: Any) -> None:
    """Query logs with SQL (docs/how-to/analytics.md).

    Each log is a table. It has the columns partition, offset, time, appended, key and value, and one for each
    field of JSON values. After a second of CPU time, a query uses only idle cores, so that appends come first.
    --timeout is for the answers of nodes; Ctrl-C ends a long query.

    Files are tables too, and so is Parquet at 's3://BUCKET/PATH'. S3 needs AWS_ENDPOINT_URL, AWS_REGION,
    AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.

    Without QUERY it reads queries that end with a semicolon. There, \\d lists the tables.
    """  # noqa: D301 - the user types one backslash
    suffix = output.suffix.removeprefix(".").replace("jsonl", "json") if output else ""
    form = "json" if options["as_json"] else form or (suffix if suffix in _FORMATS else "table")
    if (form == "parquet" and output is None) or (output and query is None):
        raise click.UsageError("parquet needs --output, and --output needs a QUERY")
    form = RAW_CSV if form == "csv" and options["raw"] else form
    for number in (signal.SIGTERM, signal.SIGHUP):  # Python's handlers would wait for the engine
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, signal.SIG_DFL)
    if query is not None:
        _go_on_in_new_session(output)
        if output is not None:
            _check_result(query, QUERY_RESULT, output)
    step = "" if query is None else "running the query"
    with progress.showing(step), _warehouse(options) as warehouse:
        if query is None:
            _prompt(warehouse, form)
        elif output is None:
            _answer(warehouse, query, form, sys.stdout.buffer)
        else:
            _answer_to_file(warehouse, query, form, QUERY_RESULT, output)
            note(f"wrote {output}")


@contextlib.contextmanager
def _warehouse(options: Options) -> Iterator[Warehouse]:
    """Without a cluster that has logs, only a query that needs a log fails."""
    require_extra("analytics", "datafusion")
    from cluster.services.sql.warehouse import Warehouse

    with contextlib.ExitStack() as stack:
        try:
            stack.enter_context(open_admin(options))
            cluster = attach(options["cluster"])
        except CommandError as error:
            source = click.get_current_context().get_parameter_source("cluster")
            if source is click.core.ParameterSource.COMMANDLINE:
                raise
            stack.enter_context(_without_logs(error))
            cluster = None
        with Warehouse(cluster, threads=options["threads"], timeout=options["timeout"]) as found:
            yield found


@contextlib.contextmanager
def _without_logs(reason: CommandError) -> Iterator[None]:
    if click.get_current_context().params["query"] is None:
        note(f"only files are tables: {reason}")
    try:
        yield
    except UnknownTableError as error:
        text = f"{error.problem}. It is not a file, and {reason}"
        raise CommandError(reason.exit_code, text) from None
    except ClientError as error:
        raise CommandError(Exit.USAGE, str(error)) from None


def _go_on_in_new_session(output: Path | None) -> None:
    """Return in a child, so that `step_back` can lower its session. The parent waits, and ends as the child."""
    parent = os.getpid()
    if not (child := os.fork()):
        os.setsid()
        if not die_with_parent(parent):
            os._exit(Exit.FAILED)
        return

    def interrupt(*_: object) -> None:
        os.kill(child, signal.SIGINT)
        if not signal.getitimer(signal.ITIMER_REAL)[0]:
            signal.alarm(_INTERRUPT_S)

    def kill(*_: object) -> None:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        if output is not None:
            remove_leftovers(output.resolve())
        os._exit(128 + signal.SIGINT)

    signal.signal(signal.SIGALRM, kill)
    signal.signal(signal.SIGINT, interrupt)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    signal.alarm(0)
    os._exit(code if code >= 0 else 128 - code)


def _check_result(query: str, kind: OutputKind, path: Path) -> None:
    """Refuse an output that the query reads, alone or as a part of a table."""
    require_extra("analytics", "datafusion")
    from cluster.services.sql.clauses import file_names_in
    from cluster.services.sql.listing import joined_table

    tables = file_names_in(query)
    inputs = [Path(os.path.expanduser(name)) for name in tables]
    check_output(path, kind, [path] if path.is_file() and joined_table(tables, path) else inputs)


def _answer_to_file(
    warehouse: Warehouse, query: str, form: str, kind: OutputKind, path: Path
) -> None:
    """A query that fails leaves an older file as it was."""
    from cluster.services.sql.clauses import file_names_in
    from cluster.services.sql.listing import joined_table, result_marks

    tables = file_names_in(query)
    with open_output(path, kind, tell=note) as file:
        _answer(warehouse, query, form, file, result_marks(tables, path))
    if table := joined_table(tables, path):
        text = f"warning: {path} is now a part of the table '{table}', and adds its rows to it"
        note(printable(text))


def _answer(
    warehouse: Warehouse, query: str, form: str, file: Any, marks: dict[bytes, bytes] | None = None
) -> None:
    from cluster.services.sql.warehouse import step_back

    ended, limit = threading.Event(), time.process_time() + _SHORT_S

    def watch() -> None:
        while not ended.wait(0.1):
            if time.process_time() > limit:
                step_back()

    threading.Thread(target=watch, daemon=True).start()
    try:
        write_result(warehouse, query, form, file, marks=marks)
    finally:
        ended.set()


def _prompt(warehouse: Warehouse, form: str) -> None:
    """At a terminal, an error or Ctrl-C ends only the query. In a script, the first error ends all."""
    from cluster.services.sql.syntax import Script

    is_person = sys.stdin.isatty()
    lines = _stdin_lines()
    script = Script()
    if is_person:
        import readline  # noqa: F401 - it gives `input` its editing and history

        note("end a query with ; and leave with Ctrl-D")
        note("\\d lists the tables, and \\d NAME the columns")
    while True:
        try:
            prompt = "sql> " if script.is_blank else "   > "
            line = input(prompt) if is_person else next(lines)
            command = line.strip() if script.is_blank else ""
            if command.lower().rstrip(";") in ("help", "show tables"):
                command = "\\d"
            if command in ("\\q", "exit", "quit"):
                return
            if command.startswith("\\"):
                _command(warehouse, command, form)
                continue
            for statement in script.add(line):
                began = time.monotonic()
                _command(warehouse, statement, form)
                if is_person:
                    note(f"({time.monotonic() - began:.2f} s)")
        except EOFError, StopIteration:
            for statement in script.end():
                _command(warehouse, statement, form)
            return
        except (ClientError, KeyboardInterrupt) as error:
            if not is_person:
                raise
            script = Script()
            note(printable(f"Error: {error}", keep="\n") if isinstance(error, ClientError) else "")


def _stdin_lines() -> Iterator[str]:
    """Yield the lines of stdin as they come, so that a program can wait for each answer."""
    with as_text(sys.stdin.buffer, "stdin") as text:
        yield from (line.removesuffix("\n") for line in text)


def _command(warehouse: Warehouse, text: str, form: str) -> None:
    if text == "\\d":
        click.echo("\n".join(warehouse.logs()))
    elif text.startswith("\\d "):
        _answer(warehouse, f'DESCRIBE "{text[3:].strip(" ;")}"', form, sys.stdout.buffer)
    elif text.strip(";"):
        _answer(warehouse, text, form, sys.stdout.buffer)


# ---- the archive --------------------------------------------------------------------------


def _warn(options: Options) -> Mapping[str, str]:
    """Say if no archiver runs, or what holds it up."""
    cluster = attach(options["cluster"])
    problems = problems_in(cluster.spec.data_dir / DIRECTORY)
    if problems is None and not cluster.spec.has_archiver:
        note(
            "no archiver runs. Start one: raftdeck archive run; or start the cluster with --archive"
        )
    if problems is not None and is_archiver_frozen(cluster.spec.data_dir / DIRECTORY):
        problems[ARCHIVER] = "its process is stopped by a signal"
    for name, text in (problems or {}).items():
        note(f"{name}: {text}")
    return problems or {}


def _names(text: str | None) -> tuple[str, ...] | None:
    return (
        None
        if text is None
        else tuple(dict.fromkeys(x.strip() for x in text.split(",") if x.strip()))
    )


def _typed(columns: Sequence[str]) -> dict[str, Any]:
    typed: dict[str, Any] = {
        name: kind.lower() for name, _, kind in (column.rpartition(":") for column in columns)
    }
    if not set(typed.values()) <= set(KINDS):
        raise click.UsageError(f"--column takes NAME:TYPE, and TYPE is one of {', '.join(KINDS)}")
    return typed


def _words(table: Table) -> str:
    words = ["trims the log" if table.trim else "does not trim", f"every {table.segment_s:g} s"]
    words += [f"sorted by {','.join(table.sort_by)}"] if table.sort_by else []
    words += [f"bloom filters on {','.join(table.bloom)}"] if table.bloom else []
    return "; ".join([*words, "full-text index"] if table.search else words)


@verb(
    "add",
    example="raftdeck archive add orders\nraftdeck archive add orders --sort-by key --search --trim",
)
@log_argument
@click.option(
    "--column",
    "columns",
    multiple=True,
    metavar="NAME:TYPE",
    help=f"A field of the JSON values: {', '.join(KINDS)}. [as in the first records]",
)
@click.option(
    "--sort-by", metavar="COLUMNS", help="Sort each segment; also rewrite the old ones. [offset]"
)
@click.option(
    "--bloom", metavar="COLUMNS", help="New segments get bloom filters for these too. [key]"
)
@click.option("--search/--no-search", default=None, help="Keep a full-text index. [--no-search]")
@click.option(
    "--trim/--no-trim",
    default=None,
    help="Delete archived records on the nodes. Then only SQL and views can read them, and no consumer. [--no-trim]",
)
@click.option(
    "--segment-s",
    type=click.FloatRange(0, 86_400),
    metavar="S",
    help="Write a segment after S seconds. [10]",
)
@common
def add(name: str, columns: Sequence[str], **options: Any) -> None:
    """Archive a log, or change its archive settings."""
    typed = _typed(columns)
    settings = {x: options[x] for x in ("search", "trim", "segment_s")}
    settings |= {x: _names(options[x]) for x in ("sort_by", "bloom")}
    with _admin(options) as admin:
        from cluster.services.sql.tables import archive

        table = archive(admin, name, typed, **{x: y for x, y in settings.items() if y is not None})
        log = admin.log(name)
    if log.retain_s or log.retain_bytes:
        note(
            f"warning: the retention of {name} does not wait for the archiver; see: raftdeck dlog alter"
        )
    fields = ", ".join(f"{x}:{kind}" for x, kind in (table.columns or {}).items())
    fields = "those of the first records" if table.columns is None else fields or "none"
    show(options, f"{name}: {_words(table)}\ncolumns from JSON: {printable(fields)}", table=table)
    _warn(options)


@verb("ls", example="raftdeck archive ls")
@common
def ls(**options: Any) -> int:
    """List the archived logs.

    WAITING counts the offsets that only the nodes have, and MISSED those that were trimmed or lost before they
    were archived. It exits with 1 if the archiver has a problem.
    """
    with _admin(options) as admin:
        tables = Catalog(admin).tables()
        rows = [
            _archive_row(admin, x, tables[id_of(x)]) for x in admin.logs() if id_of(x) in tables
        ]
    problems = _warn(options)
    show(options, _listing(rows), tables=rows, problems=problems)
    if not rows:
        note("no log is archived; see: raftdeck archive add --help")
    return Exit.FAILED if problems else Exit.HELD


def _archive_row(admin: Admin, log: LogSpec, table: Table) -> dict[str, Any]:
    """Describe an archive. Warn of its gaps, and name the groups that hold its trimming back."""
    spans = admin.offsets(log, range(len(log.partitions)))
    found = Catalog(admin).segments(id_of(log))
    ends = {n: max([x.start, *(each.end for each in found[n])]) for n, x in spans.items()}
    gaps = {n: gaps_of(table, n, found[n], x.start) for n, x in spans.items()}
    for text in gap_warnings(log.name, gaps):
        note(f"warning: {text}")
    for group, offsets in admin.session.run(admin.groups.positions, log).items():
        if table.trim and any(max(offsets[n], x.start) < ends[n] for n, x in spans.items()):
            note(f"{log.name}: trimming waits for the consumer group {group}")
    segments = [segment for own in found.values() for segment in own]
    return {
        "log": log.name,
        "segments": len(segments),
        "rows": sum(x.rows for x in segments),
        "bytes": sum(x.size for x in segments),
        "waiting": sum(max(0, x.stop - ends[n]) for n, x in spans.items()),
        "missed": sum(map(count_of, gaps.values())),
        "settings": _words(table),
    }


def _listing(rows: list[dict[str, Any]]) -> str:
    cells = [[f"{x:,}" if isinstance(x, int) else str(x) for x in row.values()] for row in rows]
    return aligned([name.upper() for name in rows[0]], cells) if rows else ""


@verb("run", example="raftdeck archive run")
@cluster_option
def run(cluster: str | None) -> None:
    """Run the archiver, until Ctrl-C.

    It writes the segments, and keeps the views up to date. `raftdeck up --archive` does that for you.
    """
    require_extra("analytics", "datafusion")
    from cluster.services.sql import main

    running = attach(cluster)
    if running.spec.has_archiver:
        raise CommandError(Exit.FAILED, "this cluster already has an archiver")
    note(f"archiving to {running.spec.data_dir / DIRECTORY}, until Ctrl-C")
    os.nice(main.NICE)
    main.run(running, note)


# ---- views --------------------------------------------------------------------------------


def _duration(_: click.Context, __: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    try:
        milliseconds = read_quantity(text, "s") * 1_000
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    if not 0 <= milliseconds <= _DURATION_MS_MAX:
        raise click.BadParameter("give a time such as 500ms, 10s, 5m, 1h or 7d")
    return round(milliseconds)


_WINDOW_OPTIONS: Final = (
    "source", "window", "every", "session", "join", "within", "by", "aggregates", "lateness", "ahead",
    "drop_late",
)  # fmt: skip
_VIEW_EXAMPLES: Final = """raftdeck view create totals --sql 'SELECT dish, sum(price) AS total FROM orders GROUP BY dish'
raftdeck view create sales --from orders --window 1m --by dish --aggregate 'sum(price)'
raftdeck view create visits --from orders --session 30m --by key
raftdeck view create paid --from orders --join payments --by id --within 10s"""


@verb("create", example=_VIEW_EXAMPLES)
@click.argument("name")
@click.option(
    "--sql",
    "query",
    metavar="QUERY",
    help="A SELECT from one log, with WHERE, GROUP BY and HAVING. It replaces --from and the windows.",
)
@click.option(
    "--column",
    "columns",
    multiple=True,
    metavar="NAME:TYPE",
    help=f"With --sql: a field of the JSON values: {', '.join(KINDS)}. [as in the first records]",
)
@click.option(
    "--from",
    "source",
    metavar="LOG",
    help="The log to read, from its first record on.",
)
@click.option("--window", callback=_duration, metavar="TIME", help="Windows of this length.")
@click.option(
    "--every",
    callback=_duration,
    metavar="TIME",
    help="With --window: start a window at this interval (sliding). [they do not overlap]",
)
@click.option(
    "--session",
    callback=_duration,
    metavar="TIME",
    help="Windows that end after a pause of this length.",
)
@click.option("--join", metavar="LOG", help="Pairs of records of both logs that are equal in --by.")
@click.option(
    "--within",
    callback=_duration,
    metavar="TIME",
    help="With --join: the maximum difference between their times.",
)
@click.option("--by", default="", metavar="COLUMNS", help="Fields of the JSON values, or key.")
@click.option(
    "--aggregate",
    "aggregates",
    multiple=True,
    metavar="F(COLUMN)",
    help="sum, min, max or avg of a field. Each window also has a count.",
)
@click.option(
    "--lateness",
    callback=_duration,
    default="1s",
    metavar="TIME",
    help="Wait this long for records that are out of order. A later one stops the view. [1s]",
)
@click.option("--drop-late", is_flag=True, help="Drop the records that come too late, and go on.")
@click.option(
    "--ahead",
    callback=_duration,
    default="0s",
    metavar="TIME",
    help="Expect timestamps up to this far in the future. Timestamps far beyond that do not close"
    " a window. [0s]",
)
@common
def create(
    name: str, source: str | None, join: str | None, aggregates: Sequence[str], **options: Any
) -> None:
    """Create a view: a log of results that is kept up to date.

    With --sql, its table has the rows of that query. A window is written when a record has come that is newer
    than its end plus the lateness.
    """
    if options.get("query") is not None:
        _create_from_query(name, options["query"], options)
        return
    if options.get("columns"):
        raise click.UsageError("--column needs --sql")
    sizes = [x for x in ("window", "session", "within") if options[x] is not None]
    if (
        len(sizes) != 1
        or (join is None) == (sizes == ["within"])
        or (options["every"] is not None and sizes != ["window"])
    ):
        raise click.UsageError(
            "give --sql, or --window (perhaps with --every), or --session, or --join with --within"
        )
    if source is None:
        raise click.UsageError("give the log to read with --from")
    parsed = [
        re.fullmatch(r'\s*(\w+)\s*\(\s*"?([^"*\s].*?)"?\s*\)\s*', text) for text in aggregates
    ]
    if not all(parsed):
        raise click.UsageError(
            "--aggregate takes a function and a field, such as 'sum(price)'. A count is always included"
        )
    kinds: dict[str, Any] = {
        "window": "tumble" if options["every"] is None else "slide",
        "session": "session",
        "within": "join",
    }
    view = View(
        name,
        kinds[sizes[0]],
        (source,) if join is None else (source, join),
        options[sizes[0]],
        options["every"] or 0,
        _names(options["by"]) or (),
        tuple((x[1].lower(), x[2]) for x in parsed if x),
        options["lateness"],
        ahead_ms=options["ahead"],
        drops_late=options["drop_late"],
    )
    with _admin(options) as admin:
        from cluster.services.sql.source import first_columns
        from cluster.services.sql.views import create_view

        view = create_view(admin, view)
        known = first_columns(admin, admin.log(source))
    used = {*view.keys, *(column for _, column in view.aggregates)} - {"key"}
    if known is not None and (
        unknown := sorted(x for x in used if not {x, f"value.{x}"} & known.keys())
    ):
        note(f"warning: the first records of {source} have no field {', '.join(unknown)}")
    show(options, f"created the view {name}", view=view)
    _warn(options)


def _create_from_query(name: str, query: str, options: dict[str, Any]) -> None:
    context = click.get_current_context()
    for option in context.command.params:
        given = context.get_parameter_source(option.name or "")
        if option.name in _WINDOW_OPTIONS and given is click.core.ParameterSource.COMMANDLINE:
            raise click.UsageError(f"--sql cannot be combined with {option.opts[0]}")
    columns = _typed(options["columns"])
    with _admin(options) as admin:
        from cluster.services.sql.views import create_sql_view

        view = create_sql_view(admin, name, query, columns)
        log = admin.log(view.logs[0])
    if log.retain_s or log.retain_bytes:
        note(f"warning: the view keeps counting records that the retention of {log.name} removes")
    show(options, f"created the view {name}", view=view)
    _warn(options)


@verb("ls", example="raftdeck view ls")
@common
def list_views(**options: Any) -> int:
    """List the views.

    BEHIND counts the offsets that a view has yet to read, and LATE the records that it has dropped. MISSED
    counts the offsets that were trimmed or lost before it came. It exits with 1 if
    a view is broken, or the archiver has a problem.
    """
    with _admin(options) as admin:
        directory = attach(options["cluster"]).spec.data_dir / DIRECTORY
        views = Catalog(admin).listed_views()
        found = [_view_row(admin, directory, name, view) for name, view in views.items()]
    for text in (x for _, more in found for x in more["warnings"]):
        note(f"warning: {printable(text)}")
    rows = [row for row, _ in found]
    broken = {f"view {row['view']}": more["problem"] for row, more in found if "problem" in more}
    problems = broken | dict(_warn(options))
    show(options, _listing(rows), views=[row | more for row, more in found], problems=problems)
    if not rows:
        note("there is no view; see: raftdeck view create --help")
    return Exit.FAILED if problems else Exit.HELD


def _view_row(
    admin: Admin, directory: Path, name: str, view: View | LogError
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the cells of a view, and the fields that only JSON has. A broken view gets a row too."""
    from cluster.services.sql.freshness import SEE_LIST, read_view
    from cluster.services.sql.views import SKEW_MS_MAX

    row: dict[str, Any] = {"view": name}
    row |= dict.fromkeys(("kind", "from", "behind", "late", "missed", "watermark"), "–")
    more: dict[str, Any] = {}
    try:
        if isinstance(view, LogError):
            raise view
        row |= {"kind": view.kind, "from": ",".join(view.logs)}
        more |= {"sql": view.sql} if view.sql else {}
        own, state, warnings, _ = read_view(admin, directory, admin.log(name), wait_s=0)
        if own is None:
            raise LogError(f"its log {name} was removed; create the view again")
    except ClientError as error:
        return row, more | {"warnings": [f"{name}: {error}"], "problem": str(error)}
    more["warnings"] = warnings = [x.replace(SEE_LIST, "") for x in warnings]
    if state is None:
        return row, more | {"problem": warnings[0].removeprefix(f"{name}: ")}
    logs = {id_of(log): log for log in admin.logs()}
    if not logs.keys() >= set(view.ids):
        return row, more
    is_ahead = state.watermark > 1000 * time.time() + SKEW_MS_MAX
    if is_ahead and state.late and view.ahead_ms is None:
        warnings.append(f"{name}: its watermark is in the future; create the view again")
    spans = zip(state.offsets, (admin.offsets(logs[x]) for x in view.ids[2:]), strict=True)
    behind = sum(max(0, x.stop - at.get(n, 0)) for at, own in spans for n, x in own.items())
    row |= {"behind": behind, "late": state.late, "missed": state.missed}
    if state.watermark:
        row["watermark"] = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(state.watermark // 1000))
    return row, more


@verb("rm", example="raftdeck view rm sales")
@click.argument("name")
@yes_option
@common
def rm(name: str, yes: bool, **options: Any) -> None:
    """Remove a view with its results."""
    with _admin(options) as admin:
        from cluster.services.sql.views import drop_view

        if not yes:
            confirm_removal(f"Remove the view {name} with its results?")
        drop_view(admin, name)
    show(options, f"removed {name}", name=name)


@verb_group("archive", example="raftdeck archive add orders")
def archive_group() -> None:
    """Copy the records of logs into Parquet files (docs/how-to/analytics.md)."""


@verb_group("view", example="raftdeck view create sales --from orders --window 1m")
def view_group() -> None:
    """Keep queries, windows and joins of logs up to date (docs/how-to/analytics.md)."""


for _group, _verbs in ((archive_group, (add, ls, run)), (view_group, (create, list_views, rm))):
    for _verb in _verbs:
        _group.add_command(_verb)
