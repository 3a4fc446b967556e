"""The lanes between nodes over TCP (`up --tcp-port`), encrypted and authenticated with CURVE.

Every user of a machine can connect to a TCP port. So all nodes of a cluster share one key pair, and accept
only peers that have its secret half. The secret is in `DATA/cluster.key` (mode 0600) and nowhere else.
Node N listens on the loopback address 127.0.0.N, on three ports.
"""

from __future__ import annotations

from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Final, get_args

import zmq

from node.config import NodeConfig, PeerLane
from node.exits import NodeExit, StartError
from node.identity import write_atomically

KEY_FILE: Final = "cluster.key"


def make_key(cluster_dir: Path) -> None:
    """Give a cluster a key, unless it has one. Raises OSError."""
    if not (cluster_dir / KEY_FILE).exists():
        write_atomically(cluster_dir / KEY_FILE, zmq.curve_keypair()[1].decode())


class CurveLanes:
    """The addresses and the key of one node. Its thread judges every new connection (ZAP, RFC 27)."""

    def __init__(self, context: zmq.Context[Any], config: NodeConfig) -> None:
        """Read the key. Raises OSError, StartError."""
        from zmq.auth.thread import ThreadAuthenticator  # it imports asyncio: 30 ms

        path = config.data_dir.parent / KEY_FILE
        self._config = config
        self._secret = path.read_bytes()
        try:
            self._public = zmq.curve_public(self._secret)
        except (ValueError, zmq.ZMQError):
            text = f"{path}: this is no key; stop the cluster and delete the file, to get a new one"
            raise StartError(NodeExit.DATA_DIR_UNUSABLE, text) from None
        self._guard = ThreadAuthenticator(context)
        self._guard.configure_curve_callback(credentials_provider=self)
        self._guard.start()

    def callback(self, domain: str, key: bytes) -> bool:
        """Tell the authenticator whether a peer with this public key may connect."""
        return key == self._public

    def listen(self, router: zmq.Socket[bytes], lane: PeerLane) -> None:
        """Accept peers on the port of a lane. Raises StartError."""
        router.set(zmq.CURVE_SERVER, 1)
        router.set(zmq.CURVE_SECRETKEY, self._secret)
        endpoint = self.endpoint(lane, self._config.node)
        try:
            router.bind(endpoint)
        except zmq.ZMQError as error:
            text = f"{endpoint}: {error.strerror}; choose another --tcp-port"
            raise StartError(NodeExit.IN_USE, text) from None

    @property
    def credentials(self) -> dict[int, bytes]:
        """The options of a socket that connects to a peer."""
        return {
            zmq.CURVE_SERVERKEY: self._public,
            zmq.CURVE_PUBLICKEY: self._public,
            zmq.CURVE_SECRETKEY: self._secret,
        }

    def endpoint(self, lane: PeerLane, node: int) -> str:
        """Return where a node listens."""
        port = self._config.tcp_port + get_args(PeerLane).index(lane)
        return f"tcp://{IPv4Address('127.0.0.0') + node}:{port}"

    def close(self) -> None:
        """End the thread."""
        self._guard.stop()
