"""The charts of a report, as SVG. All share one time axis, and have the faults as bands behind them."""

import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from statistics import fmean
from typing import Final

from cluster.common.html.axis import (
    BUCKETS_MAX,
    LANE,
    LEFT,
    RIGHT,
    Axis,
    Drawing,
    label,
    lanes_of,
    round_step,
)
from cluster.common.html.page import Element, element
from cluster.emulator.faults.apis import OF_SERVICES
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.status.faults import without_duration
from cluster.emulator.status.figures import new_values
from cluster.emulator.status.knobs import TUNED
from cluster.emulator.status.symbols import INFERRED
from cluster.testing.chaos.evidence.copies import CopyRecord
from cluster.testing.chaos.evidence.exposure import nemesis_of
from cluster.testing.chaos.evidence.record import CommandRecord
from cluster.testing.chaos.judge.blame import WARNED
from cluster.testing.chaos.report.by_kind import reporter_of
from cluster.testing.chaos.report.judged import JudgedResult
from cluster.testing.chaos.report.requests import request_lanes
from cluster.testing.chaos.workloads.last_reads import is_change
from cluster.testing.chaos.workloads.messages import without_code
from cluster.testing.check.history import Status
from cluster.testing.check.report.explanations import Explanation
from cluster.testing.check.report.setting import FaultSpan, Setting
from cluster.testing.check.report.timeline import anomaly_lanes, fault_lanes, operation_lanes
from wal.common.quantiles import quantile

HEIGHT: Final = 120
BANDS_MAX: Final = 100
"""With more faults, bands would cover the whole chart. Then only the timeline has the faults."""
_TOOLTIP_LINES: Final = 10
_MARKS_MAX: Final = 150
"""In one track, so that a mark is wide enough to point at."""
_OF_COPIES: Final = tuple(f"client {word}" for word in (*OF_SERVICES, "pause"))
_SUPERVISOR: Final = "supervisor"
_LINES: Final = ("first", "second", "third", "fourth", "fifth", "sixth")

Points = Sequence[tuple[float, float | None]]
"""Seconds and value. None interrupts the line."""


class Charts:
    """Draws one run."""

    def __init__(self, result: JudgedResult) -> None:
        self._result = result
        self._evidence = result.evidence
        self.setting = setting_of_run(result)
        self._axis = self.setting.axis
        self._seconds = self._axis.length
        self._buckets = max(1, min(BUCKETS_MAX, int(self._seconds / 0.2)))
        self._bucket_s = self._seconds / self._buckets
        events = result.evidence.events
        self._changes = [(self._evidence.at(x.unix_ms), x.text) for x in events if x.kind == TUNED]
        self._warned = [x for x in events if x.kind == WARNED]

    def timeline(
        self, explanations: Sequence[Explanation] = (), failure: tuple[float, float] | None = None
    ) -> Drawing:
        """Draw the faults, the terms, the nodes, the requests, and what went wrong. `failure` crosses all tracks."""
        shapes, top = fault_lanes(self.setting)
        for copy in self._evidence.copies:
            shapes += self._copy(copy, top)
            top += 1.4
        if self._evidence.client and not self._evidence.copies:
            shapes += self._command(self._evidence.client, top)
            top += 2.4
        if self._changes:
            shapes += [label("settings", top), *self._settings(top)]
            top += 1.4
        if terms := list(self._terms(top)):
            shapes += [label("term" if self._evidence.leaders else INFERRED, top), *terms]
            top += 1.4
        elif leaders := list(self._leaders(top)):
            shapes += [label("leader", top), *leaders]
            top += 1.4
        shapes += self._nodes(top)
        top += max((len(sample.states) for sample in self._evidence.samples), default=0) + 0.4
        for node in sorted({x.node for x in self._warned if x.node is not None}):
            shapes += [
                label(f"{self._evidence.names(node)} warns", top),
                *self._warnings(node, top),
            ]
            top += 1
        top += 0.4 if self._warned else 0
        requests = request_lanes(self._evidence, self.setting, top)
        operations = operation_lanes(self._result.history, self.setting, requests.bottom)
        anomalies = anomaly_lanes(explanations, self.setting, operations.bottom)
        shapes += [*requests.shapes, *operations.shapes, *anomalies.shapes]
        top = anomalies.bottom
        if self._result.availability is not None:
            shapes += [
                label("available", top),
                self._axis.bar(0, self._seconds, top, "up", "writes succeed"),
            ]
            for begin, end in self._result.gaps:
                shapes.append(
                    self._axis.bar(begin, end, top, "gap", f"no write for {end - begin:.2f} s")
                )
                shapes.extend(self._axis.caption(begin, end, top, f"{end - begin:.1f} s"))
            top += 1
        if exploration := self._evidence.exploration:
            shapes.insert(0, self._band(exploration.block_s, top, "explored"))
        if failure:
            shapes.append(self._band(failure, top, "failure", id="failure"))
        return self._axis.drawing(shapes, round(top * LANE))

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
        """Draw a field of the samples, with the lines of `processes`. A line has a gap where nothing was measured."""
        lines, samples = {}, self._evidence.samples
        sampled = {at for at, all_ in self._bucketed((x.at_s, 1) for x in samples) if all_}
        for style, (_, members) in self.processes(name).items():
            found = self._bucketed(
                (sample.at_s, value)
                for sample in samples
                for process, value in getattr(sample, name).items()
                if process in members
            )
            lines[style] = [(at, max(all_, default=None)) for at, all_ in found if at in sampled]
        return self._linear(lines, unit)

    def processes(self, name: str) -> dict[str, tuple[str, set[str]]]:
        """Return the lines for a field of the samples, by CSS class: a legend, and the processes of the line."""
        measured = {process for x in self._evidence.samples for process in getattr(x, name)}
        nodes, names = measured - {_SUPERVISOR}, self._evidence.names
        lines = {"first": ("the highest of all nodes", nodes)}
        if len(nodes) <= len(_LINES):
            ordered = sorted((names.renamed(node), {node}) for node in nodes)
            lines = dict(zip(_LINES, ordered, strict=False))
        return lines | ({"dim": (_SUPERVISOR, {_SUPERVISOR})} if _SUPERVISOR in measured else {})

    # --- parts --------------------------------------------------------------------------

    def _band(self, span: tuple[float, float], lanes: float, style: str, **more: str) -> Element:
        begin, end = map(self._axis.x, span)
        size = {"x": begin, "y": -6, "width": max(0.5, end - begin), "height": lanes * LANE + 8}
        return element("rect", style, "", tooltip="", **size, **more)

    def _command(self, client: CommandRecord, lane: float) -> Iterator[Element]:
        """Draw the life of a user's command, and below it a mark wherever it printed."""
        connected_s = client.ended_s if client.connected_s is None else client.connected_s
        yield from (label("command", lane), label("output", lane + 1))
        for begin, end, style, text in (
            (0, connected_s, "even", "unconnected"),
            (connected_s, client.ended_s, "odd", "connected"),
        ):
            yield self._axis.bar(begin, end, lane, style, text)
            yield from self._axis.caption(begin, end, lane, text)
        step_s = self._seconds / BUCKETS_MAX
        for place, lines in groupby(client.output, key=lambda line: int(line[0] / step_s)):
            text = "\n".join([line for _, line in lines][:_TOOLTIP_LINES])
            yield self._axis.bar(place * step_s, (place + 1) * step_s, lane + 1, "first", text)

    def _copy(self, copy: CopyRecord, lane: float) -> Iterator[Element]:
        """Draw a bar for each incarnation of a service's copy."""
        yield label(f"copy {copy.number}", lane)
        for place, incarnation in enumerate(copy.incarnations):
            span = incarnation.began_s, incarnation.ended_s or self._seconds, lane
            text = f"start {place + 1}: {incarnation.ending}"
            yield self._axis.bar(*span, "odd" if place % 2 else "even", text)
            yield from self._axis.caption(*span, text)

    def _warnings(self, node: int, lane: float) -> Iterator[Element]:
        """Draw a mark wherever a server wrote a new warning. Those after the workload share the last one."""
        step_s = self._seconds / _MARKS_MAX
        said = [(self._evidence.at(x.unix_ms), x.text) for x in self._warned if x.node == node]
        for place, lines in groupby(said, key=lambda x: min(int(x[0] / step_s), _MARKS_MAX - 1)):
            text = "\n".join([f"{at_s:.1f} s: {line}" for at_s, line in lines][:_TOOLTIP_LINES])
            yield self._axis.bar(place * step_s, (place + 1) * step_s, lane, "second", text)

    def _settings(self, lane: float) -> Iterator[Element]:
        """Draw a bar from each change of settings to the next one."""
        ends = [*(at_s for at_s, _ in self._changes[1:]), self._seconds]
        for place, ((begin, text), end) in enumerate(zip(self._changes, ends, strict=True)):
            yield self._axis.bar(begin, end, lane, "odd" if place % 2 else "even", text)
            yield from self._axis.caption(begin, end, lane, new_values(text))

    def _terms(self, lane: float) -> Iterator[Element]:
        """Draw a bar for each leader's term in group 0, until a later term has a leader."""
        began: dict[tuple[int, int], float] = {}
        reported = self._evidence.leaders
        how = "" if reported else f" ({INFERRED})"
        for sample in self._evidence.samples:
            newest = max(sample.leaders if reported else sample.inferred, default=(0, 0))
            if newest[0] and newest > next(reversed(began), (0, 0)):  # term 0 is an unknown one
                began[newest] = sample.at_s
        ends = [*began.values(), self._seconds][1:]
        for place, (((term, node), begin), end) in enumerate(zip(began.items(), ends, strict=True)):
            title = f"term {term}: {self._evidence.names(node)} leads{how}"
            yield self._axis.bar(begin, end, lane, "odd" if place % 2 else "even", title)
            caption = (
                f"{term} ({self._evidence.names(node)})" if reported else title.removesuffix(how)
            )
            yield from self._axis.caption(begin, end, lane, caption)

    def _leaders(self, lane: float) -> Iterator[Element]:
        """Draw a bar for each time with the same leaders, for servers that report no term."""
        times = [sample.at_s for sample in self._evidence.samples]
        spans = zip(times, [*times[1:], self._seconds], strict=False)
        runs = groupby(spans, key=lambda span: self.setting.leaders_at(span[0]))
        for place, (names, run) in enumerate(runs):
            parts = list(run)
            if names:
                span = parts[0][0], parts[-1][1], lane
                yield self._axis.bar(*span, "odd" if place % 2 else "even", f"leader: {names}")
                yield from self._axis.caption(*span, names)

    def _nodes(self, top: float) -> Iterator[Element]:
        """Draw a track per node. A new node takes the track of one that has left."""
        samples, names = self._evidence.samples, self._evidence.names
        lives: dict[int, list[tuple[float, float, str, int | None]]] = defaultdict(list)
        for sample, end in zip(
            samples, [*(s.at_s for s in samples[1:]), self._seconds], strict=False
        ):
            for node in sorted(sample.states, key=names.digit):
                lives[node].append((sample.at_s, end, sample.states[node], sample.terms.get(node)))
        lanes = lanes_of((life[0][0], life[-1][1]) for life in lives.values())
        for place, (lane, (node, life)) in enumerate(zip(lanes, lives.items(), strict=True)):
            is_shared = lane in lanes[:place]
            for (state, term), run in groupby(life, key=lambda part: part[2:]):
                parts = list(run)
                span = parts[0][0], parts[-1][1], top + lane
                yield self._axis.bar(
                    *span, state, names(node) + (f" in term {term}" if term else "")
                )
                words = ([names(node)] if is_shared else []) + ([f"t{term}"] if term else [])
                yield from self._axis.caption(*span, " ".join(words))
            if not is_shared:
                yield label(names(node), top + lane)

    def _bucketed(self, values: Iterable[tuple[float, float]]) -> list[tuple[float, list[float]]]:
        found: dict[int, list[float]] = defaultdict(list)
        for at, value in values:
            found[int(at / self._bucket_s)].append(value)
        return [((n + 0.5) * self._bucket_s, found[n]) for n in range(self._buckets)]

    def _linear(self, lines: Mapping[str, Points], unit: str, top_min: float = 1) -> Drawing:
        highest = max([top_min, *(value or 0 for points in lines.values() for _, value in points)])
        step = round_step(highest / 4)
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

        shapes, faults = [], self.setting.faults
        if len(faults) <= BANDS_MAX:
            for fault in faults:
                begin, end = self._axis.x(fault.begin), self._axis.x(fault.end)
                size = {"x": begin, "width": max(2, end - begin), "height": HEIGHT}
                shapes.append(
                    element("rect", f"{fault.style} band", "", tooltip=fault.text, **size)
                )
        if len(self._changes) <= BANDS_MAX:
            for at_s, text in self._changes:
                shapes.append(
                    element("path", "change", tooltip=text, d=f"M{self._axis.x(at_s)} 0V{HEIGHT}")
                )
        for value, text in ticks.items():
            shapes.append(element("path", "lane", d=f"M{LEFT} {y(value)}H{RIGHT}"))
            shapes.append(label(text, (y(value) - 9) / LANE))
        for style, points in lines.items():
            runs = (run for known, run in groupby(points, lambda p: p[1] is not None) if known)
            path = "".join(
                "M" + "L".join(f"{self._axis.x(at)} {y(v or 0)}" for at, v in run) + "h0"
                for run in runs
            )
            shapes.append(element("path", f"{style} line", d=path))
        return self._axis.drawing(shapes, HEIGHT)


def setting_of_run(result: JudgedResult) -> Setting:
    """Return the time, the faults and the leaders of a run."""
    evidence = result.evidence
    seconds, at, faults = max(evidence.seconds, 0.1), evidence.at, []
    for fault in evidence.faults.values():
        begin, text = at(fault.began_unix_ms), without_duration(fault.text)
        end = max(begin, seconds if fault.ended_unix_ms is None else at(fault.ended_unix_ms))
        caption, group = " ".join(text.split()[1:3]), ACTIONS_BY_NAME[fault.action].group
        if ACTIONS_BY_NAME[fault.action].command in _OF_COPIES:  # it hits a request, and no node
            _, word, _, request, *_ = text.split()
            caption = f"{word} at a {request}"
        elif fault.action == DECLARED:
            caption = f"{nemesis_of(fault)} {evidence.names.join(fault.nodes)}"
        faults.append(FaultSpan(begin, end, text, caption, group, fault.proof, bool(fault.strikes)))

    def leaders_at(at_s: float) -> str:
        place = bisect_right(evidence.samples, at_s, key=lambda sample: sample.at_s)
        states = evidence.samples[place - 1].states if place else {}
        return evidence.names.join(node for node, state in states.items() if state == "leader")

    return Setting(
        Axis(seconds),
        faults,
        leaders_at=leaders_at,
        error_text=str if reporter_of(result.evidence).names_error_codes else without_code,
        gaps=result.gaps,
    )
