"""`bench exactly-once`: what idempotence and transactions cost, beside §6.3 of the DLog document."""

import contextlib
import random
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final, override

from cluster.bench.dlog.run import write_for
from cluster.bench.dlog.stage import TIMEOUT_S, VALUE, staged
from cluster.bench.harness import (
    LEAST_S,
    Bench,
    Needs,
    Results,
    Row,
    Say,
    by_turns,
    timed,
    with_rounds,
)
from cluster.bench.page import Columns, Section, spread_of, table
from cluster.bench.report import BenchReport, Ratio, quotient
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.group_consumer import GroupConsumer
from cluster.client.dlog.percolator.client import Percolator
from cluster.client.dlog.producer import Producer
from cluster.client.dlog.transactional import TransactionalProducer
from node.limits import MIB
from wal.common.quantiles import quantile

SAMPLES: Final = 60
"""Of each kind of write, in each round."""
PLAIN, IDEMPOTENT, TRANSACTION = "plain", "idempotent", "transaction, 1 partition"


@dataclass(frozen=True, slots=True)
class ExactlyOnceBench(Bench):
    """Each kind of write on three nodes."""

    name = "exactly-once"
    directory: Path
    rounds: int = 5
    on: str = ""

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        return Needs(2_000 * MIB)

    @override
    def measure(self, say: Say) -> Results:
        """Each round has single writes in a random order, and then the rates."""
        times, rates = defaultdict[str, list[float]](list), defaultdict[str, list[float]](list)

        def turn() -> None:
            for _ in range(SAMPLES):
                for who in random.sample(list(writes), len(writes)):
                    times[who].append(1e3 * timed(writes[who])[0])
            for who in random.sample(list(producers), len(producers)):
                rates[who].append(write_for(producers[who], LEAST_S))

        with staged(self.directory, 3, self.on) as (_, admin), contextlib.ExitStack() as stack:
            admin.create("bench", retain_bytes=64 * MIB)
            producers = {
                who: stack.enter_context(
                    Producer(admin.endpoints, "bench", timeout=TIMEOUT_S, idempotent=who != PLAIN)
                )
                for who in (PLAIN, IDEMPOTENT)
            }
            writes = _writes(admin, producers, stack)
            write_for(producers[PLAIN], 2.0)  # until the logs reuse segments
            by_turns({"all": turn}, self.rounds, say)
        rows: list[Row] = [
            {
                "section": "cost",
                "who": who,
                "p50_ms": quantile(times[who], 0.5),
                "p99_ms": quantile(times[who], 0.99),
                **with_rounds("per_s", rates[who]),
            }
            for who in writes
        ]
        plain, idempotent, transaction, *_ = rows
        ratios = [
            Ratio("idempotent_latency_vs_plain", quotient(idempotent["p50_ms"], plain["p50_ms"])),
            Ratio("idempotent_rate_vs_plain", quotient(idempotent["per_s"], plain["per_s"])),
            Ratio("transaction_adds_ms", transaction["p50_ms"] - idempotent["p50_ms"]),
        ]
        return Results(rows, ratios)


def _writes(
    admin: Admin, producers: dict[str, Producer], stack: contextlib.ExitStack
) -> dict[str, Callable[[], object]]:
    admin.create("wide", 4)
    admin.create("idle")
    atomic = stack.enter_context(
        TransactionalProducer(admin.endpoints, "bench", expire_s=TIMEOUT_S)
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
        "The times are for one write at a time, measured alternately. The rates are for 1,000"
        " outstanding records. The document claims less than 5 % more latency for idempotence,"
        " and 10 to 20 ms more for a transaction."
    )
    columns: Columns = {
        "WHO": "who",
        "P50 ms": "p50_ms",
        "P99 ms": "p99_ms",
        "RECORDS/s": "per_s",
        "± %": spread_of("per_s_rounds"),
    }
    yield from table("3 nodes, records of 1 KiB", report.rows, columns, text)
