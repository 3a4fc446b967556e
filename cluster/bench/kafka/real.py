"""The part `real`: Apache Kafka beside raftdeck's brokers, with the workloads of DLog's §8 and the same client.

The clusters run one after the other, and not by turns. Otherwise the pages that Kafka leaves unsynced would slow
down raftdeck's syncs.

Kafka runs without the fault proxy, and with its default threads and timeouts. Its transactions have two writes each, and
come from 20 producers. A failover lasts from `kill -9` of a partition's leader until the next acknowledged write.
"""

import contextlib
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from cluster.bench.clusters import READY_TIMEOUT_S, launched
from cluster.bench.harness import Row, Say, mean_seconds, with_rounds
from cluster.bench.kafka import client, workloads
from cluster.common.exits import OperationFailedError
from cluster.common.files.endpoints import HOST
from cluster.emulator.local import LocalCluster
from cluster.emulator.status import dlog, kafka
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server.find import find_server
from cluster.kinds.server.layout import read_layout
from cluster.kinds.server.recipe import RECIPES
from node.config import FAILOVER_MS_MIN
from node.limits import KIB

WARM_UP_TURNS: Final = 3
_COMPILING_TURNS: Final = 12
"""The warm-up of Kafka's transactions. The JVM compiles a method only after thousands of calls."""
SMALL_BYTES: Final = 100
_JVM: Final = ("-Xms1g", "-Xmx1g", "-XX:TieredStopAtLevel=4")
"""Kafka's usual heap and compiler. The recipe prefers a quick start."""
_PROPERTIES: Final = {
    "num.network.threads": 3,
    "num.io.threads": 8,
    "log.segment.delete.delay.ms": 1_000,
}
"""Kafka's default threads. A deleted topic frees its space soon."""


@dataclass(frozen=True, slots=True)
class Comparison:
    """Measures both systems. `seconds` is one turn of a workload."""

    directory: Path
    partitions: int
    rounds: int
    seconds: float
    say: Say

    def rows(self) -> Iterator[Row]:
        """Yield one row for each system."""
        with unproxied_kafka(self.directory) as (cluster, servers):
            row = {"who": "Kafka", "version": find_server("kafka").values["version"]}
            row |= self._speeds(servers)
            row |= self._writes("synced_per_s", servers, KIB, {"flush.messages": "1"})
            row |= self._transactions(servers)
            yield row | self._failovers(cluster, servers)
        self.say("raftdeck's brokers")
        # With Kafka's session of 9 s, this would only measure that timeout again.
        with launched(
            self.directory, kafka=True, kafka_port=0, failover_ms=FAILOVER_MS_MIN
        ) as cluster:
            servers = cluster.kafka_bootstrap()
            row = {"who": "raftdeck"} | self._speeds(servers)
            yield row | self._failovers(cluster, servers)

    def _rounds(self, name: str, turn: Callable[[], float]) -> Row:
        values = [turn() for _ in range(self.rounds)]
        self.say(f"{name}: " + " / ".join(f"{value:,.0f}" for value in values))
        return with_rounds(name, values)

    def _warmed(self, name: str, rate: Callable[[float], float], turns: int = WARM_UP_TURNS) -> Row:
        rate(turns * self.seconds)
        return self._rounds(name, partial(rate, self.seconds))

    def _writes(self, name: str, servers: str, size: int, config: dict[str, str]) -> Row:
        with workloads.new_topic(servers, self.partitions, config) as topic:
            return self._warmed(name, workloads.Writer(topic, size).rate)

    def _speeds(self, servers: str) -> Row:
        row = self._writes("small_per_s", servers, SMALL_BYTES, {})
        with workloads.new_topic(servers, self.partitions, {}) as topic:
            writer = workloads.Writer(topic, KIB)
            row |= self._warmed("write_per_s", writer.rate)
            return row | self._warmed("read_per_s", partial(_read_rate, topic, writer.sent))

    def _transactions(self, servers: str) -> Row:
        with workloads.new_topic(servers, self.partitions, {}) as topic:
            rate = workloads.Transactions(topic).rate
            return self._warmed("transactions_per_s", rate, _COMPILING_TURNS)

    def _failovers(self, cluster: LocalCluster, servers: str) -> Row:
        """Time each kill of a partition's leader until a record that was sent after it is acknowledged."""
        is_whole = kafka.is_replicated if cluster.spec.server else dlog.is_repaired

        def restart() -> None:
            for part in cluster.frame().nodes:
                if not part.process.state.alive:
                    cluster.node.start(f"n{part.node}")
            cluster.wait_ready(READY_TIMEOUT_S)
            cluster.wait_for(is_whole, READY_TIMEOUT_S, "some replicas are not in sync")

        def turn() -> float:
            restart()
            writer = workloads.Writer(topic, KIB)
            writer.write_one()
            leader = writer.leader()
            began = time.monotonic()
            cluster.node.kill(f"n{leader}")
            writer.write_one()
            return 1e3 * (time.monotonic() - began)

        topic = workloads.create_topic(servers, 1, {})
        return self._rounds("failover_ms", turn)


@contextlib.contextmanager
def unproxied_kafka(directory: Path) -> Iterator[tuple[LocalCluster, str]]:
    """Give three real brokers and their addresses. They advertise their own ports, so the fault proxy costs nothing."""
    recipe = directory / "kafka.toml"
    text = (RECIPES / recipe.name).read_text("utf-8")
    recipe.write_text(text.replace("{port.", "{listen."), "utf-8")
    program = NodeProgram.of_server(recipe, _JVM, properties=_PROPERTIES)
    with launched(directory, 3, program, kafka_port=0) as cluster:
        nodes = read_layout(cluster.spec.data_dir).values()
        yield cluster, ",".join(f"{HOST}:{ports['client'].inner}" for ports in nodes)


def _read_rate(topic: workloads.Topic, count: int, least_s: float) -> float:
    def read() -> float:
        found, size, seconds = client.consume(topic.servers, count, topic.name)
        if (found, size) != (count, count * KIB):
            text = (
                f"{count:,} records of 1 KiB were written, and {found:,} with {size:,} bytes read"
            )
            raise OperationFailedError(f"a wrong result: {text}")
        return seconds

    return count / mean_seconds(read, least_s)
