"""Output for terminals and pipes whose encoding is not UTF-8, as under a Latin-1 locale."""

from __future__ import annotations

import codecs
import io
import json
import sys
from functools import cache
from typing import Final, Literal

Fallback = Literal["raftdeck-signs", "raftdeck-escapes"]
SIGNS: Final = "raftdeck-signs"
"""A sign of raftdeck becomes its ASCII character; other characters are escaped."""
ESCAPES: Final = "raftdeck-escapes"
"""Every character is escaped as in JSON, so that data loses nothing."""
_IN_PROSE: Final = {"“": '"', "”": '"', "§": "S", "λ": "lambda"}


def is_unicode(stream: object) -> bool:
    """Tell whether a stream can carry every character."""
    return codecs.lookup(getattr(stream, "encoding", None) or "utf-8").name.startswith("utf")


def fall_back(stream: object, fallback: Fallback) -> None:
    """Choose what a stream writes for a character that its encoding lacks."""
    if isinstance(stream, io.TextIOWrapper) and not is_unicode(stream):
        stream.reconfigure(errors=fallback)


def needs_ascii() -> bool:
    """Tell whether the screen must be drawn in ASCII."""
    return not is_unicode(sys.__stdout__)


def shown(text: str) -> str:
    """Return a text for stdout: without UTF-8, its signs are ASCII, also those that Latin-1 has."""
    return text.translate(_ascii_signs()) if needs_ascii() else text


@cache
def _ascii_signs() -> dict[int, str]:
    from cluster.view.signs import ASCII

    return ASCII | {ord(sign): plain for sign, plain in _IN_PROSE.items()}


def _escapes(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    return json.dumps(error.object[error.start : error.end])[1:-1], error.end


def _signs(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    sign = error.object[error.start]
    return _ascii_signs().get(ord(sign)) or json.dumps(sign)[1:-1], error.start + 1


codecs.register_error(SIGNS, _signs)
codecs.register_error(ESCAPES, _escapes)
