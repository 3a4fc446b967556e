"""The parts of the bench: `records`, `idle` and `metadata`. The client is confluent-kafka with its defaults."""

from __future__ import annotations

import contextlib
import json
import secrets
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import psutil

from cluster.bench.children import ChildError, running
from cluster.bench.dlog.stage import PATIENCE_S, staged
from cluster.bench.page import Section
from cluster.bench.report import BenchReport, commit, judge, median, quotient
from cluster.bench.stage import cpu_seconds
from cluster.dlog.admin import Admin
from cluster.dlog.consumer import Consumer
from cluster.local import LocalCluster
from cluster.spec import require_extra
from cluster.supervisor.children.processes import module_environment
from cluster.system.exits import CommandError, Exit
from cluster.view import dlog as view
from node.limits import KIB

KAFKA, NATIVE = "confluent-kafka", "raftdeck dlog"
TOPICS: Final = 10
"""They share the partitions of the part `metadata`."""
_SETTLE_S: Final = 1.0

Row = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Settings:
    """`records` and `seconds` are one turn of the parts `records` and `idle`."""

    directory: Path
    parts: Sequence[str] = ("records", "idle", "metadata")
    rounds: int = 5
    records: int = 200_000
    seconds: float = 5.0
    partitions: int = 1_000


def kafka(settings: Settings, say: Callable[[str], None]) -> BenchReport:
    """Run the bench. Raises `CommandError`, with `Exit.FAILED` for a wrong answer. No figure has a goal."""
    require_extra("kafka", "kafka")
    require_extra("peers", "confluent_kafka")
    parts = {"records": _records, "idle": _idle, "metadata": _metadata}
    rows: list[Row] = []
    with running(settings.directory, 12 * KIB * settings.records, say) as facts:
        for part in dict.fromkeys(settings.parts):
            with staged(settings.directory, 3, kafka=True, kafka_port=0) as (cluster, admin):
                turns, found = parts[part](cluster, admin, settings), list[Row]()
                for number in range(1, settings.rounds + 1):
                    say(f"{part}: round {number} of {settings.rounds}")
                    found += ({"who": who, **turn()} for who, turn in turns.items())
            rows += ({"section": part, **_medians(found, who)} for who in turns)
    by_name, ratios = {(row["section"], row["who"]): row for row in rows}, []
    for name in ("produce", "consume") if "records" in settings.parts else ():
        rates = (by_name["records", who][f"{name}_per_s"] for who in (KAFKA, NATIVE))
        ratios.append(judge(f"{name}_vs_dlog", quotient(*rates), None))
    return BenchReport("kafka", rows, ratios, facts, commit())


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the tables of a report."""
    tables = {
        "records": (
            "Records of 1 KiB, one partition on three nodes",
            "CPU: the time of all nodes and brokers for each record that is produced.",
            {"produce_per_s": "PRODUCE/s", "produce_cpu_us": "CPU µs", "consume_per_s": "CONSUME/s"},
        ),
        "idle": (
            "An idle cluster",
            "The share of a core that the nodes, the brokers and the supervisor use together.",
            {"cores": "CORES"},
        ),
        "metadata": (
            "Metadata of all topics", "", {"partitions": "PARTITIONS", "ms": "ms"},
        ),
    }  # fmt: skip
    for part, (title, text, columns) in tables.items():
        if rows := report.section(part):
            cells = [[row["who"], *(row[name] for name in columns)] for row in rows]
            yield Section(title, [text] if text else [], ("WHO", *columns.values()), cells)


def _medians(found: Sequence[Row], who: str) -> Row:
    own = [row for row in found if row["who"] == who]
    return {"who": who} | {x: median(row[x] for row in own) for x in own[0] if x != "who"}


def _cpu_s(cluster: LocalCluster) -> float:
    """Return the CPU time of the supervisor, the nodes, the gateway and its brokers."""
    supervisor = psutil.Process(cluster.supervisor_pid)
    return sum(cpu_seconds(x.pid) for x in (supervisor, *supervisor.children(recursive=True)))


def _check(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise CommandError(Exit.FAILED, f"a wrong result: {what} is {found}, and not {expected}")


def _records(
    cluster: LocalCluster, admin: Admin, settings: Settings
) -> dict[str, Callable[[], Row]]:
    """Both sides produce the lines of one file to a new log, and read them back."""
    from cluster.bench.kafka import client

    lines, count = settings.directory / "lines", settings.records
    with lines.open("w") as file:
        file.writelines(f"{secrets.token_hex(KIB // 2)}\n" for _ in range(count))
    servers = cluster.kafka_bootstrap()

    def turn(
        produce: Callable[[str], float], consume: Callable[[str], tuple[int, int, float]]
    ) -> Row:
        name = admin.create(f"bench-{secrets.token_hex(4)}").name
        admin.offsets(name)  # it waits for the sequencer
        before = _cpu_s(cluster)
        produce_s = produce(name)
        cpu_s = _cpu_s(cluster) - before
        _check("the end of the log", admin.offsets(name)[0].stop, count)
        cluster.wait_for(view.is_repaired, PATIENCE_S)
        *found, consume_s = consume(name)
        _check("the number and size of the records", found, [count, count * KIB])
        admin.remove(name)
        return {
            "produce_per_s": count / max(produce_s, 1e-3),
            "produce_cpu_us": 1e6 * cpu_s / count,
            "consume_per_s": count / consume_s,
        }

    turns: dict[str, Callable[[], Row]] = {
        NATIVE: partial(turn, partial(_produce, cluster, lines), partial(_consume, admin)),
        KAFKA: partial(
            turn, partial(client.produce, servers, lines), partial(client.consume, servers, count)
        ),
    }
    turns[KAFKA]()  # until the logs reuse segments
    return turns


def _produce(cluster: LocalCluster, lines: Path, name: str) -> float:
    """Return the seconds that `raftdeck dlog produce` reports. They do not include its start."""
    words = ["dlog", "produce", name, "-c", cluster.spec.name, "--input", str(lines), "--json"]
    ended = subprocess.run(
        [sys.executable, "-P", "-m", "dashboard.cli.main", *words, "--timeout", str(PATIENCE_S)],
        capture_output=True, text=True, check=False, env=module_environment(),
    )  # fmt: skip
    if ended.returncode:
        raise ChildError(f"raftdeck dlog produce: {ended.stderr.strip()}")
    return float(json.loads(ended.stdout)["seconds"])


def _consume(admin: Admin, name: str) -> tuple[int, int, float]:
    count = size = 0
    with Consumer(admin.endpoints, name, follow=False) as consumer:
        began = time.monotonic()
        while not consumer.has_ended:
            entries = consumer.poll()
            count += len(entries)
            size += sum(len(entry.value or b"") for entry in entries)
        return count, size, time.monotonic() - began


def _idle(cluster: LocalCluster, admin: Admin, settings: Settings) -> dict[str, Callable[[], Row]]:
    from cluster.bench.kafka import client

    def turn(consumer: Callable[[], contextlib.AbstractContextManager[None]]) -> Row:
        with consumer():
            time.sleep(min(_SETTLE_S, settings.seconds))
            before, began = _cpu_s(cluster), time.monotonic()
            time.sleep(settings.seconds)
            return {"cores": (_cpu_s(cluster) - before) / (time.monotonic() - began)}

    waiting = partial(client.waiting, cluster.kafka_bootstrap(), admin.create("idle").name)
    return {
        "no client": partial(turn, contextlib.nullcontext),
        "one waiting consumer": partial(turn, waiting),
    }


def _metadata(
    cluster: LocalCluster, admin: Admin, settings: Settings
) -> dict[str, Callable[[], Row]]:
    from cluster.bench.kafka import client

    each = max(1, settings.partitions // TOPICS)
    for number in range(TOPICS):
        admin.offsets(admin.create(f"topic-{number}", each).name)

    def turn() -> Row:
        led, seconds = client.metadata(cluster.kafka_bootstrap())
        _check("the number of partitions with a leader", led, TOPICS * each)
        return {"partitions": led, "ms": 1e3 * seconds}

    return {KAFKA: turn}
