"""`bench exactly-once`: what idempotence and transactions cost, beside §6.3 of the DLog document."""

from __future__ import annotations

import contextlib
import random
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from cluster.bench.children import running
from cluster.bench.dlog.run import write_for
from cluster.bench.dlog.stage import PATIENCE_S, VALUE, staged
from cluster.bench.page import Section
from cluster.bench.replication.contestants import Say
from cluster.bench.report import BenchReport, Ratio, commit, median, quotient
from cluster.dlog.admin import Admin
from cluster.dlog.group_consumer import GroupConsumer
from cluster.dlog.percolator.client import Percolator
from cluster.dlog.producer import Producer
from cluster.dlog.transactional import TransactionalProducer
from node.limits import MIB
from wal.common.quantiles import quantile

SAMPLES: Final = 200
"""Of each kind of write, in each round."""
PLAIN, IDEMPOTENT, TRANSACTION = "plain", "idempotent", "transaction, 1 partition"


def exactly_once(directory: Path, rounds: int, say: Say, on: str = "") -> BenchReport:
    """Run the bench, with the nodes here or `on` the hosts of Ray. Raises `CommandError`."""
    times, rates = defaultdict[str, list[float]](list), defaultdict[str, list[float]](list)
    with (
        running(directory, 2_000 * MIB, say) as facts,
        staged(directory, 3, on) as (_cluster, admin),
        contextlib.ExitStack() as stack,
    ):
        admin.create("bench", retain_bytes=64 * MIB)
        producers = {
            who: stack.enter_context(
                Producer(admin.endpoints, "bench", timeout=PATIENCE_S, idempotent=who != PLAIN)
            )
            for who in (PLAIN, IDEMPOTENT)
        }
        writes = _writes(admin, producers, stack)
        write_for(producers[PLAIN], 2.0)  # until the logs reuse segments
        for number in range(rounds):
            for _ in range(SAMPLES):
                for who in random.sample(list(writes), len(writes)):
                    began = time.perf_counter()
                    writes[who]()
                    times[who].append(1e3 * (time.perf_counter() - began))
            for who in (PLAIN, IDEMPOTENT, IDEMPOTENT, PLAIN):
                rates[who].append(write_for(producers[who], 0.5))
            say(f"round {number + 1} of {rounds}")
    rows = [
        {
            "section": "cost",
            "who": who,
            "p50_ms": quantile(own, 0.5),
            "p99_ms": quantile(own, 0.99),
            "per_s": median(rates[who]),
        }
        for who in writes
        for own in [times[who]]
    ]
    p50 = {who: quantile(own, 0.5) or 0 for who, own in times.items()}
    ratios = [
        Ratio("idempotent_latency_vs_plain", quotient(p50[IDEMPOTENT], p50[PLAIN])),
        Ratio(
            "idempotent_rate_vs_plain", quotient(median(rates[IDEMPOTENT]), median(rates[PLAIN]))
        ),
        Ratio("transaction_adds_ms", p50[TRANSACTION] - p50[IDEMPOTENT]),
    ]
    return BenchReport("exactly-once", rows, ratios, facts, commit()).with_nodes_on(on)


def _writes(
    admin: Admin, producers: dict[str, Producer], stack: contextlib.ExitStack
) -> dict[str, Callable[[], object]]:
    admin.create("wide", 4)
    admin.create("idle")
    atomic = stack.enter_context(
        TransactionalProducer(admin.endpoints, "bench", expire_s=PATIENCE_S)
    )
    member = stack.enter_context(
        GroupConsumer(admin.endpoints, "idle", "bench", start="latest", session_s=60)
    )
    percolator = stack.enter_context(Percolator(admin.endpoints))

    def in_logs(log: str, partitions: int, consumer: GroupConsumer | None = None) -> None:
        with atomic.transaction(consumer):
            for partition in range(partitions):
                atomic.send(log, VALUE, partition=partition)

    def in_map() -> None:
        with percolator.transaction() as transaction:
            for key in (b"from", b"to"):
                transaction.get(key)
                transaction.put(key, VALUE[:100])

    return {
        PLAIN: lambda: producers[PLAIN].send(VALUE).result(),
        IDEMPOTENT: lambda: producers[IDEMPOTENT].send(VALUE).result(),
        TRANSACTION: lambda: in_logs("bench", 1),
        "transaction, 4 partitions and an offset": lambda: in_logs("wide", 4, member),
        "Percolator, 2 keys": in_map,
    }


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the table of a report."""
    text = (
        "The times are for one write at a time, by turns. The rates are for 1,000 outstanding records. The"
        " document claims less than 5 % more latency for idempotence, and 10 to 20 ms more for a transaction."
    )
    cells = [list(row.values())[1:] for row in report.rows]
    yield Section(
        "3 nodes, records of 1 KiB", [text], ("WHO", "P50 ms", "P99 ms", "RECORDS/s"), cells
    )
