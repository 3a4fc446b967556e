"""Rates of a node (entries, syncs and bytes per second), computed from its reports of the last second.

A *snapshot* is one status report with the node's counters, and a *history* has a node's recent snapshots, oldest first.
A *real server* is a third-party system, such as etcd. The *tracer* measures the writes and syncs of its files.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Final, NamedTuple

from cluster.emulator.status.nodes import DiskRates, NodeRates
from cluster.emulator.status.traffic import PacketRates
from node.dlog.status import DlogSnapshot
from node.status.disk import DiskSnapshot
from node.status.metrics import LaneSnapshot, NodeSnapshot, WritesSnapshot

RATE_WINDOW_S: Final = 1.0
NEW_S: Final = 3.0
"""If a first report has at most this uptime, its counts are spread over the time since the start."""
GAP_S: Final = 0.05
"""If two snapshots are closer than this, only one is kept. An operation polls every 5 ms."""
HISTORY_MAX: Final = 32
"""Snapshots per node for rates: 1 s at 10 Hz, and some additional ones."""
_NO_DLOG: Final = DlogSnapshot()
_NO_RATES: Final = NodeRates(
    fsyncs_per_s=0, entries_per_fsync=None, wal_bytes_per_s=0, applied_per_s=0, acks_per_s=0
)


class Seen(NamedTuple):
    """A snapshot and when it arrived (monotonic seconds)."""

    at_s: float
    snapshot: NodeSnapshot


def remember(history: deque[Seen], seen: Seen) -> None:
    """Append a snapshot to a node's history. If the last two are less than `GAP_S` apart, replace the last one instead.

    A running command polls every few ms. If all its snapshots were kept, they would push the older ones out of the
    bounded history, and no rate would be known meanwhile.
    """
    if len(history) > 1 and history[-1].at_s - history[-2].at_s < GAP_S:
        history.pop()
    history.append(seen)


def outdate(history: deque[Seen], oldest_shown_s: float) -> None:
    """Save memory by shrinking the snapshots that no frame will show again, because a later one precedes `oldest_shown_s`.

    Of the groups, the rates need only the sum of the applied indexes. So one group with that sum replaces them all.
    """
    for index, (seen, later) in enumerate(pairwise([*history])):
        if later.at_s <= oldest_shown_s and len(groups := seen.snapshot.groups) > 1:
            total = replace(groups[0], applied=_applied(seen.snapshot))
            history[index] = Seen(seen.at_s, replace(seen.snapshot, groups=(total,)))


def rates_of(history: Sequence[Seen]) -> NodeRates | None:
    """Return a node's rates in the second before its newest snapshot; None if its history is too short.

    For a real server, the rates of its log come from its own counters, and those of its files from
    the tracer.
    """
    if history[-1].snapshot.server is None:
        return _in_window(history)
    server_rates = _rates_of_server([seen.snapshot for seen in history])
    if history[-1].snapshot.disk is None or (traced_rates := _in_window(history)) is None:
        return server_rates
    return replace(
        server_rates or _NO_RATES,
        file_bytes_per_s=traced_rates.file_bytes_per_s,
        disk=traced_rates.disk,
    )


def packet_rates(history: Sequence[Seen]) -> PacketRates | None:
    """Return a node's packets per second at the packet switch; None without a switch, or with too few reports."""
    counts = {}
    for seen in history:
        server = seen.snapshot.server
        if server and server.packets:
            counts[seen.at_s] = server.packets
    now_s = history[-1].at_s
    # Compare with the report that is closest to one window old. Less than half a window would be too noisy.
    older = [at_s for at_s in counts if at_s <= now_s - RATE_WINDOW_S / 2]
    if now_s not in counts or not older:
        return None
    start_s = min(older, key=lambda at_s: abs(now_s - at_s - RATE_WINDOW_S))
    old = counts[start_s]
    new = counts[now_s]
    elapsed_s = now_s - start_s
    return PacketRates(
        sent_per_s=_eighths((new.sent - old.sent) / elapsed_s),
        received_per_s=_eighths((new.received - old.received) / elapsed_s),
        dropped_per_s=_eighths((new.dropped - old.dropped) / elapsed_s),
    )


def parting_rates(history: Sequence[Seen], now_s: float) -> NodeRates | None:
    """Return the rates of a node that has died or frozen, over the second before `now_s`.

    None if its last report is older than that, or if it is a real server.
    """
    if not history or history[-1].at_s <= now_s - RATE_WINDOW_S or history[-1].snapshot.server:
        return None
    return _in_window(history, max(now_s, history[-1].at_s))


def _in_window(history: Sequence[Seen], end_s: float | None = None) -> NodeRates | None:
    """Return the rates in the window that ends at `end_s`, by default at the newest snapshot.

    The counters at the window's start are interpolated, so that late answers do not change the size
    of a burst.

    If the history is shorter than the window, a new process is compared with its start, because it
    may catch up before its second report. An older process needs half a window of history, because
    counts over 10 ms vary too much.
    """
    first = history[0]
    new = history[-1].snapshot
    now_s = history[-1].at_s if end_s is None else end_s
    start_s = now_s - RATE_WINDOW_S
    if first.at_s > start_s:
        uptime_s = first.snapshot.uptime_ns / 1e9
        if uptime_s > NEW_S:
            elapsed = now_s - first.at_s
            is_enough = elapsed >= RATE_WINDOW_S / 2
            return (
                # The window starts exactly at the first snapshot, so there is nothing to interpolate.
                _rates_between(first.snapshot, first.snapshot, 0, new, elapsed)
                if is_enough
                else None
            )
        # Counters begin at 0. The applied index does not, so it counts from the first report.
        zero = NodeSnapshot(new.node, new.incarnation, new.pid, 0, first.snapshot.groups)
        history = Seen(min(first.at_s - uptime_s, start_s), zero), first
    # The two snapshots around the start of the window.
    before, after = next(
        (older, newer) for older, newer in pairwise(history) if newer.at_s > start_s
    )
    share = (start_s - before.at_s) / (after.at_s - before.at_s)
    return _rates_between(before.snapshot, after.snapshot, share, new, RATE_WINDOW_S)


def _rates_of_server(history: Sequence[NodeSnapshot]) -> NodeRates | None:
    """Return the rates of a real server's log; None with too few readings.

    Several statuses may repeat one reading of the server's counters. So the rates use the time of each reading
    (`counted_ns`), and not that of the status.
    """
    counters_by_time = {
        snapshot.server.counted_ns / 1e9: snapshot.wal
        for snapshot in history
        if snapshot.server and "wal" in snapshot.server.known
    }
    now_s = history[-1].server.counted_ns / 1e9 if history[-1].server else 0
    # Compare with the reading that is closest to one window old, and at least a quarter of a window old.
    older = [at_s for at_s in counters_by_time if at_s <= now_s - RATE_WINDOW_S / 4]
    if now_s not in counters_by_time or not older:
        return None
    start_s = min(older, key=lambda at_s: abs(now_s - at_s - RATE_WINDOW_S))
    old = counters_by_time[start_s]
    new = counters_by_time[now_s]
    elapsed = now_s - start_s
    fsyncs = new.fsyncs - old.fsyncs
    entries = new.entries - old.entries
    return NodeRates(
        fsyncs_per_s=_eighths(fsyncs / elapsed),
        entries_per_fsync=_eighths(entries / fsyncs) if fsyncs else None,
        wal_bytes_per_s=_eighths((new.bytes_written - old.bytes_written) / elapsed),
        applied_per_s=_eighths(entries / elapsed),
        acks_per_s=0,
    )


def _rates_between(
    before: NodeSnapshot, after: NodeSnapshot, share: float, new: NodeSnapshot, elapsed: float
) -> NodeRates:
    """Return the rates from the growth of the counters up to `new`, over `elapsed` seconds.

    The counters at the window's start are interpolated, at `share` of the way from `before` to
    `after`.
    """

    def growth(count: Callable[[NodeSnapshot], int]) -> float:
        """Return how much a counter has grown since the start of the window."""
        old = count(before)
        return count(new) - old - share * (count(after) - old)

    def rate(count: Callable[[NodeSnapshot], int]) -> float:
        return _eighths(growth(count) / elapsed)

    writes = user_bytes = file_bytes = None
    if new.writes is not None:
        writes = rate(lambda snapshot: _writes(snapshot).acked)
        user_bytes = rate(lambda snapshot: _writes(snapshot).user_bytes)
        # -1 means that the node could not measure it.
        if all(_writes(snapshot).file_bytes >= 0 for snapshot in (before, after, new)):
            file_bytes = rate(lambda snapshot: _writes(snapshot).file_bytes)
    disk = None
    if new.disk is not None:  # the tracer's count replaces the node's own
        syncs = rate(lambda snapshot: _disk(snapshot).fsyncs)
        file_bytes = rate(lambda snapshot: _disk(snapshot).bytes_written)
        disk = DiskRates(syncs, file_bytes, round(file_bytes / syncs) if syncs else None)
    fsyncs = growth(lambda snapshot: snapshot.wal.fsyncs)
    entries = growth(lambda snapshot: snapshot.wal.entries)
    fsyncs_per_s = _eighths(fsyncs / elapsed)
    return NodeRates(
        fsyncs_per_s=fsyncs_per_s,
        entries_per_fsync=_eighths(entries / fsyncs) if fsyncs_per_s else None,
        wal_bytes_per_s=rate(lambda snapshot: snapshot.wal.bytes_written),
        applied_per_s=rate(_applied),
        acks_per_s=rate(lambda snapshot: snapshot.traffic.acks),
        received_bytes_per_s=rate(_received),
        sent_bytes_per_s=rate(_sent),
        writes_per_s=writes,
        reads_per_s=None if new.writes is None else rate(lambda snapshot: snapshot.traffic.reads),
        user_bytes_per_s=user_bytes,
        file_bytes_per_s=file_bytes,
        dlog_bytes_per_s=rate(lambda snapshot: _dlog(snapshot).written_bytes),
        dlog_fsyncs_per_s=rate(lambda snapshot: _dlog(snapshot).fsyncs),
        dlog_records_per_s=rate(lambda snapshot: _dlog(snapshot).written_records),
        disk=disk,
        prepared_bytes_per_s=rate(lambda snapshot: _writes(snapshot).prepared_bytes),
        requests_per_s=rate(lambda snapshot: _writes(snapshot).requests),
        batches_per_s=rate(lambda snapshot: _writes(snapshot).batches),
    )


def _disk(snapshot: NodeSnapshot) -> DiskSnapshot:
    return snapshot.disk or DiskSnapshot()


def _writes(snapshot: NodeSnapshot) -> WritesSnapshot:
    return snapshot.writes or WritesSnapshot(file_bytes=0)


def _eighths(value: float) -> float:
    """Round to a multiple of 1/8. More precision means nothing, and would make every recorded frame larger."""
    return round(value * 8) / 8


def _data_channels(snapshot: NodeSnapshot) -> list[LaneSnapshot]:
    """Return the channels to peers and clients, without "admin", whose polls are 100 times an idle node's traffic."""
    return [lane for lane in snapshot.traffic.lanes if lane.lane != "admin"]


def _received(snapshot: NodeSnapshot) -> int:
    return sum(lane.bytes_in for lane in _data_channels(snapshot))


def _sent(snapshot: NodeSnapshot) -> int:
    return sum(lane.bytes_out for lane in _data_channels(snapshot))


def _dlog(snapshot: NodeSnapshot) -> DlogSnapshot:
    return snapshot.dlog or _NO_DLOG


def _applied(snapshot: NodeSnapshot) -> int:
    return sum(group.applied for group in snapshot.groups)
