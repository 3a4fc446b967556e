"""The supervisor's two listening sockets, and the poller on which its main thread waits."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import zmq

from cluster.common.files.paths import control_path, frames_path
from node.console import say
from node.system.descriptors import of_node
from node.transport.admin import MESSAGE_BYTES_MAX
from node.transport.admission import CLIENTS_SHARE, Admission

LINGER_MS: Final = 500
"""How long the supervisor waits at its end until its last reply is sent."""


class Sockets:
    """`control` receives requests, and `frames` publishes frames and events."""

    def __init__(self, run_dir: Path) -> None:
        self._run_dir = run_dir
        self.context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self.poller = zmq.Poller()
        self.control = self.context.socket(zmq.ROUTER)
        self.frames = self.context.socket(zmq.XPUB)
        self._admission: Admission | None = None

    def bind(self, count_nodes: Callable[[], int]) -> None:
        """Listen on both sockets.

        New connections are refused before they use up the file descriptors that we need for `count_nodes()` nodes.
        """
        self.control.set(zmq.ROUTER_MANDATORY, 1)  # a failed send raises an error
        listeners = (
            (self.control, control_path(self._run_dir)),
            (self.frames, frames_path(self._run_dir)),
        )
        for socket, path in listeners:
            socket.set(zmq.LINGER, LINGER_MS)
            socket.set(zmq.MAXMSGSIZE, MESSAGE_BYTES_MAX)
            socket.set(zmq.SNDHWM, 64)  # the most messages that queue up for one slow client
            socket.bind(f"ipc://{path}")
            self.poller.register(socket, zmq.POLLIN)
        # `CLIENTS_SHARE` is the fraction of the descriptor limit at which a socket stops accepting.
        guarded = [(socket, path, CLIENTS_SHARE) for socket, path in listeners]
        self._admission = Admission(self.context, guarded, say, lambda: of_node(count_nodes()))

    def watch_descriptors(self, wanted: Mapping[int, int]) -> None:
        """Let the poller wait for exactly these file descriptors, each with its flags, beside the sockets."""
        present = {key: flags for key, flags in self.poller.sockets if isinstance(key, int)}
        for descriptor in present.keys() - wanted.keys():
            self.poller.unregister(descriptor)
        for descriptor, flags in wanted.items() - present.items():
            self.poller.register(descriptor, flags)

    def close(self) -> None:
        """Close everything. All other sockets of the context must be closed already."""
        if self._admission is not None:
            self._admission.close()
        self.control.close()
        self.frames.close()
        self.context.term()
