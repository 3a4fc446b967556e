"""Which host has which node (`DATA/hosts.json`), and the work on their files.

A node stays on its host for ever, because its data is there. Only a new node goes to another host.
"""

import socket
from collections import Counter
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, Final

import msgspec

from cluster.common.exits import UnfitEnvironmentError
from cluster.emulator.spec import HOSTS_FILE, ClusterSpec
from cluster.emulator.supervisor.hosts import keeper
from cluster.emulator.supervisor.hosts.code import code_digest
from cluster.emulator.supervisor.hosts.connection import (
    call_checked,
    connected,
    hosts_of,
    last_line,
    on_host,
)
from node.identity import write_atomically

TASK_S: Final = 60.0


class Placement(msgspec.Struct):
    """The content of `hosts.json`. Nodes that have left the cluster stay listed.

    `hosts` maps each node to the address of its host. `have_run` are the nodes that have a directory there.
    """

    hosts: dict[int, str] = {}
    have_run: set[int] = set()

    @classmethod
    def read(cls, data_dir: Path) -> Placement:
        """Read the file. Raises `CommandError`, also if it is missing."""
        path = data_dir / HOSTS_FILE
        try:
            return msgspec.json.decode(path.read_bytes(), type=cls)
        except (OSError, msgspec.DecodeError) as error:
            text = f"{path}: {error}; restore this file, because it says where the nodes' data is"
            raise UnfitEnvironmentError(text) from None

    def write(self, data_dir: Path) -> None:
        """Replace the file durably. Raises OSError."""
        write_atomically(data_dir / HOSTS_FILE, msgspec.json.encode(self).decode() + "\n")

    def emptiest(self, hosts: Collection[str], staying: Collection[int]) -> str:
        """Return the host for a new node: the one with the fewest `staying` nodes, which remain in the cluster."""
        counts = Counter(self.hosts.get(node) for node in staying)
        return min(sorted(hosts), key=counts.__getitem__)


def owner_of(spec: ClusterSpec) -> str:
    """Return `HOSTNAME:PATH` of the data directory. The hosts store it, so that a copy cannot remove their data."""
    return f"{socket.gethostname()}:{spec.data_dir.resolve()}"


def remove_from_hosts(spec: ClusterSpec) -> tuple[int, list[str]]:
    """Remove a stopped cluster's data from its hosts. Return the freed bytes, and the hosts that still have data."""
    used = set(Placement.read(spec.data_dir).hosts.values())
    if not used:
        return 0, []
    with connected(spec.on) as ray:
        alive = sorted(used.intersection(hosts_of(ray)))
        calls = [(host, (spec.cluster_id, owner_of(spec))) for host in alive]
        freed = zip(alive, on_hosts(ray, keeper.remove_data, calls), strict=True)
    # A size of None means that the host has kept the data.
    removed = {host: size for host, size in freed if size is not None}
    return sum(removed.values()), sorted(used - removed.keys())


def on_hosts(
    ray: Any, function: Callable[..., Any], calls: list[tuple[str, tuple[Any, ...]]]
) -> list[Any]:
    """Run `function` once for each (host, arguments) in `calls`, and return the results. Raises `CommandError`."""
    try:
        task, digest = ray.remote(call_checked), code_digest()
        tasks = [
            task.options(**on_host(host)).remote(digest, function, *arguments)
            for host, arguments in calls
        ]
        return list(ray.get(tasks, timeout=TASK_S))
    except Exception as error:  # Ray raises many kinds
        raise UnfitEnvironmentError(f"a task on a host failed: {last_line(error)}") from None
