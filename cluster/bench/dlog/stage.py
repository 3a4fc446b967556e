"""What the benches of the distributed log share."""

from __future__ import annotations

import contextlib
import secrets
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from cluster.bench.children import ChildError
from cluster.client.types import ClientError
from cluster.dlog.admin import Admin
from cluster.local import LocalCluster
from cluster.spec import ClusterSpec
from node.limits import KIB

PATIENCE_S: Final = 60.0
VALUE: Final = secrets.token_bytes(KIB)


@contextlib.contextmanager
def staged(
    directory: Path, nodes: int, on: str = "", **settings: Any
) -> Iterator[tuple[LocalCluster, Admin]]:
    """Run a cluster, here or `on` the hosts of Ray. Remove its files afterwards.

    A client's error becomes a `ChildError`.
    """
    name = f"bench-{secrets.token_hex(4)}"
    spec = ClusterSpec(name, directory / name, nodes, on=on, is_scratch=bool(on), **settings)
    try:
        with LocalCluster.launch(spec) as cluster:
            cluster.wait_ready(PATIENCE_S)
            with Admin(cluster.endpoints(), PATIENCE_S) as admin:
                yield cluster, admin
    except ClientError as error:
        raise ChildError(str(error)) from error
    finally:
        shutil.rmtree(directory / name, ignore_errors=True)
