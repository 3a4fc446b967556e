"""Runs the program once, and freezes the directory before its disk operations, or before a seeded sample of them.

The number of operations is unknown until the end. So each cut draws a rank, and when there are too many, the kind of
step with the most cuts gives up its highest rank. All cuts of a short program stay. Of a long one, the rare steps stay,
and an even sample of each common kind.
"""

import bisect
import contextlib
import os
import random
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from cluster.external.tracer import outside
from cluster.external.tracer.all_files import ask_for_all_files, unwatched_mappings
from cluster.external.tracer.control_block import Figures
from cluster.external.tracer.disk import Disk
from cluster.external.tracer.pending import Pending
from cluster.external.tracer.records import Answer, Operation, Question
from cluster.external.tracer.reuse import Sharing
from cluster.external.tracer.targeted_fault import Step, TargetedFault
from cluster.external.tracer.tree import remove
from cluster.testing.crash.plan import Plan
from cluster.testing.crash.program import LINGER_S, TICK_S, end_program, start_program
from cluster.testing.crash.scratch import Scratch, fingerprint, own_size_of, size_of
from cluster.testing.crash.steps import Kinds
from wal.common.system.clock import monotonic

CUTS_MAX: Final = 50_000
_CUTS_PER_S: Final = 200
"""Of the time limit. Even the fastest check gets through fewer, because each cut has several outcomes."""
FROZEN_BYTES_MAX: Final = 2 << 30
"""For all frozen copies together, besides the newest; at most a quarter of the free space."""
PRINTED_BYTES_MAX: Final = 64 << 20
"""A program that prints more is stopped."""
TRACED_MAX: Final = 500_000
"""Operations that are kept to explain a failure, about 100 MB."""
_MEMORY_WEIGHT: Final = 8
"""So the notes of all copies take at most 256 MiB of memory."""
_COPYING_SHARES: Final = ((1, 0.8), (16, 0.4), (CUTS_MAX, 0.15))
"""Until a kind has so many cuts, copying may take this share of the program's time. Beyond it, cuts are left out, so
that a program with large files gets on, and time remains for the first cut of a new kind."""
_COPYING_S_FREE: Final = 0.1
"""The share of the time limit for which copying is free."""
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
    kind: Hashable = None
    """That of the step, from `steps.Kinds`."""
    printed_earlier: int = 0
    """As `printed`, but before the previous operation."""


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
    """The numbers of the traced calls that changed nothing, as the first rename of `mv` onto a file."""
    struck: list[Step] = field(default_factory=list)
    """The calls that another fault has failed or shortened. Then only the later moments have cuts."""
    operations: int = 0
    cuts_possible: int = 1
    kinds: int = 0
    """Of steps, also those that got no cut."""
    printed: bytearray = field(default_factory=bytearray)
    exit_code: int | None = None
    """None if raftdeck stopped the program."""
    seconds: float = 0.0
    last_operation_s: float = 0.0
    has_left_children: bool = False
    figures: Figures | None = None
    outside: list[str] = field(default_factory=list)
    """The files that it has written outside the directory, and left there."""
    unwatched: list[str] = field(default_factory=list)
    """The mapped files that the tracer could not compare."""

    @property
    def has_changes(self) -> bool:
        """Whether there is something to cut. A store into a mapping is no operation."""
        return bool(self.operations or self.cuts[-1].pending.changes)


@dataclass(slots=True)
class _Sample:
    """The cuts of one kind of step, by their ranks."""

    cuts: list[tuple[float, Cut]] = field(default_factory=list)
    rank_max: float = 1.0
    steps: int = 0


class Recorder:
    """The hook of the tracer, and the loop that waits for the program."""

    def __init__(
        self,
        plan: Plan,
        scratch: Scratch,
        disk: Disk,
        seed: int,
        targeted_fault: TargetedFault | None = None,
    ) -> None:
        """Remove the cuts of any earlier recording. With a targeted fault, cuts begin when it has struck."""
        self._targeted_fault, self._place = targeted_fault, scratch.base / "cuts"
        remove(self._place)
        self._place.mkdir()
        self._plan, self._scratch, self._disk = plan, scratch, disk
        self._ranks = random.Random(seed)
        self._recording = Recording()
        self._kinds, self._samples = Kinds(), dict[Hashable, _Sample]()
        self._sharing = Sharing()
        self._cuts_max = min(CUTS_MAX, _CUTS_PER_S * plan.limit_s)
        self._space = shutil.disk_usage(scratch.base).free // 4
        self._count, self._bytes, self._copying_s = 0, 0, 0.0
        self._began = monotonic()
        self._output, self._reading = -1, threading.Lock()
        self._whole_lines = self._printed_earlier = 0

    def run(self, errors: Path, show: Callable[[int], None]) -> Recording:
        """Run the program for at most half of the time limit. Raises `UsageError` and `DoubtError`."""
        recording, words = self._recording, self._scratch.scripts.in_words(self._plan.command)
        ask_for_all_files(self._disk.side)
        self._disk.hook = self._before
        if self._targeted_fault is not None:
            self._disk.let_decide(self._decide)
        self._output, far = os.pipe()
        os.set_blocking(self._output, False)
        with contextlib.ExitStack() as stack:  # it runs from the last line to the first
            stack.callback(os.close, self._output)
            process = start_program(
                self._disk, self._scratch, words, stdin=self._plan.stdin, stdout=far, errors=errors
            )
            stack.callback(self._read)
            stack.callback(process.wait)
            stack.callback(end_program, self._disk)
            self._wait(process, show)
        printed = self._whole_lines if recording.exit_code is None else len(recording.printed)
        self._note_failure()
        last = self._frozen(self._place / "end")
        recording.figures = self._disk.figures()  # `pending` can add a reason
        cuts = (cut for sample in self._samples.values() for _, cut in sample.cuts)
        recording.outside = outside.written(self._disk.side)
        recording.unwatched = unwatched_mappings(self._disk.side)
        recording.kinds = len(self._samples)
        recording.cuts = sorted(cuts, key=lambda cut: cut.position)
        recording.cuts.append(
            Cut(recording.operations, None, printed, last, None, self._printed_earlier)
        )
        return recording

    def _wait(self, process: subprocess.Popen[bytes], show: Callable[[int], None]) -> None:
        recording, ended_s = self._recording, 0.0
        while process.poll() is None or self._disk.is_running:
            known = len(recording.printed)
            self._read()
            show(recording.operations)
            now_s = recording.seconds = monotonic() - self._began
            ended_s = now_s if process.returncode is None else ended_s
            is_idle = now_s > max(ended_s, recording.last_operation_s) + LINGER_S
            is_over = now_s > self._plan.limit_s / 2 or len(recording.printed) > PRINTED_BYTES_MAX
            if is_idle or is_over:
                recording.has_left_children = process.returncode is not None
                break
            if len(recording.printed) == known:  # else the program may be waiting for the pipe
                time.sleep(TICK_S)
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
        position, began = recording.operations, monotonic()
        earlier, self._printed_earlier = self._printed_earlier, printed
        self._note_failure()
        recording.operations += 1
        if position < TRACED_MAX:
            recording.trace.append(Traced(operation, printed))
        kind = self._kinds.of_next(operation)
        if self._targeted_fault is not None and not recording.struck:
            recording.last_operation_s = began - self._began
            return
        recording.cuts_possible += 1
        sample = self._samples.setdefault(kind, _Sample())
        sample.steps += 1
        has_all_output = len(recording.printed) <= PRINTED_BYTES_MAX
        if rank < sample.rank_max and self._has_time_for(sample) and has_all_output:
            if frozen := self._freeze(position):
                self._make_room(size_of(self._place_of(position)))
                cut = Cut(position, operation, printed, frozen, kind, earlier)
                bisect.insort(sample.cuts, (rank, cut), key=lambda ranked: ranked[0])
            self._copying_s += monotonic() - began
        recording.last_operation_s = monotonic() - self._began

    def _decide(self, question: Question) -> Answer:
        assert self._targeted_fault is not None
        recording, operation = self._recording, question.operation
        answer = self._targeted_fault.decide(question)
        if (step := Step(operation, answer.error, answer.room)).is_struck:
            recording.struck.append(step)
        if step.error:
            recording.failed.add(operation.number)
        elif step.room and recording.operations <= TRACED_MAX:
            stored = replace(operation, size=step.room)
            recording.trace[-1] = recording.trace[-1]._replace(operation=stored)
        return answer

    def _has_time_for(self, sample: _Sample) -> bool:
        share = next((x for count, x in _COPYING_SHARES if len(sample.cuts) < count), 0)
        elapsed_s = monotonic() - self._began
        return self._copying_s < _COPYING_S_FREE * self._plan.limit_s + share * elapsed_s

    def _note_failure(self) -> None:
        """Look at the names of the previous operation, which has ended."""
        recording = self._recording
        if not 0 < recording.operations <= TRACED_MAX:
            return
        last = recording.trace[-1].operation
        exists = os.path.lexists(self._scratch.directory / (last.source or last.path))
        if last.kind in (_REMOVALS if exists else _CREATIONS):
            recording.failed.add(last.number)

    def _place_of(self, position: int) -> Path:
        return self._place / f"cut-{position}"

    def _frozen(self, place: Path) -> Pending:
        pending, figures = self._disk.pending(), self._disk.figures()
        self._sharing.trusts_stamps = not (figures.mapped_files or figures.written_back)
        return pending.freeze(place, self._sharing)

    def _freeze(self, position: int) -> Pending | None:
        """Return None if another thread stored into a mapped file meanwhile: that copy never existed."""
        frozen = self._frozen(place := self._place_of(position))
        is_mapped = self._disk.figures().mapped_files
        if is_mapped and fingerprint(frozen.root) != fingerprint(self._scratch.directory):
            remove(place)
            return None
        self._count += 1
        self._bytes += own_size_of(place) + _MEMORY_WEIGHT * frozen.notes.memory_bytes
        return frozen

    def _make_room(self, newest_bytes: int) -> None:
        """Drop older cuts until the bounds hold. The newest stays, because the next one shares its files."""
        bytes_max = min(FROZEN_BYTES_MAX + newest_bytes, self._space)
        while self._count > 1 and (self._count > self._cuts_max or self._bytes > bytes_max):
            sample = max(self._samples.values(), key=lambda one: (len(one.cuts), one.steps))
            sample.rank_max, cut = sample.cuts.pop()
            place = self._place_of(cut.position)
            self._count -= 1
            self._bytes -= own_size_of(place) + _MEMORY_WEIGHT * cut.pending.notes.memory_bytes
            remove(place)
