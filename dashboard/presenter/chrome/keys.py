"""The help: the words and signs of the screen from which it was opened, then its keys; or what a search finds."""

from collections.abc import Sequence
from functools import lru_cache
from itertools import zip_longest
from typing import Final

from cluster.common.text.widths import wrap
from cluster.emulator.status.symbols import in_ascii
from dashboard.presenter.text import Row, box, fit
from dashboard.presenter.view import Scrolled, Size

Help = Sequence[tuple[str, Sequence[tuple[str, str]]]]
"""Sections with a title. Each lists keys, words or signs, and what they do or mean."""
ON_SCREEN: Final = "On this screen"
ELSEWHERE: Final = "On other screens"
_WORDS: Final = (ON_SCREEN, ELSEWHERE)
_WORDS_COLUMN: Final = 77
"""All that a screen of 80 columns has beside the scroll bar. A meaning fits into one such line."""
_KEYS_COLUMN_MIN: Final = 40
_KEYS_COLUMN: Final = 56
_WORD_LABEL: Final = 15
_KEY_LABEL: Final = 10


def searched(sections: Help, words: str) -> Help:
    """Keep the lines that contain every word. A sign is also found by its ASCII form."""

    def has(word: str, label: str, meaning: str) -> bool:
        """Tell whether a line of the help contains a word, in any case."""
        return word.lower() in f"{label} {meaning}".lower() or word in in_ascii(label).split()

    return [
        (title, [line for line in lines if all(has(word, *line) for word in words.split())])
        for title, lines in sections
    ]


def help_page(sections: Help, size: Size, scroll: int, search: str = "") -> tuple[Row, ...]:
    """Return the help in a box, scrolled down by `scroll` rows. `search` is only shown in the title."""
    # `_rows` is cached, so it needs tuples. Empty sections are left out.
    rows = _rows(
        tuple((title, tuple(lines)) for title, lines in sections if lines), size.inner_width
    )
    rows = rows or [((" Nothing is found; / searches again, and esc shows all.", "dim"),)]
    hidden = max(0, len(rows) - size.height + 2)  # rows that do not fit; the border takes two
    title = [("Help", "title"), (f" / {search}" if search else ": words, signs and keys", "text")]
    note = "↓ more · / search" if scroll < hidden else "/ search"
    return Scrolled(box(title, rows[min(scroll, hidden) :], *size, note), hidden)


@lru_cache(maxsize=2)
def _rows(sections: Help, width: int) -> list[Row]:
    """Lay out the help: the explained words on the left and the keys on the right, or all in one column."""
    words = [section for section in sections if section[0] in _WORDS]
    keys = [section for section in sections if section[0] not in _WORDS]
    if not (words and keys):  # only one kind: words get one column, and keys as many as fit
        return _columns(sections, width, 1 if words else width // _KEYS_COLUMN)
    if (rest := width - _WORDS_COLUMN) < _KEYS_COLUMN_MIN:
        return _columns(sections, width, 1)
    left = _columns(words, _WORDS_COLUMN, 1)
    right = _columns(keys, rest, rest // _KEYS_COLUMN)
    return [
        (*fit(left_row, _WORDS_COLUMN), *right_row)
        for left_row, right_row in zip_longest(left, right, fillvalue=())
    ]


def _columns(sections: Help, width: int, count: int) -> list[Row]:
    """Lay out sections in `count` columns, and return the rows. Each section goes into the column that is shortest."""
    columns: list[list[Row]] = [[] for _ in range(max(1, count))]
    width //= len(columns)
    for title, lines in sections:
        column = min(columns, key=len)
        # An empty row separates the title from an earlier section.
        column += [*([()] if column else []), ((f" {title}", "title"),)]
        for label, meaning in lines:
            head = f"  {label} ".ljust(2 + (_WORD_LABEL if title in _WORDS else _KEY_LABEL))
            meaning_lines = wrap(meaning, max(8, width - len(head)))
            # The label is on the first line of the meaning, and the later lines are indented to match.
            for prefix, text in zip_longest([head], meaning_lines, fillvalue=" " * len(head)):
                column.append(((prefix, "key2"), (text, "text")))
    return [
        tuple(span for cell in cells for span in fit(cell, width))
        for cells in zip_longest(*columns, fillvalue=())
    ]
