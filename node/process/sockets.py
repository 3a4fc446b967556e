"""The listening sockets of a node process, and the wait for them. Main thread."""

import contextlib
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import zmq

from node.config import NodeConfig
from node.console import say
from node.exits import NodeExit, StartError
from node.limits import CLIENT_HIGH_WATER_MARK, PEER_FRAME_BYTES_MAX, PEER_HIGH_WATER_MARK
from node.process.stopping import StopState
from node.raft.types import LONG_AGO
from node.system.channels import CHANNELS, Channel, channel_path
from node.system.descriptors import of_node
from node.system.waiting import Wake
from node.transport.admission import CLIENTS_SHARE, PEERS_SHARE, Admission
from node.transport.peer_sockets import PEER_CHANNELS, PeerSockets
from node.transport.sockets import Socket, bind_router, new_context
from node.transport.tcp import CurveChannels
from node.transport.waiter import Waiter
from wal.common.quantities import SECOND

_WAIT_S_MAX: Final = 1.0
_LAST_REPLIES_MS: Final = 100
"""How long a stopping node waits until its last answers are sent."""


class Sockets:
    """The ROUTER of each channel, the connections to the peers, and the `Waiter` for them all."""

    def __init__(
        self, config: NodeConfig, wake: Wake, lifeline_fd: int | None, stop: StopState
    ) -> None:
        """Bind the sockets, and register them with the waiter. Raises StartError or OSError; then nothing stays open.

        Other threads use `wake` to end a wait. `lifeline_fd` is a descriptor that reaches end of file when the
        supervisor dies.
        """
        self._config = config
        self._wake = wake
        self._stop = stop
        self._context: zmq.Context[Any] = new_context()
        self.routers: dict[Channel, Socket] = {}
        with contextlib.ExitStack() as opening:
            opening.callback(self._context.term)
            for channel in CHANNELS:
                self.routers[channel] = self._bind(channel)
                opening.callback(self._unbind, channel)
            self.peers = self._open_peer_sockets(opening.callback)
            opening.callback(self.peers.close)
            admission = self._limit_connections()
            opening.callback(admission.close)  # it must end while the sockets are open
            self.waiter = Waiter[str]()
            opening.callback(self.waiter.close)
            for channel, router in self.routers.items():
                self.waiter.add_socket(channel, router)
            self.waiter.add_file("wake", wake.fd)
            if lifeline_fd is not None:
                self.waiter.add_file("lifeline", lifeline_fd)
            self._open = opening.pop_all()

    def wait(self, due_ns: int) -> set[str]:
        """Wait for a message, a wake-up or the time `due_ns`. Return the names of the sockets that may have messages.

        `due_ns` is on the machine's clock. With LONG_AGO, this only polls.

        A wait lasts at most one second. If it finds that the supervisor has died, it requests a stop.
        """
        timeout_s = 0.0
        if due_ns != LONG_AGO:
            timeout_s = (due_ns - time.monotonic_ns()) / SECOND
        ready = self.waiter.wait(timeout_s if timeout_s < _WAIT_S_MAX else _WAIT_S_MAX)
        if "wake" in ready:
            self._wake.drain()
        if "lifeline" in ready:  # nobody writes to the lifeline, so readable means end of file
            self._stop.note_orphaned()
        return ready

    def close(self) -> None:
        """Close every socket, and remove the socket files."""
        self._open.close()

    def _path(self, channel: Channel) -> Path:
        return channel_path(self._config.run_dir, self._config.node, channel)

    def _bind(self, channel: Channel) -> Socket:
        """Return a ROUTER that listens on the Unix socket of a channel. Raises StartError."""
        path = self._path(channel)
        unsent_max = CLIENT_HIGH_WATER_MARK if channel == "client" else PEER_HIGH_WATER_MARK
        try:
            # On some systems, the socket file of a killed process would make the bind fail.
            path.unlink(missing_ok=True)
            return bind_router(self._context, f"ipc://{path}", PEER_FRAME_BYTES_MAX, unsent_max)
        except (OSError, zmq.ZMQError) as error:
            raise StartError(
                NodeExit.DATA_DIR_UNUSABLE,
                f"{path}: cannot bind the {channel} socket ({error.strerror}); check the run directory",
            ) from None

    def _unbind(self, channel: Channel) -> None:
        """Close a channel's ROUTER and remove its file. Replies to clients and the supervisor get time to leave."""
        linger_ms = _LAST_REPLIES_MS if channel in ("admin", "client") else 0
        self.routers[channel].close(linger_ms)
        with contextlib.suppress(OSError):  # a file that stays is replaced by the next bind
            self._path(channel).unlink()

    def _open_peer_sockets(self, on_close: Callable[..., object]) -> PeerSockets:
        """Prepare the connections to the peers. If they use TCP, also make the ROUTERs listen on their TCP ports.

        `on_close` registers a cleanup. The cleanups run in reverse order.
        """
        config = self._config
        routers = {channel: self.routers[channel] for channel in PEER_CHANNELS}
        if not config.tcp_port:
            return PeerSockets(self._context, routers, config.endpoint)
        tcp = CurveChannels(self._context, config)
        on_close(tcp.close)
        for channel in tcp.channels:
            tcp.listen(self.routers[channel], channel)
            # The socket must close before the authenticator ends. Without one, it would accept any key.
            on_close(self._unbind, channel)
        return PeerSockets(self._context, routers, tcp.endpoint, tcp.credentials)

    def _limit_connections(self) -> Admission:
        """Start the thread that refuses new connections before the descriptors run out."""
        config = self._config

        def own_descriptors() -> int:
            # Until the first turn has set the peers, the configured voters are the estimate. The 1 is this node.
            nodes = len(self.peers.peers or config.voters) + 1
            return of_node(nodes, config.engine, config.groups)

        listeners = [
            (router, self._path(channel), CLIENTS_SHARE if channel == "client" else PEERS_SHARE)
            for channel, router in self.routers.items()
        ]
        return Admission(self._context, listeners, say, own_descriptors)
