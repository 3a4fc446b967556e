"""The ports of a cluster of real servers, stored as `ports.json` in its data directory.

    {"1": {"client": [2379, 14017], "peer": [14018, 14019]}, "2": …}

Servers store each other's addresses, so the numbers stay the same from one `up` to the next.
"""

import contextlib
import errno
import fcntl
import os
import socket
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain
from pathlib import Path
from random import SystemRandom
from typing import Annotated, Final, NamedTuple

import msgspec

from cluster.common.exits import UnfitEnvironmentError, UsageError
from cluster.common.files.endpoints import HOST
from cluster.common.files.paths import LAYOUT_FILE, make_private, run_root
from cluster.common.text.suggestions import choices
from cluster.emulator.kind.parts import part_named
from cluster.emulator.spec import ClusterSpec
from cluster.external.switch.entry import CLIENTS, LOOPBACK, address_of, command_inside
from cluster.external.switch.names import NAMED_FILE
from node.config import EVERYBODY
from node.identity import write_atomically

_NUMBERS: Final = range(10_000, 20_000)
"""Below the ports of outgoing connections, which could take the port of a dead node."""
_ATTEMPTS: Final = 1_000
"""15 nodes with 8 ports need 240 numbers."""
_ADVICE: Final = "the servers keep their ports, so end the program that uses this one"
_Number = Annotated[int, msgspec.Meta(ge=1, le=65_535)]


class PortPair(NamedTuple):
    """The proxy listens on `outer`, which the server advertises. The server listens on `inner`.

    On the switch, `outer` is only a listener on loopback, and the server advertises `inner`.
    """

    outer: _Number
    inner: _Number

    def public(self, *, has_switch: bool) -> int:
        """Return the number that other nodes call."""
        return self.inner if has_switch else self.outer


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


def has_private_loopback(open_to: str, *, has_switch: bool) -> bool:
    """Tell whether the servers share a private loopback. On the switch, each has a private network anyway."""
    return not has_switch and open_to != EVERYBODY


def beside_servers(spec: ClusterSpec, run_dir: Path, words: list[str]) -> list[str]:
    """Return a command that runs `words` where the addresses of a recipe's placeholders can be reached."""
    if spec.kind.has_switch:
        return command_inside(run_dir, CLIENTS, words)
    if has_private_loopback(spec.open_to, has_switch=False):
        return command_inside(run_dir, LOOPBACK, words)
    return words


def host_of(node: int, *, has_switch: bool) -> str:
    """Return `{host}`."""
    return address_of(node) if has_switch else HOST


def public_address(node: int, pair: PortPair, *, has_switch: bool) -> str:
    """Return the HOST:PORT that other nodes call."""
    return f"{host_of(node, has_switch=has_switch)}:{pair.public(has_switch=has_switch)}"


def addresses_of(spec: ClusterSpec, name: str, *, inside: bool = False) -> dict[int, str]:
    """See `LocalCluster.server_endpoints`. In a system of parts, `name` may also be "PART" or "PART:PORT".

    With `inside`, the addresses are for a process in the cluster's own network, if it has one.
    """
    if not spec.server or not (layout := read_layout(spec.data_dir)):
        raise UsageError(f"cluster {spec.name!r} runs no real server; start one with --server")
    part = next((one for one in spec.parts if one.serves_clients), None)
    named = [one.name for one in spec.parts if one.name]
    if ":" in name or name in named:
        part_name, _, name = name.partition(":")
        part, named = part_named(spec.parts, part_name), []
    nodes = part.nodes if part else tuple(layout)
    names = list(layout[nodes[0]])
    owner = f"part {part.name}" if part and part.name else f"server {spec.server}"
    if not names:
        advice = "add one to its recipe, as in ports = { client = 6379 }"
        raise UsageError(f"the {owner} names no port; {advice}")
    if name and name not in names:
        raise UsageError(f"the {owner} has no port {name!r}{choices(name, [*names, *named])}")
    name, has_switch = name or names[0], inside and spec.kind.has_switch
    return {x: public_address(x, layout[x][name], has_switch=has_switch) for x in nodes}


def every_address(spec: ClusterSpec) -> dict[str, dict[int, str]]:
    """Return the addresses of all ports, each by its name for `addresses_of`."""
    layout = read_layout(spec.data_dir)
    names = [f"{x.name}:{port}" for x in spec.parts if x.name for port in layout[x.nodes[0]]]
    return {name: addresses_of(spec, name) for name in names or layout[1]}


@contextlib.contextmanager
def reserved_layout(
    spec: ClusterSpec, names: Sequence[str] | Mapping[int, Collection[str]]
) -> Iterator[Layout]:
    """Choose and store the ports, and keep other clusters from choosing them. Raises `CommandError`.

    `names` are those of the ports of every node, or by node. On the switch, a mapping gives their numbers too.
    """
    stored = read_layout(spec.data_dir)
    layout: Layout = {node: {} for node in spec.node_ids}
    # Neighbouring numbers rarely overlap those of a stopped cluster, as scattered ones would.
    free = iter(_NUMBERS[SystemRandom().randrange(len(_NUMBERS) - _ATTEMPTS) :])
    with contextlib.ExitStack() as held:
        for node, ports in layout.items():
            take = partial(_reserve, held, spec.names(node))
            own = names[node] if isinstance(names, Mapping) else names
            for name in own:
                old = stored.get(node, {}).get(name)
                if name != next(iter(own)) or not spec.apis:
                    outer = take([old.outer] if old else free)
                elif first := getattr(spec, f"{spec.apis[0]}_port"):
                    outer = take([first + node - 1], f"choose another --{spec.apis[0]}-port, or 0")
                else:  # only clients know this number, so it may change
                    outer = take(chain([old.outer] if old else [], free))
                if not spec.kind.has_switch:
                    inner = take([old.inner] if old else free)
                elif isinstance(own, Mapping):
                    inner = own[name]
                else:  # nothing else lives in the namespace
                    inner = old.inner if old else next(free)
                ports[name] = PortPair(outer, inner)
        if spec.kind.has_switch and not stored:
            write_atomically(spec.data_dir / NAMED_FILE, "")
        if (text := msgspec.json.encode(layout)) != msgspec.json.encode(stored):
            write_atomically(spec.data_dir / LAYOUT_FILE, text.decode() + "\n")
        yield layout


def _reserve(
    held: contextlib.ExitStack, node: str, numbers: Iterable[int], advice: str = _ADVICE
) -> int:
    """Return the first port that is free for TCP and UDP, and hold its lock."""
    problem = f"no port is free for {node}"
    for number in numbers:
        with contextlib.ExitStack() as undo:
            try:
                undo.enter_context(_locked(number))
                with socket.socket(type=socket.SOCK_DGRAM) as trial:
                    trial.bind((HOST, number))
                check_free(number)
            except OSError as error:
                problem = f"port {number} for {node}: {error.strerror}"
                continue
            held.push(undo.pop_all())
            return number
    raise UnfitEnvironmentError(f"{problem}; {advice}")


@contextlib.contextmanager
def _locked(number: int) -> Iterator[None]:
    """Keep other clusters from choosing a port, until the process ends. Raises OSError.

    The lock is not the port itself, because the server must be able to bind that, for TCP and for UDP.
    """
    if sys.platform == "linux":  # an abstract name holds for all users, and leaves no file
        with socket.socket(socket.AF_UNIX) as name:
            name.bind(f"\0raftdeck-port-{number}")
            yield
    else:
        make_private(root := run_root({}))
        with (root / f".port-{number}").open("a") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE)) from None
            try:
                yield
            finally:
                Path(file.name).unlink(missing_ok=True)


def check_free(number: int) -> None:
    """Raise OSError if a server could not listen on a port."""
    with socket.socket() as trial:
        trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        trial.bind((HOST, number))
