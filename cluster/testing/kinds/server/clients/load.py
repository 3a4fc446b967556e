"""A user's client as the target of the cluster's own load (`cluster.emulator.load.live.Target`).

Theory of operation. Every put writes a new number (`ledgers`) through one node. `read` chooses that node: the first
that acknowledges a marker, beginning with the leader. When a read there shows the marker, the node is up to date, so
an acknowledged number that stays away is lost. As for Kafka, only the sum of the versions is exact.
"""

import random
import time
from collections import Counter, deque
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from itertools import count
from typing import Any, Final

from cluster.client.types import ClientError, DefiniteError, IndefiniteError
from cluster.common.files.own_client import CLIENT_LOGS
from cluster.emulator.local import LocalCluster
from cluster.external.maelstrom.services import ErrorCode
from cluster.kinds.server.clients.program import FoundClient
from cluster.testing.chaos.workloads.messages import Request, outcome_of
from cluster.testing.kinds.server.clients.connection import (
    TIMEOUT_S,
    ClientMistakeError,
    Connection,
    close_all,
    inits_of,
    placed,
    set_up,
)
from cluster.testing.kinds.server.clients.ledgers import LEDGERS, workload_of_load
from node.kv.commands import OutcomeCode
from node.kv.model import KeyValue
from node.kv.outcomes import Outcome
from wal.common.system import clock

PROCESSES_MAX: Final = 16
"""Each put under way takes a process of some 30 MB. Further puts wait for one."""
REMEMBERED_MAX: Final = 20_000
"""Only the newest writes are looked for, since that may take a request for each."""
READ_TIMEOUT_S: Final = 60.0
LAG_S: Final = 3.0
"""A number is lost if no further one has turned up for this long."""
_LOOK_S: Final = 0.25
_FIRST_NUMBERS: Final = range(1 << 20, 1 << 30)
"""Far from the numbers of a test and of an earlier load, and within SQL's integer."""
_REVISION: Final = 1


class ClientTarget:
    """Any thread may put. `read` is called only while no put is under way."""

    ignores_values: Final = True
    """See `SizelessTarget`."""

    def __init__(self, cluster: LocalCluster, client: FoundClient) -> None:
        """Raises `UsageError` if the client cannot carry a load."""
        workload, client = workload_of_load(client), placed(client, cluster)
        self._cluster, self._name, self._ledger = cluster, client.name, LEDGERS[workload]
        self._inits = inits_of(cluster, client)
        self._init = next(iter(self._inits.values()))
        (logs := cluster.spec.data_dir / CLIENT_LOGS).mkdir(exist_ok=True)
        self._connections = [
            Connection(client, workload, self._init, logs / f"load-{number + 1}.log")
            for number in range(PROCESSES_MAX)
        ]
        self._idle = deque(reversed(self._connections))
        self._threads = ThreadPoolExecutor(PROCESSES_MAX)
        self._numbers = count(random.SystemRandom().choice(_FIRST_NUMBERS))
        self._written: deque[tuple[int, Any, bytes]] = deque(maxlen=REMEMBERED_MAX)
        """The number, the answer and the key of each acknowledged put."""
        self._versions = Counter[bytes]()
        self._is_set_up = False
        self._error = ""
        """After one put has failed, the waiting ones are not sent."""

    def put_nowait(self, key: bytes, _value: bytes, _timeout: float, /) -> Future[Outcome]:
        """See `Target`."""
        return self._threads.submit(self._put, key)

    def read(self, keys: Sequence[bytes], /) -> list[KeyValue | None]:
        """See `Target`."""
        missing = self._missing(self._choose_node())
        self._versions.subtract(key for number, _, key in self._written if number in missing)
        kept = [one for one in self._written if one[0] not in missing]
        self._written, self._error = deque(kept, REMEMBERED_MAX), ""
        versions = self._versions
        return [
            KeyValue(key, b"", _REVISION, _REVISION, versions[key]) if key in versions else None
            for key in keys
        ]

    def close(self) -> None:
        """See `Target`."""
        self._error = "the load has ended"
        for connection in self._connections:
            connection.interrupt()
        self._threads.shutdown()
        close_all(self._connections)

    def _put(self, key: bytes) -> Outcome:
        if self._error:
            raise IndefiniteError(self._error)
        connection, number = self._idle.pop(), next(self._numbers)
        try:
            answer = self._ask(connection, TIMEOUT_S, self._ledger.write(number))
        except ClientError as error:
            self._error = str(error)
            raise
        finally:
            self._idle.append(connection)
        self._written.append((number, answer, key))
        self._versions[key] += 1  # a key has only one put under way
        return Outcome(OutcomeCode.OK, _REVISION)

    def _choose_node(self) -> dict[int, Any]:
        """Find a node that takes writes. Return its marker, with the answer."""
        connection, leader = self._idle[-1], self._cluster.frame().leader()
        first = self._cluster.spec.names(leader) if leader else self._init["node"]
        inits = sorted(self._inits.values(), key=lambda init: init["node"] != first)
        try:
            if not self._is_set_up and (problem := set_up(connection, inits)):
                raise DefiniteError(f"{self._name}: {problem}")
        except ClientMistakeError as mistake:
            raise DefiniteError(f"{self._name}: {mistake}") from None
        self._is_set_up, errors = True, []
        for self._init in inits:
            marker = next(self._numbers)
            try:
                return {marker: self._ask(connection, TIMEOUT_S, self._ledger.write(marker))}
            except ClientError as error:
                errors.append(error)
        raise errors[0]

    def _missing(self, marker: dict[int, Any]) -> set[int]:
        ask = partial(self._ask, self._idle[-1], READ_TIMEOUT_S)
        missing = {number: answer for number, answer, _ in self._written} | marker
        deadline = 0.0
        while True:
            if found := missing.keys() & self._ledger.find(ask, missing):
                missing = {number: x for number, x in missing.items() if number not in found}
            deadline = clock.monotonic() + LAG_S if found or not deadline else deadline
            if not missing or clock.monotonic() > deadline:
                break
            time.sleep(_LOOK_S)
        if marker.keys() <= missing.keys():
            raise DefiniteError(f"{self._name}: its reads do not show its newest write")
        return set(missing)

    def _ask(self, connection: Connection, timeout_s: float, request: Request) -> Any:
        """Every failure counts as indefinite, so that the load calls `read`, which finds a node."""
        connection.aim(self._init)
        try:
            reply = connection.call(request, timeout_s)
        except (ConnectionError, ClientMistakeError) as error:
            raise IndefiniteError(f"{self._name}: {error}") from None
        outcome = outcome_of(request, reply)
        is_absent = (
            request.result == "value" and (reply or {}).get("code") == ErrorCode.KEY_DOES_NOT_EXIST
        )
        if outcome.error is not None and not is_absent:
            raise IndefiniteError(f"{self._name} at {self._init['node']}: {outcome.error}")
        return outcome.value
