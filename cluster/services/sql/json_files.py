"""Copies JSON lines and arrays into one file of lines, in which each field has one type."""

import contextlib
import json
import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import chain, islice
from pathlib import Path
from typing import Any, BinaryIO, Final

import msgspec

from cluster.common.text.plain import (
    DEPTH_MAX,
    LINE_CHARACTERS_MAX,
    PIECE_BYTES,
    TextError,
    check_depth,
    lines_of,
)
from cluster.services.sql import quoted_values
from cluster.services.sql.catalog import Columns, Kind
from cluster.services.sql.doubts import Converted, Doubt, Doubts
from cluster.services.sql.fields import (
    EXACT_MAX,
    is_storable,
    is_unicode,
    kinds_in,
    object_of,
    typed,
    widest,
)
from cluster.services.sql.lineage import MEMBER, Usage
from cluster.services.sql.listing import Listing, check_keys
from cluster.services.sql.misfits import REFUSAL
from cluster.services.sql.totals import Label, is_total_word, total_records
from cluster.services.sql.unpack import unpacked_text

_NEXT: Final = re.compile(r"\S|\Z")
_DECODER: Final = json.JSONDecoder(strict=False)
_TOKEN_MAX: Final = 16
"""A word, a number or an escape that is cut off gives an error within so many characters of the cut."""


def convert_json(paths: Listing, target: Path) -> Converted:
    """Give each top-level field one type. Raises `TextError`, OSError."""
    types = _Types()
    for path in paths:
        types.add(path)
    check_keys(paths, types.names)
    while True:  # a field that turns out to need text starts the copy again
        kinds = dict(types.kinds)
        doubts = Doubts()
        with target.open("wb") as file:
            warnings = [
                x for path, keys in paths.items() for x in _append(path, keys, types, doubts, file)
            ]
        if kinds == types.kinds:
            doubts.columns |= types.nested_doubts()
            labels = tuple(x for path in types.with_total_words for x in _totals(path, kinds))
            return Converted(warnings, doubts, frozenset(types.numbers()), labels)


def _totals(path: Path, kinds: Columns) -> Iterator[Label]:
    records = ((line, fields) for line, _, fields in _objects(path))
    return (x for x in total_records(path, records) if kinds.get(x.column) == "text")


def _append(
    path: Path, keys: dict[str, str], types: _Types, doubts: Doubts, file: BinaryIO
) -> list[str]:
    """Copy one file, add to `doubts`, and return warnings. A hidden field has the refusal for a doubtful cell."""
    kinds = types.kinds
    mixed = types.nested.mixed() | types.nested.rounded()
    numbers = types.numbers()
    doubtful = types.doubts()
    counts, first = Counter[tuple[str, str]](), dict[tuple[str, str], int]()
    start = file.tell()
    for number, line, fields in _objects(path):
        # Each name has a colon, so most lines need no second, slower parse.
        if line.count(":") > len(fields) and (repeated := _repeated(line)):
            reason = f'"{repeated[0]}" is repeated in one object; rename or remove one'
            raise TextError(path, reason, line=number)
        refusals = {}
        for name, value in fields.items():
            problem = ""
            if name in numbers:
                fields[name], reason = _number(numbers[name], value)
                if reason:
                    if name not in doubts.unfit:
                        doubts.unfit.append(name)
                    refusals[REFUSAL(name)] = (
                        f'{path}: line {number}: "{name}" {reason}. Leave out the column or the row,'
                        " replace the value with null, or quote each value of the field and use TRY_CAST"
                    )
            elif name in kinds:
                fields[name], problem = typed(kinds[name], value)
                if problem:
                    kinds[name] = "text"
            elif not is_storable(value):
                fields[name], problem = typed("text", value)
                kinds[name] = "text"
            elif name in mixed and value is not None:
                fields[name] = msgspec.json.encode(value).decode()
            doubt = doubtful.get(name)
            # If a cast reads every string, then only the first refusal is needed.
            if doubt and type(value) is str and not (doubt.cast and name in doubts.columns):
                refusal = quoted_values.refusal_of(f"{path}: line {number}", name, value)
                if refusal and name not in doubts.columns:
                    doubts.columns[name] = doubt._replace(refusal=refusal)
                if refusal and not doubt.cast:
                    refusals[REFUSAL(name)] = refusal
            if problem:
                counts[name, problem] += 1
                first.setdefault((name, problem), number)
        file.write(msgspec.json.encode(fields | keys | refusals) + b"\n")
    if file.tell() == start:
        raise TextError(path, "it is empty")
    return [
        f'{path}: the field "{name}" {problem} (lines: {count:,}, first: {first[name, problem]})'
        for (name, problem), count in counts.items()
    ]


def _number(kind: Kind, value: Any) -> tuple[Any, str]:
    """Return a value as a column of numbers holds it, and the reason if it cannot."""
    if kind == "float" and type(value) is float and not math.isfinite(value):
        return str(value), ""
    if type(value) is int and abs(value) <= EXACT_MAX:
        return value, ""
    cell, problem = typed(kind, value)
    if not problem:
        return cell, ""
    if type(value) in (int, float):
        return None, f"has no exact value in a column of the type {kind}"
    return None, "is not a number, but other values of the field are"


class _Types:
    """The types of the fields in all files of a table."""

    def __init__(self) -> None:
        self.names: dict[str, Path] = {}
        """Each field, with the first file that has it."""
        self.kinds: Columns = {}
        self.nested = _NestedTypes()
        self._strings = defaultdict[str, quoted_values.Strings](quoted_values.Strings)
        """By the name of a field, or of a member of one."""
        self._nested_refusals: dict[str, str] = {}
        self.with_total_words: dict[Path, None] = {}
        """The files in which a field is a word such as `Total`."""

    def add(self, path: Path) -> None:
        """Read a file."""

        def objects() -> Iterator[dict[str, Any]]:
            for line, _, fields in _objects(path):
                for name, value in fields.items():
                    self.names.setdefault(name, path)
                    if type(value) is str:
                        self._strings[name].add(value)
                        if is_total_word(value):
                            self.with_total_words[path] = None
                    elif type(value) in (dict, list):
                        self._add_nested(name, value, f"{path}: line {line}")
                yield self.nested.add(fields)

        self.kinds = widest([*self.kinds.items(), *kinds_in(objects()).items()])

    def _add_nested(self, name: str, value: Any, place: str) -> None:
        if type(value) is dict:
            for key, member in value.items():
                self._add_nested(MEMBER(name, key), member, place)
        elif type(value) is list:
            for item in value:
                self._add_nested(name, item, place)
        elif type(value) is str:
            self._strings[name].add(value)
            if not self._nested_refusals.get(name):
                self._nested_refusals[name] = quoted_values.refusal_of(place, name, value)

    def numbers(self) -> Columns:
        """Return the fields that have any number."""
        return {name: kind for name, kind in self.kinds.items() if kind in ("int", "float")}

    def doubts(self) -> dict[str, Doubt]:
        """Return those of the fields of text, without their refusals."""
        texts = {name: x.doubt() for name, x in self._strings.items() if self._is_text(name)}
        return {name: doubt for name, doubt in texts.items() if doubt.misled}

    def nested_doubts(self) -> dict[str, Doubt]:
        """Return those of the strings inside lists and objects. They have no second reading."""
        return {
            name: Doubt(self._strings[name].doubt().misled, frozenset(Usage), refusal)
            for name, refusal in self._nested_refusals.items()
            if refusal and name not in self.kinds
        }

    def _is_text(self, name: str) -> bool:
        return self.kinds.get(name) == "text"


def _objects(path: Path) -> Iterator[tuple[int, str, dict[str, Any]]]:
    pieces, begin = unpacked_text(path), ""
    while not begin.strip() and (piece := next(pieces, None)) is not None:
        begin += piece
    split = _items_of if begin.lstrip().startswith("[") else lines_of
    for number, line in split(chain((begin,), pieces), path):
        if (fields := object_of(line)) is None or not is_unicode("".join(fields)):
            reason = "it is not a JSON object; write one object on each line (JSON Lines), or one array of objects"
            raise TextError(path, reason, line=number)
        if line.count("{") + line.count("[") > DEPTH_MAX:
            check_depth(fields, path, line=number)
        yield number, line, fields


def _items_of(pieces: Iterator[str], path: Path) -> Iterator[tuple[int, str]]:
    """Yield the first line and the text of each item of an array."""
    rest = _Rest(pieces, path)
    rest.take("[")
    while not rest.take("]"):
        yield rest.line, rest.value()
        if rest.next_character() != "]" and not rest.take(","):
            raise rest.mistake("Expecting ',' or ']'")
    if rest.next_character():
        raise rest.mistake("Text follows the array")


class _Rest:
    """The unread part of a JSON array. Only its beginning is in memory."""

    def __init__(self, pieces: Iterator[str], path: Path) -> None:
        self._pieces, self._path = pieces, path
        self._text, self._at = "", 0
        self.line = self._column = 1

    def next_character(self) -> str:
        """Skip white space, and return the character after it; "" at the end."""
        while True:
            found = next(_NEXT.finditer(self._text, self._at))
            self._advance(found.start())
            if found[0] or not self._extend():
                return found[0]

    def take(self, character: str) -> bool:
        """Skip a character if it comes next."""
        if is_next := self.next_character() == character:
            self._advance(self._at + 1)
        return is_next

    def value(self) -> str:
        """Take the text of one value."""
        while True:
            try:
                end = _DECODER.raw_decode(self._text, self._at)[1]
            except json.JSONDecodeError as error:
                is_cut = "Unterminated" in error.msg or len(self._text) - error.pos < _TOKEN_MAX
                if is_cut and self._extend():
                    continue
                self._advance(error.pos)
                raise self.mistake(error.msg) from None
            except ValueError, RecursionError:
                reason = "an item is nested too deeply, or has a huge number"
                raise TextError(self._path, reason, line=self.line) from None
            value = self._text[self._at : end]
            self._advance(end)
            return value

    def mistake(self, what: str) -> TextError:
        """Return the error for the current place."""
        reason = f"it is not a JSON array: {what} (column {self._column})"
        return TextError(self._path, reason, line=self.line)

    def _advance(self, to: int) -> None:
        if lines := self._text.count("\n", self._at, to):
            self.line, self._column = self.line + lines, to - self._text.rindex("\n", self._at, to)
        else:
            self._column += to - self._at
        self._at = to

    def _extend(self) -> bool:
        """Double the unread text, so that parsing it again takes linear time in all."""
        size = len(self._text) - self._at
        if size > LINE_CHARACTERS_MAX:
            reason = f"an item is longer than the limit of {LINE_CHARACTERS_MAX:,} characters"
            raise TextError(self._path, reason, line=self.line)
        if more := list(islice(self._pieces, 1 + size // PIECE_BYTES)):
            self._text, self._at = "".join((self._text[self._at :], *more)), 0
        return bool(more)


def _repeated(line: str) -> list[str]:
    """Return each name that has different values in one object of the line."""
    names: list[str] = []

    def look(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        if len(last := dict(pairs)) < len(pairs):
            names.extend(name for name, value in pairs if value != last[name])
        return last

    with contextlib.suppress(ValueError, RecursionError):  # `object_of` decides what is readable
        json.loads(line, strict=False, object_pairs_hook=look)
    return names


class _NestedTypes:
    """The types at each place inside lists and objects. The engine needs one type for each place."""

    def __init__(self) -> None:
        self._types = defaultdict[tuple[str, ...], set[type]](set)
        self._long = set[tuple[str, ...]]()

    def add(self, fields: dict[str, Any]) -> dict[str, Any]:
        """Look at the fields of a line, and return them."""
        rest: list[tuple[tuple[str, ...], Any]] = [
            ((name,), x) for name, x in fields.items() if type(x) in (dict, list) and is_storable(x)
        ]
        while rest:
            place, value = rest.pop()
            if value is not None:
                self._types[place].add(type(value))
            if type(value) is dict:
                rest += (((*place, name), x) for name, x in value.items())
            elif type(value) is list:
                rest += (((*place, "[]"), x) for x in value)
            elif type(value) is int and abs(value) > EXACT_MAX:
                self._long.add(place)
                if not -(1 << 63) <= value < 1 << 63:
                    self._types[place].add(float)
        return fields

    def mixed(self) -> set[str]:
        """Return the top-level fields that have no common type."""
        return {at[0] for at, x in self._types.items() if len(x) > 1 and x != {int, float}}

    def rounded(self) -> set[str]:
        """Return the top-level fields in which long integers would become floats."""
        return {place[0] for place in self._long if float in self._types[place]}
