"""Provides what a storage engine needs, before any process of a cluster opens it."""

from cluster.common.exits import MissingExtraError, UnfitEnvironmentError
from node.config import BADGER, DISK_ENGINES
from wal.common import extras


def require_engine(name: str) -> None:
    """Install the library of an engine, or build its program, if that is missing. Raises `CommandError`."""
    if name == BADGER:  # written in Go, so it runs as a separate program
        from node.engines.go_program import BuildError, built_program

        try:
            built_program()
        except BuildError as error:
            raise UnfitEnvironmentError(str(error)) from None
    elif name in DISK_ENGINES:
        library = DISK_ENGINES[name][2]  # a row is (module, class, Python library)
        try:
            extras.require("engines", library)
        except extras.ExtraError as error:
            raise MissingExtraError(str(error)) from None
