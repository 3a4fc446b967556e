"""The notes of all changes that have not reached the disk, in memory and in a file that outlives the tracer.

The side directory holds the file `journal`, the control block, and in `removed/` each file that has lost a name, until that
change is durable. Nothing here is synced: like a page cache, it has no meaning after the machine has restarted.
"""

import contextlib
import fcntl
import os
import time
from collections import deque
from pathlib import Path
from typing import Final

from cluster.external.tracer import channel, tree
from cluster.external.tracer.control_block import DoubtError
from cluster.external.tracer.entries import Needs
from cluster.external.tracer.records import (
    DATA_KINDS,
    NO_INODE,
    PAGE,
    RESIZE_KINDS,
    Ended,
    Inode,
    Note,
    Stored,
)

NOTES_BYTES_MAX: Final = 64 << 20
"""Memory for notes. Beyond any of these bounds the oldest changes reach the disk, as they may at any time."""
NOTE_BYTES: Final = 1024
"""What a note counts without its old data, so there are at most 65,536."""
UNSYNCED_BYTES_MAX: Final = 256 << 20
"""Written bytes that a cut can lose."""
NAMES_MAX: Final = 4096
"""Changes of names that a cut can lose."""
REMOVED_BYTES_MAX: Final = 256 << 20
"""Space for removed files."""
SLACK_BYTES: Final = 1 << 20
"""The file is rewritten when it is larger than twice the notes' memory, plus this."""
HOOK_SLACK_BYTES: Final = 8 << 10
"""The same while a hook may read the whole file at each operation."""
DYING_S: Final = 10.0
"""How long a killed program may need to finish its last call."""
FIRST_MODEL: Final = "first-model"
"""If the side directory has this file when a journal begins, the rules of `cluster.external.tracer.first_model` apply."""
_FORMAT: Final = b"raftdeck disk journal 1 "


def _header() -> bytes:
    return _FORMAT + Path("/proc/sys/kernel/random/boot_id").read_bytes()


def lock(side: Path) -> int:
    """Return a descriptor that excludes other writers of the journal. Raises `DoubtError` if one stays."""
    descriptor, deadline = os.open(side, os.O_RDONLY), time.monotonic() + DYING_S
    while time.monotonic() < deadline:
        with contextlib.suppress(BlockingIOError):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return descriptor
        time.sleep(0.01)
    os.close(descriptor)
    raise DoubtError(f"a watched program still runs with {side}; end it first")


class Notes:
    """The state that the records of a journal lead to. It performs no I/O."""

    def __init__(self) -> None:
        self.files: dict[Inode, deque[Note]] = {}
        """Changes of data, oldest first."""
        self.names: deque[Note] = deque()
        self.newest: Note | None = None
        self.has_first_model = False
        """See `FIRST_MODEL`."""
        self._resizes: deque[Note] = deque()
        """The truncations and allocations that are not yet on ext4."""
        self.memory_bytes = self.unsynced_bytes = self.removed_bytes = self.names_on_ext4 = 0

    def all(self) -> list[Note]:
        """Return every note, oldest first."""
        notes = [*self.names, *(note for file in self.files.values() for note in file)]
        return sorted(notes, key=lambda note: note.operation.number)

    def apply(self, record: object) -> list[Note]:
        """Apply a record, and return the notes that it discards."""
        if isinstance(record, Note):
            self.newest = record
            if record.operation.kind in DATA_KINDS:
                self.files.setdefault(record.operation.inode, deque()).append(record)
            else:
                self.names.append(record)
            if record.operation.kind in RESIZE_KINDS and not record.is_on_ext4:
                self._resizes.append(record)
            self._count(record, 1)
            return []
        if isinstance(record, Ended):
            return self._end(record)
        if isinstance(record, Stored):
            return self._store(record)
        raise ValueError(f"{record!r} is not a record")

    def _count(self, note: Note, sign: int) -> None:
        self.memory_bytes += sign * (NOTE_BYTES + len(note.old))
        self.removed_bytes += sign * note.removed_bytes
        if note.operation.kind == "write":
            self.unsynced_bytes += sign * note.operation.size
        elif note.is_on_ext4 and note.operation.kind not in DATA_KINDS:
            self.names_on_ext4 += sign

    def _end(self, ended: Ended) -> list[Note]:
        note = self.newest
        if note is None:
            return []
        operation, self.newest, note.thread = note.operation, None, 0
        self._count(note, -1)
        if ended.has_failed:
            notes = self.files[operation.inode] if operation.kind in DATA_KINDS else self.names
            notes.pop()
            if self._resizes and self._resizes[-1] is note:
                self._resizes.pop()
            if not notes and operation.kind in DATA_KINDS:
                del self.files[operation.inode]
            return [note]
        if operation.kind == "write":
            operation.growth = max(0, operation.growth - (operation.size - ended.size))
            operation.size = ended.size
        if ended.inode != NO_INODE:
            operation.inode = ended.inode
        self._count(note, 1)
        return [] if note.has_undo else self._store(Stored(names=operation.number))

    def _store(self, stored: Stored) -> list[Note]:
        done: list[Note] = []
        for inode in stored.files:
            notes, spared = self.files.get(inode, deque()), list[Note]()
            while notes and (number := notes[0].operation.number) <= stored.data:
                (spared if number in stored.spared else done).append(notes.popleft())
            notes.extendleft(reversed(spared))
            if not notes:
                self.files.pop(inode, None)
        resized = max((note.operation.number for note in done if note.operation.growth), default=0)
        if resized and self.has_first_model:
            resized = stored.data
        self._store_on_ext4(max(stored.names, stored.on_ext4, resized))
        while self.names and self.names[0].operation.number <= stored.names:
            done.append(self.names.popleft())
        if stored.directory != NO_INODE:
            done += self._store_directory(stored.directory, stored.data)
        for note in done:
            self._count(note, -1)
            if note is self.newest:
                self.newest = None
        return done

    def _store_directory(self, directory: Inode, number: int) -> list[Note]:
        done, rest, needs = list[Note](), deque[Note](), Needs(directory)
        for note in reversed(self.names):
            if note.operation.number <= number and needs.includes(note):
                needs.add(note)
                done.append(note)
            else:
                rest.appendleft(note)
        self.names = rest
        return done[::-1]

    def _store_on_ext4(self, number: int) -> None:
        """Commit ext4's own journal, which holds names and lengths in one order, up to an operation."""
        while self._resizes and self._resizes[0].operation.number <= number:
            self._resizes.popleft().is_on_ext4 = True
        while self.names_on_ext4 < len(self.names):
            name = self.names[self.names_on_ext4]
            if name.operation.number > number:
                return
            name.is_on_ext4 = True
            self.names_on_ext4 += 1
            for note in self.flushed_by(name):
                note.is_on_ext4 = True

    def flushed_by(self, name: Note) -> list[Note]:
        """Return the changes whose length ext4 stores before a change of a name (its option `auto_da_alloc`).

        It starts to write a file that replaces another, if blocks are still to be allocated. It does not wait.
        """
        change = name.operation
        if change.kind not in ("rename", "exchange") or name.removed == NO_INODE:
            return []
        notes = [x for x in self.files.get(change.inode, ()) if x.operation.number < change.number]
        if self.has_first_model:
            return notes
        if change.kind == "exchange" or any(x.operation.kind == "allocate" for x in notes):
            return []
        return notes if any(map(_begins_a_page, notes)) else []


def _begins_a_page(note: Note) -> bool:
    change = note.operation
    return change.kind == "write" and change.growth > -note.length % PAGE


def read_notes(root: Path, side: Path) -> Notes:
    """Read the journal. No change may be running, except the last call of a killed program. Raises `DoubtError`."""
    notes, path, header = Notes(), side / "journal", _header()
    notes.has_first_model = (side / FIRST_MODEL).exists()
    try:
        content = bytearray(path.read_bytes())
    except FileNotFoundError:
        return notes
    if not content.startswith(_FORMAT):
        raise DoubtError(f"{path} is damaged, or another version of raftdeck has written it")
    if not content.startswith(header):  # the machine has restarted
        return notes
    del content[: len(header)]
    try:
        for record in channel.take_records(content):  # the call of an unfinished record never ran
            notes.apply(record)
    except Exception as error:  # a damaged pickle can raise anything
        raise DoubtError(f"{path} is damaged ({error})") from None
    if (note := notes.newest) is not None and note.thread:
        _await_end(note.thread)
        notes.apply(guess_end(root, note))
    return notes


def _await_end(thread: int) -> None:
    deadline = time.monotonic() + DYING_S
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        while time.monotonic() < deadline:  # after that, the id belongs to another thread
            if Path(f"/proc/{thread}/stat").read_bytes().rpartition(b") ")[2][:1] in b"ZX":
                return
            time.sleep(0.002)


def guess_end(root: Path, note: Note) -> Ended:
    """Tell from the directory how a call ended that the tracer did not see to its end."""
    operation = note.operation
    if operation.kind in DATA_KINDS:
        return Ended(size=operation.size)  # undoing a change that did not happen does no harm
    found = tree.inode_at(root / operation.path)
    return Ended(has_failed=found == note.removed, inode=found)


class Journal:
    """The writer of a journal. The caller holds the `lock`."""

    def __init__(self, side: Path, notes: Notes) -> None:
        self.notes = notes
        notes.has_first_model = (side / FIRST_MODEL).exists()
        self.slack_bytes = SLACK_BYTES
        self._side = side
        self._descriptor = self._size = -1
        self._rewrite()
        wanted = {str(note.operation.number) for note in self.notes.names}
        (side / "removed").mkdir(exist_ok=True)
        for path in (side / "removed").iterdir():
            if path.name not in wanted:
                path.unlink()

    def close(self) -> None:
        """Close the file, which stays as it is."""
        os.close(self._descriptor)

    def removed_path(self, note: Note) -> Path:
        """Return where the file is kept that a change of a name removes."""
        return self._side / "removed" / str(note.operation.number)

    def append(self, record: Note | Ended | Stored) -> list[Note]:
        """Write and apply a record, and return the notes that it discards. Raises OSError."""
        self._write(channel.encode(record))
        discarded = self.notes.apply(record)
        for note in discarded:
            if note.comeback == "saved":
                self._release(note)
        if self._size > 2 * self.notes.memory_bytes + self.slack_bytes:
            self._rewrite()
        return discarded

    def _release(self, note: Note) -> None:
        path = self.removed_path(note)
        with contextlib.suppress(FileNotFoundError):  # somebody has removed it
            if path.lstat().st_nlink == 1:
                self.store_file(note.removed)
            path.unlink()

    def store_file(self, inode: Inode) -> int:
        """Let all data of a file reach the disk. Return the number of its changes."""
        if notes := self.notes.files.get(inode):
            return len(self.append(Stored((inode,), notes[-1].operation.number)))
        return 0

    def keep_bounds(self) -> int:
        """Let the oldest changes reach the disk until the bounds hold. Return their number."""
        notes, count = self.notes, 0
        while len(notes.names) > NAMES_MAX or notes.removed_bytes > REMOVED_BYTES_MAX:
            count += len(self.append(Stored(names=notes.names[0].operation.number)))
        while notes.files and (
            notes.memory_bytes > NOTES_BYTES_MAX or notes.unsynced_bytes > UNSYNCED_BYTES_MAX
        ):
            inode, file = next(iter(notes.files.items()))  # it has been unsynced for longest
            count += len(self.append(Stored((inode,), file[len(file) // 8].operation.number)))
        return count

    def _write(self, content: bytes) -> None:
        self._size += len(content)
        while content:
            content = content[os.write(self._descriptor, content) :]

    def _rewrite(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
        new = self._side / "journal.new"
        self._descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        self._size = 0
        self._write(_header())
        for note in self.notes.all():
            self._write(channel.encode(note))
        new.replace(self._side / "journal")
