"""Coordinators give unique ids, without an election and without talking to each other (the document's §4.3).

    /dlog/coordinators/7   the address of the coordinator that has leased the number 7
    /dlog/marks/7          the time mark of that number (`node.dlog.ids.Snowflake`)

A client routes a key by rendezvous hashing. If that coordinator does not answer, it asks the next one.
Ids of different coordinators are unique, but not ordered. docs/explanation/dlog.md says for which services that is enough.

An id consists of a time, the coordinator's number and a counter. The *time mark* is a stored upper bound on the
times in a number's ids. A coordinator raises it before it passes it, and the next holder of the number starts at the
mark.
"""

import contextlib
import threading
from collections.abc import Callable
from typing import Final, override

import zmq

from cluster.client.api import Client
from cluster.client.store import Store
from cluster.client.types import (
    ClientError,
    DefiniteError,
    NoQuorumDefiniteError,
    Range,
    prefix_end,
)
from cluster.common.closing import Closing, close_if_forgotten
from node.dlog.copysets import rendezvous
from node.dlog.ids import TWITTER, IdError, Snowflake
from node.kv.commands import OutcomeCode
from node.kv.model import Compare, Put, Txn
from node.kv.reserved import Scope
from node.system.descriptors import shortage
from node.system.sockets import temporary_endpoint
from node.transport.sockets import Socket
from wal.common.system.clock import monotonic, time_ns

LEASE_S: Final = 2
ANSWER_MS: Final = 200
"""After this time, a client asks the next coordinator. A dead one costs a tenth of it."""
IDS_MAX: Final = 1 << TWITTER.sequence_bits
_LEASED: Final = b"/dlog/coordinators/"
_MARKS: Final = b"/dlog/marks/"


class SharedMark:
    """The time mark of one coordinator number, stored in the replicated map.

    If two coordinators believe that they hold the number, only one can raise the mark. The other can only use up the
    times that it had reserved before. So ids stay unique even if a lease or a clock fails.
    """

    def __init__(self, client: Client, number: int) -> None:
        self._client = client
        self._key = b"%s%d" % (_MARKS, number)
        item = client.get(self._key).item
        self._value = item.value if item else None
        """The stored value as it was last seen, for the next compare-and-set."""
        self.reserved = int(self._value or 0)
        """The mark as a number: ids may use the times below it."""

    def raise_to(self, value: int) -> None:
        """Store `value` as the new mark, by compare-and-set.

        Raises `IdError` if another coordinator has changed the mark, and `ClientError` if the cluster does not
        answer.
        """
        if self._client.cas(self._key, self._value, b"%d" % value).code != OutcomeCode.OK:
            raise IdError("another coordinator has taken this coordinator number")
        self._value = b"%d" % value
        self.reserved = value


def serve(
    client: Client,
    stop: threading.Event,
    leased: Callable[[int], object],
    margin_s: Callable[[], int] = lambda: 0,
) -> None:
    """Run a coordinator until `stop` is set: lease a coordinator number, and answer requests for ids.

    If the lease is lost or an error occurs, start again with a new lease. `leased` is called with each leased
    number. `margin_s` returns extra seconds for the lease. `client` is `Admin.map`.
    """
    store = Store(client, scope=Scope.INTERNAL)
    with (
        temporary_endpoint("raftdeck-ids-") as address,
        zmq.Context() as context,
        context.socket(zmq.ROUTER) as socket,
    ):
        socket.linger = 0
        socket.maxmsgsize = 1_024
        socket.bind(address)
        while not stop.is_set():
            lost = threading.Event()
            with (
                contextlib.suppress(ClientError, IdError, ValueError),
                store.lease(LEASE_S + margin_s(), lost.set) as lease,
            ):
                number = _lease_number(store, lease, address)
                ids = Snowflake(number, SharedMark(client, number), lambda: time_ns() // 1_000_000)
                leased(number)
                while not stop.is_set() and not lost.is_set():
                    if socket.poll(100):
                        # A request is a count. The answer is the first of that many consecutive ids.
                        *sender, count = socket.recv_multipart()
                        if count.isdigit() and 0 < int(count) <= IDS_MAX:
                            socket.send_multipart([*sender, b"%d" % ids.take(int(count)).start])
            stop.wait(0.1)


def _lease_number(store: Store, lease: int, address: str) -> int:
    """Lease the lowest free coordinator number, and publish the address under it. Raises `IdError`."""
    for number in range(1 << TWITTER.worker_bits):
        key = b"%s%d" % (_LEASED, number)
        put_if_absent = Txn([Compare(key, "version", "=", 0)], [Put(key, address.encode(), lease)])
        if store.do(put_if_absent).succeeded:
            return number
    raise IdError("all coordinator numbers are leased")


class Ids(Closing):
    """A client of the coordinators, for one thread."""

    def __init__(self, client: Client) -> None:
        """`client` is `Admin.map`."""
        # Fail early if the process has too few free file descriptors for a connection.
        if reason := shortage(1):
            raise DefiniteError(reason)
        self._client = client
        self._context = zmq.Context()
        self._sockets: dict[int, Socket] = {}
        """By coordinator number."""
        close_if_forgotten(self, self._context, self._sockets.values())
        self._checked_at = -float("inf")
        """When the list of coordinators was last read."""

    @override
    def close(self) -> None:
        """Close the connections."""
        self._disconnect()
        self._context.term()

    def take(self, key: bytes = b"", count: int = 1) -> range:
        """Return `count` (1 to 4,096) new consecutive ids. `key` decides which coordinator is asked first.

        A coordinator that does not answer is dropped, and the next is asked. Raises `ClientError` if none answers.
        """
        if not 1 <= count <= IDS_MAX:
            raise ValueError(f"count must be from 1 to {IDS_MAX}")
        # The first attempt may use a recent list of coordinators. The two retries read it again.
        for age_s in (LEASE_S, 0, 0):
            if monotonic() - self._checked_at >= age_s:
                self._connect()
            for number in rendezvous(key, self._sockets):
                try:
                    self._sockets[number].send(b"%d" % count)
                    first = int(self._sockets[number].recv())
                except zmq.Again:
                    self._sockets.pop(number).close()
                else:
                    return range(first, first + count)
        raise NoQuorumDefiniteError(
            "no coordinator answers; start one with: raftdeck dlog coordinator"
        )

    def _connect(self) -> None:
        """Connect anew to all coordinators that hold a lease."""
        self._disconnect()
        self._checked_at = monotonic()
        for item in self._client.scan(Range(_LEASED, prefix_end(_LEASED))):
            number = int(item.key.removeprefix(_LEASED))
            socket = self._context.socket(zmq.REQ)
            self._sockets[number] = socket
            socket.linger = 0
            # A send waits for a connection, so a dead coordinator fails after the short send timeout.
            socket.immediate = 1
            socket.sndtimeo = ANSWER_MS // 10
            socket.rcvtimeo = ANSWER_MS
            socket.connect(item.value.decode())

    def _disconnect(self) -> None:
        while self._sockets:
            self._sockets.popitem()[1].close()
