"""What the supervisor and the process of a gateway tell each other: lines of JSON on a pair of sockets.

The gateway's socket is its stdin. The supervisor sends `Order`s, and the gateway answers each with a `Receipt`. The first
order has a `View`, and its receipt says that the gateway listens.

A gateway exits at the end of file. Both sides run the same code (`gateway_libraries`), so the messages have no version.
"""

import msgspec

from cluster.emulator.status.frames import ClusterFrame
from cluster.external.proxy.client_rules import ClientRule


class View(msgspec.Struct, frozen=True):
    """What a gateway knows of the cluster. `numbers` has the port of each node, also of a dead one."""

    frame: ClusterFrame
    numbers: dict[int, int]


class Order(msgspec.Struct, frozen=True):
    """The view if it has changed, and the standing faults."""

    view: View | None
    rules: tuple[ClientRule, ...]
    drains: bool = False
    """Whether the receipt must wait for `Server.drain`."""


class Receipt(msgspec.Struct, frozen=True):
    """An order is in force, or `problem` says why the gateway cannot listen."""

    problem: str = ""


def line_of(message: Order | Receipt) -> bytes:
    """Encode a message."""
    return msgspec.json.encode(message) + b"\n"


class Lines[T]:
    """Decodes a stream of JSON lines into messages of one type, however the stream is split into reads."""

    def __init__(self, kind: type[T]) -> None:
        self._decoder = msgspec.json.Decoder(kind)
        self._rest = b""

    def feed(self, received: bytes) -> list[T]:
        """Take newly received bytes, and return the complete messages. An unfinished last line is kept for the next call."""
        *lines, self._rest = (self._rest + received).split(b"\n")
        return [self._decoder.decode(line) for line in lines if line]
