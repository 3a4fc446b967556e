"""Turns the faults and the emulated disk of a `FaultBoard` into answers for the tracer."""

import errno
from pathlib import Path
from typing import Final

from cluster.external.tracer.full import FullDisk
from cluster.external.tracer.records import Answer, Kind, Question
from wal.faults.emulated_disk import EmulatedDisk
from wal.faults.faults import FaultBoard
from wal.faults.points import DiskOperation

AS_FAULT: Final[dict[Kind, DiskOperation]] = {
    "write": "write", "allocate": "write", "truncate": "truncate",
    "create": "create", "mkdir": "create", "link": "create", "symlink": "create",
    "rename": "rename", "exchange": "rename", "unlink": "unlink", "rmdir": "unlink",
    "sync": "sync", "sync-all": "sync", "dir-sync": "dir-sync",
}  # fmt: skip


def await_disk(disk: EmulatedDisk, question: Question) -> Answer:
    """Wait until the emulated disk has completed a write or a sync that the host has performed."""
    operation, asked_ns = question.operation, question.asked_ns
    disk.write_all(asked_ns, question.writes)
    if operation.kind == "dir-sync":
        disk.sync_names(asked_ns)
    elif operation.kind != "write":
        file = None if operation.kind == "sync-all" else operation.inode
        disk.sync(asked_ns, disk.unwritten(asked_ns, file))
    return Answer(question.ticket)


def apply_faults(
    board: FaultBoard, question: Question, root: Path, space: FullDisk | None = None
) -> Answer:
    """Ask the board about an operation. This waits as long as the disk is slow or stalled."""
    operation, ticket = question.operation, question.ticket
    kind, path = AS_FAULT[operation.kind], str(root / operation.path)
    strike = board.after if question.asks == "faults after" else board.before
    try:
        strike("write" if operation.is_synchronous else kind, path)
        if operation.is_synchronous:
            strike("sync", path)
    except OSError as error:
        return Answer(ticket, error.errno or errno.EIO)
    if question.asks == "faults after":
        return Answer(ticket)
    fitting = (space or FullDisk(board, root)).decide(question)
    if fitting.error or (kind == "create" and board.refuses_files(path)):
        return Answer(ticket, errno.ENOSPC)
    is_sync = operation.is_synchronous or kind in ("sync", "dir-sync")
    return Answer(
        ticket,
        room=fitting.room,
        lies=is_sync and board.skips_sync(path),
        asks_after=any(x.left_ms and x.fault.point.endswith(".after") for x in board.reports()),
    )
