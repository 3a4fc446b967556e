"""The page of the distributed log: partitions, what still works, consumer groups, storage nodes, and copysets.

A sequencer is the node that orders a partition's records. To seal a partition is to end its current epoch.
A copyset is a set of nodes that store copies of the same record.
"""

from collections import Counter
from collections.abc import Mapping
from functools import lru_cache
from itertools import product
from math import ceil
from typing import Final

from cluster.common.text.plurals import counted
from cluster.emulator.status import dlog, kafka
from cluster.emulator.status.brokers import NO_LEADER
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.symbols import UNKNOWN
from cluster.emulator.status.tables import missing_brokers
from dashboard.presenter.chrome.terms import DLOG_LEGEND
from dashboard.presenter.pages.dlog.kafka import partitions_box
from dashboard.presenter.parts.panels import Column, advice, byte_size, labelled, table
from dashboard.presenter.text import Row, Span, box, clip, printable, scaled
from dashboard.presenter.view import Picture, Scrolled, Size, View, nodes_shown
from node.dlog.quorums import Placement
from node.dlog.status import DlogSnapshot, PartitionSnapshot

_SHADES: Final = "·░▓█"
_TITLE: Final = "Distributed logs", "title"
_COLUMNS: Final = (
    Column("partition", "left"), Column("state", "left"), Column("leader", "left"), Column("epoch"),
    Column("released"), Column("pending", optional=True), Column("N/W/R", optional=True),
    Column("available", "left"), Column("node set", "left", optional=True, width_max=24),
    Column("sealed epochs", "left", optional=True, width_max=24),
)  # fmt: skip
_NARROW: Final = 100
_BOX_AND_TITLES: Final = 3
"""The rows of a table's box that hold no data."""


def dlog_page(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the page in exactly `size`: the boxes of the partitions, the consumer groups if any, and the nodes."""
    frame = picture.frame
    if frame is not None and kafka.is_real(frame):
        return partitions_box(frame, size, view.scroll)
    if frame is None:
        return box([_TITLE], [], *size)
    total = max((report.total for report in dlog.reports(frame).values()), default=0)
    if not total:
        return box([_TITLE], _no_logs_advice(frame, view, size.inner_width), *size)
    troubles = [((f" {line}", "bad"),) for line in dlog.troubles(frame)]
    troubles += [
        ((f" Kafka brokers that are {brokers}", "warn"),) for brokers in missing_brokers(frame)
    ]
    partitions = dlog.partitions(frame)
    # One row per consumer group, with the number of records that it has not read.
    lags = dlog.lags(frame)
    storage_height, groups_height = _lower_heights(
        size.height, len(partitions) + len(troubles), len(lags), len(frame.nodes)
    )
    above_storage = size.height - storage_height
    partition_rows = max(1, above_storage - groups_height - _BOX_AND_TITLES - len(troubles))
    first = max(0, min(view.scroll, len(partitions) - partition_rows))
    reachable = frozenset(frame.reachable())
    name_width = 14 if size.width < _NARROW else size.width // 6
    lines = [
        _partition_cells(frame, partition, reachable, name_width)
        for partition in partitions[first : first + partition_rows]
    ]
    rows = table(_COLUMNS, lines, size.inner_width)
    active_count = sum(_state_and_leader(frame, row)[0] == "active" for row in partitions)
    title: list[Span] = [
        _TITLE,
        (f"  {active_count} of {counted(total, 'partition')} active", "dim"),
    ]
    if with_transaction := sum(row.unstable > 0 for row in partitions):
        title.append((f", {with_transaction} with an open transaction", "dim"))
    scroll_hint = "pgup pgdn" if len(partitions) > partition_rows else ""
    partition_box = box(
        title, [*rows, *troubles], size.width, above_storage - groups_height, scroll_hint
    )
    groups = _groups(frame, lags, Size(size.width, groups_height)) if groups_height else ()
    storage = _storage(frame, view, Size(size.width, storage_height))
    return Scrolled((*partition_box, *groups, *storage), len(partitions) - partition_rows)


def _lower_heights(height: int, partitions: int, groups: int, nodes: int) -> tuple[int, int]:
    """Divide the page's `height`: return the heights of the storage nodes' box and the consumer groups' box (0: hidden).

    The other arguments are the rows of each table. The nodes get up to 2/5 of the page, or all that the others leave
    unused. The groups get up to half of the rest, or more if the partitions do not need it.
    """
    partitions_wanted = partitions + _BOX_AND_TITLES
    groups_wanted = groups + _BOX_AND_TITLES
    unused = height - partitions_wanted - (groups_wanted if groups else 0)
    storage_height = max(2, unused, min(nodes + _BOX_AND_TITLES, height * 2 // 5))
    rest = height - storage_height
    groups_height = min(groups_wanted, max(rest // 2, rest - partitions_wanted))
    return storage_height, groups_height if groups_height > _BOX_AND_TITLES else 0


def _no_logs_advice(frame: ClusterFrame, view: View, width: int) -> list[Row]:
    """Explain why there is no log to show, and how to get one."""
    if frame.kind.lacks("clients"):
        return advice("Only raftdeck's own nodes have distributed logs:", width, "demo")
    if dlog.lacks_catalog(frame):
        return advice(dlog.NO_CATALOG, width)
    if view.mode == "replay":
        return advice("No node reports a log at this moment of the recording.", width)
    words = "No node reports a log. Write and read one in another terminal:"
    commands = "dlog produce orders hello", "dlog consume orders --group kitchen"
    return advice(words, width, *(f"{command} -c {frame.name}" for command in commands))


def _groups(frame: ClusterFrame, lags: list[dlog.Lag], size: Size) -> tuple[Row, ...]:
    """Draw the box of consumer groups, with the members and unread records of as many groups as fit."""
    name_width = 20 if size.width < _NARROW else 36
    shown = lags[: size.inner_height - 1]
    columns = (
        Column("group", "left", width_max=name_width),
        Column("members", "left"),
        Column("generation"),
        Column("unread records"),
        Column("logs", "left"),
    )
    lines: list[list[Span | str]] = []
    for group, logs, lag in shown:
        members = UNKNOWN if group.members is None else str(group.members)
        if group.members:
            members += " Kafka" if group.is_kafka else " native"
        # Unread records are a warning only if the group has no known member to read them.
        unread = scaled(lag, width=10), "warn" if lag and not group.members else "text"
        generation = str(group.generation or UNKNOWN)
        lines.append(
            [
                (printable(group.name), "strong"),
                members,
                generation,
                unread,
                (" ".join(logs), "dim"),
            ]
        )
    rows = table(columns, lines, size.inner_width)
    has_more = any(report.has_more_groups for report in dlog.reports(frame).values())
    total = f"{len(lags)} or more" if has_more else len(lags)
    count_note = f"  {len(shown)} of {total}; all: raftdeck dlog groups"
    is_cut = has_more or len(shown) < len(lags)
    return box([("Consumer groups", "title"), (count_note if is_cut else "", "dim")], rows, *size)


def _state_and_leader(frame: ClusterFrame, row: PartitionSnapshot) -> tuple[str, int]:
    """Return a partition's state and leader (0: none). The leader is its sequencer, unless there are Kafka brokers.

    With brokers, show what Kafka's clients see, because the log below the brokers fails over earlier than they do.
    """
    if frame.brokers is None or row.phase == "ended":
        return row.phase, row.sequencer
    leader, _, in_sync = frame.brokers.roles(row.id, row.replicas)
    if leader == NO_LEADER:
        return "offline", 0
    # A silent broker is dead, frozen or cut off. The partition is "waiting" while one still counts as in sync.
    return row.phase if set(in_sync).isdisjoint(frame.brokers.silent) else "waiting", leader


def _partition_cells(
    frame: ClusterFrame, partition: PartitionSnapshot, up: frozenset[int], name_width: int
) -> list[Span | str]:
    """Return a partition's row, in the order of `_COLUMNS`. `up` has the reachable nodes."""
    number = f"/{partition.number}"
    name = clip(partition.log, name_width - len(number)) + number
    state, leader = _state_and_leader(frame, partition)
    has_live_leader = frame.brokers is None or leader not in (0, *frame.brokers.silent)
    style = {"active": "text", "ended": "dim"}.get(state, "warn")
    # `epochs` has (number, first offset), oldest first. The last one is open until the partition has ended.
    epoch = partition.epochs[-1][0] if partition.epochs else UNKNOWN
    can_write, can_seal, can_read = _write_seal_read(partition.placement, up)
    is_available = {
        "write": can_write and state == "active",
        "seal": can_seal,
        "read": can_read
        and (partition.phase == "ended" or (partition.phase == "active" and has_live_leader)),
    }
    # Such as "----- seal read": dashes replace what is not possible now.
    available_text = " ".join(
        word if can else "-" * len(word) for word, can in is_available.items()
    )
    sealed_epochs = partition.epochs if partition.phase == "ended" else partition.epochs[:-1]
    return [
        (name, "strong"),
        (state, "bad" if partition.problem else style),
        frame.names(leader) if leader else UNKNOWN,
        str(epoch),
        scaled(partition.released, width=10),
        scaled(partition.lag, width=6),
        "{}/{}/{}".format(*partition.quorums),
        (available_text, "good" if all(is_available.values()) else "cut"),
        " ".join(map(frame.names, partition.nodes)),
        (
            ", ".join(
                f"{sealed_epoch} from {start:,}" for sealed_epoch, start in reversed(sealed_epochs)
            ),
            "dim",
        ),
    ]


@lru_cache(256)
def _write_seal_read(placement: Placement, up: frozenset[int]) -> tuple[bool, bool, bool]:
    """Tell whether the nodes in `up` suffice to write to, to seal, and to read a partition."""
    if not placement.nodes:
        return False, False, False
    return placement.can_write(up), placement.can_seal(up), placement.can_read(up)


def _copyset_records(
    frame: ClusterFrame, last_reports: Mapping[int, DlogSnapshot]
) -> Mapping[tuple[int, ...], int]:
    """Count the records of each copyset. For a copyset whose nodes are all down, use what those nodes last reported."""
    answering = dlog.reports(frame).keys()
    copysets = dlog.copysets(frame)
    for node in last_reports.keys() - answering:
        for copyset, records in last_reports[node].copysets:
            if answering.isdisjoint(copyset):
                copysets[copyset] = max(copysets[copyset], records)
    return copysets


def _storage(frame: ClusterFrame, view: View, size: Size) -> tuple[Row, ...]:
    """Draw each node's stored bytes and repairs, and a heat map of the records that each two nodes share."""
    reports = dlog.reports(frame)
    last_reports = {
        node_frame.node: node_frame.reported.dlog
        for node_frame in frame.nodes
        if node_frame.reported and node_frame.reported.dlog
    }
    copysets = _copyset_records(frame, last_reports)
    # Count the records for each pair of nodes. A node paired with itself gets all of its own records.
    shared: Counter[tuple[int, ...]] = Counter()
    for copyset, records in copysets.items():
        shared.update(dict.fromkeys(product(copyset, repeat=2), records))
    nodes = [node_frame.node for node_frame in frame.nodes]
    shared_max = max(shared.values(), default=1)
    head = " node  stored repaired  to check " + "".join(f"{node:>3}" for node in nodes)
    rows: list[Row] = [((head, "dim"),)]
    shown = [node_frame.node for node_frame in nodes_shown(frame, view, size.inner_height - 1)]
    for node in shown:
        stored = byte_size(last_reports[node].stored_bytes) if node in last_reports else ""
        metrics_text = f"{stored:>7}{'no answer':>19}"
        if (report := reports.get(node)) is not None:
            metrics_text = f"{byte_size(report.stored_bytes):>7} {scaled(report.repaired, width=8):>8} {scaled(report.behind, width=9):>9}"
        cells: list[Span] = []
        for other in nodes:
            shade = _SHADES[ceil((len(_SHADES) - 1) * shared[node, other] / shared_max)]
            both_answer = report and other in reports
            cells.append((f" {shade}{shade}", "good" if both_answer else "cut"))
        rows.append(
            ((f" {frame.names(node):<4} {metrics_text} ", "text" if report else "cut"), *cells)
        )
    # Add the legend if it fits, with a blank row and the two borders.
    if len(rows) + len(DLOG_LEGEND) + 3 <= size.height:
        rows += [
            (),
            *labelled([(word, (text, "dim")) for word, text in DLOG_LEGEND], size.inner_width),
        ]
    scale_note = (
        f"  █ row and column share up to {shared_max:,}; copysets: {len(copysets)}"
        if copysets
        else ""
    )
    note = f"↑↓ {len(shown)} of {len(nodes)}" if len(shown) < len(nodes) else ""
    return box([("Records by node", "title"), (scale_note, "dim")], rows, *size, note)
