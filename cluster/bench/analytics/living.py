"""The parts of `bench analytics` that need a cluster: freshness, a heavy query beside appends, and views.

python -m cluster.bench.analytics.living DIRECTORY     runs the heavy query for ever
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Any, Final

from cluster.analytics.catalog import View
from cluster.analytics.tables import archive
from cluster.analytics.views import create_view, state_of
from cluster.analytics.warehouse import Warehouse, engine, step_back
from cluster.bench.analytics.files import COLUMNS, FIRST_MS, QUERIES, Files, order
from cluster.bench.dlog.run import write_for
from cluster.bench.dlog.stage import PATIENCE_S, staged
from cluster.bench.replication.contestants import Say
from cluster.bench.report import median
from cluster.dlog.admin import Admin
from cluster.dlog.producer import Producer
from cluster.supervisor.children.processes import module_environment
from node.dlog.records import Record
from node.lifeline import die_with_parent
from node.limits import MIB
from wal.common.quantiles import quantile

Row = dict[str, Any]
RATE: Final = 10_000
"""Records a second, while freshness is measured."""
_EVERY_S: Final = 0.02


def freshness(directory: Path, seconds: float) -> Iterator[Row]:
    """Send a record, and query until SQL has it. Other records come and are archived meanwhile."""
    over, times = threading.Event(), list[float]()
    with (
        staged(directory, 3, archive=True) as (cluster, admin),
        Warehouse(cluster, threads=1, timeout=PATIENCE_S) as warehouse,
        ThreadPoolExecutor(1) as pool,
        contextlib.ExitStack() as stack,
    ):
        admin.create("orders", 2)
        archive(admin, "orders", COLUMNS)
        load = pool.submit(_load, admin, over)
        stack.callback(over.set)
        producer = stack.enter_context(Producer(admin.endpoints, "orders", timeout=PATIENCE_S))
        warehouse.sql("SELECT count(*) FROM orders")
        end = time.monotonic() + seconds
        while (began := time.monotonic()) < end:
            key = f"probe {len(times)}"
            producer.send(b"{}", key.encode()).result()
            found = warehouse.sql(f"SELECT count(*) FROM orders WHERE key = '{key}'")
            assert found[0][0].as_py() == 1, "a query sees all that was acknowledged before it"
            times.append(1e3 * (time.monotonic() - began))
    yield {
        "who": "raftdeck",
        "per_s": load.result(),
        "samples": len(times),
        "p50_ms": quantile(times, 0.5),
        "p99_ms": quantile(times, 0.99),
    }


def _load(admin: Admin, over: threading.Event) -> float:
    chance, began, sent = Random(3), time.monotonic(), 0
    with Producer(admin.endpoints, "orders", timeout=PATIENCE_S) as producer:
        while not over.wait(_EVERY_S):
            due = int(RATE * (time.monotonic() - began)) - sent
            producer.send_many(order(chance, 0) for _ in range(due))
            sent += due
    return sent / (time.monotonic() - began)


def neighbour(files: Files, rounds: int, say: Say) -> Iterator[Row]:
    """Append at full speed, by turns alone and beside the window query on one thread."""
    rates: dict[str, list[float]] = {"alone": [], "beside a query": []}
    command = [sys.executable, "-P", "-m", __name__, str(files.directory), str(os.getpid())]
    with (
        staged(files.directory, 3) as (_, admin),
        subprocess.Popen(
            command, env=module_environment(), stdout=subprocess.PIPE, start_new_session=True
        ) as child,
        contextlib.ExitStack() as stack,
    ):
        stack.callback(child.kill)
        assert child.stdout is not None
        child.stdout.readline()
        admin.create("bench", retain_bytes=64 * MIB)
        producer = stack.enter_context(Producer(admin.endpoints, "bench", timeout=PATIENCE_S))
        write_for(producer, 4.0)  # until the logs reuse segments
        for _round in range(2 * rounds):
            for who, own in rates.items():
                child.send_signal(signal.SIGSTOP if who == "alone" else signal.SIGCONT)
                own.append(write_for(producer, 1.0))
            say(", ".join(f"{who} {own[-1]:,.0f}/s" for who, own in rates.items()))
        assert child.poll() is None, "the query has run to the end"
    yield from ({"who": who, "per_s": median(own)} for who, own in rates.items())


def views(directory: Path, records: int, rounds: int) -> Iterator[Row]:
    """Ask for the sales of each minute: from the log, and from a view."""
    with (
        staged(directory, 3, archive=True) as (cluster, admin),
        Warehouse(cluster, timeout=PATIENCE_S) as warehouse,
    ):
        admin.create("orders")
        chance, began = Random(4), time.monotonic()
        with Producer(admin.endpoints, "orders", timeout=PATIENCE_S) as producer:
            for start in range(0, records, 1_000):
                producer.send_many(order(chance, FIRST_MS + n) for n in range(start, start + 1_000))
            producer.send_many(
                [Record(b"{}", time_ms=FIRST_MS + 2 * records)]
            )  # it closes all windows
        archive(admin, "orders", COLUMNS, segment_s=1.0)
        view = View(
            "sales",
            "tumble",
            ("orders",),
            60_000,
            keys=("status",),
            aggregates=(("sum", "amount"),),
        )
        view = create_view(admin, view)
        cluster.wait_for(
            lambda _: not admin.offsets("orders")[0], 10 * PATIENCE_S, "the archiver is behind"
        )
        cluster.wait_for(
            lambda _: state_of(admin, view).offsets[0].get(0, 0) > records,
            10 * PATIENCE_S,
            "the view is behind",
        )
        per_s = records / (time.monotonic() - began)
        texts = {
            "the log": "SELECT sum(amount) FROM orders WHERE amount IS NOT NULL GROUP BY date_bin('1 minute', time), status",
            "the view": "SELECT sum_amount FROM sales",
        }
        times, results = {who: list[float]() for who in texts}, {}
        for _ in range(4 * rounds):
            for who, text in texts.items():
                began = time.perf_counter()
                results[who] = sorted(warehouse.sql(text)[0].to_pylist())
                times[who].append(1e3 * (time.perf_counter() - began))
        assert results["the log"] == results["the view"]
    yield from (
        {"who": who, "records": records, "p50_ms": quantile(own, 0.5), "per_s": per_s}
        for who, own in times.items()
    )


if __name__ == "__main__" and die_with_parent(int(sys.argv[2])):
    step_back()
    context = engine(1)
    context.register_parquet("orders", f"{Path(sys.argv[1]) / 'orders'}/")
    print(flush=True)  # noqa: T201 - the bench waits for it
    while True:
        context.sql(QUERIES["window"].format(orders="orders")).collect()
