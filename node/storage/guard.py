"""`LogGuard`: compares a node's log with what is recorded outside of the node's directory.

    DATA/log-ends/n3      "00000002 0000081920": the log was durable up to segment 2, byte 81,920

From inside its directory a node cannot tell an older copy from its newest state: both are whole. With
an older copy it would forget entries that it acknowledged, and could vote twice in a term. So it writes
down beside its directory how far its log was durable. Positions only grow: a log that ends before this
one is an older copy, was emptied, or lost its end. It is refused (docs/contributing/adr/0010).

That file is the *note*. The first position of each incarnation and of each segment is written and synced
before the node acknowledges the write. Later ones are written once in `INTERVAL_NS`, and at a clean stop. A
crash may leave an older position in the note. That one is still true, so a healthy node is never refused.

The guard also checks that the log's file still exists (`wal.guard`). If the note was removed, the guard
writes it again, because a running node knows the true position.
"""

import contextlib
import os
import re
import threading
import time
from pathlib import Path
from typing import Final

from node.exits import NodeExit, StartError
from node.formats import mark_format, require_known_format
from node.identity import write_atomically
from wal import Log, OsFilesystem
from wal.common.system.sync import datasync, sync_path
from wal.guard import INTERVAL_NS, SegmentWatch
from wal.segment import number_of_position, offset_of_position, position_at

LOG_ENDS: Final = "log-ends"
"""Name of the directory beside those of the nodes."""
FORMAT: Final = 1
GONE_NS: Final = 1_000_000_000
"""How long to wait before a removed note is written again. A person who removes the whole data directory
must find it empty."""

_LINE: Final = re.compile(rb"([0-9]{8,10}) ([0-9]{10})\n")


def end_path(data_dir: Path) -> Path:
    """Return the file that says up to where the log of the node in `data_dir` was durable."""
    return data_dir.parent / LOG_ENDS / data_dir.name


def read_end(data_dir: Path) -> int:
    """Return the position up to which the log in `data_dir` was durable; 0 without a note.

    Raises StartError (73) for a file with another content or (76) a newer format, OSError.
    """
    path = end_path(data_dir)
    require_known_format(path.parent, FORMAT)
    try:
        with path.open("rb") as file:
            found = _LINE.fullmatch(file.read(64))
    except FileNotFoundError:
        return 0
    if found is None:
        raise StartError(
            NodeExit.DATA_DIR_UNUSABLE,
            f"{path}: does not hold a valid log position; if {data_dir} is as the node left it,"
            " and not an older copy, remove this file and start the node again",
        )
    return position_at(int(found[1]), int(found[2]))


class LogGuard:
    """Guards the log of one node against older copies and against being deleted."""

    def __init__(self, data_dir: Path) -> None:
        """Read how far the log was durable (`known_end`). Create the file if there is none.

        Raises StartError (73), OSError.
        """
        path = end_path(data_dir)
        OsFilesystem().mkdirs(str(path.parent))
        self.known_end = read_end(data_dir)
        if not path.exists():
            write_atomically(path, _line(0))
        mark_format(path.parent, FORMAT)
        self._path = path
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        self._writing = threading.Lock()
        """Held while the note is written: by the log's thread, or by the main thread when it creates a
        new file."""
        self._noted = self.known_end
        """The highest position that we have given to the note."""
        self._gone_at: int | None = None
        """When the note was first found missing."""
        self._synced_segment = 0
        """The segment of the last position that was synced to the note."""
        self._note_at = 0
        """When `reached` writes the note again (ns)."""
        self.check_at = 0
        """When `check` is due (ns)."""
        self._watch = SegmentWatch("the node")
        """Notices if somebody deletes the file that the log is written to."""

    @property
    def remedy(self) -> str:
        """What to do about a directory that lost files. Only the first sentence is always safe."""
        return (
            "restore the newest state of this directory, never an older copy; or replace the node"
            f" while the others run (raftdeck node replace {self._path.stem}). Only if neither is"
            f" possible: remove {self._path} to accept the loss"
        )

    def reached(self, end: int) -> None:
        """Record that the log is durable up to `end`, if that is in a new segment or the interval has passed.

        The store calls this before any acknowledgement, always on the same thread.
        """
        is_new_segment = number_of_position(end) != self._synced_segment
        if is_new_segment or time.monotonic_ns() >= self._note_at:
            self._note(end)

    def _note(self, end: int) -> None:
        """Write the durable end of the log into the note file. Sync the file once for each new segment.

        The position in the file never decreases. Errors are ignored.
        """
        if not offset_of_position(end):
            return  # the first segment is being created
        segment = number_of_position(end)
        # If this fails, the old content is still true: it only proves less.
        with self._writing, contextlib.suppress(OSError):
            self._noted = max(self._noted, end)
            os.pwrite(self._descriptor, _line(self._noted).encode(), 0)
            if segment != self._synced_segment:
                datasync(self._descriptor)
                self._synced_segment = segment
        self._note_at = time.monotonic_ns() + INTERVAL_NS

    def _is_there(self) -> bool:
        """Whether the open file is still the one that the next start will read."""
        try:
            return os.path.samestat(os.stat(self._path), os.fstat(self._descriptor))
        except FileNotFoundError:
            return False

    def _renew(self, end: int) -> None:
        """Create the note file again with the position `end`, after somebody has removed or replaced it.

        Errors are ignored. If the cluster's whole data directory is gone, this fails and creates nothing.
        """
        with self._writing, contextlib.suppress(OSError):
            self._noted = max(self._noted, end)
            self._path.parent.mkdir(exist_ok=True)
            sync_path(self._path.parent.parent)
            write_atomically(self._path, _line(self._noted))
            descriptor = os.open(self._path, os.O_WRONLY | os.O_CLOEXEC)
            os.close(self._descriptor)
            self._descriptor = descriptor

    def check(self, log: Log, now_ns: int) -> bool:
        """Once in `INTERVAL_NS`, check that the log and the note still exist. Return whether the check ran.

        If the note exists, bring it up to date. If it has been missing for `GONE_NS`, create it again.

        Raises LostLogError if the file that `log` is written to was removed. Main thread.
        """
        if now_ns < self.check_at:
            return False
        self.check_at = now_ns + INTERVAL_NS
        self._watch.check(log)
        if self._is_there():
            self._gone_at = None
            if log.durable > self._noted:  # the last writes before a pause are noted here
                self._note(log.durable)
        elif self._gone_at is None:
            self._gone_at = now_ns
        elif now_ns >= self._gone_at + GONE_NS:
            self._renew(log.durable)
        return True

    def close(self, end: int) -> None:
        """Note the end of the log durably, and close the file."""
        if not self._is_there():
            self._renew(end)
        self._synced_segment = 0  # makes `_note` sync
        self._note(end)
        os.close(self._descriptor)


def _line(position: int) -> str:
    """Return the text of a note. Its length is fixed, so that it can be overwritten in place."""
    return f"{number_of_position(position):08d} {offset_of_position(position):010d}\n"
