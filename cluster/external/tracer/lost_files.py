"""Names the files that a power cut has changed, each with the operation that no sync had stored."""

import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from cluster.external.tracer import tree
from cluster.external.tracer.losses import Losses, Outcome
from cluster.external.tracer.outcomes import Unsynced
from cluster.external.tracer.records import Operation, inode_of

FILES_MAX: Final = 20
"""Frames carry them for each node of a cut, at about 200 bytes each."""

Listing = Mapping[str, os.stat_result]


class LostFile(NamedTuple):
    """A path in the watched directory, and a sentence on what a cut did to it."""

    path: str
    text: str


def listing(root: Path) -> Listing:
    """Return everything in a directory, by its relative path."""
    return {str(path.relative_to(root)): status for path, status in tree.walk(root)}


def lost_files(
    unsynced: Unsynced, outcome: Outcome, before: Listing, after: Listing
) -> list[LostFile]:
    """Compare a directory before and after a cut. Empty files come first, because few programs expect one."""
    losses = Losses(outcome)
    found = dict(_of_data(unsynced, losses, before, after))
    empty = {path for path in found if not after[path].st_size}
    for path, text in _of_names(unsynced, losses, before, after):
        found.setdefault(path, text)
    paths = sorted(found, key=lambda path: path not in empty)[:FILES_MAX]
    return [LostFile(_encodable(x), _encodable(f"{x} {found[x]}")) for x in paths]


def _of_data(
    unsynced: Unsynced, losses: Losses, before: Listing, after: Listing
) -> Iterator[tuple[str, str]]:
    sizes = {inode_of(status): status.st_size for status in before.values()}
    for path, status in after.items():
        notes = unsynced.notes.files.get(inode_of(status), ())
        lost = next((x.operation for x in notes if x.operation.number in losses), None)
        size, old = status.st_size, sizes.get(inode_of(status))
        if lost is None or old is None or size == old == 0:
            continue
        fate = f"has {size:,} of {old:,} bytes" if size < old else "has older content"
        yield path, f"{fate if size else 'is empty'}: {_unsynced(lost, 'the file')}"


def _of_names(
    unsynced: Unsynced, losses: Losses, before: Listing, after: Listing
) -> Iterator[tuple[str, str]]:
    for change in (x.operation for x in unsynced.notes.names if x.operation.number in losses):
        old, new = before.get(change.path), after.get(change.path)
        if (old and inode_of(old)) != (new and inode_of(new)):
            fate = "is missing" if new is None else "is back" if old is None else "is an older file"
            yield change.path, f"{fate}: {_unsynced(change, 'its directory')}"


def _unsynced(change: Operation, what: str) -> str:
    """The sentence begins with the whole path, so the operation has only the name."""
    short = change if change.source else replace(change, path=change.path.rpartition("/")[2])
    return f"no sync of {what} followed `{short}`"


def _encodable(text: str) -> str:
    """A file name need not be UTF-8."""
    return os.fsencode(text).decode(errors="replace")
