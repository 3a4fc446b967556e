"""Lists the crash points that a node passes, for `raftdeck test --search`.

Each line of the file is a `Sighting` as JSON. All incarnations of all nodes append to one file.

A crash point is a disk operation at which a test can kill the node, such as a rename in the log's directory.
"""

import contextlib
import os
import re
from typing import Final

import msgspec

from node.system import cluster_time

OPTION: Final = "crash_points"
"""The option of a node's program that names the file."""
REPEAT_MS: Final = 250
"""A point is listed again after this time, so the number of its lines tells how rare it is."""
POINTS_MAX: Final = 256
"""Of one incarnation. A program with random file names would have no end of them."""
_NUMBERED: Final = re.compile(r"[0-9A-Za-z]*[0-9][0-9A-Za-z]*")
_RANDOM: Final = re.compile(r"(?<![A-Za-z])(?=[A-Za-z]{6})(?:[A-Za-z]*[A-Z])?[a-z][A-Z][A-Za-z]*")
"""A long word with a lone small letter before a capital. Most random names have one, and few in camel case (`TxLogs`)."""
_SPECIAL: Final = re.compile(r"[^0-9A-Za-z_./*-]|^-")


class Sighting(msgspec.Struct, frozen=True, array_like=True):
    """A node is about to do an operation."""

    unix_ms: int
    node: int
    pid: int
    place: str
    """A point of `disk at` without its moment, such as "wal.rename"."""
    files: str


def pattern_of(path: str) -> str:
    """Return a glob pattern for the last two components of a path, as `disk at --files` takes it.

    Numbers and random-looking words become `*`, so that the pattern also matches in another run. Special characters
    become `?`.
    """
    names = "/".join(path.split("/")[-2:])
    return _SPECIAL.sub("?", _RANDOM.sub("*", _NUMBERED.sub("*", names)))


class PointLog:
    """The file that lists crash points. Any thread; two threads may list the same point twice, which does no harm."""

    def __init__(self, path: str, node: int) -> None:
        self._descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        self._node = node
        self._listed_ms: dict[tuple[str, str], int] = {}
        """When each pair of an operation and a file pattern was last listed, in Unix milliseconds."""

    def see(self, point: str, path: str) -> None:
        """Append a line for a disk operation on `path` that is about to happen. `point` is like "wal.rename.before".

        Plain writes are left out. The same operation on the same file pattern is listed at most once in `REPEAT_MS`,
        and at most `POINTS_MAX` different ones are listed.
        """
        place, _, moment = point.rpartition(".")
        if moment != "before" or place.endswith(".write"):
            return
        key, now_ms = (place, pattern_of(path)), cluster_time.unix_ms()
        has_room = key in self._listed_ms or len(self._listed_ms) < POINTS_MAX
        if has_room and now_ms >= self._listed_ms.get(key, 0) + REPEAT_MS:
            self._listed_ms[key] = now_ms
            line = msgspec.json.encode(Sighting(now_ms, self._node, os.getpid(), *key))
            with contextlib.suppress(OSError):  # it would count as an error of the node's own disk
                os.write(self._descriptor, line + b"\n")
