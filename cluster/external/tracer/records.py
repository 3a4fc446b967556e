"""The values that the tracer writes into its journal, and exchanges with its owner."""

import os
from typing import Final, Literal, override

import msgspec

SECTOR: Final = 512
"""A disk writes so many bytes atomically."""
PAGE: Final = 4096
"""The kernel writes files back in pieces of this size, which is also that of ext4's blocks."""

Inode = tuple[int, int]
"""A device, and the number of an inode on it."""
NO_INODE: Final[Inode] = (0, 0)

Kind = Literal[
    "write",
    "truncate",
    "allocate",
    "create",
    "mkdir",
    "link",
    "symlink",
    "rename",
    "exchange",
    "unlink",
    "rmdir",
    "sync",
    "dir-sync",
    "sync-all",
]
RESIZE_KINDS: Final = frozenset({"truncate", "allocate"})
DATA_KINDS: Final = RESIZE_KINDS | {"write"}
SYNC_KINDS: Final = frozenset({"sync", "dir-sync", "sync-all"})


def inode_of(status: os.stat_result) -> Inode:
    """Return what identifies a file under all its names."""
    return status.st_dev, status.st_ino


class Operation(msgspec.Struct):
    """One system call that changes or syncs something in the watched directory."""

    kind: Kind
    path: str
    """Relative to the directory, which is "."; absolute for a name outside of it. For a rename, the new name."""
    inode: Inode = NO_INODE
    """The file or directory. For a creation, it is known only afterwards."""
    offset: int = 0
    """write, and an `msync` that covers only a range: where it begins."""
    size: int = 0
    """write, and such an `msync`: its bytes. truncate, allocate: the new length."""
    growth: int = 0
    """By how many bytes the files grow; below zero if space is freed."""
    source: str = ""
    """rename, exchange: the other name."""
    is_synchronous: bool = False
    """It is a write that syncs, as with `O_DSYNC`. A hook sees it twice: as a write, and then as a sync."""
    number: int = 0
    """Rises in the order in which operations run. With threads, it differs from run to run."""
    is_mapped: bool = False
    """write: it stands for stores into a mapping, which a comparison has found; no hook sees it. sync: an `msync`."""
    is_data_only: bool = False
    """It syncs as `fdatasync` does: the data and the length, and no other metadata."""

    @property
    def is_store(self) -> bool:
        """Whether it stands for stores into a mapping."""
        return self.is_mapped and self.kind == "write"

    @override
    def __str__(self) -> str:
        """Return a few words, such as "rename f.new to f"."""
        match self.kind:
            case "write":
                size = "1 byte" if self.size == 1 else f"{self.size:,} bytes"
                if self.is_mapped:
                    return f"store {size} into the mapped {self.path} at {self.offset:,}"
                return f"write {size} to {self.path} at {self.offset:,}"
            case "sync" if self.is_mapped and self.size:
                return f"msync {self.size:,} bytes of {self.path} at {self.offset:,}"
            case "truncate" | "allocate":
                return f"{self.kind} {self.path} to {self.size:,} bytes"
            case "rename":
                return f"rename {self.source} to {self.path}"
            case "exchange":
                return f"exchange {self.source} and {self.path}"
            case "sync-all":
                return "sync everything"
            case "dir-sync":
                return f"sync the directory {self.path}"
        return f"{self.kind} {self.path}"


class Metadata(msgspec.Struct):
    """What a file has besides its content. A cut loses no change of it."""

    mode: int
    """Its type and permissions."""
    owner: tuple[int, int]
    """The user and the group."""
    times_ns: tuple[int, int]
    """Of the last access, and of the last change."""
    attributes: dict[str, bytes]
    """The extended attributes, with ACLs."""


class Note(msgspec.Struct):
    """How to undo an operation. It is written before the operation runs."""

    operation: Operation
    thread: int
    """The thread that makes the call; 0 once the call has ended."""
    length: int = 0
    """Data: the file's length before."""
    old: bytes = b""
    """Data: what the changed sectors held, from `start` on, without the zeros at the end."""
    generation: int = 0
    """Data: tells the file from a later one with the same inode number, where the file system can."""
    directories: tuple[Inode, ...] = ()
    """Name: the directories that change."""
    removed: Inode = NO_INODE
    """Name: what had the name before."""
    comeback: Literal["", "saved", "link", "new"] = ""
    """Name: how `removed` comes back. saved: it is kept in the side directory, under the operation's number.
    link: it has another name. new: it is empty. The last two keep its count of links true, which locks rely on."""
    removed_bytes: int = 0
    """Name: its size on the disk."""
    removed_metadata: Metadata | None = None
    """Name: for the comeback "new"."""
    is_on_ext4: bool = False
    """Whether it has reached the disk in the ext4-like model. Of a write, only the new length has."""
    has_undo: bool = True
    """Name: if not, the change is stored when it succeeds, and all earlier ones with it."""

    @property
    def start(self) -> int:
        """Data: the first byte of the first sector that changes."""
        operation = self.operation
        first = operation.offset if operation.kind == "write" else min(operation.size, self.length)
        return first - first % SECTOR


class Ended(msgspec.Struct):
    """The call of the newest note has ended."""

    has_failed: bool = False
    size: int = 0
    """write: the bytes that were written."""
    inode: Inode = NO_INODE
    """What the call has created."""


class Stored(msgspec.Struct):
    """Changes have reached the disk. Each number is that of the newest such operation; 0: none."""

    files: tuple[Inode, ...] = ()
    data: int = 0
    """For the data of `files`."""
    names: int = 0
    on_ext4: int = 0
    """For names and truncations, in the ext4-like model only."""
    spared: frozenset[int] = frozenset()
    """The overwrites that `data` leaves out, because they are outside the range of an `msync`."""
    directory: Inode = NO_INODE
    """The changes of its names up to `data` are stored too, with the earlier changes that they need."""


class Seize(msgspec.Struct):
    """The owner asks the tracer to trace a process. It comes back with the `error`, or 0."""

    pid: int
    error: int = 0


class Forget(msgspec.Struct):
    """The owner asks the tracer to discard all notes. It comes back when that is done."""


Topic = Literal["faults", "hook", "time", "faults after", "space"]


class Question(msgspec.Struct):
    """The tracer holds a thread, and asks its owner about the operation."""

    ticket: int
    operation: Operation
    asks: Topic
    handle: str = ""
    """A path to the file of a write, a change of length or an `fsync`, while the thread is held."""
    allocation: tuple[int, ...] = ()
    """The mode, offset and size of an `fallocate`."""
    asked_ns: int = 0
    """time: when the call reached the disk (monotonic)."""
    writes: tuple[tuple[Inode, int, int], ...] = ()
    """time: the file, offset and size of writes of which the owner has not heard yet."""


class Answer(msgspec.Struct):
    """The thread may go on."""

    ticket: int
    error: int = 0
    """The call returns this error."""
    room: int = 0
    """A write stores only so many bytes; 0: all."""
    lies: bool = False
    """A sync stores nothing."""
    asks_after: bool = False
    """The owner wants another question when the call has succeeded."""
    free_bytes: int | None = None
    """space: a `statfs` shows no more than this, and than `free_inodes`. None: no limit."""
    free_inodes: int | None = None
