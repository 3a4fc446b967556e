"""Reads text as people save it, and makes it safe to show.

Every file of a user comes in through this module. The result is the same in UTF-8, UTF-16 or UTF-32,
with or without a byte order mark, and with any line ends. Other encodings are refused.
"""

import codecs
import io
import json
import os
import re
import unicodedata
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any, Final

from cluster.common.exits import UsageError

FILE_BYTES_MAX: Final = 16 << 20
"""Default limit of a file that is read whole."""
LINE_CHARACTERS_MAX: Final = 16 << 20
"""Default limit of one line: four times the largest value of a key."""
DEPTH_MAX: Final = 100
"""Levels of lists and tables in JSON and TOML. Python's parsers give up at a few hundred."""
PIECE_BYTES: Final = 1 << 18
"""Bytes in one read: small compared with a large file, and large compared with a line."""

_TOO_DEEP: Final = f"its values are nested too deeply; the limit is {DEPTH_MAX} levels"
_DEEP_KEY: Final = re.compile(
    rf"""(?:^|[{{,])[ \t\[]*+(?:(?:[\w-]++|"[^"\n]*+"|'[^'\n]*+')[ \t]*+\.[ \t]*+){{{DEPTH_MAX}}}""",
    re.MULTILINE,
)
"""A dotted key of TOML. The parser's time and memory grow with the square of its parts."""
_UNSAFE: Final = r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff\ufffe\uffff]"
"""Controls of terminals, overrides of the writing direction, and what XML or UTF-8 cannot hold."""
_BINARY: Final = re.compile(rb"[\x00-\x08\x0e-\x1a\x1c-\x1f]")
"""Control characters that no text has. Logs have tabs, form feeds and colours."""
_PASTED: Final = (
    r"([\xa0\u2000-\u200a\u202f\u3000])|([\u2018-\u201f\xab\xbb])|([\u2010-\u2015\u2212])"
    r"|([\xad\u200b-\u200f\u2060\ufeff])"
)
"""Typographic spaces, quotes and dashes, and invisible characters. Each group has a remedy below."""
_REMEDIES: Final = (
    "replace it with a plain space",
    "replace it with a straight quote",
    "replace it with a plain hyphen",
    "remove it",
)
_NAMED_MAX: Final = 5


class TextError(UsageError):
    """A text that cannot be read. The message names the file, the line and the remedy."""

    def __init__(self, name: object, reason: str, *, line: int = 0) -> None:
        """Name the line, counted from 1; 0 means the whole file."""
        where = f"{name}: line {line}" if line else name
        super().__init__(f"{where}: {reason}")
        self.reason = reason
        self.line = line


@contextmanager
def as_text(stream: IO[bytes], name: object) -> Iterator[IO[str]]:
    """Read a stream as text, and close it. `name` stands for it in a TextError."""
    buffered: Any = stream if hasattr(stream, "peek") else io.BufferedReader(stream)
    try:
        with io.TextIOWrapper(buffered, json.detect_encoding(buffered.peek(4))) as text:
            yield text
    except UnicodeDecodeError as error:
        near = error.object[max(0, error.start - 20) : error.end + 10]
        reason = f"it is not text in UTF-8 or UTF-16 (near {repr(near)[1:]})"
        raise TextError(name, f"{reason}; unpack it if needed, and save it as UTF-8") from None


def pieces_of(stream: IO[bytes], name: object) -> Iterator[str]:
    """Yield the text of a stream in pieces, and close it. Raises TextError and OSError."""
    with as_text(stream, name) as text:
        while piece := text.read(PIECE_BYTES):
            # Joined files have a mark at the start of each part. It would hide that line from a reader.
            yield (
                (piece + text.readline(PIECE_BYTES))
                .replace("\n\ufeff", "\n")
                .removeprefix("\ufeff")
            )


def lines_of(
    pieces: Iterable[str], name: object, *, limit: int = LINE_CHARACTERS_MAX
) -> Iterator[tuple[int, str]]:
    """Yield the number and the text of each line that is not blank, without its newline.

    Raises TextError as soon as a line has more than `limit` characters.
    """
    begun: list[str] = []
    number, size = 1, 0
    too_long = f"it is longer than the limit of {limit:,} characters"
    for piece in pieces:
        *ended, rest = piece.split("\n")
        if ended:
            ended[0] = "".join((*begun, ended[0]))
            begun, size = [], 0
        for line in ended:
            if len(line) > limit:
                raise TextError(name, too_long, line=number)
            if line and not line.isspace():
                yield number, line
            number += 1
        begun.append(rest)
        size += len(rest)
        if size > limit:
            raise TextError(name, too_long, line=number)
    if (line := "".join(begun)).strip():
        yield number, line


class Tally:
    """Counts lines, and remembers the numbers of the first few."""

    def __init__(self) -> None:
        self.count = 0
        self._first: list[int] = []

    def add(self, line: int) -> None:
        """Count a line."""
        self.count += 1
        if self.count <= _NAMED_MAX:
            self._first.append(line)

    def describe(self, quality: str) -> str:
        """Return a phrase such as "2 lines without text (lines 4, 9)"."""
        lines = "line" if self.count == 1 else "lines"
        numbers = ", ".join(map(str, self._first)) + (", ..." if self.count > _NAMED_MAX else "")
        return f"{self.count:,} {lines} {quality} ({lines} {numbers})"


class RecordSplitter:
    """Splits a stream into one record per line, where the stream may be text or binary.

    Text loses its byte order marks, carriage returns at line ends and blank lines. From the first
    line that is not UTF-8 text, all lines stay as they are, because there every byte may be data.
    A carriage return alone ends a line only if the stream has no newline.
    """

    def __init__(self, name: object, *, limit: int, raw: bool = False) -> None:
        """A line has at most `limit` bytes. With `raw`, all lines stay as they are."""
        self._name, self._limit, self._raw = name, limit, raw
        self._rest, self._count = b"", 0
        self.blank = Tally()
        """The lines that were left out."""
        self.binary_from = 0
        """The first line that is not text; 0 if there is none."""

    def split(self, block: bytes) -> list[bytes]:
        """Return the records that a block completes. An empty block is the end. Raises TextError."""
        final = not block
        *lines, self._rest = (self._rest + block).split(b"\n")
        if final and self._rest:
            is_one_text = not (self._raw or self._count) and _is_text(self._rest)
            lines += self._rest.splitlines() if is_one_text else [self._rest]
        first, self._count = self._count + 1, self._count + len(lines)
        if len(self._rest) > self._limit:
            reason = f"it is longer than the {self._limit:,} bytes of a record"
            raise TextError(self._name, reason, line=self._count + (not final))
        return lines if self._raw else self._cleaned(lines, first)

    def _cleaned(self, lines: list[bytes], first: int) -> list[bytes]:
        all_text = _is_text(b"\n".join(lines))
        records: list[bytes] = []
        for number, line in enumerate(lines, first):
            if not all_text and not _is_text(line):
                self._raw, self.binary_from = True, number
                return records + lines[number - first :]
            record = line.removeprefix(codecs.BOM_UTF8).rstrip(b"\r")
            if record and not record.isspace():
                records.append(record)
            else:
                self.blank.add(number)
        return records


def _is_text(content: bytes) -> bool:
    try:
        content.decode()
    except UnicodeDecodeError:
        return False
    return _BINARY.search(content) is None


def decode_text(content: bytes, name: object) -> str:
    """Return the text of a whole file's bytes. Raises TextError."""
    return "".join(pieces_of(io.BytesIO(content), name))


def read_stream(stream: IO[bytes], name: object, *, limit: int = FILE_BYTES_MAX) -> str:
    """Return the whole text of a stream of at most `limit` bytes. Raises TextError and OSError."""
    content = stream.read(limit + 1)
    if len(content) > limit:
        raise _too_large(name, limit)
    return decode_text(content, name)


def _too_large(name: object, limit: int) -> TextError:
    return TextError(name, f"it is too large; the limit is {limit:,} bytes")


def read_text(path: Path, *, limit: int = FILE_BYTES_MAX) -> str:
    """Return the whole text of a file of at most `limit` bytes. Raises TextError and OSError."""
    with path.open("rb") as stream:
        if os.fstat(stream.fileno()).st_size > limit:
            raise _too_large(path, limit)
        return read_stream(stream, path, limit=limit)


def parse_json(text: str, name: object) -> Any:
    """Return the value of a JSON text. Raises TextError, also if an object repeats a field."""
    try:
        document = json.loads(text, object_pairs_hook=unique_fields)
    except json.JSONDecodeError as error:
        reason = f"not JSON: {error.msg} (column {error.colno})"
        raise TextError(name, reason, line=error.lineno) from None
    except RecursionError:
        raise TextError(name, _TOO_DEEP) from None
    except ValueError as error:  # a repeated field, or a number of thousands of digits
        raise TextError(name, str(error).partition("; use sys.")[0]) from None
    check_depth(document, name)
    return document


def unique_fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object. Raises ValueError if a field repeats: a parser would drop one value."""
    fields = dict(pairs)
    if len(fields) < len(pairs):
        seen: set[str] = set()
        for name, _ in pairs:
            if name in seen:
                raise ValueError(f"the field {name[:40]!r} is given twice; remove one")
            seen.add(name)
    return fields


def parse_toml(text: str, name: object) -> dict[str, Any]:
    """Return the tables of a TOML text. Raises TextError."""
    import tomllib  # most commands read no TOML

    if _DEEP_KEY.search(text):
        raise TextError(name, _TOO_DEEP)
    try:
        document = tomllib.loads(text)
    except RecursionError:
        raise TextError(name, _TOO_DEEP) from None
    except ValueError as error:
        reason = str(error).partition("; use sys.")[0]
        raise TextError(name, reason + _paste_hint(text, reason)) from None
    check_depth(document, name)
    return document


def _paste_hint(text: str, reason: str) -> str:
    """Name what a web page or a word processor has left in the line of a TOML error; "" if nothing."""
    at = re.search(r"at line (\d+), column (\d+)", reason)
    line = text.split("\n")[int(at[1]) - 1] if at else text.rstrip("\n").rpartition("\n")[2]
    if line.lstrip().startswith(("```", "~~~")):
        return "; remove the Markdown code fence before and after the text"
    start = int(at[2]) - 1 if at else 0
    pasted = re.compile(_PASTED)  # slow to compile, and only errors need it
    found = pasted.match(line, start) or pasted.search(line)
    if found is None:
        return ""
    remedy = _REMEDIES[(found.lastindex or 1) - 1]
    return f"; the line has U+{ord(found[0]):04X} ({unicodedata.name(found[0]).lower()}); {remedy}"


def check_depth(document: object, name: object, *, line: int = 0) -> None:
    """Raise TextError if lists and tables have more than `DEPTH_MAX` levels."""
    level = [document]
    for _ in range(DEPTH_MAX + 1):
        inner = [x.values() if isinstance(x, dict) else x for x in level if type(x) in (dict, list)]
        if not inner:
            return
        level = [item for items in inner for item in items]  # type: ignore[attr-defined]  # lists and values of dicts
    raise TextError(name, _TOO_DEEP, line=line)


def read_json(path: Path, *, limit: int = FILE_BYTES_MAX) -> Any:
    """Return the value of a JSON file. Raises TextError and OSError."""
    return parse_json(read_text(path, limit=limit), path)


def read_toml(path: Path, *, limit: int = FILE_BYTES_MAX) -> dict[str, Any]:
    """Return the tables of a TOML file. Raises TextError, also if it is empty, and OSError."""
    document = parse_toml(read_text(path, limit=limit), path)
    if not document:
        raise TextError(path, "the file is empty or has only comments; was it saved?")
    return document


def printable(text: str | bytes, *, keep: str = "") -> str:
    r"""Return a text that is safe on a terminal and in XML: an escape character becomes `\x1b`.

    `keep` names the control characters that stay, such as "\n\t". Bytes that are not UTF-8 are
    shown as `\xff`.
    """
    if isinstance(text, bytes):
        text = text.decode(errors="backslashreplace")
    if text.isprintable():  # the pattern is slow to compile
        return text
    return re.sub(
        _UNSAFE, lambda found: found[0] if found[0] in keep else ascii(found[0])[1:-1], text
    )


def reversible(raw: bytes) -> str:
    r"""Decode UTF-8 so that different bytes give different texts: the byte 0xff is `\xff`, and a backslash is `\\`."""
    return raw.replace(b"\\", b"\\\\").decode(errors="backslashreplace")


def escaped(raw: bytes) -> str:
    r"""Return `reversible` in a form that is `printable`. `\x85` is a byte, and `\u0085` a character."""
    text = reversible(raw)
    if text.isprintable():
        return text
    return printable(re.sub(r"[\x80-\x9f]", lambda found: f"\\u{ord(found[0]):04x}", text))
