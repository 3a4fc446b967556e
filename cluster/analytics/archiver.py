"""Moves committed records from the nodes into Parquet segments.

    read → write the file, and sync it → list it in group 0 → trim the log → delete the files that it replaces

A crash after any step loses nothing: the nodes keep a record until its segment is listed. The next archiver
deletes the files that are left over. Merging and sorting write a new segment in the same way.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import pyarrow as pa
from msgspec.structs import replace

from cluster.analytics.catalog import Catalog, Segment, Table, id_of
from cluster.analytics.rows import columns_in, schema_of, with_columns
from cluster.analytics.segments import (
    FileName,
    is_outdated,
    read_segment,
    remove_segments,
    write_segment,
)
from cluster.analytics.source import first_columns, read_log
from cluster.dlog.admin import Admin
from cluster.dlog.errors import LogError
from node.dlog.catalog import LogSpec
from node.dlog.messages import Place
from node.limits import MIB

SEGMENT_BYTES: Final = 64 * MIB
"""In memory. With so much, a segment is written before its time."""
FULL_OFFSETS: Final = 100_000
"""So many waiting offsets are archived at once, too."""
MERGED: Final = 8
"""So many small segments become one. A record is then written about five times in a month."""
MERGED_ROWS_MAX: Final = 1_000_000
MERGED_BYTES_MAX: Final = 256 * MIB
"""In memory."""


class Archiver:
    """The methods raise `ClientError` or OSError. The next call continues."""

    def __init__(self, admin: Admin, directory: Path) -> None:
        self._admin, self._directory = admin, directory
        self._catalog = Catalog(admin)
        self._waiting_since: dict[int, float] = {}
        """By the id of a partition: when it was first seen with records that are not archived."""
        self._is_owner = False
        """Whether no write of an archiver is on its way. Only then does the list tell what may be deleted."""
        self._swept: set[int] = set()
        """The logs that have no useless files."""
        self._current: dict[int, tuple[Table, int]] = {}
        """By the id of a partition: the offset up to which its segments have the columns of this table."""

    def _take_over(self) -> None:
        if not self._is_owner:
            self._catalog.take_over()
            self._is_owner = True

    def tables(self) -> list[tuple[LogSpec, Table]]:
        """Return the logs to archive. Delete the archives of removed logs."""
        self._take_over()
        tables, catalog = self._catalog.tables(), self._admin.catalog()
        if removed := tables.keys() & catalog.removed:
            remove_segments(self._directory, lambda place, _: place.log in removed)
        for log in removed:
            self._catalog.drop_table(log)
        return [(log, tables[id_of(log)]) for log in catalog.logs if id_of(log) in tables]

    def step(self, log: LogSpec, table: Table) -> bool:
        """Write at most two segments for each partition. Tell whether there was work."""
        self._take_over()
        places, has_worked = self._admin.settled(log), False
        segments = self._catalog.segments(id_of(log))
        if id_of(log) not in self._swept:
            self._sweep(log, segments, places)
        for number, place in places.items():
            own = segments[number]
            end = own[-1].end if own else place.start
            if end > place.released:
                raise LogError(
                    f"partition {number} ends before its archive: records were lost, or restored"
                )
            if table.trim and place.start < end:
                self._trim(log, number, range(place.start, end))
            if self._is_due(log.partitions[number].id, place.stable - end, table):
                has_worked |= self._archive(
                    log, table, number, range(end, place.stable), place.start
                )
                if has_worked and table.columns is None:
                    break  # the next step has the columns
            if chosen := _to_rewrite(own, table) or self._outdated(
                log.partitions[number].id, own, table
            ):
                rows = pa.concat_tables(
                    with_columns(read_segment(self._directory / each.file), table.columns or {})
                    for each in chosen
                )
                self._publish(
                    rows,
                    table,
                    FileName(id_of(log), number, chosen[0].start, chosen[-1].end),
                    chosen,
                )
                has_worked = True
        return has_worked

    def _outdated(self, partition: int, segments: Sequence[Segment], table: Table) -> list[Segment]:
        """Choose a segment whose fields must be read again. Until then, each query does that itself."""
        checked, end = self._current.get(partition, (table, 0))
        for segment in segments:
            if table.columns is not None and (checked != table or segment.end > end):
                if is_outdated(self._directory / segment.file, schema_of(table.columns)):
                    return [segment]
                self._current[partition] = table, segment.end
        return []

    def _sweep(
        self, log: LogSpec, segments: Mapping[int, list[Segment]], places: Mapping[int, Place]
    ) -> None:
        """Delete a file that is not listed only if the nodes or a listed file have its records."""
        listed = {segment.file for own in segments.values() for segment in own}

        def is_useless(file: FileName, name: str) -> bool:
            if file.log != id_of(log) or name in listed or file.partition not in places:
                return False
            own = segments.get(file.partition)
            return file.start >= (own[0].start if own else places[file.partition].start)

        remove_segments(self._directory, is_useless)
        self._swept.add(id_of(log))

    def _trim(self, log: LogSpec, number: int, archived: range) -> None:
        """Trim, but leave what a consumer group has yet to read."""
        run, groups, end = self._admin.session.run, self._admin.groups, archived.stop
        for group in run(groups.names):
            if found := run(groups.offsets, group).get(log.partitions[number].id):
                end = min(end, found.offset)
        if end > archived.start:
            self._admin.trim(log, number, end)

    def _is_due(self, partition: int, waiting: int, table: Table) -> bool:
        if waiting <= 0:
            self._waiting_since.pop(partition, None)
            return False
        since = self._waiting_since.setdefault(partition, time.monotonic())
        return waiting >= FULL_OFFSETS or time.monotonic() >= since + table.segment_s

    def _archive(self, log: LogSpec, table: Table, number: int, span: range, first: int) -> bool:
        """`first` is where the nodes begin. If somebody has trimmed more than is archived, that is gone."""
        parts, end = list[pa.Table](), max(first, span.start)
        while not parts or (end < span.stop and sum(x.nbytes for x in parts) < SEGMENT_BYTES):
            rows, end = read_log(self._admin, log, number, range(end, span.stop))
            parts.append(rows)
        if table.columns is None:
            if not any(map(len, parts)):
                return False
            old, table = (
                table,
                replace(table, columns=first_columns(self._admin, log) or columns_in(parts)),
            )
            if not self._catalog.put_table(id_of(log), old, table):
                return True
        rows = pa.concat_tables(with_columns(part, table.columns or {}) for part in parts)
        self._publish(rows, table, FileName(id_of(log), number, span.start, end), ())
        if end == span.stop:
            del self._waiting_since[log.partitions[number].id]
        return True

    def _publish(
        self, rows: pa.Table, table: Table, place: FileName, old: Sequence[Segment]
    ) -> None:
        is_tidy = place.log in self._swept and not old
        self._swept.discard(place.log)
        segment = write_segment(self._directory, rows, table, place)
        self._is_owner = False  # after an error, this write may still arrive
        self._catalog.put_segment(place.log, segment, old)
        self._is_owner = True
        if is_tidy:
            self._swept.add(place.log)


def _to_rewrite(segments: Sequence[Segment], table: Table) -> Sequence[Segment]:
    """Choose neighbours of a similar size to merge, or a segment that has outdated settings."""
    for at in range(len(segments) - MERGED + 1):
        some = segments[at : at + MERGED]
        rows, size = sum(x.rows for x in some), sum(x.memory for x in some)
        is_even = 2 * some[0].rows <= rows  # a large one waits until the newer ones match it
        if is_even and rows <= MERGED_ROWS_MAX and size <= MERGED_BYTES_MAX:
            return some
    return [x for x in segments if (x.sorted_by, x.is_indexed) != (table.sort_by, table.search)][:1]
