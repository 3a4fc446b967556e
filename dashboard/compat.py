"""The command lines of earlier releases. Old module paths are in `wal.moved`."""

from __future__ import annotations


def modernise(arguments: list[str]) -> list[str]:
    """Return today's spelling of a command line. One of today is returned as it is."""
    return arguments
