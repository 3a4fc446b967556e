"""The part `writers`: each write is a request of its own, as in the dashboard's load and from a gateway's clients."""

import contextlib
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import psutil

from cluster.bench.clusters import READY_TIMEOUT_S
from cluster.bench.harness import Row, Say
from cluster.bench.peers.speed import EtcdSide
from cluster.bench.replication.contestants import (
    BareSide,
    Case,
    OurSide,
    Sample,
    counters_of,
    sample_of,
    take_turns,
    usage_of,
)
from cluster.emulator.load.live import KEYS
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor import own_load
from node.limits import KIB

NODES: Final = (3, 5)
WRITERS: Final = (8, 64, 1_024)


def measure_own_load(cluster: LocalCluster, writers: int, seconds: float) -> Sample:
    """Measure the load of `tune --load on`, once all its writers are at work."""

    def look() -> tuple[Counter[str], float]:
        frame = cluster.frame()
        parts = sorted(frame.nodes, key=lambda part: part.node != frame.leader())
        pids = [part.process.pid for part in parts if part.process.pid is not None]
        acked = sum(x.snapshot.writes.acked for x in parts if x.snapshot and x.snapshot.writes)
        return counters_of(frame) + usage_of(pids, load) + Counter(acked=acked), time.monotonic()

    cluster.tune(load=True, writers=writers, value_bytes=KIB)
    cluster.wait_for(lambda x: bool(x.load and x.load.writes_per_s), READY_TIMEOUT_S)
    children = psutil.Process(cluster.supervisor_pid).children(recursive=True)
    load = next(child.pid for child in children if own_load.MODULE in " ".join(child.cmdline()))
    before, began = look()
    time.sleep(seconds)
    (after, ended), figures = look(), cluster.frame().load
    cluster.tune(load=False)
    cluster.wait_for(lambda x: not (x.load and x.load.writes_per_s), READY_TIMEOUT_S)
    assert figures is not None
    used = after - before
    seen = {"seconds": ended - began, "acked": used["acked"], "bytes": KIB * used["acked"]}
    latencies = {"p50_ms": figures.p50_ms, "p99_ms": figures.p99_ms}
    return sample_of(seen | latencies, used, cluster.spec.nodes)


def rows(
    directory: Path,
    nodes: int,
    writers: Sequence[int],
    turns: tuple[int, float],
    say: Say,
    *,
    with_etcd: bool,
) -> Iterator[Row]:
    """Yield a row for each number of writers. `turns` has the rounds, and the seconds of each measurement."""
    rounds, seconds = turns
    with contextlib.ExitStack() as stack:
        ours = stack.enter_context(OurSide(nodes, directory / "ours"))
        bare = stack.enter_context(BareSide(nodes, directory / "bare"))
        etcd = stack.enter_context(EtcdSide(directory / "etcd", nodes)) if with_etcd else None
        ours.warm()
        for count in writers:
            case = Case(KIB, count, max(KEYS, count))
            sides = {
                "ours": partial(measure_own_load, ours.cluster, count, seconds),
                "bare_pipe": partial(bare.measure, case, seconds, requests=count),
            }
            if etcd:
                sides["etcd"] = partial(etcd.measure_writers, case, seconds)
            head = {
                "section": "writers",
                "nodes": nodes,
                "case": case.name,
                "value_bytes": KIB,
                "outstanding": count,
                "batch": 1,
                "versions": {"etcd": etcd.version} if etcd else {},
            }
            yield take_turns(head, sides, rounds, say)
