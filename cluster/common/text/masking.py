"""Hides passwords and tokens in a command line."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

_SECRET: Final = re.compile(
    r"(?i)passw|passphrase|secret|credential|jaas|(pass|pwd|token|masterauth|cookie)$"
    r"|(api|access|account|auth|private|master|encryption|license)[-_.]?key$"
)
"""In the name of an option. Reports travel further than command lines, as into the logs of CI."""
_FIELD: Final = re.compile(r"""([\w.-]+)(?:["']\s*:|: )\s*""")
"""The name before a value in JSON, in YAML or in a header."""


def masked(words: Sequence[str]) -> list[str]:
    """Return the words with *** in place of each secret."""
    return [_masked(before, word) for before, word in pairwise(["", *words])]


def _masked(before: str, word: str) -> str:
    if before.startswith("-") and "=" not in before and _SECRET.search(before) and word[:2] != "--":
        return "***"
    word = re.sub(r"(://[^/:@]*:)[^/]+@", r"\1***@", word)
    for field in _FIELD.finditer(word):
        if _SECRET.search(field[1]) or field[1].lower() == "authorization":
            word = f"{word[: field.end()]}***"
            break
    parts = word.split("=")
    for at, name in enumerate(parts[:-1], 1):
        if _SECRET.search(name):
            return "=".join([*parts[:at], "***"])
    return word
