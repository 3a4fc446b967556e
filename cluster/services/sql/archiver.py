"""Moves committed records from the nodes into Parquet segments.

    read → write the file, and sync it → list it in group 0 → trim the log → delete the files that it replaces

A crash after any step loses nothing: the nodes keep a record until its segment is listed. The next archiver
deletes the files that are left over. Merging and sorting write a new segment in the same way.

The archiver may be frozen between any two steps, while the settings change. So it decides each trim by a write to
group 0 that compares them. It reads only below a committed checkpoint, where no offset is ever used again.
"""

import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import pyarrow as pa
from msgspec.structs import replace

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.errors import LogError, TrimmedError
from cluster.services.sql.avro_values import AvroValues, evolved
from cluster.services.sql.catalog import Catalog, Columns, Gap, Segment, Table, id_of
from cluster.services.sql.gaps import archived_to, gaps_of, joined
from cluster.services.sql.rows import columns_in, schema_of, with_columns, with_inferred
from cluster.services.sql.segments import (
    FileName,
    is_outdated,
    read_segment,
    remove_segments,
    write_segment,
)
from cluster.services.sql.source import first_columns, read_log, with_fixed
from node.dlog.catalog import LogSpec
from node.dlog.messages import Ends, Place
from node.limits import MIB
from node.storage.hold import is_held

SEGMENT_BYTES: Final = 64 * MIB
"""In memory. With so much, a segment is written before its time."""
FULL_OFFSETS: Final = 100_000
"""So many waiting offsets are archived at once, too."""
MERGED: Final = 8
"""So many small segments become one. A record is then written about five times in a month."""
MERGED_ROWS_MAX: Final = 1_000_000
MERGED_BYTES_MAX: Final = 256 * MIB
"""In memory."""
MERGED_GAPS_MAX: Final = 1_000
"""They take up to 40 KB in the segment's key."""


class Archiver:
    """The methods raise `ClientError` or OSError. The next call continues."""

    def __init__(self, admin: Admin, directory: Path) -> None:
        self._admin, self._directory = admin, directory
        self._catalog, self._avro = Catalog(admin), AvroValues(admin.map)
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
        tables, catalog = self._catalog.tables(), self._admin.catalog()
        removed = tables.keys() & catalog.removed
        if removed and not is_held(self._directory.parent):
            remove_segments(self._directory, lambda place, _: place.log in removed)
            self._take_over()  # a put, for which a full disk may have space only now
            for log in removed:
                self._catalog.drop_table(log)
        if not self._is_owner:
            self._take_over()
            return self.tables()
        return [(log, tables[id_of(log)]) for log in catalog.logs if id_of(log) in tables]

    def step(self, log: LogSpec, table: Table) -> bool:
        """Write at most two segments for each partition. Tell whether there was work."""
        self._take_over()
        places, has_worked = self._admin.settled(log), False
        segments = self._catalog.segments(id_of(log))
        if not table.keeps_integers:
            found = self._with_integers(log, table, [x for own in segments.values() for x in own])
            if not self._catalog.put_table(id_of(log), table, found):
                return True
            table = found
        if id_of(log) not in self._swept and not is_held(self._directory.parent):
            self._sweep(log, table, segments, places)
        for number, place in places.items():
            own = segments[number]
            end = archived_to(table, number, own, place.start)
            if end > place.released and end > self._checkpoint(log, number).released:
                raise LogError(
                    f"partition {number} ends before its archive: records were lost, or restored"
                )
            if table.trim and own and place.start < end:
                self._trim(log, table, number, range(place.start, end))
            if self._is_due(log, table, number, place.stable - max(end, place.start)):
                has_worked |= self._archive(log, table, number, end)
                if has_worked and self._catalog.tables().get(id_of(log)) != table:
                    break  # the next step has the new columns
            if chosen := _to_rewrite(own, table) or self._outdated(
                log.partitions[number].id, own, table
            ):
                rows = pa.concat_tables(
                    with_columns(
                        self._avro.decoded(read_segment(self._directory / each.file)),
                        table.columns or {},
                    )
                    for each in chosen
                )
                self._publish(
                    rows,
                    table,
                    FileName(id_of(log), number, chosen[0].start, chosen[-1].end),
                    chosen,
                    [gap for each in chosen for gap in each.gaps],
                )
                has_worked = True
        return has_worked

    def _with_integers(self, log: LogSpec, table: Table, segments: list[Segment]) -> Table:
        """Migrate a table that stored integers as floats. `_outdated` then finds the segments to rewrite."""
        fixed = self._catalog.view_columns(id_of(log))
        integers = {x: kind for x, kind in table.inferred.items() if x not in fixed}
        for segment in segments:
            if integers:
                rows = self._avro.decoded(read_segment(self._directory / segment.file))
                _, found = with_inferred([rows], integers, integers)
                integers = {x: kind for x, kind in found.items() if kind == "int"}
        return replace(
            table,
            columns=table.columns and table.columns | integers,
            declared=tuple(x for x in table.columns or () if x in fixed or x not in table.inferred),
            keeps_integers=True,
        )

    def _checkpoint(self, log: LogSpec, number: int) -> Ends:
        return self._admin.checkpoint(log, [number])[number]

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
        self,
        log: LogSpec,
        table: Table,
        segments: Mapping[int, list[Segment]],
        places: Mapping[int, Place],
    ) -> None:
        """Delete a file that is not listed only if the nodes or a listed file have its records."""
        listed = {segment.file for own in segments.values() for segment in own}

        def is_useless(file: FileName, name: str) -> bool:
            if file.log != id_of(log) or name in listed or file.partition not in places:
                return False
            own, first = segments.get(file.partition, []), places[file.partition].start
            gaps = [
                (0, own[0].start if own else first),
                *gaps_of(table, file.partition, own, first),
            ]
            return file.start == file.end or not any(x <= file.start < y for x, y in gaps)

        remove_segments(self._directory, is_useless)
        self._swept.add(id_of(log))

    def _trim(self, log: LogSpec, table: Table, number: int, archived: range) -> None:
        """Trim, but leave what a consumer group has yet to read."""
        guards = self._admin.session.run(self._admin.groups.no_new_readers)
        groups = self._admin.session.run(self._admin.groups.positions, log)
        end = min([archived.stop, *(offsets[number] for offsets in groups.values())])
        if end <= archived.start:
            return
        if self._catalog.decide_trim(id_of(log), table, number, end, guards=guards):
            self._admin.trim(log, number, end)
        else:
            self._is_owner = False  # the key that fences archivers may have changed, too

    def _is_due(self, log: LogSpec, table: Table, number: int, waiting: int) -> bool:
        partition = log.partitions[number].id
        if waiting <= 0:
            self._waiting_since.pop(partition, None)
            return False
        since = self._waiting_since.setdefault(partition, time.monotonic())
        wait_s = min(table.segment_s, log.retain_s / 4) if log.retain_s else table.segment_s
        return waiting >= FULL_OFFSETS or time.monotonic() >= since + wait_s

    def _read(
        self, log: LogSpec, number: int, span: range, lost: list[Gap]
    ) -> tuple[list[pa.Table], int]:
        """Read the rows of one segment. Also return the offset after them."""
        parts, end = list[pa.Table](), span.start
        while end < span.stop and sum(x.nbytes for x in parts) < SEGMENT_BYTES:
            try:
                rows, end = read_log(self._admin, log, number, range(end, span.stop), lost)
            except TrimmedError:
                break  # keep what is read: it is the only copy now
            parts.append(self._avro.decoded(rows))
        return parts, end

    def _archive(self, log: LogSpec, table: Table, number: int, start: int) -> bool:
        """Write the segment that begins at `start`. Tell whether there was work."""
        ends = self._checkpoint(log, number)
        span, gaps = range(max(start, ends.start), ends.stable), [(start, ends.start)]
        parts, end = self._read(log, number, span, gaps)
        if not parts:
            return bool(span)
        if table.columns is None and not any(map(len, parts)):
            return False
        columns = self._columns(log, table, parts)
        declared = {*table.declared, *self._catalog.view_columns(id_of(log))}
        parts, columns = with_inferred(parts, columns, columns.keys() - declared)
        # The table comes first, so that its inferred columns fit the values of every listed segment.
        if columns != table.columns or declared != set(table.declared):
            old, table = table, replace(table, columns=columns, declared=tuple(sorted(declared)))
            if not self._catalog.put_table(id_of(log), old, table):
                return True
        rows = pa.concat_tables(parts)
        self._publish(rows, table, FileName(id_of(log), number, start, end), (), gaps)
        if end == span.stop:
            del self._waiting_since[log.partitions[number].id]
        return True

    def _columns(self, log: LogSpec, table: Table, parts: list[pa.Table]) -> Columns:
        """Return the columns of a table that gets these rows."""
        columns, declared = table.columns, self._avro.columns(parts)
        if columns is None:
            columns = first_columns(self._admin, log) or columns_in(parts) | declared
        if (wider := evolved(columns, declared)) == columns:
            return columns
        return with_fixed(wider, self._catalog.view_columns(id_of(log)))

    def _publish(
        self,
        rows: pa.Table,
        table: Table,
        place: FileName,
        old: Sequence[Segment],
        gaps: Sequence[Gap],
    ) -> None:
        is_tidy = place.log in self._swept and not old
        self._swept.discard(place.log)
        # For `_sweep`, the file is named after the first offset that it really has.
        gaps = tuple(joined(gaps))
        first = gaps[0][1] if gaps and gaps[0][0] == place.start else place.start
        segment = write_segment(self._directory, rows, table, place._replace(start=first))
        segment = replace(segment, start=place.start, gaps=gaps)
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
        fits = rows <= MERGED_ROWS_MAX and size <= MERGED_BYTES_MAX
        if is_even and fits and sum(len(x.gaps) for x in some) <= MERGED_GAPS_MAX:
            return some
    return [x for x in segments if (x.sorted_by, x.is_indexed) != (table.sort_by, table.search)][:1]
