"""Decides by all cells of a column of text whether it may be sorted as text.

A *figure* is a cell that looks like a number or a date, and a *word* is any other cell. Sorting is doubtful if two
figures have another order as text than as values, or if their values are uncertain. The share of words is irrelevant.
"""

import re
from decimal import Decimal
from itertools import pairwise
from typing import Final

from cluster.services.sql.lineage import Usage

_ZEROS: Final = str.maketrans("123456789", "000000000")
_PLAIN: Final = re.compile(r"(?!-?[1-9]\d{0,2}\.\d{3}\Z)-?\d+(?:\.\d+)?", re.ASCII)
"""A number with one meaning. The point of 1.250 may separate thousands."""
_SORTED_LAYOUT: Final = re.compile(
    r"0000\D.*|00:00[\d:.]*|[^\d(\N{MINUS SIGN}-]*0+(?:[.,]0+)?[^\d-]*"
)
"""With 0 for each digit. Cells that all have one such layout sort correctly as text."""


class Figures:
    """The figures of one column.

    It keeps only the least and the greatest text of each layout and number of leading zeros. If any two numbers
    are out of order, then so are two of those.
    """

    def __init__(self) -> None:
        self.has_words = False
        self._ends: dict[tuple[str, int], tuple[str, str]] = {}
        self._layouts: set[str] = set()
        self._are_plain = True

    def add(self, figure: str) -> None:
        """Take one more figure."""
        if not self._are_plain and len(self._layouts) > 1:
            return  # no further figure can remove the doubt
        layout = figure.translate(_ZEROS)
        self._layouts.add(layout)
        self._are_plain = self._are_plain and _PLAIN.fullmatch(figure) is not None
        key = (layout, len(figure) - len(figure.lstrip("0")))
        least, greatest = self._ends.get(key, (figure, figure))
        self._ends[key] = (min(least, figure), max(greatest, figure))

    @property
    def are_identifiers(self) -> bool:
        """Whether all cells are digits of one width, such as postal codes."""
        return not self.has_words and len(self._layouts) == 1 and min(self._layouts).isdigit()

    def misled_usages(self) -> frozenset[Usage]:
        """Return the kinds of ordering for which the text may give a wrong result."""
        if not self._sort_as_text():
            return frozenset({Usage.ORDER})
        # The maximum of 10, 20 and "pending" would be the word.
        return frozenset({Usage.COMPARISON} if self._ends and self.has_words else ())

    def _sort_as_text(self) -> bool:
        texts = sorted({x for ends in self._ends.values() for x in ends})
        if len(texts) <= 1:
            return True
        if self._are_plain:
            return all(x <= y for x, y in pairwise(map(Decimal, texts)))
        return len(self._layouts) == 1 and _SORTED_LAYOUT.fullmatch(min(self._layouts)) is not None
