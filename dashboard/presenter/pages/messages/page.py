"""The page of messages: the nodes above a sequence diagram, and below it the selected line's fields.

Each participant has a vertical track, `pitch` cells wide. A line is one message, or several equal ones.
A record is a message, or a step within a node; one of kind `GAP` stands for dropped records. A held message waits
until the user releases it.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.messages import GAP, MessageRecord, filtered
from cluster.emulator.status.narrator import clock_text
from cluster.emulator.status.node_list import listed
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.symbols import FAULTS, MARK, Standing, has_roles, standings
from dashboard.presenter.pages.messages.sequence import Lanes, Line, label, lanes_for, line_rows
from dashboard.presenter.text import (
    Row,
    Span,
    box,
    clip,
    duration,
    highlighted,
    one_cell,
    plain,
    printable,
    wrapped,
)
from dashboard.presenter.view import Picture, Size, View

MARGINS: Final = ((10, 60), (8, 44))
"""Cells for a time in ms or in tenths of a second, and the cells that it must leave for the labels."""
HEAD_ROWS: Final = 3
_NAMED_PITCH_MIN: Final = 3
"""A narrower track has no room for a name in one row."""
GUEST_FILTER: Final = "/ -clients -wal hides their messages"
_EIGHTHS: Final = " ▏▎▍▌▋▊▉"
_SHOWN_EVENTS: Final = FAULTS | {"started", "thawed", "healed", MARK}
_FIRST_EVENT: Final = -1_000_000
"""Events count down from here, so that their numbers are those of no message."""


class Traffic(NamedTuple):
    """What the page shows. `names` are all senders and receivers, also those that the filter hides."""

    lines: Sequence[Line] = ()
    names: tuple[str, ...] = ()
    held: int = 0
    marked: frozenset[int] = frozenset()
    """The records that carry the followed write."""
    write: str = ""
    load: str = ""
    """Shown if the cluster's own load is off."""
    unmatched: str = ""
    """What to say if words of the filter match nothing."""
    records: Sequence[MessageRecord] = ()
    """Those that pass the filter, oldest first. The ring gets no `lines`."""
    until_ms: int | None = None
    """An earlier time at which the ring draws them, because the records of the present have not arrived yet."""


def names_in(records: Iterable[MessageRecord]) -> tuple[str, ...]:
    """Return all senders and receivers, with n2 before n10."""
    names = {name for record in records for name in (record.sender, record.receiver)} - {""}
    return tuple(sorted(names, key=lambda name: (name[0], len(name), name)))


def matching(
    records: Sequence[MessageRecord], words: str, names: Sequence[str], group: int
) -> tuple[list[MessageRecord], str]:
    """Return the records of `group` that pass a filter, and a hint if a word of the filter matches nothing.

    In a filter such as "n1 vote -heartbeat", a word is one of the participants' `names` or else a kind of record. A
    leading "-" excludes its matches.
    """
    terms = words.replace(",", " ").split()
    nodes = [word for word in terms if word in names]
    kinds = [word for word in terms if word not in names and not word.startswith("-")]
    found = filtered(records, nodes, kinds, group)
    excluded = [word.removeprefix("-") for word in terms if word.startswith("-")]
    for word in excluded:
        hidden = filtered(found, [word]) if word in names else filtered(found, (), [word])
        hidden_sequences = {record.sequence for record in hidden if record.kind != GAP}
        found = [record for record in found if record.sequence not in hidden_sequences]
    # One record of each kind is enough to find the words that match nothing.
    example_by_kind = {(record.kind, record.family): record for record in records}
    examples = [record for record in example_by_kind.values() if record.kind != GAP]
    unsigned_terms = (word.removeprefix("-") for word in terms)
    unmatched = [
        word for word in unsigned_terms if word not in names and not filtered(examples, (), [word])
    ]
    if not unmatched:
        return found, ""
    known_kinds = " ".join(sorted({record.kind for record in examples})) or "none"
    return found, f"No {' or '.join(unmatched)} so far. Kinds: {known_kinds}"


def event_records(
    events: Iterable[Event], start_ms: int, names: NodeNames = NUMBERED
) -> list[MessageRecord]:
    """Return the faults, starts and user's marks from `start_ms` on as records. They explain why messages begin or end."""
    return [
        _record_of(event, names)
        for event in events
        if event.kind in _SHOWN_EVENTS and event.unix_ms >= start_ms
    ]


def _record_of(event: Event, names: NodeNames) -> MessageRecord:
    """Convert an event to a record. If its text begins with its node's name, that node is the sender; otherwise none is."""
    name = (
        names(event.node) if event.node and event.text.startswith(f"{names(event.node)} ") else ""
    )
    return MessageRecord(
        sequence=_FIRST_EVENT - event.sequence,
        at_us=event.unix_ms * 1000,
        kind=event.kind,
        sender=name,
        summary=event.text.removeprefix(f"{name} "),
        fields={"by": event.by} | ({"effect": event.effect} if event.effect else {}),
    )


def is_held(frame: ClusterFrame | None) -> bool:
    """Tell whether messages and timers are held."""
    return frame is not None and bool(frame.held())


def message_page(picture: Picture, view: View, size: Size, traffic: Traffic) -> tuple[Row, ...]:
    """Return the page in exactly `size`: the heads of the tracks, the diagram, and the selected line's details."""
    inner = size.inner_width
    room = size.inner_height
    node_frames = listed(picture.frame) if picture.frame else ()
    nodes = [picture.names(node_frame.node) for node_frame in node_frames]
    lanes = lanes_for([*nodes, *(name for name in traffic.names if name not in nodes)], inner)
    # The left margin has the most precise time that leaves room for the labels, or else only the cursor.
    margin_width = next((cells for cells, rest in MARGINS if inner - lanes.width - cells > rest), 1)
    label_width = inner - margin_width - lanes.width - 1
    lines = traffic.lines
    chosen = view.messages.chosen
    selected_line = None if chosen is None else place_of(lines, chosen)

    def rows_of(index: int) -> list[Row]:
        """Draw a line of the diagram, with the cursor and its time in the margin of its first row."""
        line = lines[index]
        is_marked = not line.folded and any(
            record.sequence in traffic.marked for record in line.records
        )
        time = clock_text(line.records[0].unix_ms, picture.epoch_ms) if margin_width > 1 else ""
        if margin_width < MARGINS[0][0]:
            time = time[:-2]  # the narrow margin shows tenths of a second, not ms
        margins = [("▸" if index == selected_line else " ") + time, "", "", ""]
        rows = line_rows(line, lanes, label_width, marked=is_marked)
        return [
            highlighted(
                ((margin[:margin_width].ljust(margin_width), "dim"), *row),
                when=index == selected_line,
            )
            for margin, row in zip(margins, rows, strict=False)
        ]

    notes = _notes(picture, traffic)
    head = [
        ((" " * margin_width, "text"), *row, (" " + note, style))
        for row, (note, style) in zip(_heads(picture, view, lanes), notes, strict=True)
    ]
    if room <= 2 * HEAD_ROWS:
        head = head[:1]  # a low page shows only the names
    foot_texts = [(traffic.unmatched if _own_filter(view) else "", "warn"), (traffic.write, "mark")]
    if selected_line is not None:
        foot_texts.insert(0, (_details(lines[selected_line], picture.epoch_ms), "strong"))
    foot = _foot(foot_texts, inner, (room - len(head)) // 2)
    room -= len(head) + len(foot)
    body, first, end = _lines_around(selected_line, len(lines), room, rows_of)
    if not lines:
        body = [((f" {_nothing(view)}", "dim"),)]
    body = [*body, *[()] * room][: max(0, room)]  # pad or cut to the room
    title: list[Span] = [("Messages", "title")]
    if _own_filter(view):
        title.append((f" / {view.messages.only}", "warn"))
    more = [
        f"{number:,} {where}"
        for number, where in ((first, "above"), (len(lines) - end, "below"))
        if number
    ]
    return box(title, [*head, *body, *foot], *size, " · ".join(more))


def _lines_around(
    selected: int | None, count: int, room: int, rows_of: Callable[[int], list[Row]]
) -> tuple[list[Row], int, int]:
    """Fill `room` rows with the lines around the selected one, or else with the newest of `count` lines.

    `rows_of` draws a line by its index. Return the rows, the index of the first line shown, and the index after the last.
    """
    first = end = count if selected is None else selected
    body: list[Row] = []
    # Only half the room is filled downwards at first, so that the selected line is in the middle.
    for rows_wanted in (room // 2 + 1, room):
        while end < count and len(body) < rows_wanted:
            body += rows_of(end)
            end += 1
        while first > 0 and len(body) < room:
            rows = rows_of(first - 1)
            # If a line fits only in part, leave blank rows, because the end of its label alone would mislead.
            if body and len(body) + len(rows) > room:
                body = [*[()] * (room - len(body)), *body]
            else:
                body = rows + body
                first -= 1
    return body, first, end


def place_of(lines: Sequence[Line], sequence: int) -> int | None:
    """Return the index of the line that contains the record with this sequence number; None if no line does."""
    return next(
        (index for index in reversed(range(len(lines))) if lines[index].has(sequence)), None
    )


def _own_filter(view: View) -> str:
    """Return the filter if the user typed it; empty if a lesson's slide set it, because that could give an answer away."""
    only = view.messages.only
    return "" if view.slide is not None and view.slide.only == only else only


def _nothing(view: View) -> str:
    """Say why the page has no messages."""
    if _own_filter(view):
        return "No message matches the filter; esc removes it."
    if view.messages.only:
        return "No messages for this step yet."
    if view.mode != "live":
        return "No messages are recorded up to here."
    return "No messages yet. A client's write causes some."


def _notes(picture: Picture, traffic: Traffic) -> list[Span]:
    """Return the three lines beside the tracks' heads: notices of a hold and a load, then as much legend as fits."""
    notes: list[Span] = []
    frame = picture.frame
    if is_held(frame):
        hidden = traffic.held - sum(line.records[0].fate == "held" for line in traffic.lines)
        hidden_note = f", {hidden:,} filtered out" if hidden else ""
        # A hold stops the election timers only of nodes whose timers raftdeck controls.
        timers = "stand" if frame is None or frame.kind.exposes_timers else "run"
        notes.append((f"‖ HOLD: timers {timers}, {traffic.held:,} held{hidden_note}", "frozen"))
    if frame and frame.knobs and frame.knobs.load:
        rate = f"{frame.knobs.rate:,.10g} writes/s" if frame.knobs.rate else "full speed"
        notes.append((f"load: {rate}, {frame.load.acked if frame.load else 0:,} answered", "warn"))
    elif traffic.load:
        notes.append((traffic.load, "warn"))
    legend = ["─> arrived  ┄> under way  ‖ held  ╳ lost", "← role, term, and election timer", ""]
    if frame is not None and frame.kind.names_messages:
        # A user's program shows no election timer. Tell how to hide the messages of its clients and of the wal service.
        legend[1:] = "← role and term" if has_roles(frame) else "", GUEST_FILTER
    return [*notes, *((words, "dim") for words in legend)][:HEAD_ROWS]


def _heads(picture: Picture, view: View, lanes: Lanes) -> list[Row]:
    """Return the three rows above the tracks: names, roles with terms, and election timers."""
    frame = picture.frame
    columns: dict[str, list[Span]] = {}
    if frame is not None:
        roles = standings(frame, view.group)
        for node_frame in frame.nodes:
            name = picture.names(node_frame.node)
            columns[name] = _node_head(name, node_frame, roles[node_frame.node], view, lanes.pitch)
    heads = [columns.get(name) or _client_head(name, lanes.pitch) for name in lanes.names]
    return [
        tuple(span for head in heads for span in _centred(head[row], lanes.pitch))
        for row in range(HEAD_ROWS)
    ]


def _node_head(
    name: str, node_frame: NodeFrame, standing: Standing, view: View, pitch: int
) -> list[Span]:
    """Return the three rows above a node's track: its name, its role and term, and its election timer.

    A track that is too narrow for a name has the two digits of the node's number in two rows, and the role in the
    third.
    """
    sign, _, style = standing
    name = one_cell(name.removeprefix("n") if pitch < 4 else name)
    name_style = f"{style} selected" if node_frame.node == view.selected else style
    if pitch < _NAMED_PITCH_MIN:
        digits = name.rjust(2)
        return [(digits[-2], name_style), (digits[-1], name_style), (sign, style)]
    state = node_frame.group(view.group)
    role_texts = (f"{sign} t{state.term}", f"{sign}{state.term}") if state else ()
    role = next((text for text in role_texts if len(text) < pitch), sign)
    timer = _timer(node_frame, view.group, pitch - 1)
    return [(_cut_name(name, pitch), name_style), (role, style), (timer, "bar")]


def _client_head(name: str, pitch: int) -> list[Span]:
    """Return the three head rows of a client or a service, which has only a name."""
    name = one_cell(name)
    if pitch < _NAMED_PITCH_MIN:
        return [(name[0], "text"), (name[-1], "text"), ("", "text")]
    return [(_cut_name(name, pitch), "text"), ("", "text"), ("", "bar")]


def _cut_name(name: str, pitch: int) -> str:
    """Cut a name to its track. A wide track keeps a space to the next one."""
    return name[: pitch - 1] if pitch > _NAMED_PITCH_MIN else name[:pitch]


def _centred(span: Span, pitch: int) -> Row:
    """Centre a span in a track that is `pitch` cells wide."""
    before = (pitch - len(span[0])) // 2
    return (" " * before, "text"), span, (" " * (pitch - before - len(span[0])), "text")


def _timer(node_frame: NodeFrame, group: int, cells: int) -> str:
    """Return the time until a node starts an election, as a bar. All `cells` stand for the longest timeout."""
    if (share := node_frame.timer_share(group)) is None:
        return ""
    full_cells, eighths = divmod(max(1, round(share * cells * 8)), 8)
    return ("█" * full_cells + _EIGHTHS[eighths].strip()).ljust(cells)


def _details(line: Line, epoch_ms: int) -> str:
    """Describe the selected line: "Vote: term=2 · sent 0:03.120 · arrived after 0.40 ms"."""
    first = line.records[0]
    if line.folded:
        return f"{label(line)} · enter shows each"
    words = [" ".join(f"{name}={value}" for name, value in first.fields.items()) or first.text]
    words.append(f"{'sent ' if first.receiver else 'at '}{clock_text(first.unix_ms, epoch_ms)}")
    if len(line.records) > 1:
        words.append(f"the first of {len(line.records)}; enter shows each")
    elif first.received_us is not None:
        took_ms = (first.received_us - first.at_us) / 1000
        took = f"{took_ms:.2f} ms" if took_ms < 10 else duration(took_ms)
        words.append(f"arrived after {took}")
    if first.fate == "held":
        words.append(f"held as {first.id}")  # commands name a held message by this id
    elif first.fate_text:
        words.append(first.fate_text)
    return f"{first.kind}: {' · '.join(words)}"


def _foot(texts: Sequence[Span], width: int, height: int) -> list[Row]:
    """Return the page's footer: a horizontal line and the wrapped `texts` below it, in at most `height` rows."""
    texts = [(printable(text), style) for text, style in texts if text]
    rows: list[Row] = []
    for number, (text, style) in enumerate(texts):
        # Reserve one row for the horizontal line, and one for each text that follows.
        rows_max = max(1, height - 1 - len(rows) - (len(texts) - number - 1))
        lines = [plain(row) for row in wrapped([(text, style)], max(8, width - 2))]
        if len(lines) > rows_max:
            lines[rows_max - 1 :] = [clip(" ".join(lines[rows_max - 1 :]), width - 2)]
        rows += (((f" {line}", style),) for line in lines)
    return [(("─" * width, "frame"),), *rows][:height] if rows and height > 1 else []
