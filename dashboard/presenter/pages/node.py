"""The page for one node: its process, groups, log files, threads and last output.

A `NodeContext` is one node at the shown moment. A node's `snapshot` is the newest status of its present process (not
a Raft snapshot), and `reported` falls back to that of an earlier process. `fresh` means that it has answered lately.
A user's program or a real server runs as the `child` of a wrapper process.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import zip_longest
from typing import Final

from cluster.common.names import NodeNames
from cluster.emulator.status.catch_up import outcome_text, phase_text
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.node_list import lacks_wal
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.servers import reports_figure, reports_roles, reports_wal
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.symbols import UNKNOWN, are_roles_inferred, ending, standings
from dashboard.presenter.parts import cells
from dashboard.presenter.parts.panels import Column, byte_size, labelled, table
from dashboard.presenter.text import Row, Span, box, count, decimal, duration, fit, rule, wrapped
from dashboard.presenter.view import Picture, Scrolled, Size, View
from node.dlog.status import DlogSnapshot
from node.status.metrics import GroupSnapshot, NodeSnapshot
from wal.segment import number_of_position, offset_of_position

Values = list[tuple[str, Span | str]]

TWO_COLUMNS: Final = 76
THREE_COLUMNS: Final = 117
RUNS_SHOWN: Final = 8
_TIMER_SLACK: Final = 1.1
"""A timer counts as extended if it exceeds the longest timeout by this factor."""


@dataclass(frozen=True, slots=True)
class ThreadTime:
    """One thread of a process."""

    name: str
    cpu_ms: int


@dataclass(frozen=True, slots=True)
class NodeFiles:
    """What was read about a node in addition to the frames: threads, file names and sizes, its log file."""

    node: int
    threads: tuple[ThreadTime, ...] = ()
    files: tuple[tuple[str, int], ...] = ()
    log: tuple[str, ...] = ()
    directory: str = ""


def position_text(position: int) -> str:
    """Format a position in the WAL as segment file and byte offset: "00000003.wal:4,096"."""
    if position <= 0:
        return UNKNOWN
    return f"{number_of_position(position):08d}.wal:{offset_of_position(position):,}"


def node_page(
    picture: Picture, view: View, size: Size, node_files: NodeFiles | None = None
) -> tuple[Row, ...]:
    """Return the page of the selected node in exactly `size`."""
    frame = picture.frame
    node_frame = (
        next((node_frame for node_frame in frame.nodes if node_frame.node == view.selected), None)
        if frame
        else None
    )
    if frame is None or node_frame is None:
        return box([("Node", "title")], [], *size)
    standing = standings(frame, view.group)[node_frame.node]
    title: list[Span] = [
        (f"Node {frame.names(node_frame.node)} ", "title"),
        (standing.noted, standing.style),
    ]
    if node_files is None or node_files.node != node_frame.node:
        node_files = NodeFiles(node_frame.node)
    if frame.kind.child:
        node_files = replace(node_files, threads=())  # they are the wrapper's threads
    inner_width = size.inner_width
    room = size.inner_height
    crash_log = (
        node_frame.process.last_log[-4:] if node_frame.process.state is ProcessState.CRASHED else ()
    )
    rows = _output("Why it crashed", crash_log, inner_width, "cut")
    rows += _columns(
        cells.node_contexts(picture, frame, view)[node_frame.node], node_files, inner_width
    )
    rows += _output("Last output", node_files.log, inner_width, "text")
    first = max(0, min(view.scroll, len(rows) - room))
    position = (
        f"{first + 1}-{min(len(rows), first + room)} of {len(rows)} · " if len(rows) > room else ""
    )
    return Scrolled(box(title, rows[first:], *size, f"{position}↑↓ node"), len(rows) - room)


def _columns(context: cells.NodeContext, files: NodeFiles, inner: int) -> list[Row]:
    """Arrange the sections of a node's details in one to three columns, within `inner` cells.

    An empty section still takes its turn, so no section changes its column when another appears.
    """
    frame = context.frame
    view = context.view
    node_frame = context.node_frame
    column_count = 1
    if inner >= THREE_COLUMNS:
        column_count = 3
    elif inner >= TWO_COLUMNS:
        column_count = 2
    width = inner // column_count
    if are_roles_inferred(frame):
        raft_title = "Inferred from messages"
    elif frame.server:
        raft_title = f"Status of {frame.server}"
    else:
        raft_title = f"Raft group {view.group}" if frame.kind.runs_raft else "The program's status"
    threads = [(thread.name, f"{thread.cpu_ms / 1000:,.1f} s") for thread in files.threads]
    if frame.has_watched_disks:
        storage_section = "Disk", labelled(_disk_values(context), width - 1)
    else:
        storage_section = "Write-ahead log", labelled(_wal_values(context), width - 1)
    sections = [
        (raft_title, labelled(_raft_values(node_frame, frame, view.group), width - 1)),
        storage_section,
        ("Process", labelled(_process_values(node_frame, frame), width - 1)),
        ("Followers", _followers(node_frame, view, frame.names, width)),
        ("Threads: CPU time", labelled(threads, width - 1)),
        ("Network since the start", _network(node_frame, width)),
        ("Files", _files(files, width)),
    ]
    columns: list[list[Row]] = [[] for _ in range(column_count)]
    for index, (title, rows) in enumerate(sections):
        column = columns[index % column_count]
        column += _section(title, rows, width)
        if title == "Process":
            column += _section("Catch-up", _catch_up_rows(node_frame, width - 1), width)
    return [
        tuple(span for row in line for span in fit(row, width))
        for line in zip_longest(*columns, fillvalue=())
    ]


def _section(title: str, rows: Sequence[Row], width: int) -> list[Row]:
    """Put a title line above rows and a blank row below them. A section without rows is left out."""
    return [((" ", "text"), *rule([(title, "title")], width)[1:]), *rows, ()] if rows else []


def _output(title: str, lines: Sequence[str], width: int, style: str) -> list[Row]:
    """Return lines that a process has printed, wrapped, as a section."""
    rows = [row for line in lines for row in wrapped([(f" {line}", style)], width - 1, indent=3)]
    return _section(title, rows, width)


def _process_values(node_frame: NodeFrame, frame: ClusterFrame) -> Values:
    """Return the labelled values of a node's process: state, pid, and while it lives, CPU and memory."""
    process = node_frame.process
    snapshot = node_frame.snapshot
    state = process.state.value
    if exit_reason := ending(process):
        state += f" ({exit_reason})"
    since = duration(frame.unix_ms - process.since_unix_ms)
    cause = "by a command" if process.cause == "user" else "by itself"
    where = f" on {process.host}" if process.host else ""
    if frame.kind.child and process.pid:
        where += f" (the {frame.kind.child}'s wrapper)"
    values: Values = [
        ("state", f"{state} for {since}"),
        ("changed", cause),
        ("pid", f"{process.pid or UNKNOWN}{where}"),
        ("starts", count(process.starts)),
    ]
    if not process.state.alive:
        return values
    age_ms = node_frame.snapshot_age_ms or 0
    reported = "none yet" if snapshot is None else f"{duration(age_ms)} ago"
    values += [
        ("CPU", f"{decimal(process.cpu_percent, digits=0)} % of a core"),
        ("memory", UNKNOWN if process.rss_bytes is None else byte_size(process.rss_bytes)),
        ("last report", (reported, "text" if node_frame.fresh else "stale")),
    ]
    if snapshot is not None and frame.kind.reports_latency:
        values += [
            ("loop lag p99", f"{snapshot.loop_lag_p99_ns / 1e6:.1f} ms, last 512 iterations"),
            ("stalls", f"{snapshot.stalls:,}, longest {duration(snapshot.stall_longest_ns / 1e6)}"),
        ]
    return values


def _raft_values(node_frame: NodeFrame, frame: ClusterFrame, group: int) -> Values:
    """Return a node's labelled Raft state in one group: role, term, indexes and timers, as far as it reports them."""
    if (
        frame.kind.is_polled
    ):  # a real server; `around` keeps only the servers of this node's part of the system
        return _server_values(node_frame, frame.around(node_frame.node))
    state = node_frame.last_group(group)
    names = frame.names
    if state is None:
        return [("state", f"{UNKNOWN} no {'report' if frame.kind.runs_raft else 'status message'}")]
    role = "candidate (pre-vote)" if state.role == "pre_candidate" else state.role
    if state.quiescent:
        role += " (quiescent)"
    campaigns = count(state.elections)
    # The count includes PreVotes unless the node says that they are off; None is unknown.
    if frame.kind.runs_raft and not (node_frame.reported and node_frame.reported.pre_vote is False):
        campaigns += ", with PreVotes"
    values = [
        ("role", role),
        ("term", str(state.term)),
        ("voted for", names(state.vote) if state.vote else UNKNOWN),
        ("leader", names(state.leader) if state.leader else UNKNOWN),
        ("last index", count(state.last)),
    ]
    if frame.kind.reports_log:
        values.append(("durable index", count(state.durable)))
    values.append(("commit index", count(state.commit)))
    if not are_roles_inferred(frame):
        values.append(("applied index", count(state.applied)))
    values.append(("campaigns", campaigns))
    if frame.kind.reports_log:
        values += _log_extent(state)
    if node_frame.snapshot is None or not node_frame.fresh:
        stale_values = [(label, (text, "stale")) for label, text in values]
        return [("state", ("as last reported", "warn")), *stale_values]
    if frame.kind.exposes_timers:
        due = "heartbeat in" if state.role == "leader" else "election in"
        values += [
            (due, UNKNOWN if state.timer_ns < 0 else duration(state.timer_ns / 1e6)),
            *_timeouts(node_frame.snapshot, state.timer_ns),
            ("shared stalls", count(state.shared_stalls)),
        ]
    if state.votes:
        values.append(("votes from", " ".join(map(names, state.votes))))
    if len(groups := node_frame.snapshot.groups) > 1:
        led_count = sum(group_state.role == "leader" for group_state in groups)
        quiescent = sum(group_state.quiescent for group_state in groups)
        # With many groups, a status has only some of them.
        of_total = f"of {len(groups)} {'groups' if len(groups) >= frame.groups else 'reported'}"
        values += [("leads", f"{led_count} {of_total}"), ("quiescent", f"{quiescent} {of_total}")]
    return [*values]


def _log_extent(state: GroupSnapshot) -> list[tuple[str, str]]:
    """Return the labelled first index of a node's log, and its latest terms, each with the index at which it begins."""
    # `start` is the last index that compaction has replaced with a snapshot; 0 if there is none.
    begins = f"{state.start + 1:,}"
    if state.start:
        begins += " (snapshot)"
    # `state.log` alternates the first index and the term of each run of entries with one term.
    runs = list(zip(state.log[0::2], state.log[1::2], strict=False))[-RUNS_SHOWN:]
    terms = ", ".join(f"{term} from {first_index:,}" for first_index, term in runs)
    return [("log begins at", begins), ("terms in log", terms or UNKNOWN)]


def _timeouts(snapshot: NodeSnapshot, left_ns: int) -> list[tuple[str, str]]:
    """Return the labelled range of the election timeout, and notes if it is longer than configured.

    "stretched": the node has lengthened all its timeouts. "extended": the running timer, with `left_ns` to go,
    exceeds the range. An old recording has only the lower end of the range.
    """
    low, high = snapshot.election_timeout_ns, snapshot.election_timeout_max_ns
    upper = f"to {duration(high / 1e6)}" if high else "or more"
    rows = [("timeout", f"{duration(low / 1e6)} {upper}")]
    if 0 < snapshot.election_timeout_set_ns < low:
        rows.append(
            (
                "stretched",
                f"from {duration(snapshot.election_timeout_set_ns / 1e6)}: the node's loop lags",
            )
        )
    if high and left_ns > high * _TIMER_SLACK:
        rows.append(("extended", "this timer only"))
    return rows


def _catch_up_rows(node_frame: NodeFrame, width: int) -> list[Row]:
    """Describe a node's last catch-up: its outcome, and each of its phases."""
    if (catch_up := node_frame.way_back) is None:
        return []
    # "waiting for a leader" is shortened, because the longest label sets the width of all labels.
    phases = [
        (phase.name.removesuffix(" for a leader"), phase_text(phase)) for phase in catch_up.phases
    ]
    return [
        *wrapped([(f" {outcome_text(catch_up)}", "text")], width, indent=1),
        *labelled(phases, width),
    ]


def _server_values(node_frame: NodeFrame, frame: ClusterFrame) -> Values:
    """Return the labelled status of a real server, such as etcd, without the values that its kind never reports."""
    state = node_frame.last_group()
    server = node_frame.server
    texts = [("ready", UNKNOWN)]
    if server:
        texts = [("ready", "yes" if server.ready else "no")]
        if server.version:
            texts.append(("version", server.version))
    if reports_roles(frame):
        texts.append(("role", state.role if state else UNKNOWN))
    if reports_figure(frame, "term"):
        texts.append(("term", count(node_frame.figure("term"))))
    if reports_figure(frame, "leader"):
        leader = node_frame.figure("leader")
        texts.append(("leader", frame.names(leader) if leader else UNKNOWN))
    for name in ("last", "commit", "applied"):
        if reports_figure(frame, name):
            texts.append((f"{name} index", count(node_frame.figure(name))))
    style = "text" if node_frame.fresh else "stale"
    values: Values = [(label, (text, style)) for label, text in texts]
    if server:
        values += [
            ("problem", (text, "warn")) for text in (server.problem, *server.bypasses) if text
        ]
    return values


def _disk_values(context: cells.NodeContext) -> Values:
    """Return the metrics of all files of a watched server or program."""
    if (disk := context.disk) is None:
        return [("state", "no report")]
    # The latencies are dim, as old values, if no fsync ended in the last second.
    latency_style = "text" if context.syncs else "dim"
    return [
        ("disk MB/s", cells.wal_rate(context)),
        ("fsyncs/s", cells.fsyncs(context)),
        ("bytes/fsync", cells.bytes_per_fsync(context)),
        *(
            [("entries/fsync", cells.per_fsync(context))]
            if cells.counts_entries(context.frame)
            else []
        ),
        (
            "fsync p50",
            (f"{disk.fsync_p50_ns / 1e6:.2f} ms", latency_style) if disk.fsyncs else UNKNOWN,
        ),
        (
            "fsync p99",
            (f"{disk.fsync_p99_ns / 1e6:.2f} ms", latency_style) if disk.fsyncs else UNKNOWN,
        ),
        ("unsynced", byte_size(disk.unsynced_bytes)),
        ("unsynced names", count(disk.unsynced_names)),
        ("total written", byte_size(disk.bytes_written)),
        ("total fsyncs", count(disk.fsyncs)),
        *([("doubt", (disk.doubt, "warn"))] if disk.doubt else []),
    ]


def _wal_values(context: cells.NodeContext) -> Values:
    """Return the labelled metrics of a node's WAL. A real server has only rates, and a dead node has no rates."""
    frame = context.frame
    node_frame = context.node_frame
    if frame.kind.is_polled:
        if not reports_wal(frame.around(node_frame.node)):
            return []
        rates = {
            "WAL MB/s": cells.wal_rate,
            "entries/fsync": cells.per_fsync,
            "fsyncs/s": cells.fsyncs,
        }
        return [(label, cell(context)) for label, cell in rates.items()]
    if lacks_wal(node_frame, frame.kind):
        return [("wal", f"{UNKNOWN} the program has not used this service")]
    if node_frame.reported is None:
        return [("state", "no report; w shows its files")]
    wal = node_frame.reported.wal
    positions = [
        ("written to", position_text(wal.head_position).lstrip("0")),
        ("durable to", position_text(wal.durable_position).lstrip("0")),
        ("segments", f"{wal.segments} in use, {wal.spares} spare"),
    ]
    if node_frame.snapshot is None:
        stale_values = [(label, (text, "stale")) for label, text in positions]
        return [("state", ("as last reported", "warn")), *stale_values, ("files", "w shows them")]
    # The latencies are dim, as old values, if no fsync ended in the last second.
    latency_style = "text" if context.syncs else "dim"
    (p50_ns, p99_ns) = node_frame.fsync_times_ns or (0, 0)
    # The totals include the distributed log, which the node stores apart from the Raft WAL.
    dlog = node_frame.snapshot.dlog or DlogSnapshot()
    return [
        *([("disk", ("FULL", "bad"))] if wal.disk_full else []),
        ("WAL MB/s", cells.wal_rate(context)),
        ("entries/fsync", cells.per_fsync(context)),
        ("fsyncs/s", cells.fsyncs(context)),
        ("fsync p50", (f"{p50_ns / 1e6:.2f} ms", latency_style) if p50_ns else UNKNOWN),
        ("fsync p99", (f"{p99_ns / 1e6:.2f} ms", latency_style) if p99_ns else UNKNOWN),
        ("not durable", byte_size(wal.queued_bytes)),
        *positions,
        ("recycled", count(wal.recycled)),
        ("total written", byte_size(wal.bytes_written + dlog.written_bytes)),
        ("total entries", count(wal.entries + dlog.written_records)),
        ("total fsyncs", count(wal.fsyncs + dlog.fsyncs)),
        (
            "torn tail",
            f"{wal.torn_tail_bytes:,} bytes cut at the start" if wal.torn_tail_bytes else "none",
        ),
    ]


def _followers(node_frame: NodeFrame, view: View, names: NodeNames, width: int) -> list[Row]:
    """Return a leader's table of its followers' match and next indexes; empty for other nodes."""
    state = node_frame.group(view.group)
    if state is None or not state.peers:
        return []
    columns = Column("node", "left"), Column("match"), Column("next", optional=True)
    lines = [
        (names(peer.node), count(peer.match), count(peer.next), peer.state) for peer in state.peers
    ]
    return table((*columns, Column("state", "left")), lines, width)


def _network(node_frame: NodeFrame, width: int) -> list[Row]:
    """Return a node's traffic since its start: a table by socket, and counts of frames and requests.

    Here a frame is a network message. A real server has no rows, because raftdeck does not count its traffic in this
    way.
    """
    if node_frame.snapshot is None or node_frame.server:
        return []
    traffic = node_frame.snapshot.traffic
    columns = [Column("socket", "left"), Column("received"), Column("sent")]
    columns.append(Column("frames in / out", optional=True))
    lines = [
        (
            channel.lane,
            byte_size(channel.bytes_in),
            byte_size(channel.bytes_out),
            f"{channel.frames_in:,} / {channel.frames_out:,}",
        )
        for channel in traffic.lanes
    ]
    counts = {
        "dropped frames": traffic.dropped,
        "malformed frames": traffic.malformed,
        "foreign frames": traffic.foreign,
        "client requests": traffic.client_requests,
        "acks": traffic.acks,
    }
    totals = labelled([(label, count(number)) for label, number in counts.items()], width - 1)
    return [*table(columns, lines, width), *totals]


def _files(files: NodeFiles, width: int) -> list[Row]:
    """Return a node's directory, and the name and size of each file in it."""
    if not files.files:
        return []
    columns = Column("name", "left", width_max=width - 10), Column("size")
    rows = table(columns, [(name, byte_size(size)) for name, size in files.files], width)
    # The directory takes the place of the table's row of titles.
    return [*wrapped([(f" {files.directory}", "dim")], width - 1, indent=1), *rows[1:]]
