"""The names that `wal` exports. The package imports them when the first one is asked for."""

from wal.committer import Committer, CommitterState
from wal.driver import Driver, InlineDriver, JobRunner, ThreadDriver
from wal.errors import (
    ClosedLogError,
    CorruptLogError,
    DiskFullError,
    FrameError,
    IdentityMismatchError,
    LockedError,
    LostLogError,
    OtherFormatError,
    PoisonedLogError,
    RecordTooLargeError,
    ReleasedError,
    TornTailError,
    WalError,
)
from wal.filesystem import File, Filesystem, OsFilesystem
from wal.frame import Kind, Record, RecordHeader, batch_record, hard_state_record
from wal.group_log import BatchRef, GroupLog
from wal.job import AppendHandle, Job
from wal.log import Log, LogStats, OpenOptions
from wal.pipeline import PipelineDriver
from wal.plain import PendingAppend, Wal, open_wal
from wal.policy import SyncPolicy
from wal.recovery import Recovered, TornTail, recover
from wal.segment import LogIdentity
from wal.segment_io import SegmentIO

__all__ = [
    "AppendHandle",
    "BatchRef",
    "ClosedLogError",
    "Committer",
    "CommitterState",
    "CorruptLogError",
    "DiskFullError",
    "Driver",
    "File",
    "Filesystem",
    "FrameError",
    "GroupLog",
    "IdentityMismatchError",
    "InlineDriver",
    "Job",
    "JobRunner",
    "Kind",
    "LockedError",
    "Log",
    "LogIdentity",
    "LogStats",
    "LostLogError",
    "OpenOptions",
    "OsFilesystem",
    "OtherFormatError",
    "PendingAppend",
    "PipelineDriver",
    "PoisonedLogError",
    "Record",
    "RecordHeader",
    "RecordTooLargeError",
    "Recovered",
    "ReleasedError",
    "SegmentIO",
    "SyncPolicy",
    "ThreadDriver",
    "TornTail",
    "TornTailError",
    "Wal",
    "WalError",
    "batch_record",
    "hard_state_record",
    "open_wal",
    "recover",
]
