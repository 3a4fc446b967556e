"""One node in a `ClusterFrame`: what the kernel says of its process, and what it says of itself.

A node's *status* is its `NodeSnapshot`. A *real server* is a third-party system, such as etcd, that a wrapper runs and
polls. `wal` is Raft's log, and `dlog` is the second log, which stores the records of distributed logs.
"""

from dataclasses import dataclass, field
from math import inf
from typing import Final

from cluster.emulator.status.catch_up import CatchUp
from cluster.emulator.status.events import Cause
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.traffic import PacketRates
from node.status.disk import DiskSnapshot
from node.status.metrics import GroupSnapshot, NodeSnapshot, find_group
from node.status.server import ServerSnapshot

FRESH_MS: Final = 2_000
"""A status older than this proves nothing: twice the slowest interval, which is 1 s."""
SILENT_MS: Final = 1_000
"""If a peer has not heard a running node for this time, the node is cut off from it."""


@dataclass(frozen=True, slots=True)
class ProcessTruth:
    """One node's process. After its end: how it ended, and its last lines of output if it crashed."""

    state: ProcessState
    cause: Cause
    since_unix_ms: int
    starts: int
    pid: int | None = None
    exit_code: int | None = None
    signal: int | None = None
    cpu_percent: float | None = None
    rss_bytes: int | None = None
    last_log: tuple[str, ...] = ()
    host: str | None = None
    """The address of its host, on which `pid` counts; None: the supervisor's machine."""
    planned: str = field(default="", kw_only=True)
    """While planned work stops the node, or the node returns from it: words such as "restarts (2 of 5)". Empty for a fault."""


@dataclass(frozen=True, slots=True)
class DiskRates:
    """Rates of all files of a watched server or program."""

    fsyncs_per_s: float
    """Syncs of files and of directories."""
    bytes_per_s: float
    """Bytes written."""
    bytes_per_fsync: float | None
    """None without a sync."""


@dataclass(frozen=True, slots=True)
class NodeRates:
    """Rates over the last second or so, from two snapshots of the same process.

    The first three are those of Raft's log alone. Tables and charts use the `shown_` properties.
    """

    fsyncs_per_s: float
    entries_per_fsync: float | None
    wal_bytes_per_s: float
    applied_per_s: float
    acks_per_s: float
    received_bytes_per_s: float = 0.0
    sent_bytes_per_s: float = 0.0
    writes_per_s: float | None = field(default=None, kw_only=True)
    user_bytes_per_s: float | None = field(default=None, kw_only=True)
    file_bytes_per_s: float | None = field(default=None, kw_only=True)
    dlog_bytes_per_s: float = field(default=0.0, kw_only=True)
    disk: DiskRates | None = field(default=None, kw_only=True)
    dlog_fsyncs_per_s: float = field(default=0.0, kw_only=True)
    dlog_records_per_s: float = field(default=0.0, kw_only=True)
    reads_per_s: float | None = field(default=None, kw_only=True)
    prepared_bytes_per_s: float = field(default=0.0, kw_only=True)
    requests_per_s: float = field(default=0.0, kw_only=True)
    batches_per_s: float = field(default=0.0, kw_only=True)
    """The write requests that it has answered as a leader, and the Raft batches that had them."""

    @property
    def log_bytes_per_s(self) -> float:
        """The bytes written to Raft's log, and to the log that stores the records of distributed logs."""
        return self.wal_bytes_per_s + self.dlog_bytes_per_s

    @property
    def log_fsyncs_per_s(self) -> float:
        """The syncs of both logs."""
        return self.fsyncs_per_s + self.dlog_fsyncs_per_s

    @property
    def shown_fsyncs_per_s(self) -> float:
        """The syncs of all files if they are watched, or else those of both logs."""
        return self.disk.fsyncs_per_s if self.disk else self.log_fsyncs_per_s

    @property
    def shown_bytes_per_s(self) -> float:
        """The bytes written to all files if they are watched, or else to both logs."""
        return self.disk.bytes_per_s if self.disk else self.log_bytes_per_s

    @property
    def shown_entries_per_fsync(self) -> float | None:
        """The average number of Raft entries and dlog records that one sync covers, over both logs; None without a sync."""
        if not self.dlog_fsyncs_per_s:
            return self.entries_per_fsync
        entries_per_s = (self.entries_per_fsync or 0) * self.fsyncs_per_s
        return (entries_per_s + self.dlog_records_per_s) / self.log_fsyncs_per_s


@dataclass(frozen=True, slots=True)
class NodeFrame:
    """One node: its process, and its newest status."""

    node: int
    process: ProcessTruth
    snapshot: NodeSnapshot | None = None
    snapshot_age_ms: int | None = None
    rates: NodeRates | None = None
    stuck: tuple[int, ...] = field(default=(), kw_only=True)
    """The groups whose leader waits for this follower in vain (`cluster.emulator.status.progress`)."""
    last_groups: tuple[GroupSnapshot, ...] = field(default=(), kw_only=True)
    """While there is no `snapshot`: the groups as an earlier process of the node last reported them."""
    last_known: tuple[str, ...] | None = field(default=None, kw_only=True)
    """With a real server: the `ServerSnapshot.known` of `last_groups`."""
    last_snapshot: NodeSnapshot | None = field(default=None, kw_only=True)
    """The rest of that report. It tells what a dead node has on its disk."""
    parting_rates: NodeRates | None = field(default=None, kw_only=True)
    """For a second after it has died or frozen: what it did in that part of the last second in which it ran."""
    packets: PacketRates | None = field(default=None, kw_only=True)
    """Only with the packet switch."""
    way_back: CatchUp | None = field(default=None, kw_only=True)
    """The present or last catch-up of this process. Only raftdeck's own nodes report it."""

    @property
    def returning(self) -> CatchUp | None:
        """The node's catch-up (`way_back`) while it is under way; None if it is over, or the node is down or silent."""
        is_starting = self.snapshot is None and self.process.state is ProcessState.RUNNING
        catch_up = self.way_back
        if catch_up is None or catch_up.is_over:
            return None
        return catch_up if self.fresh or is_starting else None

    @property
    def reported(self) -> NodeSnapshot | None:
        """The newest status, also if the node is dead or starting. For groups, use `last_group`."""
        return self.snapshot or self.last_snapshot

    @property
    def fresh(self) -> bool:
        """Whether the node runs and has answered lately."""
        return (
            self.process.state is ProcessState.RUNNING
            and self.snapshot_age_ms is not None
            and self.snapshot_age_ms <= FRESH_MS
        )

    @property
    def is_overdue(self) -> bool:
        """Whether the node runs, but its newest status is too old to be `fresh`."""
        return self.process.state is ProcessState.RUNNING and (self.snapshot_age_ms or 0) > FRESH_MS

    @property
    def server(self) -> ServerSnapshot | None:
        """What the wrapper of a real server has last reported."""
        return None if self.snapshot is None else self.snapshot.server

    @property
    def disk(self) -> DiskSnapshot | None:
        """What the tracer of its files has last reported."""
        return None if self.snapshot is None else self.snapshot.disk

    @property
    def fsync_times_ns(self) -> tuple[int, int] | None:
        """The median and the 99th percentile of an fsync; None if no sync was measured.

        They cover all files if those are watched. Otherwise they are of the log that syncs more often: `wal` or
        `dlog`.
        """
        if (snapshot := self.snapshot) is None:
            return None
        if snapshot.disk is None and snapshot.dlog and snapshot.dlog.fsync_p50_ns:
            rates = self.rates
            if rates and rates.log_fsyncs_per_s:
                dlog_syncs_more = rates.dlog_fsyncs_per_s > rates.fsyncs_per_s
            else:  # idle now, so compare the totals
                dlog_syncs_more = snapshot.dlog.fsyncs > snapshot.wal.fsyncs
            if dlog_syncs_more:
                return snapshot.dlog.fsync_p50_ns, snapshot.dlog.fsync_p99_ns
        # A real server reports no percentiles for its log.
        log = snapshot.disk or (None if snapshot.server else snapshot.wal)
        return (log.fsync_p50_ns, log.fsync_p99_ns) if log and log.fsyncs else None

    def knows(self, figure: str) -> bool:
        """Tell whether the node reports a metric of its status, such as "term". A real server reports only some."""
        if figure == "applied" and self.reported and self.reported.is_inferred:
            return False  # this status is guessed from the node's messages, and none of them has the applied index
        known = self.server.known if self.server else self.last_known
        # Only a real server has a list of known metrics. Any other node reports all of them.
        return known is None or figure in known

    def figure(self, name: str, group: int = 0) -> int | None:
        """Return a field of the node's last known state of a group, such as "term"; None if it has not reported it."""
        state = self.last_group(group)
        return getattr(state, name) if state is not None and self.knows(name) else None

    def group(self, group: int = 0) -> GroupSnapshot | None:
        """Return the newest known state of a group on this node, whatever its age."""
        return None if self.snapshot is None else self.snapshot.group(group)

    def last_group(self, group: int = 0) -> GroupSnapshot | None:
        """Return the newest known state of a group, also if the node is dead or starting.

        A dead node's disk may differ: it can have later entries, and lack those after `durable`.
        """
        return self.group(group) or find_group(self.last_groups, group)

    def silence_ms(self, peer: int) -> float | None:
        """Return for how long this node has not heard from a peer, without the time in which no message was expected.

        Infinity if it has never heard the peer, and None if unknown.
        """
        if self.snapshot:
            for link in self.snapshot.links:
                if link.node == peer:
                    return inf if link.heard_ago_ns < 0 else link.overdue_ns / 1e6
        return None

    def has_heard(self, peer: int) -> bool:
        """Tell whether this node has a fresh status, and has recently received a message from `peer`."""
        links = self.snapshot.links if self.snapshot and self.fresh else ()
        # The status's own age counts against `FRESH_MS`, but a silence of up to `SILENT_MS` is always accepted.
        within_ns = max(SILENT_MS, FRESH_MS - (self.snapshot_age_ms or 0)) * 1_000_000
        return any(link.node == peer and 0 <= link.heard_ago_ns <= within_ns for link in links)

    def timer_share(self, group: int = 0) -> float | None:
        """Return the time left on the election timer, as a share (0 to 1) of the longest timeout; None if no timer runs."""
        state = self.group(group)
        snapshot = self.snapshot
        if state is None or snapshot is None or not self.fresh or state.role == "leader":
            return None
        if state.quiescent or state.timer_ns < 0 or snapshot.election_timeout_ns <= 0:
            return None
        # If the upper end of the timeout's range is unknown, assume the usual one: twice the lower end.
        longest_ns = snapshot.election_timeout_max_ns or 2 * snapshot.election_timeout_ns
        return min(1.0, state.timer_ns / longest_ns)

    def misses(self, peer: int) -> bool:
        """Tell whether this node has not heard a peer for `SILENT_MS`, or for its election timeout if that is longer."""
        timeout_ms = self.snapshot.election_timeout_ns / 1e6 if self.snapshot else 0
        return (self.silence_ms(peer) or 0) > max(SILENT_MS, timeout_ms)
