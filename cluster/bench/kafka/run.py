"""The parts of the bench: `records`, `idle`, `metadata`, `real`, `flight`, `copies` and `transactions`. The client is confluent-kafka."""

import contextlib
import json
import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, override

from cluster.bench.children import run_python
from cluster.bench.clusters import cores_used, family_cpu_seconds
from cluster.bench.dlog.stage import TIMEOUT_S, staged
from cluster.bench.harness import (
    LEAST_S,
    Bench,
    Needs,
    Results,
    Row,
    Say,
    by_turns,
    mean_seconds,
    medians_of,
)
from cluster.bench.kafka import transactions
from cluster.bench.page import Columns, Section, spread_of, table
from cluster.bench.report import BenchReport, judge, quotient
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.consumer import Consumer
from cluster.common.exits import CommandError, Exit
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import require_extra
from cluster.emulator.status import dlog as view
from cluster.kinds.server.find import find_server
from node.limits import KIB
from wal.common.installation import PREFIX

KAFKA, NATIVE = "confluent-kafka", "raftdeck dlog"
TOPICS: Final = 10
"""They share the partitions of the part `metadata`. A topic of the part `real` has the size of one of them."""
_REAL_BYTES_PER_S: Final = 3 * 300_000 * KIB
"""Three copies of what one Python producer can send."""
_SETTLE_S: Final = 8.0
"""Idle nodes begin to doze within this time (`node.runtime.failure_detector`)."""


@dataclass(frozen=True, slots=True)
class KafkaBench(Bench):
    """`records` is one turn of the part `records`, and `seconds` one of `idle` and `real`."""

    name = "kafka"
    directory: Path
    parts: Sequence[str] = ("records", "idle", "metadata")
    rounds: int = 5
    records: int = 200_000
    seconds: float = 5.0
    partitions: int = 1_000
    least_s: float = LEAST_S

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        require_extra("kafka", "kafka")
        require_extra("peers", "confluent_kafka")
        disk_bytes = 12 * KIB * self.records
        if "real" in self.parts:
            from cluster.bench.kafka.real import WARM_UP_TURNS

            find_server("kafka")
            writing_s = (WARM_UP_TURNS + self.rounds) * self.seconds
            disk_bytes = max(disk_bytes, int(writing_s * _REAL_BYTES_PER_S))
        if {"flight", "transactions"} & {*self.parts}:
            find_server("kafka")
        if {"flight", "copies"} & {*self.parts}:
            require_extra("analytics", "datafusion")
            require_extra("flight", "grpc")
        has_real_kafka = bool({"real", "flight", "transactions"} & {*self.parts})
        return Needs(disk_bytes, has_servers=has_real_kafka)

    @override
    def measure(self, say: Say) -> Results:
        """Raises `CommandError` with `Exit.FAILED` for a wrong answer. Only the part `transactions` has goals."""
        parts = {"records": _records, "idle": _idle, "metadata": _metadata}
        alone = {"real": _real, "flight": _flight, "copies": _copies, "transactions": _transactions}
        rows: list[Row] = []
        for part in dict.fromkeys(self.parts):
            say(part)
            if part in alone:
                rows += alone[part](self, say)
                continue
            with staged(self.directory, 3, kafka=True, kafka_port=0) as (cluster, admin):
                taken = by_turns(parts[part](cluster, admin, self), self.rounds, say)
            rows += ({"section": part, "who": who, **medians_of(own)} for who, own in taken.items())
        by_name, ratios = {(row["section"], row["who"]): row for row in rows}, []
        if "records" in self.parts:
            for name in ("produce", "consume"):
                rates = (by_name["records", who][f"{name}_per_s"] for who in (KAFKA, NATIVE))
                ratios.append(judge(f"{name}_vs_dlog", quotient(*rates), None))
        return Results(rows, ratios + transactions.ratios(rows))


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the tables of a report."""
    title = "Records of 1 KiB, one partition on three nodes"
    text = "CPU: the time of all nodes and brokers for each record that is produced."
    columns: Columns = {
        "PRODUCE/s": "produce_per_s",
        "PRODUCE ± %": spread_of("produce_per_s_rounds"),
        "CPU µs": "produce_cpu_us",
        "CONSUME/s": "consume_per_s",
        "CONSUME ± %": spread_of("consume_per_s_rounds"),
    }
    yield from table(title, report.section("records"), {"WHO": "who", **columns}, text)
    text = "The share of a core that the nodes, the brokers and the supervisor use together."
    columns = {"WHO": "who", "CORES": "cores"}
    yield from table("An idle cluster", report.section("idle"), columns, text)
    columns = {"WHO": "who", "PARTITIONS": "partitions", "ms": "ms"}
    yield from table("Metadata of all topics", report.section("metadata"), columns)
    text = (
        "Three nodes, three copies, and records of 1 KiB; SMALL ones have 100 bytes. raftdeck syncs every"
        " write, and Kafka only those under SYNCED. Transactions have two writes, and run only on Kafka."
        " Kafka runs without the fault proxy."
        " After kill -9 it waits for the broker's session to end, while raftdeck reacts to the closed"
        " connection. The Python client shares the cores with the nodes."
    )
    rates = ("write", "synced", "small", "read", "transactions")
    columns = {
        "WHO": "who",
        **{f"{name.upper()}/s": f"{name}_per_s" for name in rates},
        "FAILOVER ms": "failover_ms",
    }
    yield from table("Beside a real Kafka", report.section("real"), columns, text)
    text = "Records of 1 KiB, in alternating runs. pyarrow reads Flight, and confluent-kafka the others."
    columns = {"WHO": "who", "READ/s": "read_per_s", "± %": spread_of("read_per_s_rounds")}
    yield from table("Flight beside a real Kafka", report.section("flight"), columns, text)
    text = "The bytes that Arrow allocates to get the same records, and their size as columns and as rows."
    columns = {
        "FROM": "who",
        "ALLOCATED": "allocated_bytes",
        "ARROW": "arrow_bytes",
        "ROWS": "row_bytes",
    }
    yield from table("What Arrow copies", report.section("copies"), columns, text)
    yield from transactions.sections(report)


def _real(bench: KafkaBench, say: Say) -> list[Row]:
    from cluster.bench.kafka.real import Comparison

    partitions = max(2, bench.partitions // TOPICS)
    rows = Comparison(bench.directory, partitions, bench.rounds, bench.seconds, say).rows()
    return [{"section": "real", "partitions": partitions, **row} for row in rows]


def _flight(bench: KafkaBench, say: Say) -> list[Row]:
    from cluster.bench.kafka.flight import read_rates

    partitions = max(2, bench.partitions // TOPICS)
    return read_rates(bench.directory, partitions, bench.records, bench.rounds, say)


def _copies(bench: KafkaBench, _: Say) -> list[Row]:
    from cluster.bench.kafka.flight import copies

    return copies(bench.directory)


def _transactions(bench: KafkaBench, say: Say) -> list[Row]:
    partitions = max(2, bench.partitions // TOPICS)
    return transactions.measure(bench.directory, partitions, bench.rounds, bench.seconds, say)


def _check(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise CommandError(Exit.FAILED, f"a wrong result: {what} is {found}, and not {expected}")


def _records(
    cluster: LocalCluster, admin: Admin, bench: KafkaBench
) -> dict[str, Callable[[], Row]]:
    """Both sides produce the lines of one file to a new log, and read them back."""
    from cluster.bench.kafka import client

    lines, count = bench.directory / "lines", bench.records
    with lines.open("w") as file:
        file.writelines(f"{secrets.token_hex(KIB // 2)}\n" for _ in range(count))
    servers = cluster.kafka_bootstrap()

    def turn(
        produce: Callable[[str], float], consume: Callable[[str], tuple[int, int, float]]
    ) -> Row:
        def read() -> float:
            *found, seconds = consume(name)
            _check("the number and size of the records", found, [count, count * KIB])
            return seconds

        name = admin.create(f"bench-{secrets.token_hex(4)}").name
        admin.offsets(name)  # it waits for the sequencer
        before = family_cpu_seconds(cluster.supervisor_pid)
        produce_s = produce(name)
        cpu_s = family_cpu_seconds(cluster.supervisor_pid) - before
        _check("the end of the log", admin.offsets(name)[0].stop, count)
        cluster.wait_for(view.is_repaired, TIMEOUT_S)
        consume_s = mean_seconds(read, bench.least_s)
        admin.remove(name)
        return {
            "produce_per_s": count / max(produce_s, 1e-3),
            "produce_cpu_us": 1e6 * cpu_s / count,
            "consume_per_s": count / consume_s,
        }

    turns: dict[str, Callable[[], Row]] = {
        NATIVE: partial(turn, partial(_produce, cluster, lines), partial(_consume, admin)),
        KAFKA: partial(
            turn, partial(client.produce, servers, lines), partial(client.consume, servers, count)
        ),
    }
    turns[KAFKA]()  # until the logs reuse segments
    return turns


def _produce(cluster: LocalCluster, lines: Path, name: str) -> float:
    """Return the seconds that `raftdeck dlog produce` reports. They do not include its start."""
    words = ["dlog", "produce", name, "-c", cluster.spec.name, "--input", str(lines), "--json"]
    printed = run_python("-m", f"{PREFIX}dashboard.cli.main", *words, "--timeout", str(TIMEOUT_S))
    return float(json.loads(printed)["seconds"])


def _consume(admin: Admin, name: str) -> tuple[int, int, float]:
    count = size = 0
    with Consumer(admin.endpoints, name, follow=False) as consumer:
        began = time.monotonic()
        while not consumer.has_ended:
            entries = consumer.poll()
            count += len(entries)
            size += sum(len(entry.value or b"") for entry in entries)
        return count, size, time.monotonic() - began


def _idle(cluster: LocalCluster, admin: Admin, bench: KafkaBench) -> dict[str, Callable[[], Row]]:
    from cluster.bench.kafka import client

    def turn(consumer: Callable[[], contextlib.AbstractContextManager[None]]) -> Row:
        with consumer():
            settle_s = min(_SETTLE_S, _SETTLE_S * bench.seconds)
            return {"cores": cores_used([cluster.supervisor_pid], bench.seconds, settle_s)}

    waiting = partial(client.waiting, cluster.kafka_bootstrap(), admin.create("idle").name)
    return {
        "no client": partial(turn, contextlib.nullcontext),
        "one waiting consumer": partial(turn, waiting),
    }


def _metadata(
    cluster: LocalCluster, admin: Admin, bench: KafkaBench
) -> dict[str, Callable[[], Row]]:
    from cluster.bench.kafka import client

    each = max(1, bench.partitions // TOPICS)
    for number in range(TOPICS):
        admin.offsets(admin.create(f"topic-{number}", each).name)

    def turn() -> Row:
        led, seconds = client.metadata(cluster.kafka_bootstrap())
        _check("the number of partitions with a leader", led, TOPICS * each)
        return {"partitions": led, "ms": 1e3 * seconds}

    return {KAFKA: turn}
