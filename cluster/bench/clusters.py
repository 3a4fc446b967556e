"""How benches start a cluster of raftdeck, and the measurements that several of them take on it."""

import contextlib
import secrets
import shutil
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import psutil

from cluster.bench.children import ChildError
from cluster.client.api import Client
from cluster.client.types import FOLLOWER, ClientError
from cluster.common.exits import OperationFailedError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from node.config import EVERYBODY
from node.raft.types import NodeId
from node.system.counters import cpu_seconds

READY_TIMEOUT_S: Final = 120.0


def bench_spec(nodes: int, directory: Path, on: str = "", **settings: Any) -> ClusterSpec:
    """Return a new cluster whose data is below `directory`, or `on` the hosts of Ray."""
    name = f"bench-{secrets.token_hex(4)}"
    return ClusterSpec(name, directory / name, nodes, on=on, is_scratch=bool(on), **settings)


def peer_spec(nodes: int, directory: Path, **settings: Any) -> ClusterSpec:
    """Return a new cluster of another product. It shares the bench's private loopback (`Needs.has_servers`)."""
    return bench_spec(nodes, directory, open_to=EVERYBODY, **settings)


@contextlib.contextmanager
def launched(
    directory: Path, nodes: int = 3, program: NodeProgram | None = None, **settings: Any
) -> Iterator[LocalCluster]:
    """Give a cluster that is ready, and remove its files afterwards. A client's error becomes a `ChildError`."""
    make_spec = peer_spec if program and program.server else bench_spec
    spec = make_spec(nodes, directory, **settings)
    try:
        with LocalCluster.launch(spec, program) as cluster:
            cluster.wait_ready(READY_TIMEOUT_S)
            yield cluster
    except ClientError as error:
        raise ChildError(str(error)) from error
    finally:
        shutil.rmtree(spec.data_dir, ignore_errors=True)


def restart_seconds(
    cluster: LocalCluster, client: Client, key: bytes, value: bytes, lost: str = ""
) -> float:
    """Kill a follower, and remove its directory `lost`. Return the time from its start until it serves a stored key."""
    (node,) = cluster.node.kill("follower").nodes
    if lost:
        shutil.rmtree(cluster.spec.node_dir(node) / lost, ignore_errors=True)
    began = time.monotonic()
    cluster.node.start(f"n{node}")
    try:
        item = client.get(key, mode=FOLLOWER, node=NodeId(node)).item
    except ClientError as error:
        raise ChildError(f"n{node} does not answer reads after its restart: {error}") from None
    if item is None or item.value != value:
        raise OperationFailedError(f"a wrong result: n{node} has lost a put in its restart")
    return time.monotonic() - began


def family_cpu_seconds(*pids: int) -> float:
    """Return the CPU time of processes and of all their descendants."""
    below = (child.pid for pid in pids for child in psutil.Process(pid).children(recursive=True))
    return sum(map(cpu_seconds, (*pids, *below)))


def cores_used(pids: Sequence[int], seconds: float, after_s: float) -> float:
    """Wait for `after_s`. Return the cores that processes and their descendants use in the next `seconds`."""
    time.sleep(after_s)
    before, began = family_cpu_seconds(*pids), time.monotonic()
    time.sleep(seconds)
    return (family_cpu_seconds(*pids) - before) / (time.monotonic() - began)
