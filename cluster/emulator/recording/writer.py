"""Records what a supervisor sees, into the data directory: bounded, cheap, and never in the way.

Theory of operation
-------------------
The supervisor hands over each frame that it makes, encoded, and the events since the last one. A
thread of the recorder's own writes them into a SQLite file (`cluster.emulator.recording.schema`), a
transaction for each frame: the disk may fail or hang, the supervisor's loop does not notice. When
the file has reached its bound, the oldest frames are deleted, whichever run they are of, and new
ones take their place. A killed supervisor loses the frame that it was writing, a power cut the last
seconds. A copy of the file alone lacks at most the last five seconds.

A frame is the cluster's status at one moment. A chain is up to `CHAIN_MAX` frames, each compressed against the one before
it (its `base`). A run lasts from the start of a supervisor to its end.

Arithmetic: a frame of 11 nodes under load takes 1.8 KB. At 10 Hz, while a dashboard is open, 64 MiB hold
the last 50 minutes; at 1 Hz the last eight hours.
"""

import contextlib
import errno
import math
import queue
import sqlite3
import threading
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import astuple
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgpack
import msgspec

from cluster.common.exits import CommandError, UnfitEnvironmentError
from cluster.emulator.recording.schema import (
    CHAIN_MAX,
    PAGE_BYTES,
    READ_ERRORS,
    RECORDING_FILE,
    RecordedCommand,
    RunHeader,
    compress,
    open_to_write,
    unreadable,
)
from cluster.emulator.status.events import EVENTS_MAX, Event
from cluster.emulator.status.messages import MessageRecord, gap_at

if TYPE_CHECKING:
    from cluster.emulator.recording.reader import RunSummary

QUEUE_MAX: Final = 64
"""Frames that may wait for a slow disk, 6 s with an open dashboard. Later ones are dropped and counted."""
COMMANDS_MAX: Final = 1_000
"""Commands that may wait for the disk, at 200 bytes each. Later ones are dropped."""
RETRY_S: Final = 10.0
NEWS_MAX: Final = 20
_IDLE_S: Final = 0.5
_TURN_S: Final = 0.02
"""An idle recorder lets its caller end its turn. Otherwise they wake each other for the GIL at each system call."""
CLOSE_S: Final = 2.0
"""Maximum time for writing the last frames when the cluster stops."""

_SETTLE_S: Final = 5.0
"""How long frames stay in SQLite's write-ahead log, where a copy of the file lacks them. Moving them costs three syncs."""
_SETTLE_EVENTS_S: Final = 1.0
"""The same for events."""
_LOG_SHARE: Final = 16
"""The share of the limit for SQLite's write-ahead log. Its index may take as much."""
_ROW_RECORDS_MAX: Final = 2_000
"""Records of messages in one row: at most 1 MB before compression."""

_Item = tuple[dict[str, Any], Sequence[Event], Sequence[MessageRecord]]


class Recorder:
    """Writes the recording of one run of a supervisor. Main thread; `close` ends its thread."""

    def __init__(self, directory: Path, header: RunHeader, bytes_max: int) -> None:
        """Write into a directory, and keep the files of all runs together below `bytes_max`."""
        self.dropped = 0
        """Frames that were dropped because the disk was too slow."""
        self._writer = _Writer(directory, header, bytes_max)
        self._queue: queue.Queue[_Item | None]
        self._queue = queue.Queue(QUEUE_MAX)
        self._has_reported_gaps = False
        self._thread = threading.Thread(target=self._work, name="recorder", daemon=True)
        self._thread.start()

    @property
    def works(self) -> bool:
        """Whether the recorder is writing. False from a failure until the next successful write."""
        return not self._writer.stopped

    @property
    def failures(self) -> int:
        """How often writing failed."""
        return self._writer.failures

    def record(
        self,
        frame: dict[str, Any],
        events: Sequence[Event],
        *,
        messages: Sequence[MessageRecord] = (),
    ) -> bool:
        """Queue an encoded frame for writing, with the events and messages since the previous frame. Never blocks.

        The caller must not change `frame` afterwards. Returns False if the queue is full and the frame was dropped;
        the caller then passes these events and messages again with the next frame.
        """
        try:
            self._queue.put_nowait((frame, events, messages))
        except queue.Full:
            self.dropped += 1
            return False
        return True

    def note(self, command: RecordedCommand) -> None:
        """Queue a user's command, which is written with the next frame. Drop it if `COMMANDS_MAX` are waiting."""
        if len(self._writer.commands) < COMMANDS_MAX:
            self._writer.commands.append(command)

    def news(self) -> str | None:
        """Return the next message for the user: that the recording has stopped, resumed, or has gaps. None if there is none."""
        if self.dropped and not self._has_reported_gaps:
            self._has_reported_gaps = True
            return "gaps in the recording: the disk is too slow; the cluster keeps running"
        return self._writer.news.popleft() if self._writer.news else None

    def close(self) -> None:
        """Let the thread write the queued frames and end. If the disk hangs, give up after a timeout."""
        with contextlib.suppress(queue.Full):  # the thread hangs, and ends with the process
            self._queue.put(None, timeout=CLOSE_S)
        self._thread.join(CLOSE_S)

    def _work(self) -> None:
        """Run the recorder's thread: write the queued frames until `close` queues None."""
        written_s = time.monotonic()
        while (item := self._queue.get()) is not None:
            if time.monotonic() - written_s > _IDLE_S:
                # There is no backlog, so let the main thread finish its loop pass without contention for the GIL.
                time.sleep(_TURN_S)
            self._writer.write(*item)
            written_s = time.monotonic()
        self._writer.close()


class _Writer:
    """Writes frames into the SQLite file, and opens it again after a failure. Runs on the recorder's thread."""

    def __init__(self, directory: Path, header: RunHeader, bytes_max: int) -> None:
        self.failures = 0
        self.stopped = False
        """True from a failure until the next successful write."""
        self.news: deque[str] = deque()
        """Messages for the user, which `Recorder.news` takes."""
        self.commands: list[RecordedCommand] = []
        """Commands that are not written yet. The main thread appends to it."""
        self._news_left = NEWS_MAX
        self._missing = 0
        """Frames that were not written since the last successful write."""
        self._path = directory / RECORDING_FILE
        self._header = header
        self._bytes_max = bytes_max
        self._database: sqlite3.Connection | None = None
        self._run = 0
        """The number of this run in the file."""
        self._inodes: tuple[int, ...] = ()
        """The inodes of the open files; empty until the first write."""
        self._last_ms = 0
        self._base: tuple[int, bytes] | None = None
        """The last frame, with which the next one is compressed: its `id` and its bytes."""
        self._chained = 0
        """The number of frames in the current chain."""
        self._events: deque[Event] = deque(maxlen=EVENTS_MAX)
        """Events that are not written yet."""
        self._gap: MessageRecord | None = None
        """Stands for the messages that were not written."""
        self._retry_at = 0.0
        self._checkpointed_at = -math.inf
        self._checkpoint_interval_s = _SETTLE_S

    def write(
        self, frame: dict[str, Any], events: Sequence[Event], messages: Sequence[MessageRecord] = ()
    ) -> None:
        """Write a frame in one transaction, with its messages and all pending events and commands.

        After a failure, frames and messages are dropped for `RETRY_S`. Events and commands wait for the next success.
        """
        self._events += events
        # Prepare a marker for these messages in case they are lost. A successful write discards it; otherwise it is
        # written before later messages.
        if self._gap is not None:
            messages = (self._gap, *messages)
        elif messages:
            self._gap = gap_at(messages[0].at_us, "the recording could not be written")
        if self._database is None and time.monotonic() < self._retry_at:
            self._missing += 1
            return
        commands = self.commands[:]  # a copy, because the main thread may append meanwhile
        try:
            if self._database is None:
                self._database = self._open()
            elif self._is_replaced():
                raise self._replaced()
            with self._database:
                self._make_room(self._database)
                frame_id = self._insert(self._database, frame)
                self._insert_messages(self._database, frame_id, messages)
                self._database.executemany(
                    "INSERT INTO commands VALUES (?, ?, ?, ?, ?, ?, ?)",
                    [(self._run, frame_id, *command) for command in commands],
                )
            self._inodes = self._inodes or self._current_inodes()
        except (OSError, CommandError, *READ_ERRORS) as error:
            # SQLite reports "disk I/O error" if the file disappears while it writes.
            is_gone = self._database is not None and self._is_replaced()
            self._fail(self._replaced() if is_gone else error)
            return
        self._checkpoint(self._database)
        self._events.clear()
        del self.commands[: len(commands)]
        self._gap = None
        if self.stopped:
            self._report(f"recording resumed: {self._missing:,} frames are missing")
        self.stopped = False
        self._missing = 0

    def close(self) -> None:
        """Close the file."""
        database = self._database
        self._database = None
        if database is not None:
            with contextlib.suppress(sqlite3.Error):  # a full disk may refuse again
                database.close()

    def _checkpoint(self, database: sqlite3.Connection) -> None:
        """Copy SQLite's write-ahead log into the main file when that is due, without waiting for readers."""
        if self._events:  # events should reach the main file sooner than frames
            self._checkpoint_interval_s = _SETTLE_EVENTS_S
        if time.monotonic() - self._checkpointed_at >= self._checkpoint_interval_s:
            with contextlib.suppress(*READ_ERRORS):  # the frames are safe in the log
                database.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
            self._checkpointed_at = time.monotonic()
            self._checkpoint_interval_s = _SETTLE_S

    def _open(self) -> sqlite3.Connection:
        """Open or create the file, limit its write-ahead log, and find the number of this run."""
        self._path.parent.mkdir(mode=0o700, exist_ok=True)
        if not self._path.exists():
            self._path.touch(0o600)
        database = open_to_write(self._path)
        log_bytes = self._bytes_max // _LOG_SHARE
        database.execute(f"PRAGMA wal_autocheckpoint = {max(1, log_bytes // PAGE_BYTES)}")
        database.execute(f"PRAGMA journal_size_limit = {log_bytes}")
        # After a failure, the file may already have this run. Otherwise the run gets the next free id.
        this_run = "SELECT id FROM runs WHERE supervisor_pid = ? AND started_unix_ms = ?"
        run_identity = (self._header.supervisor_pid, self._header.started_unix_ms)
        next_free = "SELECT ifnull(max(id), 0) + 1 FROM runs"
        rows = (
            database.execute(this_run, run_identity).fetchall()
            or database.execute(next_free).fetchall()
        )
        self._run = rows[0][0]
        self._inodes = ()
        return database

    def _is_replaced(self) -> bool:
        """Tell whether somebody has removed or replaced the open files."""
        inodes = self._current_inodes()
        if self._inodes:
            return inodes != self._inodes
        # Before the first write there are no inodes to compare with, so only a missing file can be detected.
        database_inode, _log_inode = inodes
        return database_inode == 0

    def _current_inodes(self) -> tuple[int, ...]:
        """Return the inodes of the file and of SQLite's write-ahead log; 0 for one that is missing."""
        inodes = []
        for name in (self._path.name, f"{self._path.name}-wal"):
            try:
                inodes.append(self._path.with_name(name).stat().st_ino)
            except OSError:
                inodes.append(0)
        return tuple(inodes)

    def _make_room(self, database: sqlite3.Connection) -> None:
        """Delete the oldest frames until the file is below its limit, and the rows that only those frames needed.

        Whole chains are deleted, because a frame cannot be read without its `base`. The newest chain always stays.
        """
        # The write-ahead log and its index each get one share of the limit.
        room = self._bytes_max - 2 * self._bytes_max // _LOG_SHARE
        while _used_bytes(database) > room:
            # A frame without a base begins a chain. Delete everything before the second chain.
            deleted = database.execute(
                "DELETE FROM frames WHERE id <"
                " (SELECT id FROM frames WHERE base IS NULL ORDER BY id LIMIT 1 OFFSET 1)"
            )
            if not deleted.rowcount:
                return
            database.execute("DELETE FROM messages WHERE frame < (SELECT min(id) FROM frames)")
            database.execute("DELETE FROM commands WHERE frame < (SELECT min(id) FROM frames)")
            # Keep the EVENTS_MAX events that the oldest remaining frame shows.
            database.execute(
                "DELETE FROM events WHERE (run, sequence) <="
                " (SELECT run, events_to - ? FROM frames ORDER BY id LIMIT 1)",
                [EVENTS_MAX],
            )
            database.execute(
                "DELETE FROM runs WHERE id < (SELECT run FROM frames ORDER BY id LIMIT 1)"
            )

    def _insert(self, database: sqlite3.Connection, frame: dict[str, Any]) -> int:
        """Add a frame and the pending events, and return the frame's `id`. The first frame also adds the run."""
        run = self._run
        database.execute(
            "INSERT OR IGNORE INTO runs VALUES (?, ?, ?, ?, ?, ?)", (run, *astuple(self._header))
        )
        database.executemany(
            "INSERT OR IGNORE INTO events VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            [(run, *astuple(event)) for event in self._events],
        )
        self._last_ms = max(self._last_ms, frame["unix_ms"])  # the clock may have been set back
        # The events have their own table, so the frame keeps only the number of its last event.
        events_to = frame["events"][-1]["sequence"] if frame["events"] else 0
        packed = msgpack.packb(frame | {"events": []})
        if self._chained >= CHAIN_MAX:  # begin a new chain
            self._base = None
            self._chained = 0
        base_id, base_bytes = self._base or (None, b"")
        added = database.execute(
            "INSERT INTO frames (run, unix_ms, sequence, events_to, base, data)"
            " VALUES (?, ?, ?, ?, ?, ?)",
            (
                run,
                self._last_ms,
                frame["sequence"],
                events_to,
                base_id,
                compress(packed, base_bytes),
            ),
        )
        self._base = (added.lastrowid or 0, packed)
        self._chained += 1
        return self._base[0]

    def _insert_messages(
        self, database: sqlite3.Connection, frame: int, messages: Sequence[MessageRecord]
    ) -> None:
        """Add message records in compressed rows, which belong to the frame with the id `frame`."""
        for start in range(0, len(messages), _ROW_RECORDS_MAX):
            batch = messages[start : start + _ROW_RECORDS_MAX]
            times = [record.unix_ms for record in batch]
            data = compress(msgspec.msgpack.encode(batch), b"")
            row = (self._run, frame, min(times), max(times), data)
            database.execute("INSERT INTO messages VALUES (NULL, ?, ?, ?, ?, ?)", row)

    def _replaced(self) -> FileNotFoundError:
        """Return the error for a file that somebody has removed or replaced."""
        return FileNotFoundError(errno.ENOENT, "the file was removed or replaced", str(self._path))

    def _fail(self, error: Exception) -> None:
        """Count a frame that was not written, and close the file until the next try.

        A damaged or incompatible file is renamed. Only the first failure in a row is reported to the user.
        """
        self.failures += 1
        self._missing += 1
        self._retry_at = time.monotonic() + RETRY_S
        self.close()
        self._base = None
        # SQLite reports corruption as exactly `DatabaseError`. Subclasses stand for other failures, such as a full disk.
        is_damaged = type(error) is sqlite3.DatabaseError or isinstance(error, UnicodeDecodeError)
        if isinstance(error, CommandError) or is_damaged:
            self._set_aside()
        if not self.stopped:
            why = f"{error.strerror}: {error.filename}" if isinstance(error, OSError) else error
            self._report(f"not recorded: {why}; the cluster keeps running")
        self.stopped = True

    def _set_aside(self) -> None:
        """Rename a file that is damaged or has another version, so that the next try begins a new one."""
        with contextlib.suppress(OSError):
            for suffix in ("", "-wal", "-shm"):
                path = self._path.with_name(self._path.name + suffix)
                if path.exists():
                    path.replace(path.with_name(f"unreadable.db{suffix}"))
            self._retry_at = 0.0  # the next frame can try at once

    def _report(self, words: str) -> None:
        """Queue a message for the user. A run gets at most `NEWS_MAX`, because a disk may fill up again and again."""
        if self._news_left:
            self._news_left -= 1
            self.news.append(words)


def delete_recordings(runs: Sequence[RunSummary]) -> None:
    """Delete runs, which must be the oldest ones of `list_recordings`, in its order. Raises `CommandError`."""
    # A run of version 1 has its own files, and the key 0. The other runs are rows of one SQLite file.
    version_1_paths = [path for run in runs if not run.key for path in run.paths]
    for path in version_1_paths:
        try:
            path.unlink(missing_ok=True)
        except OSError as error:
            raise UnfitEnvironmentError(f"{path}: {error.strerror}") from None
    if runs and runs[-1].key:
        delete_runs(runs[-1].path, runs[-1].key)


def delete_runs(path: Path, last: int) -> None:
    """Delete the runs with ids up to and including `last`, and shrink the file. Raises `CommandError`."""
    try:
        with contextlib.closing(open_to_write(path)) as database:
            with database:
                database.execute("DELETE FROM frames WHERE run <= ?", [last])
                database.execute("DELETE FROM events WHERE run <= ?", [last])
                database.execute("DELETE FROM messages WHERE run <= ?", [last])
                database.execute("DELETE FROM commands WHERE run <= ?", [last])
                database.execute("DELETE FROM runs WHERE id <= ?", [last])
            # `executescript` runs the pragma to its end. `execute` would release only one page.
            database.executescript("PRAGMA incremental_vacuum")
    except READ_ERRORS as error:
        raise unreadable(path, error) from None


def _used_bytes(database: sqlite3.Connection) -> int:
    """Return the size of the file without its free pages."""
    [(pages,)] = database.execute("PRAGMA page_count").fetchall()
    [(free,)] = database.execute("PRAGMA freelist_count").fetchall()
    return int(pages - free) * PAGE_BYTES
