"""Writes the SQL that reads every number of a column of text, such as `$9` and `$1,250`."""

import re
from typing import Final

from cluster.services.sql.cells import COMMA, POINT
from cluster.services.sql.syntax import literal

_AMOUNT: Final = re.compile(
    r"-?(?P<before>[^\d-]*)-?(?P<digits>\d(?:[\d.,'’\s]*\d)?)(?P<after>[^\d-]*)"
)
_FOR_THE_ENGINE: Final = re.compile(r"[+-]?(?:\d*\.\d+|\d+\.|\d+(?:\.\d*)?[eE][+-]?\d+)", re.ASCII)
"""The engine reads these as they are."""
_MINUS: Final = "\N{MINUS SIGN}"


class Amounts:
    """What the figures of one column have in common."""

    def __init__(self) -> None:
        self.is_readable = True
        """False if no expression reads all numbers."""
        self._marks = [POINT, COMMA]
        """The decimal marks that fit all figures."""
        self._separators: set[str] = set()
        self._replacements: dict[str, str] = {}
        self._units: set[str] = set()

    def add(self, cell: str) -> None:
        """Take one more figure."""
        if not self.is_readable:
            return
        found = _AMOUNT.fullmatch(cell)
        if _FOR_THE_ENGINE.fullmatch(cell) and (
            not found or "." in found["before"] + found["after"]
        ):
            self._marks = [x for x in self._marks if x is POINT]
        elif found:
            self._add_signs(found["before"], found["digits"], found["after"])
        else:
            self.is_readable = False

    def _add_signs(self, before: str, digits: str, after: str) -> None:
        if unit := (before + after).strip(f"()+ {_MINUS}"):
            self._units.add(unit)
        if before:
            self._replacements[before] = "-" if "(" in before or _MINUS in before else ""
        for sign in (after, *digits):
            if sign and not sign.isdigit() and sign not in ".,":
                self._replacements[sign] = ""
        if separators := {".", ","}.intersection(digits):
            self._separators |= separators
            self._marks = [x for x in self._marks if re.fullmatch(x.pattern, digits)]

    @property
    def are_bare_integers(self) -> bool:
        """Whether the figures have only digits, and perhaps a minus."""
        return not self._separators and not self._replacements and COMMA in self._marks

    def expressions(self, name: str) -> list[str]:
        """Return SQL that gives the text of a plain number, once for each meaning that the figures may have."""
        if not self.is_readable or len(self._units) > 1:
            return []
        for sign in sorted(self._replacements, key=len, reverse=True):
            name = _replaced(name, sign, self._replacements[sign])
        if not self._separators:
            return [name]
        meanings = {
            POINT: _replaced(name, ",", "") if "," in self._separators else name,
            COMMA: _replaced(_replaced(name, ".", ""), ",", "."),
        }
        return [meanings[x] for x in self._marks]


def _replaced(text: str, old: str, new: str) -> str:
    return f"replace({text}, {literal(old)}, {literal(new)})"
