"""What `node.process.main` has prepared when it starts a node."""

import msgspec

from node.faults.disk import DiskFaults
from node.status.catch_up_meter import CatchUpMeter
from node.storage.guard import LogGuard
from wal import Log, Recovered


class Start(msgspec.Struct, frozen=True, kw_only=True):
    """What a node gets at its start, in addition to its configuration."""

    start_count: int
    """How often the node was started, for its status. It goes back with a restored directory, unlike the
    incarnation that frames carry (`node.transport.incarnations`)."""
    lifeline_fd: int | None
    disk: DiskFaults
    guard: LogGuard
    log: Log
    recovered: Recovered
    recovery_ns: int
    catch_up: CatchUpMeter
