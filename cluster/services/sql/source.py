"""The rows of one log: its segments, and behind them the *tail* that only the nodes have.

The archiver lists a segment before the nodes trim its records. So a reader that finds the tail trimmed only
has to look at the list again. It then has each record exactly once.
"""

import sys
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Mapping
from itertools import pairwise
from pathlib import Path
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.errors import DataLossError, GapError, LogError, TrimmedError, error_of
from cluster.client.dlog.reader import Reader
from cluster.services.sql.avro_values import AvroValues, evolved
from cluster.services.sql.catalog import (
    COLUMNS_MAX,
    Catalog,
    Columns,
    Gap,
    Segment,
    Table,
    View,
    id_of,
)
from cluster.services.sql.fields import widest
from cluster.services.sql.gaps import count_of, gap_warnings, gaps_of, joined, removal_warnings
from cluster.services.sql.rows import (
    SAMPLE,
    base_rows,
    column_of,
    columns_in,
    schema_of,
    with_columns,
)
from cluster.services.sql.segments import read_segment
from node.dlog.catalog import LogSpec
from node.dlog.messages import Failed, Place
from node.dlog.records import Batch
from node.limits import MIB

STEP_BYTES: Final = 8 * MIB
TAIL_BYTES_MAX: Final = 2_048 * MIB
"""A query holds the tail of a log in memory."""
_LAST: Final = 100
"""So many of the newest records of a partition tell which schemas are in use now."""


def read_log(
    admin: Admin,
    log: LogSpec,
    number: int,
    span: range,
    lost: list[Gap] | None = None,
    *,
    compacted: list[Gap] | None = None,
    enough: int = sys.maxsize,
) -> tuple[pa.Table, int]:
    """Read the first committed records of a span from the nodes. Also return the offset after them.

    Raises `ClientError`. The span must end at a last stable offset. With `lost`, it skips lost records, and
    adds their offsets to that list. It adds those that compaction has removed to `compacted`. It stops early
    once it has passed `enough` offsets.
    """
    reader = Reader(admin.session.router, log, number, span.start, admin.transactions)

    async def read() -> tuple[list[Batch], int]:
        batches: list[Batch] = []
        size = 0
        while reader.offset < min(span.stop, span.start + enough) and size < STEP_BYTES:
            try:
                more = [x for x in await reader.read(admin.deadline()) if x.head.offset < span.stop]
            except DataLossError as gap:
                if lost is None:
                    raise
                lost.append((gap.start, min(gap.end, span.stop)))
                continue
            except TrimmedError as gap:
                if gap.start == span.start:
                    raise
                return batches, gap.start
            size += sum(each.head.size for each in more)
            batches += more
        return batches, min(reader.offset, span.stop)

    batches, end = admin.session.run(read)
    rows = base_rows(batches, number, span.start)
    spans = joined((max(x.head.offset, span.start), x.head.end) for x in batches)
    if compacted is not None and count_of(spans) > len(rows):
        compacted += _between(rows["offset"].to_pylist(), spans)
    return rows, end


def _between(offsets: list[int], spans: list[Gap]) -> Iterable[Gap]:
    """Yield the parts of some spans that have none of the sorted offsets."""
    for start, end in spans:
        own = offsets[bisect_left(offsets, start) : bisect_left(offsets, end)]
        yield from ((x + 1, y) for x, y in pairwise([start - 1, *own, end]) if x + 1 < y)


def transaction_warnings(admin: Admin, log: LogSpec, places: Mapping[int, Place]) -> list[str]:
    """Return one line if readers cannot see acknowledged records, because an open transaction is before them."""
    return [
        f"{log.name}: newer records may be missing, because they wait for an open transaction"
        f" (first: partition {number}, behind offset {place.stable})"
        for number, place in places.items()
        if place.stable < place.released and _hides_records(admin, log, number, place)
    ][:1]


def _hides_records(admin: Admin, log: LogSpec, number: int, place: Place) -> bool:
    """Look behind the last stable offset for a plain record, or for one of another producer."""
    reader = Reader(admin.session.router, log, number, place.stable)

    async def look() -> bool:
        while reader.offset < place.released:
            try:
                heads = [x.head for x in await reader.read(admin.deadline())]
            except GapError:
                return True
            for head in (x for x in heads if x.offset < place.released):
                is_own = place.oldest and head.origin.producer == place.oldest.producer
                # A reader gets no markers, so any other producer's transaction may be committed.
                if not (is_own and head.origin.transaction):
                    return True
        return False

    return admin.session.run(look)


def first_columns(admin: Admin, log: LogSpec) -> Columns | None:
    """Choose columns by the first records that the nodes have, and by Avro's schemas. None if there is none."""
    avro = AvroValues(admin.map)
    if not any(map(len, first := _sample(admin, log, avro, slice(SAMPLE)))):
        return None
    columns = evolved(columns_in(first) | avro.columns(first), newest_columns(admin, log))
    return with_fixed(columns, Catalog(admin).view_columns(id_of(log)))


def newest_columns(admin: Admin, log: LogSpec) -> Columns:
    """Return the columns of the schemas that the newest records have."""
    avro = AvroValues(admin.map)
    return avro.columns(_sample(admin, log, avro, slice(-_LAST, None)))


def _sample(admin: Admin, log: LogSpec, avro: AvroValues, part: slice) -> list[pa.Table]:
    spans = {number: range(x.start, x.stable) for number, x in admin.settled(log).items()}
    found = (read_log(admin, log, n, span[part], [])[0] for n, span in spans.items() if span)
    return [*map(avro.decoded, found)]


def with_fixed(guessed: Columns, fixed: Columns) -> Columns:
    """Let the columns that views have fixed replace guessed ones. The last guessed ones make room."""
    spare = [x for x in guessed if x not in fixed][: max(0, COLUMNS_MAX - len(fixed))]
    return {x: kind for x, kind in (guessed | fixed).items() if x in fixed or x in spare}


class Source:
    """For one thread. It keeps the tail between two looks. The methods raise `ClientError`."""

    def __init__(self, admin: Admin, directory: Path, log: LogSpec) -> None:
        self.log = log
        self.segments = defaultdict[int, list[Segment]](list)
        self.places: dict[int, Place] = {}
        """What the nodes have of each partition."""
        self.columns: Columns = {}
        self.warnings: list[str] = []
        """Both are those of the last `tail`."""
        self.inferred: set[str] = set()
        """Those of `columns` whose types follow their values."""
        self.has_typed_segments = True
        """Whether `columns` are known to fit the values of all segments."""
        self._widened: Columns = {}
        self._admin, self._catalog, self._directory = admin, Catalog(admin), directory
        self.avro = AvroValues(admin.map)
        self._compacted = defaultdict[int, list[Gap]](list)
        """By partition: the offsets that compaction had removed when they were read."""
        self._tails = defaultdict[int, list[pa.Table]](list)
        self._read_to: dict[int, int] = {}
        self._epochs: dict[int, tuple[int, tuple[int, int] | None]] = {}
        """By partition: the last offset of the tail, and the identity of its epoch."""
        self._lost = defaultdict[int, list[Gap]](list)
        self._guessed: Columns | None = None
        """The columns while the log is not archived. None: they must be chosen again."""

    def look(self) -> None:
        """Learn the ends of the partitions, and after that the segments."""
        log = self._admin.log(self.log)
        self.log, self.places = log, self._admin.settled(log)
        self.segments = self._catalog.segments(id_of(log))

    def checkpoint(self, numbers: Iterable[int]) -> None:
        """Let `read` return only offsets of these partitions that are never used again."""
        for number, ends in self._admin.checkpoint(self.log, numbers).items():
            self.places[number] = replace(
                self.places[number], released=ends.released, oldest=ends.oldest
            )

    def missing(self, number: int, span: range) -> int:
        """Count the offsets of a span that `read` has skipped, because they were trimmed or lost."""
        own = self.segments[number]
        gaps = [(0, self.first_offset(number)), *self._lost.pop(number, ())]
        if own:
            gaps += [
                *(gap for x in own for gap in x.gaps),
                (own[-1].end, self.places[number].start),
            ]
        return _count_within(gaps, span)

    def compacted(self, number: int, span: range) -> int:
        """Count the offsets of a span that `read` has skipped, because compaction had removed them."""
        return _count_within(self._compacted.pop(number, ()), span)

    def first_offset(self, number: int) -> int:
        """Return where the archive of a partition begins, or else where the nodes begin."""
        own = self.segments[number]
        return own[0].start if own else self.places[number].start

    def widen(self, columns: Columns) -> None:
        """Let the next `tail` have at least these types, because some values have them."""
        self._widened |= columns

    def tail(self, enough: int = sys.maxsize) -> pa.Table:
        """Look, and return the committed rows behind the segments.

        It may leave out the rows of a partition after the first `enough`, if they cannot add columns. They
        could still widen an inferred column.
        """
        while True:
            self.look()
            try:
                ended = [self._follow(number, max(enough, SAMPLE)) for number in self.places]
                if all(ended) or not (self._declared() or newest_columns(self._admin, self.log)):
                    break
                enough = sys.maxsize  # any record may have an Avro schema with another field
            except TrimmedError:
                continue
        table = self._catalog.tables().get(id_of(self.log))
        self.warnings = self._warnings(table)
        self._choose_columns(table)
        columns = self.columns
        everything = [schema_of(columns).empty_table()]
        for parts in self._tails.values():
            parts[:] = [with_columns(part, columns) for part in parts]
            everything += parts
        return pa.concat_tables(everything)

    def _warnings(self, table: Table | None) -> list[str]:
        name, gaps, starts = self.log.name, {}, {}
        for n, place in self.places.items():
            own = gaps_of(table, n, self.segments[n], place.start) if table else []
            gaps[n] = [*self._lost[n], *own]
            starts[n] = min([self.first_offset(n), *(start for start, _ in own)])
        found = [
            *gap_warnings(name, gaps),
            *transaction_warnings(self._admin, self.log, self.places),
            *removal_warnings(name, starts),
        ]
        if any(self._compacted.values()) or (self.log.compact and table):
            found.append(f"{name}: compaction has removed records whose keys have newer ones")
        return found

    def _declared(self) -> Columns:
        return self.avro.columns(part for parts in self._tails.values() for part in parts)

    def _choose_columns(self, table: Table | None) -> None:
        declared = self._declared()
        views = self._catalog.views_of(id_of(self.log))
        if table and table.columns is not None:
            columns = evolved(table.columns | table.inferred, declared)
            inferred = set(table.inferred)
        else:
            if self._guessed is None:
                own = (parts for parts in self._tails.values() if parts)
                self._guessed = columns_in(
                    pa.concat_tables(x.select(["value", "_value"]) for x in parts) for parts in own
                )
            columns = self._result_columns() | self._guessed | declared
            for view in views:  # its fields are columns even if the first records lack them
                columns |= {x: kind for x, kind in view.columns if x not in columns}
            inferred = set(columns)
        fixed = {x: kind for view in views for x, kind in view.fixed.items()}
        self.inferred = inferred - fixed.keys()
        self.has_typed_segments = table is None or table.keeps_integers
        widened = ((x, kind) for x, kind in self._widened.items() if x in self.inferred)
        self.columns = with_fixed(widest([*columns.items(), *widened]), fixed)

    def _result_columns(self) -> Columns:
        """Return the columns that the log of a view of windows has even before its first result."""
        view = self._catalog.view(self.log.name)
        if not isinstance(view, View) or view.kind == "sql" or view.ids[0] != id_of(self.log):
            return {}
        keys: Columns = {column_of(x): "text" for x in view.keys if x != "key"}
        if view.kind == "join":
            return keys
        numbers: Columns = {
            column_of(f"{function}_{field}"): "float" if function == "avg" else "int"
            for function, field in view.aggregates
        }
        return {"start_ms": "int", "end_ms": "int", **keys, "count": "int", **numbers}

    def _epoch_at(self, number: int, offset: int) -> tuple[int, int] | None:
        session, partition = self._admin.session, self.log.partitions[number].id
        place = session.run(session.router.locate, partition, offset, self._admin.deadline())
        if isinstance(place, Failed):
            raise error_of(place, number)
        return place.epoch.identity if place.epoch else None

    def _check_tail(self, number: int, span: range) -> None:
        """Forget the tail if a restore or an accepted loss has taken back its last record. `span` is read next."""
        last, epoch = self._epochs.get(number, (-1, None))
        if last not in span or self._epoch_at(number, last) != epoch:
            last, self._read_to[number], self._lost[number] = -1, 0, []
            self._epochs.pop(number, None)
            self._tails.pop(number, None)
            self._compacted.pop(number, None)
        if span and last != span[-1]:
            self._epochs[number] = span[-1], self._epoch_at(number, span[-1])

    def _follow(self, number: int, enough: int) -> bool:
        """Read until the tail of a partition has `enough` rows. Tell whether it is complete."""
        place, archived = self.places[number], self.segments[number]
        start = max(place.start, archived[-1].end if archived else 0)
        self._check_tail(number, range(start, place.stable))
        lost = self._lost[number] = joined((max(x, start), y) for x, y in self._lost[number])
        parts = self._tails[number] = [*_from(self._tails[number], start)]
        while (offset := max(start, self._read_to.get(number, 0))) < place.stable:
            if (missing := enough - sum(map(len, parts))) <= 0:
                return False
            rows, end = read_log(
                self._admin,
                self.log,
                number,
                range(offset, place.stable),
                lost,
                compacted=self._compacted[number],
                enough=max(missing, SAMPLE),
            )
            if len(rows):
                self._guessed = self._guessed if sum(map(len, parts)) >= SAMPLE else None
                parts.append(self.avro.decoded(rows))
            self._read_to[number] = end
            if sum(part.nbytes for own in self._tails.values() for part in own) > TAIL_BYTES_MAX:
                name = self.log.name
                raise LogError(
                    f"{name} has over 2 GiB that are not archived; see: raftdeck archive add {name}"
                )
        return True

    def read(self, number: int, offset: int, rows_max: int) -> tuple[pa.Table, int]:
        """Return the next rows of a partition, as of the last `look`, and the offset after them.

        They have only the fixed columns for sure. Raises `TrimmedError` or OSError if that look is outdated.
        """
        for segment in self.segments[number]:
            if offset < segment.end:
                start = max(offset, segment.start)
                span = range(start, min(segment.end, start + rows_max))
                return read_segment(self._directory / segment.file, span), span.stop
        start, stop = max(offset, self.places[number].start), self.places[number].stable
        rows, end = read_log(
            self._admin,
            self.log,
            number,
            range(start, max(start, stop)),
            self._lost[number],
            compacted=self._compacted[number],
        )
        return (
            (rows, end)
            if len(rows) <= rows_max
            else (rows[:rows_max], rows["offset"][rows_max].as_py())
        )


def _count_within(gaps: Iterable[Gap], span: range) -> int:
    return count_of((max(start, span.start), min(end, span.stop)) for start, end in gaps)


def _from(parts: Iterable[pa.Table], start: int) -> Iterable[pa.Table]:
    for part in parts:
        if part["offset"][0].as_py() >= start:
            yield part
        elif part["offset"][-1].as_py() >= start:
            yield part.filter(pc.field("offset") >= start)
