"""`bench dlog`: speed, failover, the load of a sequencer, and quorums."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

from cluster.bench.children import BarePipe, running
from cluster.bench.dlog import jetstream
from cluster.bench.dlog.stage import PATIENCE_S, VALUE, staged
from cluster.bench.page import Section
from cluster.bench.replication.contestants import Case, Say
from cluster.bench.report import BenchReport, commit, judge, limit, median, quotient
from cluster.client.types import ClientError
from cluster.dlog.admin import Admin
from cluster.dlog.consumer import Consumer
from cluster.dlog.errors import TrimmedError
from cluster.dlog.producer import Producer, Receipt
from cluster.local import LocalCluster
from cluster.system.exits import UsageError
from cluster.view import dlog as view
from cluster.view.frames import ClusterFrame
from node.dlog.quorums import Replication
from node.dlog.records import Record
from node.limits import KIB, MIB
from wal.common.extras import install_hint

Row = dict[str, Any]
OUTSTANDING: Final = 1_000
MANY: Final = 64
PHASES: Final = ("detection", "election", "sealing", "recovery", "opening", "client")
QUORUMS: Final = ((3, 2, 1), (3, 2, 2), (3, 3, 1), (3, 1, 3))
"""The document's default (appendix B), and its three examples (§5.3)."""


@dataclass(frozen=True, slots=True)
class Settings:
    """`seconds` is one turn of the part `speed`."""

    directory: Path
    parts: Sequence[str] = ("speed", "failover", "leader", "quorums")
    rounds: int = 5
    seconds: float = 2.0
    on: str = ""
    """Where the nodes run (`ClusterSpec.on`). The bare pipe and the clients always run here."""


def dlog(settings: Settings, say: Say) -> BenchReport:
    """Run the bench. Raises `CommandError`."""
    if settings.on and "failover" in settings.parts:
        text = "the part failover needs one clock for all nodes; leave out --on, or choose another part"
        raise UsageError(text)
    parts = {"speed": _speed, "failover": _failover, "leader": _leader, "quorums": _quorums}
    with running(settings.directory, 4_000 * MIB, say) as facts:
        rows = [{"section": x, **row} for x in settings.parts for row in parts[x](settings, say)]
    found, ratios = {(row["section"], row["who"]): row for row in rows}, []
    if "speed" in settings.parts:
        rates = (found["speed", who]["per_s"] for who in ("raftdeck", "bare pipe"))
        ratios.append(judge("vs_bare_pipe", quotient(*rates), 0.6))
    if "failover" in settings.parts:
        ratios.append(limit("failover_p50_ms", found["failover", "raftdeck"]["total"], 150))
        many = found["failover", f"{MANY} partitions"]["max"]
        ratios.append(limit(f"failover_{MANY}_max_ms", many, 1_000))
    return BenchReport("dlog", rows, ratios, facts, commit()).with_nodes_on(settings.on)


def write_for(producer: Producer, seconds: float) -> float:
    """Keep 1,000 records in flight, in four requests, as the bare pipe does. Return records per second."""
    began, before, flying = time.monotonic(), producer.acknowledged, deque[Receipt]()
    while time.monotonic() < began + seconds:
        flying.append(producer.send_many([Record(VALUE) for _ in range(OUTSTANDING // 4)]))
        for future in flying.popleft().futures if len(flying) == 4 else ():
            future.result()
    producer.flush()
    return (producer.acknowledged - before) / (time.monotonic() - began)


def _speed(settings: Settings, say: Say) -> list[Row]:
    rates: dict[str, list[float]] = {"raftdeck": [], "bare pipe": [], "a consumer": []}
    with (
        staged(settings.directory, 3, settings.on) as (cluster, admin),
        BarePipe(3, settings.directory / "bare") as bare,
    ):
        admin.create("bench", retain_bytes=64 * MIB)
        with Producer(admin.endpoints, "bench", timeout=PATIENCE_S) as producer:
            write_for(producer, 2 * settings.seconds)  # until the logs reuse segments
            for _ in range(settings.rounds):
                rates["raftdeck"].append(write_for(producer, settings.seconds))
                cluster.wait_for(view.is_repaired, PATIENCE_S)
                seen = bare.run(Case.of(KIB, OUTSTANDING).plan(settings.seconds))
                rates["bare pipe"].append(seen["acked"] / seen["seconds"])
                bare.counters()
                with Consumer(admin.endpoints, "bench", follow=False) as consumer:
                    began, count = time.monotonic(), 0
                    while not consumer.has_ended:
                        with contextlib.suppress(TrimmedError):
                            count += len(consumer.poll())
                    rates["a consumer"].append(count / (time.monotonic() - began))
                say(", ".join(f"{who} {its[-1]:,.0f}/s" for who, its in rates.items()))
    return [{"who": who, "per_s": median(its), "rounds": its} for who, its in rates.items()]


def _failover(settings: Settings, say: Say) -> list[Row]:
    sides: dict[str, Callable[[], Row]] = {
        "raftdeck": partial(_kill_sequencer, settings.directory, 1),
        f"{MANY} partitions": partial(_kill_sequencer, settings.directory, MANY),
    }
    if jetstream.program():
        sides["JetStream"] = lambda: {
            "total": jetstream.failover_ms(settings.directory / "nats", 100)
        }
    else:
        say(f"without JetStream: install the package nats-server, and {install_hint('peers')}")
    samples: dict[str, list[Row]] = {who: [] for who in sides}
    for _ in range(settings.rounds):
        for who, measure in sides.items():
            samples[who].append(measure())
        say(", ".join(f"{who} {its[-1]['total']:,.0f} ms" for who, its in samples.items()))
    return [
        {
            "who": who,
            **{x: median(row[x] for row in its) for x in its[0]},
            "max": max(row["total"] for row in its),
        }
        for who, its in samples.items()
    ]


def _led_by_first(cluster: LocalCluster, partitions: int) -> ClusterFrame:
    def is_settled(frame: ClusterFrame) -> bool:
        return [(x.sequencer, x.phase) for x in view.partitions(frame)] == partitions * [
            (1, "active")
        ]

    return cluster.wait_for(is_settled, PATIENCE_S, "n1 does not lead all partitions")


def _kill_sequencer(directory: Path, partitions: int) -> Row:
    """Return the times in ms until every partition has acknowledged a record that was sent after the kill."""
    with staged(directory, 3, preferred_leader=1) as (cluster, admin):
        admin.create("bench", partitions)
        pid = _led_by_first(cluster, partitions).node(1).process.pid
        assert pid is not None
        with Producer(admin.endpoints, "bench", timeout=PATIENCE_S, buffer_bytes=MIB) as producer:
            until = time.monotonic() + 0.5
            while time.monotonic() < until:
                producer.send_many(100 * [Record(VALUE)])
            killed = time.monotonic_ns()
            os.kill(pid, signal.SIGKILL)
            for partition in range(partitions):
                producer.send(VALUE, partition=partition)
            producer.flush()
            acked = time.monotonic_ns()
        last = max(
            (x.began_ns for x in admin.describe("bench").values()), key=lambda x: x["active"]
        )
    times = (
        killed,
        *(last[x] for x in ("electing", "sealing", "recovering", "opening", "active")),
        acked,
    )
    spans = ((end - start) / 1e6 for start, end in pairwise(times))
    return {**dict(zip(PHASES, spans, strict=True)), "total": (acked - killed) / 1e6}


def _leader(settings: Settings, say: Say) -> Iterator[Row]:
    def used(frame: ClusterFrame) -> tuple[int, int]:
        own = frame.node(1).snapshot
        assert own is not None
        sent = sum(lane.bytes_out for lane in own.traffic.lanes if lane.lane != "admin")
        return own.wal.bytes_written + view.reports(frame)[1].written_bytes, sent

    say("the bytes of a sequencer")
    with staged(settings.directory, 4, settings.on, preferred_leader=1) as (cluster, admin):
        for logs, who in enumerate(("stores", "coordinates"), 1):
            admin.create(who, sequencer_stores=who == "stores")
            before = used(_led_by_first(cluster, logs))
            with Producer(admin.endpoints, who, timeout=PATIENCE_S) as producer:
                write_for(producer, settings.seconds / 2)
            after = used(cluster.wait_for(view.is_repaired, PATIENCE_S))
            disk, sent = (
                (b - a) / producer.acknowledged for a, b in zip(before, after, strict=True)
            )
            yield {"who": who, "disk_bytes": disk, "sent_bytes": sent, "io_bytes": disk + sent}


def _quorums(settings: Settings, say: Say) -> list[Row]:
    rows: dict[str, Row] = {}
    for victim in ("n3", "n1"):
        say(f"quorums: {victim} dies")
        with staged(settings.directory, 3, settings.on, preferred_leader=1) as (cluster, admin):
            for quorums in QUORUMS:
                log = admin.create(
                    "N{}-W{}-R{}".format(*quorums), replication=Replication(*quorums)
                )
                found = log.promises((1, 2, 3))
                promised = found.durable, found.writes, found.reads, found.failover
                rows.setdefault(log.name, {"who": log.name, "promised": promised, "worked": []})
                _write_one(admin, log.name)
            _led_by_first(cluster, len(QUORUMS))
            cluster.wait_for(view.is_repaired, PATIENCE_S)
            cluster.act("kill", victim)
            for name, row in rows.items():
                tries = (_write_one, _read_all) if victim == "n3" else (_write_one,)
                row["worked"] += [attempt(admin, name) for attempt in tries]
    return list(rows.values())


def _write_one(admin: Admin, name: str) -> bool:
    with contextlib.suppress(ClientError), Producer(admin.endpoints, name, timeout=1.5) as producer:
        return producer.send(VALUE).result().offset >= 0
    return False


def _read_all(admin: Admin, name: str) -> bool:
    with (
        contextlib.suppress(ClientError),
        Consumer(admin.endpoints, name, follow=False, timeout=1.5) as consumer,
    ):
        return bool(list(consumer))
    return False


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the tables of a report."""
    cells: list[Sequence[Any]]
    if rows := report.section("speed"):
        cells = [(row["who"], row["per_s"], row["per_s"] * KIB / 1e6) for row in rows]
        yield Section(
            "3 nodes, 1 KiB records, 1,000 outstanding", (), ("WHO", "RECORDS/s", "MB/s"), cells
        )
    if rows := report.section("failover"):
        claimed = {
            "who": "claimed (8.7)",
            "detection": 300,
            "election": 200,
            "opening": 150,
            "total": 650,
        }
        columns = ("who", *PHASES, "total", "max")
        text = (
            "Medians in ms, until a record is acknowledged that was sent after the kill. On one machine the"
            " kernel reports the broken connection at once. If a host is silent, detection takes an election"
            " timeout instead. JetStream always waits for its timeout."
        )
        cells = [[row.get(name) for name in columns] for row in (*rows, claimed)]
        yield Section(
            "kill -9 of the sequencer under load", [text], [x.upper() for x in columns], cells
        )
    if rows := report.section("leader"):
        text = "Bytes for each record of 1 KiB, with N = 3. The document claims 99 % less I/O."
        cells = [list(row.values())[1:] for row in rows]
        yield Section(
            "What a sequencer writes and sends", [text], ("WHO", "DISK", "NETWORK", "BOTH"), cells
        )
    if rows := report.section("quorums"):
        text = (
            "How many of 3 nodes may fail, by enumeration. In brackets: whether it worked after one real node"
            " was killed. DISKS may be lost without losing an acknowledged record."
        )
        cells = []
        for row in rows:
            disks, *others = row["promised"]
            tried = zip(others, row["worked"], strict=True)
            cells.append(
                (row["who"], disks, *(f"{n} ({'yes' if ok else 'no'})" for n, ok in tried))
            )
        yield Section(
            "What (N, W, R) promises",
            [text],
            ("CASE", "DISKS", "WRITES", "READS", "FAILOVER"),
            cells,
        )
