"""Formats the frames of a log for `raftdeck wal dump` and `tail`, as lines of text or as JSON documents.

A *frame* is one stored record. A `Sight` describes a frame, or a damaged place, whose `header` may be None. A
*plain* log is one that `open_wal` wrote: a list of records without Raft, whose oldest ones can be *trimmed* away.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from wal.bookmark import read_bookmark
from wal.compression import Codec
from wal.errors import CorruptLogError, FrameError, OtherFormatError
from wal.filesystem import ReadFilesystem
from wal.frame import Kind, body_of_hard_state
from wal.segment import number_of_position, offset_of_position, segment_name
from wal.tools.excerpt import record_at
from wal.tools.plain import is_plain
from wal.tools.survey import Sight

Document = dict[str, Any]

_HEX_WIDTH: Final = 16
HEX_BYTES_MAX: Final = 4_096
"""How many bytes of a body are shown: 256 lines."""


def place_document(position: int) -> Document:
    """Return the fields of a document that give a position: the segment's file and the byte."""
    return {
        "segment": segment_name(number_of_position(position)),
        "byte": offset_of_position(position),
    }


def group_of(sight: Sight) -> int | None:
    """Return the Raft group of a frame; None if its header is unreadable, or if it concerns the log as a whole."""
    header = sight.header
    if header is None or header.kind in (Kind.CHECKPOINT, Kind.OPEN, Kind.SEAL):
        return None
    return header.group


def _codec(sight: Sight) -> str | None:
    """Return the name of a frame's compression; None if it is not compressed, or is unreadable."""
    header = sight.header
    if header is None or not header.flags:
        return None
    # The flags of a header hold the number of its codec.
    known = {int(codec): codec.name.lower() for codec in Codec}
    return known.get(header.flags, f"codec {header.flags}")


def _document(sight: Sight) -> Document:
    """Return the fields of a frame for JSON output. Those that damage has made unreadable are None."""
    header = sight.header
    document = place_document(sight.position) | {
        "sequence": sight.sequence,
        "kind": None if header is None else header.kind.name,
        "group": group_of(sight),
        "term": None if header is None else header.term,
        "index": None if header is None else header.base_index,
        "count": None if header is None else header.count,
        "bytes": sight.size,
        "codec": _codec(sight),
        "ok": sight.damage is None,
    }
    if sight.damage is not None:
        # "proved" says whether the damaged data is known to have been durable, which rules out a torn write.
        document |= {"damage": str(sight.damage), "proved": sight.proved}
    return document


def frame_cells(sight: Sight) -> tuple[str, ...]:
    """Return a frame's cells for a table row: position, kind, group, term, indexes, size, and "ok" or the damage."""
    header = sight.header
    place = (
        f"{segment_name(number_of_position(sight.position))}:{offset_of_position(sight.position)}"
    )
    if header is None:
        return place, "-", "-", "-", "-", "-", str(sight.damage)
    group = group_of(sight)
    group_cell = "-" if group is None else str(group)
    indexes = str(header.base_index) if header.base_index else "-"
    if header.count > 1:
        indexes = f"{header.base_index}-{header.base_index + header.count - 1}"
    codec = _codec(sight)
    if sight.damage:
        state = str(sight.damage)
    elif codec:
        state = f"ok {codec}"
    else:
        state = "ok"
    return place, header.kind.name, group_cell, str(header.term), indexes, str(sight.size), state


def _body(fs: ReadFilesystem, directory: str, sight: Sight) -> bytes | None:
    """Return up to `HEX_BYTES_MAX` bytes of a frame's stored body; None if it is damaged or cannot be read."""
    if sight.damage is not None:
        return None
    try:
        return bytes(record_at(fs, directory, sight.position).body[:HEX_BYTES_MAX])
    except FrameError, OtherFormatError, FileNotFoundError:
        # The running log has removed or recycled the segment since the frame was listed.
        return None


def hex_lines(body: bytes) -> Iterator[str]:
    """Yield bytes in lines of sixteen: offset, hexadecimal, text."""
    for offset in range(0, len(body), _HEX_WIDTH):
        piece = body[offset : offset + _HEX_WIDTH]
        left, right = piece[:8].hex(" "), piece[8:].hex(" ")
        text = "".join(chr(byte) if 32 <= byte < 127 else "." for byte in piece)
        yield f"    {offset:08x}  {left:<23}  {right:<23}  {text}"


class Shower:
    """Shows the frames of one log; with `as_hex`, their bodies too."""

    def __init__(self, fs: ReadFilesystem, directory: str, *, as_hex: bool) -> None:
        self._fs = fs
        self._directory = directory
        self._as_hex = as_hex
        self._is_plain = is_plain(fs, directory)
        self._trimmed = 0
        """The index up to which a plain log is trimmed, according to its bookmark file; 0 if unknown."""
        with suppress(CorruptLogError):  # `dump` and `verify` report it
            if (bookmark := read_bookmark(fs, directory)) is not None:
                self._trimmed = bookmark.trimmed_index

    def document(self, sight: Sight) -> Document:
        """Return a frame's fields for JSON output, with its meaning in a plain log, and with `as_hex` its body."""
        document = _document(sight)
        if self._is_plain:
            document["meaning"] = self._meaning(sight)
        if self._as_hex:
            body = _body(self._fs, self._directory, sight)
            document["body"] = None if body is None else body.hex()
        return document

    def line(self, sight: Sight) -> str:
        """Return a frame as one row of the table. In a plain log, its meaning follows, such as "trimmed"."""
        line = "{:<24} {:<10} {:>5} {:>6} {:>19} {:>8}  {}".format(*frame_cells(sight))
        meaning = self._meaning(sight) if self._is_plain else None
        return f"{line}, {meaning}" if meaning else line

    def body_lines(self, sight: Sight) -> Iterator[str]:
        """Yield the lines of a frame's body, if they were asked for."""
        if self._as_hex:
            yield from hex_lines(_body(self._fs, self._directory, sight) or b"")

    def _meaning(self, sight: Sight) -> str | None:
        """Return a short remark on a frame of a plain log: it stores a trim, or its records are trimmed or lost.

        The result is None if there is nothing to remark, as for a batch whose records are all present.
        """
        header = sight.header
        if header is None:
            return None
        if header.kind is Kind.HARD_STATE and (body := _body(self._fs, self._directory, sight)):
            _, configuration = body_of_hard_state(body)  # `open_wal` stores the trimmed index there
            return f"trim to {int.from_bytes(configuration, 'little')}"
        if header.kind is Kind.RELEASE:
            return f"trim to {header.base_index}"
        if header.kind is not Kind.BATCH:
            return None
        # A repair leaves a batch without a body in place of lost records.
        if not header.payload_len:
            return "lost in a repair"
        if header.base_index + header.count - 1 <= self._trimmed:
            return "trimmed"
        return f"trimmed to {self._trimmed}" if header.base_index <= self._trimmed else None
