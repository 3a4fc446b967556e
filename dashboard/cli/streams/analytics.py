"""`raftdeck sql`, `raftdeck archive …` and `raftdeck view …`. They import Arrow only when they run.

A *log* is a partitioned, distributed log, and a `Warehouse` runs SQL queries over logs and files. The *archiver* is a
process that copies the records of logs into Parquet files (*segments*); a `Table` has its settings for one log.
The archiver also updates the *views*: continuous queries that write their results to a log of their own. A view's
*watermark* is the event time up to which it has closed its windows. `Exit.HELD` is the exit code 0.
"""

import contextlib
import os
import re
import signal
import sys
import threading
import time
from collections.abc import Container, Iterator, Mapping, Sequence
from itertools import chain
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
"""A query keeps its priority for this much CPU time, so that a busy machine does not starve a short one."""
_INTERRUPT_S: Final = 2
"""A query is killed this long after Ctrl-C, because the engine does not check for signals in a large join."""
_FORMATS: Final = ("table", "csv", "json", "parquet", "chart")
_DURATION_MS_MAX: Final = 999_999 * 86_400_000
_SQL_EXAMPLES: Final = """raftdeck sql "SELECT key, count(*) FROM orders GROUP BY key" --format chart
raftdeck sql "SELECT value FROM orders AS OF OFFSET 100 MATCHING 'pizza'"
raftdeck sql "SELECT * FROM orders JOIN 'prices.csv' USING (dish)" -o bills.parquet"""


@contextlib.contextmanager
def _admin(options: Options) -> Iterator[Admin]:
    """Yield the cluster's `Admin`, after checking that the extra `analytics` is installed."""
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
    form = "json" if options["as_json"] else form or _format_of(output)
    if (form == "parquet" and output is None) or (output and query is None):
        raise click.UsageError("parquet needs --output, and --output needs a QUERY")
    if form == "csv" and options["raw"]:
        form = RAW_CSV
    # Restore the default action of these signals, which ends the process at once. A Python handler would run only
    # when the SQL engine returns. A signal that is ignored, as under nohup, stays ignored.
    for signal_number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(signal_number) is not signal.SIG_IGN:
            signal.signal(signal_number, signal.SIG_DFL)
    if query is not None:
        _fork_into_new_session(output)
        if output is not None:
            _check_result_file(query, QUERY_RESULT, output)
    progress_text = "" if query is None else "running the query"
    with progress.showing(progress_text), _warehouse(options) as warehouse:
        if query is None:
            _prompt(warehouse, form)
        elif output is None:
            _run_query(warehouse, query, form, sys.stdout.buffer)
        else:
            _run_query_to_file(warehouse, query, form, QUERY_RESULT, output)
            note(f"wrote {output}")


def _format_of(output: Path | None) -> str:
    """Return the format that the suffix of an output file names, or else "table"."""
    if output is None:
        return "table"
    suffix = output.suffix.removeprefix(".").replace("jsonl", "json")
    return suffix if suffix in _FORMATS else "table"


@contextlib.contextmanager
def _warehouse(options: Options) -> Iterator[Warehouse]:
    """Yield a `Warehouse` for the cluster. If no cluster with logs runs, yield one that can query only files.

    If the user has named a cluster with --cluster, its absence is an error.
    """
    require_extra("analytics", "datafusion")
    from cluster.services.sql.warehouse import Warehouse

    with contextlib.ExitStack() as stack:
        try:
            # The `Admin` is not used. `open_admin` checks that the cluster has logs, and converts client errors.
            stack.enter_context(open_admin(options))
            cluster = attach(options["cluster"])
        except CommandError as error:
            source = click.get_current_context().get_parameter_source("cluster")
            if source is click.core.ParameterSource.COMMANDLINE:
                raise
            stack.enter_context(_explaining_missing_cluster(error))
            cluster = None
        with Warehouse(
            cluster, threads=options["threads"], timeout=options["timeout"]
        ) as warehouse:
            yield warehouse


@contextlib.contextmanager
def _explaining_missing_cluster(reason: CommandError) -> Iterator[None]:
    """Convert the errors of queries that run without a cluster into `CommandError`.

    `reason` says why there is no cluster. It is added to the error for an unknown table, which may be a log.
    """
    is_prompt = click.get_current_context().params["query"] is None
    if is_prompt:
        note(f"only files are tables: {reason}")
    try:
        yield
    except UnknownTableError as error:
        text = f"{error.problem}. It is not a file, and {reason}"
        raise CommandError(reason.exit_code, text) from None
    except ClientError as error:
        raise CommandError(Exit.USAGE, str(error)) from None


def _fork_into_new_session(output: Path | None) -> None:
    """Fork, and return only in the child, which leads a new session. The parent exits with the child's status.

    Linux schedules each session as a group. With its own session, a long query can lower its priority
    (`step_back`) without slowing the user's shell. The terminal's Ctrl-C reaches only the parent, which forwards it.
    """
    parent = os.getpid()
    child = os.fork()
    if child == 0:
        os.setsid()
        if not die_with_parent(parent):  # False: the parent has already ended
            os._exit(Exit.FAILED)
        return

    def interrupt(*_: object) -> None:
        """Forward Ctrl-C to the child. The first Ctrl-C starts the timer after which `kill` runs."""
        os.kill(child, signal.SIGINT)
        seconds_left, _interval = signal.getitimer(signal.ITIMER_REAL)
        if not seconds_left:
            signal.alarm(_INTERRUPT_S)

    def kill(*_: object) -> None:
        """Kill a child that has ignored Ctrl-C, remove its partial output, and exit."""
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        if output is not None:
            remove_leftovers(output.resolve())
        os._exit(128 + signal.SIGINT)

    signal.signal(signal.SIGALRM, kill)
    signal.signal(signal.SIGINT, interrupt)
    _, status = os.waitpid(child, 0)
    code = os.waitstatus_to_exitcode(status)
    signal.alarm(0)
    # -N means that signal N has ended the child. Shells report that as 128 + N.
    os._exit(code if code >= 0 else 128 - code)


def _check_result_file(query: str, kind: OutputKind, path: Path) -> None:
    """Raise `CommandError` if the result cannot be written to `path`, or if the query reads that file.

    The query may name the file itself, or a directory or pattern that includes it.
    """
    require_extra("analytics", "datafusion")
    from cluster.services.sql.clauses import file_names_in
    from cluster.services.sql.listing import joined_table

    tables = file_names_in(query)
    inputs = [Path(os.path.expanduser(name)) for name in tables]
    if path.is_file() and joined_table(tables, path):
        inputs = [path]  # it is a part of a table, so `check_output` must refuse it
    check_output(path, kind, inputs)


def _run_query_to_file(
    warehouse: Warehouse, query: str, form: str, kind: OutputKind, path: Path
) -> None:
    """Run a query, and write its result to `path`. If the query fails, an existing file stays unchanged.

    Warn if the new file lies in a directory or pattern that the query reads, because later queries will read it too.
    """
    from cluster.services.sql.clauses import file_names_in
    from cluster.services.sql.listing import joined_table, result_marks

    tables = file_names_in(query)
    with open_output(path, kind, tell=note) as file:
        _run_query(warehouse, query, form, file, result_marks(tables, path))
    if table := joined_table(tables, path):
        text = f"warning: {path} is now a part of the table '{table}', and adds its rows to it"
        note(printable(text))


def _run_query(
    warehouse: Warehouse, query: str, form: str, file: Any, marks: dict[bytes, bytes] | None = None
) -> None:
    """Run a query, and write its result to `file`. After `_SHORT_S` of CPU time, lower the process's priority.

    `form` is the output format, and `marks` become the metadata of a Parquet file.
    """
    from cluster.services.sql.warehouse import step_back

    ended = threading.Event()
    cpu_time_limit = time.process_time() + _SHORT_S

    def lower_priority_if_long() -> None:
        """Poll the CPU time until the query ends, and use only idle cores once the limit has passed."""
        while not ended.wait(0.1):
            if time.process_time() > cpu_time_limit:
                step_back()

    threading.Thread(target=lower_priority_if_long, daemon=True).start()
    try:
        write_result(warehouse, query, form, file, marks=marks)
    finally:
        ended.set()


def _prompt(warehouse: Warehouse, form: str) -> None:
    """Read queries from stdin and run them, until the input ends or the user quits.

    At a terminal, an error or Ctrl-C ends only the current query. With piped input, the first error ends the command.
    """
    from cluster.services.sql.syntax import Script

    is_terminal = sys.stdin.isatty()
    lines = _stdin_lines()
    script = Script()  # collects lines until a semicolon completes a statement
    if is_terminal:
        import readline  # noqa: F401 - it gives `input` its editing and history

        note("end a query with ; and leave with Ctrl-D")
        note("\\d lists the tables, and \\d NAME the columns")
    while True:
        try:
            prompt = "sql> " if script.is_blank else "   > "
            line = input(prompt) if is_terminal else next(lines)
            # A line can be a command, such as \d or quit, only if no SQL statement is unfinished.
            command = line.strip() if script.is_blank else ""
            if command.lower().rstrip(";") in ("help", "show tables"):
                command = "\\d"
            if command in ("\\q", "exit", "quit"):
                return
            if command.startswith("\\"):
                _run_statement(warehouse, command, form)
                continue
            for statement in script.add(line):
                began = time.monotonic()
                _run_statement(warehouse, statement, form)
                if is_terminal:
                    note(f"({time.monotonic() - began:.2f} s)")
        except EOFError, StopIteration:
            for statement in script.end():  # the last statement needs no semicolon
                _run_statement(warehouse, statement, form)
            return
        except (ClientError, KeyboardInterrupt) as error:
            if not is_terminal:
                raise
            script = Script()  # discard an unfinished statement
            if isinstance(error, ClientError):
                note(printable(f"Error: {error}", keep="\n"))
            else:
                note("")  # end the line on which the terminal has echoed ^C


def _stdin_lines() -> Iterator[str]:
    """Yield the lines of stdin as they come, so that a program can wait for each answer."""
    with as_text(sys.stdin.buffer, "stdin") as text:
        yield from (line.removesuffix("\n") for line in text)


def _run_statement(warehouse: Warehouse, text: str, form: str) -> None:
    """Run one SQL statement, or one of the backslash commands that list tables and columns."""
    if text == "\\d":
        click.echo("\n".join(warehouse.logs()))
    elif text.startswith("\\d "):
        table = text.removeprefix("\\d ").strip(" ;")
        _run_query(warehouse, f'DESCRIBE "{table}"', form, sys.stdout.buffer)
    elif text.strip(";"):
        _run_query(warehouse, text, form, sys.stdout.buffer)


# ---- the archive --------------------------------------------------------------------------


def _report_archiver_problems(options: Options) -> Mapping[str, str]:
    """Print the archiver's problems, and return them by the table or view that each one holds up.

    If no archiver runs and the cluster is not set up to start one, say how to start it.
    """
    cluster = attach(options["cluster"])
    directory = cluster.spec.data_dir / DIRECTORY
    problems = problems_in(directory)
    if problems is None:  # no archiver runs
        if not cluster.spec.has_archiver:
            note(
                "no archiver runs. Start one: raftdeck archive run; or start the cluster with --archive"
            )
        return {}
    if is_archiver_frozen(directory):
        problems[ARCHIVER] = "its process is stopped by a signal"
    for name, text in problems.items():
        note(f"{name}: {text}")
    return problems


def _parse_names(text: str | None) -> tuple[str, ...] | None:
    """Split a comma-separated list, and drop empty and repeated names. None stays None."""
    if text is None:
        return None
    names = (name.strip() for name in text.split(","))
    return tuple(dict.fromkeys(name for name in names if name))


def _parse_column_types(columns: Sequence[str]) -> dict[str, Any]:
    """Parse the NAME:TYPE values of --column into the type of each name."""
    types: dict[str, Any] = {}
    for column in columns:
        name, _, type_name = column.rpartition(":")
        types[name] = type_name.lower()
    if any(type_name not in KINDS for type_name in types.values()):
        raise click.UsageError(f"--column takes NAME:TYPE, and TYPE is one of {', '.join(KINDS)}")
    return types


def _describe_settings(table: Table) -> str:
    """Describe the archive settings of a log in one line."""
    phrases = ["trims the log" if table.trim else "does not trim", f"every {table.segment_s:g} s"]
    if table.sort_by:
        phrases.append(f"sorted by {','.join(table.sort_by)}")
    if table.bloom:
        phrases.append(f"bloom filters on {','.join(table.bloom)}")
    if table.search:
        phrases.append("full-text index")
    return "; ".join(phrases)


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
    column_types = _parse_column_types(columns)
    settings = {
        "search": options["search"],
        "trim": options["trim"],
        "segment_s": options["segment_s"],
        "sort_by": _parse_names(options["sort_by"]),
        "bloom": _parse_names(options["bloom"]),
    }
    given = {setting: value for setting, value in settings.items() if value is not None}
    with _admin(options) as admin:
        from cluster.services.sql.tables import archive

        table = archive(admin, name, column_types, **given)
        log = admin.log(name)
    if log.retain_s or log.retain_bytes:
        note(
            f"warning: the retention of {name} does not wait for the archiver; see: raftdeck dlog alter"
        )
    if table.columns is None:
        fields = "those of the first records"
    else:
        fields = ", ".join(f"{field}:{kind}" for field, kind in table.columns.items()) or "none"
    show(
        options,
        f"{name}: {_describe_settings(table)}\ncolumns from JSON: {printable(fields)}",
        table=table,
    )
    _report_archiver_problems(options)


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
            _archive_row(admin, log, tables[id_of(log)])
            for log in admin.logs()
            if id_of(log) in tables
        ]
    problems = _report_archiver_problems(options)
    show(options, _listing(rows), tables=rows, problems=problems)
    if not rows:
        note("no log is archived; see: raftdeck archive add --help")
    return Exit.FAILED if problems else Exit.HELD


def _archive_row(admin: Admin, log: LogSpec, table: Table) -> dict[str, Any]:
    """Return the row of `archive ls` for one log. Warn about its gaps, and about groups that delay its trimming."""
    offsets_on_nodes = admin.offsets(log, range(len(log.partitions)))
    segments_by_partition = Catalog(admin).segments(id_of(log))
    archived_ends = {}
    gaps = {}
    for number, offsets in offsets_on_nodes.items():
        segments = segments_by_partition[number]
        # The next offset to archive. The archiver cannot go back before the first offset that the nodes have.
        archived_ends[number] = max([offsets.start, *(segment.end for segment in segments)])
        gaps[number] = gaps_of(table, number, segments, offsets.start)
    for text in gap_warnings(log.name, gaps):
        note(f"warning: {text}")
    # With --trim, an archived record stays on the nodes until every consumer group has read it.
    for group, positions in admin.session.run(admin.groups.positions, log).items():
        if table.trim and any(
            max(positions[number], offsets.start) < archived_ends[number]
            for number, offsets in offsets_on_nodes.items()
        ):
            note(f"{log.name}: trimming waits for the consumer group {group}")
    all_segments = list(chain.from_iterable(segments_by_partition.values()))
    return {
        "log": log.name,
        "segments": len(all_segments),
        "rows": sum(segment.rows for segment in all_segments),
        "bytes": sum(segment.size for segment in all_segments),
        "waiting": sum(
            max(0, offsets.stop - archived_ends[number])
            for number, offsets in offsets_on_nodes.items()
        ),
        "missed": sum(map(count_of, gaps.values())),
        "settings": _describe_settings(table),
    }


def _listing(rows: list[dict[str, Any]]) -> str:
    """Format rows as a table whose headings are their keys; an empty string if there are no rows."""
    if not rows:
        return ""
    cells = [
        [f"{value:,}" if isinstance(value, int) else str(value) for value in row.values()]
        for row in rows
    ]
    return aligned([name.upper() for name in rows[0]], cells)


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


def _parse_duration_ms(
    _context: click.Context, _parameter: click.Parameter, text: str | None
) -> int | None:
    """Parse the value of an option, such as "10s", into milliseconds. A missing option is None."""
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
@click.option(
    "--window", callback=_parse_duration_ms, metavar="TIME", help="Windows of this length."
)
@click.option(
    "--every",
    callback=_parse_duration_ms,
    metavar="TIME",
    help="With --window: start a window at this interval (sliding). [they do not overlap]",
)
@click.option(
    "--session",
    callback=_parse_duration_ms,
    metavar="TIME",
    help="Windows that end after a pause of this length.",
)
@click.option("--join", metavar="LOG", help="Pairs of records of both logs that are equal in --by.")
@click.option(
    "--within",
    callback=_parse_duration_ms,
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
    callback=_parse_duration_ms,
    default="1s",
    metavar="TIME",
    help="Wait this long for records that are out of order. A later one stops the view. [1s]",
)
@click.option("--drop-late", is_flag=True, help="Drop the records that come too late, and go on.")
@click.option(
    "--ahead",
    callback=_parse_duration_ms,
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
    size_option = _size_option(join, options)
    if source is None:
        raise click.UsageError("give the log to read with --from")
    kind_by_option: dict[str, Any] = {
        "window": "tumble" if options["every"] is None else "slide",
        "session": "session",
        "within": "join",
    }
    view = View(
        name=name,
        kind=kind_by_option[size_option],
        logs=(source,) if join is None else (source, join),
        size_ms=options[size_option],
        step_ms=options["every"] or 0,
        keys=_parse_names(options["by"]) or (),
        aggregates=tuple(_parse_aggregate(text) for text in aggregates),
        lateness_ms=options["lateness"],
        ahead_ms=options["ahead"],
        drops_late=options["drop_late"],
    )
    with _admin(options) as admin:
        from cluster.services.sql.source import first_columns
        from cluster.services.sql.views import create_view

        view = create_view(admin, view)
        known_fields = first_columns(admin, admin.log(source))
    if known_fields is not None and (missing := _missing_fields(view, known_fields)):
        note(f"warning: the first records of {source} have no field {', '.join(missing)}")
    show(options, f"created the view {name}", view=view)
    _report_archiver_problems(options)


def _size_option(join: str | None, options: Options) -> str:
    """Return the option that sets the size of a view's windows: "window", "session" or "within".

    Raises `click.UsageError` unless the user has given exactly one, with the options that belong to it.
    """
    given = [option for option in ("window", "session", "within") if options[option] is not None]
    if len(given) == 1:
        join_fits = (join is not None) == (given[0] == "within")
        every_fits = options["every"] is None or given[0] == "window"
        if join_fits and every_fits:
            return given[0]
    raise click.UsageError(
        "give --sql, or --window (perhaps with --every), or --session, or --join with --within"
    )


def _parse_aggregate(text: str) -> tuple[str, str]:
    """Parse a value of --aggregate, such as `sum(price)`, into the function and the field. The field may be quoted."""
    call = re.fullmatch(r'\s*(?P<function>\w+)\s*\(\s*"?(?P<field>[^"*\s].*?)"?\s*\)\s*', text)
    if call is None:
        raise click.UsageError(
            "--aggregate takes a function and a field, such as 'sum(price)'. A count is always included"
        )
    return call["function"].lower(), call["field"]


def _missing_fields(view: View, known_fields: Container[str]) -> list[str]:
    """Return the fields that a view groups by or aggregates, but that are not among `known_fields`."""
    used = {*view.keys, *(field for _, field in view.aggregates)}
    used.discard("key")  # every record has a key
    # A JSON field with the name of a built-in column, such as `offset`, has the column `value.NAME`.
    return sorted(
        field
        for field in used
        if field not in known_fields and f"value.{field}" not in known_fields
    )


def _create_from_query(name: str, query: str, options: dict[str, Any]) -> None:
    """Create a view from an SQL query, for `view create --sql`. Refuse the options for windows and joins."""
    context = click.get_current_context()
    for option in context.command.params:
        source = context.get_parameter_source(option.name or "")
        if option.name in _WINDOW_OPTIONS and source is click.core.ParameterSource.COMMANDLINE:
            raise click.UsageError(f"--sql cannot be combined with {option.opts[0]}")
    columns = _parse_column_types(options["columns"])
    with _admin(options) as admin:
        from cluster.services.sql.views import create_sql_view

        view = create_sql_view(admin, name, query, columns)
        log = admin.log(view.logs[0])
    if log.retain_s or log.retain_bytes:
        note(f"warning: the view keeps counting records that the retention of {log.name} removes")
    show(options, f"created the view {name}", view=view)
    _report_archiver_problems(options)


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
        rows_with_details = [
            _view_row(admin, directory, name, view) for name, view in views.items()
        ]
    problems = {}
    for row, details in rows_with_details:
        for text in details["warnings"]:
            note(f"warning: {printable(text)}")
        if "problem" in details:
            problems[f"view {row['view']}"] = details["problem"]
    problems.update(_report_archiver_problems(options))
    rows = [row for row, _ in rows_with_details]
    documents = [row | details for row, details in rows_with_details]
    show(options, _listing(rows), views=documents, problems=problems)
    if not rows:
        note("there is no view; see: raftdeck view create --help")
    return Exit.FAILED if problems else Exit.HELD


def _view_row(
    admin: Admin, directory: Path, name: str, view: View | LogError
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the row of `view ls` for one view, and the details that only --json shows.

    `directory` is the archive's. `view` is an error if the view's definition cannot be read. A broken view also gets a
    row, and its details have the key "problem".
    """
    from cluster.services.sql.freshness import SEE_LIST, read_view
    from cluster.services.sql.views import SKEW_MS_MAX

    row: dict[str, Any] = {"view": name}
    row |= dict.fromkeys(("kind", "from", "behind", "late", "missed", "watermark"), "–")
    details: dict[str, Any] = {}
    try:
        if isinstance(view, LogError):
            raise view
        row |= {"kind": view.kind, "from": ",".join(view.logs)}
        if view.sql:
            details["sql"] = view.sql
        # wait_s=0: report the current state, and do not wait for the view to catch up.
        stored_view, state, warnings, _ = read_view(admin, directory, admin.log(name), wait_s=0)
        if stored_view is None:
            raise LogError(f"its log {name} was removed; create the view again")
    except ClientError as error:
        return row, details | {"warnings": [f"{name}: {error}"], "problem": str(error)}
    # The advice to run `view ls` is useless in the output of `view ls`.
    warnings = [warning.replace(SEE_LIST, "") for warning in warnings]
    details["warnings"] = warnings
    if state is None:  # the view's state cannot be read, and the first warning says why
        return row, details | {"problem": warnings[0].removeprefix(f"{name}: ")}
    logs = {id_of(log): log for log in admin.logs()}
    if any(log_id not in logs for log_id in view.ids):  # one of the view's logs was removed
        return row, details
    # A view of an earlier version has no limit on future timestamps (`ahead_ms` is None). One such timestamp can
    # move its watermark so far ahead that normal records are dropped as late.
    is_in_future = state.watermark > 1000 * time.time() + SKEW_MS_MAX
    if is_in_future and state.late and view.ahead_ms is None:
        warnings.append(f"{name}: its watermark is in the future; create the view again")
    sources = [logs[log_id] for log_id in view.ids[2:]]  # skip its result log and its state log
    behind = _unread_offsets(admin, sources, state.offsets)
    row |= {"behind": behind, "late": state.late, "missed": state.missed}
    if state.watermark:
        row["watermark"] = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(state.watermark // 1000))
    return row, details


def _unread_offsets(
    admin: Admin, sources: Sequence[LogSpec], positions: Sequence[Mapping[int, int]]
) -> int:
    """Count the offsets that a view has yet to read. `positions` has its next offset by partition, for each source."""
    unread = 0
    for log, next_offsets in zip(sources, positions, strict=True):
        for number, offsets in admin.offsets(log).items():
            unread += max(0, offsets.stop - next_offsets.get(number, 0))
    return unread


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


for _verb in (add, ls, run):
    archive_group.add_command(_verb)
for _verb in (create, list_views, rm):
    view_group.add_command(_verb)
