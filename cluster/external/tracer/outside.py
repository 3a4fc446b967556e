"""Finds data that a program keeps outside the watched directory, where no cut reaches it.

Theory of operation. Programs also write logs and temporary files elsewhere, and neither a name nor a mode tells a log
from a write-ahead log. What does is their use: a file is data if one life of the program writes it, and a later life
reads it. So the tracer lists the outside files that get written, and asks inotify about them in the next life. It
does not stop the program for reads, which would be far too slow. Pid files, locks and caches are read back too, and
are known by their names, unless the owner wants `all_files`.

On request it also lists all *uses* of what other programs could share: outside files and names, ports and named sockets.
"""

import contextlib
import ctypes
import errno
import os
import re
import socket
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from cluster.external.tracer.all_files import read_paths, wants_all_files
from wal.common.system import libc

LIST: Final = "outside"
"""The file in the side directory that has the paths, each ended by a zero byte."""
PATHS_MAX: Final = 512
"""Beyond this the older half is forgotten. With 25 nodes, that is well below the usual limit of inotify's watches."""
_CACHES: Final = r"__pycache__|\.cache|node-compile-cache|hsperfdata_[^/]+|wasmtime/modules"
_NO_DATA: Final = re.compile(
    rf"""^/(proc|sys)/ | ^/dev/shm/[^/]+$ | \ \(deleted\)$
    | /({_CACHES})/
    | [./](pid|lock|lck|LOCK)$ | \.(pyc|so|jar|jsa|class)$""",
    re.VERBOSE,
)
_NO_FILE: Final = re.compile(r"^/(proc|sys)/| \(deleted\)$")
_USES: Final = "uses"
_MADE_FOR_SHARING: Final = re.compile(rf"^/(proc|sys)/|^/dev/log$|/({_CACHES}|nscd|userdb)/")
_IN_ACCESS: Final = 1
_IN_ONESHOT: Final = 0x8000_0000
_EVENT: Final = struct.Struct("iIII")


def written(side: Path) -> list[str]:
    """Return the outside files that the program has written and left."""
    return list(filter(os.path.isfile, read_paths(side / LIST)))


@contextlib.contextmanager
def watching_reads(side: Path, on_read: Callable[[str], None]) -> Iterator[None]:
    """Report each of the `written` files that any process reads during the block. Raises OSError."""
    with contextlib.ExitStack() as stack:

        def close_later(descriptor: int) -> None:
            stack.callback(os.close, descriptor)

        files = Outside(side, on_read, close_later)
        files.begin_life()
        yield
        files.poll()


def ask_for_uses(side: Path) -> None:
    """Let the next tracer of this side directory list the uses."""
    (side / _USES).touch()


def uses(side: Path) -> set[str]:
    """Return the paths that the program has written, made or removed outside, and its addresses, such as "port 80"."""
    return set(read_paths(side / _USES))


class Outside:
    """The tracer's knowledge of outside files. Every method raises OSError if it cannot follow them."""

    def __init__(
        self, side: Path, on_data: Callable[[str], None], on_open: Callable[[int], None]
    ) -> None:
        """`on_data` gets the path of each file that is data, and `on_open` a descriptor that calls for `poll`."""
        self._list, self._on_data, self._on_open = side / LIST, on_data, on_open
        self._written = dict.fromkeys(read_paths(self._list))
        self._uses, self._used = side / _USES, set[str]()
        self.lists_uses = self._uses.exists()
        self._left_out = _NO_FILE if wants_all_files(side) else _NO_DATA
        self._outputs: set[str] = set()
        self._earlier: dict[str, int] = {}
        """The files of earlier lives, with the numbers of their watches."""
        self._inotify = -1

    def ignore_output(self, pid: int) -> None:
        """Leave out the stdout and stderr that a new process has inherited. raftdeck itself reads those."""
        for descriptor in (1, 2):
            with contextlib.suppress(OSError):  # it is closed, or the process has ended
                self._outputs.add(os.readlink(f"/proc/{pid}/fd/{descriptor}"))

    def begin_life(self) -> None:
        """From now on, a read of what has been written so far shows data."""
        self.poll()
        for path in self._written:
            if self._inotify < 0:
                self._inotify = _call("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)
                self._on_open(self._inotify)
            try:
                mask = ctypes.c_uint32(_IN_ACCESS | _IN_ONESHOT)
                watch = _call("inotify_add_watch", self._inotify, os.fsencode(path), mask)
            except OSError as error:
                if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.EACCES):
                    raise
            else:
                self._earlier[path] = watch

    def poll(self) -> None:
        """Report the files of earlier lives that have been read."""
        with contextlib.suppress(BlockingIOError):  # there is no further event
            while self._earlier:
                events = _EVENT.iter_unpack(os.read(self._inotify, 256 * _EVENT.size))
                read = {watch for watch, mask, _, _ in events if mask & _IN_ACCESS}
                for path in [path for path, watch in self._earlier.items() if watch in read]:
                    del self._earlier[path]
                    self._on_data(path)

    def written(self, path: str) -> None:
        """Note a regular file that is about to change."""
        self._note_use(path)
        if path in self._written or path in self._outputs or self._left_out.search(path):
            return
        self._written[path] = None
        if len(self._written) > PATHS_MAX:
            self._written = dict.fromkeys(list(self._written)[PATHS_MAX // 2 :])
            self._list.write_bytes(b"".join(os.fsencode(x) + b"\0" for x in self._written))
        else:
            with self._list.open("ab") as file:
                file.write(os.fsencode(path) + b"\0")

    def named(self, path: str) -> None:
        """Note a name that is about to be made or removed. A link or an empty file can connect programs too."""
        self._note_use(path)

    def addressed(self, address: bytes) -> None:
        """Note the `sockaddr` of a `bind` or a `connect`. Port 0 and a relative path are private."""
        family, rest = struct.unpack_from("H", address.ljust(2))[0], address[2:]
        if family in (socket.AF_INET, socket.AF_INET6) and (port := int.from_bytes(rest[:2])):
            self._note_use(f"port {port}")
        elif family == socket.AF_UNIX and rest.startswith(b"/"):
            self._note_use(os.fsdecode(rest.partition(b"\0")[0]))
        elif family == socket.AF_UNIX and rest.startswith(b"\0"):
            self._note_use("the socket " + os.fsdecode(rest.rstrip(b"\0").replace(b"\0", b"@")))

    def _note_use(self, name: str) -> None:
        if self.lists_uses and name not in self._used and not _MADE_FOR_SHARING.search(name):
            self._used.add(name)
            with self._uses.open("ab") as file:
                file.write(os.fsencode(name) + b"\0")

    def emptied(self, path: str) -> None:
        """Note a file that is about to lose all that earlier lives wrote."""
        self._earlier.pop(path, None)

    def mapped(self, path: str, *, is_writable: bool) -> None:
        """Note a shared mapping of a regular file. inotify sees no access to it."""
        if self._earlier.pop(path, None) is not None:
            self._on_data(path)
        if is_writable:
            self.written(path)


def _call(name: str, *arguments: object) -> int:
    function = libc.find(name)
    assert function is not None, f"Linux has {name}"
    if (result := int(function(*arguments))) < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{name}: {os.strerror(number)}")
    return result
