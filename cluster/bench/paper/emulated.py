"""`bench smr-vs-wal --emulated`: the paper's main experiment, with an emulated machine for each node.

SMR is one cluster of n nodes. WAL is n clusters of one node, which never talk to each other. So both have the same
code, clients and machines, and differ only in replication.

Under full load, equal machines cannot give the paper's curves, because n logs write n times as much as one. A client
that waits for each batch can. With a disk of D, a NIC of C and a sync of L, a batch of S bytes takes

    SMR   L + S / D + n × S / C          to the leader, from there to all followers, and to their disks
    WAL   L + (S / D + S / C) / n        each log gets an equal part

The paper's 0.75 and 1.25 from 3 to 11 nodes give two equations, and so L = 0.96 × S / D and C = 10.7 × D.
"""

import contextlib
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, override

from cluster.bench.children import ANSWER_TIMEOUT_S
from cluster.bench.clusters import launched
from cluster.bench.fixed_work import (
    COLUMNS,
    METHOD,
    chart_of,
    completeness,
    measure_point,
    point_text,
    take_turn,
)
from cluster.bench.harness import LEAST_ROUNDS, LEAST_S, Bench, Needs, Results, Row, Say
from cluster.bench.page import Section, table
from cluster.bench.paper.tables import NODES
from cluster.bench.report import BenchReport
from cluster.client.api import Client
from cluster.client.types import ClientConfig
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.limits import capacity, group_limit
from node.hardware.notation import read_hardware
from node.limits import KIB, MIB
from wal.common.quantities import SECOND

VALUE_BYTES: Final = 32 * KIB
IN_FLIGHT: Final = 4
SMR: Final = "SMR"
WAL: Final = "WAL"


class Setting(NamedTuple):
    """The machine of each node. With `batch_bytes`, the client waits for each batch; else it keeps all busy."""

    title: str
    disk: str
    nic: str
    batch_bytes: int = 0

    def bytes_per_s(self, system: str, nodes: int) -> float:
        """Return what the model allows."""
        hardware = read_hardware(disk=self.disk, nic=self.nic)
        logs, copies = (1, nodes) if system == SMR else (nodes, 1)
        if not self.batch_bytes:
            return logs * group_limit(hardware, range(1, copies + 1), 1, copies).bytes_per_s
        byte_s = 1 / capacity(hardware, 1, "disk") + copies / capacity(hardware, 1, "sent")
        sync_s = hardware.disk(1).sync_ns / SECOND
        return self.batch_bytes / (sync_s + byte_s * self.batch_bytes / logs)


SETTINGS: Final = {
    "disks": Setting("Busy disks", "200kB/s,2ms", "40MB/s"),
    "cards": Setting("Saturated NICs", "40MB/s,2ms", "500kB/s"),
    "fitted": Setting("One batch of 400 kB at a time", "400kB/s,960ms", "4.4MB/s", 400_000),
}


class _Target(NamedTuple):
    cluster: LocalCluster
    client: Client


@dataclass(frozen=True, slots=True)
class EmulatedPaperBench(Bench):
    """`nodes` is ascending. A turn under full load has the work that the formula allows in `seconds`."""

    name = "smr-vs-wal"
    directory: Path
    nodes: tuple[int, ...] = NODES
    rounds: int = LEAST_ROUNDS
    seconds: float = 2.0

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        return Needs(2 * self.nodes[-1] * 256 * MIB, linux=True)

    @property
    @override
    def is_quick(self) -> bool:
        """See `Bench`."""
        return self.rounds < LEAST_ROUNDS or self.seconds < LEAST_S

    @override
    def measure(self, say: Say) -> Results:
        """Measure both systems in each setting."""
        rows, logs = list[Row](), list[_Target]()
        for nodes in self.nodes:
            with _started(self.directory, nodes) as target:
                rows += self._points(SMR, nodes, [target], say)
        with contextlib.ExitStack() as stack:
            for nodes in self.nodes:
                while len(logs) < nodes:
                    logs.append(stack.enter_context(_started(self.directory, 1)))
                rows += self._points(WAL, nodes, logs, say)
        return Results(rows, completeness(rows), {"emulated": True})

    def _points(
        self, system: str, nodes: int, targets: Sequence[_Target], say: Say
    ) -> Iterator[Row]:
        clusters = [target.cluster for target in targets]
        for name, setting in SETTINGS.items():
            for cluster in clusters:
                cluster.tune(disk=setting.disk, nic=setting.nic)
            allowed = setting.bytes_per_s(system, nodes)
            if setting.batch_bytes:
                count, size = 1, setting.batch_bytes // len(targets)
            else:
                count = max(1, round(allowed * self.seconds / len(targets) / VALUE_BYTES))
                size = VALUE_BYTES
            work = partial(_put, targets, count, os.urandom(size))
            turn = partial(take_turn, clusters, work, _is_equal, min(count, IN_FLIGHT))
            row = measure_point(turn, self.rounds, allowed)
            say(f"{system}, {nodes} nodes, {name}: {point_text(row)}")
            head = {"section": name, "system": system, "nodes": nodes}
            yield head | {"disk": setting.disk, "nic": setting.nic} | row


@contextlib.contextmanager
def _started(directory: Path, nodes: int) -> Iterator[_Target]:
    """The timeouts of nodes and clients fit every setting, so that no turn has an election or a retry."""
    wait_ns = round(ANSWER_TIMEOUT_S * SECOND)
    config = ClientConfig(
        IN_FLIGHT, request_operations=1, request_timeout_ns=wait_ns, request_timeout_ns_max=wait_ns
    )
    with (
        launched(directory, nodes, disk="40MB/s", nic="40MB/s") as cluster,
        Client(cluster.endpoints(), config=config, timeout=2 * ANSWER_TIMEOUT_S) as client,
    ):
        cluster.tune(heartbeat_ms=500, election_ms_min=8_000, election_ms_max=16_000)
        client.put(b"k", b"")
        yield _Target(cluster, client)


def _put(targets: Sequence[_Target], count: int, value: bytes) -> int:
    futures = [x.client.put_nowait(b"k", value) for _ in range(count) for x in targets]
    for future in futures:
        future.result()
    return len(futures) * len(value)


def _is_equal(frame: ClusterFrame) -> bool:
    return len(frame.caught_up()) == len(frame.nodes)


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield a table and a chart for each setting."""
    text = "SMR is one cluster of n nodes, and WAL is the sum of n nodes that replicate nothing."
    yield Section("SMR and WAL on emulated hardware", [f"{text} {METHOD}"])
    for name, setting in SETTINGS.items():
        rows = report.section(name)
        title = f"{setting.title}: --disk {setting.disk} --nic {setting.nic}"
        (shown,) = table(title, rows, {"SYSTEM": "system", "NODES": "nodes", **COLUMNS})
        yield replace(shown, charts=[chart_of(rows, "system")])
