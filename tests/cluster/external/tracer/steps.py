"""Runs the steps of a random program (`model.py`) from stdin, each on the thread that it names."""

import contextlib
import ctypes
import json
import mmap
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

OUTSIDE = "../outside"
LIBC = ctypes.CDLL(None, use_errno=True)


@contextlib.contextmanager
def opened(path, flags):
    descriptor = os.open(path, flags, 0o644)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def write(path, offset, text, how):
    content = text.encode()
    flags = {"append": os.O_APPEND, "O_DSYNC": os.O_DSYNC, "O_SYNC": os.O_SYNC}.get(how, 0)
    with opened(path, os.O_RDWR | flags) as file:
        if how in ("write", "writev", "sendfile", "O_SYNC"):
            os.lseek(file, offset, os.SEEK_SET)
        if how in ("write", "append", "O_SYNC"):
            os.write(file, content)
        elif how == "writev":
            os.writev(file, [content[:3], content[3:]])
        elif how == "pwritev":
            os.pwritev(file, [content[:3], content[3:]], offset)
        elif how == "RWF_DSYNC":  # conda-forge's Python has no flags for `os.pwritev`
            buffer = ctypes.create_string_buffer(content)
            vector = (ctypes.c_size_t * 2)(ctypes.addressof(buffer), len(content))
            assert LIBC.pwritev2(file, vector, 1, ctypes.c_long(offset), 2) == len(content)
        elif how == "sendfile":
            Path(OUTSIDE).write_bytes(content)
            with opened(OUTSIDE, os.O_RDONLY) as source:
                os.sendfile(file, source, None, 1 << 20)
            os.unlink(OUTSIDE)
        elif how == "msync":
            with mmap.mmap(file, 0) as mapping:
                mapping[offset : offset + len(content)] = content
                mapping.flush()
        else:
            os.pwrite(file, content, offset)


def resize(path, length, how):
    if how == "truncate":
        os.truncate(path, length)
        return
    with opened(path, os.O_RDWR | (os.O_TRUNC if how == "O_TRUNC" else 0)) as file:
        if how == "ftruncate":
            os.ftruncate(file, length)


def sync(path, how):
    if how == "outside":
        os.link(path, OUTSIDE)
    with opened(OUTSIDE if how == "outside" else path, os.O_RDONLY) as file:
        (os.fdatasync if how == "fdatasync" else os.fsync)(file)
    if how == "outside":
        os.unlink(OUTSIDE)


def rename(source, path):
    with opened(Path(source).parent, os.O_RDONLY) as directory:
        os.rename(Path(source).name, Path(path).absolute(), src_dir_fd=directory)


def exchange(source, path):
    assert LIBC.renameat2(-100, source.encode(), -100, path.encode(), 2) == 0


def fail(path):
    """Make calls that the watcher notes, and that the kernel then refuses."""
    with opened(path, os.O_RDONLY) as file, contextlib.suppress(OSError):
        os.pwrite(file, b"never", 0)
    with contextlib.suppress(OSError):
        os.link("missing", "never")
    with opened(path, os.O_RDONLY) as file, contextlib.suppress(OSError):
        os.ftruncate(file, 0)


VERBS = {
    "create": lambda path: Path(path).touch(exist_ok=False),
    "mkdir": os.mkdir,
    "symlink": lambda path: os.symlink("nowhere", path),
    "link": os.link,
    "unlink": os.unlink,
    "rmdir": os.rmdir,
    **{verb.__name__: verb for verb in (write, resize, sync, rename, exchange, fail)},
}

if __name__ == "__main__":
    threads = [ThreadPoolExecutor(1) for _ in range(3)]
    for thread, verb, *arguments in json.load(sys.stdin):
        threads[thread].submit(VERBS[verb], *arguments).result()
