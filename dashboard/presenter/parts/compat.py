"""Released parts of the first page. raftdeck itself does not use them."""

from typing import Final

from cluster.view.node_list import listed
from cluster.view.signs import event_sign
from dashboard.presenter.parts.throughput import NAME_CELLS, WINDOW_MS, ThroughputLanes, time_axis
from dashboard.presenter.text import Row, box
from dashboard.presenter.view import Picture, Size, View

SCALE_STEPS: Final = 10
LAG_FULL_MS: Final = 10_000
_MARKS: Final = {"killed": "killed", "started": "started", "leader": "elected"}


def throughput_rows(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the last minute in a box of exactly `size`, whose lower edge is the time axis."""
    assert picture.frame is not None
    parts, cells = listed(picture.frame), size.width - NAME_CELLS - 3
    step_ms, height = WINDOW_MS // cells, (size.height - 2) // len(parts)
    lanes = ThroughputLanes(picture, view.group, cells, step_ms)
    rows: list[Row] = []
    for part in parts:
        labels = [""] * (height - 1) + [picture.names(part.node)]
        for label, lane in zip(labels, lanes.rows(part.node, height), strict=True):
            rows.append(((f" {label}".ljust(NAME_CELLS), "text"), *lane))
    unit = lanes.measure.unit
    top = f"{lanes.top:,.0f}{unit}" if unit else f"{lanes.top / 1e6:g} MB/s"
    title = [(lanes.measure.title, "title"), (f"  0 to {top}", "dim")]
    legend = (f"{event_sign(kind)[0]} {_MARKS[kind]}" for kind in ("killed", "started", "leader"))
    *upper, edge = box(title, rows, size.width, size.height, "  ".join(legend))
    return (*upper, time_axis(edge, step_ms))
