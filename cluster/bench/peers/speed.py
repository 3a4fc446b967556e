"""etcd and PySyncObj in `bench replication --peers`: with their default settings."""

import shlex
import shutil
import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from cluster.bench.children import wait_until
from cluster.bench.peers.etcd import find_etcd, newest_etcd
from cluster.bench.peers.side import PYSYNCOBJ, STATUS, PeerSide, Product
from cluster.bench.replication.contestants import Case, Sample
from cluster.common.exits import MissingExtraError
from cluster.emulator.spec import require_extra
from wal.common.extras import install_hint

BENCHMARK: Final = "etcd-benchmark"
DRAIN_S: Final = 0.3
"""A server that has applied no put for so long has no more requests."""
ETCD_PUT_BYTES: Final = 256 + 1_024
ETCD_CLIENTS: Final = 1_000
"""Key and value, and the clients, of `etcdctl check perf --load=xl`. It sends at most 15,000 puts a second."""


def require_etcd() -> Path:
    """Return the path of etcd, with etcdctl beside it. Raises `CommandError`."""
    etcd = find_etcd()
    if etcd is None or not etcd.with_name("etcdctl").exists():
        remedy = f"run `apt install etcd-server etcd-client`, or {install_hint('peers')}"
        raise MissingExtraError(f"etcd is missing; {remedy}")
    return etcd


def compared_etcd() -> Path:
    """Return the etcd that benches run. Raises `CommandError`."""
    beside_etcdctl = require_etcd()
    return newest_etcd() or beside_etcdctl


def require_peers() -> Path:
    """Return the path of etcd. Raises `CommandError` if one of the products is not installed."""
    require_extra("peers", "pysyncobj")
    return compared_etcd()


def check_perf(endpoint: str, puts: Callable[[], int], seconds: float) -> float:
    """Return the puts per second of `etcdctl check perf`, once all its clients write.

    `puts` counts them at the server. The tool itself would report only after a minute.
    """
    command = [
        str(require_etcd().with_name("etcdctl")),
        f"--endpoints={endpoint}",
        "check",
        "perf",
        "--load=xl",
        f"--prefix=/turn-{puts()}/",
    ]
    return _rate_under(command, puts, ETCD_CLIENTS, seconds)


def require_benchmark() -> str:
    """Return the path of etcd's own `benchmark`, which uses its Go client. Raises `CommandError`."""
    if (program := shutil.which(BENCHMARK)) is None:
        raise MissingExtraError(
            f"{BENCHMARK} is not on PATH; build go.etcd.io/etcd/v3/tools/benchmark under that name, or run"
            ' in a checkout: eval "$(scripts/servers etcd benchmark)"'
        )
    return program


def _rate_under(command: list[str], puts: Callable[[], int], clients: int, seconds: float) -> float:
    warm = puts() + 3 * clients
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as tool:
        try:
            wait_until(lambda: puts() >= warm, f"`{shlex.join(command)}` writes nothing")
            first, began = puts(), time.monotonic()
            time.sleep(seconds)
            rate = (puts() - first) / (time.monotonic() - began)
        finally:
            tool.kill()
    last = 0
    while last != (last := puts()):  # the server still has requests
        time.sleep(DRAIN_S)
    return rate


class EtcdSide(PeerSide):
    """etcd, loaded by its own tool."""

    def __init__(
        self,
        directory: Path,
        nodes: int = 3,
        *,
        proxies: bool = False,
        power_loss: bool = False,
        network: str | None = None,
    ) -> None:
        super().__init__(
            Product(compared_etcd()),
            directory,
            nodes,
            proxies=proxies,
            power_loss=power_loss,
            network=network,
        )

    def measure(self, seconds: float) -> Sample:
        """Count puts by the revision."""
        leader = self.leader()
        rate = check_perf(self.endpoints[leader], partial(self._revision, leader), seconds)
        return Sample(rate, rate * ETCD_PUT_BYTES / 1e6)

    def measure_writers(self, case: Case, seconds: float) -> Sample:
        """Measure independent writers that share one connection to the leader."""
        leader = self.leader()
        command = [
            require_benchmark(),
            "put",
            f"--endpoints={self.endpoints[leader]}",
            f"--total={10**9}",
            f"--clients={case.outstanding}",
            f"--val-size={case.value_bytes}",
            f"--key-space-size={case.keys}",
            "--sequential-keys",
        ]
        rate = _rate_under(command, partial(self._revision, leader), case.outstanding, seconds)
        return Sample(rate, rate * case.value_bytes / 1e6)

    def _revision(self, node: int) -> int:
        return int(self.ask(node, STATUS)["header"]["revision"])


class SyncObjSide(PeerSide):
    """PySyncObj. It is a library, so the load runs inside its leader. It never syncs its journal."""

    def __init__(self, directory: Path) -> None:
        super().__init__(PYSYNCOBJ, directory)

    def measure(self, case: Case, seconds: float) -> Sample:
        """Drive a case for about `seconds`."""
        rate = self.ask(
            self.leader(),
            "/load",
            seconds=seconds,
            outstanding=case.outstanding,
            value_bytes=case.value_bytes,
            keys=case.keys,
        )["ops_per_s"]
        return Sample(rate, rate * case.value_bytes / 1e6)
