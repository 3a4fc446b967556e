"""The table in which the `wal` commands and the dashboard show a log."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from cluster.common.text.plain import escaped
from cluster.operate.wal_entries import Decoded, Fate
from node.kv.effects import Effect
from node.raft.types import Buffer
from wal.tools.show import frame_cells

CHARACTERS_MAX: Final = 64
CHARACTERS_CUT: Final = 40
"""A key or a value with more than the first number of characters is cut to the second."""
WIDE: Final = 130
"""Cells. All columns before the operation take 92, so a narrower table leaves out four of them."""
_CHARACTER: Final = re.compile(r"\\x..|\\u....|\\.|.")
"""One character or byte of an escaped text."""
_EMPTY: Final = '""'


def shown(raw: Buffer) -> str:
    """Return a key or a value as one short line that is safe on a terminal. Only a cut loses information."""
    text = escaped(bytes(raw[: 4 * CHARACTERS_MAX + 4]))
    if text == _EMPTY:
        return r"\x22\x22"
    if len(text) <= CHARACTERS_MAX:
        return text or _EMPTY
    end = CHARACTERS_CUT
    if "\\" in text:
        ends = (found.end() for found in _CHARACTER.finditer(text, endpos=CHARACTERS_MAX))
        end = max(each for each in ends if each <= CHARACTERS_CUT)
    return f"{text[:end]}… ({len(raw):,} bytes)"


def marked(words: str, effect: Effect | None) -> str:
    """Mark the words of an entry that has changed nothing. The mark comes first, where no key can be."""
    return words if effect in (None, Effect.APPLIED) else f"[no effect: {effect}] {words}"


def table_line(cells: Iterable[str], width: int) -> str:
    """Return one line of the table of a log, from a cell for each of `TITLES`."""
    place, kind, group, term, index, size, check, fsync, fate, words = cells
    if width < WIDE:
        return f"{group:>5} {term:>4} {index:>13} {fsync:>6} {fate:<11} {words or check}".rstrip()
    frame = f"{place:<21} {kind:<10} {group:>5} {term:>4} {index:>13} {size:>7} {check:<7}"
    return f"{frame} {fsync:>5} {fate:<11} {words}".rstrip()


TITLES: Final = [
    "POSITION",
    "KIND",
    "GROUP",
    "TERM",
    "INDEX",
    "BYTES",
    "CHECK",
    "FSYNC",
    "FATE",
    "OPERATION",
]


def table_lines(decoded: Decoded, width: int) -> Iterator[str]:
    """Yield the line of a frame. If it has several entries, each gets a line below."""
    sight, actions, fate, fsync, effects = decoded
    cells, header = frame_cells(sight), sight.header
    if header is None or not actions:
        yield table_line([*cells, "", "", ""], width)
        return
    shared = str(fsync or Fate.UNKNOWN), fate or ""
    if header.count <= 1 or not actions[0][0]:
        index, action = actions[0]
        yield table_line([*cells, *shared, marked(action.text(shown), effects.get(index))], width)
        return
    some = f"{len(actions):,} of " if len(actions) < header.count else ""
    yield table_line([*cells, *shared, f"{some}{header.count:,} entries:"], width)
    for index, action in actions:
        place = "", "", "", str(header.term), str(index), "", ""
        words = marked(action.text(shown), effects.get(index))
        yield table_line([*place, *shared, f"  {words}"], width)
