"""Three charts: commits per second, entries per fsync, and the latency of fsyncs.

The scales have fixed steps (1, 2, 5, …), so that they do not change all the time. The histograms count by
powers of two. They cover the last seconds, or the time since the start if no node has synced lately.
"""

from itertools import zip_longest
from math import ceil
from typing import Final

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.symbols import FAULTS, UNKNOWN, event_sign
from dashboard.presenter.history import Syncs, syncs_of
from dashboard.presenter.parts.bars import BLOCKS, bar, column, nice_ceiling, side_by_side
from dashboard.presenter.text import Row, Span, box, fit, scaled
from dashboard.presenter.view import Picture, Size, View, nodes_shown

AXIS_CELLS: Final = 6
STEP_MS: Final = 1_000
HISTOGRAM_MS: Final = 5_000
_BAND_LABEL_CELLS: Final = 8
_PERCENT_CELLS: Final = 8
LATENCY_TOPS_US: Final = (256, 512, 1024, 2048, 4096, 8192, 16384, 32768)
LATENCY_TITLES: Final = ("≤.25", ".5", "1", "2", "4", "8", "16", "32", ">")


def _recent_syncs(picture: Picture) -> tuple[dict[int, Syncs], str]:
    """Return each node's histograms of its recent fsyncs, and their period in words, such as "last 5 s".

    Nodes report totals, so this subtracts those of an earlier sample. If no node has synced since, it returns the
    totals.
    """
    totals = (
        {histograms.node: histograms for histograms in syncs_of(picture.frame)}
        if picture.frame
        else {}
    )
    # The history keeps histograms only once a second, so look back half a second more.
    past = picture.history.between(picture.now_ms - HISTOGRAM_MS - STEP_MS // 2, picture.now_ms)
    baseline = next((sample for sample in past if sample.syncs), None)
    recent = dict(totals)
    if baseline:
        for old in baseline.syncs:
            # A restart resets the totals, so a restarted node keeps its new ones as they are.
            if (new := totals.get(old.node)) and new.starts == old.starts:
                entries = _grown(old.entries, new.entries)
                latency_us = _grown(old.latency_us, new.latency_us)
                recent[old.node] = new._replace(entries=entries, latency_us=latency_us)
    if baseline is None or not any(
        any(histograms.entries) or any(histograms.latency_us) for histograms in recent.values()
    ):
        return totals, "since start"
    return recent, f"last {max(1, round((picture.now_ms - baseline.unix_ms) / 1000))} s"


def _grown(old: tuple[int, ...], new: tuple[int, ...]) -> tuple[int, ...]:
    """Return by how much each bucket of a histogram has grown."""
    return tuple(max(0, after - before) for before, after in zip_longest(old, new, fillvalue=0))


def chart_rows(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the three charts side by side, or fewer if there is less room."""
    charts = [commit_chart, entries_chart, latency_chart]
    if size.width < 100:
        charts = [commit_chart, entries_chart]
    if size.width < 60:
        charts = [entries_chart]
    widths = [size.width // len(charts)] * len(charts)
    # The last chart gets the cells that the division leaves over.
    widths[-1] += size.width - sum(widths)
    drawn = [
        draw(picture, view, Size(width, size.height))
        for draw, width in zip(charts, widths, strict=True)
    ]
    return side_by_side(*drawn)


def commit_chart(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Draw commits per second, one second per cell, the newest at the right, with the faults below."""
    inner = size.inner_width
    height = size.inner_height
    cells = max(1, inner - AXIS_CELLS - 1)
    end = picture.now_ms - picture.now_ms % STEP_MS
    moments = [end - (cells - 1 - cell) * STEP_MS for cell in range(cells)]
    values = [picture.history.commit_rate(view.group, moment) for moment in moments]
    scale_max = nice_ceiling(max((value for value in values if value is not None), default=0))
    title: list[Span] = [("Commits per second", "title")]
    bar_height = max(1, height - 1)
    if (
        bar_height > 6 and bar_height % 2
    ):  # an odd height rarely divides into ticks with round labels
        bar_height -= 1
    tick_count = next(ticks for ticks in (5, 4, 2, 1) if bar_height % ticks == 0)
    lines_per_tick = bar_height // tick_count
    rows: list[Row] = []
    for line in range(bar_height, 0, -1):
        tick_label = (
            scaled(scale_max * line / bar_height, width=5) if line % lines_per_tick == 0 else ""
        )
        text = "".join(column(value, scale_max, bar_height, line) for value in values)
        rows.append(fit([(tick_label.rjust(5), "dim"), ("┤", "dim"), (text, "bar")], inner))
    if height > 1:
        rows.append(fit([("      ", "dim"), (_marks(picture, moments), "event")], inner))
    return box(title, rows, size.width, size.height, f"{cells} s")


def _marks(picture: Picture, moments: list[int]) -> str:
    """Return the row below the chart, with each event's symbol at its second. A fault hides other events."""
    signs = [" "] * len(moments)
    for event in picture.events:
        # A cell covers the second that ends at its moment, so an event belongs to the next moment.
        index = (event.unix_ms - moments[0]) // STEP_MS + 1
        if 0 <= index < len(signs) and (event.kind in FAULTS or signs[index] == " "):
            signs[index] = event_sign(event.kind)[0]
    return "".join(signs)


def entries_chart(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Draw a histogram of one node's entries per fsync, which shows how well group commit batches the writes."""
    frame = picture.frame
    inner = size.inner_width
    height = size.inner_height
    node = _node_shown(frame, view)
    title: list[Span] = [("Entries per fsync", "title")]
    snapshot = None if frame is None or node is None else frame.node(node).snapshot
    name = "" if node is None else picture.names(node)
    if snapshot is None or not any(snapshot.wal.sync_entries):
        subject = "no node reports a" if node is None else f"{name} reports no"
        words = f"{subject} histogram"
        if frame is not None and frame.kind.logs_on_demand and snapshot is not None:
            words = f"{name} has sent no sync to wal"
        rows = [fit([(f" {UNKNOWN} {words}", "dim")], inner)]
        return box(title, rows, size.width, size.height)
    syncs, period = _recent_syncs(picture)
    # The histogram leaves out the fsyncs of the distributed log. If there are any, the title says so.
    if snapshot.dlog and snapshot.dlog.fsyncs:
        title = [("Raft entries/fsync", "title")]
    title.append((f" of {name} {period}", "dim"))
    buckets = syncs[snapshot.node].entries
    bands = _bands(buckets, height) if any(buckets) else []
    total = sum(number for _, number in bands)
    bar_width = max(1, inner - _BAND_LABEL_CELLS - 1 - _PERCENT_CELLS)
    rows = []
    for label, number in bands:
        share = number / total
        rows.append(
            fit(
                [
                    (label.rjust(_BAND_LABEL_CELLS), "dim"),
                    (" ", "text"),
                    (bar(share, bar_width).ljust(bar_width), "bar"),
                    (f"{share:7.1%}", "text"),
                ],
                inner,
            )
        )
    return box(title, rows, size.width, size.height)


def _node_shown(frame: ClusterFrame | None, view: View) -> int | None:
    """Return the selected node if it reports, else the leader."""
    if frame is None:
        return None
    known = {node_frame.node: node_frame for node_frame in frame.nodes}
    if view.selected in known and known[view.selected].snapshot is not None:
        return view.selected
    return frame.leader(view.group)


def _bands(buckets: tuple[int, ...], rows: int) -> list[tuple[str, int]]:
    """Merge a histogram's buckets into at most `rows` bands, each with its label and count: ("4-15", 120).

    Bucket n counts the values from 2^(n-1) to below 2^n.
    """
    first = next(index for index, number in enumerate(buckets) if number)
    last = max(index for index, number in enumerate(buckets) if number)
    buckets_per_band = ceil((last - first + 1) / max(1, rows))
    bands = []
    for start in range(first, last + 1, buckets_per_band):
        end = min(start + buckets_per_band - 1, last)
        low = 1 << (start - 1) if start else 0
        high = (1 << end) - 1 if end else 0
        label = f"{low}" if low >= high else f"{_short(low)}-{_short(high)}"
        bands.append((label, sum(buckets[start : end + 1])))
    return bands


def _short(value: int) -> str:
    """Shorten a bucket's limit: 2047 and 2048 become "2k"."""
    return str(value) if value < 1024 else f"{round(value / 1024)}k"


def latency_chart(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Draw a histogram of each node's fsync latency: a row per node, and a column per power of two."""
    frame = picture.frame
    inner = size.inner_width
    syncs, period = _recent_syncs(picture)
    title: list[Span] = [("Fsync latency", "title"), (f" ms, {period}", "dim")]
    if frame is None:
        return box(title, [], size.width, size.height)
    cell_width = max(3, min(6, (inner - 5) // len(LATENCY_TITLES)))
    head = "     " + "".join(title.rjust(cell_width) for title in LATENCY_TITLES)
    rows = [fit([(head, "dim")], inner)]
    node_rows = size.inner_height - 1
    shown = nodes_shown(frame, view, node_rows)
    # Not all nodes fit, so the title names the range that is shown.
    if len(shown) < len(frame.nodes):
        title = [
            *title[:1],
            (f" ms, {period} {frame.names(shown[0].node)}-{frame.names(shown[-1].node)}", "dim"),
        ]
    for node_frame in shown:
        buckets = syncs[node_frame.node].latency_us if node_frame.node in syncs else ()
        name: Span = (
            f" {frame.names(node_frame.node)}".ljust(5),
            "text" if node_frame.fresh else "dim",
        )
        rows.append(fit([name, *_heat(buckets, cell_width)], inner))
    return box(title, rows, size.width, size.height)


def _heat(buckets: tuple[int, ...], cell_width: int) -> list[Span]:
    """Draw a histogram of latencies as one block per column of `LATENCY_TITLES`, with a height for its count.

    Bucket n counts the latencies below 2^n µs. The columns above 8 ms have the warning colour.
    """
    if not any(buckets):
        return [(UNKNOWN.rjust(cell_width), "dim")] * len(LATENCY_TITLES)
    band_counts = [0] * len(LATENCY_TITLES)
    for bucket, number in enumerate(buckets):
        top_us = 1 << bucket
        band = next(
            (index for index, limit in enumerate(LATENCY_TOPS_US) if top_us <= limit),
            len(band_counts) - 1,
        )
        band_counts[band] += number
    count_max = max(band_counts)
    spans: list[Span] = []
    for band, number in enumerate(band_counts):
        if not number:
            spans.append(("·".rjust(cell_width), "dim"))
            continue
        sign = BLOCKS[max(0, round(number / count_max * len(BLOCKS)) - 1)]
        is_slow = band > LATENCY_TITLES.index("8")
        spans.append((sign.rjust(cell_width), "warn" if is_slow else "bar"))
    return spans
