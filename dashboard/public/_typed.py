"""The exports of `raftdeck`, for editors and type checkers. No program imports this.

Generated from `_exports` by `python -m scripts.reference`. Do not edit.
"""

# ruff: noqa: I001, RUF022
# fmt: off
from cluster.bench.sweeps import sweep_svg
from cluster.client.api import AsyncClient
from cluster.client.api import Client
from cluster.client.bulk import BulkResult
from cluster.client.bulk import Listed
from cluster.client.connections import Endpoints
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.aio import AsyncAdmin
from cluster.client.dlog.aio import AsyncConsumer
from cluster.client.dlog.aio import AsyncProducer
from cluster.client.dlog.changes import LogExistsError
from cluster.client.dlog.changes import NoSuchLogError
from cluster.client.dlog.consumer import Consumer
from cluster.client.dlog.errors import AbortedError
from cluster.client.dlog.errors import BehindEndError
from cluster.client.dlog.errors import DataLossError
from cluster.client.dlog.errors import DivergedError
from cluster.client.dlog.errors import FencedError
from cluster.client.dlog.errors import GapError
from cluster.client.dlog.errors import LogError
from cluster.client.dlog.errors import LogRefusedError
from cluster.client.dlog.errors import MarkerError
from cluster.client.dlog.errors import QueryError
from cluster.client.dlog.errors import RebalancedError
from cluster.client.dlog.errors import ReservedLogError
from cluster.client.dlog.errors import TrimmedError
from cluster.client.dlog.errors import UnknownTableError
from cluster.client.dlog.group_consumer import GroupConsumer
from cluster.client.dlog.percolator.client import Percolator
from cluster.client.dlog.percolator.client import PercolatorTransaction
from cluster.client.dlog.producer import Producer
from cluster.client.dlog.producer import Receipt
from cluster.client.dlog.reader import Entry
from cluster.client.dlog.transactional import TransactionalProducer
from cluster.client.dlog.writer import Position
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
from cluster.common.exits import CommandError
from cluster.common.exits import Exit
from cluster.common.exits import InconclusiveError
from cluster.common.exits import MissingExtraError
from cluster.common.exits import NoClusterError
from cluster.common.exits import OperationFailedError
from cluster.common.exits import UnavailableError
from cluster.common.exits import UnfitEnvironmentError
from cluster.common.exits import UnsupportedFaultError
from cluster.common.exits import UsageError
from cluster.common.exits import WaitTimeoutError
from cluster.emulator.explored_block import ExploredBlock
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.typed_verbs import ClientVerbs
from cluster.emulator.faults.typed_verbs import ClockVerbs
from cluster.emulator.faults.typed_verbs import DiskVerbs
from cluster.emulator.faults.typed_verbs import ErrorName
from cluster.emulator.faults.typed_verbs import FileVerbs
from cluster.emulator.faults.typed_verbs import NetVerbs
from cluster.emulator.faults.typed_verbs import NodeVerbs
from cluster.emulator.faults.typed_verbs import Selector
from cluster.emulator.faults.typed_verbs import Time
from cluster.emulator.kind.declared import DeclaredFault
from cluster.emulator.kind.parts import Part
from cluster.emulator.knobs.typed import KnobValues
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.catch_up import CatchUp as WayBack
from cluster.emulator.status.emulation import DeviceLoad
from cluster.emulator.status.emulation import Emulation
from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import CutTruth
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.guests import GuestReport
from cluster.emulator.status.guests import Mistake
from cluster.emulator.status.guests import StatusChange
from cluster.emulator.status.knobs import Knobs
from cluster.emulator.status.knobs import LoadFigures
from cluster.emulator.status.knobs import RegionLoad
from cluster.emulator.status.messages import MessageRecord
from cluster.emulator.status.nodes import DiskRates
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.nodes import NodeRates
from cluster.emulator.status.nodes import ProcessTruth
from cluster.emulator.status.obstacles import Obstacle
from cluster.emulator.status.significance import Difference
from cluster.emulator.status.significance import MachineLoad
from cluster.emulator.status.significance import Spread
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.sweeps import FigureName
from cluster.emulator.status.sweeps import Sweep
from cluster.emulator.status.sweeps import SweepPoint
from cluster.emulator.status.sweeps import SweepTurn
from cluster.emulator.status.traffic import ClientFigures
from cluster.emulator.status.traffic import Operations as OperationFigures
from cluster.emulator.status.traffic import PacketRates
from cluster.emulator.status.write_time import WriteTime
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.emulator.supervisor.control import FrameStream
from cluster.external.maelstrom.client import GuestClient
from cluster.external.maelstrom.client import NodeDownError
from cluster.external.maelstrom.rules import Breach
from cluster.external.maelstrom.rules import Claim
from cluster.kinds.server.clients.program import ClientProgram
from cluster.kinds.server.find import MissingServerError
from cluster.services.sql.warehouse import Warehouse
from cluster.testing.chaos.play.story import Stage
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.workloads.own.interface import WorkloadClient
from cluster.testing.chaos.workloads.own.interface import WorkloadOperation
from cluster.testing.chaos.workloads.own.interface import WorkloadReply
from cluster.testing.check.finding import Finding
from cluster.testing.check.finding import Judgement
from cluster.testing.check.finding import Topic
from cluster.testing.check.finding import Verdict
from cluster.testing.check.recorder import HistoryRecorder
from cluster.testing.fixture import Deck
from cluster.testing.fixture import VerdictError
from cluster.testing.fixture import crash_test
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
from node.raft.types import NodeId
from node.status.catch_up import ReturnPhase
from node.status.catch_up import ReturnSnapshot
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
from node.status.server import KafkaPartition
from node.status.server import KafkaSnapshot
from node.status.server import PacketCounts
from node.status.server import ServerSnapshot
from node.wire.client import Consistency
from node.wire.client import Status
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
    "ExploredBlock",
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
