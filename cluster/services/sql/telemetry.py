"""The cluster observes itself: `up --telemetry` writes what its frames show to the log `telemetry`.

metric   one row for each node, every second
event    what the dashboard lists
span     a part of a trace: the phases of a failover of this log, and the round trips of a probe
"""

import contextlib
import secrets
import time
from collections import deque
from collections.abc import Iterator
from itertools import pairwise
from typing import Any, Final

import msgspec

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.changes import LogExistsError
from cluster.client.dlog.producer import Producer
from cluster.client.types import ClientError
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.services.sql.catalog import Catalog, Columns, Table, id_of
from node.dlog.records import Record
from node.system import cluster_time

LOG: Final = "telemetry"
EVERY_S: Final = 1.0
COLUMNS: Final[Columns] = {
    "kind": "text", "node": "int", "name": "text", "state": "text", "role": "text", "term": "int",
    "commit": "int", "fsync_ms": "float", "fsyncs_per_s": "float", "wal_mb_per_s": "float",
    "acks_per_s": "float", "cpu_percent": "float", "rss_mb": "float", "text": "text", "trace": "text",
    "duration_ms": "float",
}  # fmt: skip
WAITING_MAX: Final = 10_000
"""Rows that wait for a quorum: a quarter of an hour of eleven nodes."""
_PROBE_S: Final = 0.5
_PATIENCE_S: Final = 3_600.0


def observe(cluster: LocalCluster) -> None:
    """Write telemetry for ever. Rows wait while the cluster has no quorum, so they tell of the outage too."""
    waiting: deque[Record] = deque(maxlen=WAITING_MAX)
    told, term, producer = 0, 0, None
    frames, since_ms = cluster.stream(), cluster_time.unix_ms()
    with Admin(cluster.endpoints(), _PROBE_S) as admin:
        while True:
            due = time.monotonic() + EVERY_S
            frame = frames.newest(EVERY_S)
            if frame is not None:
                waiting += _rows_of(frame, told, since_ms, _step_ms())
                told = max([told, *(event.sequence for event in frame.events)])
            with contextlib.suppress(ClientError):  # the next second tries again
                producer = producer or _producer(admin)
                if producer.has_room:
                    producer.send_many(waiting)
                    waiting.clear()
            with contextlib.suppress(ClientError):
                term = _trace(admin, term, waiting)
            time.sleep(max(0, due - time.monotonic()))


def _producer(admin: Admin) -> Producer:
    with contextlib.suppress(LogExistsError):
        admin.create(LOG)
    table = Table(
        LOG,
        COLUMNS,
        bloom=("trace",),
        trim=True,
        segment_s=60.0,
        declared=tuple(COLUMNS),
        keeps_integers=True,
    )
    Catalog(admin).put_table(id_of(admin.log(LOG)), None, table)
    return Producer(admin.endpoints, LOG, timeout=_PATIENCE_S)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _step_ms() -> int:
    """Return how far the wall clock was set since the cluster's start. Records have its time."""
    step_ms = _now_ms() - cluster_time.unix_ms()
    return step_ms if abs(step_ms) > 1000 else 0


def _row(time_ms: int, kind: str, **fields: Any) -> Record:
    known = {name: value for name, value in fields.items() if value is not None}
    return Record(msgspec.json.encode({"kind": kind, **known}), time_ms=time_ms)


def _rows_of(frame: ClusterFrame, told: int, since_ms: int, step_ms: int = 0) -> Iterator[Record]:
    for part in frame.nodes:
        yield _row(
            frame.unix_ms + step_ms,
            "metric",
            node=part.node,
            state=part.process.state.value,
            **_metrics(part),
        )
    for event in frame.events:
        if event.sequence > told and event.unix_ms >= since_ms:
            yield _row(
                event.unix_ms + step_ms, "event", node=event.node, name=event.kind, text=event.text
            )


def _metrics(part: NodeFrame) -> dict[str, Any]:
    """What a silent node has said earlier is left out."""
    group, rates, process = part.group(), part.rates, part.process
    if not part.fresh or part.snapshot is None or group is None or rates is None:
        return {}
    return {
        "role": group.role,
        "term": group.term,
        "commit": group.commit,
        "fsync_ms": round((part.fsync_times_ns or (0, 0))[1] / 1e6, 3),
        "fsyncs_per_s": round(rates.shown_fsyncs_per_s, 1),
        "wal_mb_per_s": round(rates.log_bytes_per_s / 1e6, 3),
        "acks_per_s": round(rates.acks_per_s, 1),
        "cpu_percent": process.cpu_percent,
        "rss_mb": process.rss_bytes and round(process.rss_bytes / 1e6, 1),
    }


def _trace(admin: Admin, term: int, waiting: deque[Record]) -> int:
    """Time a probe. If the log has a new sequencer, add the phases of its start. Return its term."""

    @contextlib.contextmanager
    def span(name: str) -> Iterator[None]:
        began_ms, began, state = _now_ms(), time.monotonic(), "failed"
        try:
            yield
            state = "ok"
        finally:
            duration_ms = round(1e3 * (time.monotonic() - began), 3)
            waiting.append(
                _row(began_ms, "span", trace=trace, name=name, state=state, duration_ms=duration_ms)
            )

    trace = secrets.token_hex(8)
    with span("probe"):
        with span("read a key"):
            admin.map.get(b"/telemetry")
        with span("ask the sequencer"):
            report = admin.describe(LOG)[0]
    if report.now.phase != "active" or report.now.term == term:
        return term
    trace, to_unix_ns = secrets.token_hex(8), time.time_ns() - time.monotonic_ns()
    if term:
        for (name, began), (_, ended) in pairwise(report.began_ns.items()):
            fields = {
                "node": report.now.sequencer,
                "term": report.now.term,
                "duration_ms": (ended - began) / 1e6,
            }
            waiting.append(
                _row(
                    max(1, (began + to_unix_ns) // 1_000_000),
                    "span",
                    trace=trace,
                    name=name,
                    **fields,
                )
            )
    return report.now.term
