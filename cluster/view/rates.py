"""Rates of a node (entries, syncs and bytes per second), computed from its reports of the last second."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from cluster.view.frames import NodeRates
from node.status.metrics import LaneSnapshot, NodeSnapshot, WritesSnapshot

RATE_WINDOW_S: Final = 1.0
NEW_S: Final = 3.0
"""Up to this uptime, the mean since the start may stand for the last second."""
GAP_S: Final = 0.05
"""If two snapshots are closer than this, only one is kept. An operation polls every 5 ms."""
HISTORY_MAX: Final = 32
"""Snapshots per node for rates: 1 s at 10 Hz, and some additional ones."""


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


def rates_of(history: Sequence[Seen]) -> NodeRates | None:
    """Return the rates between the newest snapshot and one that is older by the window; None if unknown.

    A window shorter than half of the wanted one is not used, because counts over 10 ms vary too much.
    A new process is compared with its start, because it may catch up before its second report.
    """
    first, newest = history[0], history[-1]
    new = newest.snapshot
    if new.server is not None:
        return _of_server([seen.snapshot for seen in history])
    working_s = max(new.uptime_ns / 1e9, newest.at_s - first.at_s)
    older = [seen for seen in history if seen.at_s <= newest.at_s - RATE_WINDOW_S / 2]
    if older and working_s >= RATE_WINDOW_S:
        start = min(older, key=lambda seen: abs(newest.at_s - seen.at_s - RATE_WINDOW_S))
        return _rates(start.snapshot, new, newest.at_s - start.at_s)
    if working_s > NEW_S:
        return None
    # Counters begin at 0. The applied index does not, so it counts from the first report.
    zero = NodeSnapshot(new.node, new.incarnation, new.pid, 0, first.snapshot.groups)
    return _rates(zero, new, max(working_s, RATE_WINDOW_S))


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
    old, new, elapsed = counted[start_s], counted[now_s], now_s - start_s
    fsyncs, entries = new.fsyncs - old.fsyncs, new.entries - old.entries
    return NodeRates(
        fsyncs_per_s=_eighths(fsyncs / elapsed),
        entries_per_fsync=_eighths(entries / fsyncs) if fsyncs else None,
        wal_bytes_per_s=_eighths((new.bytes_written - old.bytes_written) / elapsed),
        applied_per_s=_eighths(entries / elapsed),
        acks_per_s=0,
    )


def _rates(old: NodeSnapshot, new: NodeSnapshot, elapsed: float) -> NodeRates:
    fsyncs = new.wal.fsyncs - old.wal.fsyncs
    entries = new.wal.entries - old.wal.entries
    writes = user_bytes = file_bytes = None
    if (after := new.writes) is not None:
        before = old.writes or WritesSnapshot(file_bytes=0)
        writes = _eighths((after.acked - before.acked) / elapsed)
        user_bytes = _eighths((after.user_bytes - before.user_bytes) / elapsed)
        if min(before.file_bytes, after.file_bytes) >= 0:
            file_bytes = _eighths((after.file_bytes - before.file_bytes) / elapsed)
    return NodeRates(
        fsyncs_per_s=_eighths(fsyncs / elapsed),
        entries_per_fsync=_eighths(entries / fsyncs) if fsyncs else None,
        wal_bytes_per_s=_eighths((new.wal.bytes_written - old.wal.bytes_written) / elapsed),
        applied_per_s=_eighths((_applied(new) - _applied(old)) / elapsed),
        acks_per_s=_eighths((new.traffic.acks - old.traffic.acks) / elapsed),
        received_bytes_per_s=_eighths((_received(new) - _received(old)) / elapsed),
        sent_bytes_per_s=_eighths((_sent(new) - _sent(old)) / elapsed),
        writes_per_s=writes,
        user_bytes_per_s=user_bytes,
        file_bytes_per_s=file_bytes,
        dlog_bytes_per_s=_eighths((_dlog_bytes(new) - _dlog_bytes(old)) / elapsed),
    )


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


def _dlog_bytes(snapshot: NodeSnapshot) -> int:
    return snapshot.dlog.written_bytes if snapshot.dlog else 0


def _applied(snapshot: NodeSnapshot) -> int:
    return sum(group.applied for group in snapshot.groups)
