"""Tells a restart of a cluster from a restore of its data directory. Only a restore begins a new *timeline*.

The content of the directory cannot show the difference, but an inode can. Each start creates `timeline.stamp` anew, and
`timeline` records something about it that no program which copies files can reproduce:

    while the cluster runs    its change time (ctime)
    after it has stopped      its inode number and birth time, which `chmod` and `chown` leave alone

The second would not do for a running cluster: a copy from the same run can be written back into the same inodes.

A doubt, such as a crash between two writes, counts as a restore, so neither file is synced. A rollback of the whole
filesystem also restores the inodes, and is not noticed.

`timeline` is the line "ID CTIME", or after a stop "ID INODE BIRTH". `timeline.stamp` is empty.
"""

import contextlib
import os
import re
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from cluster.common.exits import UnfitEnvironmentError
from node.system.identity import file_identity

TIMELINE_FILE: Final = "timeline"
_STAMP_FILE: Final = "timeline.stamp"
_ID: Final = re.compile(rb"[0-9a-f]{16}")


@contextlib.contextmanager
def running_timeline(data_dir: Path) -> Iterator[None]:
    """Surround one run of a cluster. The caller holds the directory's lock."""
    path, stamp = data_dir / TIMELINE_FILE, data_dir / _STAMP_FILE
    continue_timeline(data_dir)
    at_start, identity = path.read_bytes(), _identity(stamp)
    try:
        yield
    finally:
        with contextlib.suppress(OSError):  # at worst, the next start is in doubt
            if (path.read_bytes(), _identity(stamp)) == (at_start, identity):
                stamp.touch()  # no copy from this run matches any more
                _record(path, at_start.split()[0], identity or _changed(stamp))


def continue_timeline(data_dir: Path) -> None:
    """Keep the id of the timeline, or choose a new one after a restore. The caller holds the directory's lock."""
    path, stamp = data_dir / TIMELINE_FILE, data_dir / _STAMP_FILE
    try:
        timeline, _, recorded = (path.read_bytes() if path.exists() else b"").partition(b" ")
        is_same = stamp.exists() and recorded in (_changed(stamp), _identity(stamp))
        if not (is_same and _ID.fullmatch(timeline)):
            timeline = secrets.token_hex(8).encode()
        stamp.unlink(missing_ok=True)
        stamp.touch(0o600)
        _record(path, timeline, _changed(stamp))
    except OSError as error:
        text = f"{path}: {error.strerror}; check the directory's owner, mode and free space"
        raise UnfitEnvironmentError(text) from None


def timeline_of(data_dir: Path) -> str:
    """Return the id of a running cluster's timeline. Raises OSError."""
    return (data_dir / TIMELINE_FILE).read_text().partition(" ")[0]


def _record(path: Path, timeline: bytes, evidence: bytes) -> None:
    """Overwrite the file in place, which also works on a full disk."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
        file.write(timeline + b" " + evidence)
        file.truncate()


def _changed(path: Path) -> bytes:
    return b"%d\n" % path.stat().st_ctime_ns


def _identity(path: Path) -> bytes | None:
    identity = file_identity(path)
    return None if identity is None else b"%d %d\n" % identity
