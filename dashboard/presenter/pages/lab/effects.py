"""What each change of knobs did: the figures before it and after it.

Everything comes from frames and their events, so a replay, another dashboard and a lesson show the same.
A frame's rates look back two seconds, so they mix both states for that long after a change. Changes that
follow each other faster count as one, because nothing between them can be measured.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from statistics import median_low
from typing import Final, NamedTuple

from cluster.knobs.table import KNOBS
from cluster.view.figures import amplification
from cluster.view.frames import Event
from cluster.view.knobs import TUNED
from cluster.view.signs import FAULTS, UNKNOWN
from dashboard.presenter.history import History, Sample
from dashboard.presenter.text import Span, scaled

SETTLE_MS: Final = 2_500
SPAN_MS: Final = 1_500
"""A figure is the median of the frames in this time."""
BURSTS_MS: Final = 10_000
"""Write amplification covers this time, because snapshots and compactions come in bursts."""
SAME: Final = 1.15
"""Figures vary by this factor without any change."""
_TURN: Final = re.compile(r"([^:;]+): ([^;]+) → ([^;]+)(?:; |$)")

Reading = tuple[float | None, ...]
"""A value for each of `FIGURES`; None if it is unknown."""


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
    rate = sample.figures.user_bytes_per_s
    return None if rate is None else rate / 1e6


FIGURES: Final = (
    Figure("writes per second", "writes/s", "", 1, lambda s: s.figures.writes_per_s),
    Figure("latency, median", "latency", " ms", -1, lambda s: s.figures.p50_ms),
    Figure("latency, p99", "p99", " ms", -1, lambda s: s.figures.p99_ms),
    Figure("entries per fsync", "per fsync", "", 1, lambda s: s.batching),
    Figure("user's MB/s", "MB/s", "", 1, _megabytes),
    Figure("write amplification", "amplification", "", -1, lambda s: amplification([s.figures])),
)
_OF_SYNCS: Final = (0, 1, 3)
_OF_BYTES: Final = (0, 4, 5)
_BYTE_KNOBS: Final = {KNOBS[name].label for name in ("value_bytes", "compression", "nodes")}
_CHARTED: Final = {"wait_ms": 1, "value_bytes": 4, "nodes": 4, "compression": 5}
"""The place in `FIGURES` that shows a knob's effect best, if it is not the first."""
_SLOW_KNOBS: Final = {x.label for x in KNOBS.values() if x.needs_restart or x.part == "members"}
_SLOW_STEPS: Final = frozenset({"stopped", "started", "voter", "removed"})
"""Kinds of events that are part of a rolling restart or of a change of members."""
_STEP_GAP_MS: Final = 15_000


class Change(NamedTuple):
    """One or more events of knobs in quick succession. `turns` has the old and new value by label."""

    number: int
    first_ms: int
    last_ms: int
    turns: dict[str, tuple[str, str]]
    steady_ms: int
    """When the figures had settled after the previous change."""
    end_ms: int | None = None
    """When the next change or fault came. Later figures are not the effect of this change."""

    def __str__(self) -> str:
        """Return "sync policy: naive → group"."""
        turns = [
            f"{label}: {old} → {new}" for label, (old, new) in self.turns.items() if old != new
        ]
        return "; ".join(turns) or f"{', '.join(self.turns)}: turned back"

    def explains(self, figure: Figure) -> bool:
        """Tell whether a difference is this change's effect. Amplification also jumps with preallocation."""
        return figure is not FIGURES[-1] or not _BYTE_KNOBS.isdisjoint(self.turns)

    def before(self, history: History) -> Reading:
        """Return the last figures without the change."""
        return reading(
            history, self.first_ms - 1, min(self.steady_ms, self.first_ms - SPAN_MS // 3)
        )

    def after(self, history: History, now_ms: int) -> Reading | None:
        """Return the last figures that show only this change; None if there are none yet."""
        start_ms, end_ms = self.last_ms + SETTLE_MS, self.end_ms - 1 if self.end_ms else now_ms
        return reading(history, end_ms, start_ms) if history.between(start_ms, end_ms) else None


def changes_of(events: Sequence[Event]) -> list[Change]:
    """Return the changes among some events, oldest first."""
    found: list[Change] = []
    for event in events:
        last, at_ms = found[-1] if found and found[-1].end_ms is None else None, event.unix_ms
        if last and _is_step_of(last, event):
            found[-1] = last._replace(last_ms=at_ms)
        elif last and event.kind in FAULTS:
            found[-1] = last._replace(end_ms=at_ms)
        elif event.kind == TUNED:
            turns = {label: (old, new) for label, old, new in _TURN.findall(event.text)}
            steady_ms = found[-1].last_ms + SETTLE_MS if found else 0
            if last and at_ms < steady_ms:
                turns = {label: (last.turns.get(label, x)[0], x[1]) for label, x in turns.items()}
                found[-1] = last._replace(last_ms=at_ms, turns=last.turns | turns)
                continue
            if last:
                found[-1] = last._replace(end_ms=at_ms)
            found.append(Change(len(found) + 1, at_ms, at_ms, turns, steady_ms))
    return found


def _is_step_of(change: Change, event: Event) -> bool:
    is_near = event.kind in _SLOW_STEPS and event.unix_ms < change.last_ms + _STEP_GAP_MS
    return is_near and not _SLOW_KNOBS.isdisjoint(change.turns)


def charted(chosen: int | None, changes: Sequence[Change]) -> int:
    """Return the place in `FIGURES` that the user has chosen, or else the one that suits the last change."""
    if chosen is not None:
        return chosen
    turned = [*changes[-1].turns] if changes else []
    return next((at for name, at in _CHARTED.items() if turned == [KNOBS[name].label]), 0)


def reading(history: History, unix_ms: int, start_ms: int = 0) -> Reading:
    """Return the figures at a moment, from frames after `start_ms`."""
    longer = history.between(max(start_ms, unix_ms - BURSTS_MS), unix_ms)
    # A busy screen skips frames, so the span ends at the last one that it has.
    samples = [one for one in longer if one.unix_ms > longer[-1].unix_ms - SPAN_MS]
    known = ([x for one in samples if (x := figure.of(one)) is not None] for figure in FIGURES[:-1])
    medians = [median_low(values) if values else None for values in known]
    return *medians, amplification(sample.figures for sample in longer) if medians[0] else None


def number(value: float) -> str:
    """Format a figure with at least two digits that count."""
    if value >= 99.95 or not value:
        return scaled(value, 7)
    return f"{value:.1f}" if value >= 0.995 else f"{value:.2g}" if value >= 0.001 else "<0.001"


def factor(figure: Figure, before: float | None, after: float | None) -> Span:
    """Say by which factor a figure has risen or fallen."""
    if not before or not after:
        return "", "text"
    times = max(after / before, before / after)
    if times < SAME:
        return "same", "dim"
    words = f"{times:.1f}" if times < 9.95 else scaled(times, 4)
    is_better = (after - before) * figure.better > 0
    return f"{'↑' if after > before else '↓'} {words}×", "leader" if is_better else "warn"


def effect_spans(change: Change, history: History, now_ms: int) -> list[Span]:
    """Return before and after in one line, for the three figures that this kind of change is about."""
    before, after = change.before(history), change.after(history, now_ms)
    if after is None:
        return [("  not measured" if change.end_ms else "  measuring …", "dim")]
    if not (before[0] or after[0]):
        return [("  no writes measured", "dim")]
    spans: list[Span] = []
    for at in _OF_BYTES if _BYTE_KNOBS & {*change.turns} else _OF_SYNCS:
        figure = FIGURES[at]
        old = figure.show(before[at]).removesuffix(figure.unit)
        spans += [(f"  {figure.short} ", "dim"), (f"{old} → ", "text")]
        spans.append((figure.show(after[at]), "strong"))
    return spans
