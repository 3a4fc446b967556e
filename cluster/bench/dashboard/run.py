"""`bench dashboard`: what the dashboard costs, how fast it reacts to keys, and what it costs the nodes.

Theory of operation. The benchmark starts a cluster of eleven nodes, a process that loads it, and dashboards
on pseudo-terminals of 120 × 36 cells. First it measures full load. Then it watches one dashboard at half load
and at full load. Last it compares the CPU time of the nodes per acknowledged put, with five dashboards and
with none, by turns at 30 % load. Other programs on the machine disturb the times. So their CPU time is
measured too, and a missed limit proves nothing if they were busy.
"""

import contextlib
import random
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, override

from cluster.bench.dashboard.screens import Screen, pump, shut
from cluster.bench.harness import Bench, Needs, Results, Row, Say, by_turns, medians_of
from cluster.bench.page import Section
from cluster.bench.replication.driver import PacedPlan
from cluster.bench.report import BenchReport, Ratio, limit, median, rounded
from cluster.bench.stage import Reading, Stage
from wal.common.quantiles import quantile

NODES: Final = 11
HALF: Final = 0.5
WATCHED: Final = 0.3
DASHBOARDS: Final = 5
OTHERS_MAX: Final = 0.2
"""Part of a core. If other programs use more, a missed limit proves nothing."""
ECHO_TIMEOUT_S: Final = 2.0
SETTLE_S: Final = 1.0
KEY_GAPS_S: Final = (0.15, 0.35)

CPU_MAX: Final = 0.20
KB_PER_S_MAX: Final = 150.0
ECHO_MS_MAX: Final = 100.0
ECHO_FULL_MS_MAX: Final = 120.0
CHANGE_MAX: Final = 0.05


@dataclass(frozen=True, slots=True)
class PerOperation:
    """The cost of one acknowledged put on all nodes together."""

    frames: float
    bytes: float
    cpu_us: float
    admin_frames: float
    """Bytes of the lane for the nodes' status. They are in `frames` too."""


def change(without: Sequence[float], beside: Sequence[float]) -> float | None:
    """Return how much a median grew, as a fraction; None if one is missing."""
    before, after = median(without), median(beside)
    return None if after is None or not before else after / before - 1


@dataclass(frozen=True, slots=True)
class DashboardBench(Bench):
    """How long and how often. The files are in `directory`, and removed at the end."""

    name = "dashboard"
    directory: Path
    nodes: int = NODES
    full_s: float = 4.0
    window_s: float = 20.0
    keys: int = 100
    rounds: int = 5
    round_s: float = 8.0
    warm: bool = True

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        return Needs(8_000_000_000, linux=True)

    @override
    def measure(self, say: Say) -> Results:
        """Find the full load, watch one dashboard, and compare five with none."""
        say(f"{self.nodes} nodes: starting and warming up")
        with Stage(self.nodes, self.directory / "ours") as stage:
            if self.warm:
                stage.warm()
            stage.drive(PacedPlan(self.full_s / 2))
            full = stage.drive(PacedPlan(self.full_s))
            rate, rows = full["acked"] / full["seconds"], []
            say(f"full load: {rate:,.0f} puts a second")
            with shown(stage, 1) as (screen,):
                for case, pace in (("half_load", HALF * rate), ("full_load", None)):
                    rows.append(_watch(stage, screen, self, case, pace))
                    say(_told(rows[-1]))
            rows.append(_compare(stage, self, WATCHED * rate, say))
        return Results(rows, ratios(rows))


@contextlib.contextmanager
def shown(stage: Stage, count: int) -> Iterator[list[Screen]]:
    """Open dashboards, and close them afterwards."""
    screens: list[Screen] = []
    try:
        for _ in range(count):
            screens.append(Screen(stage.name))
        for screen in screens:
            screen.wait_shown()
        pump(screens, SETTLE_S)
        yield screens
    finally:
        shut(screens)


# ---- one dashboard -----------------------------------------------------------------------------


def _watch(
    stage: Stage, screen: Screen, bench: DashboardBench, case: str, rate: float | None
) -> dict[str, Any]:
    """Observe a dashboard without keys for a while, then press keys, under one load."""
    keys_s = bench.keys * sum(KEY_GAPS_S) / 2 * 1.5
    seconds = SETTLE_S + bench.window_s + keys_s
    stage.begin(PacedPlan(seconds, rate=rate))
    pump([screen], SETTLE_S)
    whole = before = stage.reading([screen.pid])
    written = screen.bytes_read
    pump([screen], bench.window_s)
    after = stage.reading([screen.pid])
    written = screen.bytes_read - written
    echoes = press(screen, bench.keys, random.Random(1))
    last = stage.reading([screen.pid])
    others = last.others_since(whole)
    seen = stage.end(partial(pump, [screen], 0.02))
    stage.wait_applied()
    passed = after.at_s - before.at_s
    return {
        "case": case,
        "nodes": bench.nodes,
        "ops_per_s": round(seen["acked"] / seen["seconds"], 1),
        "p99_ms": seen["p99_ms"],
        "window_s": round(passed, 2),
        "cpu_of_one_core": round(after.watched_cpu_since(before) / passed, 4),
        "kB_per_s": round(written / passed / 1e3, 2),
        "rss_mb_start": round(before.rss_bytes / 1e6, 1),
        "rss_mb_end": round(after.rss_bytes / 1e6, 1),
        "keys": len(echoes),
        "keys_unseen": sum(each >= ECHO_TIMEOUT_S * 1e3 for each in echoes),
        "key_echo_p50_ms": rounded(quantile(echoes, 0.5), 2),
        "key_echo_p99_ms": rounded(quantile(echoes, 0.99), 2),
        "waited_of_keys": round((last.waited_s - after.waited_s) / (last.at_s - after.at_s), 3),
        "others_of_one_core": round(others, 2),
        "elections": after.term - before.term,
        "unsent": seen["unsent"],
        "errors": seen["errors"],
        "note": note_of(others, after.term - before.term, seen["unsent"], seen["errors"]),
    }


def press(screen: Screen, keys: int, rng: random.Random) -> list[float]:
    """Move the selection back and forth; return the delay of each key in ms.

    A missing echo counts in full.
    """
    echoes = []
    for number in range(keys):
        pump([screen], rng.uniform(*KEY_GAPS_S))
        found = screen.echo_ms(b"kj"[number % 2 :][:1], ECHO_TIMEOUT_S)
        echoes.append(ECHO_TIMEOUT_S * 1e3 if found is None else found)
    return echoes


def note_of(others: float, elections: int, unsent: int, errors: int) -> str | None:
    """Say what disturbed a measurement; None if nothing did."""
    notes = [f"{others:.2f} cores busy with other things"] if others > OTHERS_MAX else []
    counts = {"elections": elections, "puts not sent in time": unsent, "puts failed": errors}
    return "; ".join(notes + [f"{n} {what}" for what, n in counts.items() if n]) or None


def _told(row: Mapping[str, Any]) -> str:
    return (
        f"{row['case']}: {row['ops_per_s']:,.0f} puts a second; the dashboard takes"
        f" {row['cpu_of_one_core']:.3f} of a core, writes {row['kB_per_s']:.1f} kB/s, answers"
        f" within {row['key_echo_p50_ms']} ms (p99 {row['key_echo_p99_ms']})"
    )


# ---- five dashboards ---------------------------------------------------------------------------


def _compare(stage: Stage, bench: DashboardBench, rate: float, say: Say) -> dict[str, Any]:
    """Measure the cost of a put on the nodes without a dashboard and with five, in turns."""
    others: list[float] = []
    troubles: Counter[str] = Counter()

    def turn(count: int) -> PerOperation:
        with shown(stage, count) as screens:
            pids = [screen.pid for screen in screens]
            before = stage.reading(pids)
            stage.begin(PacedPlan(bench.round_s, rate=rate))
            pump(screens, bench.round_s)
            seen = stage.end(partial(pump, screens, 0.02))
            after = stage.reading(pids)
        stage.wait_applied()
        others.append(after.others_since(before))
        elections = after.term - before.term
        troubles.update(elections=elections, unsent=seen["unsent"], errors=seen["errors"])
        return per_operation(before, after, seen["acked"])

    say("CPU time of the nodes per put, without dashboards and with them")
    sides = {"without": partial(turn, 0), "with": partial(turn, DASHBOARDS)}
    samples = by_turns(sides, bench.rounds, say, lambda cost: f"{cost.cpu_us:.1f} µs")
    return compared(samples, bench.nodes) | {
        "ops_per_s": round(rate, 1),
        "others_of_one_core": round(max(others), 2),
        **troubles,
        "note": note_of(max(others), **troubles),
    }


def per_operation(before: Reading, after: Reading, acked: int) -> PerOperation:
    """Return the cost of each of `acked` puts."""
    each = 1 / max(1, acked)
    return PerOperation(
        frames=(after.frames - before.frames) * each,
        bytes=(after.bytes - before.bytes) * each,
        cpu_us=(after.nodes_cpu_s - before.nodes_cpu_s) * 1e6 * each,
        admin_frames=(after.admin_frames - before.admin_frames) * each,
    )


def compared(samples: Mapping[str, Sequence[PerOperation]], nodes: int) -> dict[str, Any]:
    """Return a row: medians of both sides, the changes, and every round."""
    row: Row = {"case": "five_dashboards", "nodes": nodes, "dashboards": DASHBOARDS}
    rounds = {who: list(map(asdict, taken)) for who, taken in samples.items()}
    for who, own in rounds.items():
        middle, *each = ({k: rounded(v) for k, v in x.items()} for x in (medians_of(own), *own))
        row[who] = middle | {"rounds": each}
    row["changes"] = {
        name: rounded(change(*([x[name] for x in rounds[who]] for who in ("without", "with"))))
        for name in rounds["with"][0]
    }
    return row


# ---- ratios, and for a person ------------------------------------------------------------------


def ratios(rows: Sequence[Mapping[str, Any]]) -> list[Ratio]:
    """Compare every row with its limits.

    Other programs on the machine make times longer. Counted values (bytes, frames) change only with an
    election.
    """
    found: list[Ratio] = []
    for row in rows:
        times, counts = bool(row["note"]), bool(row["elections"])
        if row["case"] == "half_load":
            found += [
                limit("cpu_of_one_core", row["cpu_of_one_core"], CPU_MAX, disturbed=times),
                limit("kB_per_s", row["kB_per_s"], KB_PER_S_MAX, disturbed=counts),
                limit("key_echo_p99_ms", row["key_echo_p99_ms"], ECHO_MS_MAX, disturbed=times),
            ]
        elif row["case"] == "full_load":
            name, value = "key_echo_p99_ms_full_load", row["key_echo_p99_ms"]
            found.append(limit(name, value, ECHO_FULL_MS_MAX, disturbed=times))
        else:
            name, value = "nodes_cpu_per_op_change", row["changes"]["cpu_us"]
            found.append(limit(name, value, CHANGE_MAX, disturbed=times))
    return found


_COLUMNS: Final = (
    "CASE", "OPS/S", "CPU OF A CORE", "KB/S", "ECHO P50 MS", "P99 MS", "RSS MB", "AT END", "NOTE",
)  # fmt: skip
_SHOWN: Final = (
    "ops_per_s", "cpu_of_one_core", "kB_per_s", "key_echo_p50_ms", "key_echo_p99_ms",
    "rss_mb_start", "rss_mb_end",
)  # fmt: skip


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    *single, five = report.rows
    own = [[x["case"].replace("_", " "), *(x[k] for k in _SHOWN), x["note"] or ""] for x in single]
    sides = {"no dashboard": five["without"], f"{five['dashboards']} dashboards": five["with"]}
    nodes = [[text, x["frames"], x["bytes"], x["cpu_us"]] for text, x in sides.items()]
    return [
        Section("Cost of the dashboard", (), _COLUMNS, own),
        Section("Work of the nodes, per put", (), ("CASE", "FRAMES", "BYTES", "CPU µS"), nodes),
    ]
