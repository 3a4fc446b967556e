"""Runs the program many times, each time on a fresh copy of what the setup has made, and with at most one fault."""

import contextlib
import os
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import override

from cluster.common.closing import Closing
from cluster.external.tracer import outside, tree
from cluster.external.tracer.all_files import ask_for_all_files, unwatched_mappings
from cluster.external.tracer.control_block import DoubtError, Figures
from cluster.external.tracer.disk import Disk
from cluster.external.tracer.space import written_parts
from cluster.external.tracer.targeted_fault import Step, Target, TargetedFault
from cluster.testing.chaos.command.judges import describe
from cluster.testing.chaos.command.orders import Ending
from cluster.testing.crash.program import LINGER_S, TICK_S, end_program, start_program
from cluster.testing.crash.recording import PRINTED_BYTES_MAX
from cluster.testing.crash.replay import Replay
from cluster.testing.crash.scratch import Scratch, last_lines, last_lines_of
from node.system.waiting import READABLE, poller
from wal.common.system.clock import monotonic
from wal.common.system.files import allocate


@dataclass(frozen=True, slots=True)
class Trial:
    """One run of the program."""

    target: Target | None
    steps: list[Step]
    began: int | None
    """The index of the step at which the fault began."""
    has_dropped: bool
    exit_code: int | None
    """None if raftdeck stopped the program."""
    seconds: float
    printed: bytes
    errors: list[str]
    """The gist of its error output."""
    figures: Figures
    has_left_children: bool
    mapped: list[str]
    """The files that it may have changed through `mmap`."""

    @property
    def struck(self) -> list[Step]:
        """The steps at which the program could notice the fault."""
        return [step for step in self.steps if step.is_struck]

    @property
    def may_go_on(self) -> bool:
        """Whether the program may have changed or acknowledged something after the fault struck."""
        later = self.steps[self.struck[0].operation.number :]
        return self.exit_code == 0 or bool(self.printed) or any(not x.error for x in later)

    @property
    def course(self) -> int:
        """Equal for runs in which the same calls failed, with whichever error, and the program reacted alike."""
        steps = tuple((str(x.operation), bool(x.error), x.room) for x in self.steps)
        return hash((steps, self.printed, self.exit_code))

    @property
    def ending(self) -> str:
        """The rest of a sentence that begins with "the program"."""
        if self.exit_code is None:
            return f"had not ended after {self.seconds:.1f} s"
        return describe(Ending(0, self.exit_code))

    @property
    def output(self) -> list[str]:
        """The last lines that tell how it went."""
        return self.errors or last_lines(self.printed)


class Trials(Closing):
    """Takes the directory that the setup has filled, and gives it back at `close`."""

    def __init__(self, command: list[str], scratch: Scratch, stdin: Replay) -> None:
        self._command, self._scratch, self._stdin = command, scratch, stdin
        self.errors = scratch.base / "trial-errors"
        """The error output of the last run."""
        self.side = scratch.base / "trial-side"
        """The tracer's directory."""
        self._disk = Disk(scratch.directory, self.side, mode="fast")
        ask_for_all_files(self.side)
        self.original = scratch.base / "original"
        """What the setup has made."""
        self._shelf = scratch.new_shelf("trial-shelf")
        scratch.directory.rename(self.original)

    @property
    def outside(self) -> list[str]:
        """The files that the runs so far have written outside the directory, and left there."""
        return outside.written(self.side)

    @override
    def close(self) -> None:
        """End the program, and put the setup's files back."""
        self._disk.close()
        if self.original.exists():
            tree.remove(self._scratch.directory)
            self.original.rename(self._scratch.directory)

    def restore(self, state: Path) -> None:
        """Make the scratch directory a copy of another one."""
        directory, shelf = self._scratch.directory, self._shelf
        shelf.clear(directory)
        copy = shelf.copy_file if state == self.original else tree.copy_file
        tree.copy({state: directory}, partial(_copy_with_blocks, copy))
        shelf.stamp()

    def run(self, target: Target | None, limit_s: float, tick: Callable[[], None]) -> Trial:
        """Run the program, and leave its files in the scratch directory. Raises `UsageError` and `DoubtError`."""
        disk = self._disk
        self.restore(self.original)
        self.errors.write_bytes(b"")
        disk.forget()
        targeted_fault = TargetedFault(disk, target)
        disk.let_decide(targeted_fault.decide)
        with contextlib.ExitStack() as stack:  # it runs from the last line to the first
            stack.callback(targeted_fault.end)
            output, far = os.pipe()
            stack.callback(os.close, output)
            stdin = stack.enter_context(self._stdin.opened())
            process = start_program(
                disk, self._scratch, self._command, stdin=stdin, stdout=far, errors=self.errors
            )
            stack.callback(process.wait)
            stack.callback(end_program, disk)
            began = monotonic()
            printed = self._wait(process, output, began + limit_s, tick)
            code, seconds = process.returncode, monotonic() - began
            has_left_children = code is not None and disk.is_running
        if doubt := (figures := disk.figures()).doubt:
            raise DoubtError(doubt)
        return Trial(
            target,
            targeted_fault.steps,
            targeted_fault.began,
            targeted_fault.has_dropped,
            code,
            seconds,
            printed,
            last_lines_of(self.errors),
            figures,
            has_left_children,
            unwatched_mappings(self.side),
        )

    def _wait(
        self,
        process: subprocess.Popen[bytes],
        output: int,
        deadline: float,
        tick: Callable[[], None],
    ) -> bytes:
        """Return what the program prints until its end, the deadline, or the limit of its output."""
        printed, waiting = bytearray(), poller()
        waiting.register(output, READABLE)
        operations, active = -1, monotonic()
        while True:
            has_ended = process.poll() is not None and not self._disk.is_running
            if is_ready := bool(waiting.poll(0 if has_ended else 1000 * TICK_S)):
                printed += (block := os.read(output, 1 << 20))
                if not block:
                    waiting.unregister(output)
            now, count = monotonic(), self._disk.figures().operations
            if process.returncode is None or count != operations:
                operations, active = count, now
            is_flooding = len(printed) + self.errors.stat().st_size > PRINTED_BYTES_MAX
            if (has_ended and not is_ready) or is_flooding:
                return bytes(printed)
            if not has_ended and now > min(deadline, active + LINGER_S):
                return bytes(printed)
            tick()


def copy_directory(source: Path, new: Path) -> None:
    """Make a copy that needs the same space on a full disk."""
    tree.copy({source: new}, partial(_copy_with_blocks, tree.copy_file))


def _copy_with_blocks(copy: tree.CopyFile, path: Path, status: os.stat_result, new: Path) -> None:
    """A copy has holes for zeros. Give it the blocks of its original, or an overwrite would need space."""
    copy(path, status, new)
    if new.lstat().st_blocks >= status.st_blocks:
        return
    is_dense = 512 * status.st_blocks >= status.st_size
    with tree.permitted(path, os.R_OK), path.open("rb", 0) as source, new.open("r+b") as target:
        for part in [range(status.st_size)] if is_dense else written_parts(source.fileno()):
            if size := min(part.stop, status.st_size) - part.start:
                allocate(target.fileno(), part.start, size)
