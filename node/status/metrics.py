"""Every metric of a node, declared once, and the snapshot that carries their values.

`CATALOGUE` is the one table: a metric's name (unit last), kind, help and labels, which snapshot
section and field holds its value, and etcd's own name where the meaning is equal. The snapshots
are what `status` on the admin channel answers: plain maps of field name to value
on the wire, frozen dataclasses on both sides of it. A test holds the two to each other.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Literal, override

import msgspec

from node.dlog.status import DlogSnapshot
from node.hardware.use import HardwareUse
from node.status.catch_up import ReturnSnapshot
from node.status.disk import DiskSnapshot
from node.status.server import ServerSnapshot

MetricKind = Literal["counter", "gauge"]
Section = Literal[
    "node",
    "group",
    "peer",
    "link",
    "wal",
    "lane",
    "traffic",
    "compression",
    "map",
    "writes",
    "disk",
    "dlog",
]


@dataclass(frozen=True, slots=True)
class MetricSpec:
    """One metric. Counters only grow while a process runs, and begin at 0 in the next."""

    name: str
    kind: MetricKind
    help: str
    section: Section
    field: str
    labels: tuple[str, ...] = ("node",)
    etcd_name: str | None = None
    unknown: int | None = None
    """The value that means "not known". `samples` leaves it out."""


_GROUP: Final = ("node", "group")
_PEER: Final = ("node", "group", "peer")
_LINK: Final = ("node", "peer")
_LANE: Final = ("node", "lane")

CATALOGUE: Final[tuple[MetricSpec, ...]] = (
    MetricSpec(
        "process_uptime_ns", "gauge", "Time since the process started.", "node", "uptime_ns"
    ),
    MetricSpec(
        "node_incarnation", "gauge", "How often the node was started from its data directory.", "node", "incarnation"
    ),
    MetricSpec(
        "loop_lag_p99_ns", "gauge", "Lag of the main loop, over its last 512 iterations.", "node",
        "loop_lag_p99_ns",
    ),
    MetricSpec(
        "election_timeout_effective_ns", "gauge",
        "Shortest election timeout in force: as configured, or 10 × p99 loop lag.", "node",
        "election_timeout_ns",
    ),
    MetricSpec("election_timeout_longest_ns", "gauge", "Longest election timeout in force.", "node", "election_timeout_max_ns", unknown=0),
    MetricSpec("election_timeout_configured_ns", "gauge", "Shortest election timeout as configured.", "node", "election_timeout_set_ns", unknown=0),
    MetricSpec(
        "loop_stalls_total", "counter", "Iterations of the main loop that were late or slow by over half an election timeout.",
        "node", "stalls",
    ),
    MetricSpec("loop_stall_longest_ns", "gauge", "The longest stall of the main loop.", "node", "stall_longest_ns"),
    MetricSpec("clock_offset_ns", "gauge", "How far faults have moved the clock ahead.", "node", "clock_offset_ns"),
    MetricSpec("snapshots_taken_total", "counter", "Snapshots written, of all groups.", "node", "snapshots_taken"),
    MetricSpec("snapshots_failed_total", "counter", "Snapshots that failed; the node's log says why.", "node", "snapshots_failed"),
    MetricSpec("raft_term", "gauge", "Current term.", "group", "term", _GROUP),
    MetricSpec("raft_vote_node", "gauge", "Node voted for in this term, 0 = none.", "group", "vote", _GROUP),
    MetricSpec("raft_leader_node", "gauge", "Leader known to the node, 0 = none.", "group", "leader", _GROUP),
    MetricSpec("raft_last_index", "gauge", "Last index in the log, durable or not.", "group", "last", _GROUP),
    MetricSpec(
        "raft_commit_index", "gauge", "Commit index.", "group", "commit", _GROUP,
        "etcd_server_proposals_committed_total",
    ),
    MetricSpec(
        "raft_applied_index", "gauge", "Last index applied to the state machine.", "group",
        "applied", _GROUP, "etcd_server_proposals_applied_total",
    ),
    MetricSpec("raft_durable_index", "gauge", "Last index durable on this node.", "group", "durable", _GROUP),
    MetricSpec("raft_elections_total", "counter", "Campaigns this node started, including rounds of PreVote that raised no term.", "group", "elections", _GROUP),
    MetricSpec(
        "raft_leaders_seen_total", "counter", "Times that the node learned of a new leader, or became one.",
        "group", "leaders_seen", _GROUP, "etcd_server_leader_changes_seen_total",
    ),
    MetricSpec("snapshot_fetched_bytes", "gauge", "How much of another node's snapshot has arrived.", "node", "fetch_bytes"),
    MetricSpec("snapshot_fetch_size_bytes", "gauge", "Size of the snapshot that the node fetches; 0 while it fetches none.", "node", "fetch_size"),
    MetricSpec("raft_voters_settled_bool", "gauge", "1 on a leader whose membership is committed.", "group", "settled", _GROUP),
    MetricSpec("raft_quiescent_bool", "gauge", "1 while the group is quiescent.", "group", "quiescent", _GROUP),
    MetricSpec("raft_shared_stalls_total", "counter", "Stalls of this leader's disk during which the other nodes also stalled.", "group", "shared_stalls", _GROUP),
    MetricSpec("raft_log_start_index", "gauge", "Last index that the snapshot replaces in the log.", "group", "start", _GROUP),
    MetricSpec("raft_timer_left_ns", "gauge", "Time until an election, or a leader's heartbeat. A quiescent group has none.", "group", "timer_ns", _GROUP, unknown=-1),
    MetricSpec("raft_transfer_node", "gauge", "Node that this leader hands over to, 0 = none.", "group", "transfer", _GROUP),
    MetricSpec("raft_lost_leader_node", "gauge", "The most recently lost leader, 0 = none.", "group", "lost_leader", _GROUP),
    MetricSpec("raft_lost_at_ns", "gauge", "Uptime at which the node lost its last leader, or started if it has lost none.", "group", "lost_at_ns", _GROUP),
    MetricSpec("raft_lost_after_ns", "gauge", "How long the lost leader had been silent or unable to lead.", "group", "lost_after_ns", _GROUP, unknown=0),
    MetricSpec("raft_led_at_ns", "gauge", "Uptime at which the node became the leader (leader only).", "group", "led_at_ns", _GROUP, unknown=-1),
    MetricSpec("link_silence_ns", "gauge", "Time since the last message from the peer.", "link", "heard_ago_ns", _LINK, unknown=-1),
    MetricSpec("link_excused_silence_ns", "gauge", "Silence that does not indicate a failure, such as the pause that a quiescent peer has announced.", "link", "excused_ns", _LINK),
    MetricSpec("link_round_trip_ns", "gauge", "Latest round-trip time to the peer, including the peer's processing time.", "link", "rtt_ns", _LINK, unknown=-1),
    MetricSpec("raft_peer_match_index", "gauge", "Last index known durable on the peer (leader only).", "peer", "match", _PEER),
    MetricSpec("raft_peer_next_index", "gauge", "Next index to send to the peer (leader only).", "peer", "next", _PEER),
    MetricSpec("wal_fsyncs_total", "counter", "Data syncs of Raft's log.", "wal", "fsyncs"),
    MetricSpec("wal_entries_total", "counter", "Entries made durable.", "wal", "entries"),
    MetricSpec("wal_written_bytes_total", "counter", "Bytes written to Raft's log.", "wal", "bytes_written"),
    MetricSpec("wal_fsync_latency_p50_ns", "gauge", "Median time of a write and sync, in the 2 s up to the newest one.", "wal", "fsync_p50_ns", unknown=0),
    MetricSpec("wal_fsync_latency_p99_ns", "gauge", "99th percentile of the time of a write and sync, in the 2 s up to the newest one.", "wal", "fsync_p99_ns", unknown=0),
    MetricSpec("wal_fsync_ns_total", "counter", "Time spent on writes with their syncs.", "wal", "fsync_ns"),
    MetricSpec("wal_queued_bytes", "gauge", "Bytes submitted and not yet durable.", "wal", "queued_bytes"),
    MetricSpec("wal_segments_count", "gauge", "Segments in use.", "wal", "segments"),
    MetricSpec("wal_spare_segments_count", "gauge", "Recycled files that wait for use.", "wal", "spares"),
    MetricSpec("wal_stalled_ns", "gauge", "How long the log has waited for the disk.", "wal", "stalled_ns"),
    MetricSpec("wal_disk_full_bool", "gauge", "1 while the disk refuses new space.", "wal", "disk_full"),
    MetricSpec("wal_recycled_segments_total", "counter", "Segments that reused the file of an earlier segment.", "wal", "recycled"),
    MetricSpec("wal_head_index", "gauge", "Where the next frame goes: segment << 32 | offset.", "wal", "head_position"),
    MetricSpec("wal_durable_index", "gauge", "Position up to which the log is durable: segment << 32 | offset.", "wal", "durable_position"),
    MetricSpec("wal_released_segments_total", "counter", "Segments that no group needed any more.", "wal", "released"),
    MetricSpec("wal_copied_bytes_total", "counter", "Bytes of live batches appended again, to free old segments.", "wal", "bytes_copied"),
    MetricSpec("wal_recovered_frames_count", "gauge", "Frames that recovery read at this start.", "wal", "recovered_frames"),
    MetricSpec("wal_recovery_ns", "gauge", "Time that recovery took at this start.", "wal", "recovery_ns"),
    MetricSpec("wal_torn_tail_bytes", "gauge", "Bytes of torn tail that recovery cut at this start.", "wal", "torn_tail_bytes"),
    MetricSpec("dlog_fsyncs_total", "counter", "Data syncs of the log that stores the records of distributed logs.", "dlog", "fsyncs"),
    MetricSpec("dlog_written_records_total", "counter", "Records of distributed logs that the node wrote to its disk.", "dlog", "written_records"),
    MetricSpec("dlog_written_bytes_total", "counter", "Bytes written to the log that stores those records.", "dlog", "written_bytes"),
    MetricSpec("compression_batches_total", "counter", "Batches that this leader compressed.", "compression", "batches"),
    MetricSpec("compression_skipped_batches_total", "counter", "Batches that this leader stored uncompressed, because they did not shrink.", "compression", "skipped"),
    MetricSpec("compression_plain_bytes_total", "counter", "Size of the compressed batches before compression.", "compression", "bytes_in"),
    MetricSpec("compression_stored_bytes_total", "counter", "Size of the compressed batches as stored.", "compression", "bytes_out"),
    MetricSpec("compression_shrink_ns_total", "counter", "Time spent on compression, including batches that did not shrink.", "compression", "compress_ns"),
    MetricSpec("compression_restore_ns_total", "counter", "Time spent on decompressing batches to apply them.", "compression", "decompress_ns"),
    MetricSpec("map_keys_count", "gauge", "Keys, of all groups.", "map", "keys", etcd_name="etcd_debugging_mvcc_keys_total"),
    MetricSpec("map_revision_index", "gauge", "Revision of group 0.", "map", "revision", etcd_name="etcd_debugging_mvcc_current_revision"),
    MetricSpec("map_oldest_index", "gauge", "Oldest revision of group 0 that can be read or watched.", "map", "oldest", etcd_name="etcd_debugging_mvcc_compact_revision"),
    MetricSpec("map_size_bytes", "gauge", "Size of all keys and values.", "map", "item_bytes"),
    MetricSpec("map_leases_count", "gauge", "Leases that have not ended.", "map", "leases"),
    MetricSpec("map_watchers_count", "gauge", "Watchers that this node serves.", "map", "watchers", etcd_name="etcd_debugging_mvcc_watcher_total"),
    MetricSpec("engine_user_bytes_total", "counter", "Bytes of the records that the engine received.", "map", "user_bytes"),
    MetricSpec("engine_written_bytes_total", "counter", "Bytes that the engine gave to the kernel.", "map", "written_bytes"),
    MetricSpec("engine_file_bytes", "gauge", "Space that the engine's files take on the disk.", "map", "file_bytes", unknown=-1),
    MetricSpec("wal_faults_count", "gauge", "Injected disk faults that are active.", "wal", "faults"),
    MetricSpec("wal_fault_bites_total", "counter", "Operations that an injected disk fault affected.", "wal", "fault_bites"),
    MetricSpec("wal_fault_bit_at_ns", "gauge", "Uptime at which a disk fault last hit an operation.", "wal", "fault_bit_ns", unknown=-1),
    MetricSpec("wal_unsynced_bytes", "gauge", "Bytes that a power cut would lose; 0 outside power-loss mode.", "wal", "unsynced_bytes"),
    MetricSpec("disk_fsyncs_total", "counter", "Syncs of a watched server or program, of all its files.", "disk", "fsyncs"),
    MetricSpec("disk_written_bytes_total", "counter", "Bytes that a watched server or program wrote to its files.", "disk", "bytes_written"),
    MetricSpec("disk_fsync_p50_ns", "gauge", "Median time of its syncs in the last two seconds.", "disk", "fsync_p50_ns"),
    MetricSpec("disk_fsync_p99_ns", "gauge", "99th percentile of the same times.", "disk", "fsync_p99_ns"),
    MetricSpec("disk_unsynced_bytes", "gauge", "Bytes of its files that a power cut would lose now.", "disk", "unsynced_bytes"),
    MetricSpec("disk_unsynced_names_count", "gauge", "Creations, renames and removals that a power cut would undo now.", "disk", "unsynced_names"),
    MetricSpec("lane_received_bytes_total", "counter", "Bytes received on a channel.", "lane", "bytes_in", _LANE),
    MetricSpec("lane_sent_bytes_total", "counter", "Bytes sent on a channel.", "lane", "bytes_out", _LANE),
    MetricSpec("lane_received_frames_total", "counter", "Frames received on a channel.", "lane", "frames_in", _LANE),
    MetricSpec("lane_sent_frames_total", "counter", "Frames sent on a channel.", "lane", "frames_out", _LANE),
    MetricSpec("lane_malformed_frames_total", "counter", "Frames received on a channel and not understood.", "lane", "malformed", _LANE),
    MetricSpec("lane_foreign_frames_total", "counter", "Frames from another cluster or from a non-voter, on a channel.", "lane", "foreign", _LANE),
    MetricSpec("lane_stale_frames_total", "counter", "Frames from an earlier incarnation, and duplicate frames.", "lane", "stale", _LANE),
    MetricSpec("lane_refused_frames_total", "counter", "Requests that were refused for an unknown group or verb.", "lane", "refused", _LANE),
    MetricSpec("frames_dropped_total", "counter", "Frames not sent: a queue was full.", "traffic", "dropped"),
    MetricSpec("frames_malformed_total", "counter", "Frames received and not understood.", "traffic", "malformed"),
    MetricSpec("frames_foreign_total", "counter", "Frames from another cluster or an earlier incarnation, and duplicate frames.", "traffic", "foreign"),
    MetricSpec("client_requests_total", "counter", "Requests received from clients.", "traffic", "client_requests"),
    MetricSpec("client_operations_acked_total", "counter", "Client operations acknowledged.", "traffic", "acks"),
    MetricSpec("writes_acked_total", "counter", "Writes and records that the node acknowledged to clients.", "writes", "acked"),
    MetricSpec("writes_user_bytes_total", "counter", "Bytes of the keys, values and records that the node acknowledged.", "writes", "user_bytes"),
    MetricSpec("write_latency_p50_ns", "gauge", "Median time from a write's arrival to its reply, in the 2 s up to the newest one.", "writes", "p50_ns", unknown=0),
    MetricSpec("write_latency_p99_ns", "gauge", "99th percentile of the time from a write's arrival to its reply, in the 2 s up to the newest one.", "writes", "p99_ns", unknown=0),
    MetricSpec("reads_answered_total", "counter", "Gets and ranges that the node answered, without those of raftdeck's own keys and load.", "traffic", "reads"),
    MetricSpec("read_latency_p50_ns", "gauge", "Median time from a read's arrival to its reply, in the 2 s up to the newest one.", "traffic", "read_p50_ns", unknown=0),
    MetricSpec("read_latency_p99_ns", "gauge", "99th percentile of the time from a read's arrival to its reply, in the 2 s up to the newest one.", "traffic", "read_p99_ns", unknown=0),
    MetricSpec("files_written_bytes_total", "counter", "Bytes written to all files: logs, engines and snapshots. Only on Linux.", "writes", "file_bytes", unknown=-1),
    MetricSpec("files_prepared_bytes_total", "counter", "The part of those bytes that is zeros, written to prepare segments and reserves.", "writes", "prepared_bytes"),
    MetricSpec("write_requests_total", "counter", "Write requests that the node has answered as the leader of a Raft group.", "writes", "requests"),
    MetricSpec("write_batches_total", "counter", "Raft batches that had those requests.", "writes", "batches"),
    MetricSpec("write_gathered_writers_count", "gauge", "Writers for which the commit delay has held the latest batches.", "writes", "gathered_writers"),
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class PeerSnapshot:
    """What a leader knows about one peer. `state` is "probe", "replicate" or "compacted"."""

    node: int
    match: int
    next: int
    state: str


@dataclass(frozen=True, slots=True)
class LagSnapshot:
    """How long a node needs to catch up. See docs/reference/availability.md."""

    node: int
    ms: int
    cause: str
    """One of "network", "disk", "apply" or "snapshot". With a snapshot, `ms` is a lower bound."""
    can_vote: bool
    can_lead: bool
    is_caught_up: bool

    @override
    def __str__(self) -> str:
        """Return a text like "needs 1.5 s to fetch". Only times below 2 s have a decimal."""
        seconds = self.ms / 1000
        time = f"{seconds:.{int(seconds < 2)}f} s" if seconds < 120 else f"{seconds / 60:.0f} min"
        work = {"apply": "apply", "disk": "store"}.get(self.cause, "fetch")
        return f"needs {time} to {work}"


@dataclass(frozen=True, slots=True)
class LinkSnapshot:
    """What a node knows about its connection to one peer; -1 is unknown.

    `heard_ago_ns`: since the last frame from it. `rtt_ns`: from the latest message that wanted an answer
    to the answer; this includes the peer's processing time.
    """

    node: int
    heard_ago_ns: int = -1
    rtt_ns: int = -1
    crossing: tuple[int, ...] = field(default=(), kw_only=True)
    """The groups whose Appends are crossing a narrow link to the peer, which confirms their pieces."""
    excused_ns: int = field(default=0, kw_only=True)
    """How much silence does not indicate a failure: the peer is quiescent, messages are held, or this node has stalled."""

    @property
    def overdue_ns(self) -> int:
        """The silence that nothing excuses; -1 if the peer was never heard."""
        return -1 if self.heard_ago_ns < 0 else max(0, self.heard_ago_ns - self.excused_ns)


@dataclass(frozen=True, slots=True)
class GroupSnapshot:
    """One Raft group on one node. `role` is "follower", "pre_candidate", "candidate" or "leader". Among nodes, 0 means none.

    `log` holds the newest runs of equal terms in the log, oldest first: first index, term, first index,
    term, and so on. `start` is the compaction point. `timer_ns` is the time until the group's next
    deadline (an election, or for a leader the next heartbeat); -1 for a quiescent group. `votes` are the
    nodes that have voted for a candidate so far. `led_at_ns` is the uptime at which the node became
    leader; -1 if it does not lead. `voters`, `outgoing` and `incoming` are the group's membership, and
    `settled` says that it is committed for good. `transfer` is the node that it hands over to. The `lost_`
    fields say why the node lost its last leader. For a leader, that is why it was elected.
    """

    group: int
    role: str
    term: int
    vote: int
    leader: int
    last: int
    commit: int
    applied: int
    durable: int
    elections: int
    quiescent: bool = False
    shared_stalls: int = 0
    start: int = 0
    timer_ns: int = -1
    votes: tuple[int, ...] = ()
    log: tuple[int, ...] = ()
    led_at_ns: int = -1
    voters: tuple[int, ...] = ()
    outgoing: tuple[int, ...] = ()
    incoming: tuple[int, ...] = ()
    learners: tuple[int, ...] = field(default=(), kw_only=True)
    """The permanent learners."""
    settled: bool = False
    transfer: int = 0
    lost_reason: str = ""
    lost_leader: int = 0
    lost_at_ns: int = 0
    lost_after_ns: int = 0
    leaders_seen: int = 0
    elected_by: tuple[int, ...] = field(default=(), kw_only=True)
    """The votes that a leader had when it won."""
    contents: tuple[str, ...] = field(default=(), kw_only=True)
    """What the entries up to `last` do, such as "x←3" (`node.status.entries`). An empty text is unknown."""
    lags: tuple[LagSnapshot, ...] | None = field(default=None, kw_only=True)
    """The members that are behind. Only a leader of raftdeck's own nodes reports them."""
    peers: tuple[PeerSnapshot, ...] = ()


@dataclass(frozen=True, slots=True)
class WalSnapshot:
    """The log of a node: totals since its start, and latencies of recent syncs in ns."""

    fsyncs: int = 0
    entries: int = 0
    bytes_written: int = 0
    fsync_p50_ns: int = 0
    fsync_p99_ns: int = 0
    queued_bytes: int = 0
    segments: int = 0
    spares: int = 0
    disk_full: bool = False
    torn_tail_bytes: int = 0
    recycled: int = 0
    head_position: int = 0
    """Position of the next frame (`segment << 32 | offset`)."""
    durable_position: int = 0
    """The log is durable up to here."""
    sync_entries: tuple[int, ...] = ()
    """Syncs by the number of entries that each made durable. Bucket n counts numbers below 2^n."""
    sync_latency_us: tuple[int, ...] = ()
    """Write and sync times in µs, in the same buckets."""
    released: int = 0
    bytes_copied: int = 0
    recovered_frames: int = 0
    """Frames that recovery read at the last start."""
    recovery_ns: int = 0
    faults: int = 0
    """Active disk faults (`node.faults.disk`)."""
    fault_bites: int = 0
    fault_bit_ns: int = -1
    """Uptime at which a fault last took effect; -1: never."""
    unsynced_bytes: int = 0
    stalled_ns: int = 0
    """How long entries have waited for the disk, without any progress."""
    fsync_ns: int = 0
    """The sum of all times in `sync_latency_us`."""
    policy: str = ""
    """The policy in force, as `up --wal` takes it."""
    sync_delay_us: int = 0
    first_entry: int = 0
    last_entry: int = 0
    """The numbers that the service `wal` of a user's program holds; both 0 for other nodes."""

    @property
    def entries_per_fsync(self) -> float | None:
        """Entries per data sync since the start; None before the first sync."""
        return self.entries / self.fsyncs if self.fsyncs else None


@dataclass(frozen=True, slots=True)
class LaneSnapshot:
    """Bytes and frames of one channel (`node.system.channels.CHANNELS`), in both directions.

    `frames_in` counts every received frame. The last four fields count those that were dropped.
    """

    lane: str
    bytes_in: int = 0
    bytes_out: int = 0
    frames_in: int = 0
    frames_out: int = 0
    malformed: int = 0
    foreign: int = 0
    stale: int = 0
    refused: int = 0


@dataclass(frozen=True, slots=True)
class TrafficSnapshot:
    """Traffic and dropped messages since the start."""

    lanes: tuple[LaneSnapshot, ...] = ()
    dropped: int = 0
    malformed: int = 0
    foreign: int = 0
    client_requests: int = 0
    acks: int = 0
    reads: int = field(default=0, kw_only=True)
    """Answered gets and ranges of users' keys."""
    read_p50_ns: int = field(default=0, kw_only=True)
    read_p99_ns: int = field(default=0, kw_only=True)


@dataclass(frozen=True, slots=True)
class CompressionSnapshot:
    """Bytes saved by compression since the start, and its cost; times in ns."""

    codec: str = "none"
    batches: int = 0
    skipped: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    compress_ns: int = 0
    decompress_ns: int = 0


@dataclass(frozen=True, slots=True)
class MapSnapshot:
    """The replicated map and its engine, of all groups. An empty `engine`: the node does not tell."""

    engine: str = ""
    keys: int = 0
    item_bytes: int = 0
    leases: int = 0
    watchers: int = 0
    user_bytes: int = 0
    written_bytes: int = 0
    revision: int = 0
    oldest: int = 0
    file_bytes: int = field(default=-1, kw_only=True)
    """The space that the engine's files take; -1: unknown."""


@dataclass(frozen=True, slots=True)
class WritesSnapshot:
    """The writes that a node has acknowledged since its start, and what it has written to files (-1: unknown)."""

    acked: int = 0
    user_bytes: int = 0
    p50_ns: int = 0
    p99_ns: int = 0
    file_bytes: int = -1
    prepared_bytes: int = field(default=0, kw_only=True)
    """The zeros among `file_bytes`, which prepare segments and reserves."""
    requests: int = field(default=0, kw_only=True)
    batches: int = field(default=0, kw_only=True)
    gathered_writers: int = field(default=0, kw_only=True)
    """For how many writers the commit delay has held the latest batches of this node's groups."""


def find_group(groups: Sequence[GroupSnapshot], group: int) -> GroupSnapshot | None:
    """Return the status of one group, or None.

    A group's number is usually its index in the list. The groups of partitions may be elsewhere, and need a search.
    """
    if 0 <= group < len(groups) and groups[group].group == group:
        return groups[group]
    return next((part for part in reversed(groups) if part.group == group), None)


@dataclass(frozen=True, slots=True)
class NodeSnapshot:
    """The complete status of a node at one moment."""

    node: int
    incarnation: int
    pid: int
    uptime_ns: int
    groups: tuple[GroupSnapshot, ...] = ()
    wal: WalSnapshot = WalSnapshot()
    traffic: TrafficSnapshot = TrafficSnapshot()
    loop_lag_p99_ns: int = 0
    election_timeout_ns: int = 0
    stalls: int = 0
    stall_longest_ns: int = 0
    links: tuple[LinkSnapshot, ...] = ()
    compression: CompressionSnapshot = CompressionSnapshot()
    snapshots_taken: int = 0
    snapshots_failed: int = 0
    fetch_bytes: int = 0
    """How much of another node's snapshot has arrived."""
    fetch_size: int = 0
    """Size of that snapshot; 0 while none is fetched."""
    strikes: tuple[tuple[int, int], ...] = ()
    """The number of each recent fault, and how often it took effect in this process."""
    clock_offset_ns: int = 0
    """How far faults have put the node's clock ahead; negative: behind."""
    map: MapSnapshot = MapSnapshot()
    dlog: DlogSnapshot | None = None
    snapshot_problem: str = ""
    """Why the node keeps failing to write or fetch a snapshot; empty if it does not."""
    server: ServerSnapshot | None = field(default=None, kw_only=True)
    """Only the wrapper of a real server has it."""
    writes: WritesSnapshot | None = field(default=None, kw_only=True)
    """Only raftdeck's own nodes count them, and those of earlier releases did not."""
    disk: DiskSnapshot | None = field(default=None, kw_only=True)
    """Only a wrapper that watches the files of its program has it."""
    is_inferred: bool = field(default=False, kw_only=True)
    """Whether `groups` is a guess from the messages of a program that sends no status."""
    election_timeout_max_ns: int = field(default=0, kw_only=True)
    """The upper end of the range that begins at `election_timeout_ns`; 0: unknown."""
    election_timeout_set_ns: int = field(default=0, kw_only=True)
    """The lower end as it is configured. A slow main loop stretches the range beyond it."""
    pre_vote: bool | None = field(default=None, kw_only=True)
    lag: LagSnapshot | None = field(default=None, kw_only=True)
    """Its own worst estimate over all groups and records, if that is beyond the limit."""
    return_report: ReturnSnapshot | None = field(default=None, kw_only=True)
    """The node's own report. A frame has it as `NodeFrame.way_back` instead."""
    hardware: HardwareUse | None = field(default=None, kw_only=True)
    """Only a node on an emulated machine has it."""

    def group(self, group: int) -> GroupSnapshot | None:
        """Return the status of one group; None if the node does not run it."""
        return find_group(self.groups, group)

    def encode(self) -> dict[str, Any]:
        """Return nested maps and lists of plain values, ready for msgpack or JSON."""
        document: dict[str, Any] = msgspec.to_builtins(self)
        return document


Sample = tuple[MetricSpec, dict[str, str], int | float]
"""A metric, its labels' values, and its value."""


def samples(snapshot: NodeSnapshot) -> Iterator[Sample]:
    """Yield every metric of a snapshot whose value is known, for exporters."""
    for spec in CATALOGUE:
        # A real server, such as etcd, reports only some of the metrics.
        if snapshot.server is not None and not snapshot.server.reports(spec.section, spec.field):
            continue
        for labels, part in _parts(snapshot, spec.section):
            if (value := getattr(part, spec.field)) != spec.unknown:
                yield spec, {"node": f"n{snapshot.node}"} | labels, value


def _parts(snapshot: NodeSnapshot, section: Section) -> Iterator[tuple[dict[str, str], object]]:
    """Yield each object of a snapshot that has the fields of `section`, with the labels that identify it."""
    if section == "node":
        yield {}, snapshot
    elif section in ("wal", "traffic", "compression", "map", "writes", "disk", "dlog"):
        if (part := getattr(snapshot, section)) is not None:
            yield {}, part
    elif section == "link":
        for link in snapshot.links:
            yield {"peer": f"n{link.node}"}, link
    elif section == "lane":
        for lane in snapshot.traffic.lanes:
            yield {"lane": lane.lane}, lane
    else:
        for group in snapshot.groups:
            labels = {"group": str(group.group)}
            if section == "group":
                yield labels, group
                continue
            for peer in group.peers:
                yield labels | {"peer": f"n{peer.node}"}, peer
