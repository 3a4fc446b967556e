"""Chooses the type of a CSV column by all of its cells, and converts them.

A column gets a type only if every cell has exactly one meaning in it. Otherwise it stays text, and a warning
says why if it looks like numbers or dates.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from itertools import compress
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from cluster.services.sql.dates import LOCAL_DATE, conversion


class Format(NamedTuple):
    """One way to write values. Arrow parses a cell once `grouping` is removed."""

    pattern: str
    type: pa.DataType
    grouping: str = ""


Choice = tuple[Format, str]
"""The format of a column, and a warning or ""."""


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
    "tenths": r"\d+\.\d",
    "final zero": r"\d+\.[1-9]0",
    "digit": r"\D*\d.*",
    "infinite": _INFINITE,
}
"""What decides how a column of numbers is read, or needs a warning."""
_LETTER: Final = r"(?u:[^\W\d_])"
_SYMBOLS: Final = r"(?u:[\W_²³]){0,3}"
_NUMBER_LIKE: Final = (
    rf"{_SYMBOLS}(?:[A-Z]{{3}} )?\d[\d.,:/{_SPACES}\u2000-\u200aeE+{_MINUS}-]*(?: {_LETTER}{{1,3}})?{_SYMBOLS}"
    rf"|\d\d?\.?[ -]{_LETTER}{{3,9}}\.?[ -]\d{{2,4}}|{LOCAL_DATE}|\d{{4}}-\d\d-\d\d[T ]\d\d?:.{{2,30}}"
)
"""Also with a unit or a currency, and dates in local forms."""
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

    def _matches(self, pattern: str) -> Iterator[bool]:
        return map(bool, map(_compiled(pattern).fullmatch, self._shapes))


def _blank_as_null(cells: pa.Array) -> pa.Array:
    return pc.if_else(pc.equal(cells, _BLANK), _NULL, cells)


def type_of(form: Format) -> pa.DataType:
    """Return the type of the values that `converted` returns."""
    return pa.timestamp(form.type.unit) if pa.types.is_timestamp(form.type) else form.type


def converted(cells: pa.Array, form: Format) -> pa.Array:
    """Return cells as values of a format. Times with a zone become UTC. Raises `ArrowInvalid`."""
    if form is _TEXT:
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


class Column:
    """What the cells of one column have shown so far. Empty cells are null."""

    def __init__(self) -> None:
        self.filled = 0
        self._has_content = False
        """Also if that is only quoted spaces."""
        self._formats = list(_FORMATS)
        """Those that fit every cell."""
        self._missing = self._number_like = 0
        self._first_missing = self._obstacle = ""
        """Cells with their lines: an `n/a`, and the one that left no format."""
        self._conversion = "to_date()"
        self._first = dict.fromkeys(_SIGNS, "")
        """The same for each of `_SIGNS`."""

    def add(self, cells: pa.Array, lines: Sequence[int]) -> None:
        """Take more cells, with the line of each."""

        def example(at: int) -> str:
            return f"{cells[at].as_py()[:40]!r} in line {lines[at]}" if at >= 0 else ""

        self._has_content = self._has_content or pc.not_equal(cells, _BLANK).true_count > 0
        cells = _blank_as_null(pc.utf8_trim_whitespace(cells))
        shapes = _Shapes(cells)
        self.filled += len(cells) - cells.null_count
        self._number_like += shapes.matching(_NUMBER_LIKE).true_count
        if not self._formats:
            return
        if missing := example(shapes.first(_MISSING)):
            self._missing += shapes.matching(_MISSING).true_count
            self._first_missing = self._first_missing or missing
        misfits = {}
        for form in self._formats:
            at = shapes.first(rf"{_ID}|(?!(?:{form.pattern}|{_MISSING})\Z).*")
            misfits[form] = at if at >= 0 else _first_invalid(cells, form)
        self._formats = [form for form, at in misfits.items() if at < 0]
        if not self._formats:
            self._obstacle = example(at := max(misfits.values()))
            self._conversion = conversion(cells[at].as_py()[:80])
        elif self._formats[0].grouping:
            for sign, pattern in _SIGNS.items():
                self._first[sign] = self._first[sign] or example(shapes.first(pattern))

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

    def choose(self, separator: str, usual: Format | None) -> Choice:
        """Choose by this file's cells. `usual` is what other columns have proven."""
        if not self.has_values:
            return _TEXT if self._has_content else _EMPTY, ""
        if not self._formats:
            return _TEXT, self._why_text()
        form, notes, first = self._formats[0], [], self._first
        marked = first[","] or first["."]
        if obstacle := (not marked and first["code"]) or (form in _MARKS and first["long"]):
            self._obstacle = obstacle
            return _TEXT, self._why_text()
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
        return form, ", and ".join([*notes, *self._losses(form)])

    def widened(self, kind: pa.DataType) -> Choice | None:
        """Choose a format with the type that the column has in other files, if one fits."""
        form = next((x for x in self._formats if type_of(x) == kind), None)
        if form in _MARKS and self._first["long"]:
            return None
        return None if form is None else (form, ", and ".join(self._losses(form)))

    def _losses(self, form: Format) -> Iterator[str]:
        """Say what the values do not keep of their cells."""
        first = self._first
        if form.grouping:
            grouped = (first[x] for x in (".", ",", " ", "grouping") if x != _MARKS.get(form))
            if example := next(filter(None, grouped), ""):
                yield f"is read without its thousands separators ({example})"
            if code := (
                first["exponent"]
                or (not first["minus"] and first["plus"])  # +49
                or (first["tenths"] and first["final zero"])  # 3.9 and 3.10
                or (not first["digit"] and first["infinite"])
            ):
                yield f"is read as numbers, although {code} may be a code"
        if self._missing:
            yield f"has NULL for {self._missing:,} of its cells, first {self._first_missing}"

    def _why_text(self) -> str:
        if not self._number_like or 3 * self._number_like < self.filled - self._missing:
            return ""
        return (
            f"is read as text because of {self._obstacle}, so it also sorts as text;"
            f" for numbers or dates, use TRY_CAST, replace() or {self._conversion}"
        )


def agreed(columns: Mapping[Path, Column], own: dict[Path, Choice]) -> dict[Path, Choice]:
    """Give a column one type in all files: the narrowest that fits each of them, or else text.

    `own` has each file's own choice. The formats may still differ, as in their decimal marks.
    """
    types = {path: type_of(own[path][0]) for path, x in columns.items() if x.has_values}
    if not types:
        return own if len(set(own.values())) == 1 else dict.fromkeys(own, (_TEXT, ""))
    for kind in () if pa.string() in types.values() else dict.fromkeys(types.values()):
        choices = {
            path: choice
            for path, column in columns.items()
            if (choice := own[path] if types.get(path) == kind else column.widened(kind))
        }
        if len(choices) == len(columns):
            return choices
    choices = {path: x if x[0] is _TEXT else (_TEXT, "") for path, x in own.items()}
    if typed := next((path for path, x in types.items() if x != pa.string()), None):
        others = (path for path in types if columns[path].widened(types[typed]) is None)
        texts = (path for path, x in types.items() if x == pa.string())
        other = next(texts, None) or next(others)
        reason = f"it is {types[typed]} here, but {types[other]} in {other}"
        choices[typed] = _TEXT, f"is read as text, because {reason}; convert it with TRY_CAST"
    return choices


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
