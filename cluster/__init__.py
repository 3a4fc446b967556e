"""Everything about many nodes: launching, faults, simulation, checking and measuring.

    from cluster import AsyncClient, Client, ClusterSpec, LocalCluster, Store

Each is imported when it is first asked for: `raftdeck --help` needs none of them.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from cluster.client.api import AsyncClient, Client
    from cluster.etcd.store import Store
    from cluster.local import LocalCluster
    from cluster.spec import ClusterSpec

__all__ = ["AsyncClient", "Client", "ClusterSpec", "LocalCluster", "Store"]

_HOMES: Final = {
    "AsyncClient": "cluster.client.api",
    "Client": "cluster.client.api",
    "ClusterSpec": "cluster.spec",
    "LocalCluster": "cluster.local",
    "Store": "cluster.etcd.store",
}


def __getattr__(name: str) -> Any:
    """Import a public name from its module."""
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_HOMES[name]), name)
