"""The part `hardware` of `bench replication`: settings in which emulated hardware decides, beside its limit and a real etcd.

Each side of a row gets a new cluster with default settings, and one turn: the hardware does not vary as a processor does.

etcd and the etcd gateway get gRPC on one connection, and the Kafka gateway gets confluent-kafka's default producer.
At a fixed rate, latency counts from when an operation was due. Our producer has at most five batches in flight, so a
record of `far-log` waits a tenth of a round trip for its batch.
"""

import contextlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from cluster.bench.children import ChildError
from cluster.bench.harness import Row, Say
from cluster.bench.peers.etcd import etcd_version, newest_etcd
from cluster.bench.replication.emulated import WARM_S, emulated, run_load
from cluster.bench.replication.senders import LEADER
from cluster.bench.replication.traffic import KEY_BYTES, Load, operations_per_s
from cluster.bench.report import Ratio, judge, limit, quotient, rounded
from cluster.emulator.knobs.presets import PRESETS
from cluster.emulator.status.limits import capacity, commit_ns, group_limit, spread_limit
from node.hardware.notation import read_hardware
from node.limits import KIB
from wal.common.extras import ExtraError, require
from wal.common.quantiles import quantile
from wal.common.quantities import MS

SHARE_MIN: Final = 0.9
OF_ETCD_MIN: Final = 0.95
_EXTRAS: Final = {
    "etcd": [("etcd", "aetcd")],
    "kafka": [("kafka", "kafka"), ("peers", "confluent_kafka")],
}


@dataclass(frozen=True, slots=True)
class Setting:
    """One row. Many callers measure a rate in MB/s; one caller or a fixed rate measures the median in ms."""

    machines: Mapping[str, str]
    load: Load
    api: str = "native"
    nodes: int = 3
    seconds: float = 6
    warm_s: float = WARM_S

    @property
    def is_rate(self) -> bool:
        """Whether its figures are in MB/s."""
        return self.load.callers > 1

    @property
    def has_records(self) -> bool:
        """Whether it writes to one partition of a distributed log, which etcd does not have."""
        return self.api in ("log", "kafka")

    def limit(self) -> tuple[float, str]:
        """Return the best possible figure, and its formula."""
        hardware, nodes = read_hardware(**self.machines), range(1, self.nodes + 1)
        quorum = self.nodes // 2 + 1
        if not self.is_rate:
            ns = 2 * hardware.client_one_way_ns(LEADER) + commit_ns(hardware, nodes, LEADER, quorum)
            return ns / MS, "R + S" if hardware.has_disks else "R"
        if self.load.reads:
            return capacity(hardware, LEADER, "sent") / 1e6, "C"
        if self.has_records:
            found = spread_limit(hardware, nodes, [LEADER], self.nodes)
        else:
            found = group_limit(hardware, nodes, LEADER, quorum)
        return found.bytes_per_s / 1e6, "D" if found.device == "disk" else f"C / {found.copies}"

    def described(self) -> Row:
        """Return the machines and the load in words."""
        load, own = self.load, self.machines
        parts = (f"{name.replace('_', ' ')} {x}" for name, x in own.items() if name != "regions")
        machines = next((name for name, x in PRESETS.items() if x == own), ", ".join(parts))
        what = "records" if self.has_records else "gets" if load.reads else "puts"
        pace = f"{load.per_s:g} a second" if load.per_s else f"{load.callers:,} at a time"
        port = {"etcd": ", etcd gateway", "kafka": ", Kafka gateway"}.get(self.api, "")
        return {
            "machines": machines,
            "load": f"{what} of {load.value_bytes // KIB} KiB, {pace}{port}",
        }


_FAR: Final = {"regions": "a,b,c", "round_trips": "200ms"}
_CLASSROOM: Final = PRESETS["classroom"]
DISK: Final = {"disk": "10MB/s,2ms"}
SETTINGS: Final[Mapping[str, Setting]] = {
    "global-put": Setting(PRESETS["global"], Load(KIB, 1), seconds=4),
    "far-puts": Setting(_FAR, Load(KIB, per_s=100), seconds=4),
    "far-gets": Setting(_FAR, Load(KIB, per_s=100, reads=True, keys=1), seconds=4),
    "far-etcd": Setting(_FAR, Load(KIB, per_s=100), "etcd", seconds=4),
    "card-small": Setting(_CLASSROOM, Load(KIB, 128)),
    "card-large": Setting({"nic": "2MB/s"}, Load(64 * KIB, 8), nodes=5, seconds=12),
    "card-gets": Setting(_CLASSROOM, Load(16 * KIB, 16, reads=True, keys=16), seconds=4),
    "card-etcd": Setting(_CLASSROOM, Load(16 * KIB, 16), "etcd"),
    "disk-small": Setting({"disk": "500kB/s,2ms"}, Load(KIB, 256)),
    "disk-large": Setting(DISK, Load(16 * KIB, 128), seconds=10),
    "far-log": Setting(_FAR, Load(KIB, per_s=100), "log", seconds=4),
    "card-log": Setting(_CLASSROOM, Load(KIB, 256), "log"),
    "disk-log": Setting(DISK, Load(16 * KIB, 128), "log"),
    "card-kafka": Setting(
        _CLASSROOM, Load(KIB, 3_000), "kafka", seconds=24, warm_s=10
    ),  # three of its requests
}


def install_clients(rows: Iterable[str]) -> None:
    """Install the clients that these rows need, while the bench can still reach the network."""
    apis = {SETTINGS[name].api for name in rows if name in SETTINGS}
    if newest_etcd() is not None:
        apis.add("etcd")
    for api in sorted(apis):
        for extra in _EXTRAS.get(api, ()):
            with contextlib.suppress(ExtraError):  # the row says why it was not measured
                require(*extra)


def measure_setting(name: str, directory: Path, seconds: float, say: Say) -> Row:
    """Return the row of a setting. With 0 `seconds`, it takes its own time."""
    setting, notes = SETTINGS[name], []
    best, formula = setting.limit()
    row: Row = {
        "section": "hardware",
        "case": name,
        "nodes": setting.nodes,
        **setting.described(),
        "seconds": seconds or setting.seconds,
        "unit": "MB/s" if setting.is_rate else "ms",
        "limit": rounded(best),
        "formula": formula,
        "ours": {},
        "etcd": {},
    }
    sides: dict[str, Path | None] = {"ours": None}
    if not setting.has_records and (etcd := newest_etcd()):
        sides["etcd"], row["etcd_version"] = etcd, ".".join(map(str, etcd_version(etcd)))
    elif not setting.has_records:
        notes.append("etcd was not measured: there is none on PATH")
    for who, program in sides.items():
        try:
            row[who] = side = _side(setting, directory, program, row["seconds"])
        except (ChildError, ExtraError) as error:
            notes.append(f"{who} was not measured: {error}")
            continue
        say(f"{name}, {who}: {side['figure']:.4g} {row['unit']}, {side['share']:.2f} of the limit")
        if side["host_problem"]:
            notes.append(f"the computer did not keep up with {who}: {side['host_problem']}")
        if side["elections"]:
            notes.append(f"elections of {who}: {side['elections']}")
    return row | {"note": "; ".join(notes) or None}


def _side(setting: Setting, directory: Path, etcd: Path | None, seconds: float) -> Row:
    api = "etcd" if etcd else setting.api
    for extra in _EXTRAS.get(api, ()):
        require(*extra)
    ports = {api: True, f"{api}_port": 0} if api in _EXTRAS and not etcd else {}
    # Otherwise a partition's group prefers another node, which may be far from the client.
    leader = {"preferred_leader": LEADER} if setting.has_records else {}
    with emulated(directory, setting.nodes, etcd, **setting.machines, **ports, **leader) as cluster:
        run = run_load(cluster, api, setting.load, seconds, setting.warm_s)
    p50, p99 = (quantile((x.ms for x in run.samples), share) for share in (0.5, 0.99))
    best, _ = setting.limit()
    figure, share = p50, quotient(best, p50)
    if setting.is_rate:
        figure = operations_per_s(run.samples) * (KEY_BYTES + setting.load.value_bytes) / 1e6
        share = figure / best
    figures = {"figure": figure, "share": share, "p50_ms": p50, "p99_ms": p99}
    return {name: rounded(x) for name, x in figures.items()} | {
        "elections": run.elections,
        "host_problem": run.host_problem,
    }


def hardware_ratios(row: Mapping[str, Any]) -> Iterator[Ratio]:
    """Yield the goals of a row. An etcd that the host has slowed down is no yardstick."""
    name, ours, etcd = row["case"].replace("-", "_"), row["ours"], row["etcd"]
    is_late = bool(ours.get("host_problem"))
    yield judge(f"{name}_of_limit", ours.get("share"), SHARE_MIN, disturbed=is_late)
    if ours and etcd:
        goal = None if etcd["host_problem"] else OF_ETCD_MIN
        yield judge(f"{name}_vs_etcd", ours["share"] / etcd["share"], goal, disturbed=is_late)
    if ours and row["unit"] == "MB/s":
        yield limit(f"{name}_elections", ours["elections"], 0, disturbed=is_late)
