"""Records the history of a load for `raftdeck check`: the file of `raftdeck load --history`.

Each key is a register. The history stores the first 16 digits of a value's SHA-256 instead of the value; two
values have the same ones once in 10^19. Each run has its own prefix for keys. So no earlier run has written
to them, and every register begins as nil.
"""

import hashlib
import os
import time
from typing import TYPE_CHECKING, Final, TextIO

from msgspec import structs

from cluster.client.types import GetResult
from cluster.testing.check.recorder import HistoryRecorder

if TYPE_CHECKING:
    from cluster.client.types import ClientError
    from node.kv.outcomes import Outcome

HISTORY_MODEL: Final = "register"
_DIGITS: Final = 16


class LoadHistory:
    """Records the operations of one run (an `Observer`). Memory: one entry per pending operation.

    If the stream fails (OSError: the disk is full), the recording ends and the client continues.
    `failure` has the reason.
    """

    def __init__(self, stream: TextIO) -> None:
        """Write the first line. Raises OSError."""
        self._stream = stream
        self._recorder = HistoryRecorder(stream, time.monotonic_ns, HISTORY_MODEL)
        self.prefix = b"h%s-" % os.urandom(4).hex().encode()
        """The beginning of all keys of this run."""
        self.failure: OSError | None = None

    def submitted(self, key: bytes, value: bytes | None) -> int:
        """Record the start of a put, or of a get (value None).

        Return its process, or -1 after a failure.
        """
        if self.failure is not None:
            return -1
        try:
            if value is None:
                return self._recorder.invoke("read", key, None)
            return self._recorder.invoke("write", key, _digest(value))
        except OSError as error:
            self.failure = error
            return -1

    def answered(self, process: int, answer: Outcome | GetResult | ClientError) -> None:
        """Record the result of an operation. Called on the client's thread."""
        if process < 0 or self.failure is not None:
            return
        if isinstance(answer, GetResult) and answer.item is not None:
            seen = _digest(answer.item.value)
            answer = structs.replace(answer, item=structs.replace(answer.item, value=seen.encode()))
        try:
            self._recorder.answered(process, answer)
        except OSError as error:
            self.failure = error

    def flush(self) -> None:
        """Pass the lines to the operating system, so that they survive if the run is killed."""
        if self.failure is None:
            try:
                self._stream.flush()
            except OSError as error:
                self.failure = error


def _digest(value: bytes) -> str:
    return hashlib.sha256(value).hexdigest()[:_DIGITS]
