"""The part `transactions`: three and ten of raftdeck's brokers beside three of Apache Kafka, by turns.

A cluster of raftdeck is frozen between its turns, so that it takes no CPU time from the others. Kafka is not, because
the sessions of its brokers would end.

The goals are Kafka's rate on ten nodes, and at most twice the CPU time of three nodes for a transaction.
"""

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from cluster.bench.clusters import READY_TIMEOUT_S, family_cpu_seconds, launched
from cluster.bench.harness import Row, Say, by_turns, medians_of
from cluster.bench.page import Columns, Section, spread_of, table
from cluster.bench.report import BenchReport, Ratio, judge, limit, quotient
from cluster.common.exits import OperationFailedError
from cluster.emulator.local import LocalCluster

SECTION: Final = "transactions"
KAFKA, FEW, MANY = "Kafka, 3 brokers", "raftdeck, 3 nodes", "raftdeck, 10 nodes"
_NODES: Final = {FEW: 3, MANY: 10}
_COMPILING_TURNS: Final = 8
"""The warm-up of Kafka. The JVM compiles a method only after thousands of calls."""
_THAW_TURNS: Final = 0.5
"""After a freeze, the coordinators begin new tenures. That is not measured."""


class _System:
    """A cluster, and the producers that stay connected to it."""

    def __init__(self, cluster: LocalCluster, servers: str, partitions: int) -> None:
        from cluster.bench.kafka import workloads

        self.cluster, self._topic = cluster, workloads.create_topic(servers, partitions, {})
        self.load = workloads.Transactions(self._topic)

    def measure(self, seconds: float) -> Row:
        pid, committed = self.cluster.supervisor_pid, self.load.committed
        before = family_cpu_seconds(pid)
        per_s = self.load.rate(seconds)
        cpu_s = family_cpu_seconds(pid) - before
        return {"per_s": per_s, "cpu_ms": 1e3 * cpu_s / (self.load.committed - committed)}

    def measure_thawed(self, seconds: float) -> Row:
        self.thaw()
        self.load.rate(_THAW_TURNS * seconds)
        row = self.measure(seconds)
        self.cluster.node.pause("all")
        return row

    def thaw(self) -> None:
        self.cluster.node.resume("all")
        self.cluster.wait_ready(READY_TIMEOUT_S)

    def check(self) -> None:
        from cluster.bench.kafka import client

        written = self.load.records
        found, _, _ = client.consume(self._topic.servers, written, self._topic.name)
        if found != written:
            text = f"{written:,} records were committed, and {found:,} can be read"
            raise OperationFailedError(f"a wrong result: {text}")


def measure(directory: Path, partitions: int, rounds: int, seconds: float, say: Say) -> list[Row]:
    """Return a row for each system. `seconds` is one turn."""
    from cluster.bench.kafka.real import unproxied_kafka

    with contextlib.ExitStack() as stack:
        ours: dict[str, _System] = {}
        for who, nodes in _NODES.items():
            say(who)
            cluster = stack.enter_context(launched(directory, nodes, kafka=True, kafka_port=0))
            ours[who] = _System(cluster, cluster.kafka_bootstrap(), partitions)
            ours[who].load.rate(seconds)
            cluster.node.pause("all")
        say(KAFKA)
        kafka = _System(*stack.enter_context(unproxied_kafka(directory)), partitions)
        kafka.load.rate(_COMPILING_TURNS * seconds)
        turns = {
            KAFKA: lambda: kafka.measure(seconds),
            FEW: lambda: ours[FEW].measure_thawed(seconds),
            MANY: lambda: ours[MANY].measure_thawed(seconds),
        }
        taken = by_turns(turns, rounds, say, lambda x: f"{x['per_s']:,.0f}/s {x['cpu_ms']:.0f} ms")
        for system in ours.values():
            system.thaw()
            system.check()
    return [{"section": SECTION, "who": who, **medians_of(own)} for who, own in taken.items()]


def ratios(rows: Sequence[Row]) -> list[Ratio]:
    """Judge the rows of this part, if there are any."""
    own = {row["who"]: row for row in rows if row["section"] == SECTION}
    if not own:
        return []
    kafka, few, many = own[KAFKA], own[FEW], own[MANY]
    return [
        judge("transactions_vs_kafka", quotient(many["per_s"], kafka["per_s"]), 1),
        limit("transaction_cpu_10_vs_3_nodes", quotient(many["cpu_ms"], few["cpu_ms"]), 2),
    ]


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the table of this part."""
    text = (
        "20 producers write two records of 1 KiB in each transaction, to random partitions. CPU: the time of all"
        " processes of the cluster for each transaction. raftdeck syncs every write, and Kafka none."
    )
    columns: Columns = {
        "WHO": "who",
        "TRANSACTIONS/s": "per_s",
        "± %": spread_of("per_s_rounds"),
        "CPU ms": "cpu_ms",
    }
    yield from table("Transactions beside a real Kafka", report.section(SECTION), columns, text)
