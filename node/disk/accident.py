"""One fault that begins at one chosen operation of a watched program.

    accident = Accident(disk, Target("full", "write", 3))       # the disk is full from the fourth write on
    disk.let_decide(accident.decide)
    ...                                                         # start the program, and wait for its end
    accident.end()
    accident.steps                                              # each operation, and what the fault did to it

A full disk counts blocks (`space`). If it fills up at a write, half of that write's new blocks are still free. If it
fills up at a new name, it has no free inode either. What the program frees afterwards, it can use again.
"""

from __future__ import annotations

import errno
import stat
from collections import Counter
from pathlib import Path
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from node.disk import journal, tree
from node.disk.disk import Disk
from node.disk.dropped import Dropped
from node.disk.faults import AS_FAULT, apply_faults
from node.disk.records import DATA_KINDS, Answer, Inode, Kind, Operation, Question, inode_of
from node.disk.space import BLOCK, Demand, demand_of, rounded
from wal.faults.faults import DiskFault, FaultBoard

_FOREVER_MS: Final = 1 << 40


class Target(NamedTuple):
    """A fault, and where it begins. With threads the numbers of operations move, so it counts within one kind."""

    fault: Literal["full", "error", "drop"]
    """drop: an error of a sync that also drops the unsynced data."""
    kind: Kind
    earlier: int
    """How many operations of this kind come first."""


class Step(NamedTuple):
    """An operation, numbered from 1 in each run, and its fate."""

    operation: Operation
    error: int = 0
    room: int = 0
    """A short write has stored only so many bytes."""

    @property
    def is_struck(self) -> bool:
        """Whether the program could notice the fault here."""
        return bool(self.error or self.room)


def can_fail(operation: Operation) -> bool:
    """Tell whether an error can be injected: `sync` returns none, and a synchronous write fails as a write."""
    return operation.kind != "sync-all" and not (
        operation.kind == "sync" and operation.is_synchronous
    )


class Accident:
    """The faults of one run. Without a target, it only lists the steps."""

    def __init__(self, disk: Disk, target: Target | None = None) -> None:
        self._root, self._side, self._target = disk.root, disk.side, target
        self._board = FaultBoard()
        self._counts = Counter[Kind]()
        self.steps: list[Step] = []
        self.began: int | None = None
        """The index of the step at which the fault began."""
        self.has_dropped = False
        """Whether data was lost that the program had not written again."""
        self._dropped: Dropped | None = None
        self._free_inodes: int | None = None
        self._leaving: tuple[Path, Inode, int] | None = None
        """A name that the last operation was to remove, its file, and the space that this frees."""

    def decide(self, question: Question) -> Answer:
        """Answer the watcher, while no other operation runs."""
        operation, target = question.operation, self._target
        answer = Answer(question.ticket)
        if target and can_fail(operation):
            if (operation.kind, self._counts[operation.kind]) == target[1:]:
                self.began = len(self.steps)
                answer = self._begin(target, question)
            self._counts[operation.kind] += 1
            if self.began is not None and target.fault == "full":
                answer = self._on_full_disk(question)
        if self._dropped:
            self._dropped.follow(operation)
        self.steps.append(
            Step(replace(operation, number=len(self.steps) + 1), answer.error, answer.room)
        )
        return answer

    def end(self) -> None:
        """Complete the fault, when the program has ended."""
        if (dropped := self._dropped) is not None:
            self._dropped = None
            try:
                self.has_dropped = dropped.evict(self._root)
            finally:
                dropped.close()

    def _begin(self, target: Target, question: Question) -> Answer:
        operation, kind = question.operation, AS_FAULT[target.kind]
        if target.fault == "full":
            half = demand_of(question).needed // 2 if kind == "write" else 0
            self._board.set(DiskFault("full", _FOREVER_MS, quota=half - half % BLOCK))
            self._free_inodes = 0 if kind == "create" else None
            return Answer(question.ticket)
        if target.fault == "drop" and question.handle:
            notes = journal.read_notes(self._root, self._side).files.get(operation.inode, ())
            self._dropped = Dropped(question.handle, notes)
        self._board.set(DiskFault("fail", _FOREVER_MS, on=kind, times=1))
        return apply_faults(self._board, question, self._root)

    def _on_full_disk(self, question: Question) -> Answer:
        operation, ticket = question.operation, question.ticket
        self._free_what_has_left()
        if operation.kind in DATA_KINDS:
            return self._take_space(question, demand_of(question))
        if operation.kind in ("unlink", "rmdir", "rename"):
            self._note_leaving(self._root / operation.path)
        elif AS_FAULT[operation.kind] == "create" and self._free_inodes is not None:
            if not self._free_inodes:
                return Answer(ticket, errno.ENOSPC)
            self._free_inodes -= 1
        return Answer(ticket)

    def _take_space(self, question: Question, demand: Demand) -> Answer:
        operation, needed = question.operation, demand.needed
        self._board.freed(demand.freed)
        granted = self._board.room(operation.path, needed, needed)
        if granted == needed:
            return Answer(question.ticket)
        if question.allocation:  # all or nothing
            self._board.freed(granted)
        elif (room := demand.reach(granted) - operation.offset) > 0:
            return Answer(question.ticket, room=room)
        return Answer(question.ticket, errno.ENOSPC)

    def _note_leaving(self, path: Path) -> None:
        if (status := tree.status_at(path)) is not None:
            is_last_name = stat.S_ISREG(status.st_mode) and status.st_nlink == 1
            size = rounded(512 * status.st_blocks) if is_last_name else 0
            self._leaving = path, inode_of(status), size

    def _free_what_has_left(self) -> None:
        """The watcher does not tell whether a call has succeeded, so look at the name afterwards."""
        leaving, self._leaving = self._leaving, None
        if leaving and tree.inode_at(leaving[0]) != leaving[1]:
            self._board.freed(leaving[2])
            if self._free_inodes is not None:
                self._free_inodes += 1
