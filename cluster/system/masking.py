"""Hides passwords and tokens in a command line."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

_SECRET: Final = re.compile(r"(?i)(passw|pass$|secret|token$|credential|jaas)")
"""In the name of an option. Reports travel further than command lines, as into the logs of CI."""


def masked(words: Sequence[str]) -> list[str]:
    """Return the words with *** in place of each secret."""
    return [_masked(before, word) for before, word in pairwise(["", *words])]


def _masked(before: str, word: str) -> str:
    if before.startswith("-") and "=" not in before and _SECRET.search(before) and word[:2] != "--":
        return "***"
    parts = word.split("=")
    for at, name in enumerate(parts[:-1], 1):
        if _SECRET.search(name):
            return "=".join([*parts[:at], "***"])
    return re.sub(r"(://[^/:@]*:)[^/]+@", r"\1***@", word)
