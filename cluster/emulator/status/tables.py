"""Frames as plain text: the table of `raftdeck status`. Pure; colours nothing.

An *obstacle* is what keeps a running node from voting or storing entries. The *load* is the cluster's built-in load
generator. A *real server* is a third-party system, such as etcd. `declared` has the definitions of the columns.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from cluster.common.text import widths
from cluster.common.text.plurals import counted
from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.status import columns as declared
from cluster.emulator.status.catch_up import size_text
from cluster.emulator.status.columns import Column, Reading, role_notes, votes_note
from cluster.emulator.status.dlog import partitions
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import Knobs, LoadFigures, RegionLoad
from cluster.emulator.status.node_list import listed
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.obstacles import Obstacle
from cluster.emulator.status.parts import has_parts, is_plain, part_of, summary
from cluster.emulator.status.readiness import leaderless_groups, obstacle_text
from cluster.emulator.status.rescue import advice
from cluster.emulator.status.servers import reports_figure, reports_roles, reports_wal
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.symbols import (
    INFERRED,
    NOT_READY,
    PROCESSES,
    ROLES,
    STARTING,
    UNKNOWN,
    are_roles_inferred,
    ending,
    has_roles,
    has_started,
    in_term,
    standings,
    why_no_roles,
)
from node.console import shortened

_NUMBERS: Final = (
    declared.TERM, declared.COMMIT, declared.APPLIED, declared.BEHIND, declared.FSYNCS, declared.PER_FSYNC,
    declared.WAL_RATE, declared.DISK_USE, declared.NIC_USE, declared.CPU, declared.MEMORY, declared.PID,
)  # fmt: skip
_OF_GROUP: Final = _NUMBERS[:4]
_FIRST_TO_GO: Final = (
    declared.APPLIED, declared.MEMORY, declared.PID, declared.CPU, declared.FSYNCS, declared.PER_FSYNC, declared.WAL_RATE,
    declared.DISK_USE, declared.NIC_USE,
)  # fmt: skip
"""A narrow terminal does not show these columns, in this order."""


def aligned(
    columns: Sequence[str], rows: Sequence[Sequence[str]], right: frozenset[str] = frozenset()
) -> str:
    """Return a table with a header; columns named in `right` are aligned to the right."""
    table = [list(columns), *(list(row) for row in rows)]
    sizes = [max(widths.cells(row[i]) for row in table) for i in range(len(columns))]
    lines = []
    for row in table:
        cells = [
            widths.rjust(cell, width) if name in right else widths.ljust(cell, width)
            for name, cell, width in zip(columns, row, sizes, strict=True)
        ]
        lines.append("  ".join(cells).rstrip())
    return "\n".join(lines)


def missing_brokers(frame: ClusterFrame) -> list[str]:
    """Return lines that name the Kafka brokers that do not renew their session (silent) or have none (fenced)."""
    if (sessions := frame.brokers) is None:
        return []
    fenced = tuple(
        node_frame.node for node_frame in frame.nodes if node_frame.node not in sessions.registered
    )
    kinds = {"silent, but not fenced yet": sessions.silent, "fenced": fenced}
    return [f"{kind}: {frame.names.join(nodes, ', ')}" for kind, nodes in kinds.items() if nodes]


def headline(frame: ClusterFrame, group: int = 0) -> str:
    """Return the first line of `raftdeck status`: the cluster's health and leader, followed by any warnings."""
    leader = frame.leader(group)
    nodes = len(frame.nodes)
    state = None if leader is None else frame.node(leader).group(group)
    total = counted(nodes, "node")
    if not is_plain(frame):  # several parts or leaders
        text = summary(frame)
    elif not has_roles(frame):
        text = f"{sum(node_frame.fresh for node_frame in frame.nodes)} of {total} up, {why_no_roles(frame)}"
    elif frame.is_leader_unknown(group):
        text = "the leader is unknown"
    elif leader is None or state is None:
        text = f"{len(frame.reachable(group))} of {total} up, no leader"
    else:
        healthy = len(frame.healthy(group))
        text = f"{healthy} of {total} healthy, {frame.names(leader)} leads{in_term(state.term)}"
        if frame.is_leader_cut_off(group):
            text += " but is cut off from a majority"
        if leaderless := leaderless_groups(frame):
            text += f"; no leader in {len(leaderless)} of {frame.groups} groups"
    if late := frame.late(group):
        text += f"; no recent status from {frame.names.join(late, ' ')}"
    if are_roles_inferred(frame):
        text += f" ({INFERRED} from messages)"
    if is_plain(frame) and has_roles(frame) and frame.lacks_quorum(group):
        deciding = frame.deciding(group)
        needed = frame.quorum(group)
        among = f"{needed} of {frame.names.join(deciding, ' ')}"
        # Name the voters unless all nodes vote.
        which = counted(needed, "node") if len(deciding) == nodes else among
        verb = "is" if needed == 1 else "are"
        text += f"; NO QUORUM: {which} {verb} needed"
    if failing := [
        node_frame.node
        for node_frame in frame.nodes
        if node_frame.fresh and node_frame.server and node_frame.server.is_failing
    ]:
        text += f"; NOT READY: {frame.names.join(failing, ' ')}"
    if learners := frame.learners(group):
        text += f"; learners: {frame.names.join(learners, ' ')}"
    if change := frame.voters_change(group):
        text += f"; voters change: {change}"
    if stopped := stopped_partitions(frame):
        text += f"; STOPPED: {counted(stopped, 'partition')} of distributed logs"
    text += _compression_note(frame)
    if frame.recording is False:
        text += "; NOT RECORDED"
    return f"cluster {frame.name}: {text}"


def stopped_partitions(frame: ClusterFrame) -> int:
    """Count the partitions of distributed logs that report a problem. A usual failover is not a problem."""
    return sum(bool(row.problem) for row in partitions(frame))


def commit_delay_note(frame: ClusterFrame) -> str:
    """Return ", gathers 8 writers" while the leaders delay batches to collect several writers; otherwise "".

    The text follows the name of the sync policy.
    """
    snapshots = [
        node_frame.snapshot
        for node_frame in frame.nodes
        if node_frame.fresh and node_frame.snapshot
    ]
    writers = sum(snapshot.writes.gathered_writers for snapshot in snapshots if snapshot.writes)
    return f", gathers {writers:,} writers" if writers else ""


def knob_lines(
    knobs: Knobs | None, load: LoadFigures | None, kind: NodeKind, policy_note: str = ""
) -> list[str]:
    """Return the status lines about the sync policy, the leader region and the load. `policy_note` follows the policy."""
    if knobs is None:
        return []
    lines = []
    if "sync" in kind.knobs:  # only some kinds of node have a sync policy
        slower = f"; syncs take {knobs.sync_ms:g} ms longer" if knobs.sync_ms else ""
        risk = "" if knobs.is_durable else "; NOT DURABLE: a power cut loses acknowledged writes"
        lines.append(f"sync policy: {knobs.policy}{policy_note}{slower}{risk}")
    elif knobs.sync_ms:
        lines.append(f"syncs take {knobs.sync_ms:g} ms longer")
    if knobs.leader_region:
        lines.append(f"leader region: {knobs.leader_region}")
    if load is not None:
        lines.append(_load_line(knobs, load))
        lines += map(_region_line, load.regions)
    return lines


def _load_line(knobs: Knobs, load: LoadFigures) -> str:
    """Return the line about the cluster's own load: its rate, its latency and its lost writes."""
    state = "off"
    if knobs.load:
        state = f"{load.writes_per_s:,.0f} writes/s"
        if load.p50_ms is not None:
            state += f", median {load.p50_ms:.1f} ms, p99 {load.p99_ms:.1f} ms"
        # With large values, the load runs fewer writers than the knob asks for.
        if 0 < load.writers < knobs.writers and not knobs.is_poisson:
            state += f", only {counted(load.writers, 'writer')} at this value size"
        if load.is_overloaded:
            state += f", {load.overload}"
        elif load.unsent:
            state += f", an earlier overload dropped {counted(load.unsent, 'request')}"
    if load.is_finishing:
        state += ", finishing earlier writes"
    if load.problem:
        state += f" ({load.problem})"
    lost = f"{load.lost:,} of {counted(load.acked, 'acknowledged write')} lost"
    if load.is_auditing:
        lost += " so far, still checking"
    return f"load: {state}; {lost}"


def _region_line(load: RegionLoad) -> str:
    """Return the indented line with the load's rate and latency in one region."""
    line = f"  from {load.region}: {load.writes_per_s:,.0f} writes/s"
    if load.p50_ms is not None:
        line += f", median {load.p50_ms:.1f} ms, p99 {load.p99_ms:.1f} ms"
    return line if load.read_p50_ms is None else f"{line}; reads {load.read_p50_ms:.1f} ms"


def obstacles(frame: ClusterFrame) -> list[str]:
    """Return one line for each node that has an obstacle in group 0, such as "n2 waits for a snapshot"."""
    lines = []
    for node_frame in frame.nodes:
        obstacle = frame.obstacle(node_frame.node)
        if obstacle is None:
            continue
        name = frame.names(node_frame.node)
        if obstacle in (Obstacle.NO_PROGRESS, Obstacle.NO_RECORDS):
            name += ":"  # these two texts do not have the node as their subject
        lines.append(f"{name} {obstacle_text(frame, node_frame.node)}{fetched(node_frame)}")
    return lines


def lost_quorum(frame: ClusterFrame) -> str | None:
    """Say that too few nodes run, which ones are down, and what to do. None while a quorum runs."""
    needed = frame.quorum()
    voters = frame.deciding()
    up = [
        node_frame.node
        for node_frame in frame.nodes
        if node_frame.process.state is ProcessState.RUNNING and node_frame.node in voters
    ]
    if len(up) >= needed:
        return None
    absent_voters = [
        node_frame
        for node_frame in listed(frame)
        if node_frame.node in voters and node_frame.node not in up
    ]
    states = ", ".join(
        f"{frame.names(node_frame.node)} {node_frame.process.state.value}"
        for node_frame in absent_voters
    )
    return (
        f"the quorum is lost: {len(up)} of {counted(len(voters), 'node')} running, {needed} needed"
        f" ({states}); {advice(frame, absent_voters, needed - len(up))}"
    )


def _compression_note(frame: ClusterFrame) -> str:
    """Return the end of the headline that says how well the leaders' batches compress; "" if compression is off."""
    counters = [
        node_frame.snapshot.compression
        for node_frame in frame.nodes
        if node_frame.snapshot is not None
    ]
    codecs = sorted({counter.codec for counter in counters} - {"none"})
    raw_bytes = sum(counter.bytes_in for counter in counters)
    if not codecs:
        return ""
    if not raw_bytes:
        return f"; {codecs[0]}: nothing compressed yet"
    compressed_bytes = sum(counter.bytes_out for counter in counters)
    milliseconds = sum(counter.compress_ns for counter in counters) / 1e6
    return (
        f"; {codecs[0]}: {raw_bytes / 1e6:.1f} MB of batches stored as {compressed_bytes / 1e6:.1f}"
        f" ({compressed_bytes / raw_bytes:.0%}) in {milliseconds:.0f} ms"
    )


def status_table(frame: ClusterFrame, group: int = 0, width: int | None = None) -> str:
    """Return the table of all nodes for one group. Unknown is "–", never 0.

    With a width (characters), less important columns are left out until the table fits.
    """
    notes = role_notes(frame, group, standings(frame, group))
    rows = [
        _row(Reading(frame, node_frame, group), notes[node_frame.node])
        for node_frame in listed(frame)
    ]
    shown = [
        declared.NODE,
        declared.PART,
        declared.REGION,
        declared.ROLE,
        *_NUMBERS,
        declared.PROCESS,
    ]
    absent = _absent_columns(frame)
    shown = [column for column in shown if column not in absent]
    right = frozenset(column.header for column in _NUMBERS)
    optional = [column for column in _FIRST_TO_GO if column in shown]
    while True:
        text = aligned(
            [column.header for column in shown],
            [[row[column] for column in shown] for row in rows],
            right,
        )
        if width is None or not optional or max(map(widths.cells, text.splitlines())) <= width:
            return text
        shown.remove(optional.pop(0))


def _absent_columns(frame: ClusterFrame) -> set[Column]:
    """Return the columns for which no node has a value. Real servers report only some metrics."""
    hardware = frame.hardware
    is_there = {
        declared.PART: has_parts(frame),
        declared.REGION: bool(hardware.regions),
        declared.DISK_USE: any(hardware.disks.values()),
        declared.NIC_USE: any(hardware.cards.values()),
    }
    if frame.kind.is_polled:  # a real server
        has_writes = reports_wal(frame) or frame.has_watched_disks
        is_there |= {
            declared.ROLE: reports_roles(frame),
            declared.TERM: reports_figure(frame, "term"),
            declared.COMMIT: reports_figure(frame, "commit"),
            declared.APPLIED: reports_figure(frame, "applied"),
            declared.BEHIND: reports_figure(frame, "commit"),
            declared.FSYNCS: has_writes,
            declared.PER_FSYNC: reports_wal(frame),
            declared.WAL_RATE: has_writes,
        }
    return {column for column, there in is_there.items() if not there}


def leader_row(frame: ClusterFrame, group: int) -> dict[str, Any]:
    """Return a group's leader with its term, commit index and quiescence, for JSON and tables. None is unknown.

    If the leader's status is late, the commit index comes from the other nodes.
    """
    leader = frame.leader(group)
    term = commit = quiescent = None
    if leader is not None:
        node_frame = frame.node(leader)
        term = node_frame.figure("term", group)
        commit = (
            node_frame.figure("commit", group)
            if node_frame.fresh
            else declared.commit_index(frame, group)
        )
        quiescent = state.quiescent if (state := node_frame.group(group)) else None
    return {
        "group": group,
        "leader": leader,
        "term": term,
        "commit": commit,
        "quiescent": quiescent,
    }


def leaders(frame: ClusterFrame) -> list[dict[str, Any]]:
    """Return the `leader_row` of each group."""
    return [leader_row(frame, group) for group in range(frame.groups)]


def leaders_table(frame: ClusterFrame) -> str:
    """Return the leader, term and commit index of each group as a table."""
    states = {None: UNKNOWN, True: "quiescent", False: "active"}
    rows = [
        [
            str(row["group"]),
            UNKNOWN if row["leader"] is None else frame.names(row["leader"]),
            _integer_text(row["term"]),
            _integer_text(row["commit"]),
            states[row["quiescent"]],
        ]
        for row in leaders(frame)
    ]
    columns = ("GROUP", "LEADER", "TERM", "COMMIT", "STATE")
    return aligned(columns, rows, frozenset({"GROUP", "TERM", "COMMIT"}))


def _row(reading: Reading, note: str) -> dict[Column, str]:
    """Return the text of each column for one node. `note` stands beside its role."""
    frame, node_frame, group = reading
    row = {column: column.text(reading) for column in _NUMBERS}
    # Do not show a dead node's last term and indexes as if they were current.
    if node_frame.group(group) is None:
        row |= dict.fromkeys(_OF_GROUP, UNKNOWN)
    # An older status cannot be compared with the leader's, so how far it is behind is unknown.
    if frame.late_ms(node_frame) or not node_frame.fresh:
        row[declared.BEHIND] = UNKNOWN
    return row | {
        declared.NODE: frame.names(node_frame.node),
        declared.PART: part_of(frame, node_frame.node),
        declared.REGION: frame.hardware.region(node_frame.node),
        declared.ROLE: _role(reading, note),
        declared.PROCESS: ", ".join([_process(reading), *_remarks(reading)]),
    }


def _remarks(reading: Reading) -> Iterator[str]:
    """Yield the remarks that follow the state of a node's process, such as its obstacle or its host."""
    frame, node_frame, group = reading
    # NOT_READY is left out, because `_process` already shows it as the state.
    if (obstacle := frame.obstacle(node_frame.node, group)) and obstacle is not Obstacle.NOT_READY:
        yield f"{obstacle_text(frame, node_frame.node, group)}{fetched(node_frame)}"
    if node_frame.fresh and node_frame.snapshot and node_frame.snapshot.snapshot_problem:
        yield node_frame.snapshot.snapshot_problem
    if node_frame.server and node_frame.server.bypasses:
        # Its connections that go around the fault proxy. The first one serves as an example.
        yield node_frame.server.bypasses[0]
    if late_ms := frame.late_ms(node_frame):
        yield f"reported {late_ms / 1000:.1f} s before the others"
    if node_frame.process.host:
        yield f"on {node_frame.process.host}"


def fetched(node_frame: NodeFrame) -> str:
    """Return a text such as " (40% of 12 MB received)" while a node fetches a Raft snapshot; otherwise ""."""
    snapshot = node_frame.snapshot
    if snapshot is None or not snapshot.fetch_size:
        return ""
    return f" ({snapshot.fetch_bytes / snapshot.fetch_size:.0%} of {size_text(snapshot.fetch_size)} received)"


def _role(reading: Reading, note: str) -> str:
    """Return the ROLE cell: the node's role, with `note` and a candidate's votes in parentheses. "?" marks an old status."""
    frame, node_frame, group = reading
    if (state := node_frame.group(group)) is None:
        return UNKNOWN
    if not node_frame.fresh:
        return f"{ROLES[state.role].title}?"
    # The PROCESS cell explains an obstacle, so the note would repeat it.
    note = "" if frame.obstacle(node_frame.node, group) else note
    notes = ", ".join(filter(None, (note, votes_note(reading))))
    title = ROLES[state.role].title
    return f"{title} ({notes})" if notes else title


def _process(reading: Reading) -> str:
    """Return the start of the PROCESS cell: whether the node runs, with the cause of its end or a server's problem."""
    frame, node_frame, group = reading
    process = node_frame.process
    if process.state in PROCESSES:  # every state but RUNNING
        state = str(PROCESSES[process.state])
        why = ending(process)
        return f"{state} ({why})" if why else state
    if node_frame.snapshot is None:
        return str(STARTING)
    if not node_frame.fresh:
        word = "status late" if node_frame.node in frame.late(group) else "silent"
        return f"running, {word} for {(node_frame.snapshot_age_ms or 0) / 1000:.0f} s"
    server = node_frame.server
    if server is None or (server.ready and not server.problem):
        return "running"
    if server.is_failing:
        state = str(NOT_READY)
    elif has_started(server):
        state = "running"
    else:
        state = str(STARTING)
    return f"{state}, {shortened(server.problem, 120)}".removesuffix(", ")


def _integer_text(value: int | None) -> str:
    return UNKNOWN if value is None else str(value)
