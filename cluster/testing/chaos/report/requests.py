"""Shows the requests that the gateways have recorded: as tracks of the timeline, as a table, and as counts."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from cluster.common.files.requests import (
    CANCELLED,
    HELD,
    KILLED_AFTER,
    KILLED_BEFORE,
    LOST,
    RESET,
    Request,
)
from cluster.common.html.axis import LANE, label
from cluster.common.html.page import Element, element
from cluster.common.text.plain import printable
from cluster.emulator.status.faults import without_duration
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.check.history import Status
from cluster.testing.check.report.setting import Setting
from cluster.testing.check.report.timeline import Lanes, column_of, column_x, stack

ROWS_MAX: Final = 30
_ALIKE_MAX: Final = 3
"""In a table that must leave requests out, so that polls and heartbeats do not displace the others."""
_TOOLTIP_LINES: Final = 5
"""With `timeline.COLUMNS`, the track of a node takes about 100 kB."""
_UNANSWERED: Final = CANCELLED, HELD, KILLED_AFTER, KILLED_BEFORE, LOST, RESET
_COUNTED: Final = {
    Status.OK: "requests ok",
    Status.FAIL: "requests failed",
    Status.INFO: "with an unknown outcome",
}


class RequestRow(NamedTuple):
    """A request as text."""

    when: str
    node: str
    connection: str
    request: str
    took: str
    outcome: str


class RequestTable(NamedTuple):
    """Some requests, each with whether a fault has hit it, and a sentence on the others."""

    rows: list[tuple[RequestRow, bool]]
    left_out: str


def request_figures(requests: Sequence[Request]) -> dict[str, str]:
    """Return the counts by outcome, which add up to all requests."""
    counts = Counter(map(_status, requests))
    return {name: f"{counts[status]:,}" for status, name in _COUNTED.items()}


def request_table(evidence: Evidence, until_s: float) -> RequestTable:
    """Return the last requests that began by a time. Those that a fault has hit are left out last."""
    before = [one for one in evidence.requests or () if one.began_s <= until_s]
    alike: Counter[tuple[str, str]] = Counter()
    kept = []
    for one in sorted(before, key=lambda one: (not one.fault, -one.began_s)):
        alike[one.title, one.outcome] += 1
        if len(before) <= ROWS_MAX or alike[one.title, one.outcome] <= _ALIKE_MAX:
            kept.append(one)
    kept = sorted(kept[:ROWS_MAX], key=lambda one: one.began_s)
    left_out = (
        f"{len(kept)} of {len(before):,} requests are listed: the last ones,"
        f" and at most {_ALIKE_MAX} with the same method, key and outcome."
    )
    rows = [(_row(evidence, one), bool(one.fault)) for one in kept]
    return RequestTable(rows, left_out if len(kept) < len(before) else "")


def request_lanes(evidence: Evidence, setting: Setting, top: float) -> Lanes:
    """Draw a track for each node. Many clients open a connection for each request, so connections get none."""
    columns: dict[int, dict[int, list[Request]]] = defaultdict(lambda: defaultdict(list))
    for one in evidence.requests or ():
        columns[one.node][column_of(setting, one.began_s)].append(one)
    shapes: list[Element] = []
    for place, node in enumerate(sorted(columns)):
        shapes.append(label(f"to {evidence.names(node)}", top + place))
        # From right to left, so that the line of a slow request is drawn over later ones.
        for column, requests in sorted(columns[node].items(), reverse=True):
            shapes += _column(evidence, setting, requests, column, top + place)
    for at_s in evidence.request_cuts:
        line = f"M{setting.axis.x(at_s)} {top * LANE:g}v{len(columns) * LANE}"
        shapes.append(element("path", "change", tooltip="the record was full", d=line))
    return Lanes(shapes, top + len(columns) + (0.4 if columns else 0))


def _column(
    evidence: Evidence, setting: Setting, requests: Sequence[Request], column: int, lane: float
) -> Iterator[Element]:
    """Draw the requests that began in one column, a line until the last reply, and a ring for a fault."""
    named = sorted(requests, key=lambda one: (not one.fault, one.is_ok))[:_TOOLTIP_LINES]
    rows = (_row(evidence, one) for one in sorted(named, key=lambda one: one.began_s))
    lines = [
        f"{x.when}, connection {x.connection}: {x.request}: {x.outcome} {x.took}" for x in rows
    ]
    if rest := len(requests) - len(named):
        lines.append(f"and {rest:,} more")
    tooltip = "\n".join(line.strip() for line in lines)
    x, y = column_x(column + 0.4), lane * LANE + (LANE - 3) / 2
    end_s = max(one.ended_s or one.began_s for one in requests)
    if column_of(setting, end_s) > column + 1:
        yield element("path", "waiting", d=f"M{x:.1f} {y:g}H{setting.axis.x(end_s)}")
    yield from stack(column, lane, Counter(map(_status, requests)), tooltip)
    if any(one.fault for one in requests):
        yield element("circle", "hit", tooltip=tooltip, cx=x, cy=y, r=10)


def _status(request: Request) -> Status:
    is_silent = request.ended_s is None or request.outcome in _UNANSWERED
    if is_silent or "timed out" in request.outcome.lower().replace("_", " "):
        return Status.INFO
    return Status.OK if request.is_ok else Status.FAIL


def _row(evidence: Evidence, request: Request) -> RequestRow:
    took, outcome = "", request.outcome
    if request.ended_s is not None:
        took = f"after {(request.ended_s - request.began_s) * 1000:,.1f} ms"
    if fault := evidence.faults.get(request.fault):
        outcome += f" ({without_duration(fault.text)})"
    when, node = f"{request.began_s:.3f} s", evidence.names(request.node)
    connection = (
        f"{request.connection} of copy {request.copy}" if request.copy else str(request.connection)
    )
    cells = when, node, connection, request.title, took, outcome
    return RequestRow(*map(printable, cells))
