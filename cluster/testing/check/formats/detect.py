"""Detects the format of a history and reads it."""

import io
import re
from collections.abc import Callable, Iterator
from enum import Enum
from functools import partial
from itertools import chain
from typing import BinaryIO, Final

from cluster.testing.check.budget import Budget
from cluster.testing.check.formats.extra_fields import ExtraFields
from cluster.testing.check.formats.read_edn import read_edn
from cluster.testing.check.formats.read_json import read_json
from cluster.testing.check.formats.read_log import read_log
from cluster.testing.check.formats.text import extended, pieces_of
from cluster.testing.check.formats.values import DEPTH_MAX
from cluster.testing.check.history import Event, History, HistoryError, build_history


class Format(Enum):
    """The formats that can be read."""

    JSON = "json"
    """raftdeck's JSON lines, a JSON array of events (elle-cli), or Porcupine-style operations."""
    EDN = "edn"
    """Jepsen's history.edn, or one map per line, such as the key-value logs."""
    LOG = "log"
    """The log text of `jepsen.util`, or Jepsen's history.txt."""


_COMMENTS: Final = re.compile(r"(?:\s*+(?:#(?=\s|#+\s)|//)[^\n]*+)*+")
_JSON_BEGINS: Final = re.compile(r'\s*(?:\{\s*"|\[\s*(?:\{\s*"|\]\s*$)|\{\s*\}\s*$)')
_EDN_BY_TEXT: Final = re.compile(
    r'\s*\[?\s*\{\s*"(?:[^"\\]|\\.)*"\s+(?::(?!true|false|null)[A-Za-z]|[^\s:])'
)
"""A map whose keys are strings: a value follows the first key, without a colon between them."""
_FENCED: Final = re.compile(r"\s*```\w*\s+\[?\s*\{")
_EDN_BEGINS: Final = re.compile(r"\s*[\[({#;]")


def sniff(text: str) -> Format:
    """Return the format of a text by its first characters. Raises HistoryError if it is empty."""
    if not text.strip():
        raise HistoryError(0, "empty: it contains no events")
    if _FENCED.match(text):
        raise HistoryError(0, "it is in a Markdown code block; remove the lines with ```")
    text = _COMMENTS.sub("", text, count=1)
    if _JSON_BEGINS.match(text) and not _EDN_BY_TEXT.match(text):
        return Format.JSON
    return Format.EDN if _EDN_BEGINS.match(text) else Format.LOG


def read_history(
    content: bytes | BinaryIO, format_: Format | None = None, budget: Budget | None = None
) -> History:
    """Read a history, and close its stream. Without `format_`, detect the format. Raises HistoryError.

    `budget` learns how far the reading is, for its error message.
    """
    stream = io.BytesIO(content) if isinstance(content, bytes) else content
    line = 1

    def counted() -> Iterator[str]:
        nonlocal line
        for piece in pieces_of(stream):
            line += piece.count("\n")
            yield piece

    if budget is not None:
        budget.doing = lambda: f"reading, near line {line:,}"
    pieces = counted()
    begin = ""
    while not begin.strip() and len(longer := extended(begin, pieces)) > len(begin):
        begin = longer
    notes: list[str] = []
    extras = ExtraFields()
    readers: dict[Format, Callable[[Iterator[str]], Iterator[Event]]] = {
        Format.JSON: partial(read_json, extras=extras),
        Format.EDN: partial(read_edn, extras=extras),
        Format.LOG: partial(read_log, warn=notes.append),
    }
    reader = readers[format_ or sniff(begin)]
    try:
        history = build_history(reader(chain((begin,), pieces)))
    except RecursionError:
        reason = f"its values are nested too deeply; the limit is {DEPTH_MAX} levels"
        raise HistoryError(0, reason) from None
    history.warnings[:0] = notes + extras.conclude()
    if not history.operations:
        raise HistoryError(0, "it contains no client operations")
    return history
