"""The metrics of a whole cluster: writes, their latency, and the bytes that they cause.

`status`, the dashboard and the report all take them from here (docs/reference/figures.md).
A node's status is *fresh* if it is recent, and *late* if it is old although the node may still work. The cluster's
*own load* is its built-in load generator, which measures as a client.
"""

import re
from collections.abc import Iterable
from dataclasses import replace
from typing import Final, NamedTuple

from cluster.common.text.plurals import counted
from cluster.emulator.status.catch_up import CatchUp, outcome_text, phases_text
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.node_list import lacks_wal, listed
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.reads import read_lines, reads_of
from cluster.emulator.status.significance import MachineLoad
from cluster.emulator.status.symbols import UNKNOWN
from node.status.catch_up import WAITING

SLOW_RATE: Final = 99_500
"""Bytes per second. A lower rate would keep only one digit in MB/s."""


class Figures(NamedTuple):
    """Rates cover the last second, and latencies the last two. None is unknown."""

    writes_per_s: float | None = None
    """Acknowledged writes of all clients, in all groups and distributed logs."""
    p50_ms: float | None = None
    p99_ms: float | None = None
    at_client: bool = False
    """Whether the cluster's own load measured the latencies. If not, they are those of the slowest leader."""
    user_bytes_per_s: float | None = None
    """Keys, values and records of the acknowledged writes, counted once."""
    wal_bytes_per_s: float | None = None
    """The logs of all nodes."""
    all_bytes_per_s: float | None = None
    """Everything that all nodes write to files: logs and their preallocation, engines and snapshots."""
    machine: MachineLoad | None = None
    of_records: bool = False
    """Whether the cluster's own load writes records, which do not pass through Raft's log."""
    engine_mb: float | None = None
    """The space that the engines of all nodes take on disk."""
    prepared_bytes_per_s: float = 0.0
    """The zeros among `all_bytes_per_s`. They prepare segments for later writes, some MiB at a time."""
    reads_per_s: float | None = None
    """Answered gets and ranges of all clients."""
    read_p50_ms: float | None = None
    read_p99_ms: float | None = None
    stale_per_s: float | None = None
    """Only the cluster's own load can tell that an answer is stale."""

    @property
    def data_bytes_per_s(self) -> float | None:
        """The bytes written to all files, without the zeros that preallocate segments."""
        total = self.all_bytes_per_s
        return None if total is None else max(0, total - self.prepared_bytes_per_s)

    @property
    def measured_at(self) -> str:
        """Where the latencies were measured."""
        return "client" if self.at_client else "leader"


def figures_of(frame: ClusterFrame) -> Figures:
    """Return the cluster's metrics, summed over the nodes that run and answer.

    Writes that a leader acknowledged just before it died count too. A sum is unknown if a node with a late
    status may contribute to it.
    """
    figures = _reported_figures(frame)
    if not (late := frame.late()):
        return figures
    figures = figures._replace(
        wal_bytes_per_s=None, all_bytes_per_s=None, prepared_bytes_per_s=0, engine_mb=None
    )
    # The write rate is unknown too, if a late node may take writes: it did before, or no other node does.
    if not figures.writes_per_s or any(_acknowledges(frame.node(node)) for node in late):
        figures = figures._replace(writes_per_s=None, user_bytes_per_s=None)
        return figures if figures.at_client else figures._replace(p50_ms=None, p99_ms=None)
    return figures


def _acknowledges(node_frame: NodeFrame) -> bool:
    """Tell whether a node took writes, or could take them, when it last reported."""
    leads = node_frame.snapshot and any(
        group.role == "leader" for group in node_frame.snapshot.groups
    )
    return bool(leads or (node_frame.rates and node_frame.rates.writes_per_s))


def _reported_figures(frame: ClusterFrame) -> Figures:
    """Return the cluster's metrics from the nodes with a fresh status, completed by the cluster's own load."""
    figures = _figures_of_nodes(frame)
    load = frame.load
    if load is None or frame.knobs is None or not frame.knobs.load:
        return figures
    if figures.writes_per_s is None:  # a real server does not count them
        figures = figures._replace(
            writes_per_s=load.writes_per_s, user_bytes_per_s=load.bytes_per_s
        )
    # Prefer the client's latencies. They cover a longer time, so ignore them once the writes have stopped,
    # unless late statuses may hide the writes.
    if load.p50_ms is None or not (figures.writes_per_s or frame.late()):
        return figures
    return figures._replace(p50_ms=load.p50_ms, p99_ms=load.p99_ms, at_client=True)


def _figures_of_nodes(frame: ClusterFrame) -> Figures:
    """Add up the rates of the nodes with a fresh status. The latencies are those of the slowest leader."""
    fresh_nodes = [node_frame for node_frame in frame.nodes if node_frame.fresh]
    rates = []
    log_rates = []
    latencies = []
    for node_frame in fresh_nodes:
        if node_frame.rates is None:
            continue
        rates.append(node_frame.rates)
        # Only count the log of a node that has one: a real server may not report it, and a program may not use it.
        if node_frame.knows("wal") and not lacks_wal(node_frame, frame.kind):
            log_rates.append(node_frame.rates)
        writes = node_frame.snapshot.writes if node_frame.snapshot else None
        if node_frame.rates.writes_per_s and writes and writes.p50_ns:
            latencies.append(writes)
    # `parting_rates` has the last writes of a node that has died or frozen within the last second.
    write_rates = rates + [
        node_frame.parting_rates for node_frame in frame.nodes if node_frame.parting_rates
    ]
    if any(node_frame.rates is None and _acknowledges(node_frame) for node_frame in fresh_nodes):
        write_rates = []  # without the leader's rate, the followers' zeros say nothing
    wal_bytes_per_s = _sum(rate.log_bytes_per_s for rate in log_rates)
    all_bytes_per_s = _sum(rate.file_bytes_per_s for rate in rates)
    prepared_bytes_per_s = sum(rate.prepared_bytes_per_s for rate in rates)
    knobs = frame.knobs
    if all_bytes_per_s is not None and (knobs is None or knobs.is_durable):
        # A log counts a batch after its sync, and the kernel before it. The total must not be below its parts.
        all_bytes_per_s = max(all_bytes_per_s, (wal_bytes_per_s or 0) + prepared_bytes_per_s)
    return Figures(
        writes_per_s=_sum(rate.writes_per_s for rate in write_rates),
        p50_ms=max((writes.p50_ns / 1e6 for writes in latencies), default=None),
        p99_ms=max((writes.p99_ns / 1e6 for writes in latencies), default=None),
        user_bytes_per_s=_sum(rate.user_bytes_per_s for rate in write_rates),
        wal_bytes_per_s=wal_bytes_per_s,
        all_bytes_per_s=all_bytes_per_s,
        **reads_of(frame)._asdict(),
        machine=frame.machine,
        prepared_bytes_per_s=prepared_bytes_per_s,
        engine_mb=_engine_mb(frame),
        of_records=knobs is not None and knobs.load and knobs.writes_records,
    )


def _engine_mb(frame: ClusterFrame) -> float | None:
    """Return the disk space of all engines in MB; None if a node does not know its size."""
    sizes = [
        node_frame.snapshot.map.file_bytes
        for node_frame in frame.nodes
        if node_frame.fresh and node_frame.snapshot
    ]
    # A negative size means unknown.
    return sum(sizes) / 1e6 if sizes and min(sizes) >= 0 else None


def entries_per_fsync(frame: ClusterFrame) -> float | None:
    """Return how many entries share an fsync on the leader; None if it does not sync, or the load writes records."""
    leader = frame.leader()
    if not leader:
        return None
    leader_frame = frame.node(leader)
    if not leader_frame.fresh or leader_frame.rates is None or figures_of(frame).of_records:
        return None
    return leader_frame.rates.shown_entries_per_fsync


def log_bytes_per_s(node_frame: NodeFrame) -> float | None:
    """Return what a node writes to Raft's log and to distributed logs; None if it does not report."""
    rates = node_frame.rates if node_frame.fresh else None
    return None if rates is None else rates.log_bytes_per_s


def amplification(moments: Iterable[Figures]) -> float | None:
    """Return the write amplification: the bytes that all nodes wrote for each byte of the user; None without writes.

    Pass the metrics of several seconds, because snapshots and compactions come in bursts. The zeros that preallocate
    segments do not count: at a low rate, one preallocation serves minutes of writes.
    """
    user = written = logged = 0.0
    for figures in moments:
        if figures.user_bytes_per_s is not None and figures.data_bytes_per_s is not None:
            user += figures.user_bytes_per_s
            written += figures.data_bytes_per_s
            logged += figures.wal_bytes_per_s or 0
    # The logs' bytes count even if the kernel has not seen them, as in power-loss mode without syncs.
    return max(written, logged) / user if user else None


def megabytes(bytes_per_s: float | None) -> str:
    """Format a rate as MB/s, without the unit. A tiny rate is "<0.001", so that "0" always means no bytes at all."""
    if bytes_per_s is None:
        return UNKNOWN
    value = bytes_per_s / 1e6
    if value < 0.001:
        return "<0.001" if value else "0"
    if value < 0.01:
        return f"{value:.3f}"
    if value < 1:
        return f"{value:.2f}"
    return f"{value:,.1f}" if value < 1000 else f"{value:,.0f}"


def rate_text(bytes_per_s: float | None) -> str:
    """Format a rate with its unit: MB/s, or kB/s below `SLOW_RATE`."""
    if not bytes_per_s or bytes_per_s >= SLOW_RATE:
        return f"{megabytes(bytes_per_s)} MB/s"
    value = bytes_per_s / 1000
    if value < 0.1:
        return "<0.1 kB/s"
    # From 9.95 on, one decimal would round to "10.0".
    return f"{value:.1f} kB/s" if value < 9.95 else f"{value:.0f} kB/s"


def short_number(value: float | None) -> str:
    """Format a latency or a factor, with one decimal below 100."""
    if value is None:
        return UNKNOWN
    # From 99.95 on, one decimal would round to "100.0".
    return f"{value:.1f}" if value < 99.95 else f"{value:.0f}"


def new_values(change: str) -> str:
    """Shorten the text of a change of settings for a chart: "writers: 64 → 1" becomes "writers 1"."""
    # Remove each ": OLD →". An old value may contain ";", but not "; ", which separates the changes.
    return re.sub(r": (?:[^;]|;(?! ))* →", "", change)


def figure_lines(frame: ClusterFrame, group: int) -> list[str]:
    """Return the lines of `raftdeck status` about writes, reads, watched disks, and what dead nodes have on disk."""
    lines = []
    figures = figures_of(replace(frame, load=None))  # the load has a line of its own
    if figures.writes_per_s:
        lines.append(
            f"all clients: {figures.writes_per_s:,.0f} writes/s; at the leader,"
            f" median {short_number(figures.p50_ms)} ms, p99 {short_number(figures.p99_ms)} ms"
        )
        written = (
            f"written: payload {rate_text(figures.user_bytes_per_s)},"
            f" WALs {rate_text(figures.wal_bytes_per_s)},"
            f" all files {rate_text(figures.all_bytes_per_s)}"
        )
        if figures.prepared_bytes_per_s:
            written += f" ({rate_text(figures.prepared_bytes_per_s)} of it preallocates WAL files)"
        lines.append(written)
        if frame.write_time is not None:
            lines.append(str(frame.write_time))
            if frame.emulation is None:  # otherwise `limit_phrases` gives the one diagnosis
                lines.append(f"bottleneck: {frame.write_time.verdict}")
    lines += read_lines(frame)
    lines += [
        disk_line(frame, node_frame)
        for node_frame in listed(frame)
        if node_frame.fresh and node_frame.disk
    ]
    if frame.kind.reports_log:
        for node_frame in frame.nodes:
            if not node_frame.process.state.alive and (state := node_frame.last_group(group)):
                lines.append(
                    f"{frame.names(node_frame.node)} last reported on disk:"
                    f" term {state.term}, entries up to {state.durable:,}"
                )
    return lines


def with_awaited(frame: ClusterFrame, catch_up: CatchUp) -> CatchUp:
    """Return the catch-up with what it really waits for, if its phase is "waiting for a leader" but all groups have one.

    A node stays in that phase until it has heard the leader ("no contact with n2"), and the leader has committed an
    entry of its own term ("waiting for a commit").
    """
    if catch_up.phase != WAITING:
        return catch_up
    phase = "waiting for a commit"
    for group in range(frame.groups):
        leader = frame.leader(group)
        state = frame.node(catch_up.node).group(group)
        if leader is None or state is None:
            return catch_up
        if state.leader != leader:
            phase = f"no contact with {frame.names(leader)}"
    return replace(catch_up, phase=phase)


def return_lines(frame: ClusterFrame) -> list[str]:
    """Return the lines of `status` about the catch-ups that are under way, or have ended in the last minute."""
    lines = []
    # `way_back` is a node's present or last catch-up.
    for catch_up in filter(None, (node_frame.way_back for node_frame in frame.nodes)):
        age_ms = frame.unix_ms - catch_up.began_unix_ms
        if not catch_up.is_over or age_ms < 1000 * (catch_up.seconds + 60):
            outcome = outcome_text(with_awaited(frame, catch_up))
            lines += [f"{frame.names(catch_up.node)} {outcome}", f"  {phases_text(catch_up)}"]
    return lines


def disk_line(frame: ClusterFrame, node_frame: NodeFrame) -> str:
    """Say what a node whose files are traced does with its disk, and what a power cut would lose now."""
    disk = node_frame.disk
    rates = node_frame.rates.disk if node_frame.rates else None
    assert disk is not None
    work = "no fsync now"
    if rates is not None and rates.bytes_per_fsync is not None:
        work = (
            f"{rates.fsyncs_per_s:,.0f} fsyncs/s, median {short_number(disk.fsync_p50_ns / 1e6)} ms,"
            f" p99 {short_number(disk.fsync_p99_ns / 1e6)} ms, {rates.bytes_per_fsync:,.0f} bytes per fsync"
        )
    # Changes of names are creations, renames and removals of files.
    changes = counted(disk.unsynced_names, "change of a name", "changes of names")
    names = f" and {changes}" if disk.unsynced_names else ""
    risk = f"a power cut would lose {counted(disk.unsynced_bytes, 'byte')}{names}"
    if disk.doubt:  # why an emulated power cut may differ from a real one
        risk = f"a power cut would prove nothing: {disk.doubt}"
    written = rate_text(rates.bytes_per_s if rates else None)
    return f"{frame.names(node_frame.node)} disk: {work}, {written}; {risk}"


def _sum(values: Iterable[float | None]) -> float | None:
    """Add up the known values; None if there is none."""
    known = [value for value in values if value is not None]
    return sum(known) if known else None
