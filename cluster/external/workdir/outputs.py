"""Delivers the files that a program has written in a `Mirror` to the user, and hides them from later runs.

raftdeck cannot tell a log (`-- trace.log`) from state (`-- --data state.json`). The user must get the first, and the
next run must not see the second. So a delivered file carries a mark in the last digits of its modification time, which
an edit or a move makes invalid. A later mirror has the user's own version in its place, or nothing.
"""

import contextlib
import fcntl
import json
import os
import re
import shutil
import stat
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from cluster.external.tracer import tree
from node.system import forks

_MARK_PERIOD_NS: Final = 100_000_000
"""The mark moves a time back by at most 0.1 s. One file in 10^8 has it by chance."""
_ORIGINAL: Final = ".before-raftdeck"
_BESIDE: Final = ".from-raftdeck"
_DOCUMENT_SUFFIXES: Final = (
    ".json", ".yaml", ".yml", ".toml", ".ini", ".cfg", ".conf", ".properties", ".xml", ".html", ".svg", ".dot", ".md",
)  # fmt: skip
_LOG_SUFFIXES: Final = (".log", ".jsonl", ".ndjson")
_INSPECTED_BYTES: Final = 1 << 20
_LOCK_TRIES: Final = 2500
_LOCK_PAUSE_S: Final = 0.002
"""Together 5 s. A longer holder is suspended, or is another program."""

Version = tuple[int, int] | None


def is_output(path: Path) -> bool:
    """Tell whether raftdeck has delivered this file or whole directory, and nobody has changed it since."""
    if not _is_marked(path):
        return False
    return not path.is_dir() or not any(map(original_of, path.iterdir()))


def original_of(path: Path) -> Path | None:
    """Return the user's own version of a path; None if it exists only because of a delivery."""
    if not is_output(path):
        return None if path.name.endswith((_ORIGINAL, _BESIDE)) else path
    return saved if (saved := _saved(path)).exists() else None


def version_of(path: Path) -> Version:
    """Return the size and modification time of the user's own version of a path."""
    status = tree.status_at(original) if (original := original_of(path)) else None
    return status and (status.st_size, status.st_mtime_ns)


@contextlib.contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Keep parallel seeds from seeing a delivery that has no mark yet."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # not every file system has locks
            fd = stack.enter_context(forks.opened(directory))
            for _ in range(_LOCK_TRIES):
                with contextlib.suppress(BlockingIOError):
                    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                time.sleep(_LOCK_PAUSE_S)
        yield


def deliver(written: Path, target: Path, seen: Version) -> str | None:
    """Append a run's part of a log to the target, or else replace the target atomically. Raises OSError.

    The run began with the version `seen`. Return a warning if the file had to get another name.
    """
    ours = [x for x in target.parents if not x.exists() or _is_marked(x)]
    staged = target.with_name(f".{os.getpid()}{_BESIDE}")
    target.parent.mkdir(parents=True, exist_ok=True)
    try:
        staged.touch(0o600)
        shutil.copyfile(written, staged)
        staged.chmod(stat.S_IMODE(written.stat().st_mode) | stat.S_IWUSR)
        _mark(staged, staged)
        if not _is_marked(staged):
            why = "is on a file system with coarse timestamps, so later runs would inherit it"
        elif version_of(target) not in (seen, None):
            why = "is not the file that the run started with"
        else:
            _install(staged, target)
            return None
        beside = staged.replace(f"{target}{_BESIDE}")
        return f"{target} {why}; the program's version is in {beside.name}"
    finally:
        staged.unlink(missing_ok=True)
        for directory in ours:
            _mark(directory, directory)


def _install(staged: Path, target: Path) -> None:
    if not is_output(target):
        _saved(target).unlink(missing_ok=True)
        if target.exists():
            shutil.copy2(target, _saved(target), follow_symlinks=False)
    start = _appended_from(staged, target)
    if start is None or target.is_symlink() or not target.exists():
        _mark(staged, target)
        staged.replace(target)
        return
    try:
        with staged.open("rb") as source, target.open("ab") as file:
            source.seek(start)
            shutil.copyfileobj(source, file)
    finally:
        _mark(target, target)


def _appended_from(written: Path, target: Path) -> int | None:
    """Return where the run's part of a log begins; None for another kind of file.

    A file does not show how the program opened it, so its name and its content decide.
    """
    with written.open("rb") as file:
        head = file.read(_INSPECTED_BYTES)
    size = saved.stat().st_size if (saved := _saved(target)).exists() else 0
    if size and (size > len(head) or not head.startswith(saved.read_bytes())):
        return None
    if len(head) == size or target.suffix in _LOG_SUFFIXES:
        return size
    if target.suffix in _DOCUMENT_SUFFIXES or b"\0" in head or b"\n" not in head:
        return None
    if target.suffix in (".csv", ".tsv") and not size:
        has_header = not re.match(rb".*\b\d", head)
        return None if has_header else 0
    try:
        json.loads(head)
    except ValueError, RecursionError:
        return size
    return None


def _mark_ns(path: Path) -> int:
    """The mark holds only under this path, and only while its backup stays.

    It is an odd multiple of 100 ns, which NTFS can store, and which no coarser timestamp has by chance.
    """
    digest = zlib.crc32(os.fsencode(os.path.abspath(path)), os.path.exists(_saved(path)))
    return (digest * 200 + 100) % _MARK_PERIOD_NS


def _mark(file: Path, final_path: Path) -> None:
    now_ns = file.stat().st_mtime_ns
    os.utime(file, ns=(now_ns, now_ns - (now_ns - _mark_ns(final_path)) % _MARK_PERIOD_NS))


def _is_marked(path: Path) -> bool:
    try:
        digits = path.lstat().st_mtime_ns % _MARK_PERIOD_NS
    except OSError:
        return False
    return digits % 100 == 0 and digits == _mark_ns(path)


def _saved(path: Path) -> Path:
    return path.parent / f".{path.name}{_ORIGINAL}"
