"""Sends requests to the nodes' admin channels, and routes each reply to whoever waits for it."""

from collections.abc import Callable, Container, Mapping
from typing import Any

from node.transport.admin import REPORT_NUMBER, AdminPool, Reply


class AdminCalls:
    """The supervisor's open requests to all nodes. Main thread; no method blocks.

    Each request has a number, which its reply repeats.
    """

    def __init__(self, pool: AdminPool, on_report: Callable[[int, object], None]) -> None:
        """`on_report` gets a node's number and each report about messages that the node sends unasked."""
        self._pool = pool
        self._on_report = on_report
        self._awaited: dict[int, int] = {}
        """The node of each request whose reply a caller waits for, by request number."""
        self._ignored: dict[int, int] = {}
        """The node of each request whose reply will be discarded, by request number."""
        self._replies: dict[int, Reply] = {}
        """The replies that `answer` has not returned yet, by request number."""

    def tell(self, node: int, verb: str, args: Mapping[str, Any]) -> bool:
        """Send a request, and discard its reply. Return False if the node is unreachable."""
        number = self._pool.request(node, verb, args)
        if number is not None:
            self._ignored[number] = node
        return number is not None

    def ask(self, node: int, verb: str, args: Mapping[str, Any]) -> int | None:
        """Send a request. Return its number for `answer`, or None if the node is unreachable."""
        number = self._pool.request(node, verb, args)
        if number is not None:
            self._awaited[number] = node
        return number

    def request_status(self, node: int, since: int, interval_ns: int | None = None) -> int | None:
        """Request a node's status: once, or repeatedly at `interval_ns`. `receive` returns the replies.

        `since` (`StatusView.token`) identifies what the supervisor already knows of the node's status.
        Return the request's number, or None if the node is unreachable.
        """
        args = {"since": since}
        if interval_ns is not None:
            args["interval_ns"] = interval_ns
        return self._pool.request(node, "status", args)

    def answer(self, number: int) -> Reply | None:
        """Return the reply to `ask`, once. None if the reply has not arrived."""
        return self._replies.pop(number, None)

    def give_up(self, number: int) -> None:
        """Stop waiting for the reply to `ask`. A late reply is discarded."""
        node = self._awaited.pop(number, None)
        if node is not None:
            self._ignored[number] = node
        self._replies.pop(number, None)

    def forget(self, node: int) -> None:
        """Drop the open requests to a node whose process has ended, because no reply will come."""
        self._awaited = {number: asked for number, asked in self._awaited.items() if asked != node}
        self._ignored = {number: asked for number, asked in self._ignored.items() if asked != node}

    def receive(self, ready: Container[object] | None) -> dict[int, list[Reply]]:
        """Read the `ready` sockets (None: all), and route the replies.

        Return the replies to `request_status` by node, oldest first.
        """
        statuses: dict[int, list[Reply]] = {}
        for received in self._pool.receive(ready):
            reply = received.reply
            if reply.number == REPORT_NUMBER:
                self._on_report(received.node, reply.payload)
            elif reply.number in self._ignored:
                del self._ignored[reply.number]
            elif reply.number in self._awaited:
                del self._awaited[reply.number]
                self._replies[reply.number] = reply
            else:
                statuses.setdefault(received.node, []).append(reply)
        return statuses
