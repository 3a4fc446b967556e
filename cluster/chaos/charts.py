"""The charts of a report, as SVG. All share one time axis, and have the faults as bands behind them."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from statistics import fmean
from typing import Final

from cluster.chaos.evidence import CommandRecord
from cluster.chaos.judges import RunResult
from cluster.chaos.last_reads import is_change
from cluster.check.history import Status
from cluster.faults.actions import ACTIONS_BY_NAME
from cluster.view.figures import new_values
from cluster.view.frames import FaultTruth, without_duration
from cluster.view.knobs import TUNED
from cluster.view.page import Element, element
from wal.common.quantiles import quantile

WIDTH: Final = 1_140
LEFT: Final = 76
RIGHT: Final = WIDTH - 20
HEIGHT: Final = 120
LANE: Final = 20
BUCKETS_MAX: Final = 300
BANDS_MAX: Final = 100
"""With more faults, bands would cover the whole chart. Then only the timeline has the faults."""
_TOOLTIP_LINES: Final = 10
_LETTER: Final = 7.3

Points = Sequence[tuple[float, float | None]]
"""Seconds and value. None interrupts the line."""


@dataclass(frozen=True, slots=True)
class Drawing:
    """The content of one SVG chart."""

    elements: Sequence[Element]
    view_box: str


class Charts:
    """Draws one run."""

    def __init__(self, result: RunResult) -> None:
        self._result = result
        self._evidence = result.evidence
        self._seconds = max(result.evidence.seconds, 0.1)
        self._buckets = max(1, min(BUCKETS_MAX, int(self._seconds / 0.2)))
        self._bucket_s = self._seconds / self._buckets
        events = result.evidence.events
        self._changes = [(self._evidence.at(x.unix_ms), x.text) for x in events if x.kind == TUNED]

    def timeline(self) -> Drawing:
        """Draw the faults, the terms, the state of each node, and when writes succeeded."""
        shapes: list[Element] = []
        spans = [(*self._span(fault), fault) for fault in self._evidence.faults.values()]
        lanes = _lanes((begin, end) for begin, end, _ in spans)
        for lane, (begin, end, fault) in zip(lanes, spans, strict=True):
            style = f"{_group(fault)} fault" + ("" if fault.strikes else " idle")
            text = without_duration(fault.text)
            shapes.append(self._bar(begin, end, lane, style, f"{text}: {fault.proof}"))
            shapes.extend(self._caption(begin, end, lane, " ".join(text.split()[1:3])))
        top = max(lanes, default=0) + 1.4
        shapes.append(_label("faults", 0))
        if self._evidence.client:
            shapes += self._command(self._evidence.client, top)
            top += 2.4
        if self._changes:
            shapes += [_label("settings", top), *self._settings(top)]
            top += 1.4
        if terms := list(self._terms(top)):
            shapes += [_label("term", top), *terms]
            top += 1.4
        shapes += self._nodes(top)
        top += max((len(sample.states) for sample in self._evidence.samples), default=0) + 0.4
        if self._result.availability is not None:
            shapes += [
                _label("available", top),
                self._bar(0, self._seconds, top, "up", "writes succeed"),
            ]
            for begin, end in self._result.gaps:
                shapes.append(
                    self._bar(begin, end, top, "gap", f"no write for {end - begin:.2f} s")
                )
                shapes.extend(self._caption(begin, end, top, f"{end - begin:.1f} s"))
            top += 1
        return self._svg(shapes, round(top * LANE))

    def latency(self) -> Drawing:
        """Draw the median and the slowest acknowledged write, at the time at which they began."""
        found = self._bucketed(
            (op.call_ns / 1e9, (op.ret_ns - op.call_ns) / 1e6)
            for op in self._result.history.operations
            if op.status is Status.OK and op.call_ns and op.ret_ns and is_change(op)
        )
        median = [(at, quantile(all_, 0.5)) for at, all_ in found]
        slowest = [(at, max(all_, default=None)) for at, all_ in found]
        return self._milliseconds({"second": slowest, "first": median})

    def figures(self, names: Mapping[str, str], unit: str) -> Drawing:
        """Draw some of `Sample.figures`, by CSS class. The units " ms" and " MB/s" have their own scales."""
        lines, samples = {}, self._evidence.samples
        divisor = 1e6 if unit == " MB/s" else 1
        sampled = {at for at, all_ in self._bucketed((x.at_s, 1) for x in samples) if all_}
        for style, name in reversed([*names.items()]):
            found = self._bucketed(
                (x.at_s, x.figures[name] / divisor) for x in samples if name in x.figures
            )
            lines[style] = [(at, fmean(x) if x else None) for at, x in found if at in sampled]
        if unit == " ms":
            return self._milliseconds(lines)
        return self._linear(lines, "", 0.004) if divisor > 1 else self._linear(lines, unit, 4)

    def _milliseconds(self, lines: Mapping[str, Points]) -> Drawing:
        ticks = {0.1: "0.1 ms", 1: "1 ms", 10: "10 ms", 100: "100 ms", 1_000: "1 s", 10_000: "10 s"}
        return self._lines(lines, ticks, lambda ms: (math.log10(max(ms, 0.1)) + 1) / 5)

    def rate(self) -> Drawing:
        """Draw the operations per second, by how they ended."""
        lines = {}
        for style, status in (
            ("third", Status.INFO),
            ("second", Status.FAIL),
            ("first", Status.OK),
        ):
            ended = (op for op in self._result.history.operations if op.status is status)
            found = self._bucketed(((op.ret_ns or op.call_ns or 0) / 1e9, 1) for op in ended)
            lines[style] = [(at, len(all_) / self._bucket_s) for at, all_ in found]
        return self._linear(lines, "/s")

    def resource(self, name: str, unit: str) -> Drawing:
        """Draw a field of the samples: for the node that has most, and for the supervisor."""
        lines = {}
        for style, letter in (("first", "n"), ("second", "s")):
            found = self._bucketed(
                (sample.at_s, value)
                for sample in self._evidence.samples
                for process, value in getattr(sample, name).items()
                if process.startswith(letter)
            )
            lines[style] = [(at, max(all_)) for at, all_ in found if all_]
        return self._linear(lines, unit)

    # --- parts --------------------------------------------------------------------------

    def _command(self, client: CommandRecord, lane: float) -> Iterator[Element]:
        """Draw the life of a user's command, and below it a mark wherever it printed."""
        connected_s = client.ended_s if client.connected_s is None else client.connected_s
        yield from (_label("command", lane), _label("output", lane + 1))
        for begin, end, style, text in (
            (0, connected_s, "even", "unconnected"),
            (connected_s, client.ended_s, "odd", "connected"),
        ):
            yield self._bar(begin, end, lane, style, text)
            yield from self._caption(begin, end, lane, text)
        step_s = self._seconds / BUCKETS_MAX
        for place, lines in groupby(client.output, key=lambda line: int(line[0] / step_s)):
            text = "\n".join([line for _, line in lines][:_TOOLTIP_LINES])
            yield self._bar(place * step_s, (place + 1) * step_s, lane + 1, "first", text)

    def _settings(self, lane: float) -> Iterator[Element]:
        """Draw a bar from each change of settings to the next one."""
        ends = [*(at_s for at_s, _ in self._changes[1:]), self._seconds]
        for place, ((begin, text), end) in enumerate(zip(self._changes, ends, strict=True)):
            yield self._bar(begin, end, lane, "odd" if place % 2 else "even", text)
            yield from self._caption(begin, end, lane, new_values(text))

    def _terms(self, lane: float) -> Iterator[Element]:
        """Draw a bar for each leader's term in group 0, until a later term has a leader."""
        began: dict[tuple[int, int], float] = {}
        for sample in self._evidence.samples:
            if sample.leaders and max(sample.leaders) > next(reversed(began), (0, 0)):
                began[max(sample.leaders)] = sample.at_s
        ends = [*began.values(), self._seconds][1:]
        for place, (((term, node), begin), end) in enumerate(zip(began.items(), ends, strict=True)):
            title = f"term {term}: {self._evidence.names(node)} leads"
            yield self._bar(begin, end, lane, "odd" if place % 2 else "even", title)
            yield from self._caption(begin, end, lane, f"{term} ({self._evidence.names(node)})")

    def _nodes(self, top: float) -> Iterator[Element]:
        """Draw a lane per node. A new node takes the lane of one that has left."""
        samples, names = self._evidence.samples, self._evidence.names
        lives: dict[int, list[tuple[float, float, str, int | None]]] = defaultdict(list)
        for sample, end in zip(
            samples, [*(s.at_s for s in samples[1:]), self._seconds], strict=False
        ):
            for node in sorted(sample.states, key=names.digit):
                lives[node].append((sample.at_s, end, sample.states[node], sample.terms.get(node)))
        lanes = _lanes((life[0][0], life[-1][1]) for life in lives.values())
        for place, (lane, (node, life)) in enumerate(zip(lanes, lives.items(), strict=True)):
            is_shared = lane in lanes[:place]
            for (state, term), run in groupby(life, key=lambda part: part[2:]):
                parts = list(run)
                span = parts[0][0], parts[-1][1], top + lane
                yield self._bar(*span, state, names(node) + (f" in term {term}" if term else ""))
                words = [names(node)] * is_shared + [f"t{term}"] * bool(term)
                yield from self._caption(*span, " ".join(words))
            if not is_shared:
                yield _label(names(node), top + lane)

    def _bucketed(self, values: Iterable[tuple[float, float]]) -> list[tuple[float, list[float]]]:
        found: dict[int, list[float]] = defaultdict(list)
        for at, value in values:
            found[int(at / self._bucket_s)].append(value)
        return [((n + 0.5) * self._bucket_s, found[n]) for n in range(self._buckets)]

    def _linear(self, lines: Mapping[str, Points], unit: str, top_min: float = 1) -> Drawing:
        highest = max([top_min, *(value or 0 for points in lines.values() for _, value in points)])
        step = _round_step(highest / 4)
        ticks = {n * step: f"{n * step:,.10g}{unit}" for n in range(int(highest / step) + 2)}
        return self._lines(lines, ticks, lambda value: value / max(ticks))

    def _lines(
        self,
        lines: Mapping[str, Points],
        ticks: Mapping[float, str],
        share: Callable[[float], float],
    ) -> Drawing:
        def y(value: float) -> float:
            return round(HEIGHT * (1 - min(1, share(value))), 1)

        shapes, faults = [], self._evidence.faults.values()
        for fault in faults if len(faults) <= BANDS_MAX else ():
            begin, end = map(self._x, self._span(fault))
            size = {"x": begin, "width": max(2, end - begin), "height": HEIGHT}
            text = without_duration(fault.text)
            shapes.append(element("rect", f"{_group(fault)} band", "", tooltip=text, **size))
        for at_s, text in self._changes if len(self._changes) <= BANDS_MAX else ():
            shapes.append(element("path", "change", tooltip=text, d=f"M{self._x(at_s)} 0V{HEIGHT}"))
        for value, text in ticks.items():
            shapes.append(element("path", "lane", d=f"M{LEFT} {y(value)}H{RIGHT}"))
            shapes.append(_label(text, (y(value) - 9) / LANE))
        for style, points in lines.items():
            runs = (run for known, run in groupby(points, lambda p: p[1] is not None) if known)
            path = "".join(
                "M" + "L".join(f"{self._x(at)} {y(v or 0)}" for at, v in run) + "h0" for run in runs
            )
            shapes.append(element("path", f"{style} line", d=path))
        return self._svg(shapes, HEIGHT)

    def _svg(self, shapes: Sequence[Element], height: int) -> Drawing:
        step = _round_step(self._seconds / 12)
        axis = [
            element("text", "soft middle", f"{n * step:g} s", x=self._x(n * step), y=height + 20)
            for n in range(int(self._seconds / step) + 1)
        ]
        return Drawing([*shapes, *axis], f"0 -8 {WIDTH} {height + 30}")

    def _span(self, fault: FaultTruth) -> tuple[float, float]:
        at, ended = self._evidence.at, fault.ended_unix_ms
        return at(fault.began_unix_ms), self._seconds if ended is None else at(ended)

    def _x(self, seconds: float) -> float:
        return round(LEFT + (RIGHT - LEFT) * min(1, max(0, seconds / self._seconds)), 1)

    def _bar(self, begin: float, end: float, lane: float, style: str, title: str) -> Element:
        width = max(self._x(end) - self._x(begin), 1.5 if "fault" in style else 0)
        x, y = self._x(begin), lane * LANE
        return element("rect", style, tooltip=title, x=x, y=y, width=width, height=LANE - 3)

    def _caption(self, begin: float, end: float, lane: float, text: str) -> Iterator[Element]:
        """Write as many words into a bar as fit."""
        while text and len(text) * _LETTER + 6 > self._x(end) - self._x(begin):
            text = text.rpartition(" ")[0]
        if text:
            yield element("text", "inside", text, x=self._x(begin) + 4, y=lane * LANE + 13)


def _group(fault: FaultTruth) -> str:
    return ACTIONS_BY_NAME[fault.action].group


def _label(text: str, lane: float) -> Element:
    return element("text", "soft end", text, x=LEFT - 8, y=lane * LANE + 13)


def _lanes(spans: Iterable[tuple[float, float]]) -> list[int]:
    """Give each span the first lane that is free at its beginning."""
    ends: dict[int, float] = {}
    lanes = []
    for begin, end in spans:
        lanes.append(next((lane for lane, free in ends.items() if free <= begin), len(ends)))
        ends[lanes[-1]] = end
    return lanes


def _round_step(least: float) -> float:
    """Return the next of 1, 2, 5, 10, … (or a tenth of them, and so on)."""
    power = 10.0 ** math.floor(math.log10(least))
    return next(power * factor for factor in (1, 2, 5, 10) if power * factor >= least)
