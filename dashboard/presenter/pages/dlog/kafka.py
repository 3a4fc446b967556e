"""The page of logs for a real Kafka: its controller, and the leader and in-sync replicas of each partition."""

from cluster.emulator.status import kafka
from cluster.emulator.status.frames import ClusterFrame
from dashboard.presenter.parts.panels import Column, table
from dashboard.presenter.text import Row, Span, box, clip
from dashboard.presenter.view import Scrolled, Size


def partitions_box(frame: ClusterFrame, size: Size, scroll: int | None = None) -> tuple[Row, ...]:
    """Return the table of Kafka's partitions in a box of exactly `size`.

    `scroll` is the first partition shown. With None, the box cannot scroll, and says how many partitions do not fit.
    """
    partitions = kafka.partitions(frame)
    rows_max = max(1, size.inner_height - 1)
    first = max(0, min(scroll or 0, len(partitions) - rows_max))
    lines: list[list[Span | str]] = []
    for partition in partitions[first : first + rows_max]:
        # The cells are in the order of `kafka.COLUMNS`. The name is rebuilt below, with a shortened topic.
        _, state, *leader_epoch_replicas, in_sync = kafka.cells(frame, partition)
        name = f"{clip(partition.topic, size.width // 4)}/{partition.number}"
        style = {kafka.IN_SYNC: "good", "offline": "bad"}.get(state, "warn")
        name_style = "dim" if partition.is_internal else "strong"
        lines.append([(name, name_style), (state, style), *leader_epoch_replicas, (in_sync, style)])
    columns = [
        Column(heading, "left", optional=heading in ("epoch", "replicas"))
        for heading in kafka.COLUMNS
    ]
    title: list[Span] = [("Kafka", "title"), (f"  {kafka.summary(frame)}", "dim")]
    more = f"{len(partitions) - rows_max} more" if scroll is None else "pgup pgdn"
    note = more if len(partitions) > rows_max else ""
    return Scrolled(
        box(title, table(columns, lines, size.inner_width), *size, note), len(partitions) - rows_max
    )
