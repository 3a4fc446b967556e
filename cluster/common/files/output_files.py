"""Writes the output files of all commands, and destroys nothing but an earlier output of the same kind.

`open_output` is the only writer. A command that works first calls `check_output` before that, to refuse early.

Nothing in a CSV file says who wrote it. So such a file gets a mark in the last digits of its modification time, which
an edit makes invalid. Without the mark, a file that looks like an output is kept under another name.
"""

import contextlib
import filecmp
import glob
import io
import itertools
import os
import re
import shutil
import stat
import sys
import zlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import BinaryIO, Final, TextIO, override

from cluster.common.exits import UnfitEnvironmentError, UsageError
from cluster.common.files.output_kinds import PRIVATE, OutputKind
from wal.common.system.files import DESCRIPTORS, open_unnamed
from wal.common.system.sync import sync, sync_path

_HEAD_BYTES: Final = 4096
_STEM_MAX: Final = 50
"""Characters of a name in that of its draft. At 4 bytes each, they fit into the 255 of a file name."""
_MARK_PERIOD_NS: Final = 10_000_000
_LINKS_MAX: Final = 40
_STANDARD: Final = {"/dev/stdout": 1, "/dev/stderr": 2}

type Tell = Callable[[str], object]


def check_output(path: Path, kind: OutputKind, inputs: Iterable[Path] = ()) -> None:
    """Raise `CommandError` if `open_output` would refuse a path, or if it is one of the command's `inputs`."""
    with _errors(path):
        if kind.begins is None and os.path.lexists(path):
            raise UsageError(f"{path} already exists; remove it, or choose another name")
        if _is_stream(path, kind):
            return
        if path.exists():
            _check_existing(path, kind, inputs)
        directory = path.resolve().parent
        while kind.makes_directory and not directory.exists():
            directory = directory.parent
        if not (directory.is_dir() and os.access(directory, os.W_OK)):
            raise UnfitEnvironmentError(
                f"{path}: cannot be written: its directory does not exist, or is not writable"
            )


@contextlib.contextmanager
def open_output(
    path: Path, kind: OutputKind, *, grows: bool = False, tell: Tell = lambda _: None
) -> Iterator[BinaryIO]:
    """Yield a file that becomes `path` if the block succeeds. Until then, its `name` serves to read it back.

    A file that `grows` becomes `path` at once. A pipe, a device and `-` are written directly. `tell` learns
    where a replaced file is kept. Raises `CommandError`, also for an OSError of the block.
    """
    check_output(path, kind)
    with _errors(path):
        if _is_stream(path, kind):
            number = _descriptor_of(path)
            sys.stdout.flush()
            with open(path if number is None else os.dup(number), "wb") as file:
                yield file
            return
        target = path.resolve()
        if kind.makes_directory:
            target.parent.mkdir(parents=True, exist_ok=True)
        with _draft(target, kind) as (file, draft):
            if not grows:
                yield file
                check_output(path, kind)  # a file may have appeared meanwhile
            if kept := _install(file, draft, target, kind):
                tell(f"the earlier {path} is kept as {kept.name}")
            if grows:
                yield file


def write_output(
    path: Path, kind: OutputKind, content: str | bytes, *, tell: Tell = lambda _: None
) -> None:
    """Write all of a file with `open_output`."""
    with open_output(path, kind, tell=tell) as file:
        file.write(
            content.encode(errors="backslashreplace") if isinstance(content, str) else content
        )


def text_of(file: BinaryIO) -> TextIO:
    """Return a stream that passes text on to an output at once, and leaves it open."""
    return _Text(file, encoding="utf-8", errors="backslashreplace", write_through=True)


class _Text(io.TextIOWrapper):
    @override
    def close(self) -> None:
        """The file belongs to `open_output`."""


def temporary_name(path: Path) -> Path:
    """Return `.NAME.PID.tmp` beside a path, and remove such leftovers of other processes."""
    remove_leftovers(path)
    return path.with_name(f".{path.name[:_STEM_MAX]}.{os.getpid()}.tmp")


def remove_leftovers(path: Path) -> None:
    """Remove what killed processes have left under a `temporary_name` of a path."""
    import psutil

    prefix = f".{path.name[:_STEM_MAX]}."
    for left in path.parent.glob(f"{glob.escape(prefix)}*.tmp"):
        pid = left.name.removeprefix(prefix).removesuffix(".tmp")
        with contextlib.suppress(ValueError, OverflowError, OSError):  # it is somebody else's
            if not psutil.pid_exists(int(pid)):
                (shutil.rmtree if left.is_dir() else os.unlink)(left)


@contextlib.contextmanager
def _errors(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if isinstance(error, BrokenPipeError) and _descriptor_of(path) == 1:
            raise  # the reader of stdout has left; a command ends quietly
        text = f"{path}: cannot be written: {error.strerror or error}"
        raise UnfitEnvironmentError(text) from None


def _descriptor_of(path: Path) -> int | None:
    """Return the open file of this process that a path stands for. The shell may have opened it to append."""
    if str(path) == "-":
        return 1
    for _ in range(_LINKS_MAX):
        name = os.path.abspath(path)
        if found := re.fullmatch(r"/(?:dev|proc/self)/fd/(\d{1,9})", name):
            return int(found[1])
        if name in _STANDARD or not path.is_symlink():
            return _STANDARD.get(name)
        path = path.parent / path.readlink()
    return None


def _is_stream(path: Path, kind: OutputKind) -> bool:
    if kind.begins is None:
        return False
    return _descriptor_of(path) is not None or path.is_fifo() or path.is_char_device()


def _check_existing(path: Path, kind: OutputKind, inputs: Iterable[Path]) -> None:
    if not path.is_file():
        raise UsageError(f"{path} is not a file; give the name of a file")
    if any(one.exists() and one.samefile(path) for one in inputs):
        raise UsageError(f"{path} is an input of this command; choose another name for the output")
    with path.open("rb") as file:
        head = file.read(_HEAD_BYTES)
    if head and not _is_marked(path, kind) and not re.match(kind.begins or b"", head, re.DOTALL):
        raise UsageError(
            f"{path} already exists, and is not {kind.name} that raftdeck wrote;"
            " remove it, or choose another name"
        )
    if not os.access(path, os.W_OK):
        raise UnfitEnvironmentError(f"{path}: cannot be written: it is read-only")


@contextlib.contextmanager
def _draft(target: Path, kind: OutputKind) -> Iterator[tuple[BinaryIO, Path]]:
    """Yield a new file and its temporary name. With `O_TMPFILE` it lacks that name, so even SIGKILL leaves nothing."""
    draft = temporary_name(target)
    unnamed = open_unnamed(target.parent) if kind.mode == PRIVATE else None

    def opener(name: str, flags: int) -> int:
        return os.open(name, flags, kind.mode) if unnamed is None else unnamed

    try:
        name = draft if unnamed is None else DESCRIPTORS / str(unnamed)
        with open(name, "xb", opener=opener) as file:
            if target.exists():
                _inherit(file.fileno(), target.stat())
            yield file, draft
    finally:
        draft.unlink(missing_ok=True)


def _inherit(descriptor: int, old: os.stat_result) -> None:
    """Give a file the mode and the owners of another. A different group gets no access."""
    mode = stat.S_IMODE(old.st_mode)
    for owner in (-1, old.st_uid):
        with contextlib.suppress(OSError):  # only root can give a file away
            os.fchown(descriptor, owner, old.st_gid)
    is_same_group = os.fstat(descriptor).st_gid == old.st_gid
    with contextlib.suppress(PermissionError):  # FAT has no modes
        os.fchmod(descriptor, mode if is_same_group else mode & ~stat.S_IRWXG)


def _install(file: BinaryIO, draft: Path, target: Path, kind: OutputKind) -> Path | None:
    """Give a draft its name, durably. Return where the replaced file is kept."""
    file.flush()
    if kind.keeps == "unmarked":
        now_ns = os.fstat(file.fileno()).st_mtime_ns
        marked_ns = now_ns - (now_ns - _mark_ns(kind, file.tell())) % _MARK_PERIOD_NS
        with contextlib.suppress(OSError):  # without a mark, the next run keeps this file
            os.utime(file.fileno(), ns=(now_ns, marked_ns))
    sync(file.fileno())
    if not draft.exists():  # only with a directory descriptor does Python follow the link in /proc
        os.link(file.name, draft, src_dir_fd=file.fileno(), follow_symlinks=True)
    kept = _keep(target) if _must_keep(target, draft, kind) else None
    draft.replace(target)
    with contextlib.suppress(PermissionError):  # a directory that cannot be read cannot be synced
        sync_path(target.parent)
    return kept


def _must_keep(target: Path, draft: Path, kind: OutputKind) -> bool:
    if kind.keeps == "none" or not target.exists() or not target.stat().st_size:
        return False
    return not _is_marked(target, kind) and not filecmp.cmp(target, draft, shallow=False)


def _keep(target: Path) -> Path:
    """Give a file a second name, as `cp --backup=numbered` chooses it."""
    names = (target.with_name(f"{target.name}.~{number}~") for number in itertools.count(1))
    kept = next(name for name in names if not os.path.lexists(name))
    try:
        kept.hardlink_to(target)
    except OSError:  # not every file system has hard links
        target.rename(kept)
    return kept


def _mark_ns(kind: OutputKind, size: int) -> int:
    """An odd multiple of 100 ns, which NTFS can store, and which no coarser timestamp has by chance."""
    return (zlib.crc32(f"{kind.name} {size}".encode()) * 200 + 100) % _MARK_PERIOD_NS


def _is_marked(path: Path, kind: OutputKind) -> bool:
    status = path.stat()
    is_equal = status.st_mtime_ns % _MARK_PERIOD_NS == _mark_ns(kind, status.st_size)
    return kind.keeps == "unmarked" and is_equal
