"""Records a history while it happens, for `raftdeck load` and for tests.

    recorder = HistoryRecorder(stream, time.monotonic_ns, "register")
    process = recorder.invoke("write", key, value)      # before the request is sent
    recorder.answered(process, outcome)                  # or .ok, .fail, .info

`invoke` returns a free process number, so any number of operations can run at once. If the outcome
of an operation is unknown, its process number is never used again, because the operation stays
open.

The lines are `raftdeck.history/1` (see `formats/read_json`). Any thread may call the methods. An
invocation is recorded before the request is sent and a completion after the answer arrived, so the
recorded interval always contains the real one.
"""

import heapq
import json
import threading
from collections.abc import Callable, Hashable
from typing import TextIO

from cluster.client.types import DefiniteError, GetResult
from cluster.common.arguments import check_function, check_has
from cluster.testing.check.formats.exports import line_of
from cluster.testing.check.formats.read_json import HISTORY_SCHEMA
from cluster.testing.check.history import NEMESIS, Event, EventType
from node.kv.commands import OutcomeCode
from node.kv.outcomes import Outcome


class HistoryRecorder:
    """Writes one line per event. `clock` returns ns; `model` is the data type.

    `consistency` is the level that a history of transactions must satisfy, if not the strictest.
    """

    def __init__(
        self,
        stream: TextIO,
        clock: Callable[[], int],
        model: str,
        *,
        consistency: str | None = None,
    ) -> None:
        check_has("stream", stream, "write", "an open text file")
        check_function("clock", clock)
        self._stream = stream
        self._clock = clock
        self._lock = threading.Lock()
        self._free: list[int] = []
        self._processes = 0
        self._open: dict[int, tuple[str, Hashable, Hashable]] = {}
        self._names: dict[int, str] = {}
        level = {"consistency": consistency} if consistency else {}
        stream.write(json.dumps({"schema": HISTORY_SCHEMA, "model": model, **level}) + "\n")

    def invoke(
        self, f: str, key: Hashable, value: Hashable = None, *, name: str | None = None
    ) -> int:
        """Record the begin of an operation, before it is sent. Return its process number.

        The history shows `name` instead of that number. One name has one operation at a time.
        """
        with self._lock:
            if self._free:
                process = heapq.heappop(self._free)
            else:
                process, self._processes = self._processes, self._processes + 1
            self._open[process] = (f, key, value)
            if name is not None:
                self._names[process] = name
            self._write(process, EventType.INVOKE, value)
            return process

    def ok(self, process: int, value: Hashable, position: int | None = None) -> None:
        """Record that an operation happened, and what it returned."""
        self._end(process, EventType.OK, value, position)

    def fail(self, process: int, error: str) -> None:
        """Record that an operation certainly did not happen."""
        self._end(process, EventType.FAIL, self._operation(process)[2], None, error)

    def info(self, process: int, error: str) -> None:
        """Record that the outcome of an operation is unknown."""
        self._end(process, EventType.INFO, self._operation(process)[2], None, error)

    def answered(self, process: int, answer: Outcome | GetResult | BaseException) -> None:
        """Record the answer of the key-value store; its revision is the position.

        A write that ended with ABSENT or CONFLICT changed nothing, so it is recorded as failed.
        """
        f, _, value = self._operation(process)
        if isinstance(answer, GetResult):
            item = answer.item
            self.ok(process, None if item is None else item.value, answer.revision)
        elif isinstance(answer, Outcome):
            if answer.code == OutcomeCode.OK:
                self.ok(process, value, answer.revision)
            else:
                self.fail(process, OutcomeCode(answer.code).name.lower())
        elif isinstance(answer, DefiniteError) or f in ("read", "get"):
            self.fail(process, str(answer))
        else:
            self.info(process, str(answer))

    def fault(self, f: str, value: Hashable = None) -> None:
        """Record a fault that was injected into the cluster."""
        with self._lock:
            event = Event(NEMESIS, EventType.INFO, f, value, None, self._clock())
            self._stream.write(line_of(event) + "\n")

    def _operation(self, process: int) -> tuple[str, Hashable, Hashable]:
        if process not in self._open:
            raise KeyError(
                f"process {process!r} has no open operation; use the result of invoke once"
            )
        return self._open[process]

    def _end(
        self,
        process: int,
        type_: EventType,
        value: Hashable,
        position: int | None,
        error: str | None = None,
    ) -> None:
        with self._lock:
            self._write(process, type_, value, position, error)
            del self._open[process]
            self._names.pop(process, None)
            if type_ is not EventType.INFO:
                heapq.heappush(self._free, process)

    def _write(
        self,
        process: int,
        type_: EventType,
        value: Hashable,
        position: int | None = None,
        error: str | None = None,
    ) -> None:
        f, key, _ = self._operation(process)
        shown = self._names.get(process, process)
        event = Event(shown, type_, f, value, key, self._clock(), position, error)
        self._stream.write(line_of(event) + "\n")
