"""Reads a recording: the frames and events of one run, in any order.

Each question is a short query, so that the recorder of a running cluster never waits for a reader. The reader
skips frames that are damaged, or that the recorder has just deleted.

A run lasts from the start of a supervisor to its end, and a frame is the cluster's status at one moment. A frame's `key`
is its `id` in the table `frames`. A chain is up to `CHAIN_MAX` frames, each compressed against the one before it.
Runs of version 1 are in "chunk" files instead of SQLite (`cluster.emulator.recording.chunks`), and are numbered first.
"""

import sqlite3
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field, fields
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, Self, override

import msgpack
import msgspec

from cluster.common.closing import Closing
from cluster.common.exits import CommandError, InconclusiveError, UnfitEnvironmentError
from cluster.emulator.recording.chunks import (
    MALFORMED,
    chunk_runs,
    convert,
    frame_document,
    is_chunk,
)
from cluster.emulator.recording.schema import (
    CHAIN_MAX,
    READ_ERRORS,
    RECORDING_DIRECTORY,
    RECORDING_FILE,
    RecordedCommand,
    RunHeader,
    decompress,
    open_to_read,
    unreadable,
)
from cluster.emulator.status.events import EVENTS_MAX, Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.messages import MessageRecord, gap_at, merged

_EVENT_FIELDS: Final = tuple(spec.name for spec in fields(Event))
EVENTS_KEPT_MAX: Final = 20_000
"""Events of one run: 10 MB of them. The newest are kept."""
FRAMES_CACHED: Final = 16
PACKED_CACHED: Final = 64
"""More than the number of frames that are compressed together."""


@dataclass(frozen=True, slots=True)
class RunSummary:
    """One run in a recording."""

    number: int
    """Counted from 1, for the oldest run that still has frames."""
    header: RunHeader
    path: Path
    key: int
    """`runs.id` in the file; 0 in a recording of version 1."""
    bytes: int
    paths: tuple[Path, ...] = field(default=(), kw_only=True)
    """All its files. Only version 1 has more than `path`."""


def list_recordings(place: Path) -> list[RunSummary]:
    """Return the runs in a data directory, a recording directory or one file, oldest first."""
    version_1_runs, _damage = chunk_runs(place)
    summaries = [
        RunSummary(
            number=number,
            header=run.header,
            path=run.paths[0],
            key=0,
            bytes=sum(path.stat().st_size for path in run.paths),
            paths=tuple(run.paths),
        )
        for number, run in enumerate(version_1_runs, 1)
    ]
    opened = _open_at(place)
    if opened is None:
        return summaries
    path, database = opened
    with_sizes = (
        "SELECT runs.*, (SELECT sum(length(data)) FROM frames WHERE run = runs.id) FROM runs"
    )
    with closing(database):
        rows = _rows(database, path, f"{with_sizes} ORDER BY id")
    for key, *header, size in rows:
        number = len(summaries) + 1
        summaries.append(
            RunSummary(number, RunHeader(*header), path, key, size or 0, paths=(path,))
        )
    return summaries


def _open_at(place: Path) -> tuple[Path, sqlite3.Connection] | None:
    """Return the path and the connection of the SQLite recording in or at `place`; None if there is none."""
    path = _path_at(place)
    database = None if path is None else open_to_read(path)
    return None if path is None or database is None else (path, database)


def _path_at(place: Path) -> Path | None:
    """Return the SQLite file in a data directory or recording directory, or `place` if it is such a file."""
    if place.is_file():
        return None if is_chunk(place) else place
    found = (place / RECORDING_DIRECTORY / RECORDING_FILE, place / RECORDING_FILE)
    return next((path for path in found if path.is_file()), None)


def _rows(
    database: sqlite3.Connection, path: Path, query: str, parameters: Iterable[Any] = ()
) -> list[Any]:
    """Run a query, and return all its rows. Raises `CommandError` if the file at `path` cannot be read.

    The rows are fetched at once, because SQLite cannot reset the recorder's write-ahead log while a query is open.
    """
    try:
        return database.execute(query, tuple(parameters)).fetchall()
    except READ_ERRORS as error:
        raise unreadable(path, error) from None


def _no_run(place: Path, number: int | None, count: int) -> CommandError:
    """Return the error for a run that is not among the `count` runs of a recording."""
    which = f"no run {number}; there are {count}" if count else "nothing is recorded"
    if not count and place.is_file():
        which += f" in it; if it is a copy, also copy the original's -wal file to {place.name}-wal"
    return InconclusiveError(f"{place}: {which}; see: raftdeck runs ls")


class Recording(Closing):
    """Frames and events of one run, even while it is being written. One thread at a time."""

    def __init__(
        self, path: Path, database: sqlite3.Connection, number: int | None, *, earlier: int = 0
    ) -> None:
        """Read the run `number` (None: the newest) from `database`, which `close` closes. Usually called by `open`.

        `earlier` is the number of runs in other files, which come first in the numbering.
        """
        runs = _rows(database, path, "SELECT * FROM runs ORDER BY id")
        count = earlier + len(runs)
        self.number = count if number is None else number
        if not earlier < self.number <= count:
            raise _no_run(path, number, count)
        # A row is the run's id in this file, followed by the fields of `RunHeader`.
        self._run, *header = runs[self.number - earlier - 1]
        self._is_converted = False
        """Whether `frames.data` has the records of version 1."""
        self._chunk_damage: tuple[str, ...] = ()
        """Messages about damaged files of version 1."""
        self.header = RunHeader(*header)
        self.path = path
        self._database = database
        self._events: deque[Event] = deque(maxlen=EVENTS_KEPT_MAX)
        self._frame = lru_cache(FRAMES_CACHED)(self._read_frame)
        self._packed = lru_cache(PACKED_CACHED)(self._read_packed)

    @classmethod
    def open(cls, place: Path, number: int | None = None) -> Self:
        """Open the run `number`, or the newest, in a data directory, recording directory or file.

        Raises `InconclusiveError` if there is no such run, `UsageError` if the file is not a recording, and
        `UnfitEnvironmentError` if it is damaged or has a newer version.
        """
        version_1_runs, damage = chunk_runs(place)
        # Runs of version 1 come first in the numbering. The newest run may be one of them, or in the SQLite file.
        if version_1_runs and number is None:
            number = len(list_recordings(place))
        if number is not None and 1 <= number <= len(version_1_runs):
            database, record_damage = convert(version_1_runs[number - 1])
            recording = cls(
                version_1_runs[number - 1].paths[0], database, number, earlier=number - 1
            )
            recording._is_converted = True
            recording._chunk_damage = (*damage, *record_damage)
            return recording
        found = _open_at(place)
        if found is None:
            if damage and not version_1_runs:
                raise UnfitEnvironmentError(damage[0])
            raise _no_run(place, number, len(version_1_runs))
        path, database = found
        try:
            recording = cls(path, database, number, earlier=len(version_1_runs))
        except CommandError:
            database.close()
            raise
        recording._chunk_damage = tuple(damage)
        return recording

    @override
    def close(self) -> None:
        """Close the file."""
        self._database.close()

    @property
    def damage(self) -> tuple[str, ...]:
        """A message for each problem in the files of version 1, and for up to three that SQLite finds. Reads the whole file."""
        try:
            found = _rows(self._database, self.path, "PRAGMA quick_check(3)")
        except CommandError as error:
            return (str(error),)
        problems = (f"{self.path}: {message}" for (message,) in found if message != "ok")
        return (*self._chunk_damage, *problems)

    # --- frames -----------------------------------------------------------------------

    def __len__(self) -> int:
        """Return the number of frames."""
        return len(self._select_frames("1"))

    def span(self) -> tuple[int, int] | None:
        """Return the times of the first and the last frame (unix ms); None without frames."""
        first = self._select_frames("unix_ms", "ORDER BY unix_ms LIMIT 1")
        last = self._select_frames("unix_ms", "ORDER BY unix_ms DESC LIMIT 1")
        return (first[0][0], last[0][0]) if first and last else None

    def latest(self) -> ClusterFrame | None:
        """Return the newest frame."""
        return self._newest()

    def frame_at(self, unix_ms: int) -> ClusterFrame | None:
        """Return the newest frame up to that time; None if there is none."""
        return self._newest("AND unix_ms <= ?", unix_ms)

    def frame_from(self, unix_ms: int) -> ClusterFrame | None:
        """Return the oldest frame from that time on; None if there is none."""
        # A damaged frame makes the rest of its chain unreadable, so look one frame further than a whole chain.
        condition = f"AND unix_ms >= ? ORDER BY unix_ms, sequence LIMIT {CHAIN_MAX + 1}"
        return next(
            self._readable_frames(key for (key,) in self._select_frames("id", condition, unix_ms)),
            None,
        )

    def frames_since(self, sequence: int) -> Iterator[ClusterFrame]:
        """Yield the frames after a number, oldest first."""
        return self._range("AND sequence > ?", sequence)

    def frames(self, start_ms: int, end_ms: int) -> Iterator[ClusterFrame]:
        """Yield the frames from one time to another, both included, oldest first."""
        return self._range("AND unix_ms BETWEEN ? AND ?", start_ms, end_ms)

    def moments(self, start_ms: int, end_ms: int) -> list[int]:
        """Return the times of the frames after one time and up to another. No frame is decompressed."""
        condition = "AND unix_ms > ? AND unix_ms <= ? ORDER BY unix_ms"
        return [
            unix_ms for (unix_ms,) in self._select_frames("unix_ms", condition, start_ms, end_ms)
        ]

    def thinned(
        self, step_ms: int, start_ms: int = 0, end_ms: int | None = None
    ) -> Iterator[ClusterFrame]:
        """Yield frames that are at least `step_ms` apart, from `start_ms` to `end_ms` (None: to the end).

        The first frame after each event and the last frame are always included.
        """
        condition = "AND unix_ms BETWEEN ? AND ? ORDER BY unix_ms, sequence"
        rows = self._select_frames(
            "unix_ms, id", condition, start_ms, max(start_ms, end_ms or 1 << 62)
        )
        times = [unix_ms for unix_ms, _ in rows]
        required_positions = {bisect_left(times, event.unix_ms) for event in self.events()}
        required_positions.add(len(times) - 1)
        last_ms = -step_ms  # so that the first frame is included
        for position, (unix_ms, key) in enumerate(rows):
            if unix_ms >= last_ms + step_ms or position in required_positions:
                last_ms = unix_ms
                yield from self._readable_frames([key])

    def _select_frames(self, columns: str, condition: str = "", *parameters: int) -> list[Any]:
        """Return columns of this run's rows in the table `frames`. `condition` continues the WHERE clause."""
        query = f"SELECT {columns} FROM frames WHERE run = ? {condition}"  # noqa: S608  (both are texts of this class)
        return _rows(self._database, self.path, query, (self._run, *parameters))

    def _newest(self, condition: str = "", *parameters: int) -> ClusterFrame | None:
        """Return the newest readable frame that meets an SQL condition."""
        # A damaged frame makes the rest of its chain unreadable, so look one frame further than a whole chain.
        order = f"ORDER BY unix_ms DESC, sequence DESC LIMIT {CHAIN_MAX + 1}"
        found = self._select_frames("id", f"{condition} {order}", *parameters)
        return next(self._readable_frames(key for (key,) in found), None)

    def _range(self, condition: str, *parameters: int) -> Iterator[ClusterFrame]:
        """Yield the readable frames that meet an SQL condition, oldest first."""
        found = self._select_frames("id", f"{condition} ORDER BY unix_ms, sequence", *parameters)
        return self._readable_frames(key for (key,) in found)

    def _readable_frames(self, keys: Iterable[int]) -> Iterator[ClusterFrame]:
        """Yield the frames with these ids, without the deleted and damaged ones."""
        for key in keys:
            frame = self._frame(key)
            if frame is not None:
                yield frame

    def _read_frame(self, key: int) -> ClusterFrame | None:
        """Return one frame; None if it was deleted meanwhile, or is damaged."""
        try:
            events_to, document = self._document(key)
            frame = ClusterFrame.decode(document)
        except (CommandError, RecursionError, *MALFORMED):
            return None
        return frame.with_events(self._events_to(events_to))

    def _document(self, key: int) -> tuple[int, object]:
        """Return the number of a frame's last event, and the frame as the plain values that `ClusterFrame.decode` takes."""
        if self._is_converted:
            # A record of version 1 may hold only the changes against the record `base`, so fetch both.
            base_data = "(SELECT data FROM frames AS other WHERE other.id = frames.base)"
            body, base = self._select_frames(f"data, {base_data}", "AND id = ?", key)[0]
            return frame_document(body, base)
        events_to, packed = self._packed(key)
        return events_to, msgpack.unpackb(packed)

    def _read_packed(self, key: int) -> tuple[int, bytes]:
        """Return the number of a frame's last event, and its decompressed bytes. LookupError if it was deleted."""
        rows = self._select_frames("events_to, base, data", "AND id = ?", key)
        events_to, base_key, data = rows[0]
        base = b""
        if base_key:  # the frame was compressed with that one as the dictionary
            _, base = self._packed(base_key)
        return events_to, decompress(data, base)

    # --- messages ---------------------------------------------------------------------

    def messages(self, start_ms: int = 0, end_ms: int | None = None) -> list[MessageRecord]:
        """Return the messages that were sent from one time to another, both included, each in its final state.

        Recordings before version 3 have none. A damaged part is shown as a gap.
        """
        [(version,)] = _rows(self._database, self.path, "PRAGMA user_version")
        if version < 3:
            return []
        end_ms = (1 << 62) if end_ms is None else end_ms
        query = (
            "SELECT first_ms, data FROM messages"
            " WHERE run = ? AND last_ms >= ? AND first_ms <= ? ORDER BY id"
        )
        rows = _rows(self._database, self.path, query, (self._run, start_ms, end_ms))
        return merged(
            record
            for first_ms, data in rows
            for record in _messages(max(start_ms, first_ms), data)
            if start_ms <= record.unix_ms <= end_ms
        )

    # --- events -----------------------------------------------------------------------

    def events(self) -> tuple[Event, ...]:
        """Return the events, oldest first. If there are too many, only the newest."""
        self._read_events()
        return tuple(self._events)

    def commands(self) -> list[RecordedCommand]:
        """Return the users' commands, oldest first. Earlier releases recorded none. Raises `CommandError`."""
        if not _rows(self._database, self.path, "PRAGMA table_info(commands)"):
            return []
        # Skip commands from before this run began: an earlier release of raftdeck may have deleted a run, left its
        # commands behind, and reused its id.
        query = "SELECT * FROM commands WHERE run = ? AND unix_ms >= ? ORDER BY unix_ms, rowid"
        rows = _rows(self._database, self.path, query, (self._run, self.header.started_unix_ms))
        try:
            # The first two columns, `run` and `frame`, are not fields of `RecordedCommand`.
            return msgspec.convert([row[2:] for row in rows], list[RecordedCommand])
        except msgspec.ValidationError:
            raise UnfitEnvironmentError(f"{self.path}: its commands are damaged") from None

    def _read_events(self) -> None:
        """Append the events that were recorded since the last call to `_events`, without the damaged ones."""
        last = self._events[-1].sequence if self._events else 0
        query = "SELECT * FROM events WHERE run = ? AND sequence > ? ORDER BY sequence"
        rows = _rows(self._database, self.path, query, (self._run, last))
        self._events += [event for row in rows if (event := _event(row)) is not None]

    def _events_to(self, sequence: int) -> tuple[Event, ...]:
        """Return the events that a frame showed: the last `EVENTS_MAX` up to the event number `sequence`."""
        if not self._events or self._events[-1].sequence < sequence:
            self._read_events()
        end = bisect_right(self._events, sequence, key=lambda event: event.sequence)
        return tuple(self._events[index] for index in range(max(0, end - EVENTS_MAX), end))


def _messages(first_ms: int, data: bytes) -> list[MessageRecord]:
    """Decode one row of the table `messages`. A damaged row gives one record that marks the gap."""
    try:
        return msgspec.msgpack.decode(decompress(data, b""), type=list[MessageRecord])
    except (msgspec.DecodeError, *MALFORMED):
        return [gap_at(first_ms * 1000, "this part of the recording is damaged")]


def _event(row: Sequence[Any]) -> Event | None:
    """Return the event in a row of `events`, whose first column is the run and is skipped; None if it is damaged."""
    try:
        return msgspec.convert(dict(zip(_EVENT_FIELDS, row[1:], strict=True)), Event)
    except msgspec.ValidationError:
        return None
