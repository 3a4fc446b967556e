"""The page for one log: the entries of a segment as `raftdeck wal tail` shows them, and one frame in hex.

It is one moment: the frames and the status are those of one `WalSight`. Data behind the node's durable position may be
lost in a power cut.

A sight is the result of reading a frame or a segment. Here, a frame is a record of the WAL file, except in
`picture.frame`, which is the cluster's status. The tail is whatever follows the last valid frame. The sought frame
holds the entry that the user has searched for. A position is `segment << 32 | offset`.
"""

import math
from dataclasses import dataclass
from typing import Final

from cluster.emulator.status.batching import batching_of
from cluster.emulator.status.node_list import lacks_wal
from cluster.emulator.status.symbols import UNKNOWN
from cluster.operate.wal_entries import Decoded, Fate
from cluster.operate.wal_table import TITLES, shown, table_line, table_lines
from dashboard.presenter.pages.node import position_text
from dashboard.presenter.parts.panels import advice
from dashboard.presenter.text import Row, Span, box, clip, fit, highlighted, width_of
from dashboard.presenter.view import Picture, Size, Sought, View
from node.status.metrics import WalSnapshot
from wal.segment import number_of_position, offset_of_position
from wal.tools.show import frame_cells
from wal.tools.survey import Sight

FIELDS: Final = (
    (0, 8, "segment uid"), (8, 16, "sequence"), (16, 24, "durable position"), (24, 28, "length"),
    (28, 32, "frame CRC"), (32, 36, "magic RDB1"), (36, 40, "version, kind, flags"), (40, 44, "group"),
    (44, 48, "count"), (48, 56, "term"), (56, 64, "base index"), (64, 72, "leader time"),
    (72, 76, "payload length"), (76, 80, "payload CRC"), (80, 92, "reserved"), (92, 96, "header CRC"),
)  # fmt: skip
"""Bytes of a frame's head (`wal.frame`). The body follows."""
_ENVELOPE_BYTES: Final = 32
"""The first fields, up to the frame's CRC. They get a colour of their own."""
_PRINTABLE_ASCII: Final = range(32, 127)
_HEAD_BYTES: Final = 96
_FACTORS: Final = (
    (" ", "writes/request"), (" × ", "requests/Raft batch"), (" × ", "batches/fsync"), (" = ", "entries/fsync"),
)  # fmt: skip
WIDE: Final = 96
"""Cells. A narrower page shows half as many bytes in a row."""
_FATE_STYLES: Final = {Fate.UNCOMMITTED: "uncommitted", Fate.DISCARDED: "bad"}


@dataclass(frozen=True, slots=True)
class FrameSight:
    """One frame, or a damaged place."""

    decoded: Decoded
    content: bytes
    """Its first bytes, with the head."""


@dataclass(frozen=True, slots=True)
class Tail:
    """What follows the last listed frame. A bad one has its first bytes."""

    words: str = ""
    is_bad: bool = False
    content: bytes = b""


@dataclass(frozen=True, slots=True)
class WalSight:
    """What was read from one segment of a node."""

    node: int
    segment: str
    frames: tuple[FrameSight, ...]
    end: int
    """The position after the last valid frame."""
    tail: Tail = Tail()
    frames_total: int = 0
    reported: WalSnapshot | None = None
    """What the node said of its log just before; None if it does not answer."""
    damage: Sight | None = None
    """The first damaged place of the segment."""
    sought: Sought | None = None
    found: int | None = None
    """The position of the sought frame."""
    problem: str = ""

    def chosen(self, back: int) -> int:
        """Return the index of the selected frame: `back` frames before the sought one, or else before the newest."""
        positions = [frame.decoded.sight.position for frame in self.frames]
        last = len(self.frames) - 1
        origin = positions.index(self.found) if self.found in positions else last
        return max(0, min(last, origin - back))


def microscope_page(
    picture: Picture, view: View, size: Size, sight: WalSight | None
) -> tuple[Row, ...]:
    """Return the WAL page in exactly `size`: a list of frames above, and the selected one in hex below.

    If there are no frames to read, the page says why.
    """
    title: list[Span] = [(f"WAL microscope {picture.names(view.selected)}", "title")]
    if view.mode == "replay":
        words = "A recording has no segment files. This page needs a running cluster:"
        return box(
            title,
            [
                *_batching_rows(picture, view, size.inner_width),
                *advice(words, size.inner_width, "demo"),
            ],
            *size,
        )
    if picture.frame is not None and any(
        node_frame.process.host for node_frame in picture.frame.nodes
    ):
        words = "the files are on the hosts of Ray: this page needs a cluster on this machine"
        return box(title, [fit([(f" {words}", "warn")], size.inner_width)], *size)
    frame = picture.frame
    if frame and any(
        lacks_wal(node_frame, frame.kind)
        for node_frame in frame.nodes
        if node_frame.node == view.selected
    ):
        words = f"{picture.names(view.selected)} has not used the service wal"
        return box(title, [fit([(f" {words}", "dim")], size.inner_width)], *size)
    if sight is None or sight.node != view.selected:
        return box(title, [fit([(" reading", "dim")], size.inner_width)], *size)
    if sight.problem:
        return box(title, [fit([(f" {sight.problem}", "warn")], size.inner_width)], *size)
    title.append((f"  {sight.segment}  {sight.frames_total:,} frames", "text"))
    inner = size.inner_width
    chosen = sight.chosen(view.scroll)
    rows = [*_batching_rows(picture, view, inner), *_summary(sight, inner)]
    # The list gets about two thirds of the remaining height, and the hex dump the rest.
    rows += _frame_list(sight, chosen, Size(inner, max(4, (size.height - 7) * 2 // 3)))
    rows += _bytes(sight, chosen, Size(inner, size.inner_height - len(rows)))
    return box(title, rows, size.width, size.height, _place(sight, picture, view, chosen))


def _place(sight: WalSight, picture: Picture, view: View, chosen: int) -> str:
    """Return the note on the box's edge: whether the list follows the end of the log, or the result of the search.

    "G follows" tells the user that the key G returns to the end of the log.
    """
    if (sought := view.sought) is None:
        back = len(sight.frames) - 1 - chosen
        return f"{back} back, G follows" if back > 0 else "follows"
    what = f"entry {sought.index:,}" if sought.key is None else f"key {clip(shown(sought.key), 16)}"
    if sight.sought != sought:
        return f"searching for {what}"
    if sight.found is not None:
        return f"{what}, G follows"
    # The search found nothing. The node's status may tell why.
    nodes = picture.frame.nodes if picture.frame else ()
    state = next(
        (
            node_frame.last_group(sought.group)
            for node_frame in nodes
            if node_frame.node == sight.node
        ),
        None,
    )
    if state is not None and 0 < sought.index <= state.start:  # the entry was compacted
        return f"{what} is only in the snapshot"
    is_buffered = sight.reported is not None and sight.reported.unsynced_bytes > 0
    if state is not None and is_buffered and 0 < sought.index <= state.last:
        return f"{what} is only in memory"
    return f"{what} is not in the files"


def _bytes(sight: WalSight, chosen: int, size: Size) -> list[Row]:
    """Return the selected frame in hex, below a line that names it.

    If the tail is damaged, the last frame is selected and no search has found a frame, show the tail instead.
    """
    below = Size(size.width, size.height - 1)
    if sight.tail.is_bad and sight.found is None and chosen >= len(sight.frames) - 1:
        rule = _rule("the invalid bytes ", "bad", size.width)
        return [rule, *_hex(sight.end, sight.tail.content, below)]
    if not sight.frames:
        return []
    frame = sight.frames[chosen].decoded.sight
    place, kind, *_ = frame_cells(frame)
    if frame.damage is None:
        words = f"{place}  {kind}  sequence {frame.sequence:,}  {frame.size:,} bytes  ✓ CRC ok "
        rule = _rule(words, "text", size.width)
    else:
        rule = _rule(f"{place}  ╳ {frame.damage} ", "bad", size.width)
    return [rule, *_hex(frame.position, sight.frames[chosen].content, below)]


def _rule(words: str, style: str, inner: int) -> Row:
    """Return a horizontal line that begins with some words."""
    return fit([("─ ", "frame"), (words, style), ("─" * (inner - 2 - len(words)), "frame")], inner)


def _batching_rows(picture: Picture, view: View, inner: int) -> list[Row]:
    """Return two rows that show the node's entries per fsync as a product of three factors: numbers, then names."""
    if picture.frame is None or not picture.frame.kind.runs_raft:
        return []
    factors = batching_of(picture.frame, view.selected)
    values = [*factors, math.prod(factors)] if factors else []
    texts = [f"{value:,.1f}" if value >= 10 else f"{value:#.3g}" for value in values] or [
        UNKNOWN
    ] * len(_FACTORS)
    numbers: list[Span] = []
    for (sign, name), text in zip(_FACTORS, texts, strict=True):
        numbers += [(sign, "dim"), (text.center(len(name)), "strong")]
    names = "".join(" " * len(sign) + name for sign, name in _FACTORS)
    return [fit(numbers, inner), fit([(names, "dim")], inner)]


def _durability(wal: WalSnapshot) -> Span:
    """Say how much of the log is written but not yet durable."""
    head = wal.head_position
    durable = wal.durable_position
    if head > durable:
        # The difference of two positions is a byte count only within one segment.
        is_same_segment = number_of_position(head) == number_of_position(durable)
        amount = f"{head - durable:,} bytes" if is_same_segment else "the end is"
        return f"{amount} not yet durable", "text"
    # In power-loss mode, a power cut may still lose bytes that the log counts as durable.
    if wal.unsynced_bytes:
        return f"synced, but {wal.unsynced_bytes:,} bytes at risk", "warn"
    return "all durable", "text"


def _summary(sight: WalSight, inner: int) -> list[Row]:
    """Return two rows: where the log ends and whether it is durable or damaged, and what follows in the file."""
    if (wal := sight.reported) is None:
        label = "end of frames"
        end = sight.end
        state = ("the node does not report", "dim")
    else:
        label = "written up to"
        end = wal.head_position
        state = _durability(wal)
    if sight.damage is not None:
        state = f"DAMAGED at {position_text(sight.damage.position)}", "bad"
    elif sight.tail.is_bad and wal is not None:
        state = "DAMAGED", "bad"
    tail = sight.tail.words, "bad" if sight.tail.is_bad else "dim"
    return [
        fit([(f" {label:<17}", "dim"), (f"{position_text(end)}   ", "text"), state], inner),
        fit([(" after it:        ", "dim"), tail], inner),
    ]


def _frame_list(sight: WalSight, chosen: int, size: Size) -> list[Row]:
    """Return the column titles and the frames around the selected one, in exactly `size`."""
    room = size.height - (2 if sight.tail.is_bad else 1)  # without the titles and a bad tail's row
    durable = sight.reported.durable_position if sight.reported else 0
    rows: list[Row] = []
    cursor = 0
    # A frame may take several rows. Draw more than enough frames on both sides, and then cut.
    for index in range(max(0, chosen - room), min(len(sight.frames), chosen + room)):
        cursor = len(rows) if index == chosen else cursor
        rows += _frame_rows(
            sight.frames[index].decoded, durable, size.width, chosen=index == chosen
        )
    # Keep the selected frame a third of the way down, as far as the ends of the list allow.
    first = max(0, min(cursor - (room - 1) // 3, len(rows) - room))
    rows = rows[first : first + room]
    if sight.tail.is_bad:
        rows.append(fit([(f"   ╳ {sight.tail.words}", "bad")], size.width))
    missing = size.height - 1 - len(rows)
    head = fit([(f" {table_line(TITLES, size.width)}", "dim")], size.width)
    return [head, *rows, *[fit([], size.width)] * missing]


def _frame_rows(frame: Decoded, durable: int, width: int, *, chosen: bool) -> list[Row]:
    """Return the rows of one frame. The first has the cursor, and a warning if the frame is not durable."""
    style = "bad" if frame.sight.damage else _FATE_STYLES.get(frame.fate or Fate.UNKNOWN, "text")
    # `durable` is the position up to which the log is durable; 0 if the node does not report it.
    mark = " NOT DURABLE" if 0 < durable <= frame.sight.position else ""
    rows: list[Row] = []
    for line in table_lines(frame, width):
        is_cursor = chosen and not rows
        spans: list[Span] = [("▸" if is_cursor else " ", "cursor")]
        spans += [(clip(line, width - 1 - len(mark)), style), (mark, "warn")]
        rows.append(highlighted(fit(spans, width), when=is_cursor))
        mark = ""
    return rows


def _hex(position: int, content: bytes, size: Size) -> list[Row]:
    """Return a hex dump of `content`, which begins at `position`, with the names of the head's fields beside it."""
    per_row = 16 if size.width >= WIDE else 8
    rows = []
    for offset in range(0, min(len(content), per_row * max(0, size.height)), per_row):
        piece = content[offset : offset + per_row]
        spans: list[Span] = [(f" {offset_of_position(position) + offset:>10,}  ", "dim")]
        for index, byte in enumerate(piece):
            spans.append((f"{byte:02x} ", _part_style(offset + index)))
        spans.append(("   " * (per_row - len(piece)) + " ", "text"))
        signs = "".join(chr(byte) if byte in _PRINTABLE_ASCII else "·" for byte in piece)
        spans.append((signs.ljust(per_row) + "  ", "text"))
        room = size.width - width_of(spans) - 2
        spans.append((clip(_names(offset, per_row), room), "dim"))
        rows.append(fit(spans, size.width))
    return rows


def _part_style(offset: int) -> str:
    """Return the colour of a frame's byte at `offset`. The envelope, the rest of the head and the body differ."""
    if offset < _ENVELOPE_BYTES:
        return "term1"
    if offset < _HEAD_BYTES:
        return "term3"
    return "text"


def _names(offset: int, width: int) -> str:
    """Name the fields of a frame that begin in the `width` bytes from `offset`."""
    names = [name for start, _, name in FIELDS if offset <= start < offset + width]
    if offset <= _HEAD_BYTES < offset + width:
        names.append("body")
    return " · ".join(names)
