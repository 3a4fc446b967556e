"""One fault that begins at one chosen operation of a watched program.

    fault = TargetedFault(disk, Target("full", "write", 3))       # the disk is full from the fourth write on
    disk.let_decide(fault.decide)
    ...                                                           # start the program, and wait for its end
    fault.end()
    fault.steps                                                   # each operation, and what the fault did to it

A full disk counts blocks (`full`). If it fills up at a write, half of that write's new blocks are still free. If it
fills up at a new name, it has no free inode either. What the program frees afterwards, it can use again.
All space returns after `Target.refusals` calls have failed.
"""

from collections import Counter
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from cluster.external.tracer import journal
from cluster.external.tracer.disk import Disk
from cluster.external.tracer.dropped import Dropped
from cluster.external.tracer.faults import AS_FAULT, apply_faults
from cluster.external.tracer.full import FullDisk
from cluster.external.tracer.records import Answer, Kind, Operation, Question
from cluster.external.tracer.space import demand_of
from wal.faults.faults import DiskFault, FaultBoard
from wal.faults.space import BLOCK

_FOREVER_MS: Final = 1 << 40


class Target(NamedTuple):
    """A fault, and where it begins. With threads the numbers of operations move, so it counts within one kind."""

    fault: Literal["full", "error", "drop"]
    """drop: an error of a sync that also drops the unsynced data."""
    kind: Kind
    earlier: int
    """How many operations of this kind come first."""
    refusals: int | None = None
    """full: the space returns after so many calls have failed. None: never."""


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


class TargetedFault:
    """The faults of one run. Without a target, it only lists the steps."""

    def __init__(self, disk: Disk, target: Target | None = None) -> None:
        self._root, self._side, self._target = disk.root, disk.side, target
        self._board = FaultBoard()
        self._counts = Counter[Kind]()
        self._refused = 0
        self.steps: list[Step] = []
        self.began: int | None = None
        """The index of the step at which the fault began."""
        self.has_dropped = False
        """Whether data was lost that the program had not written again."""
        self._dropped: Dropped | None = None
        self._space = disk.space = FullDisk(self._board, self._root, unit="blocks")

    def decide(self, question: Question) -> Answer:
        """Answer the tracer, while no other operation runs."""
        operation, target = question.operation, self._target
        answer = Answer(question.ticket)
        if target and can_fail(operation):
            if (operation.kind, self._counts[operation.kind]) == (target.kind, target.earlier):
                self.began = len(self.steps)
                answer = self._begin(target, question)
            self._counts[operation.kind] += 1
            if self.began is not None and target.fault == "full":
                answer = self._space.decide(question)
                self._refused += bool(answer.error)
                if answer.error and self._refused == target.refusals:
                    self._board.heal()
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
            self._space.free_inodes = 0 if kind == "create" else None
            return Answer(question.ticket)
        if target.fault == "drop" and question.handle:
            notes = journal.read_notes(self._root, self._side).files.get(operation.inode, ())
            self._dropped = Dropped(question.handle, notes)
        self._board.set(DiskFault("fail", _FOREVER_MS, on=kind, times=1))
        return apply_faults(self._board, question, self._root)
