"""`RUN_DIR/requests`: the requests that the gateways get while a test observes its program. It has no values.

A gateway appends one line when a request arrives, and another when it ends. So the record also has the requests of a
gateway that is killed. A number in shared memory says how large the file may grow. While it is not positive, a request
costs only the look at that number.
"""

import contextlib
import mmap
import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final, Literal, NamedTuple

import msgspec

from cluster.common.files.copies import Incarnation
from cluster.common.text.plain import printable
from wal.common.system.clock import monotonic_ns

RECORD_BYTES: Final = 2 << 20
"""About 10,000 requests."""
RANGES_MAX: Final = 16
KEY_BYTES_MAX: Final = 200
OK: Final = "ok"
UNANSWERED: Final = f"{OK}, needs no reply"
CANCELLED: Final = "the client gave up"
LOST: Final = "reply lost"
HELD: Final = "held, then no reply"
"""A later outcome replaces it."""
RESET: Final = "connection reset"
APPLIED_LATE: Final = "applied late"
"""It is added to the outcome that the client has got."""
ABANDONED: Final = "abandoned"
"""The client has stopped waiting for a lost reply. That sets `Request.abandoned_s`, and the outcome stays."""
KILLED_BEFORE: Final = "not applied, and its copy was killed"
KILLED_AFTER: Final = "applied, and its copy was killed"
WITH_RECORDS: Final = f"{OK}, with records"
WATCH_EVENT: Final = "WatchEvent"
"""Stands for a method: a message with events that a watch gets."""
_FILE: Final = "requests"

Access = Literal["write", "early write", "read", "local"]
"""An early write is acknowledged before it is replicated. A local request needs no quorum."""
Trait = Literal[
    "several partitions", "leader epoch", "transactional id", "stable offsets", "revision"
]
"""What a request has or asks for, as far as that decides which faults it can get."""
KeyRange = tuple[bytes, bytes]
"""The first key and the bound. A topic is a range with one key."""


def stem(key: bytes) -> bytes:
    """Return a key without its numbers and ids."""
    return re.sub(rb"[0-9a-f-]{8,}|[0-9]+", b"", key)


class Request(msgspec.Struct, omit_defaults=True):
    """One request of a client. On a stream of etcd, each renewal, new watch and `WATCH_EVENT` is one."""

    node: int
    connection: int
    """The client's port."""
    method: str
    began_s: float
    ranges: tuple[KeyRange, ...] = ()
    access: Access = "read"
    deadline_s: float = 0.0
    """How long the client has said that it waits; 0 if it has not."""
    ended_s: float | None = None
    outcome: str = "no reply"
    """`OK`, which a remark may follow, or else the error."""
    fault: int = 0
    """The number of the fault of clients that has hit it."""
    version: int = 0
    """Of a request of Kafka."""
    traits: tuple[Trait, ...] = ()
    copy: int = 0
    """The number of the service's copy that has sent it; 0 for any other client."""
    abandoned_s: float | None = None
    """When the client stopped waiting for its lost reply."""

    @property
    def is_ok(self) -> bool:
        """Whether the client got a reply without an error."""
        return self.outcome.partition(",")[0] == OK

    @property
    def title(self) -> str:
        """The method with the first key or topic: "Put orders/1"."""
        return f"{self.method} {printable(self.ranges[0][0])}" if self.ranges else self.method


class _End(NamedTuple):
    node: int
    began_s: float
    ended_s: float
    outcome: str
    fault: int


_LINES: Final = msgspec.json.Decoder(Request | _End)


def _open_limit(run_dir: Path) -> memoryview:
    """Return one number: the file's size limit, 0 for no record, or minus the time (ns) at which it was reached."""
    with (run_dir / f"{_FILE}.limit").open("a+b") as file:
        file.truncate(8)
        return memoryview(mmap.mmap(file.fileno(), 8)).cast("q")


class RequestWriter:
    """The part of one gateway. A record that cannot be written counts as cut."""

    def __init__(self, run_dir: Path, node: int) -> None:
        """Raises OSError."""
        self._node, self._limit = node, _open_limit(run_dir)
        self._file = os.open(run_dir / _FILE, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)

    @property
    def is_on(self) -> bool:
        """Whether `begin` should be called."""
        return self._limit[0] > 0

    def begin(
        self,
        connection: int,
        method: str,
        ranges: Iterable[KeyRange],
        access: Access,
        deadline_s: float = 0,
        *,
        version: int = 0,
        traits: tuple[Trait, ...] = (),
        incarnation: Incarnation | None = None,
    ) -> float:
        """Record a request, and return its time for `end`."""
        kept = [*dict.fromkeys(ranges)][:RANGES_MAX]
        short = tuple((key[:KEY_BYTES_MAX], bound[: KEY_BYTES_MAX + 1]) for key, bound in kept)
        now_s = monotonic_ns() / 1e9
        request = Request(self._node, connection, method, now_s, short, access, deadline_s)
        request.version, request.traits = version, traits
        request.copy = incarnation.copy if incarnation else 0
        self._add(request)
        return now_s

    def end(self, began_s: float, outcome: str, fault: int = 0) -> None:
        """Record the outcome of a request; with a time of 0, nothing. For any thread."""
        if began_s:
            self._add(_End(self._node, began_s, monotonic_ns() / 1e9, outcome[:200], fault))

    def _add(self, line: Request | _End) -> None:
        has_room = False
        with contextlib.suppress(OSError):
            os.write(self._file, msgspec.json.encode(line) + b"\n")
            has_room = os.lseek(self._file, 0, os.SEEK_CUR) < self._limit[0]
        if not has_room and self.is_on:
            self._limit[0] = -monotonic_ns()


class RequestRecord:
    """The part of the test. Its times are seconds since `origin_ns`, on the monotonic clock."""

    def __init__(self, run_dir: Path, origin_ns: int) -> None:
        """Begin an empty record. Raises OSError."""
        self.cuts: list[float] = []
        """When the record was full."""
        self._path, self._limit, self._origin_s = (
            run_dir / _FILE,
            _open_limit(run_dir),
            origin_ns / 1e9,
        )
        self._path.write_bytes(b"")
        self.extend()

    def extend(self) -> None:
        """Record up to `RECORD_BYTES` more from now on."""
        self._note_cut()
        self._limit[0] = self._path.stat().st_size + RECORD_BYTES

    def stop(self) -> None:
        """Record no further request."""
        self._note_cut()
        self._limit[0] = 0

    def read(self) -> list[Request]:
        """Return the requests so far, in the order of their arrival."""
        self._note_cut()
        found: dict[tuple[int, float], Request] = {}
        with contextlib.suppress(FileNotFoundError), self._path.open("rb") as lines:
            for line in lines:
                with contextlib.suppress(msgspec.DecodeError):  # it is being written
                    one = _LINES.decode(line)
                    if isinstance(one, Request):
                        found[one.node, one.began_s] = one
                        one.began_s = self._at(one.began_s)
                    elif request := found.get((one.node, one.began_s)):
                        self._complete(request, one)
        return list(found.values())

    def _complete(self, request: Request, end: _End) -> None:
        if end.outcome == APPLIED_LATE:
            request.outcome += f"; {APPLIED_LATE}, at {self._at(end.ended_s):.3f} s"
        elif end.outcome == ABANDONED:
            request.abandoned_s = self._at(end.ended_s)
        else:
            request.ended_s = self._at(end.ended_s)
            request.outcome, request.fault = end.outcome, end.fault

    def _at(self, clock_s: float) -> float:
        return round(clock_s - self._origin_s, 6)

    def _note_cut(self) -> None:
        if (limit := self._limit[0]) < 0:
            self._limit[0] = 0
            self.cuts.append(self._at(-limit / 1e9))
