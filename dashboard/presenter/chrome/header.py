"""The line at the top of every page: the cluster, its health and its leader.

A part is one service of a system that has several, such as a database and its etcd. A frame is the cluster's status
at one moment. A `Picture` is the shown frame with its history, and a `View` is what the user has selected. A `Span` is
a text with the name of its style; the style "bad" marks an alarm.
"""

from typing import Final

from cluster.common.text.plurals import counted
from cluster.emulator.status.dlog import lacks_catalog
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.parts import is_plain, lacks_quorum, missing_leaders, rivals
from cluster.emulator.status.readiness import spare_nodes
from cluster.emulator.status.servers import title_of
from cluster.emulator.status.symbols import (
    INFERRED,
    ROLES,
    UNKNOWN,
    are_roles_inferred,
    has_roles,
    why_no_roles,
)
from cluster.emulator.status.tables import stopped_partitions
from dashboard.presenter.text import (
    Row,
    Span,
    cells,
    clip,
    duration,
    fit,
    spread,
    width_of,
)
from dashboard.presenter.view import Picture, View, tally
from node.status.catch_up import FETCHING_SNAPSHOT, LOADING_SNAPSHOT

GAP: Final[Span] = ("  ", "head")
HANDING_OVER: Final = "handing over"
TILES_FROM: Final = 80
"""From this width on, the first page names the leader in a tile. Its header then adds only an alarm."""
_WIDE: Final = 100
"""From this width on, the header also has the number of nodes and the uptime."""
NAME_CELLS_MIN: Final = 5
SILENT_MS: Final = 1_500
"""After this time without a frame, the header says that the picture is old. Frames come ten times a
second."""


def header_row(picture: Picture, view: View, width: int) -> Row:
    """Return the header. If the picture is not current, it says why in place of the cluster's health."""
    frame = picture.frame
    name = frame.name if frame else "raftdeck"
    if view.mode == "live" and view.slide and view.slide.is_restoring:
        words = "please wait: the lesson starts a new cluster"
        return fit([(f" {name} ", "name"), (f" {words}", "head")], width, "head")
    left: list[Span] = [(f" {name} ", "name"), mode_span(picture, view)]
    if frame and frame.knobs and not frame.knobs.is_durable:
        left += [(" ", "head"), (" NOT DURABLE ", "bad")]
    if frame and frame.emulation:
        badge = " EMULATED ", "readonly"
        if frame.emulation.host_problem:
            badge = " COMPUTER TOO SLOW ", "bad"
        left += [(" ", "head"), badge]
    if frame is None or picture.problem:
        words = picture.problem or "waiting for the first status"
        return fit([*left, GAP, (words, "headwarn")], width, "head")
    if view.mode == "live" and (age := _silent_ms(picture)):
        return fit([*left, GAP, (f" NO STATUS for {duration(age)} ", "bad")], width, "head")
    if view.is_for_beginners:
        return fit(left, width, "head")
    left += _health(frame, picture, view, width)
    room = cells(name) + width - width_of(left)  # the name gives way to the health and the leader
    left[0] = f" {clip(name, max(NAME_CELLS_MIN, room))} ", "name"
    right = [(f" running for {_uptime(frame)} ", "headdim")] if width >= _WIDE else []
    if frame.server:
        right.insert(0, (f" {title_of(frame)} ", "head"))
    # Drop what does not fit on the right, the uptime first.
    while right and width_of([*left, *right]) >= width:
        right.pop()
    return spread(left, right, width, "head")


def mode_span(picture: Picture, view: View) -> Span:
    """Say whether this is live, paused, or a recording. The first word alone names the mode."""
    if view.mode == "live" and picture.problem:
        return " ENDED ", "bad"
    if view.mode == "live" and _silent_ms(picture):
        return " STALE ", "bad"
    if view.mode == "live":
        return " LIVE ", "live"
    if view.mode == "held":  # paused; say how far the picture is behind the present
        return f" PAUSED -{duration(picture.newest_ms - picture.now_ms)} ", "held"
    speed = f"x{view.speed:g}" if view.speed else "‖"
    return f" REPLAY {speed} ", "replay"


def _node_counts(frame: ClusterFrame, group: int) -> str:
    """Count the nodes by state: "3 up 1 frozen 1 down"."""
    states = tally(frame)
    # `tally` counts a late node (its status is overdue, but it may still work) as silent, and a node that was
    # stopped for planned work as down. Here both have their own count.
    late = len(frame.late(group))
    counts = f"{states.up} up" if states.up or not late else ""
    stopped = sum(
        bool(node_frame.process.planned) and not node_frame.process.state.alive
        for node_frame in frame.nodes
    )
    for number, word in (
        (states.frozen, "frozen"),
        (states.down - stopped, "down"),
        (states.silent - late, "silent"),
        (late, "late"),
        (states.starting, "starting"),
        (stopped, "stopped"),
    ):
        counts += f" {number} {word}" if number else ""
    return counts.strip()


def _health(frame: ClusterFrame, picture: Picture, view: View, width: int) -> list[Span]:
    """Summarize the cluster: "5 nodes: 4 up 1 down  1 may fail  ▲ n2 term 3", after any warnings."""
    left: list[Span] = []
    if view.readonly and view.mode != "replay":
        left += [(" ", "head"), (" READ-ONLY ", "readonly")]
    if frame.recording is False:
        left += [(" ", "head"), (" NO REC ", "headwarn")]
    if stopped_partitions(frame) or lacks_catalog(frame):
        left += [(" ", "head"), (" LOG STOPPED ", "bad")]
    change = frame.voters_change(view.group)
    if width >= _WIDE or not change:  # in a narrow header, a membership change replaces the counts
        states = tally(frame)
        size = f"{counted(states.nodes, 'node')}: " if width >= _WIDE else ""
        counts_style = "head" if states.up == states.nodes else "headwarn"
        left += [GAP, (size, "head"), (_node_counts(frame, view.group), counts_style)]
    if not has_roles(frame):
        return [*left, GAP, (why_no_roles(frame), "headdim")]
    if not is_plain(frame):  # no single leader and quorum describe it
        for part_frame in frame.by_part():
            left += _part_spans(part_frame)
        return left
    left += [GAP, *quorum_spans(frame, view.group)]
    if change:
        left += [GAP, (f"voters {change}", "headwarn")]
    if frame.groups > 1:
        left += [GAP, (f"group {view.group} of {frame.groups}", "head")]
    leader = _leader_spans(frame, picture, view.group)
    has_tile = view.page == "main" and not view.large and width >= TILES_FROM
    if has_tile and all(style != "bad" for _, style in leader):
        return left  # a tile of the page names the leader, so the header adds only an alarm
    left += [GAP, *leader]
    return [*left, (f" ({INFERRED})", "headdim")] if are_roles_inferred(frame) else left


def _part_spans(part_frame: ClusterFrame) -> list[Span]:
    """Name one part of a multi-part system and its leaders: "store ▲ n1". The frame has only that part."""
    (part,) = part_frame.parts
    if not part.has_roles:
        return []
    spans: list[Span] = [GAP, (f"{part.name} " if part.name else "", "head")]
    if lacks_quorum(part_frame):
        return [*spans, ("NO QUORUM", "bad")]
    if part_frame.is_leader_unknown():
        return [*spans, ("leader unknown", "headwarn")]
    if not (leaders := part_frame.leaders()):
        return [*spans, ("NO LEADER", "bad")]
    # Too many leaders are an alarm only if they report no term. With terms, one is merely out of date.
    if (nodes := rivals(part_frame)) and not any(
        part_frame.node(node).knows("term") for node in nodes
    ):
        return [*spans, (f"{len(nodes)} LEADERS {part_frame.names.join(nodes, ' ')}", "bad")]
    spans.append((f"{ROLES['leader'].sign} {part_frame.names.join(leaders, ' ')}", "headleader"))
    if missing := missing_leaders(part_frame):
        spans.append((f" {missing} MISSING", "headwarn"))
    return spans


def _silent_ms(picture: Picture) -> int:
    """Return the age of the picture's frame if it exceeds `SILENT_MS`, which means that frames have stopped; else 0."""
    age = 0 if picture.frame is None else picture.clock_ms - picture.frame.unix_ms
    return age if age > SILENT_MS else 0


def quorum_spans(frame: ClusterFrame, group: int) -> list[Span]:
    """Say how many more nodes of a Raft group may fail, or warn that its quorum is lost or in danger."""
    needed = frame.quorum(group)
    present = len(frame.present(group))
    voters = len(frame.deciding(group))
    margin = present - needed
    # Too few voters answer, but those whose status is overdue may still complete the quorum.
    if margin < 0 and not frame.lacks_quorum(group):
        return [("quorum unknown", "headwarn")]
    if margin < 0:
        return [(f"NO QUORUM {present}/{voters}", "bad"), (f" needs {needed}", "head")]
    # A stuck follower answers, but confirms no entries. More of them than the margin stop all commits.
    if stuck := [
        node_frame
        for node_frame in map(frame.node, frame.present(group))
        if group in node_frame.stuck
    ]:
        word = "CATCHING UP" if all(map(_gets_snapshot, stuck)) else "STUCK"
        return [(f"{len(stuck)} {word}", "bad" if len(stuck) > margin else "headwarn")]
    # This count is stricter: the remaining nodes must be able to vote, and one of them to lead.
    if (margin := spare_nodes(frame, group)) <= 0:
        return [("QUORUM AT RISK", "headwarn")]
    return [(f"{margin} may fail", "head")]


def _gets_snapshot(node_frame: NodeFrame) -> bool:
    """Tell whether a node is fetching or loading a snapshot, and so makes progress without confirming entries."""
    if (
        node_frame.returning is None
        or node_frame.snapshot is None
        or node_frame.snapshot.snapshot_problem
    ):
        return False
    return node_frame.returning.phase in (FETCHING_SNAPSHOT, LOADING_SNAPSHOT)


def leaderless(picture: Picture, group: int) -> str:
    """Say for how long a group has had no leader: " for 1.2 s"; empty if unknown."""
    since = picture.history.leaderless_before(picture.now_ms + 1, group)
    if since is None:
        return ""
    earlier_samples = picture.history.between(picture.now_ms - 60_000, since - 1)
    at_least = "" if earlier_samples else ">"  # the history does not reach back to the last leader
    return f" for {at_least}{duration(picture.now_ms - since)}"


def is_handing_over(picture: Picture, group: int) -> bool:
    """Tell whether the leader was just stopped for planned work, such as a rolling restart, so no alarm is due."""
    samples = picture.history.between(picture.now_ms - SILENT_MS, picture.now_ms)
    return any(sample.leader(group) in samples[-1].planned for sample in samples)


def _leader_spans(frame: ClusterFrame, picture: Picture, group: int) -> list[Span]:
    """Name the leader, as in "▲ n2 term 3", or say why there is none."""
    leader = frame.leader(group)
    if frame.is_leader_unknown(group):
        return [("leader unknown", "headwarn")]
    if leader is None and is_handing_over(picture, group):
        return [(HANDING_OVER, "head")]
    if leader is None:
        return [(f"NO LEADER{leaderless(picture, group)}", "bad")]
    state = frame.node(leader).group(group)
    assert state is not None
    return [
        (f"{ROLES['leader'].sign} {frame.names(leader)}", "headleader"),
        (" CUT OFF ", "bad")
        if frame.is_leader_cut_off(group)
        else (f" term {state.term or UNKNOWN}", "head"),
    ]


def _uptime(frame: ClusterFrame) -> str:
    """Return the age of the cluster. In an old recording, that of its oldest process is the best guess."""
    if frame.started_unix_ms is not None:
        return duration(frame.unix_ms - frame.started_unix_ms)
    uptimes_ms = [
        node_frame.snapshot.uptime_ns / 1e6 + (node_frame.snapshot_age_ms or 0)
        for node_frame in frame.nodes
        if node_frame.snapshot is not None
    ]
    return duration(max(uptimes_ms)) if uptimes_ms else UNKNOWN
