"""Chooses the type of a CSV column by all of its cells, and converts them.

A column gets a type only if every cell has exactly one meaning in it. Otherwise it stays text, and a warning
says why if it looks like numbers or dates.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc


class Format(NamedTuple):
    """One way to write values. Arrow parses a cell once `grouping` is removed."""

    pattern: str
    type: pa.DataType
    grouping: str = ""


def _decimal(mark: str, other: str) -> Format:
    group = f"[{other}{_SPACES}]"
    whole = rf"0|[1-9]\d*|[1-9]\d{{0,2}}(?:{group}\d{{3}})+"
    number = rf"(?:(?:{whole})(?:[{mark}]\d*)?|[{mark}]\d+)(?:[eE][+-]?\d{{1,3}})?"
    return Format(rf"[+{_MINUS}-]?(?:{number}|(?i:inf|infinity))", pa.float64(), group)


_ONES: Final = bytes.maketrans(b"23456789", b"11111111")
_MINUS: Final = "\N{MINUS SIGN}"
_GROUPING: Final = "\u00a0\u202f'’"
"""Only numbers have these between their digits. Phone numbers have plain spaces too."""
_SPACES: Final = f" {_GROUPING}"
_TIME: Final = r"\d{4}-\d\d-\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?)?"
_ZONE: Final = r"(?:Z|[+-]\d\d(?::?\d\d)?)"
POINT: Final = _decimal(".", ",")
COMMA: Final = _decimal(",", ".")
_MARKS: Final = {POINT: ".", COMMA: ","}
_WHOLE: Final = Format(
    rf"[+{_MINUS}-]?(?:0|[1-9]\d*|[1-9]\d{{0,2}}(?:[{_GROUPING}]\d{{3}})+)",
    pa.int64(),
    f"[{_GROUPING}]",
)
_TEXT: Final = Format("", pa.string())
_EMPTY: Final = Format("", pa.null())
_FORMATS: Final = (
    _WHOLE, POINT, COMMA, Format("(?i:true|false)", pa.bool_()), Format(r"\d{4}-\d\d-\d\d", pa.date32()),
    *(Format(_TIME, pa.timestamp(unit)) for unit in ("us", "ns")),
    *(Format(_TIME + _ZONE, pa.timestamp(unit, "UTC")) for unit in ("us", "ns")),
)  # fmt: skip
_MISSING: Final = r"(?i:n/?a|nan|null|none|[-–—]|\\N|#(?:N/A|NV|DIV/0!|VALUE!|REF!|NUM!|NAME\?))"
_ID: Final = r"0\d+|\+\d{7,}|-?\d{20,}|\d{1,3}(?:\.\d{1,3}){3}"
"""Postal codes, phone numbers, long ids and IP addresses: as numbers, they would lose digits or signs."""
_SIGNS: Final = {
    ".": r".*\..*",
    ",": ".*,.*",
    " ": ".* .*",
    "grouping": f".*[{_GROUPING}].*",
    "grouped comma": rf".*[.{_SPACES}]\d{{3}},.*",
    "long": r"[^\d.,]?\d{16,}(?:[.,]\d*)?",
}
"""What decides how a column of numbers is read, or needs a warning."""
_NUMBER_LIKE: Final = (
    r"[^\pL\d]{0,3}(?:[A-Z]{3} )?\d[\d.,:/'’\pZeE+\x{2212}-]*(?: \pL{1,3})?[^\pL\d]{0,3}"
    r"|\d\d?\.?[ -]\pL{3,9}\.?[ -]\d{2,4}|\pL{3,9}\.? \d\d?, \d{4}"
)
"""Also with a unit or a currency, and dates in local forms."""


class _Shapes:
    """Matches cells against patterns. Those tell only 0 from other digits, so few distinct shapes remain."""

    def __init__(self, cells: pa.Array) -> None:
        valid, offsets, content = cells.buffers()
        shapes = pa.py_buffer(content.to_pybytes().translate(_ONES))
        self._encoded = pa.Array.from_buffers(
            cells.type, len(cells), [valid, offsets, shapes], offset=cells.offset
        ).dictionary_encode()

    def matching(self, pattern: str) -> pa.Array:
        found = pc.match_substring_regex(self._encoded.dictionary, f"^(?:{pattern})$")
        return found.take(self._encoded.indices)


def converted(cells: pa.Array, form: Format) -> pa.Array:
    """Return cells as values of a format. Times with a zone become UTC. Raises `ArrowInvalid`."""
    if form is _TEXT:
        return cells
    if form is _EMPTY:
        return pa.nulls(len(cells))
    shapes = _Shapes(cells)
    cells = pc.if_else(shapes.matching(_MISSING), None, cells)
    if form.grouping and shapes.matching(rf".*(?:[+,{_MINUS}]|{form.grouping}).*").true_count:
        cells = pc.replace_substring_regex(cells, rf"^\+|{form.grouping}", "")
        cells = pc.replace_substring(pc.replace_substring(cells, ",", "."), _MINUS, "-")
    values = cells.cast(form.type)
    return values.cast(pa.timestamp(form.type.unit)) if pa.types.is_timestamp(form.type) else values


class Column:
    """What the cells of one column have shown so far. Empty cells are null."""

    def __init__(self) -> None:
        self.filled = 0
        self._formats = list(_FORMATS)
        """Those that fit every cell."""
        self._missing = self._number_like = 0
        self._first_missing = self._obstacle = ""
        """Cells with their lines: an `n/a`, and the one that left no format."""
        self._first = dict.fromkeys(_SIGNS, "")
        """The same for each of `_SIGNS`."""

    def add(self, cells: pa.Array, lines: Sequence[int]) -> None:
        """Take more cells, with the line of each."""

        def example(at: int) -> str:
            return f"{cells[at].as_py()[:40]!r} in line {lines[at]}" if at >= 0 else ""

        def first(mask: pa.Array) -> int:
            return int(pc.index(mask, True).as_py())

        shapes = _Shapes(cells)
        self.filled += len(cells) - cells.null_count
        self._number_like += shapes.matching(_NUMBER_LIKE).true_count
        if not self._formats:
            return
        missing, is_id = shapes.matching(_MISSING), shapes.matching(_ID)
        self._missing += missing.true_count
        self._first_missing = self._first_missing or example(first(missing))
        for sign, pattern in _SIGNS.items():
            self._first[sign] = self._first[sign] or example(first(shapes.matching(pattern)))
        misfits = {}
        for form in self._formats:
            fits = pc.or_(missing, pc.and_not(shapes.matching(form.pattern), is_id))
            at = first(pc.invert(fits))
            misfits[form] = at if at >= 0 else _first_invalid(cells, form)
        self._formats = [form for form, at in misfits.items() if at < 0]
        if not self._formats:
            self._obstacle = example(max(misfits.values()))

    def proven(self, separator: str) -> Format | None:
        """Return `POINT` or `COMMA`, if only that one fits, and a cell has its decimal mark.

        Between commas, "1,2" may be a list. Only a cell such as "1.234,5" proves a decimal comma there.
        """
        fitting = [form for form in _MARKS if form in self._formats]
        if fitting == [COMMA] and separator == "," and not self._first["grouped comma"]:
            return None
        return fitting[0] if len(fitting) == 1 and self._first[_MARKS[fitting[0]]] else None

    def choose(self, separator: str, usual: Format | None) -> tuple[Format, str]:
        """Return the format, and a warning or "". `usual` is what the file's other columns have proven."""
        if self.filled == self._missing:
            return _TEXT if self.filled else _EMPTY, ""
        if not self._formats:
            return _TEXT, self._why_text()
        form, notes, first = self._formats[0], [], self._first
        marked = first[","] or first["."]
        # Between commas, 1.250 has its standard meaning.
        is_standard = separator == "," and form is POINT and not first[","] and usual is not COMMA
        if form in _MARKS and not self.proven(separator):
            if first[" "] and not marked:
                self._obstacle = first[" "]
                return _TEXT, self._why_text()
            if marked and not is_standard:
                if usual is None or usual not in self._formats:
                    doubt = (
                        "be a list or have a decimal comma"
                        if form is COMMA
                        else "have a decimal mark or a thousands separator"
                    )
                    return _TEXT, (
                        f"is read as text, because {marked} may {doubt};"
                        " convert it with replace() and CAST"
                    )
                form, mark = usual, "point" if usual is POINT else "comma"
                notes.append(f"is read with a decimal {mark}, like other columns ({marked})")
        elif form is COMMA and separator == ",":
            notes.append(f"is read with a decimal comma ({marked})")
        grouped = (x for sign, x in first.items() if x and sign not in ("long", _MARKS.get(form)))
        if form.grouping and (example := next(grouped, "")):
            notes.append(f"is read without its thousands separators ({example})")
        if form in _MARKS and first["long"]:
            notes.append(f"is read as floats, which keep only 15 digits ({first['long']})")
        if self._missing:
            notes.append(
                f"has NULL for {self._missing:,} of its cells, first {self._first_missing}"
            )
        return form, ", and ".join(notes)

    def _why_text(self) -> str:
        if not self._number_like or 3 * self._number_like < self.filled - self._missing:
            return ""
        return (
            f"is read as text because of {self._obstacle}, so it also sorts as text;"
            " for numbers or dates, use TRY_CAST, replace() or to_date()"
        )


def _first_invalid(cells: pa.Array, form: Format) -> int:
    """Find a cell such as 2026-02-30, which has the right pattern. -1: there is none."""
    try:
        converted(cells, form)
    except pa.ArrowInvalid:
        if len(cells) == 1:
            return 0
        half = len(cells) // 2
        at = _first_invalid(cells[:half], form)
        return at if at >= 0 else half + _first_invalid(cells[half:], form)
    return -1
