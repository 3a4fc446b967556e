"""Binds a ROUTER, sends and receives the parts of a ZeroMQ message without blocking, and waits until that is possible.

pyzmq's `send_multipart` and `recv_multipart` compute with enums for each part. That takes 2 to 6 µs, which
is more than the part itself takes. These functions use plain numbers.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, cast

import msgspec
import zmq

from node.limits import DRAIN_FRAMES_MAX, PEER_HIGH_WATER_MARK
from node.system.machine import as_batch_work
from node.system.waiting import readable
from wal.common.system.clock import monotonic

if TYPE_CHECKING:
    Socket = zmq.Socket[bytes]
else:
    Socket = zmq.Socket

_EVENTS: Final = int(zmq.EVENTS)
_POLLIN: Final = int(zmq.POLLIN)
_POLLOUT: Final = int(zmq.POLLOUT)
_NOW: Final = int(zmq.NOBLOCK)
_NOW_AND_MORE: Final = int(zmq.NOBLOCK | zmq.SNDMORE)


def new_context() -> zmq.Context[Socket]:
    """Return a context whose I/O thread does not interrupt other threads when it wakes up.

    Otherwise the first message of a burst takes the core from its sender, and the receiver begins a turn for a few
    requests. The thread inherits its policy, because libzmq aborts the process if the system refuses its own option.
    """
    context: zmq.Context[Socket] = zmq.Context()
    with as_batch_work():
        context.socket(zmq.PAIR).close()  # the first socket starts the threads
    return context


def has_message(socket: Socket) -> bool:
    """Tell whether a receive would succeed now. It costs a system call, which a receive that succeeds does not."""
    events: Any = socket.get(_EVENTS)
    return bool(events & _POLLIN)


def has_room(socket: Socket) -> bool:
    """Tell whether a send would succeed now."""
    events: Any = socket.get(_EVENTS)
    return bool(events & _POLLOUT)


def wait_for_event(socket: Socket, timeout_ms: int, event: int = _POLLIN) -> bool:
    """Do what `socket.poll` does, for code in the user's process. A negative timeout has no end.

    pyzmq's own method keeps `time.monotonic()` in a C int, which overflows if freezegun shows a date after 2038.
    """
    deadline = monotonic() + timeout_ms / 1000
    while not cast("int", socket.get(_EVENTS)) & event:  # this also resets the descriptor
        left_s = None if timeout_ms < 0 else deadline - monotonic()
        if left_s is not None and left_s <= 0:
            return False
        readable([socket.fileno()], left_s)
    return True


def receive_parts(socket: Socket) -> list[memoryview]:
    """Return the parts of the next message, without a copy; none if no message waits."""
    try:
        frame = socket.recv(_NOW, copy=False)
    except zmq.Again:
        return []
    parts = [frame.buffer]
    while frame.more:
        frame = socket.recv(_NOW, copy=False)
        parts.append(frame.buffer)
    return parts


class Inbox(msgspec.Struct):
    """What one turn has read from a ROUTER."""

    messages: list[tuple[bytes, list[memoryview]]]
    """The sender's identity, and the other parts without a copy."""
    size: int = 0
    frames: int = 0
    has_more: bool = False
    """Whether a limit ended the reading. The socket's descriptor does not show the remaining messages."""


def drain(router: Socket, bytes_max: int) -> Inbox:
    """Read a ROUTER that probably has a message, up to `bytes_max` and `DRAIN_FRAMES_MAX`."""
    inbox = Inbox([])
    while not inbox.has_more:
        try:
            sender = router.recv(_NOW)
        except zmq.Again:
            break
        parts = receive_parts(router)
        inbox.messages.append((sender, parts))
        inbox.size += sum(map(len, parts), len(sender))
        inbox.frames += 1
        inbox.has_more = inbox.size >= bytes_max or inbox.frames >= DRAIN_FRAMES_MAX
    return inbox


def send_parts(socket: Socket, parts: Sequence[Any]) -> None:
    """Send a message. Raises ZMQError if it cannot be queued; then no part was sent.

    A part that was received is shared with ZeroMQ. Any other part is copied. To share it, pyzmq would start
    a thread for the whole process, which is not safe across a fork or at exit.
    """
    left = len(parts)
    for part in parts:
        left -= 1
        frame: Any = part.obj if type(part) is memoryview else None
        is_whole = type(frame) is zmq.Frame and len(frame) == len(part)
        socket.send(frame if is_whole else part, _NOW_AND_MORE if left else _NOW)


def bind_router(context: zmq.Context[Any], endpoint: str, frame_bytes_max: int) -> Socket:
    """Return a ROUTER bound to `endpoint`. Its parts are limited, and it has no linger.

    A send to a peer that is gone or does not read raises an error (MANDATORY), so that it can be
    counted. Raises ZMQError if the endpoint cannot be bound; then the socket is closed.
    """
    socket: Socket = context.socket(zmq.ROUTER)
    socket.setsockopt(zmq.LINGER, 0)
    socket.setsockopt(zmq.ROUTER_HANDOVER, 1)
    socket.setsockopt(zmq.ROUTER_MANDATORY, 1)
    socket.setsockopt(zmq.MAXMSGSIZE, frame_bytes_max)
    socket.setsockopt(zmq.RCVHWM, PEER_HIGH_WATER_MARK)
    socket.setsockopt(zmq.SNDHWM, PEER_HIGH_WATER_MARK)
    try:
        socket.bind(endpoint)
    except zmq.ZMQError:
        socket.close()
        raise
    return socket
