"""Each quantity of a node as text. Tables and tiles take theirs from here, so they always agree.

Numbers are shortened to k and M, never cut. "–" means that the node has not reported a value, or too long ago
for a rate. Old values, such as the last ones of a dead node, are dim.

Most functions return a span: (text, style name). A `Standing` is a node's role, or the state that replaces
it, such as KILLED.

A node is `fresh` if it runs and has answered lately. Its status is late if it is older than those of the other
nodes, so that their indexes cannot be compared. A watched node is one whose file writes raftdeck observes.
"""

import math
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, NamedTuple

from cluster.emulator.status import columns
from cluster.emulator.status.catch_up import progress_text
from cluster.emulator.status.columns import Column, Reading, commit_index
from cluster.emulator.status.figures import short_number
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame, NodeRates
from cluster.emulator.status.parts import part_of
from cluster.emulator.status.progress import answer_ms
from cluster.emulator.status.readiness import lag_text
from cluster.emulator.status.symbols import (
    PROCESSES,
    UNKNOWN,
    Standing,
    ending,
    process_standing,
    standings,
)
from dashboard.presenter.history import Lag
from dashboard.presenter.parts.panels import byte_size
from dashboard.presenter.text import Span, decimal, scaled, short_byte_rate
from dashboard.presenter.view import Picture, View
from node.status.catch_up import WAITING
from node.status.disk import DiskSnapshot
from node.status.metrics import GroupSnapshot, MapSnapshot, WalSnapshot

P99_WARN_MS: Final = 10.0
TIMER_CELLS: Final = 7
TIMER_WIDTH: Final = TIMER_CELLS + 4
"""The bar, and the seconds."""
SLOW_TIMEOUT_NS: Final = 1_500_000_000
"""From this election timeout on, people can follow a timer. Load alone stretches a timeout to less."""
RETURN_NOTE_CELLS: Final = 13
LAGGING_MS: Final = 500
"""A follower that keeps up is one or two frames behind its leader."""


class NodeContext(NamedTuple):
    """One node at the shown moment, with everything that its cells need.

    `state` is its last known state in the shown group, `committed` the group's commit index, and `late_ms`
    how late its status is. `lag` is how far its commit index is behind in time, and `note` the remark on its role.
    """

    picture: Picture
    frame: ClusterFrame
    view: View
    node_frame: NodeFrame
    standing: Standing
    state: GroupSnapshot | None
    committed: int
    late_ms: int
    lag: Lag | None
    note: str = ""

    @property
    def node(self) -> int:
        """The node's number."""
        return self.node_frame.node

    @property
    def name(self) -> str:
        """The node's name, such as n1."""
        return self.frame.names(self.node)

    @property
    def reading(self) -> Reading:
        """The input from which a `Column` computes this node's value."""
        return Reading(self.frame, self.node_frame, self.view.group)

    @property
    def rates(self) -> NodeRates | None:
        """The rates, if they are current."""
        return self.node_frame.rates if self.node_frame.fresh else None

    @property
    def wal(self) -> WalSnapshot | None:
        """The state of the log, if it is current."""
        return (
            self.node_frame.snapshot.wal
            if self.node_frame.fresh and self.node_frame.snapshot
            else None
        )

    @property
    def disk(self) -> DiskSnapshot | None:
        """The state of its watched files, if it is current."""
        return self.node_frame.disk if self.node_frame.fresh else None

    def figure(self, name: str) -> int | None:
        """Return a number from the node's state in the shown group, such as "term"; None if it is not reported."""
        return self.node_frame.figure(name, self.view.group)

    @property
    def syncs(self) -> bool:
        """Whether an fsync ended in the last second."""
        return bool(self.rates and self.rates.shown_fsyncs_per_s)

    @property
    def lag_text(self) -> str:
        """Such as "needs 40 s to store"; empty for a node that is ready."""
        return lag_text(self.frame, self.node_frame.node, self.view.group)

    @property
    def lags(self) -> bool:
        """Whether the node is really behind: it has a `lag_text`, or has lacked committed entries for too long."""
        if self.lag_text:
            return True
        if self.state is None or self.lag is None or self.state.last >= self.committed:
            return False
        # A late status, or slow emulated links and disks, make a healthy node seem behind.
        limit_ms = LAGGING_MS + self.late_ms
        if self.frame.emulation and (leader := self.frame.leader(self.view.group)):
            limit_ms += answer_ms(self.frame, leader, self.node_frame.node)
        return self.lag.surely_ms > limit_ms


def node_contexts(picture: Picture, frame: ClusterFrame, view: View) -> dict[int, NodeContext]:
    """Return the `NodeContext` of every node in a frame, by the node's number."""
    standing = standings(frame, view.group)
    contexts = {}
    role_notes = columns.role_notes(frame, view.group, standing)
    # Each part of a system with several parts has its own commit index.
    commits: dict[int, int] = {}
    for part_frame in frame.by_part():
        part_commit = commit_index(part_frame, view.group) or 0
        commits |= {node_frame.node: part_commit for node_frame in part_frame.nodes}
    late = frame.late(view.group)
    # A lag in time comes from the history, which has only the commits of the part that serves clients.
    in_history = {node_frame.node for node_frame in frame.serving().nodes}
    for node_frame in frame.nodes:
        state = columns.proven_state(frame, node_frame, view.group)
        lag = None
        if node_frame.node in in_history and node_frame.node not in late:
            index = node_frame.figure("commit", view.group)
            if index is not None:
                lag = picture.history.lag(index, view.group, picture.now_ms)
        contexts[node_frame.node] = NodeContext(
            picture=picture,
            frame=frame,
            view=view,
            node_frame=node_frame,
            standing=standing[node_frame.node],
            state=state,
            committed=commits[node_frame.node],
            late_ms=frame.late_ms(node_frame),
            lag=lag,
            note=role_notes[node_frame.node],
        )
    return contexts


def is_slow(frame: ClusterFrame) -> bool:
    """Tell whether election timers run slowly enough to watch, as with `up --slow`."""
    return any(
        node_frame.snapshot is not None
        and node_frame.snapshot.election_timeout_ns >= SLOW_TIMEOUT_NS
        for node_frame in frame.nodes
    )


def counts_entries(frame: ClusterFrame) -> bool:
    """Tell whether any node reports the entries of its log."""
    return any(
        node_frame.reported and node_frame.reported.wal.entries for node_frame in frame.nodes
    )


def _age_style(context: NodeContext) -> str:
    """Return the style of a node's values: dim if its status is old or late."""
    return "text" if context.node_frame.fresh and not context.late_ms else "dim"


def name(context: NodeContext) -> Span:
    """The node's name, such as n1."""
    return context.name, "text"


def part_name(context: NodeContext) -> Span:
    """The name of the system's part to which the node belongs, if the recipe has several parts."""
    return part_of(context.frame, context.node), "text"


def region(context: NodeContext) -> Span:
    """The node's emulated region, shortened."""
    return short_region(context.frame.hardware.region(context.node)), "text"


def short_region(name: str) -> str:
    """Fit a name into 12 cells. The names of a cloud's regions differ at both ends, so the middle is left out."""
    return name if len(name) <= 12 else f"{name[:5]}…{name[-6:]}"


def role(context: NodeContext) -> Span:
    """The role, or what keeps the node from having one."""
    return context.standing.title, context.standing.style


def note(context: NodeContext) -> str:
    """Return the remark beside the role, such as "deposed" or "catching up"; empty if the role says all.

    "catching up" replaces only a remark that says no more than that the follower is behind.
    """
    if context.standing.role != "follower":
        return context.note
    catch_up = context.node_frame.returning
    if catch_up and catch_up.phase != WAITING:
        return "catching up" if context.note in ("", "behind", "snapshot") else context.note
    # Even without a reported catch-up, a follower that lags but writes its log is catching up.
    is_writing = context.rates is not None and context.rates.wal_bytes_per_s > 0
    if context.note in ("", "behind") and context.lags and is_writing and not context.lag_text:
        return "catching up"
    return context.note


def noted_role(context: NodeContext) -> Span:
    """The role and its note. For a follower that needs time to catch up, `lag_text` replaces both."""
    words, style = role(context)
    if context.lag_text and context.standing.role == "follower":
        return context.lag_text, style
    return f"{words} {note(context)}".rstrip(), style


def notes(context: NodeContext) -> Span:
    """The column of notes: the progress of a catch-up, or else the role's note and a candidate's votes."""
    catch_up = context.node_frame.returning
    if catch_up and catch_up.phase != WAITING and note(context) in ("", "catching up"):
        return progress_text(catch_up, RETURN_NOTE_CELLS), "warn"
    both = context.lag_text or note(context), columns.votes_note(context.reading)
    return ", ".join(filter(None, both)), "warn"


def voted_for(context: NodeContext) -> Span:
    """The node that got this node's vote. A dead or frozen node keeps it, because it is on disk (Raft, Figure 2)."""
    if context.state is None:
        return UNKNOWN, "dim"
    return (context.frame.names(context.state.vote) if context.state.vote else UNKNOWN), _age_style(
        context
    )


def term(context: NodeContext) -> Span:
    """The current term."""
    if (number := context.figure("term")) is None:
        return UNKNOWN, "dim"
    return str(number), _age_style(context)


def last(context: NodeContext) -> Span:
    """The index of the last entry."""
    return scaled(columns.LAST.of(context.reading), width=9), _age_style(context)


def commit(context: NodeContext) -> Span:
    """The commit index that the node knows."""
    return scaled(columns.COMMIT.of(context.reading), width=9), _age_style(context)


def behind(context: NodeContext) -> Span:
    """How many entries the node's commit index is behind the group's.

    A late status would show a lag that may not exist. So it gives a number only if the lag is
    certain.
    """
    entries = columns.BEHIND.of(context.reading)
    if entries is None or (context.late_ms and not context.lags):
        return UNKNOWN, "dim"
    return scaled(entries, width=7), "warn" if entries and context.lags else _age_style(context)


def behind_time(context: NodeContext) -> Span:
    """How far the node is behind in time: how long ago the leader committed the first entry that the node lacks.

    The value is an upper bound, or with ">" a lower bound. A node with a `lag_text` shows instead the time that it
    needs to catch up.
    """
    if context.lag_text and (work_lag := context.frame.lag(context.node, context.view.group)):
        # The node may know the commit index, and yet need long to store or apply the entries.
        return f"{work_lag.ms // 1000}s", "warn"
    if (
        context.state is None
        or not context.node_frame.knows("commit")
        or (context.late_ms and not context.lags)
    ):
        return UNKNOWN, "dim"
    if columns.BEHIND.of(context.reading) == 0:
        return "0", _age_style(context)
    lag = context.lag
    if lag is None:
        return UNKNOWN, "dim"
    sign = ">" if lag.at_least else "<"
    if lag.ms < 1000:
        return f"{sign}{max(lag.ms, 1)}ms", _age_style(context)
    seconds = lag.ms / 1000
    if seconds >= 100:
        return f"{sign}{seconds:.0f}s", "warn"
    return f">{seconds:.1f}s" if lag.at_least else f"{seconds:.1f}s", "warn"


def traffic(context: NodeContext) -> Span:
    """Bytes per second as "received/sent", for peers and clients together. Unknown for a real server."""
    rates = context.rates
    if rates is None or context.node_frame.server:
        return UNKNOWN, "dim"
    both = (rates.received_bytes_per_s, rates.sent_bytes_per_s)
    return "/".join(map(short_byte_rate, both)), "text"


def replies(context: NodeContext) -> Span:
    """Replies to clients per second, not counting errors. Unknown for a real server."""
    rate = context.rates.acks_per_s if context.rates and not context.node_frame.server else None
    return scaled(rate, width=9), "text"


def wal_rate(context: NodeContext) -> Span:
    """MB per second written to the logs, or to all files if they are watched."""
    if context.rates is None:
        return UNKNOWN, "dim"
    return columns.WAL_RATE.text(context.reading), "strong"


def fsyncs(context: NodeContext) -> Span:
    """Fsyncs per second."""
    return scaled(columns.FSYNCS.of(context.reading), width=5), "text"


def per_fsync(context: NodeContext) -> Span:
    """Entries per fsync in the last second. Without an fsync in that second, the last known value is shown dim."""
    value = columns.PER_FSYNC.of(context.reading)
    style = "strong"
    if (
        value is None
        and context.rates
        and (last := context.picture.history.at(context.picture.now_ms))
    ):
        value = last.entries_per_fsync(context.node)
        style = "dim"
    # From 100 on, after rounding, the decimal is dropped.
    return (
        decimal(value, digits=1) if value is None or value < 99.95 else scaled(value, width=6)
    ), style


def latencies(context: NodeContext) -> Span:
    """The fsync latency over two seconds, as "median/99th percentile" in ms; dim after a second without an fsync."""
    if not context.node_frame.fresh or (times_ns := context.node_frame.fsync_times_ns) is None:
        return UNKNOWN, "dim"
    p50, p99 = (ns / 1e6 for ns in times_ns)
    # An emulated disk is slow on purpose, so it gets no warning.
    has_emulated_disk = context.frame.emulation and context.frame.hardware.disk(context.node)
    style = "warn" if p99 > P99_WARN_MS and not has_emulated_disk else "text"
    style = style if context.syncs else "dim"
    return f"{short_number(p50)}/{short_number(p99)}", style


def median_sync(context: NodeContext) -> Span:
    """The median latency of an fsync, in ms."""
    text, style = latencies(context)
    return text.partition("/")[0], style


def bytes_per_fsync(context: NodeContext) -> Span:
    """What a watched node wrote in the last second, divided by its syncs."""
    rates = context.rates.disk if context.rates else None
    if rates is None or rates.bytes_per_fsync is None:
        return UNKNOWN, "dim"
    return byte_size(rates.bytes_per_fsync), "strong"


def unsynced(context: NodeContext) -> Span:
    """The bytes that a power cut would take from a watched node now."""
    if context.disk is None:
        return UNKNOWN, "dim"
    # `doubt` is a reason why a power cut, and so this count, cannot be trusted.
    if context.disk.doubt:
        return "unsure", "warn"
    return byte_size(context.disk.unsynced_bytes), "text"


def cpu(context: NodeContext) -> Span:
    """Per cent of one core."""
    return columns.CPU.text(context.reading), "text"


def rss(context: NodeContext) -> Span:
    """Resident memory in MB."""
    return columns.MEMORY.text(context.reading), "text"


def timer(context: NodeContext) -> Span:
    """The time left on the election timer, as a bar, with the seconds if the cluster is slow enough to read them.

    A leader shows "beats", because it sends heartbeats instead, and a quiescent node shows "quiet".
    """
    state = context.state
    share = context.node_frame.timer_share(context.view.group)
    if state is None or not context.node_frame.fresh:
        return UNKNOWN, "dim"
    if state.quiescent:
        return "quiet", "dim"  # "quiescent" does not fit
    if share is None:
        return "beats" if state.role == "leader" else UNKNOWN, "dim"
    filled = round(share * TIMER_CELLS)
    if not is_slow(context.frame):
        return "▓" * filled + "░" * (TIMER_CELLS - filled), "dim"
    seconds = state.timer_ns / 1e9
    left = f"{seconds:.1f}s" if seconds < 9.95 else f"{seconds:3.0f}s"
    cells = TIMER_WIDTH - len(left) - 1
    filled = math.ceil(share * cells)
    return f"{'█' * filled}{'░' * (cells - filled)} {left}", "warn" if seconds < 1 else "text"


def clock(context: NodeContext) -> Span:
    """How far faults have put the node's clock ahead or behind."""
    if context.node_frame.snapshot is None:
        return UNKNOWN, "dim"
    seconds = context.node_frame.snapshot.clock_offset_ns / 1e9
    if not seconds:
        return "0.0s", "dim"
    return f"{seconds:+.1f}s" if abs(seconds) < 99.9 else f"{seconds / 60:+.0f}m", "warn"


def process(context: NodeContext) -> Span:
    """From the kernel: the process id, or what ended the process."""
    node_frame = context.node_frame
    process = context.node_frame.process
    if process.state in PROCESSES:
        return ending(process) or UNKNOWN, process_standing(process).style
    pid = UNKNOWN if process.pid is None else str(process.pid)  # a simulated node has none
    return pid, "dim" if node_frame.fresh else "stale"


def _traffic_cell(column: Column, context: NodeContext) -> Span:
    """The value of a column about clients, packets or devices. Errors and dropped packets get a warning's style."""
    if (value := column.of(context.reading)) is None:
        return UNKNOWN, "dim"
    text = short_number(value) if column is columns.LATENCY else scaled(value, width=6)
    return text, "warn" if value and column in (columns.ERRORS, columns.DROPPED) else "text"


CELLS: Final[Mapping[Column, Callable[[NodeContext], Span]]] = {
    columns.NODE: name, columns.PART: part_name, columns.ROLE: role, columns.PROCESS: process, columns.TERM: term,
    columns.VOTE: voted_for, columns.LAST: last, columns.COMMIT: commit, columns.BEHIND: behind,
    columns.TIME_BEHIND: behind_time, columns.WAL_RATE: wal_rate, columns.PER_FSYNC: per_fsync, columns.FSYNCS: fsyncs,
    columns.FSYNC_TIMES: latencies, columns.TRAFFIC: traffic, columns.REPLIES: replies, columns.CPU: cpu,
    columns.MEMORY: rss, columns.TIMER: timer, columns.CLOCK: clock, columns.DISK_RATE: wal_rate,
    columns.FSYNC_MEDIAN: median_sync, columns.BYTES_PER_FSYNC: bytes_per_fsync, columns.UNSYNCED: unsynced,
    **{column: partial(_traffic_cell, column) for column in (*columns.OF_TRAFFIC, columns.DISK_USE, columns.NIC_USE)},
    columns.REGION: region,
}  # fmt: skip
"""How the screens draw each declared column."""


def amplification(snapshot: MapSnapshot) -> str:
    """Format the write amplification, such as "3.2x": bytes written per byte received. `user_bytes` must not be 0."""
    return (
        f"{decimal(snapshot.written_bytes / snapshot.user_bytes)}x"
        if snapshot.written_bytes
        else UNKNOWN
    )
