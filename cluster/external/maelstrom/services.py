"""The services that every guest can call: lin-kv, seq-kv, lww-kv and lin-tso.

The three stores share one API (read, write, cas) and differ in what a request may see:

    lin-kv   always the newest state
    seq-kv   any recent state, but never an older one than its caller saw before
    lww-kv   one of two replicas, which exchange their writes now and then; the later write wins

The weak stores use their freedom on purpose, so that a node that expects too much of them fails.
There is no I/O here, and the seed decides all chance.
"""

import json
import random
from collections import deque
from collections.abc import Mapping
from enum import IntEnum
from itertools import count, islice
from typing import Any, Final, override

Body = dict[str, Any]

SERVICES: Final = ("lin-kv", "seq-kv", "lww-kv", "lin-tso")
STORE_BYTES_MAX: Final = 128 << 20
"""Keys and values of one store as JSON, plus `_ENTRY_BYTES` for each key."""
_ENTRY_BYTES: Final = 150
_STATES: Final = 32
"""States of seq-kv that a request can see, including the newest."""
_MERGE_CHANCE: Final = 0.25
"""Before this share of the requests, the replicas of lww-kv exchange their writes."""


class ErrorCode(IntEnum):
    """The error codes of the protocol. Codes from 1000 on are the user's own."""

    TIMEOUT = 0
    NODE_NOT_FOUND = 1
    NOT_SUPPORTED = 10
    TEMPORARILY_UNAVAILABLE = 11
    MALFORMED_REQUEST = 12
    CRASH = 13
    ABORT = 14
    KEY_DOES_NOT_EXIST = 20
    KEY_ALREADY_EXISTS = 21
    PRECONDITION_FAILED = 22
    TXN_CONFLICT = 30


DEFINITE: Final = frozenset(ErrorCode) - {ErrorCode.TIMEOUT, ErrorCode.CRASH}
"""Codes which promise that the request had no effect. After any other code, it may have had one."""


def error_body(code: ErrorCode, text: str) -> Body:
    """Return the body of an error message, without `in_reply_to`."""
    return {"type": "error", "code": int(code), "text": text}


def _text(value: Any) -> str:
    """Return a value in the form that is stored and compared, in which 1, 1.0 and true differ."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"))


def _apply(request: Mapping[str, Any], held: str | None) -> tuple[Body, str | None]:
    """Return the reply to a request and the new value of its key. None stands for a missing key."""
    kind = request["type"]
    if kind == "write":
        return {"type": "write_ok"}, _text(request.get("value"))
    if held is None:
        if kind == "cas" and request.get("create_if_not_exists"):
            return {"type": "cas_ok"}, _text(request.get("to"))
        return error_body(ErrorCode.KEY_DOES_NOT_EXIST, "the key does not exist"), None
    if kind == "read":
        return {"type": "read_ok", "value": json.loads(held)}, held
    expected = _text(request.get("from"))
    if held != expected:
        text = f"the key holds {held:.200}, not {expected:.200}"
        return error_body(ErrorCode.PRECONDITION_FAILED, text), held
    return {"type": "cas_ok"}, _text(request.get("to"))


class _FullError(Exception):
    """A write would exceed `STORE_BYTES_MAX`."""


class _Linearizable:
    """lin-kv, and the newest state of the other stores."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._values: dict[str, str] = {}
        self._bytes = 0

    def run(self, caller: str, key: str, request: Mapping[str, Any]) -> Body:
        held = self._values.get(key)
        reply, value = _apply(request, held)
        if value is not None and value != held:
            self._store(key, value)
        return reply

    def _store(self, key: str, value: str) -> None:
        held = self._values.get(key)
        grown = len(value) + (len(key) + _ENTRY_BYTES if held is None else -len(held))
        if self._bytes + grown > STORE_BYTES_MAX:
            raise _FullError
        self._bytes += grown
        self._values[key] = value


class _Sequential(_Linearizable):
    """seq-kv. A request that changes nothing in an old state is answered from that state."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self._undo: deque[tuple[str, str | None]] = deque(maxlen=_STATES - 1)
        """The key and the previous value of each recent change, the newest first."""
        self._newest = 0
        self._seen: dict[str, int] = {}

    @override
    def run(self, caller: str, key: str, request: Mapping[str, Any]) -> Body:
        oldest = max(self._seen.get(caller, 0), self._newest - len(self._undo))
        state = self._rng.randint(oldest, self._newest)
        held = self._values.get(key)
        for changed, before in islice(self._undo, self._newest - state):
            if changed == key:
                held = before
        reply, value = _apply(request, held)
        if value != held:
            reply, state = super().run(caller, key, request), self._newest
        self._seen[caller] = state
        return reply

    @override
    def _store(self, key: str, value: str) -> None:
        before = self._values.get(key)
        super()._store(key, value)
        self._undo.appendleft((key, before))
        self._newest += 1


class _LastWriteWins(_Linearizable):
    """lww-kv. The inherited values are those on which the replicas agree after their next merge."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self._stale: tuple[dict[str, str | None], ...] = ({}, {})
        """For each replica, its values of the keys that the other one wrote last."""

    @override
    def run(self, caller: str, key: str, request: Mapping[str, Any]) -> Body:
        if self._rng.random() < _MERGE_CHANCE:
            self._stale = ({}, {})
        here, there = self._rng.sample(self._stale, 2)
        newest = self._values.get(key)
        reply, value = _apply(request, here.get(key, newest))
        if reply["type"] in ("write_ok", "cas_ok"):
            assert value is not None
            self._store(key, value)
            here.pop(key, None)
            there.setdefault(key, newest)
        return reply


class Services:
    """The state of all four services. One thread calls it."""

    def __init__(self, seed: int = 0) -> None:
        kinds = {"lin-kv": _Linearizable, "seq-kv": _Sequential, "lww-kv": _LastWriteWins}
        self._stores = {name: kind(random.Random(f"{seed}/{name}")) for name, kind in kinds.items()}
        self._timestamps = count()

    def answer(self, service: str, caller: str, body: Mapping[str, Any]) -> Body:
        """Return the body of the reply that one of `SERVICES` gives to the node `caller`."""
        reply = self._run(service, caller, body)
        if body.get("msg_id") is not None:
            reply["in_reply_to"] = body["msg_id"]
        return reply

    def _run(self, service: str, caller: str, body: Mapping[str, Any]) -> Body:
        kind = body.get("type")
        known = ("ts",) if service == "lin-tso" else ("read", "write", "cas")
        if kind not in known:
            text = f"{service} has no request {kind!r:.80}; it knows {', '.join(known)}"
            return error_body(ErrorCode.NOT_SUPPORTED, text)
        if kind == "ts":
            return {"type": "ts_ok", "ts": next(self._timestamps)}
        if "key" not in body:
            return error_body(ErrorCode.MALFORMED_REQUEST, f"{kind} needs the field 'key'")
        try:
            return self._stores[service].run(caller, _text(body["key"]), body)
        except RecursionError:
            return error_body(ErrorCode.MALFORMED_REQUEST, "a value is nested too deeply")
        except _FullError:
            text = f"{service} is full: it holds at most {STORE_BYTES_MAX >> 20} MiB"
            return error_body(ErrorCode.ABORT, text)
