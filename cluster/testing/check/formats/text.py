"""Reads the text of a history in pieces, since it may be larger than the memory."""

from collections.abc import Iterable, Iterator
from typing import BinaryIO, Final

from cluster.common.text import plain
from cluster.testing.check.history import HistoryError

_WORD_MAX: Final = 64 << 20
"""Characters. No event is longer. The budget cannot interrupt the single call that parses such a text."""


def pieces_of(stream: BinaryIO) -> Iterator[str]:
    """Yield the text of a stream, with newlines as line ends. Raises HistoryError."""
    try:
        yield from plain.pieces_of(stream, "history")
    except plain.TextError as error:
        raise HistoryError(error.line, error.reason) from None


def numbered_lines(pieces: Iterable[str]) -> Iterator[tuple[int, str]]:
    """Yield the number and the text of each line that is not blank. Raises HistoryError."""
    try:
        yield from plain.lines_of(pieces, "history", limit=_WORD_MAX)
    except plain.TextError as error:
        raise HistoryError(error.line, error.reason) from None


def extended(rest: str, pieces: Iterator[str]) -> str:
    """Return `rest` and at least as much of the text after it, or `rest` alone at the end of the text.

    The length doubles each time, so parsing again after each extension takes linear time in all.
    Raises HistoryError if one value has more than 64 Mi characters.
    """
    if len(rest) > _WORD_MAX:
        raise HistoryError(0, f"one value has more than {_WORD_MAX:,} characters; is it a history?")
    found, size = [rest], 0
    for piece in pieces:
        found.append(piece)
        size += len(piece)
        if size >= len(rest) or len(rest) + size > _WORD_MAX:
            break
    return "".join(found)
