"""The own files of a real server or a user's program, whose format raftdeck does not know: choosing and cutting."""

from __future__ import annotations

import contextlib
import os
import stat
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from cluster.faults.options import Options
from cluster.system.exits import OperationFailedError
from node.fault_fields import FILES, JOURNAL
from node.storage.guard import read_end

_CHUNK: Final = 1 << 20
_NAMES_SHOWN: Final = 5


class DoubtfulCutError(Exception):
    """A power cut may have left something that a real one cannot. The text says why."""


def cut_own_files(node_dir: Path, seed: int | None) -> str:
    """Lose the unsynced changes of a node that has ended: all, or those that a seed draws. Say what was lost."""
    from node.disk.panel import DoubtError
    from node.disk.pending import cut, forget

    try:
        return str(cut(node_dir / FILES, node_dir / JOURNAL, seed))
    except (DoubtError, OSError) as error:
        raise DoubtfulCutError(str(error)) from None
    finally:
        with contextlib.suppress(OSError):  # the next cut then has the doubt
            forget(node_dir / JOURNAL)


def has_unwatched_files(node_dir: Path) -> bool:
    """Tell whether a node has stored own files without a watcher."""
    if (node_dir / JOURNAL).is_dir():
        return False
    return any(names for _, _, names in os.walk(node_dir / FILES))


def aims_at_own_files(node_dir: Path, given: Options) -> bool:
    """Tell whether a fault is for the own files: it has a pattern, or the node has no log of raftdeck."""
    return "files" in given or (not read_end(node_dir) and (node_dir / FILES).is_dir())


def regular_files(root: Path) -> dict[str, int]:
    """Return the sizes by relative path. Links are not followed, so nothing outside is ever damaged."""
    found = {}
    for directory, _, names in () if root.is_symlink() else os.walk(root):
        for path in (Path(directory, name) for name in names):
            try:
                status = path.lstat()
            except FileNotFoundError:  # the node runs
                continue
            if stat.S_ISREG(status.st_mode):
                found[str(path.relative_to(root))] = status.st_size
    return dict(sorted(found.items()))


def matching(root: Path, pattern: str, node_name: str) -> list[str]:
    """Return the files whose path, or some end of it, fits a pattern. Raises `OperationFailedError`."""
    files = regular_files(root)
    if not files:
        raise OperationFailedError(f"{node_name} has stored nothing yet; try again later")
    found = [x for x in files if fnmatchcase(x, pattern) or fnmatchcase(x, f"*/{pattern}")]
    if not found:
        largest = ", ".join(sorted(files, key=lambda name: -files[name])[:_NAMES_SHOWN])
        raise OperationFailedError(
            f"--files {pattern}: no file of {node_name} matches; its largest files are: {largest}"
        )
    return found


def chosen(root: Path, given: Options, node_name: str) -> dict[str, int]:
    """Return the files to damage with their `used_bytes`: those of the pattern, or else the fullest one.

    Raises `OperationFailedError`.
    """
    names = matching(root, str(given.get("files", "*")), node_name)
    used = {name: size for name in names if (size := used_bytes(root / name))}
    if not used:
        raise OperationFailedError(f"these files of {node_name} are still empty; try again later")
    return used if "files" in given else dict([max(used.items(), key=lambda item: item[1])])


def used_bytes(path: Path) -> int:
    """Return the length without the zeros at the end. Damage to preallocated space would test nothing."""
    # The node runs, and may have removed the file.
    with contextlib.suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
        for start in reversed(range(0, os.fstat(file.fileno()).st_size, _CHUNK)):
            chunk = os.pread(file.fileno(), _CHUNK, start)
            if chunk != bytes(len(chunk)):
                return start + len(chunk.rstrip(b"\0"))
    return 0
