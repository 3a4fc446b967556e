"""The logs of all nodes below each other, as the ring page shows them beside the ring.

The rows of a node depend only on the size and on the number of nodes, so nothing jumps.

A `NodeContext` is one node at the shown moment. A `Standing` is a node's role, or the state that replaces it,
such as KILLED.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from cluster.emulator.status.columns import is_outdated, votes_note
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.symbols import UNKNOWN
from dashboard.presenter.pages.ring.logs import BOX_ROWS_MAX, Log, box_rows, grid_for, index_row
from dashboard.presenter.pages.ring.ring import standing_of, timer_level
from dashboard.presenter.parts import cells
from dashboard.presenter.text import Row, fit, width_of
from dashboard.presenter.view import View, nodes_shown

TITLED_FROM: Final = 3
"""A node with so many rows has its name above its boxes, which then get the whole width."""
TWO_TITLES_FROM: Final = 5
WIDE_FROM: Final = 56
"""From this width on, a label beside the boxes has room for words."""


def has_logs(frame: ClusterFrame, view: View) -> bool:
    """Tell whether any node has reported its log."""
    return any(
        node_frame.last_group(view.group) and node_frame.knows("commit")
        for node_frame in frame.nodes
    )


def places(frame: ClusterFrame, view: View, height: int) -> tuple[Sequence[NodeFrame], int]:
    """Return the nodes that fit below the row of indexes, and the rows of each."""
    shown = nodes_shown(frame, view, height - 1)
    return shown, max(1, min(2 + BOX_ROWS_MAX, (height - 1) // max(1, len(shown))))


def log_rows(
    contexts: Sequence[cells.NodeContext],
    rows: int,
    width: int,
    *,
    has_roles: bool,
    has_timers: bool,
) -> list[Row]:
    """Return the row of indexes, and then `rows` rows for each node's label and log.

    `has_roles` and `has_timers` add to the labels what the ring has no room to show.
    """
    titles = 0  # the rows above each node's boxes
    if rows >= TITLED_FROM:
        titles = 2 if rows >= TWO_TITLES_FROM else 1
    logs = [_log(node) for node in contexts]
    is_titled = bool(titles)
    is_wordy = bool(titles) or width >= WIDE_FROM
    labels = [
        _label(node, has_role=has_roles or is_titled, is_wordy=is_wordy, has_timer=has_timers)
        for node in contexts
    ]
    if is_titled:
        labels = [
            _title(node, label, titles, width) for node, label in zip(contexts, labels, strict=True)
        ]
    elif rows == 1:
        labels = [[(*name, *state) if is_wordy or has_roles else name] for name, state in labels]
    left = 0 if is_titled else max(width_of(row) for label in labels for row in label)
    grid = grid_for([log for log in logs if log], width - left, rows - titles)
    found: list[Row] = [((" " * left, "dim"), *index_row(grid))]
    for label, log in zip(labels, logs, strict=True):
        boxes: list[Row] = box_rows(log, grid) if log else [((" no log reported", "dim"),)]
        boxes += [()] * rows
        if is_titled:
            found += [*label, *boxes[: rows - titles]]
        else:
            found += [(*fit(label[y], left), *boxes[y]) for y in range(rows)]
    return [fit(row, width) for row in found]


def _title(context: cells.NodeContext, label: Sequence[Row], rows: int, width: int) -> list[Row]:
    """Return a label that stands above the boxes. It has room for the role's note, and for more words."""
    name, state = label
    if note := standing_of(context).note:
        name += ((f" ({note})", "warn"),)
    if votes_note(context.reading) and not context.view.hides("vote"):
        room = width - width_of(state[:-1] if rows > 1 else (*name, *state[:-1]))
        state = *state[:-1], (votes_note(context.reading, room), "candidate")
    if rows > 1:
        return [name, state]
    return [(*name, *state) if width_of((*name, *state)) <= width else name]


def _log(context: cells.NodeContext) -> Log | None:
    """Return a node's log as the viewer may see it; None if the node has reported no log."""
    view = context.view
    if context.state is None or not context.node_frame.knows("commit"):
        return None
    state = replace(context.state, contents=()) if view.hides_contents else context.state
    is_old = not (context.node_frame.fresh and context.node_frame.group(view.group))
    is_old = is_old or is_outdated(context.frame, context.node_frame, state)
    return Log(state, is_old, has_terms=not view.hides("term"), has_commit=not view.hides("commit"))


def _label(
    context: cells.NodeContext, *, has_role: bool, is_wordy: bool, has_timer: bool
) -> list[Row]:
    """Return the two pieces of a log's label: "n1 ▲ leader" and " term 3  vote n1". `is_wordy` spells out words."""
    standing = standing_of(context)
    view = context.view
    style = {"leader": "crown", "down": "alarm"}.get(standing.style, standing.style)
    name: Row = (
        ("▸" if context.node == view.selected else " ", "cursor"),
        (context.name, "strong"),
        ((has_timer and timer_level(context)) or " ", "bar"),
        (standing.title if has_role else standing.sign, style),
    )
    state: Row = ()
    if has_role and not view.hides("term"):
        state += (" term " if is_wordy else " t", "dim"), cells.term(context)
    vote, style = cells.voted_for(context)
    votes = votes_note(context.reading, 0)
    if (vote == UNKNOWN and not votes) or view.hides("vote"):
        blank = " " * len("  vote n1" if is_wordy else " ✓n1")  # so that a vote moves no box
        return [name, (*state, (blank, "dim"))]
    if votes:
        return [name, (*state, ("  " if is_wordy else " ", "dim"), (votes, "candidate"))]
    return [name, (*state, ("  vote " if is_wordy else " ✓", "dim"), (vote, style))]
