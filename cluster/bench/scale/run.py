"""Fits the model to the matrix of `bench replication`, checks it, and predicts.

Every second number of nodes, and one value size, are left out of the fit. The model's errors are those on
these rows. Nothing here is measured: all figures follow from the given report.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Annotated, Any, Final, Literal

import msgspec

from cluster.bench.charts import Chart
from cluster.bench.harness import Row, Say
from cluster.bench.page import Columns, Section, table
from cluster.bench.replication.contestants import size_text
from cluster.bench.report import BenchReport, judge, median
from cluster.bench.scale.model import COSTS, TERMS, LoadCase, cost_of, fit
from cluster.common.exits import UsageError
from cluster.common.text.plain import TextError, read_json
from cluster.testing.sim.world.priced import Price, PricedWorld, Prices
from cluster.testing.sim.world.world import LivenessError
from node.limits import KIB, MIB

NODES: Final = (3, 5, 11, 21, 51, 101)
BATCHES: Final = {100: 250, KIB: 250, 16 * KIB: 63, MIB: 1}
"""The predicted loads: value size, and puts in a request."""
SIMULATED_BYTES_MAX: Final = KIB
"""With larger values, the logs of 101 simulated nodes would take gigabytes of memory."""
ONE_WAY_NS: Final = 50_000
SYNC_NS: Final = 200_000

Model = Mapping[str, Sequence[float]]
_Count = Annotated[int, msgspec.Meta(gt=0, le=1 << 32)]
_Amount = Annotated[float, msgspec.Meta(ge=0, le=1e12)]


@dataclass(frozen=True, slots=True)
class Hosts:
    """What is assumed of a real host, besides one core like those of the measured machine."""

    network_gbit: float = 25
    disk_mb_per_s: float = 2_000

    @property
    def network_bytes_per_s(self) -> float:
        """In each direction."""
        return self.network_gbit * 1e9 / 8


class _Side(msgspec.Struct):
    ops_per_s: Annotated[float, msgspec.Meta(ge=1e-3)]
    cpu_leader: _Amount
    cpu_follower: _Amount | None
    cpu_client: _Amount
    wal_mb_per_s: _Amount
    messages_per_op: _Amount | None


class _Measured(msgspec.Struct):
    """A row of the matrix."""

    nodes: _Count
    batch: _Count
    value_bytes: _Count
    ours: _Side

    def point(self, cost: str) -> tuple[LoadCase, float]:
        """Return the load, and what one put cost; 0 if there is no such cost."""
        ours = self.ours
        per_second = {
            "leader_us": ours.cpu_leader * 1e4,
            "follower_us": (ours.cpu_follower or 0) * 1e4,
            "client_us": ours.cpu_client * 1e4,
            "written_bytes": ours.wal_mb_per_s * 1e6,
            "messages": (ours.messages_per_op or 0) * ours.ops_per_s,
        }
        return LoadCase(self.nodes, self.batch, self.value_bytes), per_second[cost] / ours.ops_per_s


class _Document(msgspec.Struct):
    bench: Literal["replication"]
    rows: list[Row]
    machine: dict[str, Any]
    commit: str | None


def scale(path: Path, hosts: Hosts, nodes: Sequence[int], say: Say) -> BenchReport:
    """Read a report, and predict for `nodes`. Raises `CommandError` if the report is of no use."""
    try:
        document = msgspec.convert(read_json(path), _Document)
        matrix = [row for row in document.rows if row.get("section") == "matrix"]
        costs = list(_fitted(msgspec.convert(matrix, list[_Measured])))
    except (OSError, ValueError, msgspec.DecodeError, TextError) as error:
        why = error if isinstance(error, TextError) else f"{path}: {error}"
        remedy = "make a report with: raftdeck bench replication --only matrix --json > FILE"
        raise UsageError(f"{why}; {remedy}") from None
    model = {row["cost"]: list(row["weights"].values()) for row in costs}
    rows = [{"section": "assumed"} | asdict(hosts), *costs]
    for size, batch in BATCHES.items():
        for shape in (LoadCase(count, batch, size) for count in nodes):
            rows.append(
                predicted(model, hosts, shape) | {"simulated": _simulated(model, hosts, shape, say)}
            )
    ratios = [judge(f"median_error_{row['cost']}", row["median_error"], None) for row in costs]
    return BenchReport("scale", rows, ratios, document.machine, document.commit)


def _fitted(matrix: Sequence[_Measured]) -> Iterator[Row]:
    nodes, sizes = sorted({x.nodes for x in matrix}), sorted({x.value_bytes for x in matrix})
    if min(len(nodes), len(sizes), len({x.batch for x in matrix})) < 3:
        raise ValueError(
            "its matrix needs three numbers of nodes, three value sizes and three batch sizes"
        )
    for cost, places in COSTS.items():
        points = [point for row in matrix if (point := row.point(cost))[1]]
        used = [x for x in points if x[0].nodes in nodes[::2] and x[0].value_bytes != sizes[-2]]
        if not 0 < len(used) < len(points):
            raise ValueError(f"too few of its rows have {cost}")
        weights = fit(used, places)
        errors = [abs(cost_of(weights, x[0]) / x[1] - 1) for x in points if x not in used]
        yield {
            "section": "costs",
            "cost": cost,
            "weights": dict(zip(TERMS, weights, strict=True)),
            "fitted": len(used),
            "checked": len(errors),
            "median_error": median(errors),
            "worst_error": max(errors),
        }


def predicted(model: Model, hosts: Hosts, shape: LoadCase) -> Row:
    """Return the costs of a put, and the speed that the busiest part of real hosts allows."""
    costs = {name: cost_of(weights, shape) for name, weights in model.items()}
    if shape.nodes == 1:
        costs["follower_us"] = 0
    seconds = {
        "processor": max(costs["leader_us"], costs["follower_us"]) / 1e6,
        "network": max(1, shape.nodes - 1) * costs["written_bytes"] / hosts.network_bytes_per_s,
        "disk": costs["written_bytes"] / (hosts.disk_mb_per_s * 1e6),
    }
    busiest = max(seconds, key=seconds.__getitem__)
    rest = {"copied_bytes": shape.copied_bytes, "ops_per_s": 1 / seconds[busiest], "limit": busiest}
    return {"section": "predicted"} | asdict(shape) | costs | rest


def _simulated(model: Model, hosts: Hosts, shape: LoadCase, say: Say) -> Row:
    def price(per_batch_us: float, per_put_us: float, per_kib_us: float) -> Price:
        return Price(per_batch_us * 1e3, per_put_us * 1e3, per_kib_us * 1e3 / KIB)

    if shape.value_bytes > SIMULATED_BYTES_MAX or predicted(model, hosts, shape)["limit"] == "disk":
        return {}
    say(f"simulating {shape.nodes} nodes with values of {size_text(shape.value_bytes)}")
    *leading, per_batch, per_kib = model["leader_us"]
    work = price(*leading), price(per_batch, 0, per_kib), price(*model["follower_us"][:3])
    prices = Prices(*work, hosts.network_bytes_per_s, ONE_WAY_NS, SYNC_NS)
    try:
        return asdict(PricedWorld(shape.nodes, prices, shape.batch, shape.value_bytes).measure())
    except LivenessError as error:
        say(str(error))
        return {}


def sections(report: BenchReport) -> list[Section]:
    """Return the model, the costs of a put, and the predictions."""
    costs, rows, (hosts,) = map(report.section, ("costs", "predicted", "assumed"))
    fitted = Section(
        "The model: costs of a put",
        [
            (
                f"Fitted to {costs[0]['fitted']} measured loads. The errors are those on {costs[0]['checked']} others,"
                " with other numbers of nodes or another value size. F: for each follower."
            )
        ],
        (
            "COST",
            "PER BATCH",
            "PER PUT",
            "PER KIB",
            "F PER BATCH",
            "F PER KIB",
            "MEDIAN ERROR %",
            "WORST %",
        ),
        [
            (x["cost"], *x["weights"].values(), 100 * x["median_error"], 100 * x["worst_error"])
            for x in costs
        ],
    )
    names = ("batch", *COSTS, "copied_bytes")
    each = Section(
        "One put, by the model",
        ["Written bytes are those of one node's log. Copied bytes are counted from the code."],
        ("VALUE", "NODES", *(name.upper().replace("_", " ") for name in names)),
        [(size_text(x["value_bytes"]), x["nodes"], *map(x.get, names)) for x in rows],
    )
    text = (
        "Each node has a host with one core like the measured ones, a network of"
        f" {hosts['network_gbit']:g} Gb/s and a disk of {hosts['disk_mb_per_s']:,g} MB/s. Snapshots, TCP and"
        " encryption would cost more. The simulator runs the code of the nodes with these processor and"
        f" network costs, 1,000 outstanding puts, {ONE_WAY_NS // 1000} µs per way and {SYNC_NS // 1000} µs per sync."
        " It leaves out large values, and loads whose limit is the disk."
    )
    columns: Columns = {
        "VALUE": lambda row: size_text(row["value_bytes"]),
        "NODES": "nodes",
        "MODEL OPS/S": "ops_per_s",
        "MB/S": lambda row: row["ops_per_s"] * row["value_bytes"] / 1e6,
        "LIMIT": "limit",
        "SIMULATED OPS/S": "simulated.ops_per_s",
        "P50 MS": "simulated.p50_ms",
        "ELECTIONS": "simulated.elections",
    }
    (speeds,) = table("Real hosts: predicted, not measured", rows, columns, text)
    charts = [_chart([x for x in rows if x["value_bytes"] == size]) for size in BATCHES]
    return [fitted, each, replace(speeds, charts=charts)]


def _chart(rows: Sequence[Mapping[str, Any]]) -> Chart:
    curves = {
        "model": {x["nodes"]: x["ops_per_s"] for x in rows},
        "simulated": {x["nodes"]: x["simulated"]["ops_per_s"] for x in rows if x["simulated"]},
    }
    return Chart(f"Values of {size_text(rows[0]['value_bytes'])}: puts per second", curves)
