"""Another program at the address of a ZeroMQ socket."""

import contextlib
import socket
from collections.abc import Callable
from pathlib import Path

from tests.support.waiting import until

_GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x01" + b"OTHER".ljust(20, b"\0") + bytes(32)
"""ZMTP 3.1 with an unknown security mechanism, which is a protocol error for every socket."""


def fail_handshake(link: socket.socket) -> None:
    """Send the wrong greeting, and wait until the other side hangs up."""
    link.settimeout(60)
    with link, contextlib.suppress(ConnectionError):  # it may hang up before it has read all
        link.sendall(_GREETING)
        while link.recv(100):
            pass


def fail_next_handshake(path: Path, step: Callable[[], object] = lambda: None) -> None:
    """Listen at `path` for one caller, and fail its handshake. `step` runs the caller meanwhile."""

    def caller() -> socket.socket | None:
        step()
        with contextlib.suppress(BlockingIOError):
            return listener.accept()[0]
        return None

    path.unlink(missing_ok=True)
    with socket.create_server(str(path), family=socket.AF_UNIX) as listener:
        listener.setblocking(False)
        link = until(caller)
    path.unlink()
    fail_handshake(link)
