"""What the benches of the distributed log share."""

import contextlib
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from cluster.bench.clusters import launched
from cluster.client.dlog.admin import Admin
from cluster.emulator.local import LocalCluster
from node.limits import KIB

TIMEOUT_S: Final = 60.0
VALUE: Final = secrets.token_bytes(KIB)


@contextlib.contextmanager
def staged(
    directory: Path, nodes: int, on: str = "", **settings: Any
) -> Iterator[tuple[LocalCluster, Admin]]:
    """Give a cluster, as `launched` does, and a client that administers its logs."""
    with (
        launched(directory, nodes, on=on, **settings) as cluster,
        Admin(cluster.endpoints(), TIMEOUT_S) as admin,
    ):
        yield cluster, admin
