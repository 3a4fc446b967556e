"""The small operations that a committer asks of a disk. A driver performs them one by one.

A crash may happen between any two. A failed operation may be repeated, except those in `BARRIERS`.
"""

from typing import Final

import msgspec

from wal.frame import Buffer


class Create(msgspec.Struct, frozen=True):
    """Create a new, empty file. If it exists, it is emptied."""

    name: str


class Rename(msgspec.Struct, frozen=True):
    """Rename a file: a spare becomes a segment, or a segment a spare."""

    source: str
    target: str


class Unlink(msgspec.Struct, frozen=True):
    """Remove a file."""

    name: str


class SyncDir(msgspec.Struct, frozen=True):
    """Make the directory's names durable."""


class ZeroFill(msgspec.Struct, frozen=True):
    """Write zeros ahead of the head."""

    name: str
    offset: int
    length: int


class Truncate(msgspec.Struct, frozen=True):
    """Cut a file at `length`."""

    name: str
    length: int


class Allocate(msgspec.Struct, frozen=True):
    """Reserve blocks up to `length` without writing them."""

    name: str
    length: int


class Write(msgspec.Struct, frozen=True):
    """Write frames at the head. There is one per job."""

    name: str
    offset: int
    buffers: tuple[Buffer, ...]
    size: int


class Sync(msgspec.Struct, frozen=True):
    """Make the segment's content durable. After that the job's records are durable."""

    name: str


class DropCache(msgspec.Struct, frozen=True):
    """Drop durable bytes from the page cache. It is advice: it may be ignored."""

    name: str
    offset: int
    length: int


class StartWriteback(msgspec.Struct, frozen=True):
    """Start to write dirty bytes to the disk, without waiting. This makes nothing durable."""

    name: str
    offset: int
    length: int


Operation = (
    Create
    | Rename
    | Unlink
    | SyncDir
    | ZeroFill
    | Truncate
    | Allocate
    | Write
    | Sync
    | DropCache
    | StartWriteback
)

BARRIERS: Final = (Sync, SyncDir)
"""Operations that make others durable. After a failure they are not repeated, because the next one would
succeed although data was lost."""
