"""`bench dlog --emulated`: the document's tables 8.2 and 8.6 and its pure coordinator, on emulated machines.

Each machine is a thousandth of the document's host, an i3.8xlarge of AWS: 10 Gbit/s, and four disks that together
write 720,000 blocks of 4 KiB a second. So the NICs fill before the disks.

As in the document, there are ten partitions for each node, three copies and a write quorum of two. Every partition
gets the same bytes, as with hashed keys. Each turn has a new log, because chance decides its copysets.
"""

import os
from collections import Counter, deque
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, override

from cluster.bench.dlog.stage import TIMEOUT_S, staged
from cluster.bench.fixed_work import (
    COLUMNS,
    METHOD,
    Turn,
    chart_of,
    completeness,
    measure_point,
    point_text,
    take_turn,
)
from cluster.bench.harness import LEAST_ROUNDS, Bench, Needs, Results, Row, Say
from cluster.bench.page import Section, table
from cluster.bench.report import BenchReport, rounded
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.producer import Producer, Receipt
from cluster.emulator.local import LocalCluster
from cluster.emulator.status import dlog as view
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.limits import capacity
from node.dlog.copysets import Rule
from node.dlog.quorums import Replication
from node.hardware.notation import read_hardware
from node.limits import KIB, MIB

DISK: Final = "3MB/s"
NIC: Final = "10Mbit/s"
COPIES: Final = 3
PARTITIONS: Final = 10
IN_FLIGHT: Final = 7
"""Partitions, and batches in flight, for each sequencer."""
BATCH_BYTES: Final = 64 * KIB
FEWEST_NODES: Final = 5
"""Batches and turns grow in proportion from here, because each batch costs CPU time on every node."""
COMPARED_NODES: Final = 10
"""The cluster of table 8.2. Table 8.6 has only copysets for each record."""
TURN_S: Final = 8.0
PREDICTED_NODES: Final = (20, 50)
"""The rows of table 8.6 that are larger than a cluster can be."""


class Placing(NamedTuple):
    """Where a log puts its copies."""

    name: str
    rule: Rule
    sequencer_stores: bool = True

    def bytes_per_s(self, nodes: int, sequencers: int) -> float:
        """Return what the NICs allow if the copies are spread evenly.

        A record enters at its sequencer, which sends every copy but its own. With a copyset for each record, it has
        one of its own only by chance.
        """
        own = 1 if self.rule == "partition" else COPIES / nodes
        sent = COPIES - own if self.sequencer_stores else COPIES
        card = capacity(read_hardware(nic=NIC), 1, "sent")
        return card * min(sequencers / sent, nodes / (1 + sent))


PER_PARTITION: Final = Placing("per partition", "partition")
PER_RECORD: Final = Placing("per record", "record")
COORDINATOR: Final = Placing("pure coordinator", "record", sequencer_stores=False)


@dataclass(frozen=True, slots=True)
class EmulatedDlogBench(Bench):
    """On five nodes, a turn has the work that the formula allows in about `seconds`."""

    name = "dlog"
    directory: Path
    nodes: tuple[int, ...] = (FEWEST_NODES, COMPARED_NODES, 15)
    rounds: int = LEAST_ROUNDS
    seconds: float = TURN_S

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        return Needs(self.nodes[-1] * 512 * MIB, linux=True)

    @property
    @override
    def is_quick(self) -> bool:
        """In a shorter turn, the few copysets of the records are spread too unevenly."""
        return self.rounds < LEAST_ROUNDS or self.seconds < TURN_S

    @override
    def measure(self, say: Say) -> Results:
        """Measure one sequencer, and then clusters in which every node is one."""
        short = replace(self, seconds=self.seconds / 3)
        rows = [*_points(short, FEWEST_NODES, 1, say)]
        for nodes in self.nodes:
            rows += _points(self, nodes, nodes, say)
        predicted = [
            {"section": "predicted", "who": PER_RECORD.name, "nodes": nodes}
            | {"formula_mb_per_s": rounded(PER_RECORD.bytes_per_s(nodes, nodes) / 1e6)}
            for nodes in PREDICTED_NODES
        ]
        return Results([*rows, *predicted], completeness(rows), {"emulated": True})


def _points(bench: EmulatedDlogBench, nodes: int, sequencers: int, say: Say) -> Iterator[Row]:
    section, other = ("one leader", COORDINATOR) if sequencers == 1 else ("growth", PER_RECORD)
    is_compared = sequencers in (1, COMPARED_NODES)
    # Each group has all nodes. With the default heartbeats, 15 groups would keep a small host busy.
    with staged(
        bench.directory,
        nodes,
        disk=DISK,
        nic=NIC,
        dlog_groups=sequencers,
        heartbeat_ms=1_000,
        election_ms_min=4_000,
        election_ms_max=8_000,
    ) as (cluster, admin):
        for how in (PER_PARTITION, other) if is_compared else (other,):
            allowed = how.bytes_per_s(nodes, sequencers)
            batches = round(allowed * bench.seconds / (sequencers * PARTITIONS * BATCH_BYTES))
            turn = partial(_turn, cluster, admin, how, max(1, batches))
            row = measure_point(turn, bench.rounds, allowed)
            say(f"{section}, {nodes} nodes, {how.name}: {point_text(row)}")
            head = {"section": section, "who": how.name, "nodes": nodes}
            yield head | {"disk": DISK, "nic": NIC} | row


def _turn(cluster: LocalCluster, admin: Admin, how: Placing, batches: int) -> Turn:
    def is_balanced(frame: ClusterFrame) -> bool:
        led = Counter(x.sequencer for x in view.partitions(frame) if x.phase == "active")
        return list(led.values()) == sequencers * [PARTITIONS]

    sequencers = cluster.spec.dlog_groups
    value = os.urandom(BATCH_BYTES * cluster.spec.nodes // FEWEST_NODES)
    partitions, replication = sequencers * PARTITIONS, Replication(COPIES, copysets=how.rule)
    admin.create(
        "bench", partitions, replication=replication, sequencer_stores=how.sequencer_stores
    )
    cluster.wait_for(is_balanced, TIMEOUT_S, "the sequencers are not spread evenly")
    with Producer(admin.endpoints, "bench", timeout=TIMEOUT_S, buffer_bytes=64 * MIB) as producer:
        _write(producer, partitions, 1, b"")  # finds the sequencers
        work = partial(_write, producer, partitions, batches, value)
        turn = take_turn([cluster], work, view.is_repaired, IN_FLIGHT)
    admin.remove("bench")
    return turn


def _write(producer: Producer, partitions: int, batches: int, value: bytes) -> int:
    """Write to the partitions in turn. One large record stands for a batch, which saves CPU time."""
    flying = deque[Receipt]()
    for number in range(partitions * batches):
        if len(flying) == partitions // PARTITIONS * IN_FLIGHT:
            flying.popleft().result()
        flying.append(producer.send(value, partition=number % partitions))
    producer.flush()
    return partitions * batches * len(value)


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the tables of a report."""
    text = f"Each node has a thousandth of the document's host: --disk {DISK} --nic {NIC}."
    yield Section("DLog on emulated hardware", [f"{text} {METHOD}"])
    keys, rows = {"NODES": "nodes", "WHO": "who"}, report.section("growth")
    yield from table("One leader", report.section("one leader"), {**keys, **COLUMNS})
    (growth,) = table("Copysets, with ten partitions for each node", rows, {**keys, **COLUMNS})
    yield replace(growth, charts=[chart_of(rows, "who")])
    columns = {**keys, "FORMULA": "formula_mb_per_s"}
    yield from table("Larger clusters: not measured", report.section("predicted"), columns)
