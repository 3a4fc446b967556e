"""The page of messages: the nodes above a sequence diagram, and below it the selected line's fields.

Each participant has a vertical track, `pitch` cells wide. A line is one message, or several equal ones.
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
    """Apply a filter such as "n1 vote -heartbeat". Also return a hint if a word matches nothing."""
    wanted = words.replace(",", " ").split()
    nodes = [word for word in wanted if word in names]
    kinds = [word for word in wanted if word not in names and not word.startswith("-")]
    found = filtered(records, nodes, kinds, group)
    excluded = [word.removeprefix("-") for word in wanted if word.startswith("-")]
    for word in excluded:
        hidden = filtered(found, [word]) if word in names else filtered(found, (), [word])
        gone = {record.sequence for record in hidden if record.kind != GAP}
        found = [record for record in found if record.sequence not in gone]
    example_by_kind = {(record.kind, record.family): record for record in records}
    samples = [record for record in example_by_kind.values() if record.kind != GAP]
    bare = (word.removeprefix("-") for word in wanted)
    absent = [word for word in bare if word not in names and not filtered(samples, (), [word])]
    if not absent:
        return found, ""
    known = " ".join(sorted({record.kind for record in samples})) or "none"
    return found, f"No {' or '.join(absent)} so far. Kinds: {known}"


def event_records(
    events: Iterable[Event], start_ms: int, names: NodeNames = NUMBERED
) -> list[MessageRecord]:
    """Return faults, starts and marks as records, because they explain why messages begin or end."""
    return [
        _record_of(event, names)
        for event in events
        if event.kind in _SHOWN_EVENTS and event.unix_ms >= start_ms
    ]


def _record_of(event: Event, names: NodeNames) -> MessageRecord:
    """Put an event on its node's track if its text is about that node, and else on none in particular."""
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
    margin_width = next((cells for cells, rest in MARGINS if inner - lanes.width - cells > rest), 1)
    label_width = inner - margin_width - lanes.width - 1
    lines = traffic.lines
    chosen = view.messages.chosen
    place = None if chosen is None else place_of(lines, chosen)

    def rows_of(index: int) -> list[Row]:
        """Draw a line of the diagram, with the cursor and its time in the margin of its first row."""
        line = lines[index]
        is_marked = not line.folded and any(
            record.sequence in traffic.marked for record in line.records
        )
        time = clock_text(line.records[0].unix_ms, picture.epoch_ms) if margin_width > 1 else ""
        if margin_width < MARGINS[0][0]:
            time = time[:-2]  # tenths of a second
        margins = [("▸" if index == place else " ") + time, "", "", ""]
        rows = line_rows(line, lanes, label_width, marked=is_marked)
        return [
            highlighted(
                ((margin[:margin_width].ljust(margin_width), "dim"), *row), when=index == place
            )
            for margin, row in zip(margins, rows, strict=False)
        ]

    notes = _notes(picture, traffic)
    head = [
        ((" " * margin_width, "text"), *row, (" " + note, style))
        for row, (note, style) in zip(_heads(picture, view, lanes), notes, strict=True)
    ]
    if room <= 2 * HEAD_ROWS:
        head = head[:1]
    below = [(traffic.unmatched if _own_filter(view) else "", "warn"), (traffic.write, "mark")]
    if place is not None:
        below.insert(0, (_details(lines[place], picture.epoch_ms), "strong"))
    foot = _foot(below, inner, (room - len(head)) // 2)
    room -= len(head) + len(foot)
    body, first, last = _lines_around(place, len(lines), room, rows_of)
    if not lines:
        body = [((f" {_nothing(view)}", "dim"),)]
    body = [*body, *[()] * room][: max(0, room)]
    title: list[Span] = [("Messages", "title")]
    if _own_filter(view):
        title.append((f" / {view.messages.only}", "warn"))
    more = [
        f"{number:,} {where}"
        for number, where in ((first, "above"), (len(lines) - last, "below"))
        if number
    ]
    return box(title, [*head, *body, *foot], *size, " · ".join(more))


def _lines_around(
    selected: int | None, count: int, room: int, rows_of: Callable[[int], list[Row]]
) -> tuple[list[Row], int, int]:
    """Fill `room` rows with the lines around the selected one, or else with the newest of `count` lines.

    Also return the index of the first line shown, and the index after the last.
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
            if body and len(body) + len(rows) > room:  # the end of a label alone would mislead
                body = [*[()] * (room - len(body)), *body]
            else:
                body = rows + body
                first -= 1
    return body, first, end


def place_of(lines: Sequence[Line], sequence: int) -> int | None:
    """Return the number of the line that has a record."""
    return next(
        (index for index in reversed(range(len(lines))) if lines[index].has(sequence)), None
    )


def _own_filter(view: View) -> str:
    """Return the user's filter. That of a slide is not shown, because it could give an answer away."""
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
    """Return the three lines beside the heads of the tracks."""
    notes: list[Span] = []
    frame = picture.frame
    if is_held(frame):
        hidden = traffic.held - sum(line.records[0].fate == "held" for line in traffic.lines)
        rest = f", {hidden:,} filtered out" if hidden else ""
        timers = "stand" if frame is None or frame.kind.exposes_timers else "run"
        notes.append((f"‖ HOLD: timers {timers}, {traffic.held:,} held{rest}", "frozen"))
    if frame and frame.knobs and frame.knobs.load:
        rate = f"{frame.knobs.rate:,.10g} writes/s" if frame.knobs.rate else "full speed"
        notes.append((f"load: {rate}, {frame.load.acked if frame.load else 0:,} answered", "warn"))
    elif traffic.load:
        notes.append((traffic.load, "warn"))
    legend = ["─> arrived  ┄> under way  ‖ held  ╳ lost", "← role, term, and election timer", ""]
    if frame is not None and frame.kind.names_messages:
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
    """Return a node's name, role and timer. A narrow track has two digits below each other, and then the role."""
    sign, _, style = standing
    name = one_cell(name.removeprefix("n") if pitch < 4 else name)
    name_style = f"{style} selected" if node_frame.node == view.selected else style
    if pitch < _NAMED_PITCH_MIN:
        digits = name.rjust(2)
        return [(digits[-2], name_style), (digits[-1], name_style), (sign, style)]
    state = node_frame.group(view.group)
    with_term = (f"{sign} t{state.term}", f"{sign}{state.term}") if state else ()
    role = next((text for text in with_term if len(text) < pitch), sign)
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
    """Return the time until a node starts an election, as a bar. A full one is the longest timeout."""
    if (share := node_frame.timer_share(group)) is None:
        return ""
    whole, rest = divmod(max(1, round(share * cells * 8)), 8)
    return ("█" * whole + _EIGHTHS[rest].strip()).ljust(cells)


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
        words.append(f"held as {first.id}")
    elif first.fate_text:
        words.append(first.fate_text)
    return f"{first.kind}: {' · '.join(words)}"


def _foot(texts: Sequence[Span], width: int, height: int) -> list[Row]:
    """Return a rule and the texts below it, in at most `height` rows."""
    texts = [(printable(text), style) for text, style in texts if text]
    rows: list[Row] = []
    for number, (text, style) in enumerate(texts):
        rows_max = max(1, height - 1 - len(rows) - (len(texts) - number - 1))
        lines = [plain(row) for row in wrapped([(text, style)], max(8, width - 2))]
        if len(lines) > rows_max:
            lines[rows_max - 1 :] = [clip(" ".join(lines[rows_max - 1 :]), width - 2)]
        rows += (((f" {line}", style),) for line in lines)
    return [(("─" * width, "frame"),), *rows][:height] if rows and height > 1 else []
