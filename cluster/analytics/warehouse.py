"""`Warehouse` answers SQL with DataFusion, and gives logs to Polars. Each log is a table: segments and tail.

with Warehouse(cluster) as warehouse:
    print(warehouse.sql("SELECT key, count(*) FROM orders GROUP BY key"))
"""

from __future__ import annotations

import contextlib
import os
import re
import tempfile
import threading
from collections import defaultdict
from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from itertools import chain, combinations, islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import datafusion
import psutil
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import tantivy
from sqlglot import exp

from cluster.analytics import overflow
from cluster.analytics.catalog import (
    DIRECTORY,
    HIDDEN,
    Catalog,
    Segment,
    View,
    id_of,
)
from cluster.analytics.clauses import Use, strings_in, uses_in
from cluster.analytics.depth import check_depth
from cluster.analytics.files import Files, remove_stale
from cluster.analytics.freshness import read_view
from cluster.analytics.listing import (
    beside_parquet,
    directory_warnings,
    is_directory,
    parquet_files,
    skipped_warnings,
    text_files,
)
from cluster.analytics.parquet_files import widened_table, with_every_nan
from cluster.analytics.partitions import Keys, comparisons_of
from cluster.analytics.results import Result, until_stopped, ways_to_run
from cluster.analytics.rows import UNREAD, Unread, schema_of, with_columns
from cluster.analytics.s3 import explained, is_address, s3_table
from cluster.analytics.segments import (
    build_index,
    crc_of,
    is_outdated,
    open_index,
    read_segment,
    search,
)
from cluster.analytics.source import Source
from cluster.analytics.syntax import quoted
from cluster.analytics.tree import ORDERINGS, Wrap, tree_of, wrapped
from cluster.analytics.view_rows import typed_rows, unpacked
from cluster.analytics.views import query_of
from cluster.analytics.windows import State
from cluster.dlog.admin import TIMEOUT_S, Admin
from cluster.dlog.errors import QueryError, UnknownTableError
from cluster.local import LocalCluster
from cluster.system.arguments import check_has, check_type
from cluster.system.closing import Closing
from node.dlog.catalog import LogSpec
from node.system.machine import run_only_when_idle, usable_cpus
from wal.arguments import as_unsigned

if TYPE_CHECKING:
    import polars

_PINS: Final = ".query-"
_NOT_FOUND: Final = re.compile(r"table '(?:datafusion\.)?(?:public\.)?(.*)' not found", re.S)
_TEXT_TYPES: Final = (pa.string(), pa.large_string(), pa.string_view())
_TEXT_CHOICES_MAX: Final = 64
"""These are all sets of six keys. A wrong query is planned once for each."""
_OPERANDS_MAX: Final = 100
"""The engine is asked for the types of at most so many uses of keys."""
_COUNTS_DAYS: Final = (
    "the query uses a key such as 20260203 as a number and as a date, so the date may count days since"
    " 1970; where it is a date, write CAST(key AS DATE)"
)


class _Pinned(NamedTuple):
    """One log at one moment. The archiver may replace segments, so `directory` has hard links to them."""

    directory: Path
    segments: list[Segment]
    tail: pa.Table
    reread: frozenset[str] = frozenset()
    """The segments that had other columns. `directory` has copies of them, with the present ones."""


def remove_stale_pins(directory: Path) -> None:
    """Delete the links of queries whose process has died."""
    remove_stale(directory, _PINS)


def step_back() -> None:
    """From now on, let this process run only when a core is idle."""
    run_only_when_idle()


def engine(threads: int | None = None) -> datafusion.SessionContext:
    """Return DataFusion. With a quarter of the machine's memory in use, it spills to disk."""
    return _plain_engine(threads).enable_url_table()


def _plain_engine(threads: int | None, *, spills: bool = True) -> datafusion.SessionContext:
    """Return an engine that opens no files by itself, except those to which it `spills`."""
    config = datafusion.SessionConfig().with_target_partitions(threads or usable_cpus())
    config = config.set("datafusion.execution.parquet.schema_force_view_types", "false")
    # That check refuses right queries if the optimizer has learnt that a CASE is never NULL.
    config = config.set("datafusion.execution.skip_physical_aggregate_schema_check", "true")
    runtime = datafusion.RuntimeEnvBuilder()
    runtime = runtime.with_disk_manager_os() if spills else runtime.with_disk_manager_disabled()
    runtime = runtime.with_fair_spill_pool(psutil.virtual_memory().total // 4)
    return datafusion.SessionContext(config, runtime)


def plan(
    query: str,
    context: datafusion.SessionContext,
    files: Files,
    warnings: list[str],
    *,
    only: Container[str] | None = None,
) -> datafusion.DataFrame:
    """Plan a query that only reads. An unknown table may be a file; `only` limits that to some names."""
    return next(_Planner(context, files, warnings, only).plans(query))[1]


@dataclass
class _Planner:
    """Opens the files of one query, and chooses the types of their directories' keys."""

    context: datafusion.SessionContext
    files: Files
    warnings: list[str]
    only: Container[str] | None
    tables: dict[str, tuple[datafusion.DataFrame, Keys]] = field(default_factory=dict)

    def plans(self, query: str) -> Iterator[tuple[str, datafusion.DataFrame]]:
        """Yield the query with each plan that has valid types, first that with the fewest keys as text."""
        while True:
            count, errors, is_planned = len(self.tables), [], False
            for text, as_text, doubts in self._choices(query):
                try:
                    frame = self._planned(text, dict.fromkeys(as_text, pa.string()))
                    if any(keys.types for _, keys in self.tables.values()):
                        frame.optimized_logical_plan()  # it checks the types
                except Exception as error:  # DataFusion raises plain exceptions
                    errors.append(error)
                    if self._opens_missing_table(str(error)):
                        break
                else:
                    known, is_planned = len(self.warnings), True
                    for name, (_, keys) in self.tables.items():
                        self.warnings += keys.warnings(name, as_text)
                    self.warnings += doubts
                    yield text, frame
                    del self.warnings[known:]
            if is_planned:
                return
            if count == len(self.tables):
                raise errors[0]

    def _opens_missing_table(self, error: str) -> bool:
        found, keys = _NOT_FOUND.search(error), Keys()
        if (
            not found
            or found[1] in self.tables
            or (self.only is not None and found[1] not in self.only)
        ):
            return False
        self.tables[found[1]] = (
            _file_table(found[1], self.context, self.files, self.warnings, keys),
            keys,
        )
        return True

    def _planned(self, query: str, types: dict[str, pa.DataType]) -> datafusion.DataFrame:
        for name, (rows, keys) in self.tables.items():
            self.context.deregister_table(quoted(name))
            self.context.register_view(quoted(name), keys.typed(rows, query, types))
        return self.context.sql_with_options(query, overflow.READING)

    def _choices(self, query: str) -> Iterator[tuple[str, frozenset[str], list[str]]]:
        """Yield the query, the keys that are text, and warnings. A key that is also a number gets casts."""
        typed = [(x, keys) for _, keys in self.tables.values() for x in keys.types]
        if not typed:
            yield query, frozenset(), []
            return
        tree = tree_of(query)
        named = {x.name.lower() for x in (tree or exp.Null()).find_all(exp.Identifier)}
        names = sorted({x for x, _ in typed if x.lower() in named or not tree})
        days = {x for x, keys in typed if x in keys.days}
        subsets = chain.from_iterable(combinations(names, n) for n in range(len(names) + 1))
        choices = [*map(frozenset, islice(subsets, _TEXT_CHOICES_MAX)), frozenset(dict(typed))]
        needed, plain, cast = self._uses(query, tree, typed) if tree else (days, query, query)
        for as_text in dict.fromkeys(x | needed for x in choices):
            if not self._date_error(plain, as_text, days - as_text):
                yield plain, as_text, []
        for as_text in choices if needed or days else []:
            error = self._date_error(cast, as_text, days - as_text)
            adds_days = "arithmetic" in error or "temporal operation" in error
            yield cast, as_text, [_COUNTS_DAYS] if error and not adds_days else []

    def _uses(
        self, query: str, tree: exp.Expr, typed: list[tuple[str, Keys]]
    ) -> tuple[set[str], str, str]:
        """Return the keys that a query uses as text, the query for them as text, and that for typed keys.

        The tree finds the uses by name. The engine's types tell which of them are other columns.
        """
        self._planned("SELECT 1", {})
        schemas = [
            self.context.table(quoted(x)).schema() for x in self.context.catalog().schema().names()
        ]
        texts = {x.name.lower() for schema in schemas for x in schema if x.type in _TEXT_TYPES}
        uses = [(key, x) for key, keys in typed for x in keys.text_uses(key, tree, texts)]
        periods = {x for x, keys in typed if x in keys.periods or x in keys.days}
        pairs = [
            x for key in sorted(periods) for x in comparisons_of(key, tree) if not x[1].is_number
        ]
        asked = [x for _, x in uses if x.key in ("column", "bracket", "dot")]
        asked += [
            x for pair in pairs if not pair[1].is_string for x in pair if x.arg_key != "query"
        ]
        types = defaultdict[int, str](str)
        with contextlib.suppress(Exception), overflow.panics_as_errors():  # then the names decide
            if 0 < len(asked) <= _OPERANDS_MAX:
                types |= overflow.types_of(
                    query, [*{id(x): x for x in asked}.values()], self.context
                )
        own = {x: str(keys.types[x]) for x, keys in typed}  # "timestamp[us]" is "Timestamp(µs)"
        uses = [
            (key, x)
            for key, x in uses
            if own[key].startswith(types[id(x)].lower().partition("(")[0])
        ]
        prefixes = [  # as in dt < to_char(now(), '%Y%m')
            x
            for x, other in pairs
            if x.parent
            and x.parent.key in ORDERINGS
            and types[id(x)] == "Int64"
            and "Utf8" in types[id(other)]
        ]
        mixed = [
            x
            for x, other in pairs
            if types[id(x)] in ("", "Int64") and "Int" not in types[id(other)]
        ]
        mixed += [x for _, x in uses]
        return set(dict(uses)), _as_text(query, prefixes), _as_text(query, mixed)

    def _date_error(self, query: str, as_text: frozenset[str], days: set[str]) -> str:
        """The engine takes a key such as 20260203 for days since 1970, but refuses a float. Return that error."""
        try:
            if days:
                types = dict.fromkeys(days, pa.float64()) | dict.fromkeys(as_text, pa.string())
                self._planned(query, types).execution_plan()
        except Exception as error:  # DataFusion raises plain exceptions
            return str(error) if "Float64" in str(error) and "Date" in str(error) else ""
        return ""


def _as_text(query: str, nodes: list[exp.Expr]) -> str:
    casts = {id(x): Wrap(x, "CAST(", " AS VARCHAR)") for x in nodes if "span" in x.meta}
    return wrapped(query, casts.values())


def _file_table(
    name: str, context: datafusion.SessionContext, files: Files, warnings: list[str], keys: Keys
) -> datafusion.DataFrame:
    if is_address(name):
        return with_every_nan(s3_table(name, context, warnings, keys))
    try:
        warnings += directory_warnings(name)
        if paths := text_files(name, warnings):
            return files.table(context, name, paths, warnings, keys)
        paths, others = parquet_files(name), beside_parquet(name)
        if paths:
            warnings += skipped_warnings(name, others)
            return with_every_nan(widened_table(context, name, paths, warnings, keys))
    except OSError as error:
        raise QueryError(f"{error.filename or name}: {error.strerror or error}") from None
    filled = [x for x in others if x.is_file() and x.stat().st_size and x.name[0] not in "._"]
    if not filled and (empty := [x for x in others if x.is_file() and x.suffix == ".parquet"]):
        raise QueryError(f"{name} has no rows and no columns: {empty[-1]} is empty")
    if not filled and is_directory(name) and "/" in name and any(map(Path.is_dir, others)):
        raise QueryError(
            f"{name}: of its subdirectories, only KEY=VALUE ones are read; for all of them, use a"
            f" pattern such as '{name.rstrip('/')}/**/*.parquet'"
        )
    # The engine has more formats, such as Arrow. It also reports a name that stands for nothing.
    frame = engine(1).sql(f"SELECT * FROM {quoted(name)}")  # noqa: S608 - the name is quoted
    if columns := [datafusion.col(quoted(x.name)) for x in frame.schema() if _is_key(x, others)]:
        keys.add(frame.select(*columns).distinct().to_pylist())
    return frame


def _is_key(column: pa.Field, paths: list[Path]) -> bool:
    """Tell whether the engine has made a column from the names of directories."""
    return pa.types.is_dictionary(column.type) and any(f"/{column.name}=" in f"/{x}" for x in paths)


class Warehouse(Closing):
    """Queries logs with SQL, for one thread. A query sees all records that were committed before it began.

    The methods raise `QueryError`, another `ClientError`, or OSError.
    """

    def __init__(
        self,
        cluster: LocalCluster | None = None,
        *,
        threads: int | None = None,
        timeout: float = TIMEOUT_S,
        only_logs: bool = False,
    ) -> None:
        """A query runs on so many `threads`; by default on all cores. Without a cluster, only files are tables.

        With `only_logs`, a query reaches no file and no address, and does not spill to disk.
        """
        if cluster is not None:
            check_has("cluster", cluster, "spec", "a LocalCluster")
        threads = as_unsigned("threads", threads) if threads else None
        self._directory = cluster.spec.data_dir / DIRECTORY if cluster else Path()
        self._threads, self._only_logs = threads, only_logs
        self._connection = Admin(cluster.endpoints(), timeout) if cluster else None
        self._sources: dict[str, Source] = {}
        self._intact: set[str] = set()
        """The segments whose checksums were right."""
        self._frames = contextlib.ExitStack()
        self._files = Files()
        self._unread: dict[tuple[str, pa.Schema], Unread] = {}
        """By segment and columns."""
        self.warnings: list[str] = []
        """What the last query or frame skipped or could not read, one line for each problem."""

    def close(self) -> None:
        """Close the connections. Frames of Polars cannot be collected after this."""
        self._frames.close()
        self._files.close()
        if self._connection:
            self._connection.close()

    @property
    def _admin(self) -> Admin:
        if self._connection is None:
            raise QueryError("logs need a cluster; use Warehouse(cluster)")
        return self._connection

    def _logs(self) -> dict[str, LogSpec]:
        return {log.name: log for log in self._admin.logs()} if self._connection else {}

    def logs(self) -> list[str]:
        """Return the names of the tables."""
        return list(self._logs())

    def sql(self, query: str) -> pa.Table:
        """Return the whole result of a query."""
        with self.stream(query) as batches:
            return batches.read_all()

    @contextlib.contextmanager
    def stream(
        self, query: str, *, stop: threading.Event | None = None
    ) -> Iterator[pa.RecordBatchReader]:
        """Yield the result of a query in parts. A query can read files, but it cannot write any.

        Another thread can end the query by setting `stop`. The reader then raises `QueryError`.
        """
        with self.execute(query) as (schema, parts):

            def batches() -> Iterator[pa.RecordBatch]:
                with _as_query_error(()):
                    for part in parts if stop is None else until_stopped(parts, stop):
                        yield part.to_pyarrow().rename_columns(schema.names).cast(schema)

            yield pa.RecordBatchReader.from_batches(schema, batches())

    @contextlib.contextmanager
    def execute(self, query: str) -> Iterator[tuple[pa.Schema, datafusion.RecordBatchStream]]:
        """Yield the columns, and a stream of the engine's, which a caller can await and cancel."""
        check_type("query", query, str, "a str")
        logs = self._logs() if self._connection and not self._reads_only_files(query) else {}
        query, uses = uses_in(query, logs)
        check_depth(query)
        context, self.warnings = _plain_engine(self._threads, spills=not self._only_logs), []
        with contextlib.ExitStack() as stack:
            for log in {use.log for use in uses.values()}:
                table_of = self._open(context, logs[log], stack)
                for name, use in uses.items():
                    if use.log == log:
                        context.register_view(f'"{name}"', table_of(use))
            with _as_query_error(logs):
                only = () if self._only_logs else None
                plans = _Planner(context, self._files, self.warnings, only).plans(query)
                parts = Result(ways_to_run(plans, context, self.warnings))
            if not parts.schema.names:
                raise QueryError("the query has no columns; begin it with SELECT")
            yield parts.schema, parts

    def _open(
        self, context: datafusion.SessionContext, log: LogSpec, stack: contextlib.ExitStack
    ) -> Callable[[Use], datafusion.DataFrame]:
        """Fix the rows of a log or a view for one query, which may use them several times."""
        view, state = self._judge_view(log)
        if view is None or view.kind != "sql":
            return partial(self._table, context, self._pin(log, stack))
        query = query_of(view)
        self.warnings += [f"{view.name}: {text}" for text in query.warnings]
        if query.is_grouped:
            if state is None:
                raise QueryError(f"the view {view.name} has lost its groups; create it again")
            rows, _ = query.results(unpacked(state.groups) or query.merged(None))
            return partial(_current_rows, context, rows)
        pinned = self._link(log, stack)
        self.warnings += self._sources[log.name].warnings

        def added_rows(use: Use) -> datafusion.DataFrame:
            values = self._table(context, pinned, use).select("value").to_arrow_table()["value"]
            parts = (typed_rows(log.name, x, query.schema) for x in values.chunks)
            return _in_memory(context, pa.concat_tables([query.schema.empty_table(), *parts]))

        return added_rows

    def _judge_view(self, log: LogSpec) -> tuple[View | None, State | None]:
        """Call it before the rows are read. The warnings of a view come first."""
        view, state, warnings = read_view(self._admin, self._directory, log)
        self.warnings += warnings
        return view, state

    def _reads_only_files(self, query: str) -> bool:
        """Such a query asks no node, so it also works without a quorum."""
        if self._only_logs or not (strings := strings_in(query)):
            return False
        try:
            check_depth(query := uses_in(query, ())[0])
        except UnknownTableError:  # AS OF and MATCHING need a log
            return False
        try:
            plan(query, _plain_engine(1), self._files, [], only=strings)
        except QueryError:
            raise
        except Exception:  # DataFusion raises plain exceptions; the real plan reports them
            return False
        return True

    def frame(self, log: str) -> polars.LazyFrame:
        """Return a log as it is now, for Polars. It also has the hidden columns, unless it is an SQL view."""
        import polars

        self.warnings = []
        spec = self._admin.log(log)
        view = Catalog(self._admin).view(spec.name)
        if isinstance(view, View) and view.kind == "sql" and view.ids[0] == id_of(spec):
            return polars.DataFrame(self.sql(f"SELECT * FROM {quoted(log)}")).lazy()  # noqa: S608 - the name is quoted
        self._judge_view(spec)
        pinned = self._pin(spec, self._frames)
        files = [pinned.directory / segment.file for segment in pinned.segments]
        parts = [polars.scan_parquet(files, glob=False)] if files else []
        return polars.concat([*parts, polars.DataFrame(pinned.tail).lazy()])

    def _pin(self, log: LogSpec, stack: contextlib.ExitStack) -> _Pinned:
        pinned, unread = self._link(log, stack), Unread()
        unread.add(pinned.tail)
        for segment in pinned.segments:
            if (key := (segment.file, pinned.tail.schema)) not in self._unread:
                self._unread[key] = _unread_in(pinned.directory / segment.file)
            unread.merge(self._unread[key])
        self.warnings += [*self._sources[log.name].warnings, *unread.warnings(log.name)]
        return pinned

    def _link(self, log: LogSpec, stack: contextlib.ExitStack) -> _Pinned:
        source = self._sources.get(log.name)
        if source is None or id_of(source.log) != id_of(log):
            source = self._sources[log.name] = Source(self._admin, self._directory, log)
        missing = None
        while True:
            tail = source.tail()
            segments = [
                segment for own in source.segments.values() for segment in own if segment.rows
            ]
            if not segments:
                return _Pinned(self._directory, [], tail)
            pins = Path(
                stack.enter_context(
                    tempfile.TemporaryDirectory("", f"{_PINS}{os.getpid()}-", self._directory)
                )
            )
            try:
                for segment in segments:
                    (pins / segment.file).hardlink_to(self._directory / segment.file)
            except FileNotFoundError as error:
                if error.filename == missing:  # it is still listed, so no merge has replaced it
                    raise QueryError(f"the segment {missing} is missing; restore it") from None
                missing = error.filename
            else:
                self._check(pins, segments)
                return _Pinned(pins, segments, tail, _reread(pins, segments, source))

    def _check(self, pins: Path, segments: list[Segment]) -> None:
        for segment in segments:
            if segment.file not in self._intact and crc_of(pins / segment.file) != segment.crc:
                path = self._directory / segment.file
                raise QueryError(f"the segment {path} is damaged; restore an intact copy")
            self._intact.add(segment.file)

    def _table(
        self, context: datafusion.SessionContext, pinned: _Pinned, use: Use
    ) -> datafusion.DataFrame:
        frame = _in_memory(context, pinned.tail)
        if pinned.segments:
            frame = context.read_parquet(
                f"{pinned.directory.as_uri()}/", schema=pinned.tail.schema
            ).union(frame)
        if use.until is not None:
            frame = frame.filter(datafusion.col("appended") <= _literal(use.until, pinned.tail))
        if use.offset is not None:
            frame = frame.filter(datafusion.col("offset") <= use.offset)
        if use.words is not None:
            hits = self._hits(pinned, use.words)
            found = _in_memory(context, hits)
            frame = frame.join(
                found, left_on=["partition", "offset"], right_on=hits.column_names, how="semi"
            )
        return frame.select(
            *(
                datafusion.col(quoted(x))
                for x in pinned.tail.column_names
                if x not in (*HIDDEN, UNREAD)
            )
        )

    def _hits(self, pinned: _Pinned, words: str) -> pa.Table:
        """Search each segment. Where there is no index, make one in memory."""
        found = [(x.partition, search(self._index_of(x, pinned), words)) for x in pinned.segments]
        for number in pc.unique(pinned.tail["partition"]).to_pylist():
            rows = pinned.tail.filter(pc.field("partition") == number)
            found.append((number, search(build_index(rows), words)))
        partitions = [number for number, offsets in found for _ in offsets]
        offsets = [offset for _, own in found for offset in own]
        return pa.table(
            {"_p": pa.array(partitions, pa.int32()), "_o": pa.array(offsets, pa.int64())}
        )

    def _index_of(self, segment: Segment, pinned: _Pinned) -> tantivy.Index:
        if segment.is_indexed and segment.file not in pinned.reread:
            with contextlib.suppress(ValueError):  # a merge has just deleted it
                return open_index(self._directory / segment.file)
        return build_index(read_segment(pinned.directory / segment.file))


def _reread(pins: Path, segments: list[Segment], source: Source) -> frozenset[str]:
    """Replace the links to outdated segments with copies that have the present columns."""
    columns = source.columns
    outdated = frozenset(x.file for x in segments if is_outdated(pins / x.file, schema_of(columns)))
    for name in outdated:
        rows = with_columns(source.avro.decoded(read_segment(pins / name)), columns)
        (pins / name).unlink()  # first, or the write would change the segment itself
        pq.write_table(rows, pins / name)
    return outdated


def _unread_in(segment: Path) -> Unread:
    unread = Unread()
    with pq.ParquetFile(segment) as file:
        rows = file.read(Unread.COLUMNS)
        has_bytes = rows["_value"].null_count < len(rows)
        unread.add(file.read([*Unread.COLUMNS, "value"]) if has_bytes else rows)
    return unread


def _literal(moment: datetime, table: pa.Table) -> datafusion.Expr:
    return datafusion.lit(pa.scalar(moment, table.schema.field("appended").type))


def _in_memory(context: datafusion.SessionContext, rows: pa.Table) -> datafusion.DataFrame:
    if len(rows):
        return context.from_arrow(rows)
    return context.create_dataframe([[pa.RecordBatch.from_pylist([], rows.schema)]])


def _current_rows(
    context: datafusion.SessionContext, rows: pa.Table, use: Use
) -> datafusion.DataFrame:
    if use != Use(use.log):
        raise QueryError(f"the view {use.log} has only its current groups; omit AS OF and MATCHING")
    return _in_memory(context, rows)


@contextlib.contextmanager
def _as_query_error(logs: Sequence[str] | dict[str, LogSpec]) -> Iterator[None]:
    try:
        with overflow.panics_as_errors():
            yield
    except QueryError:
        raise
    except Exception as error:  # DataFusion raises plain exceptions
        text = str(error).removeprefix("DataFusion error: ").replace("datafusion.public.", "")
        text = overflow.explained(explained(text))
        if "table" in text and "not found" in text:
            names = ", ".join(x if x.islower() and x.isidentifier() else f'"{x}"' for x in logs)
            advice = f"No log and no file has this name; the logs are: {names or 'none'}"
            raise UnknownTableError(f"{text}. {advice}", text, names) from None
        raise QueryError(text) from None
