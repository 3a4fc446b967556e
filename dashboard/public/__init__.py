"""A real Raft cluster on one desk: clusters, clients, logs, and their errors.

    from raftdeck import ClusterSpec, LocalCluster

The installer copies `dashboard/public` to the top level, as `raftdeck` (pyproject.toml). A name is imported
from its module when it is first used, so a program loads only what it needs.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Final

from raftdeck_entry.names import REMEDY, hidden

if TYPE_CHECKING:
    from cluster.analytics.warehouse import Warehouse as Warehouse
    from cluster.chaos.deck import Deck, VerdictError
    from cluster.check.recorder import HistoryRecorder
    from cluster.check.verdict import Verdict
    from cluster.client.api import AsyncClient, Client
    from cluster.client.connections import Endpoints
    from cluster.client.store import Store
    from cluster.client.types import (
        FOLLOWER,
        LEASE,
        LINEARIZABLE,
        LOCAL,
        ClientConfig,
        ClientError,
        DefiniteError,
        IndefiniteError,
        NoQuorumError,
        Range,
        ReadMode,
        stale,
    )
    from cluster.dlog.admin import Admin
    from cluster.dlog.aio import AsyncAdmin, AsyncConsumer, AsyncProducer
    from cluster.dlog.changes import LogExistsError, NoSuchLogError
    from cluster.dlog.consumer import Consumer
    from cluster.dlog.errors import (
        AbortedError,
        BehindEndError,
        DataLossError,
        DivergedError,
        FencedError,
        GapError,
        LogError,
        LogRefusedError,
        QueryError,
        RebalancedError,
        TrimmedError,
    )
    from cluster.dlog.group_consumer import GroupConsumer
    from cluster.dlog.percolator.client import Percolator
    from cluster.dlog.producer import Producer
    from cluster.dlog.transactional import TransactionalProducer
    from cluster.faults.actions import ActionResult
    from cluster.guest.client import GuestClient, NodeDownError
    from cluster.local import LocalCluster
    from cluster.spec import ClusterSpec
    from cluster.supervisor.children.processes import NodeProgram
    from cluster.system.exits import (
        CommandError,
        InconclusiveError,
        MissingExtraError,
        NoClusterError,
        OperationFailedError,
        UnavailableError,
        UnfitEnvironmentError,
        UnsupportedFaultError,
        UsageError,
        WaitTimeoutError,
    )
    from cluster.view.frames import ClusterFrame
    from cluster.view.knobs import Knobs, LoadFigures
    from node.dlog.quorums import Replication
    from node.dlog.records import Record
    from node.kv.model import Compare, Delete, Put, RefusedError, Select, Txn
    from wal import (
        AppendHandle,
        ClosedLogError,
        CorruptLogError,
        DiskFullError,
        LockedError,
        Log,
        LogIdentity,
        LogStats,
        OsFilesystem,
        PoisonedLogError,
        SyncPolicy,
        TornTailError,
        WalError,
        batch_record,
    )

# Without `Warehouse`, because `import *` must work without the extra `analytics`.
__all__ = [
    "FOLLOWER",
    "LEASE",
    "LINEARIZABLE",
    "LOCAL",
    "AbortedError",
    "ActionResult",
    "Admin",
    "AppendHandle",
    "AsyncAdmin",
    "AsyncClient",
    "AsyncConsumer",
    "AsyncProducer",
    "BehindEndError",
    "Client",
    "ClientConfig",
    "ClientError",
    "ClosedLogError",
    "ClusterFrame",
    "ClusterSpec",
    "CommandError",
    "Compare",
    "Consumer",
    "CorruptLogError",
    "DataLossError",
    "Deck",
    "DefiniteError",
    "Delete",
    "DiskFullError",
    "DivergedError",
    "Endpoints",
    "FencedError",
    "GapError",
    "GroupConsumer",
    "GuestClient",
    "HistoryRecorder",
    "InconclusiveError",
    "IndefiniteError",
    "Knobs",
    "LoadFigures",
    "LocalCluster",
    "LockedError",
    "Log",
    "LogError",
    "LogExistsError",
    "LogIdentity",
    "LogRefusedError",
    "LogStats",
    "MissingExtraError",
    "NoClusterError",
    "NoQuorumError",
    "NoSuchLogError",
    "NodeDownError",
    "NodeProgram",
    "OperationFailedError",
    "OsFilesystem",
    "Percolator",
    "PoisonedLogError",
    "Producer",
    "Put",
    "QueryError",
    "Range",
    "ReadMode",
    "RebalancedError",
    "Record",
    "RefusedError",
    "Replication",
    "Select",
    "Store",
    "SyncPolicy",
    "TornTailError",
    "TransactionalProducer",
    "TrimmedError",
    "Txn",
    "UnavailableError",
    "UnfitEnvironmentError",
    "UnsupportedFaultError",
    "UsageError",
    "Verdict",
    "VerdictError",
    "WaitTimeoutError",
    "WalError",
    "batch_record",
    "stale",
]

_NAMES_BY_MODULE: Final = {
    "cluster.faults.actions": "ActionResult",
    "cluster.analytics.warehouse": "Warehouse",
    "cluster.chaos.deck": "Deck VerdictError",
    "cluster.check.recorder": "HistoryRecorder",
    "cluster.check.verdict": "Verdict",
    "cluster.client.api": "AsyncClient Client",
    "cluster.client.connections": "Endpoints",
    "cluster.client.types": "FOLLOWER LEASE LINEARIZABLE LOCAL ClientConfig ClientError DefiniteError IndefiniteError NoQuorumError Range ReadMode stale",
    "cluster.dlog.admin": "Admin",
    "cluster.dlog.aio": "AsyncAdmin AsyncConsumer AsyncProducer",
    "cluster.dlog.changes": "LogExistsError NoSuchLogError",
    "cluster.dlog.consumer": "Consumer",
    "cluster.dlog.errors": "AbortedError BehindEndError DataLossError DivergedError FencedError GapError LogError LogRefusedError QueryError RebalancedError TrimmedError",
    "cluster.dlog.group_consumer": "GroupConsumer",
    "cluster.dlog.producer": "Producer",
    "cluster.dlog.transactional": "TransactionalProducer",
    "cluster.client.store": "Store",
    "cluster.system.exits": "CommandError InconclusiveError MissingExtraError NoClusterError OperationFailedError UnavailableError UnfitEnvironmentError UnsupportedFaultError UsageError WaitTimeoutError",
    "cluster.guest.client": "GuestClient NodeDownError",
    "cluster.local": "LocalCluster",
    "cluster.dlog.percolator.client": "Percolator",
    "cluster.spec": "ClusterSpec",
    "cluster.supervisor.children.processes": "NodeProgram",
    "cluster.view.frames": "ClusterFrame",
    "cluster.view.knobs": "Knobs LoadFigures",
    "node.dlog.quorums": "Replication",
    "node.dlog.records": "Record",
    "node.kv.model": "Compare Delete Put RefusedError Select Txn",
    "wal": "AppendHandle ClosedLogError CorruptLogError DiskFullError LockedError Log LogIdentity LogStats OsFilesystem PoisonedLogError SyncPolicy TornTailError WalError batch_record",
}
_HOMES: Final = {name: home for home, names in _NAMES_BY_MODULE.items() for name in names.split()}


__version__: str
"""The version of the installation. It is read when it is first used."""


def _load(name: str) -> object:
    if name == "__version__":
        return import_module("importlib.metadata").version("raftdeck")
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    if problems := hidden():
        raise ImportError(f"{'; '.join(problems)}; {REMEDY}")
    if name == "Warehouse":
        from wal.common.extras import require

        require("analytics", "datafusion")
    return globals().setdefault(name, getattr(import_module(_HOMES[name]), name))


def __dir__() -> list[str]:
    """List the exported names, also those that are not imported yet."""
    return sorted({*globals(), *__all__})


if not TYPE_CHECKING:  # a type checker would accept every name
    __getattr__ = _load
