"""What each change of knobs did: the metrics before it and after it.

Everything comes from frames and their events, so a replay, another dashboard and a lesson show the same.
A frame's rates look back two seconds, so they mix both states for that long after a change. Changes that
follow each other faster count as one, because nothing between them can be measured. `cluster.emulator.status.significance` decides
whether a difference counts.

A knob is a setting of the running cluster. To turn it is to change its value. A `Figure` is one metric, such
as writes per second; functions refer to one by its index in `ALL_FIGURES`. `machine` is the CPU load of the computer
during a measurement. A lesson's slide has a caption, which may quote metrics that the lesson has `Measured`.
"""

import re
from collections.abc import Callable, Sequence
from statistics import median_low
from typing import Final, NamedTuple, override

from cluster.emulator.knobs.records import LOG_STEP
from cluster.emulator.knobs.table import KNOBS, READ_KNOBS
from cluster.emulator.status.events import Event
from cluster.emulator.status.figures import amplification
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import TUNED
from cluster.emulator.status.reads import reading_load, reads_of
from cluster.emulator.status.significance import (
    SAME,
    SURE,
    Difference,
    MachineLoad,
    Spread,
    compare,
    mean_load,
    spread_of,
    worst_load,
)
from cluster.emulator.status.sweeps import SWEEP_STEP
from cluster.emulator.status.symbols import FAULTS, UNKNOWN
from dashboard.presenter.history import History, Sample
from dashboard.presenter.text import Span, scaled
from dashboard.presenter.view import Measured, Slide

SETTLE_MS: Final = 2_500
"""For this long after a change, the metrics still include the state before it."""
SPAN_MS: Final = 1_500
"""A metric is the median of the frames in this time."""
BURSTS_MS: Final = 10_000
"""Write amplification covers this time, because snapshots and compactions come in bursts."""
NOISE_MS: Final = 5_000
"""A metric's spread covers this time."""
IDLE_WRITES_PER_S: Final = 2
"""A rate counts the writes of one second. So few say nothing about a cluster's speed."""
_TURN: Final = re.compile(r"([^:;]+): ((?:[^;]|;(?! ))+) → ((?:[^;]|;(?! ))+)(?:; |$)")
"""Matches each "label: old → new" in an event's text. They are separated by "; "."""

Reading = tuple[float | None, ...]
"""A value for each of `ALL_FIGURES`; None if it is unknown."""


class Figure(NamedTuple):
    """A quantity of the whole cluster. `better` is 1 if more is better, and -1 if less is."""

    label: str
    short: str
    unit: str
    better: int
    of: Callable[[Sample], float | None]

    def show(self, value: float | None) -> str:
        """Format a value with its unit."""
        return UNKNOWN if value is None else number(value) + self.unit


def _megabytes(sample: Sample) -> float | None:
    """Return the payload's MB per second; None if unknown."""
    rate = sample.figures.user_bytes_per_s
    return None if rate is None else rate / 1e6


FIGURES: Final = (
    Figure("writes per second", "writes/s", "", 1, lambda sample: sample.figures.writes_per_s),
    Figure("latency, median", "latency", " ms", -1, lambda sample: sample.figures.p50_ms),
    Figure("latency, p99", "p99", " ms", -1, lambda sample: sample.figures.p99_ms),
    Figure(
        "entries per fsync",
        "per fsync",
        "",
        1,
        lambda sample: None if sample.figures.of_records else sample.batching,
    ),
    Figure("payload MB/s", "MB/s", "", 1, _megabytes),
    Figure(
        "write amplification",
        "amplification",
        "",
        -1,
        lambda sample: amplification([sample.figures]),
    ),
)
SPACE: Final = Figure("engines' space", "space", " MB", -1, lambda sample: sample.figures.engine_mb)
READ_FIGURES: Final = (
    Figure("reads per second", "reads/s", "", 1, lambda sample: sample.figures.reads_per_s),
    Figure(
        "latency of reads", "read latency", " ms", -1, lambda sample: sample.figures.read_p50_ms
    ),
    Figure("stale answers/s", "stale/s", "", -1, lambda sample: sample.figures.stale_per_s),
)
TIMER_FIGURES: Final = (
    Figure("time without a leader", "no leader", " ms", -1, lambda _: None),
    Figure("needless elections/min", "elections/min", "", -1, lambda _: None),
)
"""Only a sweep measures them."""
ALL_FIGURES: Final = (*FIGURES, SPACE, *READ_FIGURES, *TIMER_FIGURES)
"""In the order of `cluster.emulator.status.sweeps.FIGURE_NAMES`."""
OF_READS: Final = tuple(map(ALL_FIGURES.index, READ_FIGURES))
OF_TIMERS: Final = tuple(map(ALL_FIGURES.index, TIMER_FIGURES))
_READ_KNOBS: Final = {KNOBS[name].label for name in READ_KNOBS}
_WRITES, _MEDIAN, _P99, _PER_FSYNC, _PAYLOAD, _AMPLIFICATION, _SPACE = range(len(FIGURES) + 1)
"""Indexes into `ALL_FIGURES`."""
_OF_ENGINES: Final = (_WRITES, _AMPLIFICATION, _SPACE)
_OF_SYNCS: Final = (_WRITES, _MEDIAN, _PER_FSYNC)
_OF_BYTES: Final = (_WRITES, _PAYLOAD, _AMPLIFICATION)
_BYTE_KNOBS: Final = {
    KNOBS[name].label for name in ("value_bytes", "compression", "nodes", "engine", "kept_bytes")
}
_HARDWARE_KNOBS: Final = {knob.label for knob in KNOBS.values() if knob.part == "hardware"}
_TIMER_KNOBS: Final = {knob.label for knob in KNOBS.values() if knob.part == "timers"}
_CHARTED: Final = {
    "arrivals": _MEDIAN,
    "client_batching": _PER_FSYNC,
    "load_regions": _MEDIAN,
    "wait_ms": _MEDIAN,
    "value_bytes": _PAYLOAD,
    "nodes": _PAYLOAD,
    "disk": _PAYLOAD,
    "nic": _PAYLOAD,
    "regions": _MEDIAN,
    "round_trips": _MEDIAN,
    "client_region": _MEDIAN,
    "leader_region": _MEDIAN,
    "compression": _AMPLIFICATION,
    "engine": _AMPLIFICATION,
    "kept_bytes": _AMPLIFICATION,
    "read_percent": OF_READS[0],
    "read_mode": OF_READS[1],
}
"""The index in `FIGURES` that shows a knob's effect best, if it is not the first."""
_SLOW_KNOBS: Final = {
    knob.label for knob in KNOBS.values() if knob.needs_restart or knob.part == "members"
}
_SLOW_STEPS: Final = frozenset({"stopped", "started", "voter", "removed"})
"""Kinds of events that are part of a rolling restart or of a membership change."""
_STEP_GAP_MS: Final = 15_000


class Comparison(NamedTuple):
    """What a change did to each of `ALL_FIGURES`, and the worse load of the machine before and after it."""

    differences: tuple[Difference, ...]
    machine: MachineLoad | None


class _Side(NamedTuple):
    """The measurements on one side of a change, before or after it. `is_brief`: they cover less than `SPAN_MS`."""

    spreads: tuple[Spread | None, ...]
    machine: MachineLoad | None
    is_brief: bool

    @classmethod
    def of(cls, history: History, start_ms: int, end_ms: int, shown: Reading) -> _Side:
        """Measure how much each metric varied in a period. `shown` has the values that the page displays."""
        samples = history.between(max(start_ms, end_ms - NOISE_MS), end_ms)
        # Latencies measured at the leader and at the client are not comparable, so keep only the newest kind.
        samples = [
            sample
            for sample in samples
            if sample.figures.at_client == samples[-1].figures.at_client
        ]
        long_period = history.between(max(start_ms, end_ms - BURSTS_MS), end_ms)
        spreads: list[Spread | None] = []
        for figure, value in zip(ALL_FIGURES, shown, strict=True):
            if value is None:
                spreads.append(None)
                continue
            values = list(map(figure.of, samples))
            # Write amplification comes in bursts that most frames miss, so compare two halves of a longer period.
            if figure is FIGURES[-1]:
                halves = long_period[: len(long_period) // 2], long_period[len(long_period) // 2 :]
                values = [amplification(sample.figures for sample in half) for half in halves]
            # Centre the spread on the displayed value, and widen it to include that value.
            low, _, high = spread_of(values) or (value,) * 3
            spreads.append(Spread(min(low, value), value, max(high, value)))
        is_brief = not samples or samples[-1].unix_ms - samples[0].unix_ms < SPAN_MS
        return cls(
            tuple(spreads), mean_load(sample.figures.machine for sample in samples), is_brief
        )

    @property
    def is_idle(self) -> bool:
        """Whether there were too few writes and reads to compare."""
        rates = self.spreads[_WRITES], self.spreads[OF_READS[0]]
        return all(rate is None or rate.median <= IDLE_WRITES_PER_S for rate in rates)


class Change(NamedTuple):
    """One or more events of knobs in quick succession. `turns` has the old and new value by label."""

    number: int
    first_ms: int
    last_ms: int
    turns: dict[str, tuple[str, str]]
    steady_ms: int
    """When the metrics had settled after the previous change."""
    end_ms: int | None = None
    """When the next change or fault came. Later metrics are not the effect of this change."""
    turned_ms: int = 0
    """When a knob last turned. `last_ms` also counts the steps of a restart or of a membership change."""
    measured: Measured | None = None
    """The metrics that a lesson's caption gives for it. They replace those of the history."""

    @override
    def __str__(self) -> str:
        """Return "sync policy: naive → group"."""
        turns = [
            f"{label}: {old} → {new}" for label, (old, new) in self.turns.items() if old != new
        ]
        return "; ".join(turns) or f"{', '.join(self.turns)}: changed back"

    def explains(self, figure: Figure) -> bool:
        """Tell whether this change can be the cause of a difference in `figure`.

        Write amplification (`FIGURES[-1]`) and space also jump by themselves, so they count only for knobs that
        affect the bytes written.
        """
        return figure not in (FIGURES[-1], SPACE) or not _BYTE_KNOBS.isdisjoint(self.turns)

    def before(self, history: History) -> Reading:
        """Return the last metrics without the change."""
        if self.measured and self.measured.before:
            return self.measured.before
        # Start where the previous change had settled, but early enough to cover a few frames.
        return reading(
            history, self.first_ms - 1, min(self.steady_ms, self.first_ms - SPAN_MS // 3)
        )

    def compared(self, history: History, now_ms: int) -> Comparison | None:
        """Compare each metric before and after the change; None if there are no metrics after the change yet."""
        if (after := self.after(history, now_ms)) is None:
            return None
        end_ms = self.end_ms - 1 if self.end_ms else now_ms
        end_ms = min(end_ms, self.measured.until_ms) if self.measured else end_ms
        old = _Side.of(history, self.steady_ms, self.first_ms - 1, self.before(history))
        new = _Side.of(history, self.last_ms + SETTLE_MS, end_ms, after)
        machine = worst_load((old.machine, new.machine))
        # A factor against an idle cluster means nothing. One side is also idle if the load was switched on or off.
        if old.is_idle or new.is_idle or KNOBS["load"].label in self.turns:
            return Comparison((Difference("idle"),) * len(ALL_FIGURES), machine)
        # After a short or disturbed measurement, only a large factor counts as a difference.
        is_doubtful = old.is_brief or new.is_brief or (machine and machine.is_disturbed)
        factor_min = SURE if is_doubtful else SAME
        pairs = zip(old.spreads, new.spreads, strict=True)
        return Comparison(tuple(compare(*spreads, factor_min) for spreads in pairs), machine)

    def after(self, history: History, now_ms: int) -> Reading | None:
        """Return the last metrics that show only this change; None if there are none yet."""
        if self.measured:
            return self.measured.after
        start_ms = self.last_ms + SETTLE_MS
        end_ms = self.end_ms - 1 if self.end_ms else now_ms
        return reading(history, end_ms, start_ms) if history.between(start_ms, end_ms) else None


def changes_of(events: Sequence[Event]) -> list[Change]:
    """Group the knob events among `events` into changes, oldest first.

    A change is ongoing until a sweep, a fault, a seal, split or merge of a log (`LOG_STEP`), or the next change ends
    it.
    """
    changes: list[Change] = []
    last_sweep_ms = 0
    for event in events:
        ongoing = changes[-1] if changes and changes[-1].end_ms is None else None
        at_ms = event.unix_ms
        if event.kind == TUNED and event.step == SWEEP_STEP:  # a sweep has its own display
            if ongoing:
                changes[-1] = ongoing._replace(end_ms=at_ms)
            last_sweep_ms = at_ms
        elif ongoing and _is_step_of(ongoing, event):
            changes[-1] = ongoing._replace(last_ms=at_ms)
        elif ongoing and (event.kind in FAULTS or event.step == LOG_STEP):
            changes[-1] = ongoing._replace(end_ms=at_ms)
        elif event.kind == TUNED:
            turns = _turns_of(event)
            if ongoing and at_ms < ongoing.turned_ms + SETTLE_MS:
                changes[-1] = _with_turns(ongoing, turns, at_ms)
                continue
            # The metrics before this change are valid once the previous change or sweep has settled.
            previous_ms = max(last_sweep_ms, changes[-1].last_ms if changes else 0)
            steady_ms = previous_ms + SETTLE_MS if previous_ms or changes else 0
            if ongoing:
                changes[-1] = ongoing._replace(end_ms=at_ms)
            changes.append(
                Change(len(changes) + 1, at_ms, at_ms, turns, steady_ms, turned_ms=at_ms)
            )
    return changes


def _turns_of(event: Event) -> dict[str, tuple[str, str]]:
    """Parse the old and new value of each knob from an event, by the knob's label."""
    turns = {label: (old, new) for label, old, new in _TURN.findall(event.text)}
    if _HARDWARE_KNOBS.isdisjoint(turns):
        return turns
    # A change of hardware also adapts the timers. That is a side effect, so leave the timers out.
    return {label: values for label, values in turns.items() if label not in _TIMER_KNOBS}


def _with_turns(change: Change, turns: dict[str, tuple[str, str]], at_ms: int) -> Change:
    """Merge later turns of knobs into a change. A knob that turns twice keeps its first old value."""
    merged = dict(change.turns)
    for label, (old, new) in turns.items():
        first_old = merged[label][0] if label in merged else old
        merged[label] = first_old, new
    return change._replace(last_ms=at_ms, turned_ms=at_ms, turns=merged)


def as_measured(changes: Sequence[Change], slide: Slide | None) -> list[Change]:
    """Attach a lesson's own measurements to the changes that it made, so that the page agrees with the lesson's caption."""
    measurements = [measured for measured in slide.measured if measured.after] if slide else []

    def measurement_of(change: Change) -> Measured | None:
        """Return the lesson's measurement whose period contains the change."""
        for measured in measurements:
            if measured.from_ms <= change.first_ms <= measured.until_ms:
                return measured
        return None

    return [change._replace(measured=measurement_of(change)) for change in changes]


def printed(events: Sequence[Event], slide: Slide | None) -> Measured | None:
    """Return the last measurement that a lesson's caption quotes; None if a knob change or a fault has outdated it."""
    if slide is None or not slide.measured:
        return None
    later_kinds = (event.kind for event in events if event.unix_ms > slide.measured[-1].until_ms)
    return (
        None if any(kind == TUNED or kind in FAULTS for kind in later_kinds) else slide.measured[-1]
    )


def _is_step_of(change: Change, event: Event) -> bool:
    """Tell whether an event belongs to the rolling restart or membership change that a knob has begun."""
    is_near = event.kind in _SLOW_STEPS and event.unix_ms < change.last_ms + _STEP_GAP_MS
    return is_near and not _SLOW_KNOBS.isdisjoint(change.turns)


def charted(chosen: int | None, changes: Sequence[Change]) -> int:
    """Return the index of the metric to chart: the user's choice, or else the one that suits the last change.

    A choice among `OF_TIMERS` is ignored, because only a sweep measures those metrics.
    """
    if chosen is not None and chosen not in OF_TIMERS:
        return chosen
    return suited([*changes[-1].turns] if changes else [])


def listed(frame: ClusterFrame | None, changes: Sequence[Change]) -> tuple[int, ...]:
    """Return the indexes in `ALL_FIGURES` of the metrics to list, which depend on the load and the engine."""
    if frame and frame.knobs and frame.knobs.writes_records:
        return _WRITES, _MEDIAN, _PAYLOAD, _P99, _AMPLIFICATION  # records are not Raft entries
    if frame and (reading_load(frame) or reads_of(frame).reads_per_s):
        return _WRITES, _MEDIAN, _PER_FSYNC, *OF_READS
    # If the storage engine writes files or has just changed, its disk space replaces the p99.
    has_files = frame and frame.knobs and frame.knobs.engine != "memory"
    if has_files or (changes and KNOBS["engine"].label in changes[-1].turns):
        return _WRITES, _MEDIAN, _PER_FSYNC, _PAYLOAD, _AMPLIFICATION, _SPACE
    return tuple(range(len(FIGURES)))


def suited(turned: list[str]) -> int:
    """Return the index in `ALL_FIGURES` of the metric that best shows the effect of the knobs with these labels.

    For one knob, `_CHARTED` decides. The default is 0, writes per second.
    """
    if len(turned) > 1 and not _READ_KNOBS.isdisjoint(turned):
        return OF_READS[1]  # the latency of reads
    return next((index for name, index in _CHARTED.items() if turned == [KNOBS[name].label]), 0)


def reading(history: History, unix_ms: int, start_ms: int = 0) -> Reading:
    """Return the value of each metric at `unix_ms`, using only the frames after `start_ms`.

    A value is the median over `SPAN_MS`. Write amplification covers `BURSTS_MS` instead, and space is the newest
    value.
    """
    long_period = history.between(max(start_ms, unix_ms - BURSTS_MS), unix_ms)
    # A busy dashboard skips frames, so count the span back from the newest sample, not from `unix_ms`.
    samples = [
        sample for sample in long_period if sample.unix_ms > long_period[-1].unix_ms - SPAN_MS
    ]
    values: list[float | None] = []
    for figure in ALL_FIGURES:
        known = [value for value in map(figure.of, samples) if value is not None]
        values.append(median_low(known) if known else None)
    has_writes = (values[_WRITES] or 0) > IDLE_WRITES_PER_S
    values[_AMPLIFICATION] = (
        amplification(sample.figures for sample in long_period) if has_writes else None
    )
    values[_SPACE] = SPACE.of(samples[-1]) if samples else None
    return tuple(values)


def number(value: float) -> str:
    """Format a metric with at least two significant digits: "1,234", "5.6", "0.078"."""
    # These limits are the values that round up to 100.0 and to 1.0.
    if value >= 99.95 or not value:
        return scaled(value, width=7)
    if value >= 0.995:
        return f"{value:.1f}"
    return f"{value:.2g}" if value >= 0.001 else "<0.001"


def verdict(figure: Figure, difference: Difference, machine: MachineLoad | None) -> Span:
    """Return a difference as a factor, such as "↑ 2.5×", or one word for why it has none.

    A question mark follows the factor if other programs have disturbed the measurement.
    """
    if difference.ratio is None:
        return "" if difference.outcome == "idle" else difference.outcome, "dim"
    factor = max(difference.ratio, 1 / difference.ratio)
    factor_text = f"{factor:.1f}" if factor < 9.95 else scaled(factor, width=4)
    text = f"{'↑' if difference.ratio > 1 else '↓'} {factor_text}×"
    if machine and machine.is_disturbed:
        return f"{text}?", "dim"
    is_better = (difference.ratio - 1) * figure.better > 0
    # The style of a leader serves as the colour of an improvement.
    return text, "leader" if is_better else "warn"


def caveat(differences: Sequence[Difference], machine: MachineLoad | None) -> Span:
    """Return a note of at most 44 cells on why a comparison has no factors or is unreliable; empty if there is no reason."""
    outcomes = {difference.outcome for difference in differences}
    if outcomes == {"idle"} and not (machine and machine.is_disturbed):
        return "no factors: one side was idle", "dim"
    if machine and machine.warning:
        return machine.warning, "warn"
    if "unsure" in outcomes:
        return "unsure: measured too briefly to tell", "dim"
    return "noise: the metric varies as much by itself" if "noise" in outcomes else "", "dim"


def effect_spans(change: Change, history: History, now_ms: int) -> list[Span]:
    """Return a change's effect in one line, such as "writes/s 900 → 4,000", for the three metrics that suit its knobs."""
    before = change.before(history)
    after = change.after(history, now_ms)
    if after is None:
        return [("  not measured" if change.end_ms else "  measuring …", "dim")]
    is_of_reads = not _READ_KNOBS.isdisjoint(change.turns)
    if not (before[_WRITES] or after[_WRITES] or is_of_reads):
        return [("  no writes measured", "dim")]
    spans: list[Span] = []
    indexes: tuple[int, ...] = _OF_SYNCS
    if KNOBS["engine"].label in change.turns:
        indexes = _OF_ENGINES
    elif is_of_reads:
        indexes = OF_READS
    elif not _BYTE_KNOBS.isdisjoint(change.turns):
        indexes = _OF_BYTES
    for index in indexes:
        figure = ALL_FIGURES[index]
        old = figure.show(before[index]).removesuffix(figure.unit)
        spans += [(f"  {figure.short} ", "dim"), (f"{old} → ", "text")]
        spans.append((figure.show(after[index]), "strong"))
    return spans
