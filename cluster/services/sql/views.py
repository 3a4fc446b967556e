"""Materialised views: an operator of `windows`, or a query of `incremental`, whose results are a log.

One transaction writes the new results to the log NAME, and the operator's state with its offsets to
NAME.state. So after any crash, each result is there exactly once.
"""

import contextlib
import math
from pathlib import Path
from typing import Final, override

import msgspec
import pyarrow as pa
from msgspec.structs import replace

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.changes import LogExistsError, NoSuchLogError
from cluster.client.dlog.consumer import Consumer
from cluster.client.dlog.errors import LogError, QueryError, TrimmedError
from cluster.client.dlog.transactional import TransactionalProducer
from cluster.client.types import ClientError
from cluster.common.closing import Closing
from cluster.services.sql.avro_values import evolved
from cluster.services.sql.catalog import Catalog, Columns, View, id_of, keep_records
from cluster.services.sql.clauses import words_in
from cluster.services.sql.fields import is_storable, is_unicode, object_of
from cluster.services.sql.gaps import start_of
from cluster.services.sql.incremental import Incremental, source_of
from cluster.services.sql.misfits import column_option, hex_rows, misfits_in, notices_in
from cluster.services.sql.rows import (
    Unread,
    column_of,
    field_of,
    is_free,
    values_in,
    why_no_fields,
    with_inferred,
)
from cluster.services.sql.source import Source, first_columns, newest_columns, with_fixed
from cluster.services.sql.view_rows import by_group, changes, json_rows, packed, unpacked
from cluster.services.sql.widening import survives_floats
from cluster.services.sql.windows import FUNCTIONS, Fields, Operator, Result, Stamp, State
from node.dlog.catalog import LogSpec
from node.dlog.records import RECORD_BYTES_MAX, Record
from node.limits import MIB

STEP_ROWS: Final = 50_000
"""Records of all partitions between two transactions."""
STATE_BYTES_MAX: Final = 32 * MIB
"""Each transaction writes the whole state."""
_GROUPS_BYTES_MAX: Final = 23 * MIB
"""In the state they take a third more, as Base64."""
RESULTS_MAX: Final = 1_000_000
"""Of one step. Only a join can have so many."""
OVERLAP_MAX: Final = 100
"""Sliding windows that have the same record."""
SKEW_MS_MAX: Final = 60_000
"""By which the clock of a producer may be ahead."""
_STATE_READS_MAX: Final = 20
"""A read of the state begins again if the view has trimmed it meanwhile."""
_RESULT_BYTES_MAX: Final = RECORD_BYTES_MAX - 100
_PART_BYTES: Final = MIB
_FIRST: Final = b"state"
"""The key of the first part of a state."""


def create_view(admin: Admin, view: View) -> View:
    """Check a view, create its logs, and list it. Return it with its `ids`. Raises `ClientError`."""
    sources = [admin.log(name) for name in view.logs]
    if wrong := [function for function, _ in view.aggregates if function not in FUNCTIONS]:
        raise LogError(f"there is no function {wrong[0]}; there are: {', '.join(FUNCTIONS)}")
    if view.kind == "join" and (not view.keys or view.aggregates):
        raise LogError("a join needs the columns that must be equal, and has no aggregates")
    if view.size_ms < 1 or (
        view.kind == "slide" and not 0 < view.step_ms <= view.size_ms <= OVERLAP_MAX * view.step_ms
    ):
        raise LogError(
            f"a window must last at least 1 ms. A sliding one lasts 1 to {OVERLAP_MAX} steps"
        )
    return _add(admin, view, sources)


def create_sql_view(admin: Admin, name: str, query: str, columns: Columns | None = None) -> View:
    """Create the view of a query. `columns` declare fields of its log. Raises `ClientError`."""
    log = admin.log(source_of(query, [x.name for x in admin.logs()]))
    if any(view.ids[0] == id_of(log) for view in Catalog(admin).sql_views()):
        raise QueryError(f"a view cannot read the SQL view {log.name}; read the log of that view")
    if log.compact:
        raise QueryError(f"{log.name} is compacted. A view would keep what compaction removes")
    known = _columns_of(admin, log, columns or {})
    try:
        selected = Incremental(query, log.name, known).schema.names
    except QueryError as error:
        if "No field named" not in str(error):
            raise
        raise QueryError(
            f"{str(error).rstrip('.')}. Declare a field that no record has yet with --column NAME:TYPE"
        ) from None
    named = {*selected, *(word.text for word in words_in(query) if word.kind != "string")}
    used = {x: kind for x, kind in known.items() if x in named}
    plan = Incremental(query, log.name, used)
    if plan.is_grouped:
        # A mistake in a constant shows only now. No group is tried, because a ratio fails on an empty one.
        plan.results(plan.merged(plan.merged(None))[:0])
    else:
        plan.selected(plan.no_rows)
    declared = {*(columns or ()), *_declared_columns(admin, log)}
    inferred = tuple(x for x in used if x not in declared)
    view = View(
        name, "sql", (log.name,), 0, sql=query, columns=tuple(used.items()), inferred=inferred
    )
    return _add(admin, view, [log], compact=plan.is_grouped)


def _declared_columns(admin: Admin, log: LogSpec) -> set[str]:
    """Return the columns whose types the archive or another view has fixed."""
    catalog = Catalog(admin)
    declared = set(catalog.view_columns(id_of(log)))
    if table := catalog.tables().get(id_of(log)):
        declared |= (table.columns or {}).keys() - table.inferred.keys()
    return declared


def _columns_of(admin: Admin, log: LogSpec, declared: Columns) -> Columns:
    """Return the columns that the table of a log has, with the declared ones."""
    # The nodes first: the archiver adds a schema's columns to the table before it trims its records.
    catalog, newest = Catalog(admin), newest_columns(admin, log)
    table = catalog.tables().get(id_of(log))
    archived = table.columns | table.inferred if table and table.columns is not None else None
    fixed = catalog.view_columns(id_of(log))
    if archived is not None:
        fixed = archived = with_fixed(evolved(archived, newest), fixed)
    for name, kind in declared.items():
        if not is_free(name):
            raise LogError(
                f"{name!r} cannot be a column; for a field of this name, write {column_of(name)!r}"
            )
        if archived is not None and archived.get(name) != kind:
            raise LogError(
                f"{log.name} is archived; declare its columns with:"
                f" raftdeck archive add {log.name} --column {name}:{kind}"
            )
        if fixed.get(name, kind) != kind:
            raise LogError(f"another view reads {name} as {fixed[name]}; cast it in the query")
    return (first_columns(admin, log) or fixed) | declared if archived is None else archived


def query_of(view: View, state: State | None = None) -> Incremental:
    """Plan the query of an SQL view, with the types that its columns have in a state. Raises `QueryError`."""
    return Incremental(view.sql, view.logs[0], _columns_in(view, state))


def _columns_in(view: View, state: State | None) -> Columns:
    floats = state.floats if state else []
    return {x: "float" if x in floats else kind for x, kind in view.columns}


def _add(admin: Admin, view: View, sources: list[LogSpec], **settings: bool) -> View:
    """Create the logs of a view, and list it. `settings` are those of the log of its results."""
    if taken := {view.name, view.state_log} & {log.name for log in admin.logs()}:
        raise LogExistsError(
            f"the log {min(taken)} already exists; choose another name, or remove a view with: raftdeck view rm {view.name}"
        )
    for log in sources:
        keep_records(admin, log)
    starts = tuple(_first_offsets(admin, log) for log in sources)
    view = replace(
        view, starts=starts, ahead_ms=view.ahead_ms or 0, drops_late=bool(view.drops_late)
    )
    state = admin.create(view.state_log)
    results = admin.create(view.name, 1, **settings)
    view = replace(view, ids=tuple(map(id_of, (results, state, *sources))))
    Catalog(admin).put_view(view)
    return view


def _ahead_ms_max(view: View) -> float:
    """Return how far a plausible timestamp is ahead of its append. That suffices to close the current window."""
    if view.ahead_ms is None:
        return math.inf
    return view.ahead_ms + view.size_ms + view.lateness_ms + SKEW_MS_MAX


def _first_offsets(admin: Admin, log: LogSpec) -> tuple[int, ...]:
    spans, segments = admin.offsets(log), Catalog(admin).segments(id_of(log))
    return tuple(segments[n][0].start if segments[n] else x.start for n, x in spans.items())


def drop_view(admin: Admin, name: str) -> None:
    """Remove a view with its logs. Raises `ClientError`."""
    catalog = Catalog(admin)
    view = catalog.view(name)
    if view is None:
        raise NoSuchLogError(f"there is no view {name!r}; see: raftdeck view ls")
    if isinstance(view, LogError):  # only its key knew which logs are its own
        catalog.drop_view(name)
        raise LogError(
            f"the view {name} is removed. Its key was damaged, so remove its logs {name} and"
            f" {name}.state yourself: raftdeck dlog rm"
        )
    catalog.drop_view(view)
    for log in admin.logs():
        if id_of(log) in view.ids[:2]:
            with contextlib.suppress(NoSuchLogError):
                admin.remove(log)


def state_of(admin: Admin, view: View) -> State:
    """Read the newest committed state. Raises `ClientError`."""
    start = None
    for _ in range(_STATE_READS_MAX):
        encoded = _newest_state(admin, view)
        try:
            return msgspec.json.decode(encoded, type=State)
        except msgspec.DecodeError as error:
            problem = str(error)
        before, start = start, admin.offsets(view.state_log)[0].start
        if not encoded and not start:
            return State([{} for _ in view.logs], [{} for _ in view.logs])
        if start == before:
            raise LogError(f"{view.state_log} was changed ({problem}); create the view again")
    raise LogError(f"{view.state_log} changes faster than it can be read; try again")


def _newest_state(admin: Admin, view: View) -> bytes:
    parts: list[bytes] = []
    with Consumer(admin.endpoints, view.state_log, follow=False, timeout=admin.timeout) as consumer:
        while not consumer.has_ended:
            try:
                for entry in consumer.poll():
                    parts = [*(() if entry.key == _FIRST else parts), entry.value or b""]
            except TrimmedError:
                parts = []
    return b"".join(parts)


class Runner(Closing):
    """Keeps one view up to date. After any error, make a new one: it continues at the committed state."""

    def __init__(self, admin: Admin, directory: Path, view: View) -> None:
        self._admin, self._view = admin.allowing_reserved(), view
        self._log, self._state_log, *sources = logs = [
            *map(admin.log, (view.name, view.state_log, *view.logs))
        ]
        if tuple(map(id_of, logs)) != view.ids:
            raise LogError("one of its logs was removed and created again; create the view again")
        self._written: dict[bytes, bytes] | None = None
        """The rows that the log of a grouped query has now. None: they must be read from it."""
        self._sources = [Source(admin, directory, log) for log in sources]
        # This first: it aborts the transaction of an earlier runner, so that the state is the last word.
        self._producer = TransactionalProducer(
            admin.endpoints,
            f"view {view.name[:200]}",
            expire_s=60,
            timeout=admin.timeout,
            allows_reserved=True,
        )
        try:
            self._state = state_of(admin, view)
            self._query = query_of(view, self._state) if view.kind == "sql" else None
        except ClientError:
            self.close()
            raise
        self._operator = Operator(view, self._state)
        self._front = self._state.front

    @override
    def close(self) -> None:
        """Close the connections."""
        self._producer.close()

    def step(self) -> bool:
        """Process some records, and commit. Tell whether more are waiting. Raises `ClientError`, OSError."""
        state = self._state
        for source in self._sources:
            source.look()
        if not (behind := self._behind()):
            return False
        # Only the partitions with the oldest records read on. So the others do not fill the state.
        oldest = min(state.newest[side].get(number, 0) for side, number in behind)
        chosen = [
            (side, n)
            for side, n in behind
            if state.newest[side].get(n, 0)
            <= max(oldest, state.watermark) + self._view.lateness_ms + self._view.size_ms
        ]
        for side, source in enumerate(self._sources):
            source.checkpoint(number for its, number in chosen if its == side)
        rows_max = 1 + STEP_ROWS // len(chosen)
        try:
            if self._query is None:
                records = [_record_of(x) for x in self._run_operator(chosen, rows_max)]
                self._check_fit()
            else:
                records = self._run_query(*self._typed(chosen, rows_max))
            records = self._writable(records)
        except QueryError as error:  # store only the error, so that readers of the view learn of it
            self._state = state_of(self._admin, self._view)
            if self._state.failure != str(error):
                self._state.failure = str(error)
                self._commit([])
            raise
        state.failure = ""
        self._commit(records)
        return bool(self._behind())

    def _typed(
        self, chosen: list[tuple[int, int]], rows_max: int
    ) -> tuple[Incremental, pa.Table, list[str]]:
        """Read the next rows. Return the query for their types, the rows, and the columns that have misfits."""
        before = _columns_in(self._view, self._state)
        parts = [self._read(*x, rows_max) for x in chosen]
        assert self._query is not None
        # Text holds every value. It only gives numbers the wrong order.
        followed = [
            x
            for x in self._view.inferred or ()
            if before[x] != "text" or x in self._query.sorted_columns
        ]
        parts, columns = with_inferred(parts, before, followed)
        if columns != before:
            self._widen(before, columns)
        rows = pa.concat_tables(parts)
        (unread := Unread()).add(rows)
        counts = unread.counts()
        notices = notices_in(counts)
        for problem, count in counts.items():
            if problem in notices or (misfits_in([problem]) and not self._view.is_strict):
                self._state.count_unread(problem, count)
        unfit = unread.unfit(columns) if self._view.is_strict else []
        return self._query, hex_rows(rows, "value"), unfit

    def _widen(self, before: Columns, columns: Columns) -> None:
        """Go on with wider columns if the results so far stay right. Otherwise raise `QueryError`."""
        for name, kind in columns.items():
            if kind == before[name]:
                continue
            is_number = before[name] == "int"
            if not (is_number and survives_floats(self._view.sql, name)):
                option = column_option(name, kind if is_number else "text")
                raise QueryError(
                    f'"{name}" had the type {before[name]}, but a newer value has the type {kind},'
                    f" which changes the earlier results; create the view again with {option}"
                )
            self._state.floats.append(name)
        self._query = query_of(self._view, self._state)

    def _check_fit(self) -> None:
        """Raise `QueryError` if the operator has met a misfit. A strict view commits none, so it is of this step."""
        if self._view.is_strict and (misfits := misfits_in(self._state.unread)):
            raise QueryError(
                f"in a record, {misfits[0]}. Create a view with --sql instead, which can convert or skip such values"
            )

    def _writable(self, results: list[Record]) -> list[Record]:
        """Return the results that fit into records. Any other stops a strict view."""
        records = [
            x for x in results if len(x.value or b"") + len(x.key or b"") < _RESULT_BYTES_MAX
        ]
        if self._view.is_strict and len(records) < len(results):
            raise QueryError(
                f"a result is too large for a record of {RECORD_BYTES_MAX / MIB:.0f} MiB."
                " Remove the view, and create it again with fewer or shorter columns"
            )
        self._state.missed += len(results) - len(records)
        return records

    def _run_query(self, query: Incremental, rows: pa.Table, unfit: list[str]) -> list[Record]:
        if not query.is_grouped:
            return [Record(x) for x in json_rows(query.selected(rows, unfit))]
        state, groups = self._state, unpacked(self._state.groups)
        if self._written is None:
            self._written = self._logged_rows()
        groups = query.merged(groups, rows, unfit)
        state.groups, state.unwritten = packed(groups), ""
        if len(state.groups) > _GROUPS_BYTES_MAX:
            raise QueryError(f"its groups take over {_GROUPS_BYTES_MAX // MIB} MiB; group by less")
        try:
            old, self._written = self._written, by_group(*query.results(groups))
        except (
            QueryError
        ) as error:  # later records may mend it, as they do a division by a sum of 0
            state.unwritten = str(error)
            return []
        return changes(old, self._written)

    def _logged_rows(self) -> dict[bytes, bytes]:
        """Return the current row of each group in the view's log."""
        admin, rows = self._admin, dict[bytes, bytes | None]()
        with Consumer(admin.endpoints, self._log.name, follow=False, timeout=admin.timeout) as log:
            while not log.has_ended:
                with contextlib.suppress(TrimmedError):  # the view writes those groups again
                    rows |= {entry.key or b"": entry.value for entry in log.poll()}
        return {key: row for key, row in rows.items() if row is not None}

    def _run_operator(self, chosen: list[tuple[int, int]], rows_max: int) -> list[Result]:
        state, results = self._state, list[Result]()
        for side, number in chosen:
            self._take(side, number, self._read(side, number, rows_max), results)
        # A partition that is read to its end does not hold the watermark back. An open transaction does.
        waiting = [
            (side, n)
            for side, x in enumerate(self._sources)
            for n, place in x.places.items()
            if place.oldest
        ]
        times = [state.newest[side].get(number, 0) for side, number in (*self._behind(), *waiting)]
        newest = (
            min(times)
            if times
            else max((x for own in state.newest for x in own.values()), default=0)
        )
        results += self._operator.advance(newest - self._view.lateness_ms)
        state.front = self._front
        return results

    def _behind(self) -> list[tuple[int, int]]:
        return [
            (side, number)
            for side, source in enumerate(self._sources)
            for number, place in source.places.items()
            if self._state.offsets[side].get(number, 0) < place.stable
        ]

    def _read(self, side: int, number: int, rows_max: int) -> pa.Table:
        offsets, source = self._state.offsets[side], self._sources[side]
        starts = self._view.starts[side] if self._view.starts else None
        start = offsets.get(number, start_of(starts, number, source.first_offset(number)))
        try:
            rows, offsets[number] = source.read(number, start, rows_max)
        except FileNotFoundError as error:
            raise LogError(f"the segment {error} is missing; restore it") from None
        span = range(start, offsets[number])
        self._state.missed += source.missing(number, span)
        self._state.count_unread(
            "compaction removed the record before the view read it", source.compacted(number, span)
        )
        return hex_rows(source.avro.decoded(rows), "key")

    def _take(self, side: int, number: int, rows: pa.Table, results: list[Result]) -> None:
        state, newest = self._state, self._state.newest[side].get(number, 0)
        times, appended = (rows[x].cast(pa.int64()).to_pylist() for x in ("time", "appended"))
        ahead_ms_max, newest_at = _ahead_ms_max(self._view), None
        for at, (time_ms, appended_ms, key, value) in enumerate(
            zip(times, appended, rows["key"].to_pylist(), values_in(rows), strict=True)
        ):
            if time_ms > appended_ms + ahead_ms_max:
                state.count_unread(
                    "the time is in the future, and closes no window; see view create --ahead"
                )
            elif time_ms > newest:
                newest, newest_at = time_ms, at
            if self._operator.is_late(time_ms):
                state.count_late(time_ms)
                if self._view.drops_late is False:
                    raise QueryError(
                        f"{state.why_late()}, which is too late. Remove the view, and create it again"
                        " with more --lateness, or with --drop-late"
                    )
            else:
                results += self._operator.add(side, time_ms, _fields(self._view, state, key, value))
            if len(results) > RESULTS_MAX:
                raise LogError(
                    "the join has too many results; choose more columns or a shorter time"
                )
        state.newest[side][number] = newest
        if newest_at is not None and (self._front is None or newest > self._front.time_ms):
            offset = rows["offset"][newest_at].as_py()
            self._front = Stamp(newest, self._view.logs[side], number, offset)

    def _commit(self, records: list[Record]) -> None:
        encoded = msgspec.json.encode(self._state)
        if len(encoded) > STATE_BYTES_MAX:
            raise LogError(
                f"its open windows take over {STATE_BYTES_MAX // MIB} MiB; choose fewer keys or a shorter time"
            )
        parts = [
            Record(encoded[at : at + _PART_BYTES], None if at else _FIRST)
            for at in range(0, len(encoded), _PART_BYTES)
        ]
        with self._producer.transaction():
            self._producer.send_many(self._log, records)
            first = self._producer.send_many(self._state_log, parts).result()
        self._admin.trim(self._state_log, 0, first.offset)


def _fields(view: View, state: State, key: str | None, value: str | bytes | None) -> Fields:
    """Return the fields that a view needs of a record, and count those that it cannot read."""
    used = {*view.keys, *(column for _, column in view.aggregates)} - {"key"}
    found = {} if value is None else object_of(value)
    if found is None:
        found = {}
        if used and (problem := why_no_fields(value)):
            state.count_unread(problem)
    fields = {x: y for x, y in found.items() if is_unicode(x)} if view.kind == "join" else {}
    fields |= {x: found[field_of(x)] for x in used if field_of(x) in found}
    for name, own in fields.items():
        if type(own) is not int and not is_storable(own):
            fields[name] = None
            # A join has any field, and the state must not grow with their names.
            which = f'the field "{name}"' if name in used else "a field"
            state.count_unread(f"{which} is NaN, infinite or not UTF-8, and is read as NULL")
    return fields | {"key": key}


def _record_of(result: Result) -> Record:
    """A field `key` becomes the key of the record, because a table has that column anyway."""
    time_ms, fields = result
    key = fields.pop("key", None)
    return Record(
        msgspec.json.encode(fields), None if key is None else key.encode(), max(1, time_ms)
    )
