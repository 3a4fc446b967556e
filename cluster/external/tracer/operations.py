"""Reads what a stopped thread is about to do, from its arguments and from `/proc`.

A file is recognised by its path or by its inode, because it may have a second name outside the directory. A call
that the kernel will refuse anyway (a closed descriptor, a missing directory, a bad address) is no operation.
"""

import errno
import mmap
import os
import re
import stat
import struct
from collections.abc import Callable, Sequence
from itertools import filterfalse
from typing import Final, NamedTuple

from cluster.external.tracer import tree
from cluster.external.tracer.calls import O_APPEND, O_CREAT, O_DSYNC, O_PATH, O_TMPFILE, O_TRUNC
from cluster.external.tracer.control_block import DoubtError
from cluster.external.tracer.journal import Notes
from cluster.external.tracer.mappings import PAGE, Mappings, shared_mappings
from cluster.external.tracer.outside import Outside
from cluster.external.tracer.records import NO_INODE, Inode, Kind, Operation, inode_of

Arguments = Sequence[int]

_CWD: Final = -100
_PATH_MAX: Final = 4096
_LINKS_MAX: Final = 40
_VECTORS_MAX: Final = 1024
_WRITE_BYTES_MAX: Final = 0x7FFF_F000
_RWF_SYNCS, _RWF_SYNC, _RWF_APPEND, _RWF_NOAPPEND = 2 | 4, 4, 16, 32
_KEEP_SIZE, _PUNCH_HOLE, _ZERO_RANGE = 1, 2, 16
_RENAME_EXCHANGE, _AT_REMOVEDIR, _RESOLVE_IN_ROOT, _PROT_WRITE = 2, 0x200, 0x10, 2
_MS_ASYNC, _MAP_ANONYMOUS, _MAP_SYNC = 1, 0x20, 0x80000
_DELETED: Final = " (deleted)"
_OWN_PROC: Final = re.compile(r"^/+(?:proc/+(?:thread-)?self|dev(?=/+fd/))(?=/)")
_REFUSED_ANYWAY: Final = (
    errno.ENOENT,
    errno.ENOTDIR,
    errno.ELOOP,
    errno.ENAMETOOLONG,
    errno.EFAULT,
)
_WRITTEN: Final = {
    "write": 0, "writev": 0, "pwrite": 0, "pwritev": 0, "pwritev2": 0, "sendfile": 0, "copy_file_range": 2,
    "splice": 2, "ftruncate": 0, "fallocate": 0,
}  # fmt: skip
"""The argument that holds the descriptor."""
_NAMED: Final[dict[str, tuple[Kind, int | None, int]]] = {
    "mkdir": ("mkdir", None, 0), "mkdirat": ("mkdir", 0, 1), "mknod": ("create", None, 0),
    "mknodat": ("create", 0, 1), "symlink": ("symlink", None, 1), "symlinkat": ("symlink", 1, 2),
    "link": ("link", None, 1), "linkat": ("link", 2, 3),
    "unlink": ("unlink", None, 0), "rmdir": ("rmdir", None, 0), "unlinkat": ("unlink", 0, 1),
}  # fmt: skip
"""The kind, the argument with the directory (None: the working directory), and the argument with the name."""


class Call(NamedTuple):
    """An `operation`, and what the tracer needs to note it."""

    operation: Operation
    """With a path that is absolute, it has no undo."""
    handle: str = ""
    """Data: a path through which the tracer can read the file."""
    length: int = 0
    """Data: the file's length."""
    files: tuple[Inode, ...] = ()
    """Sync: the files that it covers."""
    is_opaque: bool = False
    """Data: it may take any time, or what it changes is unknown. So the file counts as written back."""
    is_counted: bool = False
    """write: the call returns the number of bytes."""
    is_skippable: bool = False
    """Sync: it would succeed."""


class Reader:
    """Reads calls for one watched directory."""

    def __init__(
        self,
        root: str,
        notes: Notes,
        on_mapping: Callable[[str, str], None],
        *,
        outside: Outside,
        mappings: Mappings,
    ) -> None:
        """`on_mapping` gets a handle and the path of a file that is about to get a writable mapping."""
        self._root, self._prefix, self._notes = root, root + "/", notes
        self._on_mapping, self._outside, self._mapped = on_mapping, outside, mappings.files
        self._awaits_mprotect = False
        """Whether there has been a read-only mapping that could become writable."""

    def read(self, thread: int, name: str, arguments: Arguments) -> Call | None:
        """Return what a call does in the directory, if anything. Raises `DoubtError`, or OSError if it cannot tell."""
        try:
            if name in _WRITTEN:
                return self._data(thread, name, arguments)
            if name in ("bind", "connect"):
                if self._outside.lists_uses:
                    address = _memory(thread, arguments[1], min(arguments[2] & 0xFFFF, 128))
                    self._outside.addressed(address)
                return None
            if name in _NAMED:
                return self._name(thread, name, arguments)
            return self._other(thread, name, arguments)
        except OSError as error:
            if error.errno in _REFUSED_ANYWAY:
                return None
            raise

    def measures_ours(self, thread: int, name: str, subject: int) -> bool:
        """Tell whether a `statfs` or `fstatfs` names something in the directory."""
        try:
            if name == "fstatfs":
                return self._is_inside(os.readlink(_handle(thread, subject)))
            return self._is_inside(_followed(thread, _place(thread, _CWD, subject)))
        except OSError:  # the call changes nothing, so this is no reason for doubt
            return False

    def _other(self, thread: int, name: str, arguments: Arguments) -> Call | None:
        match name:
            case "fsync" | "fdatasync":
                return self._sync(thread, name, arguments[0])
            case "sync" | "syncfs":
                if name == "syncfs" and not self._is_our_file_system(thread, arguments[0]):
                    return None
                return Call(Operation("sync-all", "."), is_skippable=True)
            case "msync":
                return self._msync(thread, *arguments[:3])
            case "open" | "creat" | "openat" | "openat2":
                return self._open(thread, name, arguments)
            case "truncate":
                path = _followed(thread, _place(thread, _CWD, arguments[0]))
                return self._truncate(path, path, arguments[1])
            case "rename":
                return self._rename(thread, (_CWD, arguments[0], _CWD, arguments[1], 0))
            case "renameat" | "renameat2":
                flags = arguments[4] if name == "renameat2" else 0
                return self._rename(thread, (*arguments[:4], flags))
            case "mmap":
                if not arguments[3] & _MAP_ANONYMOUS and not _lacks_dax(thread, arguments):
                    self._mmap(thread, arguments[4], arguments[2])
                return None
            case "mprotect" | "pkey_mprotect":
                self._mprotect(thread, arguments[0], arguments[0] + arguments[1])
                return None
            case "ptrace":
                raise DoubtError("the program uses ptrace, which a watched program cannot")
        raise DoubtError("the program installs a seccomp listener, which could hide its syncs")

    def _is_inside(self, path: str) -> bool:
        return path.startswith(self._prefix) or path == self._root

    def _relative(self, path: str) -> str:
        return path[len(self._prefix) :] or "." if self._is_inside(path) else path

    def _file(self, handle: str, path: str) -> tuple[str, os.stat_result] | None:
        """Return the relative path and the status of a regular file that will change, if it is ours."""
        if path[0] != "/":  # a socket or a pipe
            return None
        status = os.stat(handle)
        if not stat.S_ISREG(status.st_mode):
            return None
        if self._is_inside(path) or self._is_noted(inode_of(status)):
            return self._relative(path.removesuffix(_DELETED)), status
        self._outside.written(path)
        return None

    def _is_noted(self, inode: Inode) -> bool:
        return inode in self._notes.files or inode in self._mapped

    # ---- data --------------------------------------------------------------------------------

    def _data(self, thread: int, name: str, arguments: Arguments) -> Call | None:
        descriptor = arguments[_WRITTEN[name]]
        handle = _handle(thread, descriptor)
        if name == "ftruncate":
            return self._truncate(handle, os.readlink(handle), arguments[1])
        if (file := self._file(handle, os.readlink(handle))) is None:
            return None
        (path, status), (position, flags) = file, _position_and_flags(thread, descriptor)
        length, mode = status.st_size, arguments[1]
        if name == "fallocate" and mode in (0, _KEEP_SIZE):
            end = 0 if mode else arguments[2] + arguments[3]
            return self._resize(handle, file, "allocate", max(length, end))
        operation = Operation("write", path, inode_of(status), is_synchronous=bool(flags & O_DSYNC))
        if name == "fallocate" and mode & ~_KEEP_SIZE in (_PUNCH_HOLE, _ZERO_RANGE):
            offset, size = arguments[2], arguments[3]
            size = max(0, min(size, length - offset)) if mode & _KEEP_SIZE else size
        elif name in ("fallocate", "splice"):
            return Call(operation, is_opaque=True, is_counted=name == "splice")
        else:
            offset, size = _span(thread, name, arguments, position)
            extra = arguments[5] if name == "pwritev2" else 0
            operation.is_synchronous |= bool(extra & _RWF_SYNCS)
            operation.is_data_only = flags & os.O_SYNC != os.O_SYNC and not extra & _RWF_SYNC
            if (flags & O_APPEND and not extra & _RWF_NOAPPEND) or extra & _RWF_APPEND:
                offset = length
        if not size or offset + size >= 1 << 63:
            return None
        operation.offset, operation.size = offset, size
        operation.growth = max(0, offset + size - length)
        return Call(operation, handle, length, is_counted=name != "fallocate")

    def _truncate(self, handle: str, path: str, size: int) -> Call | None:
        if not size:
            self._outside.emptied(path)
        return self._resize(handle, self._file(handle, path), "truncate", size)

    def _resize(
        self, handle: str, file: tuple[str, os.stat_result] | None, kind: Kind, size: int
    ) -> Call | None:
        if file is None or size >= 1 << 63:
            return None
        path, status = file
        growth = size - status.st_size
        operation = Operation(kind, path, inode_of(status), size=size, growth=growth)
        return Call(operation, handle, status.st_size)

    def _mmap(self, thread: int, descriptor: int, protection: int) -> None:
        if not self._is_inside(path := os.readlink(handle := _handle(thread, descriptor))):
            if os.path.isfile(path):
                self._outside.mapped(path, is_writable=bool(protection & _PROT_WRITE))
        elif os.path.isfile(handle) and _position_and_flags(thread, descriptor)[1] & os.O_RDWR:
            if protection & _PROT_WRITE:
                self._on_mapping(handle, self._relative(path.removesuffix(_DELETED)))
            else:
                self._awaits_mprotect = True

    def _mprotect(self, thread: int, low: int, high: int) -> None:
        if self._awaits_mprotect:  # reading the mappings is slow
            known = {number for _, number in self._mapped}
            for number, path, _, _ in shared_mappings(thread, low, high):
                if self._is_inside(path) and number not in known:
                    is_there = tree.inode_at(path)[1] == number  # or it has been removed
                    self._on_mapping(path if is_there else "", self._relative(path))

    # ---- syncs -------------------------------------------------------------------------------

    def _sync(self, thread: int, name: str, descriptor: int) -> Call | None:
        handle = _handle(thread, descriptor)
        status = os.stat(handle)
        try:
            path = os.readlink(handle).removesuffix(_DELETED)
        except OSError as error:
            raise DoubtError(f"the path of a synced file is unreadable: {error.strerror}") from None
        inode, is_directory = inode_of(status), stat.S_ISDIR(status.st_mode)
        if not (is_directory or stat.S_ISREG(status.st_mode)):
            return None
        if not (self._is_inside(path) or self._is_noted(inode) or self._is_named(inode)):
            return None
        operation = Operation("dir-sync" if is_directory else "sync", self._relative(path), inode)
        operation.is_data_only = name == "fdatasync"
        is_open = not _position_and_flags(thread, descriptor)[1] & O_PATH
        return Call(operation, files=(inode,), is_skippable=is_open)

    def _is_our_file_system(self, thread: int, descriptor: int) -> bool:
        """Tell whether a `syncfs` covers the directory. In doubt it does, because no sync may be missed."""
        if _position_and_flags(thread, descriptor)[1] & O_PATH:
            return False
        if self._is_inside(os.readlink(_handle(thread, descriptor))):
            return True
        root = os.open(self._root, O_PATH)
        try:
            ours, theirs = _file_system(os.getpid(), root), _file_system(thread, descriptor)
        finally:
            os.close(root)
        return ours == theirs or ours is None or theirs is None

    def _is_named(self, inode: Inode) -> bool:
        return any(
            inode in (name.operation.inode, *name.directories)
            or (name.operation.kind == "exchange" and inode == name.removed)
            for name in self._notes.names
        )

    def _msync(self, thread: int, address: int, size: int, flags: int) -> Call | None:
        """It covers its range of a file that is compared. Other files count as synced whole."""
        if address % PAGE or flags & _MS_ASYNC or not size:  # EINVAL, or nothing to do
            return None
        parts = shared_mappings(thread, address, address + size + -size % PAGE)
        paths = {part.inode_number: part.path for part in parts}
        files = [inode for inode in (*self._notes.files, *self._mapped) if inode[1] in paths]
        inside = [path for path in paths.values() if self._is_inside(path)]
        files += map(tree.inode_at, inside)
        if not files:
            return None
        path = inside[0] if inside else paths[files[0][1]]
        operation = Operation("sync", self._relative(path), files[0], is_mapped=True)
        operation.is_data_only = True
        if len(paths) == 1 and files[0] in self._mapped:
            operation.offset = min(part.start for part in parts)
            operation.size = max(part.end for part in parts) - operation.offset
        return Call(operation, files=tuple(files))

    # ---- names -------------------------------------------------------------------------------

    def _open(self, thread: int, name: str, arguments: Arguments) -> Call | None:
        directory, text, flags = (
            (_CWD, *arguments[:2]) if name in ("open", "creat") else arguments[:3]
        )
        if name == "creat":
            flags = O_CREAT | O_TRUNC
        elif name == "openat2":
            flags, _, resolve = struct.unpack("3Q", _memory(thread, flags, 24))
            if flags & (O_CREAT | O_TRUNC) and resolve & _RESOLVE_IN_ROOT:
                return None  # its path has other rules, so the change survives
        if flags & O_PATH or not flags & (O_CREAT | O_TRUNC | O_TMPFILE):
            return None
        path = _followed(thread, _place(thread, directory, text))
        if flags & O_TMPFILE:
            nameless = Call(Operation("create", self._relative(path)), is_opaque=True)
            return nameless if self._is_inside(path) else None
        if os.path.lexists(path):
            call = self._truncate(path, path, 0) if flags & O_TRUNC else None
            return call if call and call.length else None
        if flags & O_CREAT and self._is_inside(path):
            return Call(Operation("create", self._relative(path)))
        if flags & O_CREAT:
            self._outside.named(path)
        return None

    def _name(self, thread: int, name: str, arguments: Arguments) -> Call | None:
        kind, directory, text = _NAMED[name]
        if name == "unlinkat" and arguments[2] & _AT_REMOVEDIR:
            kind = "rmdir"
        path = _place(thread, _CWD if directory is None else arguments[directory], arguments[text])
        if not self._is_inside(path):
            if kind != "mkdir" or not os.path.lexists(path):  # `mkdir -p` tries every parent
                self._outside.named(path)
            return None
        status = tree.status_at(path)
        if (status is not None) != (kind in ("unlink", "rmdir")):
            return None
        operation = Operation(kind, path if path == self._root else self._relative(path))
        if status is not None:
            if stat.S_ISDIR(status.st_mode) != (kind == "rmdir"):
                return None
            operation.inode = inode_of(status)
            operation.growth = -status.st_size if kind == "unlink" else 0
        return Call(operation)

    def _rename(self, thread: int, arguments: Arguments) -> Call | None:
        paths = [_place(thread, *arguments[:2]), _place(thread, *arguments[2:4])]
        if any(self._prefix.startswith(path + "/") for path in paths):
            raise DoubtError("the program renames the watched directory itself")
        if not self._is_inside(paths[1]) and os.path.isfile(paths[0]):
            self._outside.written(paths[1])
        for path in filterfalse(self._is_inside, paths):
            self._outside.named(path)
        inode = tree.inode_at(paths[0])
        if not any(map(self._is_inside, paths)) or inode in (NO_INODE, tree.inode_at(paths[1])):
            return None
        kind: Kind = "exchange" if arguments[4] & _RENAME_EXCHANGE else "rename"
        source, target = map(self._relative, paths)
        return Call(Operation(kind, target, inode, source=source))


def _signed(argument: int) -> int:
    """Return an argument of the C type `int`, whose upper half may hold anything."""
    return ((argument & 0xFFFF_FFFF) ^ 0x8000_0000) - 0x8000_0000


def _lacks_dax(thread: int, arguments: Sequence[int]) -> bool:
    """Tell whether the kernel will refuse an `mmap` with MAP_SYNC, by which a database looks for persistent memory."""
    if not arguments[3] & _MAP_SYNC or not os.path.isfile(handle := _handle(thread, arguments[4])):
        return False
    try:
        with open(handle, "rb", 0) as file:
            mmap.mmap(file.fileno(), 1, arguments[3] & (_MAP_SYNC | 3), mmap.PROT_READ).close()
    except (OSError, ValueError) as error:  # ValueError: the file is empty
        return getattr(error, "errno", 0) == errno.EOPNOTSUPP
    return False


def _handle(thread: int, descriptor: int) -> str:
    return f"/proc/{thread}/fd/{descriptor & 0xFFFF_FFFF}"


def _read(path: str, size: int, offset: int = 0) -> bytes:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.pread(descriptor, size, offset)
    finally:
        os.close(descriptor)


def _position_and_flags(thread: int, descriptor: int) -> tuple[int, int]:
    words = _read(f"/proc/{thread}/fdinfo/{descriptor & 0xFFFF_FFFF}", 64).split()
    return int(words[1]), int(words[3], 8)


def _file_system(thread: int, descriptor: int) -> bytes | None:
    """Return the device of a descriptor's mount. `stat` would give each subvolume of btrfs another one."""
    mount = _read(f"/proc/{thread}/fdinfo/{descriptor & 0xFFFF_FFFF}", 128).split()[5]
    with open(f"/proc/{thread}/mountinfo", "rb") as mounts:
        return next((words[2] for words in map(bytes.split, mounts) if words[0] == mount), None)


def _memory(thread: int, address: int, size: int, least: int | None = None) -> bytes:
    """Return up to `size` bytes of a thread's memory. Fewer than `least` (by default, all) are a bad address."""
    try:
        content = _read(f"/proc/{thread}/mem", size, address & (1 << 56) - 1)  # arm64 has tags
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        content = b""
    if len(content) < (size if least is None else least):
        raise OSError(errno.EFAULT, os.strerror(errno.EFAULT))
    return content


def _span(thread: int, name: str, arguments: Arguments, position: int) -> tuple[int, int]:
    """Return where a write begins, and how many bytes it writes at most."""
    offset, size = position, arguments[2]
    if name in ("sendfile", "copy_file_range"):
        source, pointer = arguments[1:3] if name == "sendfile" else arguments[:2]
        size = arguments[3 if name == "sendfile" else 4]
        status = os.stat(handle := _handle(thread, source))
        # A pipe or a file in /proc has content, although its size is 0.
        if status.st_size or (stat.S_ISREG(status.st_mode) and os.statvfs(handle).f_blocks):
            start = _offset_at(thread, pointer, _position_and_flags(thread, source)[0])
            size = max(0, min(size, status.st_size - start))
        if name == "copy_file_range":
            offset = _offset_at(thread, arguments[3], position)
    elif name.startswith("p") and arguments[3] != (1 << 64) - 1:
        offset = arguments[3]
    if "writev" in name:
        count = min(size, _VECTORS_MAX)
        size = sum(struct.unpack(f"{2 * count}Q", _memory(thread, arguments[1], 16 * count))[1::2])
    return offset, min(size, _WRITE_BYTES_MAX)


def _offset_at(thread: int, pointer: int, position: int) -> int:
    return int.from_bytes(_memory(thread, pointer, 8), "little") if pointer else position


def _place(thread: int, directory: int, pointer: int) -> str:
    """Return the absolute path that a call names. Only its last part may be a symbolic link."""
    text = os.fsdecode(_memory(thread, pointer, _PATH_MAX, 1).partition(b"\0")[0])
    if not text:
        raise OSError(errno.ENOENT, os.strerror(errno.ENOENT))
    base = f"/proc/{thread}/cwd" if _signed(directory) == _CWD else _handle(thread, directory)
    return _resolved(thread, base, text)


def _resolved(thread: int, base: str, text: str) -> str:
    if text.startswith("/"):
        own = _OWN_PROC.sub(f"/proc/{thread}", text)
        path = own if own != text else f"/proc/{thread}/root{text}"
    else:
        path = f"{base}/{text}"
    parent, _, last = path.rstrip("/").rpartition("/")
    try:
        descriptor = os.open(parent, O_PATH | os.O_DIRECTORY)
    except PermissionError:
        os.readlink(
            f"/proc/{thread}/cwd"
        )  # raises if the process is closed to us, and not the path
        raise OSError(errno.ENOENT, os.strerror(errno.ENOENT)) from None
    try:
        return os.path.normpath(os.path.join(os.readlink(f"/proc/self/fd/{descriptor}"), last))
    finally:
        os.close(descriptor)


def _followed(thread: int, path: str) -> str:
    """Follow the symbolic links in the last part of a path."""
    for _ in range(_LINKS_MAX):
        if not os.path.islink(path):
            return path
        path = _resolved(thread, os.path.dirname(path), os.readlink(path))
    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
