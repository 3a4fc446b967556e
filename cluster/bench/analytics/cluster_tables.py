"""The set-ups of tables 8.2 to 8.4, 8.6 and 8.8 of the DLog document, on this machine."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import psutil

from cluster.bench.dlog.stage import TIMEOUT_S, VALUE, staged
from cluster.bench.harness import Row, Say
from cluster.dlog.admin import Admin
from cluster.dlog.consumer import Consumer
from cluster.dlog.producer import Producer, Receipt
from cluster.dlog.transactional import TransactionalProducer
from cluster.local import LocalCluster
from cluster.view import dlog
from node.dlog.copysets import Rule
from node.dlog.quorums import Replication
from node.dlog.records import Record
from wal.common.quantiles import quantile

PARTITIONS_PER_NODE: Final = 10
PRODUCERS: Final = 10
_BATCH: Final = 250


def tables(directory: Path, seconds: float, say: Say) -> Iterator[Row]:
    """Yield one row for each measurement. `per_s` counts records of 1 KiB, or transactions."""
    for nodes in (5, 10):
        say(f"{nodes} nodes, {nodes * PARTITIONS_PER_NODE} partitions")
        with staged(directory, nodes) as (cluster, admin):
            rules: tuple[Rule, ...] = ("record", "partition") if nodes == 10 else ("record",)
            for rule in rules:
                admin.create(
                    rule, nodes * PARTITIONS_PER_NODE, replication=Replication(3, 2, 1, rule)
                )
                before = _used(cluster)
                row = _write(admin, rule, seconds)
                cpu_s, fsyncs, sent, rss = (
                    b - a for a, b in zip((*before[:3], 0), _used(cluster), strict=True)
                )
                scale = nodes * row.pop("seconds")
                used = {
                    "cpu_percent": 100 * cpu_s / scale,
                    "fsyncs_per_s": fsyncs / scale,
                    "gbit_per_s": 8e-9 * sent / scale,
                    "rss_mb": rss / nodes / 1e6,
                }
                yield {"who": f"write, {nodes} nodes, copyset per {rule}", **row, **used}
            if nodes == 10:
                yield {"who": "read", **_read(admin, "partition")}
                yield {"who": "transactions", **_transact(admin, "partition", seconds)}


def _used(cluster: LocalCluster) -> tuple[float, ...]:
    """Return the sums over all nodes: CPU seconds, fsyncs of the logs, bytes sent, and memory."""
    frame = cluster.wait_for(lambda x: len(dlog.reports(x)) == len(x.nodes), TIMEOUT_S)
    processes = [psutil.Process(part.process.pid) for part in frame.nodes]
    lanes = [x for part in frame.nodes if part.snapshot for x in part.snapshot.traffic.lanes]
    return (
        sum(sum(each.cpu_times()[:2]) for each in processes),
        sum(report.fsyncs for report in dlog.reports(frame).values()),
        sum(lane.bytes_out for lane in lanes if lane.lane != "admin"),
        sum(each.memory_info().rss for each in processes),
    )


def _row(count: int, began: float, times: list[float]) -> Row:
    return {
        "per_s": count / (time.monotonic() - began),
        "p99_ms": quantile((1e3 * seconds for seconds in times), 0.99),
    }


def _write(admin: Admin, log: str, seconds: float) -> Row:
    """Keep eight batches in flight. They go to the partitions in turn."""
    flying, times = deque[tuple[float, Receipt]](), list[float]()
    with Producer(admin.endpoints, log, timeout=TIMEOUT_S) as producer:
        began, partitions = time.monotonic(), len(admin.log(log).partitions)
        while flying or time.monotonic() < began + seconds:
            while len(flying) < 8 and time.monotonic() < began + seconds:
                partition = (len(times) + len(flying)) % partitions
                flying.append(
                    (time.monotonic(), producer.send_many(_BATCH * [Record(VALUE)], partition))
                )
            sent_at, receipt = flying.popleft()
            receipt.result()
            times.append(time.monotonic() - sent_at)
        return _row(producer.acknowledged, began, times) | {"seconds": time.monotonic() - began}


def _read(admin: Admin, log: str) -> Row:
    count, times = 0, []
    with Consumer(admin.endpoints, log, follow=False, timeout=TIMEOUT_S) as consumer:
        began = time.monotonic()
        while not consumer.has_ended:
            asked_at = time.monotonic()
            count += len(consumer.poll())
            times.append(time.monotonic() - asked_at)
        return _row(count, began, times)


def _transact(admin: Admin, log: str, seconds: float) -> Row:
    """Each of ten producers writes two records in a transaction."""
    began, times = time.monotonic(), list[float]()

    def work(number: int) -> None:
        with TransactionalProducer(
            admin.endpoints, f"bench {number}", expire_s=TIMEOUT_S, timeout=TIMEOUT_S
        ) as producer:
            while (begun := time.monotonic()) < began + seconds or not times:
                with producer.transaction():
                    for partition in (number, number + PRODUCERS):
                        producer.send(log, VALUE, partition=partition)
                times.append(time.monotonic() - begun)

    with ThreadPoolExecutor(PRODUCERS) as pool:
        list(pool.map(work, range(PRODUCERS)))
    return _row(len(times), began, times)
