"""Judges the files that a program creates, in a test without a check.

Nobody has promised anything about them, so damage to one is a doubt and never a failure. An incomplete file is harmless
while the files of the setup are as before, because the program can run again. Caches, logs, locks and backups may always
be incomplete, and are known by their names. Only lengths are compared, because a new file may hold the time.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from cluster.common.text.plain import printable

_DISPOSABLE: Final = re.compile(
    r"""(^|/) (\.?cache | __pycache__ | \.\w+_cache) /
    | (^|/) (cache\d*|index|lock|pid|swap|tmp) $
    | (\.(cache|pid|tmp|temp|swp|bak|backup|orig) | ~) $""",
    re.VERBOSE | re.IGNORECASE,
)
"""A directory, a whole name or a last suffix. `.lock` is left out, because package managers keep results in such files."""
_LOG: Final = re.compile(r"(^|/)logs/|(^|[/.])log$", re.IGNORECASE)
_MESSAGE_BYTES: Final = 128
"""Any log has about so many bytes, so its length says nothing about a smaller loss."""
_SLACK_BYTES: Final = 16
"""By so much the length of a file that holds the time may vary."""


def is_disposable(path: str) -> bool:
    """Tell whether a path says that the file holds no data of its own. A log may hold some."""
    return bool(_DISPOSABLE.search(path))


def is_optional(path: str) -> bool:
    """Tell whether a path says that a program can do without this new file."""
    return is_disposable(path) or bool(_LOG.search(path))


def least_length(length: int) -> int:
    """Return the least length of a complete file whose content varies, if one run has given it this length."""
    return max(1, length - _SLACK_BYTES)


class NewFiles:
    """The results among the new files."""

    def __init__(self, lengths: Mapping[str, int], known: Collection[str], shrunk: int) -> None:
        """`known`: all names after an undisturbed run, and before it. `shrunk`: the bytes that the setup's files lose.

        A log that can hold most of those bytes is a result too.
        """
        self._lengths = {
            name: n
            for name, n in lengths.items()
            if n
            and (
                not is_optional(name)
                or (_MESSAGE_BYTES < shrunk <= 2 * n and not is_disposable(name))
            )
        }
        self._known = known
        self._unnamed = 0
        """The least bytes in the results whose names vary between runs."""

    def _bytes_unnamed(self, found: Mapping[str, int]) -> int:
        return sum(n for x, n in found.items() if x not in self._known and not is_disposable(x))

    def confirm(self, same: set[str], again: Mapping[str, int]) -> None:
        """Take the lengths after another undisturbed run, which has left the files `same` with equal contents."""
        renamed = sum(n for name, n in self._lengths.items() if name not in again)
        if length := min(renamed, self._bytes_unnamed(again)):
            self._unnamed = least_length(length)
        self._known = {x for x in self._known if x in again or x not in self._lengths}
        self._lengths = {
            name: length if name in same else least_length(min(length, again[name]))
            for name, length in self._lengths.items()
            if again.get(name)
        }

    def incomplete(self, found: Mapping[str, int], *, may_be_missing: bool) -> Iterator[str]:
        """Yield a sentence for each file that is too short."""
        for name, length in self._lengths.items():
            if name not in found and not may_be_missing:
                yield f"the new file {printable(name)} is missing"
            elif found.get(name, length) < length:
                yield f"the new file {printable(name)} is incomplete"
        if not may_be_missing and self._bytes_unnamed(found) < self._unnamed:
            yield "a new file whose name varies between runs is missing or incomplete"
