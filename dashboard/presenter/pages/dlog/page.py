"""The page of the distributed log: partitions, what still works, consumer groups, storage nodes, and copysets."""

from collections import Counter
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
from node.dlog.status import PartitionSnapshot

_SHADES: Final = "·░▓█"
_TITLE: Final = "Distributed logs", "title"
_COLUMNS: Final = (
    Column("partition", "left"), Column("state", "left"), Column("leader", "left"), Column("epoch"),
    Column("released"), Column("pending", optional=True), Column("N/W/R", optional=True),
    Column("available", "left"), Column("node set", "left", optional=True, width_max=24),
    Column("sealed epochs", "left", optional=True, width_max=24),
)  # fmt: skip
_NARROW: Final = 100


def dlog_page(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return two or three boxes of exactly `size`."""
    frame = picture.frame
    if frame is not None and kafka.is_real(frame):
        return partitions_box(frame, size, view.scroll)
    total = max((each.total for each in dlog.reports(frame).values()), default=0) if frame else 0
    if frame is None or not total:
        return box([_TITLE], _nothing(frame, view, size.width - 2) if frame else [], *size)
    troubles = [((f" {line}", "bad"),) for line in dlog.troubles(frame)]
    troubles += [((f" Kafka brokers that are {x}", "warn"),) for x in missing_brokers(frame)]
    found = dlog.partitions(frame)
    lags = dlog.lags(frame)
    unused = size.height - len(found) - len(troubles) - 3 - (len(lags) + 3 if lags else 0)
    lower = max(2, unused, min(len(frame.nodes) + 3, size.height * 2 // 5))
    rest = size.height - lower
    middle = min(len(lags) + 3, max(rest // 2, rest - len(found) - len(troubles) - 3))
    middle = middle if middle > 3 else 0
    room = max(1, rest - middle - 3 - len(troubles))
    first = max(0, min(view.scroll, len(found) - room))
    up = frozenset(frame.reachable())
    name_width = 14 if size.width < _NARROW else size.width // 6
    lines = [_partition(frame, one, up, name_width) for one in found[first : first + room]]
    rows = table(_COLUMNS, lines, size.width - 2)
    active = sum(_state_and_leader(frame, row)[0] == "active" for row in found)
    title: list[Span] = [_TITLE, (f"  {active} of {counted(total, 'partition')} active", "dim")]
    if waiting := sum(row.unstable > 0 for row in found):
        title.append((f", {waiting} with an open transaction", "dim"))
    scrolls = "pgup pgdn" if len(found) > room else ""
    upper = box(title, [*rows, *troubles], size.width, rest - middle, scrolls)
    groups = _groups(frame, lags, Size(size.width, middle)) if middle else ()
    storage = _storage(frame, view, Size(size.width, lower))
    return Scrolled((*upper, *groups, *storage), len(found) - room)


def _nothing(frame: ClusterFrame, view: View, width: int) -> list[Row]:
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
    """Draw the consumer groups that fit."""
    width = 20 if size.width < _NARROW else 36
    shown = lags[: size.height - 3]
    columns = (
        Column("group", "left", width_max=width),
        Column("members", "left"),
        Column("generation"),
        Column("unread records"),
        Column("logs", "left"),
    )
    lines: list[list[Span | str]] = []
    for group, logs, lag in shown:
        members = UNKNOWN if group.members is None else str(group.members)
        members += (" Kafka" if group.is_kafka else " native") if group.members else ""
        unread = scaled(lag, 10), "warn" if lag and not group.members else "text"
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
    rows = table(columns, lines, size.width - 2)
    has_more = any(report.has_more_groups for report in dlog.reports(frame).values())
    words = f"  {len(shown)} of {len(lags)}{(' or more' if has_more else '')}; all: raftdeck dlog groups"
    is_cut = has_more or len(shown) < len(lags)
    return box([("Consumer groups", "title"), (words if is_cut else "", "dim")], rows, *size)


def _state_and_leader(frame: ClusterFrame, row: PartitionSnapshot) -> tuple[str, int]:
    """With sessions, return what Kafka's clients find. The log below fails over earlier."""
    if frame.brokers is None or row.phase == "ended":
        return row.phase, row.sequencer
    leader, _, in_sync = frame.brokers.roles(row.id, row.replicas)
    if leader == NO_LEADER:
        return "offline", 0
    return row.phase if set(in_sync).isdisjoint(frame.brokers.silent) else "waiting", leader


def _partition(
    frame: ClusterFrame, row: PartitionSnapshot, up: frozenset[int], name_width: int
) -> list[Span | str]:
    number = f"/{row.number}"
    name = clip(row.log, name_width - len(number)) + number
    state, leader = _state_and_leader(frame, row)
    is_served = frame.brokers is None or leader not in (0, *frame.brokers.silent)
    style = {"active": "text", "ended": "dim"}.get(state, "warn")
    epoch = row.epochs[-1][0] if row.epochs else UNKNOWN
    write, seal, read = _possible(row.placement, up)
    able = {
        "write": write and state == "active",
        "seal": seal,
        "read": read and (row.phase == "ended" or (row.phase == "active" and is_served)),
    }
    possible = " ".join(word if can else "-" * len(word) for word, can in able.items())
    sealed = row.epochs if row.phase == "ended" else row.epochs[:-1]
    return [
        (name, "strong"),
        (state, "bad" if row.problem else style),
        frame.names(leader) if leader else UNKNOWN,
        str(epoch),
        scaled(row.released, 10),
        scaled(row.lag, 6),
        "{}/{}/{}".format(*row.quorums),
        (possible, "good" if all(able.values()) else "cut"),
        " ".join(map(frame.names, row.nodes)),
        (", ".join(f"{one} from {start:,}" for one, start in reversed(sealed)), "dim"),
    ]


@lru_cache(256)
def _possible(placement: Placement, up: frozenset[int]) -> tuple[bool, bool, bool]:
    if not placement.nodes:
        return False, False, False
    return placement.can_write(up), placement.can_seal(up), placement.can_read(up)


def _storage(frame: ClusterFrame, view: View, size: Size) -> tuple[Row, ...]:
    """Draw the nodes. The heat map shows how many records each pair of nodes has in common."""
    reports = dlog.reports(frame)
    copysets = dlog.copysets(frame)
    last = {x.node: x.reported.dlog for x in frame.nodes if x.reported and x.reported.dlog}
    for node in last.keys() - reports.keys():  # records of which only dead nodes have copies
        for copyset, records in last[node].copysets:
            if reports.keys().isdisjoint(copyset):
                copysets[copyset] = max(copysets[copyset], records)
    shared: Counter[tuple[int, ...]] = Counter()
    for copyset, records in copysets.items():
        shared.update(dict.fromkeys(product(copyset, repeat=2), records))
    nodes = [part.node for part in frame.nodes]
    most = max(shared.values(), default=1)
    head = " node  stored repaired  to check " + "".join(f"{node:>3}" for node in nodes)
    rows: list[Row] = [((head, "dim"),)]
    shown = [part.node for part in nodes_shown(frame, view, size.height - 3)]
    for node in shown:
        stored = byte_size(last[node].stored_bytes) if node in last else ""
        figures = f"{stored:>7}{'no answer':>19}"
        if (own := reports.get(node)) is not None:
            figures = f"{byte_size(own.stored_bytes):>7} {scaled(own.repaired, 8):>8} {scaled(own.behind, 9):>9}"
        cells = (
            (
                " " + 2 * _SHADES[ceil(3 * shared[node, other] / most)],
                "good" if own and other in reports else "cut",
            )
            for other in nodes
        )
        rows.append(((f" {frame.names(node):<4} {figures} ", "text" if own else "cut"), *cells))
    if len(rows) + len(DLOG_LEGEND) + 3 <= size.height:
        rows += [
            (),
            *labelled([(word, (text, "dim")) for word, text in DLOG_LEGEND], size.width - 2),
        ]
    words = (
        f"  █ row and column share up to {most:,}; copysets: {len(copysets)}" if copysets else ""
    )
    note = f"↑↓ {len(shown)} of {len(nodes)}" if len(shown) < len(nodes) else ""
    return box([("Records by node", "title"), (words, "dim")], rows, *size, note)
