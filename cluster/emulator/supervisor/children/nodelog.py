"""The output of a node, in two files of bounded size: `node.log` and the older `node.log.1`.

The node's stdout and stderr are the file itself (O_APPEND). So no process has to read a pipe, and
the last lines are on disk even if the supervisor dies. When the file is too large, the supervisor
copies it to `node.log.1` and truncates it. Lines that the node writes between the two steps are
lost; a log of this size can afford that.
"""

import contextlib
import os
from pathlib import Path
from typing import BinaryIO, Final

from node.console import shortened

LOG_BYTES_MAX: Final = 4 << 20
"""15 nodes × 2 files × 4 MiB = 120 MiB at worst."""
TAIL_BYTES: Final = 16 << 10
LINE_BYTES_MAX: Final = 1_000
"""Our own errors have up to 400 bytes and two paths."""


class NodeLog:
    """The log file of one node; used by the supervisor's main thread."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._start = 0
        """The offset at which the output of the newest process begins."""
        self._file: BinaryIO | None = None
        """Stays open, so that the supervisor can read the error of a node whose directory is deleted."""

    def open(self) -> int:
        """Open the file for a new process of the node. The caller closes the returned descriptor."""
        flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
        descriptor = os.open(self.path, flags, 0o600)
        self._start = os.fstat(descriptor).st_size
        self.close()
        self._file = os.fdopen(os.dup(descriptor), "rb")
        return descriptor

    def close(self) -> None:
        """Close the file."""
        if self._file is not None:
            self._file.close()
            self._file = None

    def note(self, text: str) -> None:
        """Append a line from the supervisor, marked with `---`. Ignore write errors, such as a full disk."""
        with contextlib.suppress(OSError), self.path.open("ab") as file:
            file.write(f"--- {text}\n".encode())

    def rotate(self) -> None:
        """If the file is too large, move its content to `node.log.1`: at most the last `2 * LOG_BYTES_MAX` bytes."""
        with contextlib.suppress(OSError):  # the node's log must never hurt the cluster
            size = self.path.stat().st_size
            if size <= LOG_BYTES_MAX:
                return
            # The read is bounded, because a node that floods its log would keep ahead of a copy to the end.
            with self.path.open("rb") as file:
                file.seek(max(0, size - 2 * LOG_BYTES_MAX))
                newest = file.read(2 * LOG_BYTES_MAX)
            self.path.with_name(self.path.name + ".1").write_bytes(newest)
            os.truncate(self.path, 0)
            self._start = 0

    def last_lines(self, count: int) -> tuple[str, ...]:
        """Return the last lines that the node's newest process wrote, without the supervisor's `---` notes."""
        if self._file is None:
            return ()
        try:
            size = self._file.seek(0, os.SEEK_END)
            self._file.seek(max(self._start, size - TAIL_BYTES))
            text = self._file.read().decode("utf-8", "replace")
        except OSError:
            return ()
        lines = [shortened(line, LINE_BYTES_MAX) for line in text.splitlines() if line.strip()]
        return tuple(line for line in lines if not line.startswith("--- "))[-count:]
