"""The table of Raft groups: their leaders, their progress, and whether they are idle."""

from typing import Final

from cluster.emulator.status.columns import commit_index
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.node_list import listed
from cluster.emulator.status.symbols import ROLES, UNKNOWN, has_roles, standings
from dashboard.presenter.parts.panels import Column, advice, paragraph, table
from dashboard.presenter.text import Row, Span, box, count, first_shown, scaled
from dashboard.presenter.view import Picture, Size, View

_COLUMNS: Final = (
    Column("group"), Column("leader", "left"), Column("term"), Column("commit index"),
    Column("commits/s"), Column("uncommitted", optional=True), Column("voters"), Column("state", "left"),
)  # fmt: skip
_COLUMNS_WIDTH: Final = 82
_NODE_WIDTH: Final = 5


def group_page(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the table in a box of exactly `size`. The selected group is always visible."""
    frame = picture.frame
    inner_width = size.inner_width
    title: list[Span] = [("Raft groups", "title")]
    if frame is None:
        return box(title, [], *size)
    if not has_roles(frame):
        words = "No node has sent a status. A program that reports its role and term appears here, as this one does:"
        return box(title, advice(words, inner_width, "lesson --copy reference"), *size)
    nodes = [node_frame.node for node_frame in listed(frame)]
    # Each node gets a column with its role, but only if all nodes fit.
    nodes = nodes if inner_width >= _COLUMNS_WIDTH + _NODE_WIDTH * len(nodes) else []
    footer = _below(frame, inner_width)
    group_rows = max(1, size.inner_height - 1 - len(footer))
    first = first_shown(view.group, frame.groups, group_rows)
    shown = range(first, min(frame.groups, first + group_rows))
    columns = [*_COLUMNS, *(Column(frame.names(node)) for node in nodes)]
    lines = [_cells(picture, frame, group, nodes) for group in shown]
    if frame.groups > 1:
        title.append((f"  {shown[0]} to {shown[-1]} of {frame.groups:,}", "dim"))
    rows = [*table(columns, lines, inner_width, view.group - first), *footer]
    return box(title, rows, *size, ("↑↓ select · enter shows it" if frame.groups > 1 else ""))


def _below(frame: ClusterFrame, width: int) -> list[Row]:
    """Return the rows below the table: how many groups each node leads, or how to get more groups."""
    if not frame.kind.runs_raft:
        return []
    if frame.groups == 1:
        words = "One group has all keys. To see several groups, each with its own leader:"
        return advice(words, width, "up sharded --groups 8 --detach", "dash sharded")
    leaders = [frame.leader(group) for group in range(frame.groups)]
    counts = (
        f"{frame.names(node_frame.node)}:{leaders.count(node_frame.node)}"
        for node_frame in listed(frame)
    )
    rows = [(), *paragraph(f"Led by  {' '.join(counts)}", width)]
    # With many groups, a node's status has only some of them.
    groups_per_status = max(
        (len(node_frame.snapshot.groups) for node_frame in frame.nodes if node_frame.snapshot),
        default=0,
    )
    if 0 < groups_per_status < frame.groups:
        rows += paragraph(
            f"The dashboard gets {groups_per_status} groups at a time, active ones first.", width
        )
    return rows


def _is_reported(frame: ClusterFrame, group: int) -> bool:
    """Tell whether any node's status includes this group."""
    return any(node_frame.group(group) is not None for node_frame in frame.nodes)


def _cells(picture: Picture, frame: ClusterFrame, group: int, nodes: list[int]) -> list[Span | str]:
    """Return a group's row: its metrics in the order of `_COLUMNS`, then the role that each of `nodes` has in it."""
    if not _is_reported(frame, group):
        return [str(group), *[UNKNOWN] * 6, ("no report", "dim"), *[UNKNOWN] * len(nodes)]
    leader = frame.leader(group)
    present_count = len(frame.present(group))
    leader_state = None if leader is None else frame.node(leader).group(group)
    has_quorum = not frame.lacks_quorum(group)
    voters = f"{present_count}/{len(frame.deciding(group))}", "text" if has_quorum else "cut"
    roles = standings(frame, group) if nodes else {}
    signs = [(roles[node].sign, roles[node].style) for node in nodes]
    commit = count(commit_index(frame, group))
    state_cell: Span = ("NO LEADER" if has_quorum else "NO QUORUM", "bad")
    if frame.is_leader_unknown(group):
        state_cell = ("late", "stale")
        voters = (UNKNOWN, "dim")
    if leader is None or leader_state is None:
        return [str(group), UNKNOWN, UNKNOWN, commit, UNKNOWN, UNKNOWN, voters, state_cell, *signs]
    if has_quorum:
        # "active" is padded, so that the column keeps its width when the state changes.
        state_cell = ("quiescent", "dim") if leader_state.quiescent else ("active   ", "text")
    return [
        str(group),
        (f"{ROLES['leader'].sign} {frame.names(leader)}", "leader"),
        str(leader_state.term),
        commit,
        scaled(picture.history.commit_rate(group, picture.now_ms), width=9),
        scaled(leader_state.last - leader_state.commit, width=9),
        voters,
        state_cell,
        *signs,
    ]
