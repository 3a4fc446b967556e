"""The disk under a walk's cluster: mounts it, fills it, and damages files on it."""

import errno
import os
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from functools import cache

NAMESPACE = ("unshare", "--map-root-user", "--mount", "--propagation", "private")
MOUNT = ("mount", "-t", "tmpfs", "-o", "size=2g", "tmpfs")
"""Large enough that only `filled` makes it full, also with four nodes and a ledger."""

STORES = {"wal": "wal/*.wal", "dlog": "dlog/*.wal", "engine": "engine/**/*"}


@cache
def can_mount():
    if not shutil.which(NAMESPACE[0]):
        return False
    with tempfile.TemporaryDirectory() as place:
        trial = subprocess.run([*NAMESPACE, *MOUNT, place], capture_output=True, check=False)
    return trial.returncode == 0


@contextmanager
def mounted(place):
    subprocess.run([*MOUNT, place], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", place], check=True)


@contextmanager
def filled(place, free_bytes):
    """Take all but some bytes of a mounted disk, once, as another program would."""
    assert place.is_mount()
    with tempfile.TemporaryFile(dir=place) as ballast:
        while (size := min(shutil.disk_usage(place).free - free_bytes, 64 << 20)) > 0:
            try:
                os.posix_fallocate(ballast.fileno(), ballast.seek(0, os.SEEK_END), size)
            except OSError as error:
                if error.errno != errno.ENOSPC:  # a node took some of the space first
                    raise
        yield


def damage(node_dir, store, value):
    """Flip a bit in every copy of a value in one store. Return the files that had one."""
    wrong = value[:-1] + bytes([value[-1] ^ 1])
    damaged = []
    for path in sorted(node_dir.glob(STORES[store])):
        if path.is_file() and value in (content := path.read_bytes()):
            path.write_bytes(content.replace(value, wrong))
            damaged.append(str(path.relative_to(node_dir.parent)))
    return damaged
