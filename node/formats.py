"""Version numbers for stored data whose own bytes have no place for one. No version means 1.

A directory has a file `FORMAT`, such as "format 1". A JSON object has the field `format`.
"""

import re
from pathlib import Path
from typing import Final

import msgspec

from node.exits import NodeExit, StartError
from node.identity import write_atomically
from wal.errors import is_no_space

FORMAT_FILE: Final = "FORMAT"
_LINE: Final = re.compile(rb"format ([1-9][0-9]{0,8})\n")


class NewerFormatError(StartError):
    """A later release has written the data. It is not damaged, so nothing may repair or remove it."""


class _Versioned(msgspec.Struct):
    format: int = 1


_VERSIONED: Final = msgspec.json.Decoder(_Versioned)


def check_format(where: object, found: int, newest: int) -> None:
    """Raise `NewerFormatError` if this release cannot read the version that was found."""
    if found > newest:
        raise NewerFormatError(
            NodeExit.OTHER_FORMAT,
            f"{where}: format {found} is newer than {newest}, the newest this version reads;"
            " update raftdeck",
        )


def has_known_format(directory: Path, newest: int) -> bool:
    """Return whether the directory's `FORMAT` file is missing or names a version up to `newest`.

    Return False if the file is damaged. Raises `NewerFormatError` for a later version, and OSError.
    """
    try:
        with (directory / FORMAT_FILE).open("rb") as file:
            found = _LINE.match(file.read(64))
    except FileNotFoundError, NotADirectoryError:
        return True
    if found is not None:
        check_format(directory, int(found[1]), newest)
    return found is not None


def require_known_format(directory: Path, newest: int) -> None:
    """Like `has_known_format`, but raise StartError (73) for a damaged file."""
    if not has_known_format(directory, newest):
        raise StartError(
            NodeExit.DATA_DIR_UNUSABLE,
            f"{directory / FORMAT_FILE}: no valid format version in this file; if no later"
            " release of raftdeck has used this directory, remove this file",
        )


def mark_format(directory: Path, version: int) -> None:
    """Write the directory's `FORMAT` file if it has none. Raises OSError, except on a full disk.

    A full disk is ignored, because a missing file means version 1 too.
    """
    assert version == 1, (
        "a later version must replace the file, and must not skip it on a full disk"
    )
    try:
        if not (directory / FORMAT_FILE).exists():
            write_atomically(directory / FORMAT_FILE, f"format {version}\n")
    except OSError as error:
        if not is_no_space(error):
            raise


def encode_versioned(value: msgspec.Struct, version: int) -> bytes:
    """Return a JSON object with the fields of `value`, and `format`."""
    return msgspec.json.encode({"format": version} | msgspec.to_builtins(value))


def check_json_format(where: object, stored: bytes, newest: int) -> None:
    """Raise `NewerFormatError` for a newer JSON object. Malformed JSON is left to its decoder."""
    try:
        found = _VERSIONED.decode(stored).format
    except ValueError, msgspec.DecodeError, RecursionError:
        return
    check_format(where, found, newest)
