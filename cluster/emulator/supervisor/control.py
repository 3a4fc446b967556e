"""The client side of the supervisor's control socket and frame stream. One thread for each.

A request belongs to the supervisor that runs when it is made, and it cannot begin after it has failed. ZeroMQ would
keep it for whoever binds the socket next, and a frozen supervisor would read it when it runs again. So a request names
its supervisor and its deadline, and after a failure the socket is replaced. The next request goes to the supervisor
that runs then.

The supervisor locks its run directory, and the lock file names its pid. A *frame* is the status of the whole cluster
at one moment. A *message record* describes a message between nodes; each change of a record raises a *version* number.
"""

import errno
import os
import struct
from collections.abc import Mapping
from pathlib import Path
from typing import Any, override

import msgpack
import msgspec
import zmq

from cluster.common.arguments import check_seconds
from cluster.common.closing import Closing, close_if_forgotten
from cluster.common.exits import CommandError, NoClusterError, UnfitEnvironmentError, UsageError
from cluster.common.files.paths import FileLock, control_path, frames_path
from cluster.common.names import NUMBERED
from cluster.common.release import OtherVersionError
from cluster.emulator import status
from cluster.emulator.supervisor.protocol import GetMessages, Greeting, Hello, ReportStart, Request
from node.raft.types import FOREVER
from node.system.channels import channel_path
from node.system.descriptors import shortage
from node.transport.admin import MESSAGE_BYTES_MAX, Malformed, Reply, decode_reply, encode_request
from node.transport.sockets import Dialer, receive_parts, send_parts, wait_for_event
from wal.common.system.clock import monotonic

REQUEST_TIMEOUT_S = 10.0
POLL_INTERVAL_S = 0.25
"""How often a waiting request checks that the supervisor is alive."""
LAST_WORDS_MS = 100
"""How long a request still waits for its reply after the supervisor is gone."""
VERSION_TIMEOUT_S = 2.0
"""A supervisor answers in a millisecond, and on a busy machine later."""
LEASE_S = 3.0
"""For this time after a feed's request, the nodes note appends, heartbeats and syncs."""
FRAME_STAMP = struct.Struct("<QQ")
"""The sequence number of a published frame, and when it was sent, in ms on the machine's monotonic clock."""
FRAME_AGE_S_MAX = 1.0
"""Five intervals between frames. A full queue drops the new frames, so an older frame may not be the newest."""


RESTARTED = "the supervisor that this command was meant for is gone, so nothing was done"


class LateSupervisorError(UnfitEnvironmentError):
    """The supervisor lives, but did not answer in time. That says nothing about the nodes."""


def supervisor_of(run_dir: Path) -> int:
    """Return the pid of the last supervisor that has locked a run directory; 0 if none is known."""
    holder = FileLock.read_holder(run_dir)
    return holder.pid if holder else 0


class Control(Closing):
    """Sends typed requests to the supervisor of a cluster."""

    def __init__(self, run_dir: Path) -> None:
        self._run_dir = run_dir
        self._connection = AdminConnection(run_dir)
        self._greeted: int | None = None
        """The pid of the last supervisor that was found to run this version."""

    @override
    def close(self) -> None:
        """Close the connection. The supervisor continues."""
        self._connection.close()

    def request[R](self, request: Request[R], timeout_s: float = REQUEST_TIMEOUT_S) -> R:
        """Send a request and return its reply. `CommandError`: the supervisor refused it, or is gone.

        A new supervisor is greeted first, so that one of another version never gets a request that it could misread.
        """
        # Pid 0 means that the lock file names nobody, so there is no new supervisor to greet.
        is_greeted = self._greeted is not None and supervisor_of(self._run_dir) in (
            0,
            self._greeted,
        )
        if not is_greeted and not isinstance(request, Hello):
            self.greet(timeout_s)
        return self._exchange(request, timeout_s)

    def greet(self, timeout_s: float = REQUEST_TIMEOUT_S) -> Greeting:
        """Check that the supervisor runs this version of raftdeck, and return its greeting.

        Raises `OtherVersionError`, or another `CommandError`.
        """
        greeting = self._exchange(Hello(), timeout_s)
        self._greeted = greeting.pid
        return greeting

    def refuse_fork(self) -> None:
        """Raise `CommandError` in a forked child."""
        self._connection.refuse_fork()

    def _exchange[R](self, request: Request[R], timeout_s: float) -> R:
        """Send a request without the version check, and decode its reply. Raises `CommandError`."""
        payload = self._connection.request(request.verb, request.arguments(), timeout_s)
        try:
            return request.decode_reply(payload)
        except msgspec.ValidationError as error:
            raise UnfitEnvironmentError(
                f"cluster {self._run_dir.name!r}: its reply to {request.verb!r} is malformed"
                f" ({error}); restart it with raftdeck down and raftdeck up"
            ) from None


class AdminConnection(Closing):
    """Sends untyped requests (`node.transport.admin`) to the supervisor, or to the admin channel of a node.

    `CommandError`: the receiver refused the request, or the supervisor is gone.
    """

    def __init__(self, run_dir: Path, node: int = 0) -> None:
        """Connect to `node`, or to the supervisor if `node` is 0."""
        self._run_dir = run_dir
        self._path = channel_path(run_dir, node, "admin") if node else control_path(run_dir)
        self._is_for_node = bool(node)
        self._to = NUMBERED(node) if node else "the supervisor"
        self._context = _new_context()
        self._socket = self._connect()
        self._sockets = [self._socket]
        """The current socket, in a list that `close_if_forgotten` shares, so that it also closes a replacement."""
        close_if_forgotten(self, self._context, self._sockets)
        self._number = 0
        """The number of the last request. Its reply carries the same number."""
        self._supervisor = 0
        """The pid of the supervisor that requests are meant for; 0 if it is unknown."""
        self._pid = os.getpid()

    @override
    def close(self) -> None:
        """Close the connection. The supervisor continues."""
        self._socket.close()
        self._context.term()

    def request(
        self,
        verb: str,
        args: Mapping[str, Any] | None = None,
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> Any:
        """Send one request, and return the payload of its reply. Raises `CommandError`."""
        self.refuse_fork()
        self._number += 1
        # Address the current supervisor. If there is none, keep the old pid, so that a later one refuses the request.
        if (pid := supervisor_of(self._run_dir)) or FileLock.is_held(self._run_dir):
            self._supervisor = pid
        deadline = monotonic() + timeout_s
        try:
            request = encode_request(self._number, verb, {**(args or {}), **self._limits(deadline)})
        except (OverflowError, TypeError, ValueError) as error:
            raise UsageError(f"{verb}: an argument cannot be sent: {error}") from None
        try:
            reply = self._exchange(request, deadline, verb)
        except BaseException:
            self._drop_unsent()
            raise
        if not reply.ok:
            raise CommandError.decode(reply.payload)
        return reply.payload

    def _limits(self, deadline: float) -> dict[str, int]:
        """Return the arguments that tie a request to one supervisor and to a deadline. A node's request has none."""
        # A node's host may have another clock, and it is safe to repeat a request to a node.
        if self._is_for_node:
            return {}
        # The cap keeps the deadline of a very long timeout encodable.
        limits = {"until_ns": int(min(deadline * 1e9, FOREVER))}
        return limits | ({"supervisor": self._supervisor} if self._supervisor else {})

    def _exchange(self, request: bytes, deadline: float, verb: str) -> Reply:
        """Send the request, and wait for the reply with its number. Replies to earlier requests are skipped."""
        while True:
            try:
                send_parts(self._socket, [request])
                break
            except zmq.Again:  # the socket cannot send now, for example after a failed handshake
                self._wait(zmq.POLLOUT, deadline, verb)
        while True:
            self._wait(zmq.POLLIN, deadline, verb)
            try:
                reply = decode_reply(self._socket.recv())
            except Malformed as error:
                raise UnfitEnvironmentError(f"supervisor of {self._name}: {error}") from None
            if reply.number == self._number:
                return reply

    def _drop_unsent(self) -> None:
        """Replace the socket after a failed request, so that ZeroMQ cannot deliver that request later."""
        if not self._socket.closed:
            self._socket.close()
            self._sockets[0] = self._socket = self._connect()

    def _connect(self) -> zmq.Socket[bytes]:
        socket = _new_socket(self._context, zmq.DEALER)
        socket.connect(f"ipc://{self._path}")
        return socket

    def _is_gone(self) -> bool:
        """Tell whether the supervisor has ended, or another one has taken its run directory."""
        # A pid of 0 is unknown, and so proves no replacement.
        is_replaced = self._supervisor and supervisor_of(self._run_dir) not in (0, self._supervisor)
        return bool(is_replaced) or not FileLock.is_held(self._run_dir)

    def refuse_fork(self) -> None:
        """Raise `CommandError` in a forked child."""
        _refuse_fork(self._pid)

    @property
    def _name(self) -> str:
        return f"cluster {self._run_dir.name!r}"

    def _is_shut(self) -> bool:
        """Tell whether the supervisor refuses new connections, because too many are open."""
        from node.transport.admission import shut_path

        return shut_path(control_path(self._run_dir)).exists()

    def _wait(self, flag: int, deadline: float, verb: str) -> None:
        """Wait until the socket is ready for `flag`. Raises `CommandError`: too late, or the supervisor is gone."""
        while True:
            remaining = deadline - monotonic()
            if wait_for_event(
                self._socket, int(max(0, min(remaining, POLL_INTERVAL_S)) * 1000), flag
            ):
                return
            if self._is_gone():
                # The last answer may have arrived between the two checks.
                if wait_for_event(self._socket, LAST_WORDS_MS, flag):
                    return
                raise NoClusterError(f"{self._name}: its supervisor is gone; see: raftdeck ls")
            if remaining <= 0 and self._is_shut():
                raise UnfitEnvironmentError(
                    f"{self._name}: too many connections to its supervisor are open; end some"
                    " programs that watch or control it",
                )
            if remaining <= 0:
                error_class = UnfitEnvironmentError if self._is_for_node else LateSupervisorError
                raise error_class(
                    f"{self._name}: {self._to} did not answer {verb!r} in time; the request may"
                    " have begun, see: raftdeck status"
                )


def report_start(run_dir: Path) -> None:
    """Tell the supervisor that this process, one of its sidecars, has started. Raises `CommandError`."""
    with Control(run_dir) as control:
        control.request(ReportStart(os.getpid()))


def refuse_other_version(run_dir: Path) -> None:
    """Raise `OtherVersionError` if the supervisor runs another version. Do nothing if it is frozen or gone."""
    if not FileLock.is_held(run_dir):
        return
    with Control(run_dir) as control:
        try:
            control.greet(VERSION_TIMEOUT_S)
        except OtherVersionError:
            raise
        except CommandError:
            return


def read_messages(
    control: Control, since: int, watch_s: float, *, fresh: bool = False
) -> tuple[list[status.messages.MessageRecord], int]:
    """Return the message records that changed after the version `since`, oldest first, and the newest version.

    For the next `watch_s` seconds, the nodes also record appends, heartbeats and syncs. With `fresh`, every running
    node reports its records before the first page is read.
    """
    pages: list[list[status.messages.MessageRecord]] = []
    while True:
        request = GetMessages(since, watch_ms=round(watch_s * 1000), fresh=fresh and not pages)
        page = control.request(request)
        pages.append(page.records)
        since = page.version
        if not page.more:
            return status.messages.merged(*pages), since


class MessageFeed(Closing):
    """Follows the messages between the nodes of a running cluster. `CommandError`: the supervisor is gone.

    The nodes record appends, heartbeats and syncs only while a feed holds a *lease*, which lasts `LEASE_S`.
    """

    def __init__(self, run_dir: Path) -> None:
        self._control = Control(run_dir)
        self._version = 0

    def take(self, *, watch: bool = True) -> list[status.messages.MessageRecord]:
        """Return the records that are new or have changed. With `watch`, renew the lease of `LEASE_S`."""
        watch_s = LEASE_S if watch else 0
        records, self._version = read_messages(self._control, self._version, watch_s)
        return records

    def renew(self) -> None:
        """Renew the lease, and fetch no record."""
        # No record has so high a version.
        self._control.request(GetMessages(since=1 << 62, watch_ms=round(LEASE_S * 1000)))

    @override
    def close(self) -> None:
        """Disconnect. The lease ends by itself."""
        self._control.close()


class FrameStream:
    """A subscription. While it exists, the supervisor publishes ten frames a second, or five with many nodes."""

    def __init__(self, run_dir: Path) -> None:
        self._context = _new_context()
        self._socket = _new_socket(self._context, zmq.SUB)
        self._dialer = Dialer(self._socket, f"ipc://{frames_path(run_dir)}")
        close_if_forgotten(self, self._context, [self._socket, self._dialer.monitor])
        self._socket.set(zmq.SUBSCRIBE, b"frame")
        self._pid = os.getpid()
        self.malformed = 0
        """How many frames could not be decoded."""

    def newest(self, timeout_s: float) -> status.frames.ClusterFrame | None:
        """Return the newest frame, waiting for one if necessary; None after the timeout, or if it is malformed.

        A frame older than a second is never returned. If only such frames are queued, this waits at least a second
        for a new one, even with a shorter timeout.
        """
        check_seconds("timeout_s", timeout_s)
        _refuse_fork(self._pid)
        deadline = monotonic() + timeout_s
        try:
            packed, is_old = self._take_last()
            if is_old:
                deadline = max(deadline, monotonic() + FRAME_AGE_S_MAX)
            while packed is None or is_old:
                if (left_s := deadline - monotonic()) <= 0:
                    return None
                wait_for_event(self._socket, int(min(left_s, POLL_INTERVAL_S) * 1000) + 1)
                packed, is_old = self._take_last()
            return status.frames.ClusterFrame.decode(msgpack.unpackb(packed))
        except status.frames.FrameError, ValueError, struct.error, msgpack.UnpackException:
            self.malformed += 1
            return None

    def _take_last(self) -> tuple[memoryview | None, bool]:
        """Empty the queue. Return its last frame, still encoded, and whether that is older than `FRAME_AGE_S_MAX`."""
        self._dialer.maintain()  # reconnect if that is due
        last = None
        while parts := receive_parts(self._socket):
            last = parts
        if last is None:
            return None, False
        _, header, packed = last  # the first part is the topic
        _, sent_ms = FRAME_STAMP.unpack(header)
        return packed, monotonic() - sent_ms / 1000 > FRAME_AGE_S_MAX

    def close(self) -> None:
        """End the subscription."""
        self._dialer.close()
        self._context.term()


def _refuse_fork(made_by: int) -> None:
    """Raise `CommandError` unless this process has the pid `made_by`: ZeroMQ's threads do not survive a fork."""
    if os.getpid() != made_by:
        raise UnfitEnvironmentError(
            "this process was forked and has no connection to the cluster; connect again with"
            " LocalCluster.attach",
        )


def _new_context() -> zmq.Context[zmq.Socket[bytes]]:
    """Return a ZeroMQ context. Raises OSError if too few file descriptors are free for it and one socket."""
    if problem := shortage(1):
        raise OSError(errno.EMFILE, problem)
    return zmq.Context()


def _new_socket(context: zmq.Context[zmq.Socket[bytes]], kind: int) -> zmq.Socket[bytes]:
    """Return a socket that drops unsent data on close, reconnects after 10 ms, and queues up to 64 messages."""
    socket = context.socket(kind)
    socket.set(zmq.LINGER, 0)
    # Not IMMEDIATE: with it, answers that are not read yet are lost when the peer leaves.
    socket.set(zmq.RECONNECT_IVL, 10)
    socket.set(zmq.RCVHWM, 64)
    socket.set(zmq.MAXMSGSIZE, MESSAGE_BYTES_MAX)
    return socket
