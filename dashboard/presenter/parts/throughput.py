"""What each node wrote to its logs over time: a track per node, with its kills, restarts and elections.

Of real servers, the tracks may show packets or operations instead (`measure_of`).

A track is a bar chart of one node, with one cell for each `Sample` of the history.
All tracks have one scale. A track is bright while its node leads, and a dashed line while it is dead or frozen.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.servers import has_packets, reports_wal
from cluster.emulator.status.symbols import event_sign
from dashboard.presenter.history import Sample
from dashboard.presenter.parts.bars import column, median_ceiling, merged, nice_ceiling
from dashboard.presenter.text import Row, Span, fit, plain
from dashboard.presenter.view import Picture

WINDOW_MS: Final = 60_000
TICK_MS: Final = 10_000
NAME_CELLS: Final = 5
NO_DATA: Final = " no data "
SCALE_MIN: Final = 10_000
"""Bytes per second. A single put must not look like a full load."""
MARKS: Final = {
    "killed": "killed", "stopped": "stopped", "crashed": "crashed", "frozen": "frozen",
    "started": "started", "thawed": "resumed", "leader": "elected", "fault": "fault",
    "forced": "killed", "power cut": "power cut",
}  # fmt: skip
"""The word for each kind of event that is marked."""


def recent_events(picture: Picture, cells: int, step_ms: int) -> Iterator[tuple[int, Event]]:
    """Yield (cell, event) for the events within a chart of `cells` columns of `step_ms` each, newest first."""
    end = picture.now_ms - picture.now_ms % step_ms
    for event in reversed(picture.events):
        cell = cells - 1 - max(0, end - event.unix_ms) // step_ms
        if cell < 0:
            return
        yield cell, event


def note_gaps(line: list[Span], samples: Sequence[Sample], picture: Picture) -> None:
    """Write "no data", or dots, into the cells of `line` for which the cluster ran but nothing was recorded.

    Otherwise such a gap would look like idle time.
    """
    began_ms = (picture.frame and picture.frame.started_unix_ms) or picture.oldest_ms
    start = 0
    # A sample without members stands for a time without a status.
    for is_gap, run in groupby(
        not sample.members and sample.unix_ms > began_ms for sample in samples
    ):
        length = len(list(run))
        if is_gap:
            words = NO_DATA if length >= len(NO_DATA) else ""
            for cell, sign in enumerate(words.center(length, "·"), start):
                line[cell] = sign, "dim"
        start += length


class Measure(NamedTuple):
    """What the tracks show."""

    title: str
    of: Callable[[Sample, int], float | None]
    unit: str = ""
    """Empty for bytes, which are shown as MB/s."""


def measure_of(frame: ClusterFrame | None) -> Measure:
    """Choose what the tracks show: packets if known, or else bytes written, or else a test's client operations."""
    if frame is not None and has_packets(frame):
        return Measure("Packets from each node", Sample.packets_per_s, "/s")
    if frame is not None and frame.has_watched_disks:
        return Measure("Disk of each node", Sample.wal_bytes_per_s)
    if frame is None or frame.clients is None or reports_wal(frame):
        return Measure("WAL of each node", Sample.wal_bytes_per_s)

    def answered(sample: Sample, node: int) -> float | None:
        """Return the operations per second that a node answered in a sample; None if unknown."""
        figures = sample.clients.by_node.get(frame.names(node)) if sample.clients else None
        return None if figures is None else figures.answered_per_s

    return Measure("Operations at each node", answered, "/s")


class ThroughputLanes:
    """The tracks of all nodes, over the last `cells` intervals of `step_ms`.

    `measure` is what they show, and `top` the maximum of their common scale, in the unit of `measure`.
    """

    def __init__(self, picture: Picture, group: int, cells: int, step_ms: int) -> None:
        self._samples = picture.history.series(picture.now_ms, step_ms, cells)
        self._picture = picture
        self._leaders = [sample.leader(group) for sample in self._samples]
        # The kind of the newest marked event, by node and then by cell.
        self._marks: dict[int | None, dict[int, str]] = {}
        self.measure = measure = measure_of(picture.frame)
        self.top = max(SCALE_MIN, median_ceiling(sample.written for sample in self._samples))
        # Packets and operations may all go to one node, so their scale covers the maximum and not the median.
        if measure.unit:
            values = (
                measure.of(sample, node) or 0 for sample in self._samples for node in sample.members
            )
            self.top = nice_ceiling(max(values, default=0))
        for cell, event in recent_events(picture, cells, step_ms):
            if event.kind in MARKS and event.group in (None, group):
                self._marks.setdefault(event.node, {}).setdefault(cell, event.kind)

    @property
    def scale(self) -> str:
        """Such as "0 to 10 MB/s"."""
        unit = self.measure.unit
        return f"0 to {self.top:,.0f}{unit}" if unit else f"0 to {self.top / 1e6:g} MB/s"

    def bars(self, node: int) -> list[Span]:
        """Return a node's track in one row, without marks."""
        return merged(self._lines(node, 1)[0])

    def rows(self, node: int, height: int) -> list[list[Span]]:
        """Return a node's track in `height` rows, with the signs of events in the lowest.

        A track of several rows also names each event in a word.
        """
        lines = self._lines(node, height)
        _mark(lines[-1], self._marks.get(node, {}), MARKS if height > 1 else {})
        return [merged(line) for line in lines]

    def _lines(self, node: int, height: int) -> list[list[Span]]:
        """Draw a node's chart as `height` lines of single cells, from the top, without the marks of events."""
        top = self.top * (1 + 1 / (8 * height - 1))  # an eighth of a row separates the tracks
        values = [self.measure.of(sample, node) for sample in self._samples]
        values = [value and min(value, self.top) for value in values]  # None stays None
        styles = ["good" if leader == node else "calm" for leader in self._leaders]
        lines = [
            [
                (column(value, top, height, line), style)
                for value, style in zip(values, styles, strict=True)
            ]
            for line in range(height, 0, -1)
        ]
        note_gaps(lines[-1], self._samples, self._picture)
        for cell, sample in enumerate(self._samples):
            if node in sample.halted:
                # The node was dead or frozen. That is no alarm if it was away for planned work.
                lines[-1][cell] = ("╌", "dim" if node in sample.planned else "down")
        return lines


def _mark(line: list[Span], kinds: Mapping[int, str], words: Mapping[str, str]) -> None:
    """Put the sign of each event into its cell, and its word beside it where that hides nothing."""
    for cell, kind in kinds.items():
        line[cell] = event_sign(kind)
    for cell, kind in kinds.items():
        text = f" {words[kind]} " if kind in words else ""
        # Try the right of the sign, then its left. A word may cover only blanks, dashes and the lowest bars.
        for start in (cell + 1, cell - len(text)):
            place = slice(start, start + len(text))
            if 0 <= start <= len(line) - len(text) and not plain(tuple(line[place])).strip(" ╌▁"):
                line[place] = [(letter, line[cell][1]) for letter in text]
                break


def time_axis(edge: Row, step_ms: int) -> Row:
    """Return the bottom edge of a chart with labels such as "-10 s" and "now". One cell is `step_ms`."""
    cells = [(char, style) for text, style in edge for char in text]
    cells_per_label = 8
    label_every_ms = TICK_MS if cells_per_label * step_ms <= TICK_MS else 2 * TICK_MS
    for ago_ms in range(0, WINDOW_MS, label_every_ms):
        tick = len(cells) - 1 - ago_ms // step_ms
        if ago_ms:
            label = f" -{ago_ms // 1000} s "
            end = tick + len("s ")  # the "s" stands on the tick
        else:
            label = " now "
            end = tick  # the corner of the edge stays
        cells[end - len(label) : end] = [(char, "dim") for char in label]
    return fit(merged(cells), len(cells))
