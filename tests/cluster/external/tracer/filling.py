"""Plays a list of calls, and tells what each returned. It needs only the standard library.

    python filling.py play             stdin: the calls, as JSON; they run in the working directory
    python filling.py real PLACE       stdin: pairs of calls and an index; a real tmpfs fills up at that call
    python filling.py small PLACE      stdin: pairs of calls and the free blocks of a real tmpfs

The last two need a mount namespace of their own.
"""

import ctypes
import errno
import hashlib
import json
import os
import subprocess
import sys

BLOCK = 4096
NEW_NAMES = ("create", "mkdir", "link")
WRITES = ("write", "writev", "sendfile", "copy_file_range")
WITH_OFFSET = (*WRITES, "allocate", "truncate")
DENSE = "dense"
"""A file with such a name gets no holes. The model cannot tell them from reserved blocks in the same file."""
SOURCE = "source"
"""A file beside the directory, from which `sendfile` and `copy_file_range` read."""


def call(verb, name, *rest):
    if verb == "statvfs":
        return os.statvfs(name).f_bavail
    if verb == "create":
        return os.close(os.open(name, os.O_CREAT | os.O_WRONLY))
    if name.startswith(DENSE) and verb in WITH_OFFSET:
        rest = min(rest[0], os.path.getsize(name)), *rest[1:]
    if verb == "link":
        os.stat(name)  # with two reasons to fail, the order is not modelled
    if verb in ("mkdir", "link", "rename", "unlink", "truncate"):
        return getattr(os, verb)(name, *rest)
    file = os.open(name, os.O_RDWR)
    try:
        return on_file(verb, file, *rest)
    finally:
        os.close(file)


def on_file(verb, file, offset=0, size=0):
    content = bytes([1 + size % 250]) * size
    if verb == "fsync":
        return os.fsync(file)
    if verb in ("allocate", "punch"):
        span, libc = map(ctypes.c_long, (offset, size)), ctypes.CDLL(None, use_errno=True)
        if libc.fallocate(file, 3 if verb == "punch" else 0, *span):
            raise OSError(ctypes.get_errno(), verb)
        return None
    os.lseek(file, offset, os.SEEK_SET)
    if verb == "writev":
        return os.writev(file, [content[: size // 3], b"", content[size // 3 :]])
    if verb in ("sendfile", "copy_file_range"):
        with open(f"../{SOURCE}", "rb") as source:
            if verb == "sendfile":
                return os.sendfile(file, source.fileno(), 0, size)
            libc = ctypes.CDLL(None, use_errno=True)  # conda-forge's Python lacks this call
            count = libc.copy_file_range(
                source.fileno(), None, file, None, ctypes.c_size_t(size), 0
            )
            if count < 0:
                raise OSError(ctypes.get_errno(), verb)
            return count
    return os.write(file, content)


def play(calls, before=lambda _: None, call=call):
    """Return the result of each call, and then the files."""
    results = []
    for index, one in enumerate(calls):
        before(index)
        try:
            results.append(call(*one))
        except OSError as error:
            results.append(errno.errorcode[error.errno])
    for name in sorted(filter(os.path.isfile, os.listdir())):
        with open(name, "rb") as file:
            results.append([name, hashlib.sha256(file.read()).hexdigest()])
    return results


def write_source(place):
    with open(f"{place}/{SOURCE}", "wb") as file:
        file.write(bytes(range(1, 251)) * 200)


def on_tmpfs(place, calls, before):
    options = "size=4m,nr_inodes=100,huge=never"
    subprocess.run(["mount", "-t", "tmpfs", "-o", options, "small", place], check=True)
    try:
        write_source(place)
        os.mkdir(f"{place}/root")
        os.chdir(f"{place}/root")
        return play(calls, before)
    finally:
        os.chdir("/")
        subprocess.run(["umount", place], check=True)


def with_free_blocks(place, calls, blocks):
    def fill(index):
        if not index:
            with open("../filler", "wb") as file:
                file.write(b"x" * BLOCK * (os.statvfs(".").f_bfree - blocks))

    return on_tmpfs(place, calls, fill)


def really_full(place, calls, at):
    """Another user takes all but half of the blocks that the call would need, and at a new name all inodes."""
    free = []
    on_tmpfs(place, [*calls, calls[-1]], lambda _: free.append(os.statvfs(".").f_bfree))
    left = max(0, free[at] - free[at + 1]) // 2

    def fill(index):
        if index != at:
            return
        with open("../filler", "wb") as file:
            file.write(b"x" * BLOCK * (os.statvfs(".").f_bfree - left))
        for number in range(os.statvfs(".").f_ffree if calls[at][0] in NEW_NAMES else 0):
            os.mkdir(f"../{number}")

    return on_tmpfs(place, calls, fill)


if __name__ == "__main__":
    given = json.load(sys.stdin)
    if sys.argv[1] == "play":
        json.dump(play(given), sys.stdout)
    else:
        fill = {"real": really_full, "small": with_free_blocks}[sys.argv[1]]
        json.dump([fill(sys.argv[2], *pair) for pair in given], sys.stdout)
