"""The parts of the bench: `calls`, `gateway`, `keys`, `proxy`, `packets` and `watcher`."""

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, override

from cluster.bench.children import Child
from cluster.bench.clusters import launched, restart_seconds
from cluster.bench.engines.worker import key_of
from cluster.bench.etcd.overheads import measure_packets, measure_watcher
from cluster.bench.etcd.proxy import measure_proxy
from cluster.bench.etcd.puts import CLIENTS
from cluster.bench.harness import (
    LEAST_S,
    Bench,
    Needs,
    Results,
    Row,
    Say,
    by_turns,
    mean_seconds,
    medians_of,
    timed,
    with_rounds,
)
from cluster.bench.page import Section
from cluster.bench.peers.speed import EtcdSide, check_perf, require_etcd
from cluster.bench.report import BenchReport, Ratio, judge, limit, median, quotient, spread_percent
from cluster.client.api import Client
from cluster.client.store import Store, with_prefix
from cluster.common.exits import OperationFailedError
from cluster.common.files.endpoints import HOST
from cluster.emulator.kind.engines import require_engine
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import require_extra
from node.config import ENGINES_WITHOUT_GO
from node.kv.history import GRACE_MS
from node.kv.model import Compact, Put, ReadSummary, Select
from wal.common.quantiles import quantile

VALUE_BYTES: Final = 100
BULK: Final = 1_000
HISTORY_BYTES: Final = 64 << 20
"""The default with --etcd."""
PUTS_WHILE_COMPACTING: Final = 300
"""Each of them removes 256 KiB of the history or more, so all of it goes."""
TIMEOUT_S: Final = 300.0
_KEYS_COLUMNS: Final = {
    "engine": "WHO", "puts_per_s": "FILL PUTS/s", "restart_s": "RESTART s", "rebuild_s": "REBUILD s",
    "first_scan_per_s": "FIRST SCAN/s", "scan_per_s": "SCAN/s", "compaction_p99_ms": "PUT p99 ms",
    "compaction_max_ms": "MAX",
}  # fmt: skip
_PROXY_COLUMNS: Final = {
    "who": "WHO", "puts_per_s": "PUTS/s", "single_puts_per_s": "ONE CLIENT", "up_adds_s": "UP ADDS",
}  # fmt: skip
_OF_REAL_ETCD: Final = {
    "proxy": measure_proxy,
    "packets": measure_packets,
    "watcher": measure_watcher,
}
_OF_PUTS: Final = {
    "packets": ("behind the proxies and on packets", "Three members, reached at their ports on loopback."),
    "watcher": ("without and with --power-loss", "Three members without proxies."),
}  # fmt: skip
_CALLS_ROWS: Final = {
    "put_ms": "one put, ms", "get_ms": "one get, ms", "event_ms": "put until its event, ms",
    "create_watch_ms": "creating a watch, ms", "idle_watches_cores": "200 idle watches, cores",
    "no_watches_cores": "no watches, cores",
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class EtcdBench(Bench):
    """`seconds` is one turn of the parts `calls`, `gateway`, `proxy`, `packets` and `watcher`."""

    name = "etcd"
    directory: Path
    parts: Sequence[str] = ("gateway", "keys", "calls", "proxy", "packets", "watcher")
    engines: Sequence[str] = ENGINES_WITHOUT_GO
    keys: int = 1_000_000
    rounds: int = 5
    seconds: float = 5.0
    in_order: bool = False
    """Whether the keys are written in their order. Then neighbours also lie together in memory."""
    least_s: float = LEAST_S

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        has_real_etcd = set(self.parts) != {"keys"}
        if "keys" in self.parts:
            for engine in self.engines:
                require_engine(engine)
        if has_real_etcd:
            require_extra("etcd", "aetcd")
            require_etcd()
        return Needs(10_000 * self.keys, has_servers=has_real_etcd)

    @override
    def measure(self, say: Say) -> Results:
        """Run the parts."""
        rows: list[Row] = []
        ratios: list[Ratio] = []
        if "gateway" in self.parts:
            taken = _gateway(self, say)
            rates = {who: median(own) for who, own in taken.items()}
            rows += [
                {"section": "gateway", "who": who, **with_rounds("puts_per_s", own)}
                for who, own in taken.items()
            ]
            ratios.append(judge("gateway_vs_echo", quotient(rates["raftdeck"], rates["echo"]), 0.6))
            ratios.append(
                judge("gateway_vs_etcd", quotient(rates["raftdeck"], rates["etcd"]), None)
            )
        if "keys" in self.parts:
            for engine in self.engines:
                say(f"{engine}: {self.keys:,} keys")
                row = _many_keys(engine, self)
                rows.append({"section": "keys", "engine": engine, "keys": self.keys, **row})
                ratios += [
                    limit(f"restart_s_{engine}", row["restart_s"], 10),
                    judge(f"scan_keys_per_s_{engine}", row["scan_per_s"], 200_000),
                    limit(f"compaction_p99_ms_{engine}", row["compaction_p99_ms"], 100),
                ]
        if "calls" in self.parts:
            sides = _calls(self, say)
            rows += [{"section": "calls", "who": who, **row} for who, row in sides.items()]
            ratios += [
                judge(f"{name}_vs_{who}", quotient(sides["raftdeck"][name], sides[who][name]), None)
                for name in _CALLS_ROWS
                for who in (("etcd", "echo") if name.endswith("_ms") else ("etcd",))
            ]
        for part, measure in _OF_REAL_ETCD.items():
            if part in self.parts:
                found = measure(self.directory, self.rounds, self.seconds, say)
                rows += found.rows
                ratios += found.ratios
        return Results(rows, ratios)


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the tables of a report."""
    if rows := report.section("gateway"):
        cells = [(x["who"], x["puts_per_s"], spread_percent(x["puts_per_s_rounds"])) for x in rows]
        yield Section("etcdctl check perf --load=xl", (), ("WHO", "PUTS/s", "± %"), cells)
    if rows := report.section("calls"):
        text = (
            "Medians of one Python client that takes the three members in turn. ECHO is one gRPC server"
            " in Python that stores nothing. Cores are those of all processes of a side; each watch has"
            " a stream of its own. In the ratios, lower is better."
        )
        table = [[title, *(row[name] for row in rows)] for name, title in _CALLS_ROWS.items()]
        yield Section("Single calls", [text], ("CASE", *(x["who"].upper() for x in rows)), table)
    if rows := report.section("proxy"):
        text = (
            "PUTS/s: etcdctl check perf --load=xl. ONE CLIENT: one put at a time. UP ADDS: the seconds that"
            " `up --server etcd` takes beyond etcd's own start."
        )
        table = [[row[name] for name in _PROXY_COLUMNS] for row in rows]
        title = f"etcd {rows[0]['version']}, alone and behind raftdeck's proxies"
        yield Section(title, [text], tuple(_PROXY_COLUMNS.values()), table)
    for part, (sides, setting) in _OF_PUTS.items():
        if rows := report.section(part):
            text = f"{setting} Each of {CLIENTS} clients sends one put of 256 bytes at a time."
            cells = [
                (x["who"], x["puts_per_s"], spread_percent(x["puts_per_s_rounds"])) for x in rows
            ]
            title = f"etcd {rows[0]['version']}, {sides}"
            yield Section(title, [text], ("WHO", "PUTS/s", "± %"), cells)
    if rows := report.section("keys"):
        text = (
            "RESTART: from killing a follower until it answers a linearizable read. REBUILD: the same"
            " without the engine's files, as after a power cut. SCAN: keys that a client gets; the first"
            " scan may have to sort them. PUT: single puts while 64 MiB of history are compacted."
        )
        title = f"3 nodes with {rows[0]['keys']:,} keys, and values of {VALUE_BYTES} bytes"
        table = [[row[name] for name in _KEYS_COLUMNS] for row in rows]
        yield Section(title, [text], tuple(_KEYS_COLUMNS.values()), table)


@contextlib.contextmanager
def _servers(directory: Path) -> Iterator[tuple[LocalCluster, Store, EtcdSide, Child]]:
    """Start raftdeck, etcd, and the server that stores nothing."""
    with (
        launched(directory, etcd=True, etcd_port=0) as cluster,
        Client(cluster.endpoints(), TIMEOUT_S) as client,
        EtcdSide(directory / "etcd") as real,
        Child("echo", ["-m", f"{__package__}.echo"], directory / "errors") as echo,
    ):
        yield cluster, Store(client), real, echo


def _calls(bench: EtcdBench, say: Say) -> dict[str, dict[str, float | None]]:
    with _servers(bench.directory) as (cluster, _, real, echo):
        from cluster.bench.etcd.calls import Side, measure  # it needs the extra `etcd`

        sides = (
            Side("raftdeck", [*cluster.etcd_endpoints().values()], [cluster.supervisor_pid]),
            Side("echo", [f"{HOST}:{echo.hear()['port']}"], [echo.pid], stores=False),
            Side("etcd", [*real.endpoints.values()], [*map(real.pid_of, real.endpoints)]),
        )
        say("single calls")
        turns = {side.name: partial(measure, side, bench.seconds) for side in sides}
        taken = by_turns(turns, bench.rounds, say)
    return {who: medians_of(own) for who, own in taken.items()}


def _gateway(bench: EtcdBench, say: Say) -> dict[str, list[float]]:
    seconds = bench.seconds
    with _servers(bench.directory) as (cluster, store, real, echo):
        ours, bare = cluster.etcd_endpoints()[1], f"{HOST}:{echo.hear()['port']}"
        sides: dict[str, Callable[[], float]] = {
            "raftdeck": lambda: check_perf(ours, lambda: store.do(ReadSummary()).revision, seconds),
            "echo": lambda: check_perf(bare, lambda: echo.ask("")["puts"], seconds),
            "etcd": lambda: real.measure(seconds).ops_per_s,
        }
        return by_turns(sides, bench.rounds, say, "{:,.0f} puts/s".format)


def _many_keys(engine: str, bench: EtcdBench) -> Row:
    keys, value = bench.keys, bytes(VALUE_BYTES)
    names = sorted(map(key_of, range(keys))) if bench.in_order else list(map(key_of, range(keys)))
    with (
        launched(bench.directory, engine=engine, history_bytes=HISTORY_BYTES) as cluster,
        Client(cluster.endpoints(), TIMEOUT_S) as client,
    ):
        store, began = Store(client), time.monotonic()
        for first in range(0, keys, BULK):
            client.put_many((key, value) for key in names[first : first + BULK])
        filled_s = time.monotonic() - began
        restarts = [_restart_s(cluster, client) for _ in range(bench.rounds)]
        rebuild_s = _restart_s(cluster, client, lost="engine")
        scan = partial(_scan_s, store, keys)
        first_scan_s = scan()
        scans = [keys / mean_seconds(scan, bench.least_s) for _ in range(bench.rounds)]
        waits = _waits_of_a_compaction(store)
    return {
        "puts_per_s": keys / filled_s,
        "restart_s": median(restarts),
        "rebuild_s": rebuild_s,
        "first_scan_per_s": keys / first_scan_s,
        **with_rounds("scan_per_s", scans),
        "compaction_p99_ms": quantile((1e3 * seconds for seconds in waits), 0.99),
        "compaction_max_ms": 1e3 * max(waits),
    }


def _waits_of_a_compaction(store: Store) -> list[float]:
    """Return the time of the compaction itself, and of each put while the nodes remove the history."""
    first, _ = timed(store.do, Compact(store.do(ReadSummary()).revision))
    time.sleep(GRACE_MS / 1000)
    return [first, *(timed(store.do, Put(key_of(n)))[0] for n in range(PUTS_WHILE_COMPACTING))]


def _restart_s(cluster: LocalCluster, client: Client, lost: str = "") -> float:
    cluster.wait_for(lambda frame: len(frame.caught_up()) == len(frame.nodes), TIMEOUT_S)
    return restart_seconds(cluster, client, key_of(0), bytes(VALUE_BYTES), lost)


def _scan_s(store: Store, keys: int) -> float:
    began = time.monotonic()
    found = store.do(Select(*with_prefix(b""))).items
    if len(found) != keys:
        raise OperationFailedError(f"a scan found {len(found):,} of {keys:,} keys")
    return time.monotonic() - began
