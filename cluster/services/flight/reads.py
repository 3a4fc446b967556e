"""What a ticket asks for, and the records of a log as Arrow's batches. One step of the log is in memory at a time."""

from collections.abc import Generator
from pathlib import Path
from typing import Annotated, Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.changes import partition_of
from cluster.client.dlog.errors import LogError, TrimmedError, error_of
from cluster.services.flight.failures import MissingRecordsError
from cluster.services.sql.catalog import Catalog, id_of
from cluster.services.sql.freshness import warnings_of
from cluster.services.sql.gaps import archived_to, removal_warnings
from cluster.services.sql.source import Source, transaction_warnings
from node.dlog.messages import Failed
from node.limits import MIB

SEGMENT_STEP_BYTES: Final = 32 * MIB
"""About so much of a segment is sent after one read, which decodes whole row groups."""
_ROWS_MAX: Final = 1 << 30
"""For a read from the nodes, which `Source` limits by its bytes."""
_CAUGHT_UP_OFFSETS: Final = 10_000
"""The stream of a compacted log follows its writers until it is this near to the end."""
_TIME: Final = pa.timestamp("ms", "UTC")
_HEADERS: Final = pa.list_(pa.struct({"key": pa.string(), "value": pa.binary()}))
RECORDS: Final = pa.schema(
    {
        "partition": pa.int32(), "offset": pa.int64(), "time": _TIME, "appended": _TIME,
        "key": pa.binary(), "value": pa.binary(), "headers": _HEADERS, "schema": pa.int64(),
    }
)  # fmt: skip
"""The columns of every log."""
_Natural = Annotated[int, msgspec.Meta(ge=0)]


class Read(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A ticket. It has either `log` or `sql`."""

    log: str = ""
    sql: str = ""
    partition: _Natural | None = None
    """None: all, one after the other."""
    start: _Natural | None = None
    """The first offset in each partition. None: the oldest that is kept."""
    skip_gaps: bool = False


def read_of(ticket: bytes) -> Read:
    """Decode a ticket or a command: the JSON of a `Read`, the name of a log, or SQL. Raises `LogError`."""
    advice = 'give the name of a log, a query, or JSON such as {"log": "orders", "partition": 0}'
    try:
        text = ticket.decode().strip()
        if text.startswith("{"):
            read = msgspec.json.decode(text, type=Read)
        else:
            read = Read(sql=text) if len(text.split()) > 1 else Read(text)
    except (UnicodeDecodeError, msgspec.DecodeError) as error:
        raise LogError(f"the ticket is malformed: {error}; {advice}") from None
    if read.sql and read != Read(sql=read.sql):
        raise LogError('a ticket with "sql" has no other fields; use WHERE')
    if not (read.log or read.sql):
        raise LogError(f"the ticket names nothing; {advice}")
    return read


class LogStream:
    """The committed records that a log has now, archived ones too. For one thread; raises `ClientError` or OSError."""

    def __init__(self, admin: Admin, directory: Path, read: Read) -> None:
        log = admin.log(read.log)
        self.warnings = warnings_of(admin, directory, log)
        """Why the records may be fewer than those that were acknowledged."""
        self._admin, self._read, self._source = admin, read, Source(admin, directory, log)
        self._source.look()
        if read.partition is not None:
            partition_of(self._source.log, read.partition)
        self._places = {
            number: place
            for number, place in sorted(self._source.places.items())
            if read.partition in (None, number)
        }
        for number, place in self._places.items():
            if read.start is not None and read.start > place.released:
                raise LogError(
                    f"partition {number} ends at offset {place.stable}, before {read.start}"
                )
        self._starts = self._first_offsets()
        self._epochs, self._has_rows = self._last_epochs(), False
        self.warnings += self._known_gaps()

    def batches(self) -> Generator[pa.RecordBatch]:
        """Yield the records, one partition after the other."""
        for number, place in self._places.items():
            span = range(self._starts[number], place.stable)
            compacted = yield from self._span(number, span)
            # Compaction may have removed a record in favour of one that was appended after the stream began.
            while compacted:
                self._source.look()
                span = range(span.stop, self._source.places[number].stable)
                compacted = yield from self._span(number, span)
                if len(span) <= _CAUGHT_UP_OFFSETS:
                    break
        # After an accepted loss, a later epoch gives the same offsets to other records.
        for number, epoch in self._last_epochs().items():
            if epoch != self._epochs.get(number, epoch):
                raise _taken_back(number)

    def _known_gaps(self) -> list[str]:
        log = self._source.log
        found = transaction_warnings(self._admin, log, self._places)
        if self._read.start is None:
            found += removal_warnings(log.name, self._starts)
        spans = {n: range(self._starts[n], x.stable) for n, x in self._places.items()}
        if count := sum(self._source.missing(*each) for each in spans.items()):
            found.append(f"{log.name}: records were trimmed or are lost (offsets: {count:,})")
        return found

    def _first_offsets(self) -> dict[int, int]:
        """Fix where each partition begins, so that what is trimmed later counts as missing."""
        source = self._source
        if self._read.start is not None:
            return dict.fromkeys(self._places, self._read.start)
        starts = {number: source.first_offset(number) for number in self._places}
        if table := Catalog(self._admin).tables().get(id_of(source.log)):
            return {n: min(x, archived_to(table, n, (), x)) for n, x in starts.items()}
        return starts

    def _span(self, number: int, whole: range) -> Generator[pa.RecordBatch, None, int]:
        """Yield the records of some offsets, and return how many of them compaction has removed."""
        source, offset, absent, compacted = self._source, whole.start, "", 0
        while offset < whole.stop:
            try:
                rows, position = source.read(number, offset, _step_at(source, number, offset))
            except TrimmedError:  # the archiver or the retention has been faster
                source.look()
                # The stream can still begin later, if its client has been told that the oldest records are gone.
                if not self._has_rows and any(self._starts.values()):
                    self._starts = self._first_offsets()
                    offset = max(offset, self._starts[number])
                continue
            except FileNotFoundError as error:  # a merge may have replaced the segment
                if str(error) == absent:
                    raise LogError(f"the segment {error} is missing; restore it") from None
                absent = str(error)
                source.look()
                continue
            if position <= offset:
                raise _taken_back(number)
            span = range(offset, min(position, whole.stop))
            if (missing := source.missing(number, span)) and not self._read.skip_gaps:
                raise MissingRecordsError(
                    f"partition {number}: {missing} of the offsets {span.start} to {span.stop - 1} were"
                    ' trimmed or are lost; to read the rest, add "skip_gaps": true to the ticket'
                )
            if position > whole.stop:
                rows = rows.filter(pc.field("offset") < whole.stop)
            offset, self._has_rows = position, True
            compacted += source.compacted(number, span)
            yield from _as_records(rows).to_batches() if len(rows) else ()
        return compacted

    def _last_epochs(self) -> dict[int, tuple[int, int]]:
        """Return the epoch of each partition's last record, unless the nodes have trimmed it."""
        log, session, found = self._source.log, self._admin.session, {}

        async def locate(number: int, offset: int) -> None:
            partition = log.partitions[number].id
            place = await session.router.locate(partition, offset, self._admin.deadline())
            if isinstance(place, Failed):
                raise error_of(place, number)
            if place.epoch and offset >= place.start:
                found[number] = place.epoch.identity

        lasts = [
            (n, x.stable - 1)
            for n, x in self._places.items()
            if x.stable > max(x.start, self._starts[n])
        ]
        session.run(session.router.loop.gather, (locate(*each) for each in lasts))
        return found


def _taken_back(number: int) -> MissingRecordsError:
    return MissingRecordsError(
        f"partition {number} no longer has records that it had when the stream began,"
        " because a loss was accepted; read the log again"
    )


def _step_at(source: Source, number: int, offset: int) -> int:
    """Return how many offsets the next read may cover."""
    segment = next((each for each in source.segments[number] if offset < each.end), None)
    if segment is None:
        return _ROWS_MAX
    return max(1, (segment.end - segment.start) * SEGMENT_STEP_BYTES // max(1, segment.memory))


def _as_records(rows: pa.Table) -> pa.Table:
    """Undo what `cluster.services.sql.rows` does for SQL: it keeps bytes that are not UTF-8 in hidden columns."""
    key, value = (pc.coalesce(rows[f"_{x}"], rows[x].cast(pa.binary())) for x in ("key", "value"))
    packed = rows["_headers"].to_pylist()
    headers = [[*map(tuple, msgspec.msgpack.decode(each))] if each else [] for each in packed]
    columns = [*rows.select(RECORDS.names[:4]).columns, key, value, pa.array(headers, _HEADERS)]
    return pa.table([*columns, rows["_schema"]], schema=RECORDS)
