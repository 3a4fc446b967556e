"""Everything about many nodes: launching, faults, simulation, checking and measuring.

    from cluster import AsyncClient, Client, ClusterSpec, LocalCluster, Store
    from cluster import Admin, Consumer, Producer, Record, Replication
    from cluster import GroupConsumer, Percolator, TransactionalProducer, Warehouse

Each is imported when it is first asked for: `raftdeck --help` needs none of them.

Each layer imports only from those below it. The import contracts in pyproject.toml enforce this.

    search                           many short runs that look for unknown bugs
    bench, shrink                    benchmarks and claims; a bug report from a failed test
    gateways, sim                    etcd's and Kafka's APIs, the registry, Flight and the exporter; the simulator
    deck, operate                    the pytest fixture; backups, stored clusters and diagnosis
    crash, kinds                     crash tests; one folder for each kind of node
    analytics, chaos                 the archiver and SQL; tests under faults
    local                            `LocalCluster`, which starts, finds and controls a cluster
    load, supervisor                 the load generator; the process that owns the nodes and their faults
    check, proxy, switch             checkers of histories; the TCP proxy; the packet switch
    dlog, faults, knobs, recording   clients of logs; the tables of faults and of live settings; recordings
    client, view, spec               the key-value client; frames and records of messages; a cluster's settings
    system                           the interface of a kind; paths, errors, exit codes and users' text
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from wal.common.redirect import keep_old_names

if TYPE_CHECKING:
    from cluster.analytics.warehouse import Warehouse
    from cluster.client.api import AsyncClient, Client
    from cluster.client.store import Store
    from cluster.dlog.admin import Admin
    from cluster.dlog.aio import AsyncAdmin, AsyncConsumer, AsyncProducer
    from cluster.dlog.consumer import Consumer
    from cluster.dlog.group_consumer import GroupConsumer
    from cluster.dlog.percolator.client import Percolator
    from cluster.dlog.producer import Producer
    from cluster.dlog.transactional import TransactionalProducer
    from cluster.local import LocalCluster
    from cluster.spec import ClusterSpec
    from node.dlog.quorums import Replication
    from node.dlog.records import Record

__all__ = [
    "Admin",
    "AsyncAdmin",
    "AsyncClient",
    "AsyncConsumer",
    "AsyncProducer",
    "Client",
    "ClusterSpec",
    "Consumer",
    "GroupConsumer",
    "LocalCluster",
    "Percolator",
    "Producer",
    "Record",
    "Replication",
    "Store",
    "TransactionalProducer",
    "Warehouse",
]

_HOMES: Final = {
    "AsyncClient": "cluster.client.api",
    "Client": "cluster.client.api",
    "ClusterSpec": "cluster.spec",
    "LocalCluster": "cluster.local",
    "Store": "cluster.client.store",
    "Admin": "cluster.dlog.admin",
    "Producer": "cluster.dlog.producer",
    "Consumer": "cluster.dlog.consumer",
    "AsyncAdmin": "cluster.dlog.aio",
    "AsyncProducer": "cluster.dlog.aio",
    "AsyncConsumer": "cluster.dlog.aio",
    "GroupConsumer": "cluster.dlog.group_consumer",
    "TransactionalProducer": "cluster.dlog.transactional",
    "Percolator": "cluster.dlog.percolator.client",
    "Warehouse": "cluster.analytics.warehouse",
    "Record": "node.dlog.records",
    "Replication": "node.dlog.quorums",
}


def __getattr__(name: str) -> Any:
    """Import a public name from its module."""
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_HOMES[name]), name)


keep_old_names(__name__)
