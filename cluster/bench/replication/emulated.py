"""Starts raftdeck or a real etcd on emulated machines, and watches the cluster while a load runs."""

import contextlib
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final, NamedTuple

from cluster.bench.clusters import READY_TIMEOUT_S, launched
from cluster.bench.harness import temporary
from cluster.bench.peers.side import Product
from cluster.bench.replication.senders import LEADER, SENDERS, move_etcd_leader
from cluster.bench.replication.traffic import Load, Sample, Traffic
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.frames import ClusterFrame

WARM_S: Final = 2.0
LOOK_S: Final = 0.5


class Run(NamedTuple):
    """What a load has seen."""

    samples: list[Sample]
    elections: int
    """By how much the term has grown."""
    host_problem: str
    """Why the figures are the host's; empty if it kept up."""


@contextlib.contextmanager
def emulated(
    directory: Path, nodes: int, etcd: Path | None = None, /, **settings: Any
) -> Iterator[LocalCluster]:
    """Give a cluster that `LEADER` leads. With `etcd`, that program runs behind the proxy, which meters as our nodes do."""
    with temporary(directory / "emulated") as home:
        program = Product(etcd).behind_proxies(home) if etcd else None
        settings |= {"etcd_port": 0} if etcd else {}
        with launched(home, nodes, program, **settings) as cluster:
            leader = cluster.wait_for(lambda x: bool(x.leader()), READY_TIMEOUT_S).leader()
            if etcd is None:
                cluster.node.lead(f"n{LEADER}")
            elif leader and leader != LEADER:
                move_etcd_leader(cluster, leader)
            cluster.wait_for(
                lambda x: x.leader() == LEADER, READY_TIMEOUT_S, f"n{LEADER} does not lead"
            )
            yield cluster


def run_load(
    cluster: LocalCluster, api: str, load: Load, seconds: float, warm_s: float = WARM_S
) -> Run:
    """Warm up, and measure a load through one of `SENDERS`. Raises `ChildError`."""
    ending, term = threading.Event(), _term(cluster.frame())
    with SENDERS[api](cluster, load) as send, ThreadPoolExecutor(1) as pool:
        problem = pool.submit(_host_problem, cluster.run_dir, warm_s, ending)
        try:
            from_s = time.monotonic() + warm_s
            samples = Traffic(send, load).measure(from_s, from_s + seconds)
        finally:
            ending.set()
        return Run(samples, _term(cluster.frame()) - term, problem.result())


def _host_problem(run_dir: Path, after_s: float, ending: threading.Event) -> str:
    """This is stricter than the screen, because a share of 0.9 leaves no time to wait for a core."""
    starved = []
    with LocalCluster(run_dir) as cluster:
        ending.wait(after_s)
        while not ending.wait(LOOK_S):
            frame = cluster.last_frame()
            if (found := frame.emulation) and found.host_problem:
                return found.host_problem
            is_saturated = frame.machine is not None and frame.machine.is_saturated
            starved.append(is_saturated and not (found and found.full))
    return (
        "its cores were busy, and no device was saturated"
        if 2 * sum(starved) > len(starved)
        else ""
    )


def _term(frame: ClusterFrame) -> int:
    return max((x.term for part in frame.nodes if (x := part.group(0))), default=0)
