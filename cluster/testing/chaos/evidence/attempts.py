"""Who asked which node when, and whether it worked: the part of a history that shows what a run has exercised.

A run asks this while it goes on, and its judge asks it again of the file.
"""

import math
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Final, TextIO, override

from cluster.external.maelstrom.services import ErrorCode
from cluster.testing.chaos.workloads.last_reads import is_change
from cluster.testing.chaos.workloads.messages import error_name
from cluster.testing.check.history import History, Operation, Status
from cluster.testing.check.recorder import HistoryRecorder

_UNSENT: Final = error_name(ErrorCode.NODE_NOT_FOUND.value)


@dataclass(slots=True)
class Attempt:
    """One operation. Times are seconds since the run began."""

    kind: str
    node: str
    """Empty if the client chooses the node itself."""
    is_change: bool
    began_s: float
    ended_s: float = math.inf
    is_ok: bool = False
    refusal: str = ""
    """Its error, if it certainly had no effect."""

    @property
    def is_sent(self) -> bool:
        """Whether its client had a way to the node."""
        return not self.refusal.startswith(_UNSENT)


def attempts_of(history: History) -> list[Attempt]:
    """Return the operations of a history, in the order in which they began."""
    found = []
    for op in history.operations:
        attempt = _begun(op, (op.call_ns or 0) / 1e9)
        attempt.ended_s = math.inf if op.ret_ns is None else op.ret_ns / 1e9
        attempt.is_ok = op.status is Status.OK
        attempt.refusal = (op.error or "") if op.status is Status.FAIL else ""
        found.append(attempt)
    return found


def _begun(op: Operation, at_s: float) -> Attempt:
    return Attempt(op.f, str(op.process).partition("@")[2], is_change(op), at_s)


class AttemptRecorder(HistoryRecorder):
    """Also keeps in memory what `attempts_of` would read from its stream. One thread at a time records."""

    def __init__(
        self,
        stream: TextIO,
        clock: Callable[[], int],
        model: str,
        *,
        consistency: str | None = None,
    ) -> None:
        super().__init__(stream, self._tick, model, consistency=consistency)
        self.attempts: list[Attempt] = []
        self._source, self._line_s = clock, 0.0
        self._running: dict[int, Attempt] = {}

    @override
    def invoke(
        self, f: str, key: Hashable, value: Hashable = None, *, name: str | None = None
    ) -> int:
        """See `HistoryRecorder`."""
        process = super().invoke(f, key, value, name=name)
        self._running[process] = _begun(Operation(0, name, f, key, value, 0), self._line_s)
        self.attempts.append(self._running[process])
        return process

    @override
    def ok(self, process: int, value: Hashable, position: int | None = None) -> None:
        """See `HistoryRecorder`."""
        super().ok(process, value, position)
        self._finish(process).is_ok = True

    @override
    def fail(self, process: int, error: str) -> None:
        """See `HistoryRecorder`."""
        super().fail(process, error)
        self._finish(process).refusal = error

    @override
    def info(self, process: int, error: str) -> None:
        """See `HistoryRecorder`."""
        super().info(process, error)
        self._finish(process)

    def _finish(self, process: int) -> Attempt:
        attempt = self._running.pop(process)
        attempt.ended_s = self._line_s
        return attempt

    def _tick(self) -> int:
        """Return the time of a line, and keep it."""
        now_ns = self._source()
        self._line_s = now_ns / 1e9
        return now_ns
