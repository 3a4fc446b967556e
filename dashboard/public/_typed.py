"""The exports of `raftdeck`, for editors and type checkers. No program imports this.

Generated from `_exports` by `python -m scripts.reference`. Do not edit.
"""

# ruff: noqa: I001, RUF022
# fmt: off
from cluster.analytics.warehouse import Warehouse
from cluster.bench.sweeps import sweep_svg
from cluster.chaos.play.story import Stage
from cluster.chaos.report.result import RunResult
from cluster.chaos.workloads.own.interface import WorkloadClient
from cluster.chaos.workloads.own.interface import WorkloadOperation
from cluster.chaos.workloads.own.interface import WorkloadReply
from cluster.check.finding import Finding
from cluster.check.finding import Judgement
from cluster.check.finding import Topic
from cluster.check.finding import Verdict
from cluster.check.recorder import HistoryRecorder
from cluster.client.api import AsyncClient
from cluster.client.api import Client
from cluster.client.bulk import BulkResult
from cluster.client.bulk import Listed
from cluster.client.connections import Endpoints
from cluster.client.future import ClientFuture
from cluster.client.store import Held
from cluster.client.store import Store
from cluster.client.store import with_prefix
from cluster.client.types import ArgumentError
from cluster.client.types import ClientConfig
from cluster.client.types import ClientError
from cluster.client.types import DefiniteError
from cluster.client.types import FOLLOWER
from cluster.client.types import Get
from cluster.client.types import GetResult
from cluster.client.types import IndefiniteError
from cluster.client.types import LEASE
from cluster.client.types import LINEARIZABLE
from cluster.client.types import LOCAL
from cluster.client.types import ModelQuery
from cluster.client.types import NoQuorumDefiniteError
from cluster.client.types import NoQuorumError
from cluster.client.types import NoQuorumIndefiniteError
from cluster.client.types import Range
from cluster.client.types import RangeResult
from cluster.client.types import ReadMode
from cluster.client.types import WaitInCallbackError
from cluster.client.types import prefix_end
from cluster.client.types import stale
from cluster.deck import Deck
from cluster.deck import VerdictError
from cluster.deck import crash_test
from cluster.dlog.admin import Admin
from cluster.dlog.aio import AsyncAdmin
from cluster.dlog.aio import AsyncConsumer
from cluster.dlog.aio import AsyncProducer
from cluster.dlog.changes import LogExistsError
from cluster.dlog.changes import NoSuchLogError
from cluster.dlog.consumer import Consumer
from cluster.dlog.errors import AbortedError
from cluster.dlog.errors import BehindEndError
from cluster.dlog.errors import DataLossError
from cluster.dlog.errors import DivergedError
from cluster.dlog.errors import FencedError
from cluster.dlog.errors import GapError
from cluster.dlog.errors import LogError
from cluster.dlog.errors import LogRefusedError
from cluster.dlog.errors import MarkerError
from cluster.dlog.errors import QueryError
from cluster.dlog.errors import RebalancedError
from cluster.dlog.errors import ReservedLogError
from cluster.dlog.errors import TrimmedError
from cluster.dlog.errors import UnknownTableError
from cluster.dlog.group_consumer import GroupConsumer
from cluster.dlog.percolator.client import Percolator
from cluster.dlog.percolator.client import PercolatorTransaction
from cluster.dlog.producer import Producer
from cluster.dlog.producer import Receipt
from cluster.dlog.reader import Entry
from cluster.dlog.transactional import TransactionalProducer
from cluster.dlog.writer import Position
from cluster.faults.result import ActionResult
from cluster.faults.typed_verbs import ClientVerbs
from cluster.faults.typed_verbs import ClockVerbs
from cluster.faults.typed_verbs import DiskVerbs
from cluster.faults.typed_verbs import ErrorName
from cluster.faults.typed_verbs import FileVerbs
from cluster.faults.typed_verbs import NetVerbs
from cluster.faults.typed_verbs import NodeVerbs
from cluster.faults.typed_verbs import Selector
from cluster.faults.typed_verbs import Time
from cluster.kinds.program.client import GuestClient
from cluster.kinds.program.client import NodeDownError
from cluster.kinds.server.clients.program import ClientProgram
from cluster.kinds.server.find import MissingServerError
from cluster.knobs.typed import KnobValues
from cluster.local import LocalCluster
from cluster.spec import ClusterSpec
from cluster.supervisor.children.processes import NodeProgram
from cluster.supervisor.control import FrameStream
from cluster.system.declared import DeclaredFault
from cluster.system.exits import CommandError
from cluster.system.exits import Exit
from cluster.system.exits import InconclusiveError
from cluster.system.exits import MissingExtraError
from cluster.system.exits import NoClusterError
from cluster.system.exits import OperationFailedError
from cluster.system.exits import UnavailableError
from cluster.system.exits import UnfitEnvironmentError
from cluster.system.exits import UnsupportedFaultError
from cluster.system.exits import UsageError
from cluster.system.exits import WaitTimeoutError
from cluster.system.parts import Part
from cluster.view.emulation import DeviceLoad
from cluster.view.emulation import Emulation
from cluster.view.events import Event
from cluster.view.faults import CutTruth
from cluster.view.faults import FaultTruth
from cluster.view.frames import ClusterFrame
from cluster.view.guests import GuestReport
from cluster.view.guests import Mistake
from cluster.view.guests import StatusChange
from cluster.view.knobs import Knobs
from cluster.view.knobs import LoadFigures
from cluster.view.knobs import RegionLoad
from cluster.view.messages import MessageRecord
from cluster.view.nodes import DiskRates
from cluster.view.nodes import NodeFrame
from cluster.view.nodes import NodeRates
from cluster.view.nodes import ProcessTruth
from cluster.view.obstacles import Obstacle
from cluster.view.returns import WayBack
from cluster.view.spreads import Difference
from cluster.view.spreads import MachineLoad
from cluster.view.spreads import Spread
from cluster.view.states import ProcessState
from cluster.view.sweeps import FigureName
from cluster.view.sweeps import Sweep
from cluster.view.sweeps import SweepPoint
from cluster.view.sweeps import SweepTurn
from cluster.view.traffic import ClientFigures
from cluster.view.traffic import Operations as OperationFigures
from cluster.view.traffic import PacketRates
from cluster.view.write_time import WriteTime
from node.config import Timers
from node.dlog.catalog import LogSpec
from node.dlog.catalog import Partition
from node.dlog.catalog import Segments
from node.dlog.epochs import Epoch
from node.dlog.messages import PartitionReport
from node.dlog.quorums import Placement
from node.dlog.quorums import Promises
from node.dlog.quorums import Replication
from node.dlog.records import Record
from node.dlog.refusals import Problem
from node.dlog.status import ConsumerGroupSnapshot
from node.dlog.status import DlogSnapshot
from node.dlog.status import NodeSet
from node.dlog.status import PartitionSnapshot
from node.engines.entries import LedgerEntry
from node.engines.proofs import Proof
from node.engines.proofs import SignedHead
from node.guest.rules import Breach
from node.guest.rules import Claim
from node.hardware.machines import Hardware
from node.hardware.use import HardwareUse
from node.kv.commands import EncodeError
from node.kv.commands import Operation
from node.kv.commands import OutcomeCode
from node.kv.commands import batch
from node.kv.commands import cas
from node.kv.commands import delete
from node.kv.commands import put
from node.kv.model import Access
from node.kv.model import Alarm
from node.kv.model import Compact
from node.kv.model import Compare
from node.kv.model import Delete
from node.kv.model import Grant
from node.kv.model import Item
from node.kv.model import KeepAlive
from node.kv.model import KeyEvent
from node.kv.model import KeyValue
from node.kv.model import Put
from node.kv.model import Read
from node.kv.model import ReadAccess
from node.kv.model import ReadEvents
from node.kv.model import ReadPage
from node.kv.model import ReadProof
from node.kv.model import ReadSummary
from node.kv.model import ReadUserPage
from node.kv.model import RefusedError
from node.kv.model import Revoke
from node.kv.model import Select
from node.kv.model import StoreResult
from node.kv.model import TimeToLive
from node.kv.model import Txn
from node.kv.model import Why
from node.kv.model import Write
from node.kv.outcomes import Outcome
from node.lanes.client_wire import Consistency
from node.lanes.client_wire import Status
from node.raft.types import NodeId
from node.status.disk import DiskSnapshot
from node.status.metrics import CompressionSnapshot
from node.status.metrics import GroupSnapshot
from node.status.metrics import LagSnapshot
from node.status.metrics import LaneSnapshot
from node.status.metrics import LinkSnapshot
from node.status.metrics import MapSnapshot
from node.status.metrics import NodeSnapshot
from node.status.metrics import PeerSnapshot
from node.status.metrics import TrafficSnapshot
from node.status.metrics import WalSnapshot
from node.status.metrics import WritesSnapshot
from node.status.returns import ReturnPhase
from node.status.returns import ReturnSnapshot
from node.status.server import KafkaPartition
from node.status.server import KafkaSnapshot
from node.status.server import PacketCounts
from node.status.server import ServerSnapshot
from wal.common.devices import Card
from wal.common.devices import DeviceUse
from wal.common.devices import Disk
from wal.errors import ClosedLogError
from wal.errors import CorruptLogError
from wal.errors import DiskFullError
from wal.errors import FrameError
from wal.errors import IdentityMismatchError
from wal.errors import LockedError
from wal.errors import LostLogError
from wal.errors import OtherFormatError
from wal.errors import PoisonedLogError
from wal.errors import RecordTooLargeError
from wal.errors import ReleasedError
from wal.errors import TornTailError
from wal.errors import WalError
from wal.faults.faults import DiskFault
from wal.faults.faults import FaultBoard
from wal.faults.faults import FaultReport
from wal.faults.filesystem import FaultFilesystem
from wal.filesystem import File
from wal.filesystem import FileMode
from wal.filesystem import Filesystem
from wal.filesystem import Lock
from wal.filesystem import OsFilesystem
from wal.filesystem import ReadFile
from wal.filesystem import Space
from wal.filesystem import TunableFilesystem
from wal.filesystem import TunedFile
from wal.frame import Record as WalRecord
from wal.frame import batch_record
from wal.frame import split_batch_body
from wal.group_log import BatchRef
from wal.group_log import GroupLog
from wal.indexed_values import IndexedValues
from wal.job import AppendHandle
from wal.log import Log
from wal.log import LogStats
from wal.log import OpenOptions
from wal.plain import PendingAppend
from wal.plain import Wal
from wal.plain import open_wal
from wal.policy import Missing
from wal.policy import SyncPolicy
from wal.recovery import Recovered
from wal.recovery import TornTail
from wal.segment import LogIdentity

__all__ = [
    "AbortedError",
    "Access",
    "ActionResult",
    "Admin",
    "Alarm",
    "AppendHandle",
    "ArgumentError",
    "AsyncAdmin",
    "AsyncClient",
    "AsyncConsumer",
    "AsyncProducer",
    "BatchRef",
    "BehindEndError",
    "Breach",
    "BulkResult",
    "Card",
    "Claim",
    "Client",
    "ClientConfig",
    "ClientError",
    "ClientFigures",
    "ClientFuture",
    "ClientProgram",
    "ClientVerbs",
    "ClockVerbs",
    "ClosedLogError",
    "ClusterFrame",
    "ClusterSpec",
    "CommandError",
    "Compact",
    "Compare",
    "CompressionSnapshot",
    "Consistency",
    "Consumer",
    "ConsumerGroupSnapshot",
    "CorruptLogError",
    "CutTruth",
    "DataLossError",
    "Deck",
    "DeclaredFault",
    "DefiniteError",
    "Delete",
    "DeviceLoad",
    "DeviceUse",
    "Difference",
    "Disk",
    "DiskFault",
    "DiskFullError",
    "DiskRates",
    "DiskSnapshot",
    "DiskVerbs",
    "DivergedError",
    "DlogSnapshot",
    "Emulation",
    "EncodeError",
    "Endpoints",
    "Entry",
    "Epoch",
    "ErrorName",
    "Event",
    "Exit",
    "FOLLOWER",
    "FaultBoard",
    "FaultFilesystem",
    "FaultReport",
    "FaultTruth",
    "FencedError",
    "FigureName",
    "File",
    "FileMode",
    "FileVerbs",
    "Filesystem",
    "Finding",
    "FrameError",
    "FrameStream",
    "GapError",
    "Get",
    "GetResult",
    "Grant",
    "GroupConsumer",
    "GroupLog",
    "GroupSnapshot",
    "GuestClient",
    "GuestReport",
    "Hardware",
    "HardwareUse",
    "Held",
    "HistoryRecorder",
    "IdentityMismatchError",
    "InconclusiveError",
    "IndefiniteError",
    "IndexedValues",
    "Item",
    "Judgement",
    "KafkaPartition",
    "KafkaSnapshot",
    "KeepAlive",
    "KeyEvent",
    "KeyValue",
    "KnobValues",
    "Knobs",
    "LEASE",
    "LINEARIZABLE",
    "LOCAL",
    "LagSnapshot",
    "LaneSnapshot",
    "LedgerEntry",
    "LinkSnapshot",
    "Listed",
    "LoadFigures",
    "LocalCluster",
    "Lock",
    "LockedError",
    "Log",
    "LogError",
    "LogExistsError",
    "LogIdentity",
    "LogRefusedError",
    "LogSpec",
    "LogStats",
    "LostLogError",
    "MachineLoad",
    "MapSnapshot",
    "MarkerError",
    "MessageRecord",
    "Missing",
    "MissingExtraError",
    "MissingServerError",
    "Mistake",
    "ModelQuery",
    "NetVerbs",
    "NoClusterError",
    "NoQuorumDefiniteError",
    "NoQuorumError",
    "NoQuorumIndefiniteError",
    "NoSuchLogError",
    "NodeDownError",
    "NodeFrame",
    "NodeId",
    "NodeProgram",
    "NodeRates",
    "NodeSet",
    "NodeSnapshot",
    "NodeVerbs",
    "Obstacle",
    "OpenOptions",
    "Operation",
    "OperationFailedError",
    "OperationFigures",
    "OsFilesystem",
    "OtherFormatError",
    "Outcome",
    "OutcomeCode",
    "PacketCounts",
    "PacketRates",
    "Part",
    "Partition",
    "PartitionReport",
    "PartitionSnapshot",
    "PeerSnapshot",
    "PendingAppend",
    "Percolator",
    "PercolatorTransaction",
    "Placement",
    "PoisonedLogError",
    "Position",
    "Problem",
    "ProcessState",
    "ProcessTruth",
    "Producer",
    "Promises",
    "Proof",
    "Put",
    "QueryError",
    "Range",
    "RangeResult",
    "Read",
    "ReadAccess",
    "ReadEvents",
    "ReadFile",
    "ReadMode",
    "ReadPage",
    "ReadProof",
    "ReadSummary",
    "ReadUserPage",
    "RebalancedError",
    "Receipt",
    "Record",
    "RecordTooLargeError",
    "Recovered",
    "RefusedError",
    "RegionLoad",
    "ReleasedError",
    "Replication",
    "ReservedLogError",
    "ReturnPhase",
    "ReturnSnapshot",
    "Revoke",
    "RunResult",
    "Segments",
    "Select",
    "Selector",
    "ServerSnapshot",
    "SignedHead",
    "Space",
    "Spread",
    "Stage",
    "Status",
    "StatusChange",
    "Store",
    "StoreResult",
    "Sweep",
    "SweepPoint",
    "SweepTurn",
    "SyncPolicy",
    "Time",
    "TimeToLive",
    "Timers",
    "Topic",
    "TornTail",
    "TornTailError",
    "TrafficSnapshot",
    "TransactionalProducer",
    "TrimmedError",
    "TunableFilesystem",
    "TunedFile",
    "Txn",
    "UnavailableError",
    "UnfitEnvironmentError",
    "UnknownTableError",
    "UnsupportedFaultError",
    "UsageError",
    "Verdict",
    "VerdictError",
    "WaitInCallbackError",
    "WaitTimeoutError",
    "Wal",
    "WalError",
    "WalRecord",
    "WalSnapshot",
    "Warehouse",
    "WayBack",
    "Why",
    "WorkloadClient",
    "WorkloadOperation",
    "WorkloadReply",
    "Write",
    "WriteTime",
    "WritesSnapshot",
    "batch",
    "batch_record",
    "cas",
    "crash_test",
    "delete",
    "open_wal",
    "prefix_end",
    "put",
    "split_batch_body",
    "stale",
    "sweep_svg",
    "with_prefix",
]
