"""The client of etcd's JSON gateway, for loads, tests and benchmarks. The members of PySyncObj answer the same requests."""

import contextlib
import http.client
import json
import math
import threading
from base64 import b64decode, b64encode
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from cluster.client.types import (
    ClientError,
    DefiniteError,
    GetResult,
    IndefiniteError,
    Range,
    RangeResult,
    prefix_end,
)
from cluster.common.files.endpoints import HOST
from node.kv.commands import Opcode, Operation, OutcomeCode
from node.kv.model import KeyValue
from node.kv.outcomes import Outcome
from node.system.waiting import readable
from wal.common.system import clock

TIMEOUT_S: Final = 1.0
"""After this time a client gives up, and asks another member next."""
KEPT_S: Final = 1.0
"""How long a connection is used. Some faults only hit a new one."""
_OPERATIONS_MAX: Final = 128
"""etcd's default limit for the comparisons of a transaction, and for its writes."""
_BALLAST: Final = b"raftdeck-ballast/"
_BALLAST_KEYS: Final = 2 * _OPERATIONS_MAX
"""So an expensive transaction makes every member read up to 128 * 256 = 32,768 keys."""


class Connections:
    """A pool of HTTP connections. Each is reused for up to `kept_s` seconds.

    Reuse matters while a fault is injected: each new connection then makes the fault's proxy list the machine's
    sockets.
    """

    def __init__(self, kept_s: float = math.inf) -> None:
        self._kept_s = kept_s
        self._idle: dict[str, list[tuple[float, http.client.HTTPConnection]]] = {}
        """By address, with the time until which each may be used."""

    def post(self, address: str, path: str, body: object, timeout_s: float) -> dict[str, Any]:
        """POST `body` as JSON to `address` (HOST:PORT), and return the decoded answer. Any thread may call this.

        Raises OSError if connecting failed, so that nothing was sent. Any later failure raises `IndefiniteError`.
        """
        until_s, link = self._take(address, timeout_s)
        try:
            link.request("POST", path, json.dumps(body).encode())
            response = link.getresponse()
            answer: dict[str, Any] = json.loads(response.read())
        except (OSError, ValueError, http.client.HTTPException) as error:
            link.close()
            raise IndefiniteError(str(error)) from None
        # Return the connection to the pool if it worked, is still open, and is not too old.
        if response.status == 200 and link.sock and clock.monotonic() < until_s:
            self._idle[address].append((until_s, link))
        else:
            link.close()
        if response.status != 200:
            raise IndefiniteError(answer.get("message", response.reason))
        return answer

    def _take(self, address: str, timeout_s: float) -> tuple[float, http.client.HTTPConnection]:
        """Return an open connection, and until when it may be kept. Reuse an idle one if possible."""
        idle = self._idle.setdefault(address, [])
        with contextlib.suppress(IndexError):  # none is left; another thread may take the last one
            while True:
                until_s, link = idle.pop()
                # An idle socket is readable only if the server has closed it.
                if clock.monotonic() < until_s and not readable([link.sock], 0):
                    link.sock.settimeout(timeout_s)
                    return until_s, link
                link.close()
        link = http.client.HTTPConnection(address, timeout=timeout_s)
        link.connect()
        return clock.monotonic() + self._kept_s, link

    def close(self) -> None:
        """Close the idle connections."""
        for idle in self._idle.values():
            while idle:
                _, link = idle.pop()
                link.close()


@dataclass(slots=True)
class _Expense:
    """What the clients of one cluster share about expensive writes."""

    lock: threading.Lock = field(default_factory=threading.Lock)
    cheap_until_s: float = 0
    """Until this time, all writes are ordinary."""
    has_ballast: bool = False
    """Whether the filler keys that the slow comparisons read have been written."""


@dataclass(slots=True)
class Gateway:
    """A key-value client of the etcd members that listen on `ports`.

    It never repeats a write, because etcd has no sessions that would recognize the duplicate. `_target` is the index
    of the member to ask next.
    """

    ports: Sequence[int]
    _target: int = 0
    takes_turns: bool = field(default=False, kw_only=True)
    """Whether each request goes to the next member. Otherwise only a failure changes the member."""
    timeout_s: float = field(default=TIMEOUT_S, kw_only=True)
    expensive_percent: int = field(default=0, kw_only=True)
    """For at most this share of the time, one write is under way with true comparisons that are slow to apply."""
    connections: Connections = field(default_factory=lambda: Connections(0), kw_only=True)
    _expense: _Expense = field(default_factory=_Expense, kw_only=True)

    def member(self) -> Gateway:
        """Return a client of only the member that is asked next."""
        return self.only(self._target)

    def only(self, place: int) -> Gateway:
        """Return a client of one of the members."""
        return replace(self, ports=[self.ports[place % len(self.ports)]], _target=0)

    def ask(self, path: str, **fields: bytes) -> dict[str, Any]:
        """Send a request. Raises `ClientError`."""
        return self.send(path, encoded(**fields))

    def send(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Send a request with already encoded fields to one member, and return the answer.

        After a failure, the next request goes to the next member. Raises `DefiniteError` if the request was not
        sent, and otherwise `IndefiniteError`.
        """
        target = self._target
        if self.takes_turns:
            self._target = (target + 1) % len(self.ports)
        address = f"{HOST}:{self.ports[target]}"
        try:
            return self.connections.post(address, f"/v3/{path}", body, self.timeout_s)
        except (OSError, IndefiniteError) as error:
            self._target = (target + 1) % len(self.ports)
            if isinstance(error, IndefiniteError):
                raise IndefiniteError("no answer") from None
            # `post` raises OSError only if it could not connect, so nothing was sent.
            raise DefiniteError(f"not connected: {error}") from None

    def try_put(self, key: bytes, value: bytes) -> bool:
        """Set a key, and tell whether the write was acknowledged."""
        try:
            self.ask("kv/put", key=key, value=value)
        except ClientError:
            return False
        return True

    def put(self, key: bytes, value: bytes) -> Outcome:
        """Set a key.

        If an expensive write is due (see `expensive_percent`), send it in a deliberately slow transaction.
        """
        with self._padding() as padding:
            if padding:
                return self._commit(padding, [{"request_put": encoded(key=key, value=value)}])
        return Outcome(
            OutcomeCode.OK, int(self.ask("kv/put", key=key, value=value)["header"]["revision"])
        )

    def get(self, key: bytes) -> GetResult:
        """Read a key."""
        # Appending a zero byte gives the next possible key, so the range holds only `key`.
        found = self.range(Range(key, key + b"\0"))
        return GetResult(found.revisions[0], next(iter(found.items), None))

    def range(self, query: Range) -> RangeResult:
        """Read several keys."""
        answer = self.ask("kv/range", key=query.start, range_end=query.end)
        items = tuple(item_of(fields, KeyValue) for fields in answer.get("kvs", ()))
        return RangeResult((int(answer["header"]["revision"]),), items, more=False)

    def batch(self, operations: Sequence[Operation]) -> Outcome:
        """Apply compare-and-set operations atomically, as one etcd transaction.

        Raises `DefiniteError` for other kinds.
        """
        compares = []
        puts = []
        for operation in operations:
            if operation.opcode != Opcode.CAS:
                raise DefiniteError("this client's transactions can only compare and set")
            key, expected, value = operation.body
            if operation.flags:  # the key must be absent
                compares.append({"target": "VERSION", "version": 0, **encoded(key=key)})
            else:
                compares.append({"target": "VALUE", **encoded(key=key, value=expected)})
            puts.append({"request_put": encoded(key=key, value=value)})
        return self.transact(compares, puts)

    def transact(self, compares: Sequence[object], steps: Sequence[object]) -> Outcome:
        """Send a transaction whose parts are encoded already.

        If an expensive write is due, add slow comparisons to it.
        """
        with self._padding() as padding:
            # The real comparisons replace some of the padding, to stay within etcd's limit.
            return self._commit([*padding[len(compares) :], *compares], steps)

    @contextlib.contextmanager
    def _padding(self) -> Iterator[list[object]]:
        """Yield the slow comparisons that make the next write expensive for etcd, or [] for an ordinary write.

        Expensive writes may fill only `expensive_percent` of the time. At 10 %, an expensive write of 1 s is followed
        by 9 s of ordinary ones. etcd applies a write even if its client has given up, so without this pause its
        backlog would grow without end.
        """
        began_s = clock.monotonic()
        percent = self.expensive_percent
        shared = self._expense
        is_due = percent and began_s >= shared.cheap_until_s
        if not is_due or not shared.lock.acquire(blocking=False):  # one expensive write at a time
            yield []
            return
        try:
            yield self._slow_comparisons()
        finally:
            # The write and the pause together last 100 / percent times as long as the write alone.
            shared.cheap_until_s = began_s + (clock.monotonic() - began_s) * 100 / percent
            shared.lock.release()

    def _slow_comparisons(self) -> list[object]:
        """Return comparisons that are always true but slow to evaluate, because each reads all *ballast* keys.

        The ballast keys are filler that exists only for this purpose. The first call writes them.
        """
        if not self._expense.has_ballast:
            puts = [
                {"request_put": encoded(key=b"%s%d" % (_BALLAST, n))} for n in range(_BALLAST_KEYS)
            ]
            try:
                for first in range(0, _BALLAST_KEYS, _OPERATIONS_MAX):
                    self._commit([], puts[first : first + _OPERATIONS_MAX])
            except ClientError as error:
                raise DefiniteError(f"not sent, because the ballast is missing: {error}") from None
            self._expense.has_ballast = True
        span = encoded(key=_BALLAST, range_end=prefix_end(_BALLAST))
        # "Every ballast key has a version below 2^50": no key is written that often.
        always_true = {"target": "VERSION", "result": "LESS", "version": 1 << 50, **span}
        return [always_true] * _OPERATIONS_MAX

    def _commit(self, compares: Sequence[object], steps: Sequence[object]) -> Outcome:
        """Send a transaction. Its outcome is BATCH_ABORTED if a comparison was false."""
        answer = self.send("kv/txn", {"compare": compares, "success": steps})
        code = OutcomeCode.OK if answer.get("succeeded") else OutcomeCode.BATCH_ABORTED
        return Outcome(code, int(answer["header"]["revision"]))


def encoded(**fields: bytes) -> dict[str, str]:
    """Return fields of bytes as the gateway expects them."""
    return {name: b64encode(value).decode() for name, value in fields.items()}


def item_of[T: KeyValue](fields: Mapping[str, Any], kind: type[T]) -> T:
    """Decode a key of an answer. The gateway leaves out fields that are empty or 0."""
    numbers = (int(fields.get(name, 0)) for name in ("create_revision", "mod_revision", "version"))
    return kind(b64decode(fields["key"]), b64decode(fields.get("value", "")), *numbers)
