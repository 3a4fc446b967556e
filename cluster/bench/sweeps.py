"""Draws a sweep with the charts of the benches."""

import math
from collections.abc import Mapping
from typing import Final

from cluster.bench.charts import Chart, side_by_side
from cluster.common.arguments import check_type
from cluster.emulator.knobs.sweeps import host_warning
from cluster.emulator.knobs.table import KNOBS, READ_KNOBS
from cluster.emulator.status.sweeps import FigureName, Sweep

_TITLES: Final[Mapping[FigureName, str]] = {
    "writes_per_s": "Writes per second",
    "user_mb_per_s": "Payload MB/s",
    "p50_ms": "Median latency in ms",
    "amplification": "Write amplification",
}
_LABEL_PLACES: Final = 1_400
"""The width of a label, of the 10,000 places of the throughput axis."""
_OF_ENGINES: Final[Mapping[FigureName, str]] = {"engine_mb": "Engines' space in MB"}
_OF_READS: Final[Mapping[FigureName, str]] = {
    "reads_per_s": "Reads per second",
    "read_p50_ms": "Median latency of reads in ms",
    "stale_per_s": "Stale answers per second",
}
_OF_TIMERS: Final[Mapping[FigureName, str]] = {
    "leaderless_ms": "Time without a leader in ms",
    "elections_per_min": "Needless elections per minute",
}


def _latency_by_throughput(sweep: Sweep) -> Chart:
    """Beyond saturation the points lie above one another, so only those with room get a label."""
    rates = sweep.throughputs()
    top = max(filter(None, rates), default=1)
    # The last digits keep points of equal throughput apart, and in the order of the sweep.
    places = {
        at: 100 * round(100 * x / top) + at + 1 for at, x in enumerate(rates) if x is not None
    }
    labels, labelled = {}, math.inf
    for at in sorted(places, key=places.__getitem__, reverse=True):
        has_room = places[at] < labelled - _LABEL_PLACES
        labels[places[at]] = f"{rates[at]:,.0f}" if has_room else ""
        labelled = places[at] if has_room else labelled
    curves = {
        name: {places[at]: x.spread.median for at, x in enumerate(curve) if x.spread}
        for name, curve in (("median", sweep.curve("p50_ms")), ("p99", sweep.curve("p99_ms")))
    }
    title = f"Latency in ms against throughput{', emulated' if sweep.is_emulated else ''}"
    notes: dict[str, dict[int, float]] = {sweep.unsteady: {}} if sweep.unsteady else {}
    return Chart(title, curves | notes, "writes/s", labels=labels, to_scale=True)


def sweep_svg(sweep: Sweep) -> str:
    """Return an SVG file with the curves of a sweep: the median at each value, and the lowest and highest run."""
    check_type("sweep", sweep, Sweep, "a Sweep")
    knob, machine = KNOBS[sweep.knob], sweep.machine
    labels = {at: knob.show(value) for at, value in enumerate(sweep.values)}
    legend = f"by {knob.label}: median and range of {sweep.rounds} run{('s' if sweep.rounds > 1 else '')}"
    if len(sweep.turns) < sweep.turns_planned:
        legend = f"by {knob.label}: only {len(sweep.turns)} of {sweep.turns_planned} runs"
    notes: dict[str, dict[int, float]] = (
        {host_warning(sweep) or machine.warning: {}} if machine and machine.warning else {}
    )
    if sweep.unsteady:
        notes[sweep.unsteady] = {}
    charts = [_latency_by_throughput(sweep)] if sweep.knob == "rate" and sweep.turns else []
    titles = (
        _OF_TIMERS if knob.part == "timers" else _OF_READS if knob.name in READ_KNOBS else _TITLES
    )
    for name, title in {**titles, **(_OF_ENGINES if sweep.knob == "engine" else {})}.items():
        spreads = {at: x.spread for at, x in enumerate(sweep.curve(name)) if x.spread}
        curves = {legend: {at: x.median for at, x in spreads.items()}} | notes
        ranges = {at: (x.low, x.high) for at, x in spreads.items()}
        charts.append(
            Chart(
                f"{title}, emulated" if sweep.is_emulated else title,
                curves,
                "",
                linear=True,
                labels=labels,
                spreads=ranges,
            )
        )
    return side_by_side(charts)
