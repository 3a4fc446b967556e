"""Channels over TCP, encrypted and authenticated with CURVE.

Every user of a machine can connect to a TCP port. So all nodes of a cluster share one key pair, and accept
only those who have its secret half. It is stored in `DATA/cluster.key` (mode 0600).

    up --tcp-port    only the channels between nodes; node N listens on 127.0.0.N, on three ports
    up --on ray      all five channels; each node listens on its host, on five ports of its own

In the second case each run directory has `addresses.json` (mode 0600), with the hosts and the key. Programs
still name a channel by its socket in the run directory. `dial` looks up where that really is.
"""

import re
from ipaddress import IPv4Address
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, get_args

import msgspec
import zmq

from node.exits import NodeExit, StartError
from node.identity import write_atomically
from node.system.channels import CHANNELS, Channel, PeerChannel
from node.transport.sockets import Dialer

if TYPE_CHECKING:
    from node.config import NodeConfig

KEY_FILE: Final = "cluster.key"
ADDRESSES_FILE: Final = "addresses.json"
SLOTS: Final = 100
"""Nodes whose numbers differ by this have the same ports. So a cluster uses at most 500 ports."""
UNANSWERED_MS: Final = 10_000
"""A host that loses power closes no connection. TCP gives up after this time, and ZeroMQ connects again."""
_IPC_ENDPOINT: Final = re.compile(r"ipc://(.+)/n([0-9]+)\.([a-z]+)")


class UnknownHostError(zmq.ZMQError):
    """The host of a new node is not in `addresses.json` yet."""


class Addresses(msgspec.Struct, frozen=True):
    """The content of `addresses.json`. `hosts` has the IPv4 address of each node."""

    port: int
    secret: str
    hosts: dict[int, str]

    @classmethod
    def read(cls, run_dir: Path) -> Addresses | None:
        """Read `addresses.json`. Return None if it is missing, as for a cluster on one machine. Raises OSError."""
        try:
            return msgspec.json.decode((run_dir / ADDRESSES_FILE).read_bytes(), type=cls)
        except FileNotFoundError:
            return None

    def write(self, run_dir: Path) -> None:
        """Replace the file. Raises OSError."""
        write_atomically(run_dir / ADDRESSES_FILE, msgspec.json.encode(self).decode())

    def endpoint(self, channel: Channel, node: int) -> str:
        """Return where a node listens. Raises ZMQError if its host is not known yet."""
        if node not in self.hosts:
            raise UnknownHostError(zmq.EHOSTUNREACH)
        # Each node has a block of consecutive ports, one for each channel.
        port = self.port + len(CHANNELS) * ((node - 1) % SLOTS) + CHANNELS.index(channel)
        return f"tcp://{self.hosts[node]}:{port}"


def make_key(cluster_dir: Path) -> str:
    """Return the secret key of a cluster. Make one if it has none. Raises OSError."""
    if not (cluster_dir / KEY_FILE).exists():
        write_atomically(cluster_dir / KEY_FILE, zmq.curve_keypair()[1].decode())
    return (cluster_dir / KEY_FILE).read_text(encoding="ascii", errors="replace")


def dial(socket: zmq.Socket[bytes], endpoint: str) -> Dialer:
    """Connect `socket` to a node's channel, which `endpoint` names by its Unix socket.

    If `addresses.json` in the same directory lists a host for the node, connect there over encrypted TCP instead.
    Raises ZMQError; then the socket is closed.
    """
    # The three groups are the run directory, the node's number and the channel.
    found = _IPC_ENDPOINT.fullmatch(endpoint)
    try:
        addresses = found and Addresses.read(Path(found[1]))
    except OSError as error:
        socket.close(0)
        raise zmq.ZMQError(error.errno) from None
    # A node that has just left has no address any more. Then nobody answers, as on one machine.
    if found and addresses and int(found[2]) in addresses.hosts:
        for option, value in _credentials(addresses.secret.encode()).items():
            socket.set(option, value)
        # This is `found[3]` itself, but with the type `Channel`.
        channel = next(channel for channel in CHANNELS if channel == found[3])
        endpoint = addresses.endpoint(channel, int(found[2]))
    return Dialer(socket, endpoint)


def _credentials(secret: bytes) -> dict[int, bytes | int]:
    # All nodes share one key pair, so the server's public key is also the client's.
    public = zmq.curve_public(secret)
    return {
        zmq.CURVE_SERVERKEY: public,
        zmq.CURVE_PUBLICKEY: public,
        zmq.CURVE_SECRETKEY: secret,
        zmq.TCP_MAXRT: UNANSWERED_MS,
    }


class CurveChannels:
    """The addresses and the key of one node. Its thread authenticates every new connection (ZAP, RFC 27)."""

    def __init__(self, context: zmq.Context[Any], config: NodeConfig) -> None:
        """Read the cluster's key, and start the thread that authenticates connections. Raises OSError, StartError."""
        from zmq.auth.thread import ThreadAuthenticator  # it imports asyncio: 30 ms

        path = config.data_dir.parent / KEY_FILE
        self._config = config
        addresses = Addresses.read(config.run_dir)
        # On several hosts, every channel uses TCP. On one machine, only those between nodes do.
        self.channels: tuple[Channel, ...] = CHANNELS if addresses else get_args(PeerChannel)
        """Those on which the node listens."""
        self._secret = addresses.secret.encode() if addresses else path.read_bytes()
        try:
            self._public = zmq.curve_public(self._secret)
        except ValueError, zmq.ZMQError:
            text = (
                f"{path}: not a valid key; stop the cluster and delete the file, to get a new one"
            )
            raise StartError(NodeExit.DATA_DIR_UNUSABLE, text) from None
        self._guard = ThreadAuthenticator(context)
        # The authenticator calls `self.callback` with the public key of each new connection.
        self._guard.configure_curve_callback(credentials_provider=self)
        self._guard.start()

    def callback(self, domain: str, key: bytes) -> bool:
        """Tell the authenticator whether a peer with this public key may connect."""
        return key == self._public

    def listen(self, router: zmq.Socket[bytes], channel: Channel) -> None:
        """Accept connections on the port of a channel. Raises StartError."""
        router.set(zmq.CURVE_SERVER, 1)
        router.set(zmq.CURVE_SECRETKEY, self._secret)
        endpoint = self.endpoint(channel, self._config.node)
        try:
            router.bind(endpoint)
        except zmq.ZMQError as error:
            text = f"{endpoint}: {error.strerror}; choose another --tcp-port"
            raise StartError(NodeExit.IN_USE, text) from None

    @property
    def credentials(self) -> dict[int, bytes | int]:
        """The options of a socket that connects to a peer."""
        return _credentials(self._secret)

    def endpoint(self, channel: Channel, node: int) -> str:
        """Return the TCP address of a node's channel: from `addresses.json`, or else 127.0.0.N for node N.

        Raises ZMQError if the file exists but does not list the node yet.
        """
        if addresses := Addresses.read(self._config.run_dir):
            return addresses.endpoint(channel, node)
        port = self._config.tcp_port + CHANNELS.index(channel)
        return f"tcp://{IPv4Address('127.0.0.0') + node}:{port}"

    def close(self) -> None:
        """End the thread."""
        self._guard.stop()
