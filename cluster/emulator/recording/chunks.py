"""Reads recordings of version 1: the files `DATA/recording/NNNNNNNN.rec`. Nothing writes them any more.

    file      8 "RDREC001" · u32 length · u32 CRC-32 · header, a msgpack map · records
    record    u32 length · u32 CRC-32 of the rest · u8 kind · u64 unix_ms · u64 sequence · zlib of msgpack

A run has one or more files ("chunks"), with the same `run` in their headers. A FULL record is an encoded frame with
`events_to` in place of its events. A DELTA record has the changes against the last FULL of its file (see
`_changed`). An EVENTS record is a list of events.

`convert` loads a run into a temporary database with the tables of version 2. So the files stay as they are,
and may be read-only. The frames are decoded only when they are asked for (`frame_document`).
"""

import sqlite3
import struct
import zlib
from collections.abc import Iterator
from dataclasses import astuple, dataclass
from pathlib import Path
from typing import Any, Final

import msgpack
import msgspec

from cluster.common.exits import CommandError, Exit
from cluster.emulator.recording.schema import (
    RECORDING_DIRECTORY,
    RunHeader,
    decompress,
    open_temporary,
)
from cluster.emulator.status.events import Event

MALFORMED: Final = (ArithmeticError, AttributeError, LookupError, TypeError, ValueError, zlib.error)
"""What a record raises that has a valid checksum, but not the expected content."""
_MAGIC: Final = b"RDREC001"
_SCHEMA: Final = "raftdeck.recording/1"
_HEAD: Final = struct.Struct("<8sII")
_HEADER_BYTES_MAX: Final = 4 << 10
_RECORD: Final = struct.Struct("<IIBQQ")
_CHECKED_FROM: Final = 8
_FULL: Final = 1
_EVENTS: Final = 3


@dataclass(frozen=True, slots=True)
class ChunkRun:
    """One run, and its files, oldest first."""

    header: RunHeader
    paths: list[Path]


def is_chunk(path: Path) -> bool:
    """Tell whether a file begins like a recording of version 1."""
    try:
        with path.open("rb") as file:
            return file.read(len(_MAGIC)) == _MAGIC
    except OSError:
        return False  # SQLite's attempt reports it


def chunk_runs(place: Path) -> tuple[list[ChunkRun], list[str]]:
    """Return the version 1 runs in a data directory, recording directory or file, and a message per unreadable file."""
    if place.is_file():
        paths = [place] if is_chunk(place) else []
    else:
        pattern = "[0-9]" * 8 + ".rec"
        paths = sorted((place / RECORDING_DIRECTORY).glob(pattern)) or sorted(place.glob(pattern))
    runs: dict[str, ChunkRun] = {}
    damage = []
    for path in paths:
        try:
            with path.open("rb") as file:
                name, header = _header(file.read(_HEADER_BYTES_MAX))
        except OSError as error:
            damage.append(f"{path}: {error.strerror}")
        except (struct.error, msgspec.ValidationError, *MALFORMED):
            damage.append(f"{path}: its header is truncated or damaged; the file is not read")
        else:
            runs.setdefault(name, ChunkRun(header, [])).paths.append(path)
    return list(runs.values()), damage


def _header(start: bytes) -> tuple[str, RunHeader]:
    """Return the run's name and header from the first bytes of a file. Raises if they are damaged."""
    magic, length, crc = _HEAD.unpack_from(start)
    body = start[_HEAD.size : _HEAD.size + length]
    if magic != _MAGIC or zlib.crc32(body) != crc:
        raise ValueError("bad checksum")
    document = msgpack.unpackb(body)
    if document["schema"] != _SCHEMA:
        raise ValueError("unknown schema")
    return str(document["run"]), msgspec.convert(document, RunHeader)


def convert(run: ChunkRun) -> tuple[sqlite3.Connection, list[str]]:
    """Load a run into a temporary database. Return it, and a message per damaged file. Raises `CommandError`."""
    database = open_temporary()
    damage = []
    try:
        with database:
            # The only run in this database has the id 1.
            database.execute("INSERT INTO runs VALUES (1, ?, ?, ?, ?, ?)", astuple(run.header))
            for path in run.paths:
                content = path.read_bytes()
                if (end := _insert(database, content)) < len(content):
                    damage.append(
                        f"{path}: the record at byte {end:,} is truncated or damaged;"
                        f" {len(content) - end:,} bytes are not read"
                    )
    except (OSError, sqlite3.Error) as error:
        database.close()
        raise CommandError(Exit.UNFIT, f"{run.paths[0]}: cannot be converted: {error}") from None
    return database, damage


def _insert(database: sqlite3.Connection, content: bytes) -> int:
    """Add the records of one file to the database, as run 1. Return the offset at which the readable records end."""
    _magic, header_length, _crc = _HEAD.unpack_from(content)
    end: int = _HEAD.size + header_length
    [(last_ms,)] = database.execute("SELECT ifnull(max(unix_ms), 0) FROM frames").fetchall()
    last_full_id = None
    try:
        for kind, unix_ms, sequence, body in _records(content, end):
            if kind == _EVENTS:
                events = msgspec.convert(_unpacked(body), list[Event])
                database.executemany(
                    "INSERT OR IGNORE INTO events VALUES (1, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
                    map(astuple, events),
                )
            else:
                last_ms = max(last_ms, unix_ms)  # the clock may have been set back
                # The columns are id, run, unix_ms, sequence, events_to (0: it is in the body), base and data.
                added = database.execute(
                    "INSERT INTO frames VALUES (NULL, 1, ?, ?, 0, ?, ?)",
                    (last_ms, sequence, None if kind == _FULL else last_full_id, body),
                )
                last_full_id = added.lastrowid if kind == _FULL else last_full_id
            end += _RECORD.size + len(body)
    except (msgspec.ValidationError, *MALFORMED):
        return end
    return end


def _records(content: bytes, offset: int) -> Iterator[tuple[int, int, int, bytes]]:
    """Yield the kind, time, sequence and body of each record from an offset, until one is truncated or damaged."""
    while offset + _RECORD.size <= len(content):
        length, crc, kind, unix_ms, sequence = _RECORD.unpack_from(content, offset)
        end = offset + _RECORD.size + length
        if end > len(content) or zlib.crc32(content[offset + _CHECKED_FROM : end]) != crc:
            return
        yield kind, unix_ms, sequence, content[offset + _RECORD.size : end]
        offset = end


def frame_document(body: bytes, full: bytes | None) -> tuple[int, dict[str, Any]]:
    """Decode the body of a frame's record. Return the number of the frame's last event, and the frame as a dict.

    For a DELTA record, `full` is the body of the FULL record that it changes; otherwise it is None.
    """
    document = _unpacked(body) if full is None else _changed(_unpacked(full), _unpacked(body))
    for node in document["nodes"]:
        if node["snapshot"]:
            for group in node["snapshot"]["groups"]:
                # Version 1 has another name for this field.
                group["quiescent"] = group.pop("resting", False)
    return document.pop("events_to"), document


def _unpacked(body: bytes) -> Any:
    return msgpack.unpackb(decompress(body, b""), strict_map_key=False)


def _changed(old: Any, change: Any) -> Any:
    """Apply the change of a DELTA record to a value, in place, and return the new value.

    A change is a scalar (the new value), a map from the position of a key to its change, `[0, new
    value]`, or `[1, {index: change}]` for a list.
    """
    if isinstance(change, dict):
        keys = list(old)
        changes_by_key = {keys[position]: inner_change for position, inner_change in change.items()}
    elif not isinstance(change, list):  # a scalar
        return change
    elif change[0] == 0:  # [0, new value]
        return change[1]
    else:  # [1, {index: change}]
        changes_by_key = change[1]
    for key, item_change in changes_by_key.items():
        old[key] = _changed(old[key], item_change)
    return old
