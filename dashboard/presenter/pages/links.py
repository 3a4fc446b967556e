"""The link matrix: what each node (row) knows about its connection to each other node (column).

A row shows how its node hears the others, so a cell is the direction from the column to the row. `fault.links` has
(sender, receiver) pairs. A negative `heard_ago_ns` or `rtt_ns` is unknown.
"""

from typing import Final

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.node_list import listed
from cluster.emulator.status.nodes import SILENT_MS, NodeFrame
from cluster.emulator.status.symbols import PROCESSES, has_roles, process_standing, standings
from dashboard.presenter.parts.bars import side_by_side
from dashboard.presenter.parts.panels import advice, labelled, paragraph
from dashboard.presenter.text import Row, Span, box, duration, highlighted, scaled
from dashboard.presenter.view import Picture, Size, View, nodes_shown
from node.status.metrics import LinkSnapshot

SLOW_MS: Final = 50.0
PAGE_CELL: Final = 10
DIRECTION_ROWS: Final = 6
_STATES: Final = {
    "╳": "silent",
    "~": "slow",
    "?": "never heard",
    "·": "idle: followers do not talk to each other",
}


def link_of(frame: ClusterFrame, node: int, peer: int) -> LinkSnapshot | None:
    """Return a node's status of its link to a peer; None if it has none, or no recent one."""
    node_frame = frame.node(node)
    if not node_frame.fresh or node_frame.snapshot is None:
        return None
    return next((link for link in node_frame.snapshot.links if link.node == peer), None)


def link_cell(frame: ClusterFrame, node: int, peer: int) -> Span:
    """Return a link's cell in the matrix: its round trip in ms, or one of these signs.

    ■        the node itself
    CUT, …   a fault is set on the link
    –        the node does not report
    ‖ ✖      the peer is frozen or down
    ? ╳ ~    the peer was never heard, is silent, or is slow
    ·        no traffic is expected, because followers do not talk to each other
    ok       the peer is heard, but only leaders measure round trips
    """
    if node == peer:
        return "■", "dim"
    if signs := [fault.sign for fault in frame.faults if (peer, node) in fault.links]:
        return ("CUT", "cut") if "CUT" in signs else (signs[-1], "warn")
    link = link_of(frame, node, peer)
    if link is None:
        return "–", "dim"
    process = frame.node(peer).process
    if process.state in PROCESSES:
        other = process_standing(process)
        return other.sign, other.style
    expects_traffic = _talks(frame, node) or _talks(frame, peer)
    if link.heard_ago_ns < 0:
        return ("?", "warn") if expects_traffic else ("·", "dim")
    if link.overdue_ns > _silent_ms(frame) * 1e6:
        return ("╳", "cut") if expects_traffic else ("·", "dim")
    if link.rtt_ns < 0:
        return "ok", "text"
    ms = link.rtt_ns / 1e6
    # From 99.95 on, one decimal would round to "100.0", which is too wide.
    text = f"{ms:.1f}" if ms < 99.95 else scaled(ms, width=3)
    # The round trip between emulated regions is expected, so only the time beyond it counts as slow.
    distance_ms = 2 * frame.hardware.one_way_ns(node, peer) / 1e6
    return (f"~{text}", "warn") if ms > SLOW_MS + distance_ms else (text, "text")


def _silent_ms(frame: ClusterFrame) -> float:
    """Return after how many ms without a message a link counts as silent.

    This is at least the election timeout, because a cluster with long timeouts also pauses longer between heartbeats.
    """
    timeouts = (
        node_frame.snapshot.election_timeout_ns for node_frame in frame.nodes if node_frame.snapshot
    )
    return max([SILENT_MS, *(timeout / 1e6 for timeout in timeouts)])


def _talks(frame: ClusterFrame, node: int) -> bool:
    """Tell whether a node has a reason to send to all others: it leads a group, or is a candidate."""
    node_frame = frame.node(node)
    if not node_frame.fresh or node_frame.snapshot is None:
        return False
    return any(group.role != "follower" for group in node_frame.snapshot.groups)


def _matrix_row(
    frame: ClusterFrame, node_frame: NodeFrame, cell_width: int, chosen: int | None
) -> list[Span]:
    """Return a node's row of the link matrix. Each cell is `cell_width` wide, and the peer `chosen` is highlighted."""
    spans: list[Span] = [(f" {frame.names(node_frame.node)}".ljust(4), "text")]
    for other in listed(frame):
        text, style = link_cell(frame, node_frame.node, other.node)
        if len(text) >= cell_width:  # no room for the text and a space, so one symbol stands for it
            text = {"cut": "╳", "warn": "~"}.get(style, "•")
        padded = (" " * (cell_width - len(text)), "text"), (text, style)
        spans += highlighted(padded, when=other.node == chosen)
    return spans


def _reports_links(frame: ClusterFrame) -> bool:
    """Tell whether the nodes report when they last heard each peer."""
    return has_roles(frame) and not frame.kind.lacks("messages")


def _notes(frame: ClusterFrame) -> list[str]:
    """Return the notes below the matrix: the meanings of its symbols, then the counts of discarded messages.

    `_matrix` tells the two apart by the first character: only a count begins with a letter.
    """
    # If raftdeck cannot see the nodes' messages, the matrix shows only the faults that are set.
    if frame.kind.lacks("messages"):
        return ["– no fault"]
    fresh = [
        node_frame.snapshot
        for node_frame in frame.nodes
        if node_frame.fresh and node_frame.snapshot is not None
    ]
    dropped = sum(snapshot.traffic.dropped for snapshot in fresh)
    malformed = sum(snapshot.traffic.malformed for snapshot in fresh)
    foreign = sum(snapshot.traffic.foreign for snapshot in fresh)
    if not has_roles(frame):
        return ["– no fault", f"dropped {scaled(dropped, width=7)}"]
    beyond = " beyond its distance" if frame.hardware.regions else ""
    return [
        f"╳ silent >{_silent_ms(frame) / 1000:.3g} s",
        *([f"~ slow >{SLOW_MS:.0f} ms{beyond}"] if frame.kind.reports_latency else []),
        "? never heard",
        "· none expected",
        f"dropped {scaled(dropped, width=7)}",
        f"malformed {scaled(malformed, width=5)}",
        f"foreign {scaled(foreign, width=7)}",
    ]


def link_page(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the page in exactly `size`: the matrix, and below it a box for each direction of the selected link."""
    frame = picture.frame
    ends = (view.selected, view.peer)
    node_ids = [node_frame.node for node_frame in listed(frame)] if frame else []
    if frame is None or view.selected not in node_ids:
        return box([("Links", "title")], [], *size)
    if len(node_ids) == 1:
        can_grow = view.mode != "replay" and "add" in frame.kind.verbs
        command = f"node add 2 -c {frame.name}" if can_grow else "demo"
        rows = advice("A single node has no links. To see some:", size.inner_width, command)
        return box([("Links", "title")], rows, *size)
    if view.peer == view.selected or view.peer not in node_ids:
        # No valid peer is selected, so take the next node.
        ends = view.selected, node_ids[(node_ids.index(view.selected) + 1) % len(node_ids)]
    widths = size.width // 2, size.width - size.width // 2
    directions = ends, (ends[1], ends[0])
    details = [labelled(_direction(frame, *pair, view.group), widths[0] - 3) for pair in directions]
    details_height = max(DIRECTION_ROWS, *(len(direction_rows) + 2 for direction_rows in details))
    matrix_height = size.height - details_height
    # The matrix is left out unless one node fits besides its borders and column titles.
    matrix = (
        _matrix(frame, view, ends, Size(size.width, matrix_height)) if matrix_height > 3 else ()
    )
    roles = standings(frame, view.group)
    boxes = []
    for (here, there), direction_rows, width in zip(directions, details, widths, strict=True):
        title: list[Span] = [(f"How {frame.names(here)} hears {frame.names(there)}  ", "title")]
        title.append((f"{frame.names(here)} {roles[here].title}", roles[here].style))
        boxes.append(box(title, direction_rows, width, max(2, size.height - len(matrix))))
    return (*matrix, *side_by_side(*boxes))


def _matrix(frame: ClusterFrame, view: View, ends: tuple[int, int], size: Size) -> tuple[Row, ...]:
    """Draw all links, and mark both directions of the one between `ends`."""
    nodes = listed(frame)
    inner_width = size.inner_width
    cell_width = max(2, min(PAGE_CELL, (inner_width - 5) // len(nodes)))
    label = frame.names if cell_width > 3 else frame.names.digit
    head = "    " + "".join(str(label(node_frame.node)).rjust(cell_width) for node_frame in nodes)
    other_end = {ends[0]: ends[1], ends[1]: ends[0]}
    rows: list[Row] = [((head, "dim"),)]
    # A tall box has a blank row above each node, if the borders, titles and legend still fit.
    is_roomy = size.height >= 2 * len(nodes) + 7
    for node_frame in nodes_shown(frame, view, size.inner_height - 1):
        if is_roomy:
            rows.append(())
        rows.append(
            tuple(_matrix_row(frame, node_frame, cell_width, other_end.get(node_frame.node)))
        )
    notes = _notes(frame)
    # The notes that explain a symbol come first. The others count discarded messages.
    symbol_notes = [note for note in notes if not note[0].isalpha()]
    legend = ["ok heard", *symbol_notes] if _reports_links(frame) else symbol_notes
    rows += [(), *paragraph("   ".join(legend), inner_width)]
    if not frame.kind.lacks("messages"):
        rows += paragraph(f"Messages {', '.join(notes[len(symbol_notes) :])}", inner_width)
    subtitle = "row hears column" if _reports_links(frame) else "faults from column to row"
    if frame.kind.reports_latency:
        subtitle += ", round trip in ms"
        rows += paragraph(
            "A round trip includes the time that the peer needs to answer.", inner_width
        )
    return box([("Links", "title"), (f"  {subtitle}", "dim")], rows, *size, "↑↓ row · ←→ column")


def _in_words(frame: ClusterFrame, peer: int, cell: str) -> str:
    """Put the text of a `link_cell` into words, such as "healthy" or "n2 is frozen"."""
    if cell == "ok" or cell[0].isdigit():  # a plain number is a normal round trip
        return "healthy"
    halted_state = PROCESSES.get(frame.node(peer).process.state)
    if halted_state is not None and cell == halted_state.sign:
        return f"{frame.names(peer)} is {halted_state.word.lower()}"
    return _STATES.get(cell[0], f"under a fault ({cell})")


def _direction(
    frame: ClusterFrame, here: int, there: int, group: int
) -> list[tuple[str, Span | str]]:
    """Return the labelled details of how the node `here` hears the node `there`."""
    link = link_of(frame, here, there)
    node_frame = frame.node(here)
    faults = [
        ("fault", (str(fault), "warn")) for fault in frame.faults if (there, here) in fault.links
    ]
    if link is None:
        why = "does not report now" if not node_frame.fresh else "reports no links"
        return [("state", (f"{frame.names(here)} {why}", "dim")), *faults]
    heard = "never" if link.heard_ago_ns < 0 else f"{duration(link.heard_ago_ns / 1e6)} ago"
    rtt = "only leaders measure it" if link.rtt_ns < 0 else f"{link.rtt_ns / 1e6:,.1f} ms"
    text, style = link_cell(frame, here, there)
    values: list[tuple[str, Span | str]] = [("state", (_in_words(frame, there, text), style))]
    values += [*faults, ("last heard", heard)]
    if frame.kind.reports_latency:
        # On a silent link, the round trip is from before the silence.
        is_old = link.rtt_ns >= 0 and link.overdue_ns > _silent_ms(frame) * 1e6
        values.append(("round trip", f"was {rtt}" if is_old else rtt))
    state = node_frame.group(group)
    # Only a leader has peers. It also shows the follower's match index and replication state.
    peers = state.peers if state else ()
    if peer := next((peer for peer in peers if peer.node == there), None):
        values.append(("match", f"{peer.match:,} ({peer.state})"))
    return values
