"""`Warehouse` answers SQL with DataFusion, and gives logs to Polars. Each log is a table: segments and tail.

with Warehouse(cluster) as warehouse:
    print(warehouse.sql("SELECT key, count(*) FROM orders GROUP BY key"))
"""

# `inspect.signature` evaluates the annotations of public functions, and some name what only type checkers import.
from __future__ import annotations

import contextlib
import os
import sys
import tempfile
import threading
from collections import defaultdict
from collections.abc import Callable, Container, Iterator, Sequence
from datetime import datetime
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, override

import datafusion
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import tantivy
from sqlglot import exp

from cluster.client.dlog.admin import TIMEOUT_S, Admin
from cluster.client.dlog.errors import QueryError, UnknownTableError
from cluster.common.arguments import check_has, check_type
from cluster.common.closing import Closing
from cluster.emulator.local import LocalCluster
from cluster.services.sql import overflow
from cluster.services.sql.catalog import (
    DIRECTORY,
    HIDDEN,
    Catalog,
    Segment,
    View,
    id_of,
)
from cluster.services.sql.clauses import Use, strings_in, uses_in
from cluster.services.sql.depth import check_depth
from cluster.services.sql.engine import Engine
from cluster.services.sql.files import Files, remove_stale
from cluster.services.sql.floats import with_plain_floats
from cluster.services.sql.freshness import read_view
from cluster.services.sql.lineage import Usages, usages_in
from cluster.services.sql.misfits import (
    UNREAD,
    guarded,
    guarded_polars,
    refusal_in,
    with_hex,
)
from cluster.services.sql.planner import Planner, plain_engine
from cluster.services.sql.quoted_values import log_reading
from cluster.services.sql.results import Result, until_stopped, ways_to_run
from cluster.services.sql.rows import Unread, schema_of, with_columns
from cluster.services.sql.s3 import explained
from cluster.services.sql.segments import (
    build_index,
    crc_of,
    is_outdated,
    open_index,
    read_segment,
    search,
)
from cluster.services.sql.source import Source
from cluster.services.sql.syntax import quoted
from cluster.services.sql.tree import may_pick, rows_needed, tree_of
from cluster.services.sql.view_rows import typed_rows, unpacked
from cluster.services.sql.views import query_of, state_of
from cluster.services.sql.windows import State
from node.dlog.catalog import LogSpec
from node.system.machine import run_only_when_idle
from wal.arguments import as_unsigned

if TYPE_CHECKING:
    import polars

_PINS: Final = ".query-"


class _Pinned(NamedTuple):
    """One log at one moment. The archiver may replace segments, so `directory` has hard links to them."""

    directory: Path
    segments: list[Segment]
    tail: pa.Table
    reread: frozenset[str] = frozenset()
    """The segments that had other columns. `directory` has copies of them, with the present ones."""
    unfit: Sequence[str] = ()
    """The columns that have misfits."""
    inferred: Sequence[str] = ()
    """The columns whose types nobody has declared."""
    binary: Sequence[str] = ()
    """See `Unread.binary`."""


_Rows = Callable[[Usages], datafusion.DataFrame]
"""Returns the rows of a table, with the guards that some usages of its columns need."""


class _Limit(NamedTuple):
    """A query that any `rows` rows of its log answer."""

    query: str
    rows: int


class _Extent(NamedTuple):
    """The number of rows after which the rest of the segments, and of the tail, may be left out."""

    segments: int = sys.maxsize
    tail: int = sys.maxsize


_WHOLE: Final = _Extent()


def remove_stale_pins(directory: Path) -> None:
    """Delete the links of queries whose process has died."""
    remove_stale(directory, _PINS)


def step_back() -> None:
    """From now on, let this process run only when a core is idle."""
    run_only_when_idle()


def engine(threads: int | None = None) -> datafusion.SessionContext:
    """Return DataFusion. With a quarter of the machine's memory in use, it spills to disk."""
    return plain_engine(threads).enable_url_table()


def plan(
    query: str,
    context: datafusion.SessionContext,
    files: Files,
    warnings: list[str],
    *,
    only: Container[str] | None = None,
) -> datafusion.DataFrame:
    """Plan a query that only reads. An unknown table may be a file; `only` limits that to some names."""
    return next(Planner(context, files, warnings, only).plans(query))[1]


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
        """A query uses this number of `threads`; by default on all cores. Without a cluster, only files are tables.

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

    @override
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
        context, self.warnings = plain_engine(self._threads, spills=not self._only_logs), []
        is_plain = bool(uses) and all(use == Use(use.log) for use in uses.values())
        needed = rows_needed(query) if is_plain else None
        limit = None if needed is None else _Limit(query, needed)
        with contextlib.ExitStack() as stack:
            tables: dict[str, _Rows] = {}
            for log in {use.log for use in uses.values()}:
                try:
                    table_of = self._open(context, logs[log], stack, limit)
                except QueryError:
                    if _has_table(query, [name for name, use in uses.items() if use.log == log]):
                        raise
                    continue  # only a column or an alias has the name of this log
                tables |= {name: table_of(use) for name, use in uses.items() if use.log == log}
            with _as_query_error(logs):
                _register(tables, query, context)
                only = () if self._only_logs else None
                plans = Planner(context, self._files, self.warnings, only).plans(query)
                parts = Result(ways_to_run(plans, Engine(context), self.warnings))
            if not parts.schema.names:
                raise QueryError("the query has no columns; begin it with SELECT")
            yield parts.schema, parts

    def _open(
        self,
        context: datafusion.SessionContext,
        log: LogSpec,
        stack: contextlib.ExitStack,
        limit: _Limit | None,
    ) -> Callable[[Use], _Rows]:
        """Fix the rows of a log or a view for one query, which may use them several times.

        With a `limit`, further rows of a log may be left out.
        """
        view, state = self._judge_view(log)
        if view is None or view.kind != "sql":
            return partial(self._table, context, self._pin(log, stack, limit))
        query = query_of(view, state)
        if query.is_grouped:
            if state is None:
                raise QueryError(f"the view {view.name} has lost its groups; create it again")
            rows, _ = query.results(unpacked(state.groups) or query.merged(None))
            return partial(_current_rows, context, rows)
        pinned = self._link(log, stack)
        self.warnings += self._sources[log.name].warnings
        if (
            state is not None and view.inferred
        ):  # the rows may be newer than `state`, and have wider types
            query = query_of(view, state_of(self._admin, view))

        def added_rows(use: Use) -> _Rows:
            values = (
                self._table(context, pinned, use)(defaultdict(set))
                .select("value")
                .to_arrow_table()["value"]
            )
            parts = (typed_rows(log.name, x, query.schema) for x in values.chunks)
            rows = pa.concat_tables([query.schema.empty_table(), *parts])
            return lambda _: with_plain_floats(_in_memory(context, rows))

        return added_rows

    def _judge_view(self, log: LogSpec) -> tuple[View | None, State | None]:
        """Call it before the rows are read. The warnings of a view come first."""
        view, state, warnings, stop = read_view(self._admin, self._directory, log)
        if stop:
            raise QueryError(f"the view {log.name} has stopped, because {stop}")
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
            plan(query, plain_engine(1), self._files, [], only=strings)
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
        rows = polars.concat([*parts, polars.DataFrame(pinned.tail).lazy()])
        return guarded_polars(rows, spec.name, pinned.unfit, pinned.binary)

    def _pin(
        self, log: LogSpec, stack: contextlib.ExitStack, limit: _Limit | None = None
    ) -> _Pinned:
        """Fix the rows of a log, with columns that fit all its values."""
        extent = _Extent(limit.rows, limit.rows) if limit else _WHOLE
        pinned, unread = self._counted(log, stack, extent)
        source = self._sources[log.name]
        may_widen = (x for x in source.inferred if source.columns.get(x, "float") != "float")
        if limit and may_pick(limit.query, may_widen):
            # A record behind the limit may decide the type.
            extent = _Extent(segments=limit.rows) if source.has_typed_segments else _WHOLE
            pinned, unread = self._counted(log, stack, extent)
        while wider := unread.wider(source.inferred):
            source.widen(wider)
            pinned, unread = self._counted(log, stack, extent)
        self.warnings += [*source.warnings, *unread.warnings(log.name)]
        return pinned._replace(
            unfit=unread.unfit(source.columns),
            inferred=[x for x in source.columns if x in source.inferred],
            binary=unread.binary(),
        )

    def _counted(
        self, log: LogSpec, stack: contextlib.ExitStack, extent: _Extent
    ) -> tuple[_Pinned, Unread]:
        pinned, unread = self._link(log, stack, extent), Unread()
        unread.add(pinned.tail)
        for segment in pinned.segments:
            if (key := (segment.file, pinned.tail.schema)) not in self._unread:
                self._unread[key] = _unread_in(pinned.directory / segment.file)
            unread.merge(self._unread[key])
        return pinned, unread

    def _link(self, log: LogSpec, stack: contextlib.ExitStack, extent: _Extent = _WHOLE) -> _Pinned:
        source = self._sources.get(log.name)
        if source is None or id_of(source.log) != id_of(log):
            source = self._sources[log.name] = Source(self._admin, self._directory, log)
        missing = None
        while True:
            tail = source.tail(extent.tail)
            segments = [
                segment for own in source.segments.values() for segment in own if segment.rows
            ]
            before = accumulate((x.rows for x in segments), initial=0)
            segments = [
                x for x, rows in zip(segments, before, strict=False) if rows < extent.segments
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

    def _table(self, context: datafusion.SessionContext, pinned: _Pinned, use: Use) -> _Rows:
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
        return partial(_guarded_log, frame, pinned, use.log)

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


def _guarded_log(
    frame: datafusion.DataFrame, pinned: _Pinned, log: str, usages: Usages
) -> datafusion.DataFrame:
    names = [x for x in pinned.tail.column_names if x not in (*HIDDEN, UNREAD)]
    checks = {}
    for name in pinned.inferred:
        frame, check = log_reading(frame, log, name, usages[name])
        if check:
            checks[name] = check
    frame = with_hex(with_plain_floats(frame), pinned.binary)
    frame = guarded(frame, log, pinned.unfit, further=checks)
    return frame.select(*(datafusion.col(quoted(x)) for x in names))


def _register(tables: dict[str, _Rows], query: str, context: datafusion.SessionContext) -> None:
    """Register each table twice, because finding the usages needs the names of the columns."""
    if not tables:
        return
    for name, rows in tables.items():
        context.register_view(quoted(name), rows(defaultdict(set)))
    usages = usages_in(query, context)
    for name, rows in tables.items():
        context.deregister_table(quoted(name))
        context.register_view(quoted(name), rows(usages(name)))


def _has_table(query: str, names: list[str]) -> bool:
    if (tree := tree_of(query)) is None:
        return True
    return bool({x.name.lower() for x in tree.find_all(exp.Table)} & {x.lower() for x in names})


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


def _current_rows(context: datafusion.SessionContext, rows: pa.Table, use: Use) -> _Rows:
    if use != Use(use.log):
        raise QueryError(f"the view {use.log} has only its current groups; omit AS OF and MATCHING")
    return lambda _: with_plain_floats(_in_memory(context, rows))


@contextlib.contextmanager
def _as_query_error(logs: Sequence[str] | dict[str, LogSpec]) -> Iterator[None]:
    try:
        with overflow.panics_as_errors():
            yield
    except QueryError:
        raise
    except Exception as error:  # DataFusion raises plain exceptions
        if refusal := refusal_in(str(error)):
            raise QueryError(refusal) from None
        text = str(error).removeprefix("DataFusion error: ").replace("datafusion.public.", "")
        text = overflow.explained(explained(text))
        if "table" in text and "not found" in text:
            names = ", ".join(x if x.islower() and x.isidentifier() else f'"{x}"' for x in logs)
            advice = f"No log and no file has this name; the logs are: {names or 'none'}"
            raise UnknownTableError(f"{text}. {advice}", text, names) from None
        raise QueryError(text) from None
