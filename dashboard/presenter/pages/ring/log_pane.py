"""The logs of all nodes below each other, as the ring page shows them beside the ring.

The rows of a node depend only on the size and on the number of nodes, so nothing jumps.

A `NodeContext` is one node at the shown moment. A `Standing` is a node's role, or the state that replaces it,
such as KILLED. A box is one entry of a log. `View.hides` tells whether a lesson has yet to explain something.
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
"""A node with at least this many rows has its name above its boxes, which then get the whole width."""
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
    """Return the nodes whose logs fit below the row of indexes, and how many rows each node gets."""
    shown = nodes_shown(frame, view, height - 1)
    # A node can use at most two rows of label and the rows of its boxes.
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
    title_rows = 0  # the rows above each node's boxes
    if rows >= TITLED_FROM:
        title_rows = 2 if rows >= TWO_TITLES_FROM else 1
    logs = [_log(node) for node in contexts]
    is_titled = bool(title_rows)
    is_wordy = bool(title_rows) or width >= WIDE_FROM
    labels = [
        _label(node, has_role=has_roles or is_titled, is_wordy=is_wordy, has_timer=has_timers)
        for node in contexts
    ]
    if is_titled:
        labels = [
            _title(node, label, title_rows, width)
            for node, label in zip(contexts, labels, strict=True)
        ]
    # With one row for each node, the two pieces of a label must share it.
    elif rows == 1:
        labels = [[(*name, *state) if is_wordy or has_roles else name] for name, state in labels]
    label_width = 0 if is_titled else max(width_of(row) for label in labels for row in label)
    grid = grid_for([log for log in logs if log], width - label_width, rows - title_rows)
    lines: list[Row] = [((" " * label_width, "dim"), *index_row(grid))]
    for label, log in zip(labels, logs, strict=True):
        boxes: list[Row] = box_rows(log, grid) if log else [((" no log reported", "dim"),)]
        boxes += [()] * rows  # blank rows, so that there are always enough
        if is_titled:
            lines += [*label, *boxes[: rows - title_rows]]
        else:
            lines += [(*fit(label[y], label_width), *boxes[y]) for y in range(rows)]
    return [fit(row, width) for row in lines]


def _title(context: cells.NodeContext, label: Sequence[Row], rows: int, width: int) -> list[Row]:
    """Lay out the two pieces from `_label` as a title of one or two `rows` above a node's boxes.

    The title adds the role's note and a longer text on a candidate's votes. If one row is too short for both pieces,
    only the first is shown.
    """
    name, state = label
    if note := standing_of(context).note:
        name += ((f" ({note})", "warn"),)
    if votes_note(context.reading) and not context.view.hides("vote"):
        # The last span of `state` is the short text on the votes. Replace it with the longest that fits.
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
    # The log is old if it is not from a current status, or if other nodes show that it may have grown since.
    is_old = not (context.node_frame.fresh and context.node_frame.group(view.group))
    is_old = is_old or is_outdated(context.frame, context.node_frame, state)
    return Log(state, is_old, has_terms=not view.hides("term"), has_commit=not view.hides("commit"))


def _label(
    context: cells.NodeContext, *, has_role: bool, is_wordy: bool, has_timer: bool
) -> list[Row]:
    """Return the two pieces of a log's label, such as "n1 ▲ leader" and " term 3  vote n1".

    Without `is_wordy`, the second piece is " t3 ✓n1". A candidate shows its count of votes in place of its own vote.
    """
    standing = standing_of(context)
    view = context.view
    # Leaders and dead nodes get inverse colours.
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
    vote_count = votes_note(context.reading, 0)  # a room of 0 selects the shortest form
    if (vote == UNKNOWN and not vote_count) or view.hides("vote"):
        blank = " " * len("  vote n1" if is_wordy else " ✓n1")  # keeps the boxes in place
        return [name, (*state, (blank, "dim"))]
    if vote_count:
        return [name, (*state, ("  " if is_wordy else " ", "dim"), (vote_count, "candidate"))]
    return [name, (*state, ("  vote " if is_wordy else " ✓", "dim"), (vote, style))]
