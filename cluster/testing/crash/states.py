"""Builds what a cut has left in a scratch directory, and tells equal states apart."""

import os
import stat
from pathlib import Path
from typing import NamedTuple

from cluster.external.tracer import tree
from cluster.external.tracer.outcomes import Outcome
from cluster.external.tracer.records import Inode
from cluster.testing.crash.recording import Cut
from cluster.testing.crash.scratch import Scratch, content_digest, fingerprint, size_of

Key = tuple[bytes, int]
"""Equal for states that a check cannot tell apart: the fingerprint, and the length of the output."""


class State(NamedTuple):
    """What one cut has left."""

    cut: Cut
    outcome: Outcome


class Built(NamedTuple):
    """The identity of a state, and the size of its directory."""

    key: Key
    size: int


class Builder:
    """Owns the directory of one `Scratch`. A large file is copied and hashed once for each of its versions."""

    def __init__(self, scratch: Scratch, digests: dict[Inode, bytes]) -> None:
        """`digests` has those of the frozen files, and several builders can share it."""
        self._directory, self._digests = scratch.directory, digests
        self._shelf = scratch.new_shelf("shelf")
        self._searched: set[tuple[Inode | None, bytes]] = set()

    def build(self, state: State) -> Built:
        """Replace the directory by a state."""
        self.clear()
        state.cut.pending.copy(state.outcome, self._directory, self._shelf)
        key = fingerprint(self._directory, self._digest), state.cut.printed
        return Built(key, size_of(self._directory))

    def clear(self) -> None:
        """Remove the directory."""
        self._shelf.clear(self._directory)

    def holds(self, text: bytes) -> bool:
        """Tell whether a text occurs in a name, a symbolic link or a file of the directory."""
        for path, status in tree.walk(self._directory):
            target = os.readlink(path) if stat.S_ISLNK(status.st_mode) else ""
            if text in os.fsencode(f"{path.name}/{target}"):
                return True
            if stat.S_ISREG(status.st_mode):
                source = self._shelf.source_of(path, status)
                if source is None or (source, text) not in self._searched:
                    if _is_in_file(text, path):
                        return True
                    self._searched.add((source, text))
        return False

    def _digest(self, path: Path, status: os.stat_result) -> bytes:
        if (source := self._shelf.source_of(path, status)) is None:
            return content_digest(path, status)
        if source not in self._digests:
            self._digests[source] = content_digest(path, status)
        return self._digests[source]


def _is_in_file(text: bytes, path: Path) -> bool:
    window = b""
    for _, block in tree.content(path):
        window = window[-len(text) :] + block
        if text in window:
            return True
    return False
