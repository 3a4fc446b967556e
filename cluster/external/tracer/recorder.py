"""Keeps the journal: notes a change before it runs, and discards notes when a sync has ended.

A note holds whole sectors, and changes run one at a time. So undoing a note restores a version of each sector that
really existed, and that includes all which was synced before, also stores through a mapping.
"""

import contextlib
import os
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import Literal

from cluster.external.tracer import tree
from cluster.external.tracer.control_block import ControlBlock, Word
from cluster.external.tracer.journal import NOTES_BYTES_MAX, Journal, guess_end
from cluster.external.tracer.mappings import Mappings
from cluster.external.tracer.operations import Call
from cluster.external.tracer.records import (
    DATA_KINDS,
    NO_INODE,
    SECTOR,
    SYNC_KINDS,
    Ended,
    Inode,
    Note,
    Operation,
    inode_of,
)
from cluster.external.tracer.syncs import stored_by
from cluster.external.tracer.untested import Untested


class Recorder:
    """The tracer's bookkeeping. Every method raises OSError if the journal cannot be written."""

    def __init__(
        self, root: Path, journal: Journal, control_block: ControlBlock, mappings: Mappings
    ) -> None:
        self._root, self._journal, self._notes = root, journal, journal.notes
        self._control_block, self._words, self._mappings = (
            control_block,
            control_block.words,
            mappings,
        )
        self._opaque: dict[int, Inode] = {}
        """The files of the opaque calls that run now, by thread. They get no notes."""
        self._publish()

    def note_stores(self, number: int, coming: Operation | None = None) -> int:
        """Note the stores into mappings, while no change runs. They get the numbers after `number`; return the last."""
        if not self._mappings.files:
            return number
        borders = {coming.offset, coming.offset + coming.size} if coming else set()
        for note in self._mappings.stores(set(self._opaque.values()), borders):
            number = note.operation.number = number + 1
            self._append_data(note)
            self._journal.append(Ended(size=note.operation.size))
            self._keep_bounds(note.operation)
        self._publish()
        return number

    def before(self, thread: int, call: Call) -> None:
        """Note how to undo a call that is about to run."""
        operation = call.operation
        if operation.kind in SYNC_KINDS:
            return
        if call.is_opaque:
            self._opaque[thread] = operation.inode
            self._write_back(operation, Untested.OPAQUE)
        elif operation.kind not in DATA_KINDS:
            self._note_name(thread, operation)
        elif operation.inode not in self._opaque.values():
            self._note_data(thread, call)

    def after(self, thread: int, call: Call, result: int) -> None:
        """Complete the note of a call that has ended."""
        operation, note = call.operation, self._notes.newest
        self._opaque.pop(thread, None)
        if operation.kind in DATA_KINDS:
            self._mappings.changed(operation)
        if call.is_counted and result > 0:
            self._words[Word.WRITES] += 1
            self._words[Word.WRITTEN_BYTES] += result
        created = NO_INODE
        if result >= 0 and operation.kind in ("create", "mkdir", "link", "symlink"):
            if call.is_opaque:
                with contextlib.suppress(FileNotFoundError):  # another thread has closed it
                    created = inode_of(Path(f"/proc/{thread}/fd/{result}").stat())
            else:
                created = tree.inode_at(self._root / operation.path)
        if note is not None and note.thread == thread:
            size = result if call.is_counted else operation.size
            has_failed = result < 0 or (call.is_counted and not result)
            self._end(note, Ended(has_failed, size, created))
        if operation.kind == "create":  # a file that had this inode before is gone
            self._journal.store_file(created)
        self._keep_bounds(operation)
        self._publish()

    def _keep_bounds(self, operation: Operation) -> None:
        if self._notes.newest is None and (count := self._journal.keep_bounds()):
            self._count_untested(count, Untested.TOO_MUCH, operation.path)

    def abandon(self, thread: int, call: Call) -> None:
        """Complete the note of a call whose thread has died, if there is one."""
        self._opaque.pop(thread, None)
        if call.operation.kind in DATA_KINDS:
            self._mappings.changed(call.operation)
        if (note := self._notes.newest) is not None and note.thread == thread:
            self._end(note, guess_end(self._root, note))
        self._publish()

    def synced(self, call: Call) -> int:
        """Discard what a sync covers: the changes before its start. Return the written bytes among them."""
        operation, before = call.operation, self._notes.unsynced_bytes
        if stored := stored_by(self._notes, operation, call.files or (operation.inode,)):
            stored.spared = _spared(operation, self._notes.files.get(operation.inode, ()))
            self._journal.append(stored)
        self._publish()
        return before - self._notes.unsynced_bytes

    def _publish(self) -> None:
        notes = self._notes
        self._words[Word.UNSYNCED_BYTES] = notes.unsynced_bytes
        self._words[Word.UNSYNCED_NAMES] = len(notes.names) - notes.names_on_ext4

    def _end(self, note: Note, ended: Ended) -> None:
        discarded, change = self._journal.append(ended), note.operation
        if note.has_undo or ended.has_failed:
            return
        if change.source.startswith("/"):
            self._count_untested(len(discarded), Untested.MOVED_IN, change.path)
        elif change.source and change.path.startswith("/"):
            self._count_untested(len(discarded), Untested.MOVED_OUT, change.source)
        else:
            self._count_untested(len(discarded), Untested.NOT_KEPT, change.path)

    def _count_untested(self, count: int, why: Untested, path: str) -> None:
        self._words[Word.WRITTEN_BACK] += count
        self._control_block.note_untested(why, path)

    def _write_back(self, operation: Operation, why: Untested) -> None:
        """Let a file's data reach the disk, with the change that is about to run."""
        if operation.inode != NO_INODE:
            self._count_untested(1 + self._journal.store_file(operation.inode), why, operation.path)

    def _note_data(self, thread: int, call: Call) -> None:
        operation = call.operation
        if operation.kind != "write" and not operation.growth:
            return
        note = Note(operation, thread, call.length)
        end = operation.offset + operation.size if operation.kind == "write" else call.length
        size = min(end + -end % SECTOR, call.length) - note.start
        if size > NOTES_BYTES_MAX:
            self._write_back(operation, Untested.TOO_LARGE)
            return
        try:
            descriptor = os.open(call.handle, os.O_RDONLY | os.O_NONBLOCK)
        except PermissionError, BlockingIOError, FileNotFoundError:  # its mode, a lease, a close
            self._write_back(operation, Untested.UNREADABLE)
            return
        try:
            if inode_of(os.fstat(descriptor)) != operation.inode:
                return  # another thread has closed the descriptor
            note.generation = tree.generation(descriptor)
            note.old = tree.read_trimmed(descriptor, note.start, note.start + size)
        finally:
            os.close(descriptor)
        self._append_data(note)

    def _append_data(self, note: Note) -> None:
        older = self._notes.files.get(note.operation.inode)
        if older and older[0].generation != note.generation:
            self._journal.store_file(note.operation.inode)
        self._journal.append(note)

    def _note_name(self, thread: int, operation: Operation) -> None:
        names = [name for name in (operation.path, operation.source) if name]
        directories = tuple(tree.inode_at((self._root / name).parent) for name in names)
        note, path = Note(operation, thread, directories=directories), self._root / operation.path
        if any(name.startswith("/") for name in names):  # its undo would reach outside
            note.has_undo, note.removed = False, tree.inode_at(path)
        elif (status := tree.status_at(path)) is not None:
            note.removed = inode_of(status)
            note.comeback = "" if operation.kind == "exchange" else self._comeback(status)
            try:
                if note.comeback == "new":
                    note.removed_metadata = tree.metadata_of(path, status)
                elif note.comeback == "saved":
                    note.removed_bytes = status.st_blocks * 512
                    os.link(path, self._journal.removed_path(note), follow_symlinks=False)
            except OSError:  # another file system, or another user's file
                note.has_undo = False
        self._journal.append(note)

    def _comeback(self, status: os.stat_result) -> Literal["saved", "link", "new"]:
        if stat.S_ISDIR(status.st_mode):
            return "new"
        if status.st_nlink > 1:
            return "link"
        is_empty = stat.S_ISREG(status.st_mode) and not status.st_size
        return "new" if is_empty and inode_of(status) not in self._notes.files else "saved"


def _spared(sync: Operation, notes: Sequence[Note]) -> frozenset[int]:
    """Return the overwrites outside the range of an `msync`. A new length is stored, with all that came before it."""
    spared = set[int]()
    if sync.is_mapped and sync.size:
        for note in reversed(notes):
            change = note.operation
            if change.number > sync.number:
                continue
            if change.kind != "write" or change.growth:
                break
            if (
                change.offset + change.size <= sync.offset
                or change.offset >= sync.offset + sync.size
            ):
                spared.add(change.number)
    return frozenset(spared)
