"""A real etcd as the target of the cluster's own load (`cluster.emulator.load.live.Target`).

It uses etcd's JSON gateway, which needs no extra. etcd keeps every revision until its quota of 2 GiB is full, so
the target compacts the history. That would also take the history of a user's keys, so beside those it stops instead.
"""

import contextlib
import threading
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import chain
from pathlib import Path
from typing import Any, Final

from cluster.client.etcd import Connections, encoded, item_of
from cluster.client.types import ClientError, DefiniteError, IndefiniteError, prefix_end
from cluster.common.files.network import read_machines
from cluster.emulator.load.audit import PREFIX, SERIAL_BYTES
from node.hardware.machines import Hardware
from node.kv.commands import OutcomeCode
from node.kv.model import KeyValue
from node.kv.outcomes import Outcome
from wal.common.system.clock import monotonic

CONNECTIONS_MAX: Final = 256
"""Each put under way takes a thread and a connection. Further puts wait for one."""
TIMEOUT_S: Final = 3.0
"""More than an election. Then the target looks for the leader again."""
STATUS_TIMEOUT_S: Final = 0.5
_HARDWARE_AGE_S_MAX: Final = 0.25
_TIMEOUT_FACTOR: Final = 3
"""On emulated hardware, timeouts are so many times as long. etcd itself gives a put up after 7 s."""
HISTORY_BYTES: Final = 32 << 20
"""etcd keeps between one and two times this much of the load's history."""
QUOTA_BYTES: Final = 2 << 30
"""The default of etcd. Before version 3.6, it does not report its quota."""
_OTHER_KEYS: Final = (b"\0", PREFIX), (PREFIX[:-1] + bytes([PREFIX[-1] + 1]), b"\0")
_FULL: Final = (
    "half of etcd's quota is in use, and it holds keys that you wrote; compact and defragment it"
)
_REVISION_BYTES: Final = 256
"""About what etcd needs for a revision, besides its value."""


class EtcdTarget:
    """Talks to the leader, and never repeats a put. Any thread may call it."""

    def __init__(self, addresses: Sequence[str], *, run_dir: Path | None = None) -> None:
        self._run_dir, self._read_at_s = run_dir, 0.0
        self._hardware: Hardware | None = None
        self._addresses, self._connections = addresses, Connections()
        self._leader = ""
        self._threads = ThreadPoolExecutor(CONNECTIONS_MAX)
        self._unanswered: dict[bytes, bytes] = {}
        """The serial of each key whose last put has no known outcome."""
        self._lock = threading.Lock()
        self._written = self._marked_revision = 0
        self._is_full = False

    def put_nowait(self, key: bytes, value: bytes, _timeout: float, /) -> Future[Outcome]:
        """See `Target`. Raises `ClientError` if there is no leader."""
        return self._threads.submit(self._put, self._find_leader(), key, value)

    def read(self, keys: Sequence[bytes], /) -> list[KeyValue | None]:
        """See `Target`. All values would block an emulated NIC, so there it returns only the serials in doubt."""
        self._leader = ""  # a read follows every change in the cluster
        if self._is_full:
            self._make_room(self._find_leader(), self._marked_revision)
        if self._is_full:
            raise DefiniteError(_FULL)
        span, leader = encoded(key=min(keys), range_end=max(keys) + b"\0"), self._find_leader()
        answer = self._call(leader, "kv/range", {**span, "keys_only": bool(self._hardware)})
        items = answer.get("kvs", [])
        if self._hardware:
            items += chain.from_iterable(self._threads.map(self._if_applied, self._unanswered))
        found = {item.key: item for item in (item_of(x, KeyValue) for x in items)}
        return [found.get(key) for key in keys]

    def close(self) -> None:
        """See `Target`."""
        self._threads.shutdown()
        self._connections.close()

    def _if_applied(self, key: bytes) -> list[dict[str, str]]:
        """Return the key's item if its value begins with the unanswered serial."""
        serial, name = self._unanswered[key], encoded(key=key)
        # The rest of a value is text.
        before = (int.from_bytes(serial) - 1).to_bytes(SERIAL_BYTES) + b"\xff"
        bounds = {"GREATER": before, "LESS": prefix_end(serial)}
        tests = [
            name | {"target": "VALUE", "result": x, **encoded(value=bounds[x])} for x in bounds
        ]
        txn = {"compare": tests, "success": [{"request_range": {**name, "keys_only": True}}]}
        answers = self._call(self._leader, "kv/txn", txn).get("responses", ())
        return [x["response_range"]["kvs"][0] | encoded(value=serial) for x in answers]

    def _put(self, address: str, key: bytes, value: bytes) -> Outcome:
        if self._is_full:
            raise IndefiniteError(_FULL)  # see `_call`
        self._unanswered[key] = value[:SERIAL_BYTES]
        answer = self._call(address, "kv/put", encoded(key=key, value=value))
        self._unanswered.pop(key, None)
        revision, old = int(answer["header"]["revision"]), 0
        with self._lock:
            self._written += len(value) + _REVISION_BYTES
            if self._written >= HISTORY_BYTES:
                old, self._marked_revision, self._written = self._marked_revision, revision, 0
        if old:
            with contextlib.suppress(ClientError):  # the next compaction covers it
                self._make_room(address, old)
        return Outcome(OutcomeCode.OK, revision)

    def _make_room(self, address: str, revision: int) -> None:
        """Compact up to a revision, or find out whether the load may go on without that."""
        spans = ({**encoded(key=a, range_end=b), "count_only": True} for a, b in _OTHER_KEYS)
        if any(int(self._call(address, "kv/range", span).get("count", 0)) for span in spans):
            status = self._call(address, "maintenance/status", {})
            quota = max(0, int(status.get("dbSizeQuota", 0))) or QUOTA_BYTES
            self._is_full = int(status.get("dbSizeInUse", 0)) > quota // 2
        else:
            self._is_full = False
            self._call(address, "kv/compaction", {"revision": revision})

    def _find_leader(self) -> str:
        if not self._leader:
            self._connections.close()  # a member may have restarted
            claims, problem = [], "no member is the leader"
            for address in self._addresses:
                try:
                    status = self._call(address, "maintenance/status", {}, STATUS_TIMEOUT_S)
                except ClientError as error:
                    problem = f"no member that answers is the leader; {error}"
                    continue
                if status.get("leader") == status["header"]["member_id"]:
                    claims.append((int(status["raftTerm"]), address))
            if not claims:
                raise DefiniteError(problem)
            self._leader = max(claims)[1]
        return self._leader

    def _call(self, address: str, path: str, body: object, timeout_s: float = TIMEOUT_S) -> Any:
        """Every failure counts as indefinite, so that the load reads its keys, which finds the leader."""
        if self._run_dir is not None and (now_s := monotonic()) >= self._read_at_s:
            self._hardware = read_machines(self._run_dir)
            self._read_at_s = now_s + _HARDWARE_AGE_S_MAX
        if hardware := self._hardware:
            timeout_s = (
                _TIMEOUT_FACTOR * timeout_s + max(hardware.round_trips.values(), default=0) / 1e9
            )
        try:
            return self._connections.post(address, f"/v3/{path}", body, timeout_s)
        except (OSError, ClientError) as error:
            raise IndefiniteError(f"etcd at {address}: {error}") from None
