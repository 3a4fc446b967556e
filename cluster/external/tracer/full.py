"""The full disk of a watched program, in a cluster and in a crash test.

A fault `full` on the board has the free space. An operation takes and frees bytes, or in a crash test whole blocks.
What the program frees, it can use again, and all space returns when the fault ends.
"""

import errno
import stat
import threading
from pathlib import Path
from typing import Final, Literal

from cluster.external.tracer import tree
from cluster.external.tracer.records import DATA_KINDS, Answer, Inode, Question, inode_of
from cluster.external.tracer.space import bare_demand_of, demand_of
from wal.faults.faults import DiskFault, FaultBoard
from wal.faults.space import Demand, rounded

_NEW_NAMES: Final = ("create", "mkdir", "link", "symlink")


class FullDisk:
    """Accounts for the operations below `root`. Any thread."""

    def __init__(
        self, board: FaultBoard, root: Path, *, unit: Literal["bytes", "blocks"] = "bytes"
    ) -> None:
        self._board, self._root, self._unit = board, root, unit
        self.free_inodes: int | None = None
        """None: there are enough."""
        self._lock = threading.Lock()
        self._fault: DiskFault | None = None
        self._leaving: dict[Path, tuple[Inode, int]] = {}
        """By a name that is about to be removed: its file, and the space that this frees."""
        self._reserved: dict[Inode | None, int] = {}
        """By file, the end of the space that it has reserved during the fault. Growth up to there is free."""

    def decide(self, question: Question) -> Answer:
        """Refuse or shorten an operation that does not fit."""
        operation, ticket = question.operation, question.ticket
        with self._lock:
            is_limited = self._is_limited()
            if operation.kind in DATA_KINDS:
                demand = demand_of(question) if is_limited else bare_demand_of(question)
                if is_limited and self._unit == "bytes":
                    demand = self._in_bytes(demand, question)
                stored = self._board.take(operation.path, demand)
                if is_limited and demand.is_allocation and stored:
                    self._reserved[operation.inode] = demand.span.stop
                if stored == len(demand.span):
                    return Answer(ticket)
                return Answer(ticket, room=stored) if stored else Answer(ticket, errno.ENOSPC)
            if not is_limited:
                return Answer(ticket)
            if operation.kind in ("unlink", "rmdir", "rename"):
                self._note_leaving(self._root / operation.path)
            elif operation.kind in _NEW_NAMES and self.free_inodes is not None:
                if not self.free_inodes:
                    return Answer(ticket, errno.ENOSPC)
                self.free_inodes -= 1
        return Answer(ticket)

    def measure(self, question: Question) -> Answer:
        """Answer a `statfs`."""
        with self._lock:
            if self._is_limited() and (tightest := self._board.tightest()):
                return Answer(question.ticket, free_bytes=tightest[1], free_inodes=self.free_inodes)
        return Answer(question.ticket)

    def _in_bytes(self, blocks: Demand, question: Question) -> Demand:
        """Count only the bytes that fill a hole or extend the file, and those that a truncation removes."""
        operation, span = question.operation, blocks.span
        if operation.kind == "truncate" and blocks.growth < 0:
            self._reserved.pop(operation.inode, None)
            old, new = operation.size - blocks.growth, operation.size
            return blocks._replace(freed=max(0, blocks.freed - _padding(old) + _padding(new)))
        end = max(span.start, span.stop - blocks.growth, self._reserved.get(operation.inode, 0))
        holes = [range(max(x.start, span.start), min(x.stop, span.stop, end)) for x in blocks.holes]
        return blocks._replace(holes=(*holes, range(end, span.stop)))

    def _is_limited(self) -> bool:
        """The tracer does not tell whether a removal has succeeded, so look at its name afterwards."""
        fault, _ = self._board.tightest() or (None, 0)
        if fault is not self._fault:
            self._fault = fault
            self._leaving.clear()
            self._reserved.clear()
        for path, (inode, size) in list(self._leaving.items()):
            if tree.inode_at(path) != inode:
                del self._leaving[path]
                self._reserved.pop(inode, None)
                self._board.freed(size)
                if self.free_inodes is not None:
                    self.free_inodes += 1
        return fault is not None

    def _note_leaving(self, path: Path) -> None:
        if (status := tree.status_at(path)) is not None:
            is_last_name = stat.S_ISREG(status.st_mode) and status.st_nlink == 1
            size = rounded(512 * status.st_blocks) if is_last_name else 0
            if size and self._unit == "bytes":
                size -= _padding(status.st_size)
            self._leaving[path] = inode_of(status), size


def _padding(length: int) -> int:
    """Return the unused bytes in the last block of a file."""
    return rounded(length) - length
