"""`bench skew`: how often snapshot isolation breaks if clocks differ, for each source of timestamps.

Four clients run Percolator. Their clocks are spread evenly over the skew. A transaction reads a pair of
counters, and every second one then raises both. So the clients themselves can see each anomaly:

    torn read     the two counters differ
    lost update   two committed transactions have written the same number

A *stale* read misses a commit that was acknowledged before it began. Snapshot isolation allows that.
"""

import secrets
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from random import Random
from typing import Final, override

from cluster.bench.charts import Chart
from cluster.bench.dlog.stage import staged
from cluster.bench.harness import Bench, Needs, Results, Row, Say
from cluster.bench.page import Section
from cluster.bench.report import BenchReport, limit, required
from cluster.client.dlog.errors import AbortedError
from cluster.client.dlog.map import Map
from cluster.client.dlog.percolator.timestamps import SOURCES, Source, Timestamps
from cluster.client.dlog.percolator.transaction import Transaction
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.map import MapClient
from cluster.testing.sim.world.network import LinkProfile
from cluster.testing.sim.world.plan import Plan
from cluster.testing.sim.world.world import World
from node.dlog.loop import Future, Loop
from node.limits import MIB
from wal import SyncPolicy
from wal.common.quantiles import quantile
from wal.common.quantities import MS, SECOND

CLIENTS: Final = 4
PAIRS: Final = 8
WORK_NS_MAX: Final = 6 * MS
"""A client works for up to this time between its two reads."""
_TITLES: Final = {"real": "3 real nodes", "simulated": "3 simulated nodes"}


class _Trial:
    """One source at one skew."""

    def __init__(self, bench: SkewBench, source: Source, skew_ms: int) -> None:
        self._bench, self._source, self._skew_ms = bench, source, skew_ms
        self._counts: Counter[str] = Counter()
        self._written = defaultdict[int, set[int]](set)
        self._times_ms: list[float] = []

    async def run(self, shared: Map) -> Row:
        maps = [shared.ahead(self._skew_ms * n // (CLIENTS - 1)) for n in range(CLIENTS)]
        await shared.loop.gather(self._work(*each) for each in enumerate(maps))
        counts, done = self._counts, len(self._times_ms)
        rates = {
            name: 10_000 * counts[name] / max(1, done) for name in ("anomalies", "stale", "aborted")
        }
        return {
            "who": self._source,
            "skew_ms": self._skew_ms,
            "committed": done,
            **rates,
            "p50_ms": quantile(self._times_ms, 0.5),
        }

    async def _work(self, client: int, shared: Map) -> None:
        loop, chance = shared.loop, Random(client)
        timestamps = Timestamps(shared, self._source, client, self._skew_ms)
        end = loop.now + int(self._bench.seconds * SECOND)
        while len(self._times_ms) < self._bench.transactions and loop.now < end:
            began, transaction = loop.now, Transaction(shared, timestamps, secrets.randbits(62))
            try:
                await self._transact(transaction, loop, chance)
                self._times_ms.append((loop.now - began) / MS)
            except AbortedError:
                self._counts["aborted"] += 1

    async def _transact(self, transaction: Transaction, loop: Loop, chance: Random) -> None:
        pair, writes = chance.randrange(PAIRS), chance.random() < 0.5
        keys = [b"%d/%d/%d" % (self._skew_ms, pair, side) for side in range(2)]
        acknowledged = max(self._written[pair], default=0)
        await transaction.begin()
        first = int(await transaction.get(keys[0]) or 0)
        await loop.sleep(chance.randrange(WORK_NS_MAX))
        low, high = sorted([first, int(await transaction.get(keys[1]) or 0)])
        if writes:
            for key in keys:
                transaction.put(key, b"%d" % (high + 1))
        await transaction.commit()
        self._counts["anomalies"] += low != high or (writes and high + 1 in self._written[pair])
        self._counts["stale"] += low < acknowledged
        if writes:
            self._written[pair].add(high + 1)


class _QuietWorld(World):
    """Three nodes without faults. A message takes 0.1 to 0.3 ms, and a sync 0.2 to 0.5 ms."""

    def __init__(self) -> None:
        plan = Plan(
            seed=1,
            nodes=3,
            groups=1,
            clients=0,
            operations=0,
            keys=0,
            safety_ns=0,
            liveness_ns=0,
            heartbeat_ms=50,
            election_ms_min=150,
            election_ms_max=300,
            faults=(),
            links=LinkProfile(100_000, 200_000, 0, in_order=True),
            policy=SyncPolicy(prepare="append", reserve_bytes=0),
            disk=DiskTimes(sync_min=200_000, sync_spread=300_000),
        )
        super().__init__(plan)
        self._loop = Loop(lambda *_: None)
        self._client = MapClient(self, self.nodes, lambda: self._loop.run(self.heap.now))

    def measure(self, trial: _Trial) -> Row:
        row: Future[Row] = Future()

        async def run() -> None:
            await self._loop.sleep(SECOND)  # until there is a leader
            row.set(await trial.run(self._client.map_for(self._loop)))

        for node in self.nodes.values():
            node.boot()
        self._loop.spawn(run())
        while not row.done:
            self.heap.run_until(self.heap.now + MS // 10)
            self._loop.run(self.heap.now)
        return row.value

    @override
    def _deliver(self, source: int, target: int, frame: object) -> None:
        if target < 0:
            self._client.receive(source, frame)
        else:
            super()._deliver(source, target, frame)


@dataclass(frozen=True, slots=True)
class SkewBench(Bench):
    """Each source runs `transactions` at each skew, but for at most `seconds`."""

    name = "skew"
    directory: Path
    parts: Sequence[str] = tuple(_TITLES)
    skews_ms: Sequence[int] = (0, 1, 3, 10, 30, 100)
    transactions: int = 1_000
    seconds: float = 5.0

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        return Needs(1_000 * MIB)

    @override
    def measure(self, say: Say) -> Results:
        """Run a trial for each part, skew and source."""
        rows = []
        with staged(self.directory, 3) as (_, admin):
            shared = admin.session.map_of(admin.map)
            for part, skew_ms in product(self.parts, self.skews_ms):
                for source in SOURCES:
                    trial = _Trial(self, source, skew_ms)
                    row = (
                        admin.session.run(trial.run, shared)
                        if part == "real"
                        else _QuietWorld().measure(trial)
                    )
                    rows.append({"section": part, **row})
                found = ", ".join(
                    f"{x['who']} {x['anomalies']:,.0f}" for x in rows[-len(SOURCES) :]
                )
                say(f"{part}, {skew_ms} ms: {found}")
        wrong = sum(row["anomalies"] for row in rows if row["who"] != "snowflake")
        return Results(rows, [required(limit("anomalies_of_safe_sources", wrong, 0))])


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the tables and charts of a report."""
    figures = {
        "anomalies": "anomalies per 10,000",
        "stale": "stale reads per 10,000",
        "aborted": "aborts per 10,000",
        "p50_ms": "median duration, ms",
    }
    text = (
        "Each column is a skew of the clocks. The rates are per 10,000 committed transactions. An anomaly is a"
        " torn read or a lost update: snapshot isolation forbids both. It allows stale reads. The document's"
        " source is snowflake."
    )
    for part, title in _TITLES.items():
        if rows := report.section(part):
            curves = {
                name: {
                    str(who): {x["skew_ms"]: x[name] or 0 for x in rows if x["who"] == who}
                    for who in SOURCES
                }
                for name in (*figures, "committed")
            }
            charts = [Chart(words, curves[name], "skew, ms") for name, words in figures.items()]
            cells = [
                (figures.get(name, name), who, *curve.values())
                for name, own in curves.items()
                for who, curve in own.items()
            ]
            columns = ("VALUE", "WHO", *(f"{x} ms" for x in charts[0].places))
            yield Section(f"Percolator on {title}", [text], columns, cells, charts)
