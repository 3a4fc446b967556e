"""The tables of a recording: one SQLite file for all runs of a cluster, `DATA/recording/recording.db`.

A run lasts from the start of a supervisor to its end. Any SQLite tool can read the file, also while it is being written:

    sqlite3 recording.db "SELECT unix_ms, text, effect FROM events WHERE kind = 'killed'"

Only `frames.data` needs Python: it is an encoded `ClusterFrame` without its events, as msgpack,
compressed with zlib. Most frames resemble the one before, so they are compressed with that one (`base`)
as the dictionary, which makes them less than half as large. The events that a frame showed are the
newest ones up to number `events_to`. `messages.data` is a list of the `MessageRecord`s that changed before a
frame, also as msgpack and zlib. They were sent from `first_ms` to `last_ms`.
"""

import os
import sqlite3
import zlib
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from cluster.common.exits import CommandError, UnfitEnvironmentError, UsageError

RECORDING_DIRECTORY: Final = "recording"
"""In the data directory of a cluster."""
RECORDING_FILE: Final = "recording.db"

VERSION: Final = 3
"""Version of the tables. Version 2 lacks `messages`, which a writer adds. Version 1 has no tables: see `cluster.emulator.recording.chunks`."""
PAGE_BYTES: Final = 1024
"""Each frame writes about four pages. SQLite's usual 4 KiB would write 2.5 times as many bytes."""
CHAIN_MAX: Final = 50
"""Frames that are compressed together: 5 s with an open dashboard. They are also deleted together."""
FRAME_BYTES_MAX: Final = 16 << 20
"""Maximum size of a decompressed frame: 40 times 15 nodes × 64 groups × 18 fields of about 20 bytes."""
BUSY_S: Final = 5.0
"""How long to wait for another writing process, which is `raftdeck runs prune`."""

_APPLICATION: Final = 0x52444543
"""`PRAGMA application_id` of every recording: "RDEC"."""
_LEVEL: Final = 3
"""Compression level of zlib. 1 is no faster here. 6 makes a frame 10 % smaller and takes 1.5 times as
long."""

READ_ERRORS: Final = (sqlite3.Error, UnicodeDecodeError)
"""What reading a damaged file raises. SQLite quotes its bytes in messages, which Python cannot always decode."""
_MESSAGES: Final = """
CREATE TABLE messages (
    id INTEGER PRIMARY KEY,
    run INTEGER NOT NULL,
    frame INTEGER NOT NULL,
    first_ms INTEGER NOT NULL,
    last_ms INTEGER NOT NULL,
    data BLOB NOT NULL
);
CREATE INDEX messages_by_frame ON messages (frame);
CREATE INDEX messages_by_time ON messages (run, last_ms, first_ms);
"""
_COMMANDS: Final = """
CREATE TABLE IF NOT EXISTS commands (
    run INTEGER NOT NULL,
    frame INTEGER NOT NULL,
    unix_ms INTEGER NOT NULL,
    line TEXT NOT NULL,
    nodes TEXT NOT NULL,
    fault INTEGER NOT NULL,
    seed INTEGER
);
"""
"""A file of version 3 may lack it, and earlier releases ignore it."""
_UPGRADE: Final = f"BEGIN IMMEDIATE; {_MESSAGES} PRAGMA user_version = {VERSION}; COMMIT;"
_CREATE: Final = f"""
PRAGMA page_size = {PAGE_BYTES};
PRAGMA auto_vacuum = INCREMENTAL;
PRAGMA journal_mode = WAL;
BEGIN IMMEDIATE;
CREATE TABLE runs (
    id INTEGER PRIMARY KEY,
    cluster_id TEXT NOT NULL,
    name TEXT NOT NULL,
    raft_groups INTEGER NOT NULL,
    supervisor_pid INTEGER NOT NULL,
    started_unix_ms INTEGER NOT NULL
);
CREATE TABLE frames (
    id INTEGER PRIMARY KEY,
    run INTEGER NOT NULL,
    unix_ms INTEGER NOT NULL,
    sequence INTEGER NOT NULL,
    events_to INTEGER NOT NULL,
    base INTEGER,
    data BLOB NOT NULL
);
CREATE INDEX frames_by_time ON frames (run, unix_ms, sequence);
CREATE TABLE events (
    run INTEGER NOT NULL,
    sequence INTEGER NOT NULL,
    unix_ms INTEGER NOT NULL,
    cause TEXT NOT NULL,
    kind TEXT NOT NULL,
    node INTEGER,
    text TEXT NOT NULL,
    effect TEXT NOT NULL,
    step TEXT NOT NULL,
    raft_group INTEGER,
    PRIMARY KEY (run, sequence)
) WITHOUT ROWID;
{_MESSAGES}
{_COMMANDS}
PRAGMA application_id = {_APPLICATION};
PRAGMA user_version = {VERSION};
COMMIT;
"""


@dataclass(frozen=True, slots=True)
class RunHeader:
    """The origin of a run: the columns of `runs` after its number."""

    cluster_id: str
    name: str
    groups: int
    supervisor_pid: int
    started_unix_ms: int


class RecordedCommand(NamedTuple):
    """A command that took effect: the columns of `commands` after `run` and `frame`."""

    unix_ms: int
    line: str = ""
    """With the selector that the user gave. Empty: the command ended `fault`, or without one, the run began."""
    nodes: str = ""
    """The names of the selected nodes: "n1,n3"."""
    fault: int = 0
    seed: int | None = None


def open_to_read(path: Path) -> sqlite3.Connection | None:
    """Open a recording read-only; None if nothing was written yet.

    Raises `UsageError` if the file is not a recording, and `UnfitEnvironmentError` if it is too new or unreadable.
    """
    database = _connect(path, "ro")
    try:
        if _is_empty(database):
            database.close()
            return None
        _check(database, path)
    except READ_ERRORS as error:
        database.close()
        raise unreadable(path, error) from None
    except CommandError:
        database.close()
        raise
    return database


def open_to_write(path: Path) -> sqlite3.Connection:
    """Open a recording for writing. Create the tables of a new file, and add those that an older version lacks.

    Raises `sqlite3.Error` if the disk fails, and `CommandError` if the file is not a recording or is too new.
    """
    database = _connect(path, "rwc")
    try:
        database.execute("PRAGMA fullfsync = ON")  # only macOS needs it: `wal.common.system.sync`
        if _is_empty(database):
            database.executescript(_CREATE)
        if _check(database, path) < VERSION:
            database.executescript(_UPGRADE)
        database.executescript(_COMMANDS)
        # With NORMAL, a power cut may lose the last seconds, but cannot corrupt the file.
        database.execute("PRAGMA synchronous = NORMAL")
        # Some builds of SQLite overwrite deleted rows by default, which costs extra writes.
        database.execute("PRAGMA secure_delete = OFF")
    except BaseException:
        database.close()
        raise
    return database


def open_temporary() -> sqlite3.Connection:
    """Return an empty recording that disappears when it is closed."""
    database = sqlite3.connect("", check_same_thread=False)
    database.executescript(_CREATE)
    return database


def _connect(path: Path, mode: str) -> sqlite3.Connection:
    """Open a SQLite file in the mode "ro" (read only) or "rwc" (read, write and create)."""
    uri = f"{path.absolute().as_uri()}?mode={mode}"
    wal_path = path.with_name(f"{path.name}-wal")
    if mode == "ro" and not wal_path.exists() and not os.access(path.parent, os.W_OK):
        # SQLite cannot create its lock file in a read-only directory, and needs none for an immutable file.
        # Without a write-ahead log, no recorder has the file open.
        uri += "&immutable=1"
    database = sqlite3.connect(uri, uri=True, timeout=BUSY_S, check_same_thread=False)
    database.text_factory = _text
    return database


def _text(stored: bytes) -> str:
    """Decode a text. One with a flipped bit is shown as far as it is readable."""
    return stored.decode("utf-8", "replace")


def _is_empty(database: sqlite3.Connection) -> bool:
    return not database.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchall()


def _check(database: sqlite3.Connection, path: Path) -> int:
    """Return the version of a recording. Raises `CommandError` for another file, or a version that is too new."""
    [(application,)] = database.execute("PRAGMA application_id").fetchall()
    [(version,)] = database.execute("PRAGMA user_version").fetchall()
    if application != _APPLICATION:
        raise UsageError(f"{path}: not a raftdeck recording")
    # Version 2 is the first that uses SQLite.
    if not 2 <= version <= VERSION:
        raise UnfitEnvironmentError(
            f"{path}: version {version} is newer than {VERSION}, the newest that this raftdeck reads;"
            " update raftdeck",
        )
    return int(version)


def unreadable(path: Path, error: Exception) -> CommandError:
    """Return an explanation for a file that SQLite cannot read."""
    if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_NOTADB:
        return UsageError(f"{path}: not a raftdeck recording")
    why = "the file is damaged" if isinstance(error, UnicodeDecodeError) else error
    return UnfitEnvironmentError(f"{path}: {why}")


def compress(packed: bytes, base: bytes) -> bytes:
    """Compress bytes for a `data` column. `base` is the dictionary for zlib: the previous frame's bytes, or empty."""
    compressor = zlib.compressobj(_LEVEL, zdict=base)
    return compressor.compress(packed) + compressor.flush()


def decompress(data: bytes, base: bytes) -> bytes:
    """Undo `compress` with the same `base`, up to `FRAME_BYTES_MAX` bytes. Raises `zlib.error` for damaged data."""
    return zlib.decompressobj(zdict=base).decompress(data, FRAME_BYTES_MAX)
