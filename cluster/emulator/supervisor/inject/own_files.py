"""Chooses which own files of a node to damage, and applies power cuts to them.

*Own files* are those that a real server or a user's program stores, in a format that raftdeck does not know. In
power-loss mode, a tracer *watches* them, and records their unsynced changes in a *journal* directory. A *cut* (power
cut) undoes such changes. A *doubt* is a reason why the files may be in a state that no real power cut leaves.
"""

import contextlib
import os
import stat
from collections import Counter
from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from cluster.common.exits import OperationFailedError
from cluster.emulator.faults.options import Options
from cluster.emulator.status.faults import CutTruth
from cluster.external.tracer.host_disk import forget_unsynced
from node.faults.fields import FILES, JOURNAL
from node.storage.guard import read_end

_CHUNK: Final = 1 << 20
_NAMES_SHOWN: Final = 5
_CUTTING: Final = "cutting"
"""This file is in the journal's directory while a cut changes the own files."""
_INTERRUPTED: Final = "the last supervisor ended in the middle of a power cut, so the files may be in a state that no real cut leaves"


class DoubtfulCutError(Exception):
    """A power cut may have left something that a real one cannot. The text says why."""


def cut_own_files(node: int, node_dir: Path, seed: int | None) -> tuple[CutTruth, str]:
    """Apply a power cut to the own files of a node that has ended. Return what was lost, as a status and as text.

    Without a seed, all unsynced changes are lost; with one, a random part of them. Raises `DoubtfulCutError`.
    """
    from cluster.external.tracer.control_block import ControlBlock, DoubtError
    from cluster.external.tracer.pending import cut

    journal = node_dir / JOURNAL
    lost_files: list[tuple[str, str]] = []
    try:
        with contextlib.suppress(OSError):  # on a full disk, cut without this marker
            (journal / _CUTTING).touch()
        lost = cut(node_dir / FILES, journal, seed, "ext4", lost_files.extend)
        traced = ControlBlock(journal).figures()
    except (DoubtError, OSError) as error:
        raise DoubtfulCutError(str(error)) from None
    finally:
        with contextlib.suppress(OSError):  # if this fails, the next cut reports a doubt
            _empty_journal(node_dir)
    # The reasons why some changes counted as stored without a sync, so that the cut could not lose them.
    missed = tuple(map(str, traced.untested))
    is_used = traced.operations or any(lost) or missed or has_used_wal(node_dir)
    outcome = CutTruth(
        node=node,
        lost_bytes=lost.size,
        lost_names=lost.names,
        is_unused=not is_used,
        missed=missed,
        lost_files=tuple(lost_files),
    )
    return outcome, "; ".join([str(lost), *missed])


def has_used_wal(node_dir: Path) -> bool:
    """Tell whether a user's program has used raftdeck's `wal` service, whose directory is made at the first use."""
    return (node_dir / "wal").exists()


def _empty_journal(node_dir: Path) -> None:
    """Empty the journal, so that all own files count as synced. Its directory stays, to show that they are watched."""
    from cluster.external.tracer.outside import LIST

    # Keep the list of files written outside the directory. If the next process reads one back, it holds data.
    outside = node_dir / JOURNAL / LIST
    paths = outside.read_bytes() if outside.exists() else b""
    forget_unsynced(node_dir)
    (node_dir / JOURNAL).mkdir(mode=0o700)
    if paths:
        outside.write_bytes(paths)


def forget_earlier_run(node_dir: Path) -> str:
    """At the cluster's start, let all own files count as synced, because the machine may have restarted.

    If the last supervisor ended in the middle of a cut, record that doubt and return its text. Otherwise return "".
    """
    if not (node_dir / JOURNAL / _CUTTING).exists():
        forget_unsynced(node_dir)
        return ""
    from cluster.external.tracer.control_block import ControlBlock

    _empty_journal(node_dir)
    ControlBlock(node_dir / JOURNAL).cast_doubt(_INTERRUPTED)
    return _INTERRUPTED


def has_unwatched_files(node_dir: Path) -> bool:
    """Tell whether a node has stored own files without a tracer."""
    if (node_dir / JOURNAL).is_dir():
        return False
    return any(names for _, _, names in os.walk(node_dir / FILES))


def aims_at_own_files(node_dir: Path, given: Options) -> bool:
    """Tell whether a fault targets the own files: it has `--files`, or the node has own files but no raftdeck log."""
    return "files" in given or (not read_end(node_dir) and (node_dir / FILES).is_dir())


def regular_files(root: Path) -> dict[str, int]:
    """Return the size of each regular file under `root`, by relative path. Symbolic links are not followed."""
    return dict(sorted((name, status.st_size) for name, status in _regular(root)))


def _regular(root: Path) -> Iterator[tuple[str, os.stat_result]]:
    """Yield each regular file's relative path and status. Skip links, so that nothing outside `root` is damaged."""
    if not root.is_symlink():
        for directory, _, names in os.walk(root):
            for path in (Path(directory, name) for name in names):
                try:
                    status = path.lstat()
                except FileNotFoundError:  # the running node has just removed it
                    continue
                if stat.S_ISREG(status.st_mode):
                    yield str(path.relative_to(root)), status


def matching(root: Path, pattern: str, node_name: str) -> list[str]:
    """Return the files whose path, or its last components, match a glob. Raises `OperationFailedError` if none does."""
    files = regular_files(root)
    if not files:
        raise OperationFailedError(f"{node_name} has stored nothing yet; try again later")
    found = [
        file for file in files if fnmatchcase(file, pattern) or fnmatchcase(file, f"*/{pattern}")
    ]
    if not found:
        largest = ", ".join(sorted(files, key=lambda name: -files[name])[:_NAMES_SHOWN])
        raise OperationFailedError(
            f"--files {pattern}: no file of {node_name} matches; its largest files are: {largest}"
        )
    return found


def chosen(root: Path, given: Options, node_name: str) -> dict[str, int]:
    """Return the files to damage, with their `used_bytes`: all that match `--files`, or else the one with most data.

    Empty files are left out. Raises `OperationFailedError` if no file remains.
    """
    names = matching(root, str(given.get("files", "*")), node_name)
    used = {name: size for name in names if (size := used_bytes(root / name))}
    if not used:
        raise OperationFailedError(f"these files of {node_name} are still empty; try again later")
    return used if "files" in given else dict([max(used.items(), key=lambda item: item[1])])


def check_unshared(node_dir: Path, files: Iterable[str], node_name: str) -> None:
    """Raise `OperationFailedError` if one of these own files has a hard link outside the node's directory."""
    links_inside_by_inode = Counter(status.st_ino for _, status in _regular(node_dir))
    wanted = set(files)
    for name, status in _regular(node_dir / FILES):
        if name in wanted and status.st_nlink > max(1, links_inside_by_inode[status.st_ino]):
            raise OperationFailedError(
                f"{name} of {node_name} has a hard link outside its directory, which would be damaged too;"
                " remove that link, or use: raftdeck file flip"
            )


def used_bytes(path: Path) -> int:
    """Return the length without the zeros at the end. Damage to preallocated space would test nothing."""
    # The node runs, and may have removed the file.
    with contextlib.suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
        for start in reversed(range(0, os.fstat(file.fileno()).st_size, _CHUNK)):
            chunk = os.pread(file.fileno(), _CHUNK, start)
            if chunk != bytes(len(chunk)):
                return start + len(chunk.rstrip(b"\0"))
    return 0
