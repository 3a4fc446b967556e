"""Delivers the files that a program has written in a `Mirror` to the user, and hides them from later runs.

raftdeck cannot tell a log (`-- trace.log`) from state (`-- --data state.json`). The user must get the first, and the
next run must not see the second. So a delivered file carries a mark in the last digits of its modification time, which
any change by the user removes. A later mirror has the user's own version in its place, or nothing.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import shutil
import stat
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_MARK_NS: Final = 27_182_800
_MARK_PERIOD_NS: Final = 100_000_000
"""The mark moves a time back by at most 0.1 s. One file in 10^8 has it by chance."""
_ORIGINAL: Final = ".before-raftdeck"
_LOG_SUFFIXES: Final = (".log", ".jsonl", ".ndjson")
_INSPECTED_BYTES: Final = 1 << 20
_LOCK_TRIES: Final = 2500
_LOCK_PAUSE_S: Final = 0.002
"""Together 5 s. A longer holder is suspended, or is another program."""


def is_output(path: Path) -> bool:
    """Tell whether raftdeck has delivered this file or whole directory, and nobody has changed it since."""
    if not _is_marked(path):
        return False
    return not path.is_dir() or all(map(is_output, path.iterdir()))


def original_of(path: Path) -> Path | None:
    """Return the user's own version of a path; None if it exists only because of a delivery."""
    if not is_output(path):
        return None if path.name.endswith(_ORIGINAL) else path
    return saved if (saved := _saved(path)).exists() else None


@contextlib.contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Keep parallel seeds from seeing a delivery that has no mark yet."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # not every file system has locks
            stack.callback(os.close, fd := os.open(directory, os.O_RDONLY))
            for _ in range(_LOCK_TRIES):
                with contextlib.suppress(BlockingIOError):
                    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                time.sleep(_LOCK_PAUSE_S)
        yield


def deliver(written: Path, target: Path) -> None:
    """Append a run's part of a log to the target, or else replace the target. Raises OSError."""
    ours = [x for x in target.parents if not x.exists() or _is_marked(x)]
    target.parent.mkdir(parents=True, exist_ok=True)
    saved = _saved(target)
    if not is_output(target):
        saved.unlink(missing_ok=True)
        if target.exists():
            shutil.copy2(target, saved)
    start = _appended_from(written, saved)
    if start is None or not target.exists():
        target.unlink(missing_ok=True)
        target.touch(stat.S_IMODE(written.stat().st_mode) | stat.S_IWUSR)
    try:
        with written.open("rb") as source, target.open("ab") as file:
            source.seek(start or 0)
            shutil.copyfileobj(source, file)
    finally:
        for path in (target, *ours):
            now_ns = path.stat().st_mtime_ns
            os.utime(path, ns=(now_ns, now_ns - (now_ns - _MARK_NS) % _MARK_PERIOD_NS))


def _appended_from(written: Path, original: Path) -> int | None:
    """Return where the run's part of a log begins; None for another kind of file.

    A file that began empty does not show how the program opened it. Lines of text then count as a log.
    """
    with written.open("rb") as file:
        head = file.read(_INSPECTED_BYTES)
    if size := original.stat().st_size if original.exists() else 0:
        return size if size <= len(head) and head.startswith(original.read_bytes()) else None
    if not head or written.suffix in _LOG_SUFFIXES:
        return 0
    if written.suffix == ".json" or b"\0" in head or b"\n" not in head:
        return None
    try:
        json.loads(head)
    except (ValueError, RecursionError):
        return 0
    return None


def _is_marked(path: Path) -> bool:
    try:
        return path.lstat().st_mtime_ns % _MARK_PERIOD_NS == _MARK_NS
    except OSError:
        return False


def _saved(path: Path) -> Path:
    return path.with_name(f".{path.name}{_ORIGINAL}")
