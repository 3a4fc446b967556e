"""What a ticket asks for, and the records of a log as Arrow's batches. One step of the log is in memory at a time."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from cluster.analytics.source import Source
from cluster.dlog.changes import partition_of
from cluster.dlog.errors import LogError, TrimmedError
from node.limits import MIB

SEGMENT_STEP_BYTES: Final = 32 * MIB
"""About so much of a segment is sent after one read, which decodes whole row groups."""
_ROWS_MAX: Final = 1 << 30
"""For a read from the nodes, which `Source` limits by its bytes."""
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


class MissingRecordsError(LogError):
    """Records within the stream were trimmed or are lost."""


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


def records(source: Source, read: Read) -> Iterator[pa.RecordBatch]:
    """Return the committed records that a log has now, archived ones too. Both steps raise `ClientError` or OSError."""
    source.look()
    ends = {number: place.stable for number, place in sorted(source.places.items())}
    if read.partition is not None:
        partition_of(source.log, read.partition)
        ends = {read.partition: ends[read.partition]}
    for number, end in ends.items():
        if read.start is not None and read.start > source.places[number].released:
            raise LogError(f"partition {number} ends at offset {end}, before {read.start}")
    return (x for number, end in ends.items() for x in _partition(source, number, end, read))


def _partition(source: Source, number: int, end: int, read: Read) -> Iterator[pa.RecordBatch]:
    position, absent = read.start, ""
    while (offset := source.first_offset(number) if position is None else position) < end:
        try:
            rows, position = source.read(number, offset, _step_at(source, number, offset))
        except TrimmedError:  # the archiver or the retention has been faster
            source.look()
            continue
        except FileNotFoundError as error:  # a merge may have replaced the segment
            if str(error) == absent:
                raise LogError(f"the segment {error} is missing; restore it") from None
            absent = str(error)
            source.look()
            continue
        span = range(offset, min(position, end))
        if (count := source.missing(number, span)) and not read.skip_gaps:
            raise MissingRecordsError(
                f"partition {number}: {count} of the offsets {span.start} to {span.stop - 1} were"
                ' trimmed or are lost; to read the rest, add "skip_gaps": true to the ticket'
            )
        if position > end:
            rows = rows.filter(pc.field("offset") < end)
        yield from _as_records(rows).to_batches() if len(rows) else ()


def _step_at(source: Source, number: int, offset: int) -> int:
    """Return how many offsets the next read may cover."""
    segment = next((each for each in source.segments[number] if offset < each.end), None)
    if segment is None:
        return _ROWS_MAX
    return max(1, (segment.end - segment.start) * SEGMENT_STEP_BYTES // max(1, segment.memory))


def _as_records(rows: pa.Table) -> pa.Table:
    """Undo what `cluster.analytics.rows` does for SQL: it keeps bytes that are not UTF-8 in hidden columns."""
    key, value = (pc.coalesce(rows[f"_{x}"], rows[x].cast(pa.binary())) for x in ("key", "value"))
    packed = rows["_headers"].to_pylist()
    headers = [[*map(tuple, msgspec.msgpack.decode(each))] if each else [] for each in packed]
    columns = [*rows.select(RECORDS.names[:4]).columns, key, value, pa.array(headers, _HEADERS)]
    return pa.table([*columns, rows["_schema"]], schema=RECORDS)
