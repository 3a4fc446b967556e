"""Decides whom a listener on loopback serves: the cluster's owner, root, and the users of the setting `open_to`."""

import fcntl
import os
import socket
import termios
from pathlib import Path

from cluster.common.files.refusals import (
    REFUSALS_MAX,
    Refusal,
    describe_refusals,
    name_of,
    record_refusal,
)
from node.config import EVERYBODY, user_ids
from node.console import say
from node.system.socket_users import Address, SocketUsers, User
from node.system.sockets import peer_has_closed


class Guard:
    """Make it in the network namespace of its ports. For one thread."""

    def __init__(self, run_dir: Path, open_to: str) -> None:
        self._run_dir = run_dir
        self._users = None if open_to == EVERYBODY else SocketUsers()
        self._allowed: set[int | None] = {0, os.geteuid(), *user_ids(open_to).values()}
        self._reported: dict[tuple[User, int], str] = {}

    def admits(self, connection: socket.socket) -> bool:
        """Judge a connection from which nothing was read yet, and report a refusal."""
        if self._users is None:
            return True
        own = connection.getsockname()
        try:
            user = self._users.user_of(connection.getpeername(), own)
        except OSError:  # it was reset
            user = "closed"
        if not isinstance(user, int):
            user = "closed" if peer_has_closed(connection) else "unknown"
        if user == "closed" and not _has_bytes(connection):
            return True  # without bytes, it only tried whether the port is open
        return not self._judge(user, own[1])

    def refusal(self, caller: Address, own: Address) -> str:
        """Judge a connection by its addresses. Report and return why it is refused; empty if it is not."""
        if self._users is None:
            return ""
        return self._judge(self._users.user_of(caller, own), own[1])

    def _judge(self, user: User, port: int) -> str:
        if user in self._allowed:
            return ""
        if text := self._reported.get((user, port)):
            return text
        is_news = len(self._reported) < REFUSALS_MAX
        if user == "closed":
            text = (
                f"dropped a request at port {port}: its user is unknown, because the caller has closed the connection"
                " or runs on another system, as a Windows program does under WSL 2; to serve such callers, the owner"
                " stops the cluster, and starts it with --open-to all"
            )
        else:
            refusal = Refusal(name_of(user) if isinstance(user, int) else None, port)
            (text,) = describe_refusals([refusal])
            is_news = is_news and record_refusal(self._run_dir, refusal)
        if len(self._reported) < REFUSALS_MAX:
            self._reported[user, port] = text
        if is_news:
            say(f"raftdeck: {text}")
        return text


def _has_bytes(connection: socket.socket) -> bool:
    return any(fcntl.ioctl(connection, termios.FIONREAD, bytes(4)))
