"""Rates of a node (entries, syncs and bytes per second), computed from its reports of the last second."""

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


class Seen(NamedTuple):
    """A snapshot and when it arrived (monotonic seconds)."""

    at_s: float
    snapshot: NodeSnapshot


def remember(history: deque[Seen], seen: Seen) -> None:
    """Keep a snapshot. Of additional ones between two instants, keep only the newest.

    An operation polls every few ms. If all were kept, the older ones would be dropped, and no rate would
    be known meanwhile.
    """
    if len(history) > 1 and history[-1].at_s - history[-2].at_s < GAP_S:
        history.pop()
    history.append(seen)


def outdate(history: deque[Seen], oldest_shown_s: float) -> None:
    """Reduce the snapshots that no frame will show to what the rates need: one group, with the sum of all.

    The row of a group grows with its elections, and the history would hold it many times.
    """
    for place, (seen, later) in enumerate(pairwise([*history])):
        if later.at_s <= oldest_shown_s and len(groups := seen.snapshot.groups) > 1:
            total = replace(groups[0], applied=_applied(seen.snapshot))
            history[place] = Seen(seen.at_s, replace(seen.snapshot, groups=(total,)))


def rates_of(history: Sequence[Seen]) -> NodeRates | None:
    """Return the rates in the window that ends with the newest snapshot; None if unknown.

    The counters at its start are interpolated, so that late answers do not change the size of a burst.
    A history shorter than half of the window is not used, because counts over 10 ms vary too much.
    A new process is compared with its start, because it may catch up before its second report.
    """
    if history[-1].snapshot.server is None:
        return _in_window(history)
    reported = _of_server([seen.snapshot for seen in history])
    if history[-1].snapshot.disk is None or (watched := _in_window(history)) is None:
        return reported
    return replace(
        reported or NodeRates(0, None, 0, 0, 0),
        file_bytes_per_s=watched.file_bytes_per_s,
        disk=watched.disk,
    )


def packet_rates(history: Sequence[Seen]) -> PacketRates | None:
    """Return the packets of a node in about the last second; None without a switch, or with too few reports."""
    counts = {x.at_s: own.packets for x in history if (own := x.snapshot.server) and own.packets}
    now_s = history[-1].at_s
    older = [at_s for at_s in counts if at_s <= now_s - RATE_WINDOW_S / 2]
    if now_s not in counts or not older:
        return None
    start_s = min(older, key=lambda at_s: abs(now_s - at_s - RATE_WINDOW_S))
    old = counts[start_s]
    new = counts[now_s]
    grown = new.sent - old.sent, new.received - old.received, new.dropped - old.dropped
    return PacketRates(*(_eighths(one / (now_s - start_s)) for one in grown))


def parting_rates(history: Sequence[Seen], now_s: float) -> NodeRates | None:
    """Return what a node that has died or frozen did in the window that ends now; None if nothing."""
    if not history or history[-1].at_s <= now_s - RATE_WINDOW_S or history[-1].snapshot.server:
        return None
    return _in_window(history, max(now_s, history[-1].at_s))


def _in_window(history: Sequence[Seen], end_s: float | None = None) -> NodeRates | None:
    first = history[0]
    new = history[-1].snapshot
    now_s = history[-1].at_s if end_s is None else end_s
    start_s = now_s - RATE_WINDOW_S
    if first.at_s > start_s:
        uptime_s = first.snapshot.uptime_ns / 1e9
        if uptime_s > NEW_S:
            elapsed = now_s - first.at_s
            is_enough = elapsed >= RATE_WINDOW_S / 2
            return _rates(first.snapshot, first.snapshot, 0, new, elapsed) if is_enough else None
        # Counters begin at 0. The applied index does not, so it counts from the first report.
        zero = NodeSnapshot(new.node, new.incarnation, new.pid, 0, first.snapshot.groups)
        history = Seen(min(first.at_s - uptime_s, start_s), zero), first
    before, after = next(pair for pair in pairwise(history) if pair[1].at_s > start_s)
    share = (start_s - before.at_s) / (after.at_s - before.at_s)
    return _rates(before.snapshot, after.snapshot, share, new, RATE_WINDOW_S)


def _of_server(history: Sequence[NodeSnapshot]) -> NodeRates | None:
    """A real server's counters are read less often than its status is sent, so their own times count."""
    counted = {
        x.server.counted_ns / 1e9: x.wal for x in history if x.server and "wal" in x.server.known
    }
    now_s = history[-1].server.counted_ns / 1e9 if history[-1].server else 0
    older = [at_s for at_s in counted if at_s <= now_s - RATE_WINDOW_S / 4]
    if now_s not in counted or not older:
        return None
    start_s = min(older, key=lambda at_s: abs(now_s - at_s - RATE_WINDOW_S))
    old = counted[start_s]
    new = counted[now_s]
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


def _rates(
    before: NodeSnapshot, after: NodeSnapshot, share: float, new: NodeSnapshot, elapsed: float
) -> NodeRates:
    """The window begins at `share` of the way from `before` to `after`."""

    def growth(count: Callable[[NodeSnapshot], int]) -> float:
        old = count(before)
        return count(new) - old - share * (count(after) - old)

    def rate(count: Callable[[NodeSnapshot], int]) -> float:
        return _eighths(growth(count) / elapsed)

    writes = user_bytes = file_bytes = None
    if new.writes is not None:
        writes = rate(lambda x: _writes(x).acked)
        user_bytes = rate(lambda x: _writes(x).user_bytes)
        if all(_writes(x).file_bytes >= 0 for x in (before, after, new)):
            file_bytes = rate(lambda x: _writes(x).file_bytes)
    disk = None
    if new.disk is not None:
        syncs = rate(lambda x: _disk(x).fsyncs)
        file_bytes = rate(lambda x: _disk(x).bytes_written)
        disk = DiskRates(syncs, file_bytes, round(file_bytes / syncs) if syncs else None)
    fsyncs = growth(lambda x: x.wal.fsyncs)
    entries = growth(lambda x: x.wal.entries)
    fsyncs_per_s = _eighths(fsyncs / elapsed)
    return NodeRates(
        fsyncs_per_s=fsyncs_per_s,
        entries_per_fsync=_eighths(entries / fsyncs) if fsyncs_per_s else None,
        wal_bytes_per_s=rate(lambda x: x.wal.bytes_written),
        applied_per_s=rate(_applied),
        acks_per_s=rate(lambda x: x.traffic.acks),
        received_bytes_per_s=rate(_received),
        sent_bytes_per_s=rate(_sent),
        writes_per_s=writes,
        reads_per_s=None if new.writes is None else rate(lambda x: x.traffic.reads),
        user_bytes_per_s=user_bytes,
        file_bytes_per_s=file_bytes,
        dlog_bytes_per_s=rate(lambda x: _dlog(x).written_bytes),
        dlog_fsyncs_per_s=rate(lambda x: _dlog(x).fsyncs),
        dlog_records_per_s=rate(lambda x: _dlog(x).written_records),
        disk=disk,
        prepared_bytes_per_s=rate(lambda x: _writes(x).prepared_bytes),
        requests_per_s=rate(lambda x: _writes(x).requests),
        batches_per_s=rate(lambda x: _writes(x).batches),
    )


def _disk(snapshot: NodeSnapshot) -> DiskSnapshot:
    return snapshot.disk or DiskSnapshot()


def _writes(snapshot: NodeSnapshot) -> WritesSnapshot:
    return snapshot.writes or WritesSnapshot(file_bytes=0)


def _eighths(value: float) -> float:
    """Round to 1/8. More digits mean nothing, and take 6 of 8 bytes in every recorded frame."""
    return round(value * 8) / 8


def _lanes(snapshot: NodeSnapshot) -> list[LaneSnapshot]:
    """Return the lanes of peers and clients. The polling of an idle node's status is 100 times their traffic."""
    return [lane for lane in snapshot.traffic.lanes if lane.lane != "admin"]


def _received(snapshot: NodeSnapshot) -> int:
    return sum(lane.bytes_in for lane in _lanes(snapshot))


def _sent(snapshot: NodeSnapshot) -> int:
    return sum(lane.bytes_out for lane in _lanes(snapshot))


def _dlog(snapshot: NodeSnapshot) -> DlogSnapshot:
    return snapshot.dlog or _NO_DLOG


def _applied(snapshot: NodeSnapshot) -> int:
    return sum(group.applied for group in snapshot.groups)
