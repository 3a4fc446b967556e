"""Keeps a command's output: its bytes in a file, and a bounded choice of its lines, with their times, for the report."""

import re
import threading
from collections import deque
from collections.abc import Callable, Iterator
from typing import BinaryIO, Final

from cluster.common.text.plain import printable
from node.system import cluster_time

OUTPUT: Final = "output.log"
FILE_BYTES_MAX: Final = 64 << 20
LINE_BYTES_MAX: Final = 500
BURST_LINES: Final = 2_000
LINES_PER_S: Final = 5
LAST_LINES: Final = 200
"""A flood is thinned out, so that the report has lines from the time of every fault, and from the end. An hour makes
at most 20,200 lines, or 10 MB."""
_ESCAPES: Final = re.compile(rb"\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)")

_Line = tuple[int, float, bytes]
"""Number, Unix time and content."""


class Transcript:
    """For any thread."""

    def __init__(
        self,
        file: BinaryIO,
        clock: Callable[[], float] = cluster_time.unix_s,
        *,
        name: str = OUTPUT,
    ) -> None:
        """`file` has no buffer, and this `name`."""
        self._name = name
        self.problem = ""
        """Why the file is incomplete."""
        self._file, self._clock = file, clock
        self._lock = threading.Lock()
        self._unfinished: dict[int, tuple[float, bytes]] = {}
        self._kept: list[_Line] = []
        self._last: deque[_Line] = deque(maxlen=LAST_LINES)
        self._count = 0
        self._credit, self._credited_s = float(BURST_LINES), clock()

    def add(self, stream: int, chunk: bytes) -> None:
        """Take the next bytes of a stream."""
        with self._lock:
            self._store(chunk)
            now = self._clock()
            *lines, rest = (self._unfinished.pop(stream, (now, b""))[1] + chunk).split(b"\n")
            if rest:
                self._unfinished[stream] = now, _shortened(rest)
            earned = max(0, now - self._credited_s) * LINES_PER_S
            self._credit, self._credited_s = min(BURST_LINES, self._credit + earned), now
            places = range(len(lines))
            first = places[: int(self._credit)]
            for store, chosen in ((self._kept, first), (self._last, places[-LAST_LINES:])):
                store.extend((self._count + n, now, _shortened(lines[n])) for n in chosen)
            self._credit -= len(first)
            self._count += len(lines)

    def lines(self) -> Iterator[tuple[float, str]]:
        """Yield the Unix time and the text of each line that was kept, and of a remark for each gap."""
        with self._lock:
            kept = sorted({*self._kept, *self._last})
            unfinished = sorted(self._unfinished.values())
        expected = 0
        for number, unix_s, line in kept:
            if number > expected:
                yield unix_s, f"[lines left out: {number - expected:,}; see {self._name}]"
            yield unix_s, _text(line)
            expected = number + 1
        for unix_s, line in unfinished:
            yield unix_s, _text(line)

    def _store(self, chunk: bytes) -> None:
        if self.problem:
            return
        try:
            room = FILE_BYTES_MAX - self._file.tell()
            self._file.write(chunk[:room])
            if len(chunk) > room:
                self.problem = f"{self._name} has only the first {FILE_BYTES_MAX >> 20} MiB"
        except OSError as error:
            self.problem = f"{self._name} is incomplete: {error.strerror}"


def _shortened(line: bytes) -> bytes:
    """Of a progress bar, only the last state stays."""
    begin = line.rstrip(b"\r").rfind(b"\r") + 1
    return line[begin : begin + LINE_BYTES_MAX + 1]


def _text(line: bytes) -> str:
    text = printable(_ESCAPES.sub(b"", line.rstrip(b"\r")), keep="\t")
    return text[:LINE_BYTES_MAX] + ("…" if max(len(line), len(text)) > LINE_BYTES_MAX else "")
