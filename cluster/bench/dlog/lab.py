"""The data-loss lab: real nodes lose their files, and consumers count what is gone."""

import random
import shutil
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from math import comb
from pathlib import Path
from statistics import fmean
from typing import Any, Final, override

from cluster.bench.dlog.stage import TIMEOUT_S, staged
from cluster.bench.harness import Bench, Needs, Results, Say, Turns
from cluster.bench.page import Section
from cluster.bench.report import BenchReport, limit, required
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.consumer import Consumer
from cluster.client.dlog.errors import DataLossError
from cluster.client.dlog.producer import Producer
from cluster.client.dlog.reader import Reader
from cluster.common.exits import UsageError
from cluster.emulator.status import dlog
from node.dlog.copysets import RULES, Rule, p_loss, p_loss_exact
from node.dlog.host import names
from node.dlog.quorums import Replication
from node.dlog.records import Nodes
from node.limits import MIB

PARTITIONS: Final = 8
BATCHES: Final = 48
"""In each partition, with one record each."""
BLOCK: Final = 12


@dataclass(frozen=True, slots=True)
class DataLossLab(Bench):
    """`kill` of the `nodes` are destroyed in each round."""

    name = "data-loss lab"
    directory: Path
    rules: Sequence[Rule] = RULES
    nodes: int = 9
    kill: int = 3
    copies: int = 3
    rounds: int = 3
    seed: int | None = None

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        if 2 * self.kill >= self.nodes:
            text = f"--kill: at most {(self.nodes - 1) // 2} of {self.nodes} nodes"
            raise UsageError(f"{text}, because Raft needs a majority to keep the epochs")
        return Needs(self.nodes * 32 * MIB)

    @override
    def measure(self, say: Say) -> Results:
        """Each round has a new cluster."""
        rows, chance = [], random.Random(self.seed)
        for number in Turns(self.rounds):
            victims = sorted(chance.sample(range(1, self.nodes + 1), self.kill))
            say(f"round {number} of {self.rounds}: {names(victims)} will lose their files")
            found = _round(self, victims)
            say("  lost records: " + ", ".join(f"{row['section']} {row['lost']}" for row in found))
            rows += found
        wrong = sum(
            abs(x["lost"] - x["doomed"]) + abs(x["records"] - x["read"] - x["lost"]) for x in rows
        )
        return Results(rows, [required(limit("unexplained_records", wrong, 0))])


def _round(bench: DataLossLab, victims: list[int]) -> list[dict[str, Any]]:
    nodes, copies, kill = bench.nodes, bench.copies, bench.kill
    with staged(bench.directory, nodes, dlog_groups=nodes) as (cluster, admin):
        used: dict[str, Counter[Nodes]] = {}
        for rule in dict.fromkeys(bench.rules):
            how = Replication(copies, copies // 2 + 1, 1, rule, BLOCK, max(1, copies - 1))
            _fill(admin, rule, how)
            used[rule] = _copysets(admin, rule)
        cluster.wait_for(dlog.is_repaired, TIMEOUT_S, "not all records have all their copies")
        selector = ",".join(f"n{node}" for node in victims)
        cluster.act("kill", selector)
        for node in victims:
            shutil.rmtree(cluster.spec.node_dir(node))
        cluster.act("remove", selector, logs="stop")
        return [
            {
                "section": name,
                "nodes": nodes,
                "victims": victims,
                "copysets": len(own),
                "p_formula": p_loss(nodes, copies, len(own), kill),
                "p_exact": p_loss_exact(range(1, nodes + 1), own, kill),
                "records": own.total(),
                "expected": own.total() * comb(kill, copies) / comb(nodes, copies),
                "doomed": sum(count for each, count in own.items() if set(each) <= set(victims)),
                **_count(admin, name),
            }
            for name, own in used.items()
        ]


def _fill(admin: Admin, name: str, how: Replication) -> None:
    admin.create(name, PARTITIONS, replication=how)
    with Producer(admin.endpoints, name, timeout=TIMEOUT_S) as producer:
        for _ in range(BATCHES):
            for partition in range(PARTITIONS):
                producer.send(b"precious", partition=partition)
            producer.flush()
    admin.seal(name)  # now Raft knows how many records there must be


def _copysets(admin: Admin, name: str) -> Counter[Nodes]:
    """Read the copyset of each record from its head."""
    log, found = admin.log(name), Counter[Nodes]()
    for number in range(PARTITIONS):
        reader = Reader(admin.session.router, log, number, 0)
        while reader.offset < BATCHES:
            batches = admin.session.submit(partial(reader.read, admin.deadline())).result()
            found.update(batch.head.copyset for batch in batches)
    return found


def _count(admin: Admin, name: str) -> dict[str, int]:
    read = lost = 0
    admin.seal(name, accept_loss=True)
    with Consumer(admin.endpoints, name, follow=False, timeout=TIMEOUT_S) as consumer:
        while not consumer.has_ended:
            try:
                read += len(consumer.poll())
            except DataLossError as gap:
                lost += gap.end - gap.start
    return {"read": read, "lost": lost}


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the table of a report."""
    first, table = report.rows[0], []
    for rule in RULES:
        if rows := report.section(rule):
            figures = ("copysets", "p_formula", "expected", "lost")
            copysets, chance, expected, lost = (fmean(row[x] for row in rows) for x in figures)
            hits = f"{sum(row['lost'] > 0 for row in rows)} of {len(rows)}"
            table.append((rule, round(copysets), 100 * chance, hits, expected, lost))
    texts = (
        (
            "A record is lost if its whole copyset dies. P(LOSS) is the formula's chance that a round loses any"
            " record; WITH LOSS counts the rounds that did. EXPECTED and LOST are records per round."
        ),
        (
            "In the long run, all strategies lose the same number of records. With many copysets, nearly every"
            " failure loses a few. With few copysets, a rare failure loses many."
        ),
    )
    title = f"{len(first['victims'])} of {first['nodes']} nodes destroyed; {first['records']} records in each log"
    yield Section(
        title, texts, ("CASE", "COPYSETS", "P(LOSS) %", "WITH LOSS", "EXPECTED", "LOST"), table
    )
