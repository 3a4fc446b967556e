"""Chooses the type of a CSV column by all of its cells, and converts them.

A column gets a type only if every cell has exactly one meaning in it. Otherwise it stays text. If it then
looks like numbers or dates, `csv_doubts` gives it a second reading.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from itertools import compress
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from cluster.services.sql.dates import LOCAL_DATE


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
WHOLE: Final = Format(
    rf"[+{_MINUS}-]?(?:0|[1-9]\d*|[1-9]\d{{0,2}}(?:[{_GROUPING}]\d{{3}})+)",
    pa.int64(),
    f"[{_GROUPING}]",
)
SHORT_WHOLE: Final = Format(r"[+-]?(?:0|[1-9]\d{0,14})", pa.float64(), WHOLE.grouping)
"""The integers that have one exact meaning in any column of floats."""
TEXT: Final = Format("", pa.string())
_EMPTY: Final = Format("", pa.null())
_FORMATS: Final = (
    WHOLE, POINT, COMMA, Format("(?i:true|false)", pa.bool_()), Format(r"\d{4}-\d\d-\d\d", pa.date32()),
    *(Format(_TIME, pa.timestamp(unit)) for unit in ("us", "ns")),
    *(Format(_TIME + _ZONE, pa.timestamp(unit, "UTC")) for unit in ("us", "ns")),
)  # fmt: skip
_MISSING: Final = r"(?i:n/?a|nan|null|none|[-–—]|\\N|#N/A|#NV)"
"""An error of a spreadsheet, such as #DIV/0!, is not among them: that value is unknown, and not absent."""
_ID: Final = r"0\d+|\+\d{7,}|-?\d{20,}|\d{1,3}(?:\.\d{1,3}){3}"
"""Postal codes, phone numbers, long ids and IP addresses: as numbers, they would lose digits or signs."""
_INFINITE: Final = ".?(?i:inf|infinity)"
_SIGNS: Final = {
    ".": r".*\..*",
    ",": ".*,.*",
    " ": ".* .*",
    "grouping": f".*[{_GROUPING}].*",
    "grouped comma": rf".*[.{_SPACES}]\d{{3}},.*",
    "long": r"[^\d.,]?\d{16,}(?:[.,]\d*)?",
    "exponent": r"\d+[eE]\d+",
    "code": r"\d{2,}[eE]\d+",
    "plus": r"\+\d+",
    "minus": f"[{_MINUS}-].+",
    "digit": r"\D*\d.*",
    "infinite": _INFINITE,
}
"""What decides how a column of numbers is read, or whether they may be codes."""
_LETTER: Final = r"(?u:[^\W\d_])"
_SYMBOLS: Final = r"(?u:[\W_²³]){0,3}"
_NUMBER_LIKE: Final = (
    rf"{_SYMBOLS}(?:[A-Z]{{3}} )?\d[\d.,:/{_SPACES}\u2000-\u200aeE+{_MINUS}-]*(?: {_LETTER}{{1,3}})?{_SYMBOLS}"
    rf"|\d\d?\.?[ -]{_LETTER}{{3,9}}\.?[ -]\d{{2,4}}|{LOCAL_DATE}|\d{{4}}-\d\d-\d\d[T ]\d\d?:.{{2,30}}"
)
"""Also with a unit or a currency, and dates in local forms."""
_ADDRESS: Final = r"\+\d[\d ()/-]{6,}|\d{1,3}(?:\.\d{1,3}){3}"
"""Phone numbers and IP addresses, which are text for certain."""
_FIGURE: Final = rf"(?!(?:{_ADDRESS})\Z)(?:{_NUMBER_LIKE})"
_VALUE: Final = (
    rf"(?!(?:{_ID})\Z)(?:{'|'.join(x.pattern for x in _FORMATS if x.type != pa.bool_())})"
)
# Arrow is slow to infer the type of a Python value, so scalars are made once.
_BLANK: Final = pa.scalar("", pa.string())
_NULL: Final = pa.scalar(None, pa.string())


@cache
def _compiled(pattern: str) -> re.Pattern[str]:
    return re.compile(pattern, re.ASCII | re.DOTALL)


class _Shapes:
    """Matches cells against patterns. Those tell only 0 from other digits, so few distinct shapes remain.

    Arrow's own matching compiles the pattern in every call, which costs about 20 ms for each column.
    """

    def __init__(self, cells: pa.Array) -> None:
        valid, offsets, content = cells.buffers()
        shapes = pa.py_buffer(content.to_pybytes().translate(_ONES))
        encoded = pa.Array.from_buffers(
            cells.type, len(cells), [valid, offsets, shapes], offset=cells.offset
        ).dictionary_encode()
        self._indices = encoded.indices
        self._shapes: list[str] = encoded.dictionary.to_pylist()
        """In the order of their first cells."""

    def matching(self, pattern: str) -> pa.Array:
        return pa.array(list(self._matches(pattern)), pa.bool_()).take(self._indices)

    def first(self, pattern: str) -> int:
        """Return the index of the first cell that matches, or -1."""
        at = next(compress(range(len(self._shapes)), self._matches(pattern)), None)
        return -1 if at is None else int(self._indices.index(pa.scalar(at, pa.int32())).as_py())

    def first_shape(self, pattern: str) -> str:
        """Return the shape of the first cell that matches. There must be one."""
        return next(compress(self._shapes, self._matches(pattern)))

    def _matches(self, pattern: str) -> Iterator[bool]:
        return map(bool, map(_compiled(pattern).fullmatch, self._shapes))


def _blank_as_null(cells: pa.Array) -> pa.Array:
    return pc.if_else(pc.equal(cells, _BLANK), _NULL, cells)


def type_of(form: Format) -> pa.DataType:
    """Return the type of the values that `converted` returns."""
    return pa.timestamp(form.type.unit) if pa.types.is_timestamp(form.type) else form.type


def converted(cells: pa.Array, form: Format) -> pa.Array:
    """Return cells as values of a format. Times with a zone become UTC. Raises `ArrowInvalid`."""
    if form is TEXT:
        return _blank_as_null(cells)
    if form is _EMPTY:
        return pa.nulls(len(cells))
    cells = pc.utf8_trim_whitespace(cells)
    shapes = _Shapes(cells)
    if shapes.first(absent := f"{_MISSING}|") >= 0:
        cells = pc.if_else(shapes.matching(absent), _NULL, cells)
    if form.grouping and shapes.first(rf".*(?:[+,{_MINUS}]|{form.grouping}).*") >= 0:
        cells = pc.replace_substring_regex(cells, rf"^\+|{form.grouping}", "")
        cells = pc.replace_substring(pc.replace_substring(cells, ",", "."), _MINUS, "-")
    values = cells.cast(form.type)
    infinite = pc.is_inf(values).true_count if form in _MARKS else 0
    if infinite and infinite > shapes.matching(_INFINITE).true_count:
        raise pa.ArrowInvalid("a number is too large for a float")
    return values.cast(type_of(form))


def is_number_like(cell: str) -> bool:
    """Tell whether a cell looks like a number or a date, perhaps with a unit."""
    return _compiled(_NUMBER_LIKE).fullmatch(cell) is not None


def figures_among(cells: pa.Array) -> pa.Array:
    """Tell for each cell whether it looks like a number or a date, and is no phone number or IP address."""
    return _Shapes(pc.utf8_trim_whitespace(cells)).matching(_FIGURE)


def values_among(cells: pa.Array) -> pa.Array:
    """Return cells, of which only those stay filled that are a number or a date in some format."""
    cells = pc.utf8_trim_whitespace(cells)
    return pc.if_else(_Shapes(cells).matching(_VALUE), cells, _BLANK)


def misfits_of(cells: pa.Array, form: Format | None) -> pa.Array:
    """Tell for each cell whether it is filled with something that a format cannot read."""
    cells = pc.utf8_trim_whitespace(cells)
    if form is None:
        return pc.invert(_Shapes(cells).matching(f"{_MISSING}|"))
    is_misfit = _Shapes(cells).matching(rf"{_ID}|(?!(?:{form.pattern}|{_MISSING}|)\Z).*")
    invalid = set(_invalid(pc.if_else(is_misfit, _BLANK, cells), form))
    if not invalid:
        return is_misfit
    return pc.or_(is_misfit, pa.array([at in invalid for at in range(len(cells))]))


class Column:
    """What the cells of one column have shown so far. Empty cells are null."""

    def __init__(self) -> None:
        self.filled = 0
        self.has_figures = False
        """Whether any cell looks like a number or a date."""
        self.has_local_dates = False
        self._has_content = False
        """Also if that is only quoted spaces."""
        self._formats = list(_FORMATS)
        """Those that fit every cell."""
        self._first_format: Format | None = None
        """The first that fits the first figure."""
        self._missing = 0
        self._first = dict.fromkeys(_SIGNS, "")
        """For each of `_SIGNS`: the first such cell, with its line."""

    def add(self, cells: pa.Array, lines: Sequence[int]) -> None:
        """Take more cells, with the line of each."""

        def example(at: int) -> str:
            return f"{cells[at].as_py()[:40]!r} in line {lines[at]}" if at >= 0 else ""

        self._has_content = self._has_content or pc.not_equal(cells, _BLANK).true_count > 0
        cells = _blank_as_null(pc.utf8_trim_whitespace(cells))
        shapes = _Shapes(cells)
        self.filled += len(cells) - cells.null_count
        self._missing += shapes.matching(_MISSING).true_count
        self._note_looks(shapes)
        self._formats = [
            form
            for form in self._formats
            if shapes.first(rf"{_ID}|(?!(?:{form.pattern}|{_MISSING})\Z).*") < 0
            and next(_invalid(cells, form), None) is None
        ]
        if self._formats and self._formats[0].grouping:
            for sign, pattern in _SIGNS.items():
                self._first[sign] = self._first[sign] or example(shapes.first(pattern))

    def _note_looks(self, shapes: _Shapes) -> None:
        if shapes.first(_FIGURE) < 0:
            return
        self.has_figures = True
        self.has_local_dates = self.has_local_dates or shapes.first(LOCAL_DATE) >= 0
        if self._first_format is None:
            first = shapes.first_shape(_FIGURE)
            fitting = (x for x in _FORMATS if _compiled(x.pattern).fullmatch(first))
            self._first_format = next(fitting, None)

    def proven(self, separator: str) -> Format | None:
        """Return `POINT` or `COMMA`, if only that one fits, and a cell has its decimal mark.

        Between commas, "1,2" may be a list. Only a cell such as "1.234,5" proves a decimal comma there.
        """
        fitting = [form for form in _MARKS if form in self._formats]
        if fitting == [COMMA] and separator == "," and not self._first["grouped comma"]:
            return None
        return fitting[0] if len(fitting) == 1 and self._first[_MARKS[fitting[0]]] else None

    @property
    def has_values(self) -> bool:
        """Whether a cell is neither empty nor a mark such as `n/a`."""
        return self.filled > self._missing

    @property
    def may_have_codes(self) -> bool:
        """Whether its numbers may be codes, such as 1e5, +49 or INF."""
        first = self._first
        return bool(
            first["exponent"]
            or (first["plus"] and not first["minus"])
            or (first["infinite"] and not first["digit"])
        )

    def choose(self, separator: str, usual: Format | None) -> Format:
        """Choose by this file's cells. `usual` is what other columns have proven."""
        if not self.has_values:
            return TEXT if self._has_content else _EMPTY
        if not self._formats:
            return TEXT
        form, first = self._formats[0], self._first
        marked = first[","] or first["."]
        if (not marked and first["code"]) or (form in _MARKS and first["long"]):
            return TEXT
        if form not in _MARKS or self.proven(separator):
            return form
        if first[" "] and not marked:
            return TEXT
        # Between commas, 1.250 has its standard meaning.
        is_standard = separator == "," and form is POINT and not first[","] and usual is not COMMA
        if not marked or is_standard:
            return form
        return usual if usual is not None and usual in self._formats else TEXT

    def certain_format(self) -> Format:
        """Return a format that reads only those cells that have one meaning, if no format fits all."""
        form = self._first_format
        return SHORT_WHOLE if form is None or form.grouping else form

    def widened(self, kind: pa.DataType) -> Format | None:
        """Choose a format with the type that the column has in other files, if one fits."""
        form = next((x for x in self._formats if type_of(x) == kind), None)
        return None if form in _MARKS and self._first["long"] else form


def agreed(columns: Mapping[Path, Column], own: dict[Path, Format]) -> dict[Path, Format]:
    """Give a column one type in all files: the narrowest that fits each of them, or else text.

    `own` has each file's own choice. The formats may still differ, as in their decimal marks.
    """
    types = {path: type_of(own[path]) for path, x in columns.items() if x.has_values}
    if not types and len(set(own.values())) == 1:
        return own
    if pa.string() not in types.values():
        for kind in dict.fromkeys(types.values()):
            choices = {
                path: choice
                for path, column in columns.items()
                if (choice := own[path] if types.get(path) == kind else column.widened(kind))
            }
            if len(choices) == len(columns):
                return choices
    return dict.fromkeys(own, TEXT)


def _invalid(cells: pa.Array, form: Format) -> Iterator[int]:
    """Yield the index of each cell such as 2026-02-30, which has the right pattern but no value."""
    try:
        converted(cells, form)
    except pa.ArrowInvalid:
        if len(cells) == 1:
            yield 0
            return
        half = len(cells) // 2
        yield from _invalid(cells[:half], form)
        yield from (half + at for at in _invalid(cells[half:], form))
