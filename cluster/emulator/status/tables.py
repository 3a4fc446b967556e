"""Frames as plain text: the table of `raftdeck status`. Pure; colours nothing."""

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
    declared.WAL_RATE, declared.DISK_USE, declared.CARD_USE, declared.CPU, declared.MEMORY, declared.PID,
)  # fmt: skip
_OF_GROUP: Final = _NUMBERS[:4]
_FIRST_TO_GO: Final = (
    declared.APPLIED, declared.MEMORY, declared.PID, declared.CPU, declared.FSYNCS, declared.PER_FSYNC, declared.WAL_RATE,
    declared.DISK_USE, declared.CARD_USE,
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
    """Name the silent and the fenced brokers."""
    if (sessions := frame.brokers) is None:
        return []
    fenced = tuple(x.node for x in frame.nodes if x.node not in sessions.registered)
    kinds = {"silent, but not fenced yet": sessions.silent, "fenced": fenced}
    return [f"{kind}: {frame.names.join(nodes, ', ')}" for kind, nodes in kinds.items() if nodes]


def headline(frame: ClusterFrame, group: int = 0) -> str:
    """Return one line about the whole cluster."""
    leader = frame.leader(group)
    nodes = len(frame.nodes)
    state = None if leader is None else frame.node(leader).group(group)
    total = counted(nodes, "node")
    if not is_plain(frame):
        words = summary(frame)
    elif not has_roles(frame):
        words = f"{sum(part.fresh for part in frame.nodes)} of {total} up, {why_no_roles(frame)}"
    elif frame.is_leader_unknown(group):
        words = "the leader is unknown"
    elif leader is None or state is None:
        words = f"{len(frame.reachable(group))} of {total} up, no leader"
    else:
        healthy = len(frame.healthy(group))
        words = f"{healthy} of {total} healthy, {frame.names(leader)} leads{in_term(state.term)}"
        if frame.is_leader_cut_off(group):
            words += " but is cut off from a majority"
        if unled := leaderless_groups(frame):
            words += f"; no leader in {len(unled)} of {frame.groups} groups"
    if late := frame.late(group):
        words += f"; no recent status from {frame.names.join(late, ' ')}"
    if are_roles_inferred(frame):
        words += f" ({INFERRED} from messages)"
    if is_plain(frame) and has_roles(frame) and frame.lacks_quorum(group):
        deciding = frame.deciding(group)
        needed = frame.quorum(group)
        among = f"{needed} of {frame.names.join(deciding, ' ')}"
        which = counted(needed, "node") if len(deciding) == nodes else among
        words += f"; NO QUORUM: {which} {'is' if needed == 1 else 'are'} needed"
    if failing := [x.node for x in frame.nodes if x.fresh and x.server and x.server.is_failing]:
        words += f"; NOT READY: {frame.names.join(failing, ' ')}"
    if learners := frame.learners(group):
        words += f"; learners: {frame.names.join(learners, ' ')}"
    if change := frame.voters_change(group):
        words += f"; voters change: {change}"
    if stopped := stopped_partitions(frame):
        words += f"; STOPPED: {counted(stopped, 'partition')} of distributed logs"
    return (
        f"cluster {frame.name}: {words}{_saved(frame)}"
        f"{'; NOT RECORDED' if frame.recording is False else ''}"
    )


def stopped_partitions(frame: ClusterFrame) -> int:
    """Count the partitions of logs that report a problem. A usual failover is none."""
    return sum(bool(row.problem) for row in partitions(frame))


def commit_delay_note(frame: ClusterFrame) -> str:
    """Return words to put after the sync policy if the commit delay gathers writers now; else nothing."""
    snapshots = [part.snapshot for part in frame.nodes if part.fresh and part.snapshot]
    writers = sum(snapshot.writes.gathered_writers for snapshot in snapshots if snapshot.writes)
    return f", gathers {writers:,} writers" if writers else ""


def knob_lines(
    knobs: Knobs | None, load: LoadFigures | None, kind: NodeKind, policy_note: str = ""
) -> list[str]:
    """Name the sync policy in force, and say what the cluster's own load does."""
    lines = []
    if knobs is not None and "sync" in kind.knobs:
        slower = f"; syncs take {knobs.sync_ms:g} ms longer" if knobs.sync_ms else ""
        risk = "" if knobs.is_durable else "; NOT DURABLE: a power cut loses acknowledged writes"
        lines.append(f"sync policy: {knobs.policy}{policy_note}{slower}{risk}")
    elif knobs is not None and knobs.sync_ms:
        lines.append(f"syncs take {knobs.sync_ms:g} ms longer")
    if knobs is not None and knobs.leader_region:
        lines.append(f"leader region: {knobs.leader_region}")
    if knobs is not None and load is not None:
        state = f"{load.writes_per_s:,.0f} writes/s" if knobs.load else "off"
        if knobs.load and load.p50_ms is not None:
            state += f", median {load.p50_ms:.1f} ms, p99 {load.p99_ms:.1f} ms"
        if knobs.load and 0 < load.writers < knobs.writers and not knobs.is_poisson:
            state += f", only {counted(load.writers, 'writer')} at this value size"
        if knobs.load and (load.is_overloaded or load.unsent):
            earlier = f"an earlier overload dropped {counted(load.unsent, 'request')}"
            state += f", {load.overload or earlier}"
        state += ", finishing earlier writes" if load.is_finishing else ""
        state += f" ({load.problem})" if load.problem else ""
        lost = f"{load.lost:,} of {counted(load.acked, 'acknowledged write')} lost"
        lines.append(
            f"load: {state}; {lost}{(' so far, still checking' if load.is_auditing else '')}"
        )
        lines += map(_region_line, load.regions)
    return lines


def _region_line(load: RegionLoad) -> str:
    line = f"  from {load.region}: {load.writes_per_s:,.0f} writes/s"
    if load.p50_ms is not None:
        line += f", median {load.p50_ms:.1f} ms, p99 {load.p99_ms:.1f} ms"
    return line if load.read_p50_ms is None else f"{line}; reads {load.read_p50_ms:.1f} ms"


def obstacles(frame: ClusterFrame) -> list[str]:
    """Say of each unhealthy node what keeps it from its work."""
    return [
        f"{frame.names(part.node)}{':' if obstacle in (Obstacle.NO_PROGRESS, Obstacle.NO_RECORDS) else ''} {obstacle_text(frame, part.node)}{fetched(part)}"
        for part in frame.nodes
        if (obstacle := frame.obstacle(part.node)) is not None
    ]


def lost_quorum(frame: ClusterFrame) -> str | None:
    """Say that too few nodes run, which ones are down, and what to do. None while a quorum runs."""
    needed = frame.quorum()
    voters = frame.deciding()
    up = [
        part.node
        for part in frame.nodes
        if part.process.state is ProcessState.RUNNING and part.node in voters
    ]
    if len(up) >= needed:
        return None
    away = [part for part in listed(frame) if part.node in voters and part.node not in up]
    states = ", ".join(f"{frame.names(part.node)} {part.process.state.value}" for part in away)
    return (
        f"the quorum is lost: {len(up)} of {counted(len(voters), 'node')} running, {needed} needed"
        f" ({states}); {advice(frame, away, needed - len(up))}"
    )


def _saved(frame: ClusterFrame) -> str:
    """Return the effect of compression on the batches of all leaders; nothing if it is off."""
    parts = [part.snapshot.compression for part in frame.nodes if part.snapshot is not None]
    codecs = sorted({part.codec for part in parts} - {"none"})
    before = sum(part.bytes_in for part in parts)
    if not codecs:
        return ""
    if not before:
        return f"; {codecs[0]}: nothing compressed yet"
    after = sum(part.bytes_out for part in parts)
    milliseconds = sum(part.compress_ns for part in parts) / 1e6
    return (
        f"; {codecs[0]}: {before / 1e6:.1f} MB of batches stored as {after / 1e6:.1f}"
        f" ({after / before:.0%}) in {milliseconds:.0f} ms"
    )


def status_table(frame: ClusterFrame, group: int = 0, width: int | None = None) -> str:
    """Return the table of all nodes for one group. Unknown is "–", never 0.

    With a width (characters), less important columns are left out until the table fits.
    """
    notes = role_notes(frame, group, standings(frame, group))
    rows = [_row(Reading(frame, x, group), notes[x.node]) for x in listed(frame)]
    shown = [
        declared.NODE,
        declared.PART,
        declared.REGION,
        declared.ROLE,
        *_NUMBERS,
        declared.PROCESS,
    ]
    absent = _absent(frame)
    shown = [column for column in shown if column not in absent]
    right = frozenset(x.header for x in _NUMBERS)
    spare = [x for x in _FIRST_TO_GO if x in shown]
    while True:
        text = aligned([x.header for x in shown], [[row[x] for x in shown] for row in rows], right)
        if width is None or not spare or max(map(widths.cells, text.splitlines())) <= width:
            return text
        shown.remove(spare.pop(0))


def _absent(frame: ClusterFrame) -> set[Column]:
    """Return the columns for which no node has a value. Real servers report only some figures."""
    hardware = frame.hardware
    is_there = {
        declared.PART: has_parts(frame),
        declared.REGION: bool(hardware.regions),
        declared.DISK_USE: any(hardware.disks.values()),
        declared.CARD_USE: any(hardware.cards.values()),
    }
    if frame.kind.is_polled:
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
    """Return a group's leader and what it reports. If it is late, the others know the commit index. None is unknown."""
    leader = frame.leader(group)
    term = commit = quiescent = None
    if leader is not None:
        part = frame.node(leader)
        term = part.figure("term", group)
        commit = part.figure("commit", group) if part.fresh else declared.commit_index(frame, group)
        quiescent = state.quiescent if (state := part.group(group)) else None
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
    """Return them as a table."""
    states = {None: UNKNOWN, True: "quiescent", False: "active"}
    rows = [
        [
            str(row["group"]),
            UNKNOWN if row["leader"] is None else frame.names(row["leader"]),
            _whole(row["term"]),
            _whole(row["commit"]),
            states[row["quiescent"]],
        ]
        for row in leaders(frame)
    ]
    columns = ("GROUP", "LEADER", "TERM", "COMMIT", "STATE")
    return aligned(columns, rows, frozenset({"GROUP", "TERM", "COMMIT"}))


def _row(reading: Reading, note: str) -> dict[Column, str]:
    frame, part, group = reading
    row = {column: column.text(reading) for column in _NUMBERS}
    if part.group(group) is None:  # `figure_lines` has the last report of a dead node
        row |= dict.fromkeys(_OF_GROUP, UNKNOWN)
    if frame.late_ms(part) or not part.fresh:  # its index is from another moment
        row[declared.BEHIND] = UNKNOWN
    return row | {
        declared.NODE: frame.names(part.node),
        declared.PART: part_of(frame, part.node),
        declared.REGION: frame.hardware.region(part.node),
        declared.ROLE: _role(reading, note),
        declared.PROCESS: ", ".join([_process(reading), *_remarks(reading)]),
    }


def _remarks(reading: Reading) -> Iterator[str]:
    frame, part, group = reading
    if (obstacle := frame.obstacle(part.node, group)) and obstacle is not Obstacle.NOT_READY:
        yield f"{obstacle_text(frame, part.node, group)}{fetched(part)}"
    if part.fresh and part.snapshot and part.snapshot.snapshot_problem:
        yield part.snapshot.snapshot_problem
    if part.server and part.server.bypasses:
        yield part.server.bypasses[0]
    if late_ms := frame.late_ms(part):
        yield f"reported {late_ms / 1000:.1f} s before the others"
    if part.process.host:
        yield f"on {part.process.host}"


def fetched(part: NodeFrame) -> str:
    """Say how much of a snapshot has arrived, while a node gets one."""
    own = part.snapshot
    if own is None or not own.fetch_size:
        return ""
    return f" ({own.fetch_bytes / own.fetch_size:.0%} of {size_text(own.fetch_size)} received)"


def _role(reading: Reading, note: str) -> str:
    """Return the role with its notes. The column of the process explains an obstacle."""
    frame, part, group = reading
    if (state := part.group(group)) is None:
        return UNKNOWN
    if not part.fresh:
        return f"{ROLES[state.role].title}?"
    note = "" if frame.obstacle(part.node, group) else note
    notes = ", ".join(filter(None, (note, votes_note(reading))))
    return ROLES[state.role].title + (f" ({notes})" if notes else "")


def _process(reading: Reading) -> str:
    frame, part, group = reading
    process = part.process
    if process.state in PROCESSES:
        why = ending(process)
        return f"{PROCESSES[process.state]}{f' ({why})' if why else ''}"
    if part.snapshot is None:
        return str(STARTING)
    if part.fresh and part.server and (part.server.problem or not part.server.ready):
        state = "running" if has_started(part.server) else str(STARTING)
        state = str(NOT_READY) if part.server.is_failing else state
        return f"{state}, {shortened(part.server.problem, 120)}".removesuffix(", ")
    word = "status late" if part.node in frame.late(group) else "silent"
    return (
        "running"
        if part.fresh
        else f"running, {word} for {(part.snapshot_age_ms or 0) / 1000:.0f} s"
    )


def _whole(value: int | None) -> str:
    return UNKNOWN if value is None else str(value)
