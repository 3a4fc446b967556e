"""Lets the owner of a tracer decide which files hold data.

For a cluster, the tracer leaves out caches and locks that it knows by their names (`outside`, `mappings`). In a crash
test the user declares those, so the tracer lists every file that is beyond its reach.
"""

import os
from pathlib import Path
from typing import Final

_WANTED: Final = "all-files"
_MAPPED: Final = "mapped"
"""It has the paths, each ended by a zero byte."""


def ask_for_all_files(side: Path) -> None:
    """Let the next tracer of this side directory leave out no file because of its name."""
    (side / _WANTED).touch()


def wants_all_files(side: Path) -> bool:
    """Tell whether the owner has called `ask_for_all_files`."""
    return (side / _WANTED).exists()


def read_paths(file: Path) -> list[str]:
    """Return the paths of a list that the tracer writes."""
    try:
        return list(map(os.fsdecode, file.read_bytes().split(b"\0")[:-1]))
    except FileNotFoundError:
        return []


def unwatched_mappings(side: Path) -> list[str]:
    """Return the files with stores that the tracer has not seen, since `Disk.forget`."""
    return read_paths(side / _MAPPED)


class MappingList:
    """The tracer's end of `unwatched_mappings`. Every method raises OSError."""

    def __init__(self, side: Path) -> None:
        self._file = side / _MAPPED
        self._is_wanted = wants_all_files(side)
        self._paths: set[str] = set()

    def add(self, path: str) -> None:
        """List a file, if the owner wants that."""
        if self._is_wanted and path not in self._paths:
            self._paths.add(path)
            with self._file.open("ab") as file:
                file.write(os.fsencode(path) + b"\0")

    def clear(self) -> None:
        """Empty the list."""
        self._paths.clear()
        self._file.unlink(missing_ok=True)
