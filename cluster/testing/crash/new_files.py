"""Judges the files that a program creates, in a test without a check.

Nobody has promised anything about them, so damage to one is a doubt and never a failure. An incomplete file is harmless
while the files of the setup are as before, because the program can run again. Only lengths are compared, because a new
file may hold the time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Final

from cluster.common.text.plain import printable
from cluster.testing.crash.content import Content

_SLACK_BYTES: Final = 16
"""By so much the length of a file that holds the time may vary."""


def _least_length(length: int) -> int:
    """Return the least length of a complete file whose content varies, if one run has given it this length."""
    return max(1, length - _SLACK_BYTES)


class NewFiles:
    """The results among the new files."""

    def __init__(self, results: Mapping[str, Content], known: Collection[str]) -> None:
        """`known`: all names after an undisturbed run, and before it."""
        self._results = results
        self._lengths = {name: one.length for name, one in results.items() if one.length}
        self._known = known
        self._unnamed = 0
        """The least bytes in the results whose names vary between runs."""

    def __bool__(self) -> bool:
        return bool(self._lengths or self._unnamed)

    def _bytes_unnamed(self, found: Mapping[str, Content]) -> int:
        return sum(one.length for name, one in found.items() if name not in self._known)

    def confirm(self, again: Mapping[str, Content]) -> None:
        """Take the files after another undisturbed run."""
        renamed = sum(length for name, length in self._lengths.items() if name not in again)
        if length := min(renamed, self._bytes_unnamed(again)):
            self._unnamed = _least_length(length)
        self._known = {x for x in self._known if x in again or x not in self._lengths}
        self._lengths = {x: n for x, n in self._lengths.items() if x in again and again[x].length}
        for name, length in self._lengths.items():
            if again[name] != self._results[name]:
                self._lengths[name] = _least_length(min(length, again[name].length))

    def has_complete(self, found: Mapping[str, Content]) -> bool:
        """Tell whether any result is complete."""
        is_named = any(x in found and found[x].length >= n for x, n in self._lengths.items())
        return is_named or 0 < self._unnamed <= self._bytes_unnamed(found)

    def incomplete(self, found: Mapping[str, Content]) -> Iterator[str]:
        """Yield a sentence for each file that is missing or too short."""
        for name, length in self._lengths.items():
            if name not in found:
                yield f"the new file {printable(name)} is missing"
            elif found[name].length < length:
                yield f"the new file {printable(name)} is incomplete"
        if self._bytes_unnamed(found) < self._unnamed:
            yield "a new file whose name varies between runs is missing or incomplete"
