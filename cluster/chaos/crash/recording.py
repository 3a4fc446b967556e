"""Runs the program once, and freezes the directory before a seeded sample of its disk operations.

The number of operations is unknown until the end. So each cut draws a rank, and the lowest ranks stay: all cuts
of a short program, and an even sample of a long one.
"""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from cluster.chaos.crash.plan import Plan
from cluster.chaos.crash.scratch import Scratch, fingerprint, size_of
from cluster.system.exits import UsageError
from node.disk.disk import Disk
from node.disk.panel import Figures
from node.disk.pending import Pending
from node.disk.records import Operation
from node.disk.tree import remove

CUTS_MAX: Final = 500
FROZEN_BYTES_MAX: Final = 2 << 30
"""For all frozen copies together; at most a quarter of the free space."""
PRINTED_BYTES_MAX: Final = 64 << 20
"""A program that prints more is stopped."""
TRACED_MAX: Final = 500_000
"""Operations that are kept to explain a failure, about 100 MB."""
_MEMORY_WEIGHT: Final = 8
"""So the notes of all copies take at most 256 MiB of memory."""
_COPYING_SHARE: Final = 0.4
"""Of the program's time. Beyond it, cuts are left out, so that a program with large files gets on."""
_COPYING_S_FREE: Final = 0.1
"""The share of the time limit for which copying is free."""
_LINGER_S: Final = 2.0
"""After the program's end, its children may run until they have left the disk alone for so long."""
_TICK_S: Final = 0.01
_REMOVALS: Final = ("rename", "unlink", "rmdir")
_CREATIONS: Final = ("create", "mkdir", "link", "symlink")


class Cut(NamedTuple):
    """A moment at which the power can fail. `before` is None after the program's end."""

    position: int
    """How many operations came earlier."""
    before: Operation | None
    printed: int
    """How many bytes of the output the check gets."""
    pending: Pending
    rank: float = 0.0


class Traced(NamedTuple):
    """An operation, and the bytes of whole lines that the program had printed before it."""

    operation: Operation
    printed: int


@dataclass(slots=True)
class Recording:
    """One run of the program."""

    cuts: list[Cut] = field(default_factory=list)
    trace: list[Traced] = field(default_factory=list)
    failed: set[int] = field(default_factory=set)
    """The numbers of the traced calls that changed no name, as the first rename of `mv` onto a file."""
    operations: int = 0
    printed: bytearray = field(default_factory=bytearray)
    exit_code: int | None = None
    """None if raftdeck stopped the program."""
    seconds: float = 0.0
    last_operation_s: float = 0.0
    has_left_children: bool = False
    figures: Figures | None = None

    @property
    def has_changes(self) -> bool:
        """Whether there is something to cut. A store into a mapping is no operation."""
        return bool(self.operations or self.cuts[-1].pending.changes)


class Recorder:
    """The hook of the watcher, and the loop that waits for the program."""

    def __init__(self, plan: Plan, scratch: Scratch, disk: Disk, seed: int) -> None:
        self._plan, self._scratch, self._disk = plan, scratch, disk
        self._ranks = random.Random(seed)
        self._recording = Recording()
        self._sizes: dict[int, int] = {}
        self._bytes_max = min(FROZEN_BYTES_MAX, shutil.disk_usage(scratch.base).free // 4)
        self._rank_max, self._copying_s = 1.0, 0.0
        self._began = time.monotonic()
        self._output, self._reading = -1, threading.Lock()
        self._whole_lines = 0

    def run(self, errors: Path, show: Callable[[int], None]) -> Recording:
        """Run the program for at most half of the time limit. Raises `UsageError` and `DoubtError`."""
        recording = self._recording
        self._disk.hook = self._before
        self._output, far = os.pipe()
        os.set_blocking(self._output, False)
        with contextlib.ExitStack() as stack:  # it runs from the last line to the first
            stack.callback(os.close, self._output)
            process = self._start(far, errors)
            stack.callback(self._read)
            stack.callback(process.wait)
            stack.callback(self._disk.kill)
            self._wait(process, show)
        printed = self._whole_lines if recording.exit_code is None else len(recording.printed)
        self._note_failure()
        last = self._disk.pending().freeze(self._scratch.base / "end")
        recording.figures = self._disk.figures()  # `pending` can add a reason
        recording.cuts.append(Cut(recording.operations, None, printed, last))
        return recording

    def _start(self, stdout: int, errors: Path) -> subprocess.Popen[bytes]:
        command, stdin = self._scratch.scripts.in_words(self._plan.command), self._plan.stdin
        try:
            with errors.open("ab") as stderr:
                return self._disk.start(
                    command, cwd=self._scratch.directory, stdout=stdout, stderr=stderr,
                    stdin=subprocess.DEVNULL if stdin is None else stdin,
                    env={**os.environ, **self._scratch.variables()}, process_group=0,
                )  # fmt: skip
        except OSError as error:
            advice = "check its path, its permissions and its #! line"
            text = f"{self._plan.command[0]} could not start: {error.strerror}; {advice}"
            raise UsageError(text) from None
        finally:
            os.close(stdout)

    def _wait(self, process: subprocess.Popen[bytes], show: Callable[[int], None]) -> None:
        recording, ended_s = self._recording, 0.0
        while process.poll() is None or self._disk.is_running:
            known = len(recording.printed)
            self._read()
            show(recording.operations)
            now_s = recording.seconds = time.monotonic() - self._began
            ended_s = now_s if process.returncode is None else ended_s
            is_idle = now_s > max(ended_s, recording.last_operation_s) + _LINGER_S
            is_over = now_s > self._plan.limit_s / 2 or len(recording.printed) > PRINTED_BYTES_MAX
            if is_idle or is_over:
                recording.has_left_children = process.returncode is not None
                break
            if len(recording.printed) == known:  # else the program may be waiting for the pipe
                time.sleep(_TICK_S)
        recording.exit_code = process.returncode

    def _read(self) -> int:
        """Take what has been printed. Return the length of its whole lines: "saved 1" may become "saved 12"."""
        printed = self._recording.printed
        with self._reading, contextlib.suppress(BlockingIOError):
            while len(printed) <= PRINTED_BYTES_MAX and (block := os.read(self._output, 1 << 20)):
                if (end := block.rfind(b"\n")) >= 0:
                    self._whole_lines = len(printed) + end + 1
                printed += block
        return self._whole_lines

    def _before(self, operation: Operation) -> None:
        recording, printed, rank = self._recording, self._read(), self._ranks.random()
        position, began = recording.operations, time.monotonic()
        self._note_failure()
        recording.operations += 1
        if position < TRACED_MAX:
            recording.trace.append(Traced(operation, printed))
        allowed_s = _COPYING_S_FREE * self._plan.limit_s + _COPYING_SHARE * (began - self._began)
        has_all_output = len(recording.printed) <= PRINTED_BYTES_MAX
        if rank < self._rank_max and self._copying_s < allowed_s and has_all_output:
            if frozen := self._freeze(position):
                recording.cuts.append(Cut(position, operation, printed, frozen, rank))
                self._thin_out()
            self._copying_s += time.monotonic() - began
        recording.last_operation_s = time.monotonic() - self._began

    def _note_failure(self) -> None:
        """Look at the names of the previous operation, which has ended."""
        recording = self._recording
        if not 0 < recording.operations <= TRACED_MAX:
            return
        last = recording.trace[-1].operation
        exists = os.path.lexists(self._scratch.directory / (last.source or last.path))
        if last.kind in (_REMOVALS if exists else _CREATIONS):
            recording.failed.add(last.number)

    def _freeze(self, position: int) -> Pending | None:
        """Return None if another thread stored into a mapped file meanwhile: that copy never existed."""
        place = self._scratch.base / f"cut-{position}"
        frozen = self._disk.pending().freeze(place)
        is_mapped = self._disk.figures().mapped_files
        if is_mapped and fingerprint(frozen.root) != fingerprint(self._scratch.directory):
            remove(place)
            return None
        self._sizes[position] = size_of(place) + _MEMORY_WEIGHT * frozen.notes.memory_bytes
        return frozen

    def _thin_out(self) -> None:
        cuts, sizes = self._recording.cuts, self._sizes
        while len(cuts) > CUTS_MAX or (len(cuts) > 1 and sum(sizes.values()) > self._bytes_max):
            dropped = cuts.pop(max(range(len(cuts)), key=lambda index: cuts[index].rank))
            self._rank_max = dropped.rank
            del sizes[dropped.position]
            remove(self._scratch.base / f"cut-{dropped.position}")
