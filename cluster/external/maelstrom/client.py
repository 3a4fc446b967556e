"""A client of a user's program: sends a body to a node, and returns the body of the reply.

    with cluster.guest_client() as client:
        client.call(1, {"type": "echo", "echo": "hello"})

It never retries. Any node may answer, so it stays connected to all, and knows a reply by `in_reply_to` alone.
"""

import heapq
import secrets
import threading
from collections import Counter
from collections.abc import Mapping
from concurrent.futures import Future
from pathlib import Path
from sys import is_finalizing
from typing import Any, Final, override

import msgspec

from cluster.common.arguments import check_has, check_number, check_seconds, check_type
from cluster.common.closing import EXITING, Closing
from cluster.external.maelstrom.streams import Stream, Streams
from cluster.external.maelstrom.wire import (
    LINE_BYTES_MAX,
    MistakeError,
    decode_line,
    envelope_of,
    guest_name,
    is_client,
)
from node.system.channels import channel_path
from wal.common.system.clock import monotonic

Body = dict[str, Any]

TIMEOUT_S: Final = 5.0
_LOOK_S: Final = 0.02
"""How often the thread looks for timeouts, and for nodes that have returned."""


class NodeDownError(ConnectionError):
    """The request was not sent, so it has no effect."""


class GuestClient(Closing):
    """Sends requests to a user's program, without retries. `LocalCluster.guest_client` returns one.

    Any thread may call it. Its own thread completes the futures.
    """

    def __init__(self, run_dir: Path, nodes: int) -> None:
        if is_finalizing():
            raise NodeDownError(EXITING)
        self.name = f"c{secrets.randbelow(10**9) + 10**6}"
        """The default name. Two clients with one name could get each other's replies."""
        self._run_dir, self._nodes = run_dir, nodes
        self._lock = threading.Lock()
        self._streams = Streams()
        self._connections: dict[int, Stream | None] = {}
        self._last_ids = Counter[str]()
        self._open: dict[tuple[str, int], Future[Body]] = {}
        self._deadlines: list[tuple[float, tuple[str, int], str]] = []
        self._ended: list[tuple[Future[Body], Body | Exception]] = []
        self._is_closed = False
        self._connect()
        self._thread = threading.Thread(target=self._run, name="guest client", daemon=True)
        self._thread.start()

    def submit(
        self, node: int, body: Mapping[str, Any], *, name: str = "", timeout_s: float = TIMEOUT_S
    ) -> Future[Body]:
        """Send a request to the node with this number, and set its `msg_id`.

        The future has the reply's body, also that of an error. It fails with `NodeDownError`, or with
        `TimeoutError`, after which the request may still take effect.
        """
        check_number("node", node)
        check_has("body", body, "keys", "a dictionary")
        check_type("name", name or "", str, "a str")
        check_seconds("timeout_s", timeout_s)
        name = name or self.name
        if not 0 <= node <= self._nodes:
            raise ValueError(f"there is no node {node}; the cluster has 1 to {self._nodes}")
        if not is_client(name) or name == "c0":
            raise ValueError(f"{name!r} is not a client's name; use c1, c2, and so on")
        if is_finalizing():
            raise NodeDownError(EXITING)
        node = node or self._nodes
        future: Future[Body] = Future()
        future.set_running_or_notify_cancel()
        with self._lock:
            if self._is_closed:
                raise ValueError("the client is closed")
            self._last_ids[name] += 1
            key = name, self._last_ids[name]
            dest = guest_name(node, self._nodes)
            line = envelope_of(name, dest, {**body, "msg_id": key[1]}).line()
            if len(line) > LINE_BYTES_MAX:
                raise ValueError(f"the request has more than {LINE_BYTES_MAX >> 20} MiB")
            self._connect()
            stream = self._connections[node]
            if stream is None or not stream.send(line) or not stream.flush():
                future.set_exception(NodeDownError(f"{dest} is down, or its queue is full"))
                return future
            self._open[key] = future
            late = f"{dest} did not answer within {timeout_s:g} s"
            heapq.heappush(self._deadlines, (monotonic() + timeout_s, key, late))
        return future

    def call(
        self, node: int, body: Mapping[str, Any], *, name: str = "", timeout_s: float = TIMEOUT_S
    ) -> Body:
        """Do `submit`, and wait for the result."""
        return self.submit(node, body, name=name, timeout_s=timeout_s).result()

    @override
    def close(self) -> None:
        """Disconnect. Open requests end with `TimeoutError`."""
        if is_finalizing():
            return
        with self._lock:
            self._is_closed = True
        self._thread.join()

    def _connect(self) -> None:
        for node in range(1, self._nodes + 1):
            stream = self._connections.get(node)
            if stream is None or not stream.is_open:
                path = channel_path(self._run_dir, node, "client")
                self._connections[node] = self._streams.connect(path, self._take)

    def _take(self, stream: Stream, line: bytes) -> None:
        try:
            message, head = decode_line(line)
        except MistakeError:  # a host checks its lines, so this is another kind of node
            stream.close()
            return
        key = message.dest, head.in_reply_to
        if type(head.in_reply_to) is int and (future := self._open.pop(key, None)):
            try:
                self._ended.append((future, msgspec.json.decode(message.body)))
            except (msgspec.DecodeError, RecursionError) as error:  # 1e999, for example
                self._ended.append((future, TimeoutError(f"the reply cannot be read: {error}")))

    def _run(self) -> None:
        is_closed, look_at = False, 0.0
        while not is_closed:
            events = self._streams.wait(_LOOK_S)
            with self._lock:
                self._streams.dispatch(events)
                now, is_closed = monotonic(), self._is_closed
                if now >= look_at:
                    look_at = now + _LOOK_S
                    self._connect()
                while self._deadlines and (is_closed or self._deadlines[0][0] <= now):
                    _, key, late = heapq.heappop(self._deadlines)
                    if (future := self._open.pop(key, None)) is not None:
                        text = "the client was closed" if is_closed else late
                        self._ended.append((future, TimeoutError(text)))
                ended, self._ended = self._ended, []
            for future, outcome in ended:  # without the lock, because a callback may submit
                if isinstance(outcome, Exception):
                    future.set_exception(outcome)
                else:
                    future.set_result(outcome)
        self._streams.close()
