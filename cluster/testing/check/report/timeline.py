"""Draws the tracks of a timeline: the faults, the operations by their outcome, and the anomalies.

Each function takes the number of its first track, and returns its shapes and the number of the next free track.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from cluster.common.html.axis import LANE, LEFT, LETTER, RIGHT, label, lanes_of
from cluster.common.html.page import Element, element
from cluster.common.text import widths
from cluster.testing.check.anomalies import described
from cluster.testing.check.history import History, Operation, Status
from cluster.testing.check.report.explanations import Explanation
from cluster.testing.check.report.setting import Setting, node_of

COLUMNS: Final = 174
"""Six pixels each. A track has at most three shapes per column, about 50 kB."""
LANES_MAX: Final = 12
"""With more nodes or processes, all operations share one track."""
FAULTS_MAX: Final = 2_000
LEGEND: Final = {
    "done": "ok", "refused": "failed", "unsure": "outcome unknown", "culprit": "shows an anomaly",
    "witness": "is involved in one",
}  # fmt: skip
_STYLES: Final = {Status.OK: "done", Status.FAIL: "refused", Status.INFO: "unsure"}
_COLUMN: Final = (RIGHT - LEFT) / COLUMNS
_NAME_MAX: Final = 9


class Lanes(NamedTuple):
    """Some tracks of a timeline."""

    shapes: list[Element]
    bottom: float
    """The number of the next free track."""


def fault_lanes(setting: Setting) -> Lanes:
    """Draw the faults at the top. One without a duration is a tick, with its name behind it."""
    axis, faults = setting.axis, setting.faults[:: 1 + len(setting.faults) // FAULTS_MAX]
    lanes, shapes = lanes_of((one.begin, one.end) for one in faults), [label("faults", 0)]
    following: dict[int, float] = {}
    for lane, one in reversed([*zip(lanes, faults, strict=True)]):
        style = f"{one.style} fault" + ("" if one.has_struck else " idle")
        title = f"{one.text}: {one.proof}" if one.proof else one.text
        shapes.append(axis.bar(one.begin, one.end, lane, style, title))
        inside = list(axis.caption(one.begin, one.end, lane, one.caption))
        x = axis.x(one.end) + 4
        if not inside and x + len(one.caption) * LETTER <= following.get(lane, RIGHT):
            inside = [element("text", "", one.caption, x=x, y=lane * LANE + 13)]
        shapes += inside
        following[lane] = axis.x(one.begin)
    return Lanes(shapes, max(lanes, default=0) + 1.4)


def operation_lanes(history: History, setting: Setting, top: float) -> Lanes:
    """Draw a track for each node, or else for each process. A column shows the shares of the outcomes.

    The requests that follow the end of the axis share one column behind it.
    """
    by_node = all(map(node_of, history.operations))
    counts: dict[str, dict[int, Counter[Status]]] = defaultdict(lambda: defaultdict(Counter))
    names = {op.process: node_of(op) if by_node else str(op.process) for op in history.operations}
    is_shared = len(set(names.values())) > LANES_MAX
    for op in history.operations:
        lane = "clients" if is_shared else ("via " if by_node else "client ") + names[op.process]
        counts[lane][column_of(setting, setting.began(op))][op.status] += 1
    shapes = []
    for place, name in enumerate(sorted(counts, key=lambda name: (len(name), name))):
        shapes.append(label(_short(name), top + place))
        for column, outcomes in counts[name].items():
            shapes += stack(column, top + place, outcomes)
    return Lanes(shapes, top + len(counts) + 0.4 * bool(counts))


def anomaly_lanes(explanations: Sequence[Explanation], setting: Setting, top: float) -> Lanes:
    """Draw a track for each kind of anomaly, with a mark wherever one of its operations began."""
    shapes: list[Element] = []
    lane = top
    for one in explanations:
        marks = list(_marks(one, setting))
        for first, last, style, text in marks:
            size = {"width": (last + 1 - first) * _COLUMN - 1, "height": LANE - 3}
            shapes.append(
                element("rect", style, "", tooltip=text, x=column_x(first), y=lane * LANE, **size)
            )
        if marks:
            name = one.name or (one.judge if len(one.judge) <= _NAME_MAX else "failure")
            shapes.append(label(_short(name), lane))
            lane += 1
    return Lanes(shapes, lane + 0.4 * (lane > top))


def _marks(explanation: Explanation, setting: Setting) -> Iterator[tuple[int, int, str, str]]:
    """Yield the first and the last column, the style and the tooltip of each mark."""
    if explanation.span and not explanation.anomalies:
        begin, end = (column_of(setting, at) for at in explanation.span)
        yield begin, end, "culprit", explanation.examples[0].text[:200]
    for style, part in (("witness", slice(1, None)), ("culprit", slice(1))):
        columns: dict[int, dict[int, Operation]] = defaultdict(dict)
        for op in (
            x
            for one in explanation.anomalies
            for x in (*one.operations, *(one.between or ()))[part]
        ):
            columns[column_of(setting, setting.began(op))][op.number] = op
        for column, found in columns.items():
            more = f", and {len(found) - 1:,} more" if len(found) > 1 else ""
            first = described(next(iter(found.values())))
            yield column, column, style, f"{explanation.name}: {first:.160}{more}"


def column_of(setting: Setting, at: float) -> int:
    """Return the column of a time."""
    share = max(0, at / setting.axis.length)
    return COLUMNS + 1 if share > 1 else min(COLUMNS - 1, int(share * COLUMNS))


def column_x(column: float) -> float:
    """Return the left edge of a column."""
    return LEFT + column * _COLUMN


def stack(
    column: int, lane: float, outcomes: Counter[Status], tooltip: str = ""
) -> Iterator[Element]:
    """Yield a part of a column for each outcome. Even one operation among thousands is visible."""
    present = [status for status in _STYLES if outcomes[status]]
    text = tooltip or ", ".join(f"{outcomes[x]:,} {LEGEND[_STYLES[x]]}" for x in present)
    text += ", after the end of the axis" if column > COLUMNS else ""
    y, least = (lane + 1) * LANE - 3, 3
    for status in present:
        height = least + (LANE - 3 - least * len(present)) * outcomes[status] / outcomes.total()
        y -= height
        size = {"x": column_x(column), "y": y, "width": _COLUMN - 1, "height": height}
        yield element("rect", _STYLES[status], "", tooltip=text, **size)


def later_note(history: History, setting: Setting) -> str:
    """Explain the column behind the axis; empty if no operation is in it."""
    is_used = any(setting.began(op) > setting.axis.length for op in history.operations[-1:])
    return "The final requests are drawn to the right of the time axis." if is_used else ""


def _short(name: str) -> str:
    return widths.clip(name, _NAME_MAX)
