"""The page of logs for a real Kafka: its controller, and the leader and in-sync replicas of each partition."""

from cluster.emulator.status import kafka
from cluster.emulator.status.frames import ClusterFrame
from dashboard.presenter.parts.panels import Column, table
from dashboard.presenter.text import Row, Span, box, clip
from dashboard.presenter.view import Scrolled, Size


def partitions_box(frame: ClusterFrame, size: Size, scroll: int | None = None) -> tuple[Row, ...]:
    """Return one box of exactly `size`. Without `scroll`, it counts the partitions that do not fit."""
    partitions = kafka.partitions(frame)
    room = max(1, size.inner_height - 1)
    first = max(0, min(scroll or 0, len(partitions) - room))
    lines: list[list[Span | str]] = []
    for partition in partitions[first : first + room]:
        _, state, *rest, in_sync = kafka.cells(frame, partition)
        name = f"{clip(partition.topic, size.width // 4)}/{partition.number}"
        style = {kafka.IN_SYNC: "good", "offline": "bad"}.get(state, "warn")
        weight = "dim" if partition.is_internal else "strong"
        lines.append([(name, weight), (state, style), *rest, (in_sync, style)])
    columns = [
        Column(heading, "left", optional=heading in ("epoch", "replicas"))
        for heading in kafka.COLUMNS
    ]
    title: list[Span] = [("Kafka", "title"), (f"  {kafka.summary(frame)}", "dim")]
    more = f"{len(partitions) - room} more" if scroll is None else "pgup pgdn"
    note = more if len(partitions) > room else ""
    return Scrolled(
        box(title, table(columns, lines, size.inner_width), *size, note), len(partitions) - room
    )
