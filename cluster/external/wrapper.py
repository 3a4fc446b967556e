"""The wrapper: the process that the supervisor starts in place of a node, with another program as its children.

Towards the supervisor, a wrapper is a node like any other. This module has what every wrapper needs: the entry point,
the signals, the children, the disk, and the admin channel. A kind of node adds its network, and the loop that waits for it.
"""

import argparse
import os
import signal
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

import zmq

from cluster.external.tracer.host_disk import HostDisk
from node.config import NodeConfig
from node.exits import NodeExit
from node.status.metrics import NodeSnapshot
from node.system.guarded import Descendants
from node.system.machine import raise_descriptor_limit
from node.system.orphans import die_with_parent
from node.transport.admin import MESSAGE_BYTES_MAX, AdminChannel, Verb
from node.transport.sockets import bind_router, has_message

SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD)
"""A wrapper's loop handles these. All but SIGCHLD request a stop."""


class Wrapper(ABC):
    """Exists as long as the process. The kernel closes its resources. Main thread."""

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self._started_ns = time.monotonic_ns()
        self._blank = NodeSnapshot(config.node, int(config.entry_options["start"]), os.getpid(), 0)
        self._children, self._disk = Descendants(), HostDisk(config)
        self._is_stopping = False
        self._token = 0

    def _signalled(self, number: int, _frame: object = None) -> None:
        self._is_stopping |= number != signal.SIGCHLD

    @abstractmethod
    def _snapshot(self, now: int) -> NodeSnapshot:
        """Return the node's status without its disk."""

    def _open_admin(self, verbs: Mapping[str, Verb]) -> int:
        """Serve `status` and these verbs. Return the descriptor on which requests arrive."""
        endpoint = self._config.endpoint("admin")
        self._socket = bind_router(zmq.Context.instance(), endpoint, MESSAGE_BYTES_MAX)
        self._admin = AdminChannel(self._socket, {"status": self._status, **verbs})
        return self._socket.fileno()

    def _has_request(self) -> bool:
        """Any use of a ZeroMQ socket may hide a waiting request from the selector (`node.transport.waiter`)."""
        return has_message(self._socket)

    def _status(self, _: Mapping[str, Any], now: int) -> dict[str, Any]:
        """Answer in the layout of `node.status.wire`."""
        own = self._disk.report(self._snapshot(now), now).encode()
        rows = [x | {"peers": [[*y.values()] for y in x["peers"]]} for x in own["groups"]]
        self._token += 1
        table = {"names": list(rows[0]) if rows else [], "rows": [[*x.values()] for x in rows]}
        stamp = {"at_ns": now, "token": self._token, "since": 0}
        return own | {"groups": ()} | table | stamp


def run_wrapper(package: str | None, run: Callable[[Path], int]) -> int:
    """Call `run` with the path of the node's config, in a new session. Return the exit code."""
    parser = argparse.ArgumentParser(prog=f"python -P -m {package}")
    parser.add_argument("--config", type=Path, required=True)
    parser.add_argument("--parent-pid", type=int, required=True)
    parser.add_argument("--lifeline-fd", type=int, help="not needed: the host is killed")
    parsed = parser.parse_args()
    if not die_with_parent(parsed.parent_pid):
        return NodeExit.CLEAN
    os.setsid()
    raise_descriptor_limit()
    return run(parsed.config)
