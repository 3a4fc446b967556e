"""The supervisor's side of the control socket: decodes requests, and sends each its reply or refusal.

A refusal has the payload of `CommandError.encode`. Beside its own fields, a request may name the pid of its
`supervisor` and a deadline. Another supervisor, or one that reads it too late, refuses it.

A request that takes time becomes an *operation*: a generator that the supervisor's loop advances once per turn.
"""

import os
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import zmq

from cluster.common.exits import (
    CommandError,
    NoClusterError,
    OperationFailedError,
    UnfitEnvironmentError,
)
from cluster.emulator.supervisor.control import RESTARTED
from cluster.emulator.supervisor.operations import Operation
from cluster.emulator.supervisor.protocol import AnyRequest, RequestCounts, decode_request
from cluster.emulator.supervisor.router import Immediate, RequestRouter
from node.transport import admin

OPERATIONS_MAX: Final = 64
"""Most operations at the same time. The supervisor refuses more."""
REQUESTS_PER_TURN: Final = 32


@dataclass(frozen=True, slots=True, eq=False)
class _Pending:
    """A request whose operation has not ended."""

    client: bytes
    number: int
    request: AnyRequest
    operation: Operation


class ControlServer:
    """Serves the control socket without blocking. Main thread."""

    def __init__(self, socket: zmq.Socket[bytes], cluster_name: str, router: RequestRouter) -> None:
        self._socket = socket
        self._cluster_name = cluster_name
        self._router = router
        self._pending: deque[_Pending] = deque()
        self._counts = RequestCounts()
        self._is_closing = False

    @property
    def is_busy(self) -> bool:
        """Whether an operation needs its next step."""
        return bool(self._pending)

    def take_requests(self) -> None:
        """Read up to `REQUESTS_PER_TURN` requests. Answer each at once, or begin its operation. Drop malformed ones."""
        for _ in range(REQUESTS_PER_TURN):
            try:
                client, *parts = self._socket.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return
            self._counts.frames_in += 1
            try:
                if len(parts) != 1:
                    raise admin.Malformed(f"invalid request with {len(parts)} parts")
                envelope = admin.decode_request(parts[0])
            except admin.Malformed:
                self._counts.malformed += 1
                continue
            try:
                self._serve(client, envelope)
            except CommandError as error:
                self._refuse(client, envelope.number, error)

    def step(self) -> None:
        """Advance every operation once. Send the result or the error of those that have ended."""
        for pending in list(self._pending):
            try:
                next(pending.operation)
            except StopIteration as end:
                self._pending.remove(pending)
                self._send(pending.client, admin.Reply(pending.number, True, end.value))
            except CommandError as error:
                self._pending.remove(pending)
                self._refuse(pending.client, pending.number, error)

    def give_up(self, aftermath: Callable[[AnyRequest], str]) -> None:
        """Cancel the running operations and refuse new ones, because the cluster is going down.

        `aftermath` returns the text that tells the client what becomes of its unfinished request.
        """
        self._is_closing = True
        for pending in self._pending:
            pending.operation.close()
            error = NoClusterError(f"the cluster is going down; {aftermath(pending.request)}")
            self._refuse(pending.client, pending.number, error)
        self._pending.clear()

    def _serve(self, client: bytes, envelope: admin.Request) -> None:
        """Answer a request at once, or queue its operation for `step`. Raises `CommandError` to refuse it."""
        arguments = dict(envelope.args)
        # The request may have been meant for an earlier supervisor of this cluster.
        if arguments.pop("supervisor", None) not in (None, os.getpid()):
            raise NoClusterError(f"cluster {self._cluster_name!r}: {RESTARTED}")
        if envelope.has_expired:
            raise UnfitEnvironmentError(admin.TOO_LATE)
        request = decode_request(envelope.verb, arguments)
        answer = self._router.serve(request, self._counts)
        if isinstance(answer, Immediate):
            self._send(client, admin.Reply(envelope.number, True, answer.payload))
        elif self._is_closing:
            raise NoClusterError("the cluster is going down")
        elif len(self._pending) >= OPERATIONS_MAX:
            raise OperationFailedError(f"{OPERATIONS_MAX} operations are in progress; try again")
        else:
            self._pending.append(_Pending(client, envelope.number, request, answer))

    def _refuse(self, client: bytes, number: int, error: CommandError) -> None:
        self._counts.refused += 1
        self._send(client, admin.Reply(number, False, error.encode()))

    def _send(self, client: bytes, reply: admin.Reply) -> None:
        try:
            self._socket.send_multipart([client, admin.encode_reply(reply)], zmq.NOBLOCK)
        except zmq.ZMQError:  # the client is gone, or does not read
            self._counts.unsent += 1
