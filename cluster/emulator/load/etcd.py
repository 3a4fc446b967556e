"""A real etcd as the target of the cluster's own load (`cluster.emulator.load.live.Target`).

It uses etcd's JSON gateway, which needs no extra. etcd keeps every revision until its quota of 2 GiB is full, so
the target compacts the history. That would also delete the history of a user's keys. So if there are any, the target
does not compact, and stops writing at half the quota.

Each value begins with a *serial*, a number that identifies its put (`cluster.emulator.load.audit`).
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
_OTHER_KEYS: Final = (b"\0", PREFIX), (prefix_end(PREFIX), b"\0")
"""The ranges of keys below and above those of the load."""
_FULL: Final = (
    "half of etcd's quota is in use, and it holds keys that you wrote; compact and defragment it"
)
_REVISION_BYTES: Final = 256
"""About what etcd needs for a revision, besides its value."""


class EtcdTarget:
    """Talks to the leader, and never repeats a put. Any thread may call it."""

    def __init__(self, addresses: Sequence[str], *, run_dir: Path | None = None) -> None:
        """`addresses` are those of etcd's members. `run_dir` is where the cluster publishes its emulated hardware."""
        self._run_dir = run_dir
        self._hardware: Hardware | None = None
        self._read_at_s = 0.0
        """When `_hardware` is next read from the run directory."""
        self._addresses = addresses
        self._connections = Connections()
        self._leader = ""
        """The leader's address; empty if it must be looked up."""
        self._threads = ThreadPoolExecutor(CONNECTIONS_MAX)
        self._unanswered: dict[bytes, bytes] = {}
        """The serial of each key whose last put has no known outcome."""
        self._lock = threading.Lock()
        """Guards `_marked_revision` and `_written`."""
        self._marked_revision = 0
        """The revision up to which the next compaction goes."""
        self._written = 0
        """The bytes of history since that revision."""
        self._is_full = False
        """Whether the load must pause, because it may not compact, and half of etcd's quota is used."""

    def put_nowait(self, key: bytes, value: bytes, _timeout: float, /) -> Future[Outcome]:
        """Send a put to the leader from a worker thread, and return its future. Raises `ClientError` without a leader."""
        return self._threads.submit(self._put, self._find_leader(), key, value)

    def read(self, keys: Sequence[bytes], /) -> list[KeyValue | None]:
        """Read keys from the leader, so that the load can check for lost writes. Raises `ClientError`.

        On emulated hardware, fetching all values would saturate the NIC, so the items have none. The exception is a
        key whose unanswered put was applied: its value is that put's serial.
        """
        # The load reads after every change in the cluster, so the leader may be new.
        self._leader = ""
        if self._is_full:  # check again: the user may have freed space
            self._make_room(self._find_leader(), self._marked_revision)
        if self._is_full:
            raise DefiniteError(_FULL)
        leader = self._find_leader()
        # A range excludes its end, so end just after the highest key.
        span = encoded(key=min(keys), range_end=max(keys) + b"\0")
        answer = self._call(leader, "kv/range", {**span, "keys_only": bool(self._hardware)})
        items = answer.get("kvs", [])
        if self._hardware:
            items += chain.from_iterable(self._threads.map(self._if_applied, self._unanswered))
        decoded = [item_of(item, KeyValue) for item in items]
        # An item from `_if_applied` comes later, so it replaces the key's item without a value.
        found = {item.key: item for item in decoded}
        return [found.get(key) for key in keys]

    def close(self) -> None:
        """See `Target`."""
        self._threads.shutdown()
        self._connections.close()

    def _if_applied(self, key: bytes) -> list[dict[str, str]]:
        """Ask etcd whether the unanswered put of a key was applied, without fetching the value.

        If so, return the key's item, with the put's serial number as its value. Otherwise return no item.
        """
        serial = self._unanswered[key]
        name = encoded(key=key)
        # etcd cannot test a prefix, so we test a range. The rest of a value is text, and sorts below 0xff.
        below_serial = (int.from_bytes(serial) - 1).to_bytes(SERIAL_BYTES) + b"\xff"
        above_serial = prefix_end(serial)
        txn = {
            "compare": [
                {**name, "target": "VALUE", "result": "GREATER", **encoded(value=below_serial)},
                {**name, "target": "VALUE", "result": "LESS", **encoded(value=above_serial)},
            ],
            "success": [{"request_range": {**name, "keys_only": True}}],
        }
        responses = self._call(self._leader, "kv/txn", txn).get("responses", ())
        return [
            response["response_range"]["kvs"][0] | encoded(value=serial) for response in responses
        ]

    def _put(self, address: str, key: bytes, value: bytes) -> Outcome:
        """Send one put and wait for its answer.

        After every `HISTORY_BYTES` written, mark the current revision, and compact the history up to the previous
        mark.
        """
        if self._is_full:
            raise IndefiniteError(_FULL)  # makes the load call `read`, which checks the quota again
        self._unanswered[key] = value[:SERIAL_BYTES]
        answer = self._call(address, "kv/put", encoded(key=key, value=value))
        self._unanswered.pop(key, None)
        revision = int(answer["header"]["revision"])
        compact_to = 0
        with self._lock:
            self._written += len(value) + _REVISION_BYTES
            if self._written >= HISTORY_BYTES:
                compact_to = self._marked_revision
                self._marked_revision = revision
                self._written = 0
        if compact_to:
            with contextlib.suppress(ClientError):  # the next compaction covers it
                self._make_room(address, compact_to)
        return Outcome(OutcomeCode.OK, revision)

    def _make_room(self, address: str, revision: int) -> None:
        """Compact etcd's history up to `revision`, unless a user has keys in it too.

        In that case their history must stay, so only set `_is_full` if more than half of the quota is in use.
        """
        spans = (
            {**encoded(key=start, range_end=end), "count_only": True} for start, end in _OTHER_KEYS
        )
        has_user_keys = any(
            int(self._call(address, "kv/range", span).get("count", 0)) for span in spans
        )
        if has_user_keys:
            status = self._call(address, "maintenance/status", {})
            # If etcd reports no positive quota, assume its default.
            quota = max(0, int(status.get("dbSizeQuota", 0))) or QUOTA_BYTES
            self._is_full = int(status.get("dbSizeInUse", 0)) > quota // 2
        else:
            self._is_full = False
            self._call(address, "kv/compaction", {"revision": revision})

    def _find_leader(self) -> str:
        """Return the leader's address. Raises `DefiniteError` if no member leads.

        If the address is not cached, ask all members. A deposed leader may still claim to lead, so the highest term
        wins.
        """
        if not self._leader:
            self._connections.close()  # a member may have restarted
            claims = []
            problem = "no member is the leader"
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
            _, self._leader = max(claims)
        return self._leader

    def _call(self, address: str, path: str, body: object, timeout_s: float = TIMEOUT_S) -> Any:
        """Post a request to etcd's JSON gateway, and return the answer.

        Every failure raises `IndefiniteError`. The load then reads its keys back, which also finds the new leader.
        """
        # Emulated hardware needs longer timeouts. It can change while the load runs, so reread it regularly.
        now_s = monotonic()
        if self._run_dir is not None and now_s >= self._read_at_s:
            self._hardware = read_machines(self._run_dir)
            self._read_at_s = now_s + _HARDWARE_AGE_S_MAX
        if hardware := self._hardware:
            longest_round_trip_s = max(hardware.round_trips.values(), default=0) / 1e9
            timeout_s = _TIMEOUT_FACTOR * timeout_s + longest_round_trip_s
        try:
            return self._connections.post(address, f"/v3/{path}", body, timeout_s)
        except (OSError, ClientError) as error:
            raise IndefiniteError(f"etcd at {address}: {error}") from None
