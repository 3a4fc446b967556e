"""Each quantity of a node as text. Tables and tiles take theirs from here, so they always agree.

Numbers are shortened to k and M, never cut. "–" means that the node has not reported a value, or too long ago
for a rate. Old values, such as the last ones of a dead node, are dim.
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


class Seen(NamedTuple):
    """One node at the shown moment, with everything that its cells need.

    `state` is its last known state in the shown group, `committed` the group's commit index, and `late_ms`
    how late its status is.
    """

    picture: Picture
    frame: ClusterFrame
    view: View
    part: NodeFrame
    standing: Standing
    state: GroupSnapshot | None
    committed: int
    late_ms: int
    lag: Lag | None
    note: str = ""

    @property
    def reading(self) -> Reading:
        """The input from which a `Column` computes this node's value."""
        return Reading(self.frame, self.part, self.view.group)

    @property
    def rates(self) -> NodeRates | None:
        """The rates, if they are current."""
        return self.part.rates if self.part.fresh else None

    @property
    def wal(self) -> WalSnapshot | None:
        """The state of the log, if it is current."""
        return self.part.snapshot.wal if self.part.fresh and self.part.snapshot else None

    @property
    def disk(self) -> DiskSnapshot | None:
        """The state of its watched files, if it is current."""
        return self.part.disk if self.part.fresh else None

    def figure(self, name: str) -> int | None:
        """Return a number of `state`, if the node has reported it."""
        return self.part.figure(name, self.view.group)

    @property
    def syncs(self) -> bool:
        """Whether an fsync ended in the last second."""
        return bool(self.rates and self.rates.shown_fsyncs_per_s)

    @property
    def lag_text(self) -> str:
        """Such as "needs 40 s to store"; empty for a node that is ready."""
        return lag_text(self.frame, self.part.node, self.view.group)

    @property
    def lags(self) -> bool:
        """Whether the node has lacked committed entries for longer than replication takes."""
        if self.lag_text:
            return True
        if self.state is None or self.lag is None or self.state.last >= self.committed:
            return False
        limit_ms = LAGGING_MS + self.late_ms
        if self.frame.emulation and (leader := self.frame.leader(self.view.group)):
            limit_ms += answer_ms(self.frame, leader, self.part.node)
        return self.lag.surely_ms > limit_ms


def seen_by_node(picture: Picture, frame: ClusterFrame, view: View) -> dict[int, Seen]:
    """Gather what the cells of each node need."""
    standing = standings(frame, view.group)
    found = {}
    noted = columns.role_notes(frame, view.group, standing)
    commits: dict[int, int] = {}
    for part_frame in frame.by_part():
        part_commit = commit_index(part_frame, view.group) or 0
        commits |= {part.node: part_commit for part in part_frame.nodes}
    late = frame.late(view.group)
    charted = {part.node for part in frame.serving().nodes}  # the history has only their commits
    for part in frame.nodes:
        state = columns.proven_state(frame, part, view.group)
        lag = None
        if part.node in charted and part.node not in late:
            index = part.figure("commit", view.group)
            if index is not None:
                lag = picture.history.lag(index, view.group, picture.now_ms)
        found[part.node] = Seen(
            picture=picture,
            frame=frame,
            view=view,
            part=part,
            standing=standing[part.node],
            state=state,
            committed=commits[part.node],
            late_ms=frame.late_ms(part),
            lag=lag,
            note=noted[part.node],
        )
    return found


def is_slow(frame: ClusterFrame) -> bool:
    """Tell whether election timers run slowly enough to watch, as with `up --slow`."""
    return any(
        part.snapshot is not None and part.snapshot.election_timeout_ns >= SLOW_TIMEOUT_NS
        for part in frame.nodes
    )


def counts_entries(frame: ClusterFrame) -> bool:
    """Tell whether any node reports the entries of its log."""
    return any(part.reported and part.reported.wal.entries for part in frame.nodes)


def _age_style(seen: Seen) -> str:
    """Return the style of a node's values: dim if its status is old or late."""
    return "text" if seen.part.fresh and not seen.late_ms else "dim"


def name(seen: Seen) -> Span:
    """The node's name, such as n1."""
    return seen.frame.names(seen.part.node), "text"


def part_name(seen: Seen) -> Span:
    """The name of the system's part to which the node belongs, if the recipe has several parts."""
    return part_of(seen.frame, seen.part.node), "text"


def region(seen: Seen) -> Span:
    """The node's emulated region, shortened."""
    return short_region(seen.frame.hardware.region(seen.part.node)), "text"


def short_region(name: str) -> str:
    """Fit a name into 12 cells. The names of a cloud's regions differ at both ends, so the middle is left out."""
    return name if len(name) <= 12 else f"{name[:5]}…{name[-6:]}"


def role(seen: Seen) -> Span:
    """The role, or what keeps the node from having one."""
    return seen.standing.title, seen.standing.style


def note(seen: Seen) -> str:
    """What stands beside the role, such as "deposed"; empty if the role says all."""
    if seen.standing.role != "follower":
        return seen.note
    catch_up = seen.part.returning
    if catch_up and catch_up.phase != WAITING:
        return "catching up" if seen.note in ("", "behind", "snapshot") else seen.note
    is_writing = seen.rates is not None and seen.rates.wal_bytes_per_s > 0
    if seen.note in ("", "behind") and seen.lags and is_writing and not seen.lag_text:
        return "catching up"
    return seen.note


def noted_role(seen: Seen) -> Span:
    """The role and its note."""
    words, style = role(seen)
    if seen.lag_text and seen.standing.role == "follower":
        return seen.lag_text, style
    return f"{words} {note(seen)}".rstrip(), style


def notes(seen: Seen) -> Span:
    """The column of notes: the progress of a catch-up, or else the role's note and a candidate's votes."""
    catch_up = seen.part.returning
    if catch_up and catch_up.phase != WAITING and note(seen) in ("", "catching up"):
        return progress_text(catch_up, RETURN_NOTE_CELLS), "warn"
    both = seen.lag_text or note(seen), columns.votes_note(seen.reading)
    return ", ".join(filter(None, both)), "warn"


def voted_for(seen: Seen) -> Span:
    """The node that got this node's vote. A dead or frozen node keeps it, because it is on disk (Raft, Figure 2)."""
    if seen.state is None:
        return UNKNOWN, "dim"
    return (seen.frame.names(seen.state.vote) if seen.state.vote else UNKNOWN), _age_style(seen)


def term(seen: Seen) -> Span:
    """The current term."""
    if (number := seen.figure("term")) is None:
        return UNKNOWN, "dim"
    return str(number), _age_style(seen)


def last(seen: Seen) -> Span:
    """The index of the last entry."""
    return scaled(columns.LAST.of(seen.reading), 9), _age_style(seen)


def commit(seen: Seen) -> Span:
    """The commit index that the node knows."""
    return scaled(columns.COMMIT.of(seen.reading), 9), _age_style(seen)


def behind(seen: Seen) -> Span:
    """How many entries the node's commit index is behind the group's.

    A late status would show a lag that may not exist. So it gives a number only if the lag is
    certain.
    """
    entries = columns.BEHIND.of(seen.reading)
    if entries is None or (seen.late_ms and not seen.lags):
        return UNKNOWN, "dim"
    return scaled(entries, 7), "warn" if entries and seen.lags else _age_style(seen)


def behind_time(seen: Seen) -> Span:
    """How long ago the leader committed this node's next entry: at most, or with > at least."""
    if seen.lag_text and (work_lag := seen.frame.lag(seen.part.node, seen.view.group)):
        # It may know the commit index, and yet need long to store or apply it.
        return f"{work_lag.ms // 1000}s", "warn"
    if seen.state is None or not seen.part.knows("commit") or (seen.late_ms and not seen.lags):
        return UNKNOWN, "dim"
    if columns.BEHIND.of(seen.reading) == 0:
        return "0", _age_style(seen)
    lag = seen.lag
    if lag is None:
        return UNKNOWN, "dim"
    sign = ">" if lag.at_least else "<"
    if lag.ms < 1000:
        return f"{sign}{max(lag.ms, 1)}ms", _age_style(seen)
    seconds = lag.ms / 1000
    if seconds >= 100:
        return f"{sign}{seconds:.0f}s", "warn"
    return f">{seconds:.1f}s" if lag.at_least else f"{seconds:.1f}s", "warn"


def traffic(seen: Seen) -> Span:
    """Bytes per second from and to peers and clients."""
    rates = seen.rates
    if rates is None or seen.part.server:
        return UNKNOWN, "dim"
    both = (rates.received_bytes_per_s, rates.sent_bytes_per_s)
    return "/".join(map(short_byte_rate, both)), "text"


def replies(seen: Seen) -> Span:
    """Replies to clients per second, without errors."""
    rate = seen.rates.acks_per_s if seen.rates and not seen.part.server else None
    return scaled(rate, 9), "text"


def wal_rate(seen: Seen) -> Span:
    """MB per second written to the logs, or to all files if they are watched."""
    if seen.rates is None:
        return UNKNOWN, "dim"
    return columns.WAL_RATE.text(seen.reading), "strong"


def fsyncs(seen: Seen) -> Span:
    """Fsyncs per second."""
    return scaled(columns.FSYNCS.of(seen.reading), 5), "text"


def per_fsync(seen: Seen) -> Span:
    """Entries per fsync in the last second. Without an fsync in that second, the last known value is shown dim."""
    value = columns.PER_FSYNC.of(seen.reading)
    style = "strong"
    if value is None and seen.rates and (last := seen.picture.history.at(seen.picture.now_ms)):
        value = last.entries_per_fsync(seen.part.node)
        style = "dim"
    return (decimal(value, 1) if value is None or value < 99.95 else scaled(value, 6)), style


def latencies(seen: Seen) -> Span:
    """The median and the 99th percentile of an fsync over two seconds, in ms; dim if those are past."""
    if not seen.part.fresh or (times_ns := seen.part.fsync_times_ns) is None:
        return UNKNOWN, "dim"
    p50, p99 = (ns / 1e6 for ns in times_ns)
    is_slow_by_design = seen.frame.emulation and seen.frame.hardware.disk(seen.part.node)
    style = "warn" if p99 > P99_WARN_MS and not is_slow_by_design else "text"
    style = style if seen.syncs else "dim"
    return f"{short_number(p50)}/{short_number(p99)}", style


def median_sync(seen: Seen) -> Span:
    """The median latency of an fsync, in ms."""
    text, style = latencies(seen)
    return text.partition("/")[0], style


def bytes_per_fsync(seen: Seen) -> Span:
    """What a watched node wrote in the last second, divided by its syncs."""
    rates = seen.rates.disk if seen.rates else None
    if rates is None or rates.bytes_per_fsync is None:
        return UNKNOWN, "dim"
    return byte_size(rates.bytes_per_fsync), "strong"


def unsynced(seen: Seen) -> Span:
    """The bytes that a power cut would take from a watched node now."""
    if seen.disk is None:
        return UNKNOWN, "dim"
    if seen.disk.doubt:
        return "unsure", "warn"
    return byte_size(seen.disk.unsynced_bytes), "text"


def cpu(seen: Seen) -> Span:
    """Per cent of one core."""
    return columns.CPU.text(seen.reading), "text"


def rss(seen: Seen) -> Span:
    """Resident memory in MB."""
    return columns.MEMORY.text(seen.reading), "text"


def timer(seen: Seen) -> Span:
    """The time left on the election timer, as a bar. A leader shows "beats", and a quiescent node "quiet"."""
    state = seen.state
    share = seen.part.timer_share(seen.view.group)
    if state is None or not seen.part.fresh:
        return UNKNOWN, "dim"
    if state.quiescent:
        return "quiet", "dim"  # "quiescent" does not fit
    if share is None:
        return "beats" if state.role == "leader" else UNKNOWN, "dim"
    filled = round(share * TIMER_CELLS)
    if not is_slow(seen.frame):
        return "▓" * filled + "░" * (TIMER_CELLS - filled), "dim"
    seconds = state.timer_ns / 1e9
    left = f"{seconds:.1f}s" if seconds < 9.95 else f"{seconds:3.0f}s"
    cells = TIMER_WIDTH - len(left) - 1
    filled = math.ceil(share * cells)
    return f"{'█' * filled}{'░' * (cells - filled)} {left}", "warn" if seconds < 1 else "text"


def clock(seen: Seen) -> Span:
    """How far faults have put the node's clock ahead or behind."""
    if seen.part.snapshot is None:
        return UNKNOWN, "dim"
    seconds = seen.part.snapshot.clock_offset_ns / 1e9
    if not seconds:
        return "0.0s", "dim"
    return f"{seconds:+.1f}s" if abs(seconds) < 99.9 else f"{seconds / 60:+.0f}m", "warn"


def process(seen: Seen) -> Span:
    """From the kernel: the process id, or what ended the process."""
    part = seen.part
    process = seen.part.process
    if process.state in PROCESSES:
        return ending(process) or UNKNOWN, process_standing(process).style
    pid = UNKNOWN if process.pid is None else str(process.pid)  # a simulated node has none
    return pid, "dim" if part.fresh else "stale"


def _traffic_cell(column: Column, seen: Seen) -> Span:
    """The value of a column about clients, packets or devices. Errors and dropped packets get a warning's style."""
    if (value := column.of(seen.reading)) is None:
        return UNKNOWN, "dim"
    text = short_number(value) if column is columns.LATENCY else scaled(value, 6)
    return text, "warn" if value and column in (columns.ERRORS, columns.DROPPED) else "text"


CELLS: Final[Mapping[Column, Callable[[Seen], Span]]] = {
    columns.NODE: name, columns.PART: part_name, columns.ROLE: role, columns.PROCESS: process, columns.TERM: term,
    columns.VOTE: voted_for, columns.LAST: last, columns.COMMIT: commit, columns.BEHIND: behind,
    columns.TIME_BEHIND: behind_time, columns.WAL_RATE: wal_rate, columns.PER_FSYNC: per_fsync, columns.FSYNCS: fsyncs,
    columns.FSYNC_TIMES: latencies, columns.TRAFFIC: traffic, columns.REPLIES: replies, columns.CPU: cpu,
    columns.MEMORY: rss, columns.TIMER: timer, columns.CLOCK: clock, columns.DISK_RATE: wal_rate,
    columns.FSYNC_MEDIAN: median_sync, columns.BYTES_PER_FSYNC: bytes_per_fsync, columns.UNSYNCED: unsynced,
    **{column: partial(_traffic_cell, column) for column in (*columns.OF_TRAFFIC, columns.DISK_USE, columns.CARD_USE)},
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
