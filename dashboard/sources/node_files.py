"""Reads details of a node that are not in frames: its files, threads and last log lines.

It reads about twice a second in a thread, and only while a page shows them. It changes nothing.
"""

import os
from pathlib import Path
from typing import Final

from cluster.common.names import NUMBERED
from dashboard.presenter.pages.node import NodeFiles, ThreadTime
from node.system.machine import thread_name

LOG_BYTES: Final = 8192
LOG_LINES: Final = 8
FILES_MAX: Final = 10


def read_node_files(node: int, pid: int | None, data_dir: Path) -> NodeFiles:
    """Return threads, files and last log lines of a node. What cannot be read is left out."""
    directory = data_dir / NUMBERED(node)
    return NodeFiles(
        node=node,
        threads=_threads(pid) if pid else (),
        files=_files(directory),
        log=_last_lines(data_dir, node),
        directory=str(directory),
    )


def _threads(pid: int) -> tuple[ThreadTime, ...]:
    """Return the name and CPU time of each thread of a process; empty if they cannot be read."""
    import psutil

    try:
        threads = sorted(psutil.Process(pid).threads())
    except psutil.Error:
        return ()  # the process has ended, or macOS shows its threads only to root
    return tuple(
        ThreadTime(
            thread_name(pid, number) or f"thread {number}", round((user_s + system_s) * 1000)
        )
        for number, user_s, system_s in threads
    )


def _files(directory: Path) -> tuple[tuple[str, int], ...]:
    """Return the relative paths and sizes of a node's first `FILES_MAX` files, those of the WAL first."""
    found = []
    for top in (directory / "wal", directory):
        try:
            entries = sorted(top.iterdir())
        except OSError:
            continue
        for entry in entries:
            try:
                if entry.is_file():
                    found.append((str(entry.relative_to(directory)), entry.stat().st_size))
            except OSError:
                continue  # the node has just deleted the file
    return tuple(found[:FILES_MAX])


def _last_lines(data_dir: Path, node: int) -> tuple[str, ...]:
    """Return the last lines of a node's output; empty if they cannot be read."""
    path = data_dir / NUMBERED(node) / "node.log"
    try:
        with path.open("rb") as file:
            file.seek(0, os.SEEK_END)
            file.seek(max(0, file.tell() - LOG_BYTES))
            text = file.read().decode("utf-8", "replace")
    except OSError:
        return ()
    return tuple(text.splitlines()[-LOG_LINES:])
