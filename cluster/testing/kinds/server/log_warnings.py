"""Finds the warnings in the output of real servers that they had not written before a run.

Each server has its own format and its own clock, so a line is dated by when it is read.
"""

import os
import re
from collections import Counter
from pathlib import Path
from typing import Final

from cluster.common.text.plain import printable
from cluster.emulator.status.events import Event
from cluster.kinds.server.starting import is_of_server
from cluster.testing.chaos.judge.blame import WARNED
from node.console import shortened

WARNINGS_MAX: Final = 60
"""Of one node. With 15 nodes, a report grows by less than a megabyte."""
_LINE_BYTES_MAX: Final = 400
_READ_BYTES_MAX: Final = 256 << 10
"""For one look. Of a flood, only the end is read."""
_COLOUR: Final = re.compile(r"\x1b\[[0-9;]*m")
_WORDS: Final = "warn|warning|wrn|err|error|crit|critical|severe|fatal|ftl|panic"
_CALM: Final = "trace|debug|dbg|info|inf|notice"
_LEVEL: Final = re.compile(
    rf"\b({_WORDS.upper()}|{_CALM.upper()})\b"
    rf'|(?i:(?:^|\[|level=|"level": ?")({_WORDS}|{_CALM})[]":\s])'
    r'|"s":"([WEF])"|^([WEF])\d{4} |\d\.\d{3} (#) '  # MongoDB, glog, Redis
)
_VARYING: Final = re.compile(r"\b(?=\w*\d)\w+")


class LogWarnings:
    """The first warning of each wording on each node. Words with digits do not count for the wording."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        self._offsets: dict[int, int] = {}
        self._known: set[tuple[int, str]] = set()
        self._counts = Counter[int]()

    def read(self, node: int, name: str, log: Path, unix_ms: int) -> None:
        """Take a node's new lines. The first call only learns which warnings are usual."""
        is_first = node not in self._offsets
        for line in filter(_is_warning, self._new_lines(node, log)):
            wording = node, _VARYING.sub("0", line)[: _LINE_BYTES_MAX // 2]
            if wording in self._known or self._counts[node] == WARNINGS_MAX:
                continue
            self._known.add(wording)
            if not is_first:
                self._counts[node] += 1
                text = f"{name} warns: {printable(shortened(line, _LINE_BYTES_MAX))}"
                self.events.append(Event(0, unix_ms, "system", WARNED, node, text))

    def _new_lines(self, node: int, log: Path) -> list[str]:
        offset = self._offsets.setdefault(node, 0)
        try:
            with log.open("rb") as file:
                size = file.seek(0, os.SEEK_END)
                start = file.seek(max(offset if offset <= size else 0, size - _READ_BYTES_MAX))
                whole, end, _ = file.read(_READ_BYTES_MAX).rpartition(b"\n")
        except OSError:  # a fault of files moves it
            return []
        self._offsets[node] = start + len(whole + end)
        return _COLOUR.sub("", whole.decode(errors="replace")).splitlines()


def _is_warning(line: str) -> bool:
    """The first level counts, because the message may quote another."""
    found = _LEVEL.search(line, 0, _LINE_BYTES_MAX // 2)
    if found is None or not is_of_server(line):
        return False
    return "".join(found.groups("")).lower() not in _CALM.split("|")
