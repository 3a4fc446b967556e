"""The parts of `bench analytics` that need a cluster: freshness, a heavy query beside appends, and views.

python -m cluster.bench.analytics.living DIRECTORY     runs the heavy query for ever
"""

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

from cluster.bench.analytics.files import COLUMNS, FIRST_MS, QUERIES, Files, order
from cluster.bench.dlog.run import write_for
from cluster.bench.dlog.stage import TIMEOUT_S, staged
from cluster.bench.harness import Row, Say, by_turns, timed
from cluster.bench.report import median
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.producer import Producer
from cluster.emulator.supervisor.children.environment import module_environment
from cluster.services.sql.catalog import View
from cluster.services.sql.tables import archive
from cluster.services.sql.views import create_view, state_of
from cluster.services.sql.warehouse import Warehouse, engine, step_back
from node.dlog.records import Record
from node.limits import MIB
from node.system.orphans import die_with_parent
from wal.common.quantiles import quantile

RATE: Final = 10_000
"""Records a second, while freshness is measured."""
_EVERY_S: Final = 0.02


def freshness(directory: Path, seconds: float) -> Iterator[Row]:
    """Send a record, and query until SQL has it. Other records come and are archived meanwhile."""
    over, times = threading.Event(), list[float]()
    with (
        staged(directory, 3, archive=True) as (cluster, admin),
        Warehouse(cluster, threads=1, timeout=TIMEOUT_S) as warehouse,
        ThreadPoolExecutor(1) as pool,
        contextlib.ExitStack() as stack,
    ):
        admin.create("orders", 2)
        archive(admin, "orders", COLUMNS, trim=True)
        load = pool.submit(_load, admin, over)
        stack.callback(over.set)
        producer = stack.enter_context(Producer(admin.endpoints, "orders", timeout=TIMEOUT_S))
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
    with Producer(admin.endpoints, "orders", timeout=TIMEOUT_S) as producer:
        while not over.wait(_EVERY_S):
            due = int(RATE * (time.monotonic() - began)) - sent
            producer.send_many(order(chance, 0) for _ in range(due))
            sent += due
    return sent / (time.monotonic() - began)


def neighbour(files: Files, rounds: int, say: Say) -> Iterator[Row]:
    """Append at full speed, by turns alone and beside the window query on one thread."""

    def turn(number: signal.Signals) -> float:
        child.send_signal(number)
        return write_for(producer, 1.0)

    sides = {
        "alone": partial(turn, signal.SIGSTOP),
        "beside a query": partial(turn, signal.SIGCONT),
    }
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
        producer = stack.enter_context(Producer(admin.endpoints, "bench", timeout=TIMEOUT_S))
        write_for(producer, 4.0)  # until the logs reuse segments
        rates = by_turns(sides, 2 * rounds, say, "{:,.0f}/s".format)
        assert child.poll() is None, "the query has run to the end"
    yield from ({"who": who, "per_s": median(own)} for who, own in rates.items())


def views(directory: Path, records: int, rounds: int) -> Iterator[Row]:
    """Ask for the sales of each minute: from the log, and from a view."""
    with (
        staged(directory, 3, archive=True) as (cluster, admin),
        Warehouse(cluster, timeout=TIMEOUT_S) as warehouse,
    ):
        admin.create("orders")
        chance, began = Random(4), time.monotonic()
        with Producer(admin.endpoints, "orders", timeout=TIMEOUT_S) as producer:
            for start in range(0, records, 1_000):
                producer.send_many(order(chance, FIRST_MS + n) for n in range(start, start + 1_000))
            producer.send_many(
                [Record(b"{}", time_ms=FIRST_MS + 2 * records)]
            )  # it closes all windows
        archive(admin, "orders", COLUMNS, segment_s=1.0, trim=True)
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
            lambda _: not admin.offsets("orders")[0], 10 * TIMEOUT_S, "the archiver is behind"
        )
        cluster.wait_for(
            lambda _: state_of(admin, view).offsets[0].get(0, 0) > records,
            10 * TIMEOUT_S,
            "the view is behind",
        )
        per_s = records / (time.monotonic() - began)
        texts = {
            "the log": "SELECT sum(amount) FROM orders WHERE amount IS NOT NULL GROUP BY date_bin('1 minute', time), status",
            "the view": "SELECT sum_amount FROM sales",
        }
        query = partial(timed, lambda text: sorted(warehouse.sql(text)[0].to_pylist()))
        taken = by_turns({who: partial(query, text) for who, text in texts.items()}, 4 * rounds)
    assert taken["the log"][-1][1] == taken["the view"][-1][1]
    for who, own in taken.items():
        p50_ms = quantile((1e3 * seconds for seconds, _ in own), 0.5)
        yield {"who": who, "records": records, "p50_ms": p50_ms, "per_s": per_s}


if __name__ == "__main__" and die_with_parent(int(sys.argv[2])):
    step_back()
    context = engine(1)
    context.register_parquet("orders", f"{Path(sys.argv[1]) / 'orders'}/")
    print(flush=True)  # noqa: T201 - the bench waits for it
    while True:
        context.sql(QUERIES["window"].format(orders="orders")).collect()
