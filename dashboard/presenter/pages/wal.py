"""The page for one log: the entries of the newest segment as `raftdeck wal tail` shows them, and one frame in hex.

Data behind the node's present durable position may be lost in a power cut.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import Final

from cluster.emulator.status.batching import batching_of
from cluster.emulator.status.node_list import lacks_wal
from cluster.emulator.status.symbols import UNKNOWN
from cluster.operate.wal_entries import Decoded, Fate
from cluster.operate.wal_table import TITLES, table_line, table_lines
from dashboard.presenter.pages.node import position_text
from dashboard.presenter.parts.panels import advice
from dashboard.presenter.text import Row, Span, box, clip, fit, highlighted
from dashboard.presenter.view import Picture, Size, View
from wal.tools.show import frame_cells

FIELDS: Final = (
    (0, 8, "segment uid"), (8, 16, "sequence"), (16, 24, "durable position"), (24, 28, "length"),
    (28, 32, "frame CRC"), (32, 36, "magic RDB1"), (36, 40, "version, kind, flags"), (40, 44, "group"),
    (44, 48, "count"), (48, 56, "term"), (56, 64, "base index"), (64, 72, "leader time"),
    (72, 76, "payload length"), (76, 80, "payload CRC"), (80, 92, "reserved"), (92, 96, "header CRC"),
)  # fmt: skip
"""Bytes of a frame's head (`wal.frame`). The body follows."""
_FACTORS: Final = (
    (" ", "writes/request"), (" × ", "requests/Raft batch"), (" × ", "batches/fsync"), (" = ", "entries/fsync"),
)  # fmt: skip
WIDE: Final = 96
"""Cells. A narrower page shows half as many bytes in a row."""
_FATE_STYLES: Final = {Fate.UNCOMMITTED: "uncommitted", Fate.DISCARDED: "bad"}


@dataclass(frozen=True, slots=True)
class FrameSight:
    """One valid frame."""

    decoded: Decoded
    content: bytes
    """Its first bytes, with the head."""


@dataclass(frozen=True, slots=True)
class WalSight:
    """What was read from a node's newest segment."""

    node: int
    directory: str
    segment: str
    frames: tuple[FrameSight, ...]
    end: int
    """The position after the last valid frame."""
    tail: str
    """A description of what follows it."""
    torn: bool = False
    tail_bytes: bytes = b""
    frames_total: int = 0
    problem: str = ""


def microscope_page(
    picture: Picture, view: View, size: Size, sight: WalSight | None
) -> tuple[Row, ...]:
    """Return the page in exactly `size`: frames above, the selected one in hex below."""
    title: list[Span] = [(f"WAL microscope {picture.names(view.selected)}", "title")]
    if view.mode == "replay":
        words = "A recording has no segment files. This page needs a running cluster:"
        return box(
            title,
            [
                *_batching_rows(picture, view, size.width - 2),
                *advice(words, size.width - 2, "demo"),
            ],
            *size,
        )
    if picture.frame is not None and any(part.process.host for part in picture.frame.nodes):
        words = "the files are on the hosts of Ray: this page needs a cluster on this machine"
        return box(title, [fit([(f" {words}", "warn")], size.width - 2)], *size)
    frame = picture.frame
    if frame and any(
        lacks_wal(one, frame.kind) for one in frame.nodes if one.node == view.selected
    ):
        words = f"{picture.names(view.selected)} has not used the service wal"
        return box(title, [fit([(f" {words}", "dim")], size.width - 2)], *size)
    if sight is None or sight.node != view.selected:
        return box(title, [fit([(" reading", "dim")], size.width - 2)], *size)
    if sight.problem:
        return box(title, [fit([(f" {sight.problem}", "warn")], size.width - 2)], *size)
    title.append((f"  {sight.segment}  {sight.frames_total:,} frames", "text"))
    durable = _durable(picture, view)
    inner = size.width - 2
    list_room = max(4, (size.height - 7) * 2 // 3)
    back = min(view.scroll, max(0, len(sight.frames) - 1))
    chosen = len(sight.frames) - 1 - back
    rows = _batching_rows(picture, view, inner)
    rows += _summary(_calmed(sight, picture, view), durable, inner)
    rows += _frame_list(_calmed(sight, picture, view), chosen, durable, Size(inner, list_room))
    below = Size(inner, size.height - 3 - len(rows))
    if _calmed(sight, picture, view).torn and back == 0:
        rows.append(_rule("the torn bytes ", "bad", inner))
        rows += _hex(sight.end, sight.tail_bytes, below)
    elif sight.frames:
        one = sight.frames[chosen].decoded.sight
        place, kind, *_ = frame_cells(one)
        words = f"{place}  {kind}  sequence {one.sequence:,}  {one.size:,} bytes  ✓ CRC ok "
        rows.append(_rule(words, "text", inner))
        rows += _hex(one.position, sight.frames[chosen].content, below)
    return box(
        title, rows, size.width, size.height, "follows" if back == 0 else f"{back} back, G follows"
    )


def _rule(words: str, style: str, inner: int) -> Row:
    return fit([("─ ", "frame"), (words, style), ("─" * (inner - 2 - len(words)), "frame")], inner)


def _batching_rows(picture: Picture, view: View, inner: int) -> list[Row]:
    """Return the factors of the node's entries per fsync, with their names below."""
    if picture.frame is None or not picture.frame.kind.runs_raft:
        return []
    found = batching_of(picture.frame, view.selected)
    values = [*found, math.prod(found)] if found else []
    texts = [f"{x:,.1f}" if x >= 10 else f"{x:#.3g}" for x in values] or [UNKNOWN] * len(_FACTORS)
    numbers: list[Span] = []
    for (sign, name), text in zip(_FACTORS, texts, strict=True):
        numbers += [(sign, "dim"), (text.center(len(name)), "strong")]
    names = "".join(" " * len(sign) + name for sign, name in _FACTORS)
    return [fit(numbers, inner), fit([(names, "dim")], inner)]


def _calmed(sight: WalSight, picture: Picture, view: View) -> WalSight:
    """Half a frame at the end is a torn tail only if the node is not writing it now."""
    part = (
        next((p for p in picture.frame.nodes if p.node == view.selected), None)
        if picture.frame
        else None
    )
    if not sight.torn or part is None or not part.process.state.alive:
        return sight
    return replace(sight, torn=False, tail="a frame that is being written just now")


def _durable(picture: Picture, view: View) -> int:
    """Return the durable position that the node reports; 0 if it does not."""
    frame = picture.frame
    part = next((p for p in frame.nodes if p.node == view.selected), None) if frame else None
    return 0 if part is None or part.snapshot is None else part.snapshot.wal.durable_position


def _summary(sight: WalSight, durable: int, inner: int) -> list[Row]:
    after = sight.end - durable if durable else None
    state = "– the node reports no durable position"
    if after is not None:
        state = (
            f"{max(0, after):,} bytes written and not yet durable" if after > 0 else "all durable"
        )
    style = "bad" if sight.torn else "dim"
    return [
        fit(
            [
                (" end of frames ", "dim"),
                (position_text(sight.end), "text"),
                (f"   {state}", "text"),
            ],
            inner,
        ),
        fit([(" after it       ", "dim"), (sight.tail, style)], inner),
    ]


def _frame_list(sight: WalSight, chosen: int, durable: int, size: Size) -> list[Row]:
    room = size.height - 1 - sight.torn
    rows: list[Row] = []
    cursor = 0
    for place in range(max(0, chosen - room), min(len(sight.frames), chosen + room)):
        cursor = len(rows) if place == chosen else cursor
        rows += _frame_rows(
            sight.frames[place].decoded, durable, size.width, chosen=place == chosen
        )
    first = max(0, min(cursor - (room - 1) // 3, len(rows) - room))
    rows = rows[first : first + room]
    if sight.torn:
        rows.append(fit([(f"   ╳ {sight.tail}", "bad")], size.width))
    missing = size.height - 1 - len(rows)
    head = fit([(f" {table_line(TITLES, size.width)}", "dim")], size.width)
    return [head, *rows, *[fit([], size.width)] * missing]


def _frame_rows(frame: Decoded, durable: int, width: int, *, chosen: bool) -> list[Row]:
    style = _FATE_STYLES.get(frame.fate or Fate.UNKNOWN, "text")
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
    per_row = 16 if size.width >= WIDE else 8
    rows = []
    for offset in range(0, min(len(content), per_row * max(0, size.height)), per_row):
        piece = content[offset : offset + per_row]
        spans: list[Span] = [(f" {(position & 0xFFFF_FFFF) + offset:>10,}  ", "dim")]
        for place, byte in enumerate(piece):
            spans.append((f"{byte:02x} ", _part_style(offset + place)))
        spans.append(("   " * (per_row - len(piece)) + " ", "text"))
        signs = "".join(chr(byte) if 32 <= byte < 127 else "·" for byte in piece)
        spans.append((signs.ljust(per_row) + "  ", "text"))
        spans.append((clip(_names(offset, per_row), size.width - 14 - per_row * 4 - 4), "dim"))
        rows.append(fit(spans, size.width))
    return rows


def _part_style(offset: int) -> str:
    if offset < 32:
        return "term1"
    if offset < 96:
        return "term3"
    return "text"


def _names(offset: int, width: int) -> str:
    names = [name for start, _, name in FIELDS if offset <= start < offset + width]
    if offset <= 96 < offset + width:
        names.append("body")
    return " · ".join(names)
