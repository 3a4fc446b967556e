"""`bench start`: what a test or a script waits for.

    up        `raftdeck up --detach` with three new nodes
    etcd      the same with `--etcd`, until the first put; beside three new members of etcd
    restart   from starting a killed follower until it answers a linearizable read
    commands  `kv put` and `status`, beside a Python that only imports the libraries they need

Commands run as processes, as in a shell. Each round measures every case once.
"""

import contextlib
import json
import secrets
import shutil
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, override

from cluster.bench.children import ANSWER_TIMEOUT_S, run_python, wait_until
from cluster.bench.clusters import peer_spec, restart_seconds
from cluster.bench.harness import Bench, Needs, Results, Say, by_turns, temporary, timed
from cluster.bench.page import Columns, Section, spread_of, table
from cluster.bench.peers.etcd import newest_etcd
from cluster.bench.peers.side import Product, started_s
from cluster.bench.report import BenchReport, Ratio, median, quotient
from cluster.client.api import Client
from cluster.client.etcd import Gateway
from cluster.common.files.endpoints import Published
from cluster.emulator.local import LocalCluster, end_cluster_of
from cluster.emulator.spec import require_extra
from cluster.kinds.server.layout import read_layout
from node.limits import MIB

NODES: Final = 3
PYTHON: Final = "python"
ETCD: Final = "etcd"
CASES: Final[Mapping[str, tuple[str, str]]] = {
    "up": ("`up` with 3 nodes", ""),
    "up_etcd": ("`up --etcd` until the first put", ETCD),
    "restart": ("a killed node until its first read", ""),
    "kv_put": ("`kv put`", PYTHON),
    "status": ("`status`", PYTHON),
}
"""By name: the title, and the reference that it is compared with."""
REFERENCES: Final = {ETCD: "three members of etcd", PYTHON: "Python with zmq, msgpack and psutil"}
_KEY, _VALUE = "key", "value"


@dataclass(frozen=True, slots=True)
class StartBench(Bench):
    """The number of rounds. One more round comes first, to fill the caches."""

    name = "start"
    directory: Path
    rounds: int = 15

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        require_extra("etcd", "aetcd")
        return Needs(NODES * 256 * MIB, has_servers=newest_etcd() is not None)

    @override
    def measure(self, say: Say) -> Results:
        """No figure has a goal."""
        if (etcd := newest_etcd()) is None:
            say("etcd is not installed, so `up --etcd` is measured alone")
        turn = partial(_round, self.directory / "round", etcd)
        say("warming up")
        turn()
        (rounds,) = by_turns({"all": turn}, self.rounds, say).values()
        taken = {name: [round(one[name], 4) for one in rounds] for name in rounds[0]}
        rows, ratios = [], []
        for name, (title, reference) in CASES.items():
            seconds, beside = median(taken[name]), median(taken.get(reference, ()))
            rows.append(
                {
                    "section": "start",
                    "case": name,
                    "what": title,
                    "seconds": seconds,
                    "beside": beside and REFERENCES[reference],
                    "beside_seconds": beside,
                    "seconds_rounds": taken[name],
                    "beside_seconds_rounds": taken.get(reference, []),
                }
            )
            if ratio := quotient(seconds, beside):
                ratios.append(Ratio(f"{name}_s_vs_{reference}", round(ratio, 4)))
        return Results(rows, ratios)


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    text = (
        "Times are medians in seconds. etcd waits for a random election timeout, so it needs many rounds."
        " In the ratios, lower is better."
    )
    columns: Columns = {
        "CASE": "what",
        "TIME": "seconds",
        "± %": spread_of("seconds_rounds"),
        "COMPARED WITH": "beside",
        "ITS TIME": "beside_seconds",
        "ITS ± %": spread_of("beside_seconds_rounds"),
    }
    return table("What a script waits for", report.rows, columns, text)


def _round(directory: Path, etcd: Path | None) -> dict[str, float]:
    """Return the seconds of each case and reference."""
    seconds: dict[str, float] = {}
    where = "--cluster", str(directory)
    with scratch(directory):
        seconds["up"], _ = timed(up, directory)
        seconds[PYTHON], _ = timed(run_python, "-c", "import zmq, msgpack, psutil")
        seconds["kv_put"], _ = timed(_raftdeck, "kv", "put", _KEY, _VALUE, *where)
        seconds["status"], _ = timed(_raftdeck, "status", *where)
        with (
            LocalCluster.attach(str(directory)) as cluster,
            Client(cluster.endpoints(), ANSWER_TIMEOUT_S) as client,
        ):
            seconds["restart"] = restart_seconds(cluster, client, _KEY.encode(), _VALUE.encode())
    with scratch(directory):
        up_s, run_dir = timed(up, directory, "--etcd", "--etcd-port", "0")
        seconds["up_etcd"] = up_s + timed(await_put, Published.read(run_dir, "etcd").ports[1])[0]
    if etcd is not None:
        spec = peer_spec(NODES, directory)
        with (
            temporary(directory),
            LocalCluster.launch(spec, Product(etcd).direct(directory)) as cluster,
        ):
            await_put(read_layout(spec.data_dir)[1]["client"].inner)
            seconds[ETCD] = time.time() - started_s(cluster.run_dir)  # without raftdeck's start
    return seconds


@contextlib.contextmanager
def scratch(directory: Path) -> Iterator[None]:
    """Make a directory. Afterwards, stop the cluster that uses it, and remove it."""
    directory.mkdir()
    try:
        yield
    finally:
        end_cluster_of(directory)
        shutil.rmtree(directory)


_raftdeck: Final = partial(
    run_python, "-c", "import sys; from raftdeck.__main__ import main; sys.exit(main())"
)
"""Runs what the installed command runs, also in a checkout that is not installed."""


def up(data_dir: Path, *flags: str) -> Path:
    """Start a cluster, and return its run directory."""
    where = ("--name", f"bench-{secrets.token_hex(4)}", "--data", str(data_dir))
    printed = _raftdeck("up", "--detach", "--json", "--nodes", str(NODES), *where, *flags)
    return Path(json.loads(printed)["run_dir"])


def await_put(port: int) -> None:
    """Wait until an etcd gateway has taken a put."""
    is_stored = partial(Gateway([port]).try_put, _KEY.encode(), _VALUE.encode())
    wait_until(is_stored, f"port {port} does not accept puts")
