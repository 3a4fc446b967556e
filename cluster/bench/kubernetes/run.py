"""The two parts of the bench: `written` and `frozen`. Each turn has a new store and a new kube-apiserver.

The writers keep a fixed rate, because a store that commits by a timer, as etcd does, rewrites fewer pages per
object at a higher rate.

`written` counts the bytes that one member gives to the kernel (`wchar`), as `bench engines` does, so it covers
Raft's log and the engine. BadgerDB writes to mapped files in a child, so its own count is added.
The kernel's counter also includes writes to sockets. The measured member is therefore a
follower without clients, which sends only short acknowledgements. It also counts what the device writes, which
is the paper's definition, and divides that among the members. The device counts all other programs too.
"""

import contextlib
import os
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, Final, override

from cluster.bench.children import wait_until
from cluster.bench.clusters import launched
from cluster.bench.harness import Bench, Needs, Results, Row, Say, by_turns, temporary
from cluster.bench.kubernetes.server import ApiServer, missing_program
from cluster.bench.kubernetes.traffic import DATA_BYTES, WRITE_TIMEOUT_S, Traffic, flaws
from cluster.bench.page import Section
from cluster.bench.peers.speed import EtcdSide, require_etcd
from cluster.bench.report import BenchReport, judge, limit, median, quotient, required
from cluster.common.exits import UnfitEnvironmentError
from cluster.emulator.kind.engines import require_engine
from cluster.emulator.spec import require_extra
from node.config import BADGER, ENGINES_WITHOUT_GO
from node.system.counters import device_written_bytes, written_bytes
from wal import SyncPolicy

ETCD: Final = "etcd"
WRITES_PER_S: Final = 50
FROZEN_S: Final = 60
"""kube-apiserver needs up to 40 s to drop a silent member: it pings after 30 s, and waits 10 s for the answer."""
FILL_STEP_BYTES: Final = 64 << 10
"""The log writes zeros ahead of its records. The default step of 4 MiB would be too coarse for a short run."""


@dataclass(frozen=True, slots=True)
class _Members:
    """Three members of either product."""

    endpoints: dict[int, str]
    leader: int
    pid_of: Callable[[int], int | None]
    freeze: Callable[[int], object]
    thaw: Callable[[int], object]
    child_bytes: Callable[[int], int] = lambda _: 0
    """What a child process has written for a member."""

    @property
    def follower(self) -> int:
        return min(self.endpoints.keys() - {self.leader})


@dataclass(frozen=True, slots=True)
class KubernetesBench(Bench):
    """`objects` is the number of ConfigMaps in a turn of `written`. `frozen` uses the first of `engines`."""

    name = "kubernetes"
    directory: Path
    parts: Sequence[str] = ("written", "frozen")
    engines: Sequence[str] = ENGINES_WITHOUT_GO
    objects: int = 2_500
    rounds: int = 5

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        if missing := missing_program():
            raise UnfitEnvironmentError(missing)
        require_etcd()
        require_extra("etcd", "aetcd")
        for engine in self.engines:
            require_engine(engine)
        return Needs(4 << 30, linux="written" in self.parts, has_servers=True)

    @override
    def measure(self, say: Say) -> Results:
        """Run the parts. Each turn is a row."""
        rows: list[Row] = []
        for part in dict.fromkeys(self.parts):
            engines = self.engines if part == "written" else self.engines[:1]
            sides = {who: partial(_turn, self, part, who, say) for who in (ETCD, *engines)}
            rows += chain(*zip(*by_turns(sides, self.rounds, say).values(), strict=True))
        ratios = [required(limit("flaws", sum(len(row["flaws"]) for row in rows), 0))]
        if "frozen" in self.parts:
            ours, real = (_median(rows, "frozen", who, "writes") for who in (self.engines[0], ETCD))
            ratios.append(judge("frozen_writes_vs_etcd", quotient(ours, real), 0.8))
        return Results(rows, ratios)


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the tables of a report."""
    load = f"kube-apiserver is asked for {WRITES_PER_S} new ConfigMaps of {DATA_BYTES:,} bytes a second."
    tables = {
        "written": (
            "Write amplification under Kubernetes",
            (
                "AMPLIFICATION: the bytes that a follower writes, its log included, per byte of their data."
                " DEVICE: the same for the bytes that reach the disk, as the mean of all members."
            ),
            {
                "writes": "OBJECTS",
                "writes_per_s": "OBJECTS/s",
                "amplification": "AMPLIFICATION",
                "device": "DEVICE",
            },
        ),
        "frozen": (
            f"Kubernetes while a follower is frozen for {FROZEN_S} s",
            f"A write that goes to that follower fails after {WRITE_TIMEOUT_S} s.",
            {"writes": "ACKNOWLEDGED", "failed": "FAILED"},
        ),
    }
    for part, (title, text, columns) in tables.items():
        if names := dict.fromkeys(row["who"] for row in report.section(part)):
            cells = [[who, *(_median(report.rows, part, who, x) for x in columns)] for who in names]
            yield Section(title, [f"{load} {text}"], ("WHO", *columns.values()), cells)


def _median(rows: Sequence[Any], part: str, who: str, field: str) -> float | None:
    return median(row.get(field) for row in rows if (row["section"], row["who"]) == (part, who))


def _written(members: _Members, bench: KubernetesBench) -> Row:
    follower = members.pid_of(members.follower)
    assert follower is not None

    def follower_bytes() -> int:
        return written_bytes(follower) + members.child_bytes(members.follower)

    with ApiServer([members.endpoints[members.leader]], bench.directory / "turn/api") as server:
        device_before = _device_bytes(bench.directory)
        before, began = follower_bytes(), time.monotonic()
        with Traffic(server, WRITES_PER_S) as traffic:
            traffic.await_writes(bench.objects)
            rate = len(traffic.acknowledged) / (time.monotonic() - began)
            traffic.finish()
            stored = traffic.listed()
        written = follower_bytes() - before
        device = (_device_bytes(bench.directory) - device_before) / len(members.endpoints)
    return {
        "writes": len(traffic.acknowledged),
        "writes_per_s": round(rate, 1),
        "amplification": round(written / (len(stored) * DATA_BYTES), 2),
        "device": round(device / (len(stored) * DATA_BYTES), 2) or None,
        "flaws": flaws(traffic.acknowledged, traffic.seen, stored),
    }


def _device_bytes(directory: Path) -> int:
    """Flush the page cache, because a node never syncs its engine. Return 0 if the device has no counter."""
    os.sync()
    return device_written_bytes(directory) or 0


def _frozen(members: _Members, bench: KubernetesBench) -> Row:
    with (
        ApiServer(members.endpoints.values(), bench.directory / "turn/api") as server,
        Traffic(server, WRITES_PER_S) as traffic,
    ):
        traffic.await_writes(WRITES_PER_S)
        members.freeze(members.follower)
        writes, failed = len(traffic.acknowledged), len(traffic.refusals)
        time.sleep(FROZEN_S)
        writes, failed = len(traffic.acknowledged) - writes, len(traffic.refusals) - failed
        members.thaw(members.follower)
        traffic.finish()
        found = flaws(traffic.acknowledged, traffic.seen, traffic.listed())
    return {"writes": writes, "failed": failed, "flaws": found}


def _turn(bench: KubernetesBench, part: str, who: str, say: Say) -> Row:
    say(f"{part}: {who}")
    start, measure = _etcd if who == ETCD else _raftdeck, _written if part == "written" else _frozen
    with temporary(bench.directory / "turn") as directory, start(who, directory) as members:
        row = measure(members, bench)
    for flaw in row["flaws"]:
        say(f"{who}: {flaw}")
    return {"section": part, "who": who, **row}


@contextlib.contextmanager
def _etcd(who: str, directory: Path) -> Iterator[_Members]:
    with EtcdSide(directory / who) as side:
        yield _Members(
            side.endpoints,
            side.leader(),
            side.pid_of,
            lambda node: side.cluster.node.pause(f"n{node}"),
            lambda node: side.cluster.node.resume(f"n{node}"),
        )


@contextlib.contextmanager
def _raftdeck(engine: str, directory: Path) -> Iterator[_Members]:
    wal = SyncPolicy(fill_step_bytes=FILL_STEP_BYTES)
    with launched(directory, engine=engine, etcd=True, etcd_port=0, wal=wal) as cluster:

        def child_bytes(node: int) -> int:
            if engine != BADGER:
                return 0
            status = wait_until(
                lambda: cluster.frame().node(node).snapshot, f"n{node} has no status"
            )
            return status.map.written_bytes

        yield _Members(
            cluster.etcd_endpoints(),
            wait_until(lambda: cluster.frame().leader(), "raftdeck has no leader"),
            lambda node: cluster.frame().node(node).process.pid,
            lambda node: cluster.node.pause(f"n{node}"),
            lambda node: cluster.node.resume(f"n{node}"),
            child_bytes,
        )
