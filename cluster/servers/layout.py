"""The ports of a cluster of real servers, stored as `ports.json` in its data directory.

    {"1": {"client": [2379, 24017], "peer": [28840, 21533]}, "2": …}

Servers store each other's addresses, so the numbers stay the same from one `up` to the next.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path
from random import SystemRandom
from typing import Annotated, Final, NamedTuple

import msgspec

from cluster.spec import ClusterSpec
from cluster.system.endpoints import HOST
from cluster.system.exits import UnfitEnvironmentError, UsageError
from cluster.system.paths import LAYOUT_FILE
from cluster.system.suggestions import choices
from node.identity import write_atomically

_NUMBERS: Final = range(10_000, 20_000)
"""Below the ports of outgoing connections, which could take the port of a dead node."""
_ATTEMPTS: Final = 200
_Number = Annotated[int, msgspec.Meta(ge=1, le=65_535)]


class PortPair(NamedTuple):
    """The proxy listens on `outer`, which the server advertises. The server listens on `inner`."""

    outer: _Number
    inner: _Number


Layout = dict[int, dict[str, PortPair]]
"""By node, and by the port's name in the order of the recipe."""


def read_layout(data_dir: Path) -> Layout:
    """Return the ports of a cluster; none before its first start. Raises `CommandError`."""
    path = data_dir / LAYOUT_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=Layout)
    except FileNotFoundError:
        return {}
    except (OSError, msgspec.DecodeError) as error:
        raise UnfitEnvironmentError(f"{path}: {error}; restore it from a copy") from None


def addresses_of(spec: ClusterSpec, name: str) -> dict[int, str]:
    """See `LocalCluster.server_endpoints`."""
    if not spec.server or not (layout := read_layout(spec.data_dir)):
        raise UsageError(f"cluster {spec.name!r} runs no real server; start one with --server")
    names = list(layout[1])
    if name and name not in names:
        raise UsageError(f"the server {spec.server} has no port {name!r}{choices(name, names)}")
    return {node: f"{HOST}:{ports[name or names[0]].outer}" for node, ports in layout.items()}


@contextlib.contextmanager
def reserved_layout(spec: ClusterSpec, names: Sequence[str]) -> Iterator[Layout]:
    """Choose and store the ports, and keep other clusters from choosing them. Raises `CommandError`."""
    stored = read_layout(spec.data_dir)
    layout: Layout = {node: {} for node in spec.node_ids}
    with contextlib.ExitStack() as held:
        for node, ports in layout.items():
            for name in names:
                outer, inner = stored.get(node, {}).get(name, (0, 0))
                advice = "the servers have stored this number, so end the program that uses it"
                outer_advice = advice
                for api in spec.apis if name == names[0] else ():
                    first = getattr(spec, f"{api}_port")
                    outer = first + node - 1 if first else outer
                    outer_advice = f"choose another --{api}-port" + ", or 0" * bool(first)
                ports[name] = PortPair(
                    _reserve(held, outer, spec.names(node), outer_advice),
                    _reserve(held, inner, spec.names(node), advice),
                )
        if (text := msgspec.json.encode(layout)) != msgspec.json.encode(stored):
            write_atomically(spec.data_dir / LAYOUT_FILE, text.decode() + "\n")
        yield layout


def _reserve(held: contextlib.ExitStack, wanted: int, node: str, advice: str) -> int:
    """Find a TCP port free (0: any), and hold the UDP port of the same number as its lock.

    Holding the TCP port itself would keep out a server that does not set SO_REUSEADDR.
    """
    for number in [wanted] if wanted else SystemRandom().sample(_NUMBERS, _ATTEMPTS):
        with contextlib.ExitStack() as undo, socket.socket() as trial:
            trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, bool(wanted))
            try:
                undo.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind((HOST, number))
                trial.bind((HOST, number))
            except OSError as error:
                problem = f"port {number} for {node}: {error.strerror}"
                continue
            held.push(undo.pop_all())
            return number
    raise UnfitEnvironmentError(f"{problem}; {advice if wanted else 'no port is free'}")
