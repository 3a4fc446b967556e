"""Writes the output files of all commands, without destroying an existing file.

`open_output` is the only writer. A command that works first calls `check_output` before that, to refuse early.

Nothing in a file says reliably who wrote or edited it. So an existing file is kept as `FILE.~1~`, or under the next
unused number, unless it is empty or equal to the new one. `OutputKind.if_exists` names the exceptions.
"""

import contextlib
import filecmp
import glob
import io
import os
import re
import shutil
import stat
import sys
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO, Final, TextIO, override

from cluster.common.exits import UnfitEnvironmentError, UsageError
from cluster.common.files.output_kinds import PRIVATE, OutputKind
from wal.common.system.files import DESCRIPTORS, open_unnamed
from wal.common.system.sync import sync, sync_path

_STEM_MAX: Final = 50
"""Characters of a name in that of its draft. At 4 bytes each, they fit into the 255 of a file name."""
_NAME_BYTES_MAX: Final = 255
_LINKS_MAX: Final = 40
_STANDARD_DESCRIPTORS: Final = {"/dev/stdout": 1, "/dev/stderr": 2}

type Tell = Callable[[str], object]


def check_output(path: Path, kind: OutputKind, inputs: Iterable[Path] = ()) -> None:
    """Raise `CommandError` if `open_output` would refuse a path, or if it is one of the command's `inputs`."""
    with _as_command_errors(path):
        if kind.if_exists == "refuse" and os.path.lexists(path):
            raise UsageError(f"{path} already exists; remove it, or choose another name")
        if _is_stream(path, kind):
            return
        if path.exists():
            _check_existing(path, inputs)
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
    with _as_command_errors(path):
        if _is_stream(path, kind):
            descriptor = _descriptor_of(path)
            sys.stdout.flush()
            with open(path if descriptor is None else os.dup(descriptor), "wb") as file:
                yield file
            return
        target = path.resolve()
        if kind.makes_directory:
            target.parent.mkdir(parents=True, exist_ok=True)
        with _draft(target, kind) as (file, draft):
            if not grows:
                yield file
                check_output(path, kind)  # a file may have appeared meanwhile
            if backup := _install(file, draft, target, kind):
                # The target of a link, and so its backup, may be in another directory.
                tell(
                    f"the earlier {path} is kept as {backup if path.is_symlink() else backup.name}"
                )
            if grows:
                yield file


def write_output(
    path: Path, kind: OutputKind, content: str | bytes, *, tell: Tell = lambda _: None
) -> None:
    """Write all of a file with `open_output`."""
    if isinstance(content, str):
        content = content.encode(errors="backslashreplace")
    with open_output(path, kind, tell=tell) as file:
        file.write(content)


class RewrittenOutput:
    """A file that one command writes again and again, such as a JUnit report after each run.

    The command's own earlier versions get no backup. Any other content does, also an edit between two writes.
    """

    def __init__(self, path: Path, kind: OutputKind, tell: Tell) -> None:
        self._path = path
        self._kind = kind
        self._tell = tell
        self._last_content: bytes | None = None

    def write(self, content: bytes) -> None:
        """Replace the whole file. Raises `CommandError`."""
        kind = replace(self._kind, if_exists="update") if self._is_unchanged() else self._kind
        write_output(self._path, kind, content, tell=self._tell)
        self._last_content = content

    def _is_unchanged(self) -> bool:
        """Tell whether the file still has the content of the last `write`."""
        with _as_command_errors(self._path):
            if self._last_content is None or _is_stream(self._path, self._kind):
                return False
            return self._path.is_file() and self._path.read_bytes() == self._last_content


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
    for leftover in path.parent.glob(f"{glob.escape(prefix)}*.tmp"):
        pid = leftover.name.removeprefix(prefix).removesuffix(".tmp")
        with contextlib.suppress(ValueError, OverflowError, OSError):  # it is somebody else's
            if not psutil.pid_exists(int(pid)):
                if leftover.is_dir():
                    shutil.rmtree(leftover)
                else:
                    leftover.unlink()


@contextlib.contextmanager
def _as_command_errors(path: Path) -> Iterator[None]:
    """Turn an OSError of the block into a `CommandError` that names the output."""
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
        if name in _STANDARD_DESCRIPTORS or not path.is_symlink():
            return _STANDARD_DESCRIPTORS.get(name)
        path = path.parent / path.readlink()
    return None


def _is_stream(path: Path, kind: OutputKind) -> bool:
    """Tell whether a path is written directly: an open descriptor, a pipe or a device."""
    if kind.if_exists == "refuse":
        return False
    return _descriptor_of(path) is not None or path.is_fifo() or path.is_char_device()


def _check_existing(path: Path, inputs: Iterable[Path]) -> None:
    """Raise `CommandError` unless an existing path is a writable file that the command does not read."""
    if not path.is_file():
        raise UsageError(f"{path} is not a file; give the name of a file")
    if any(source.exists() and source.samefile(path) for source in inputs):
        raise UsageError(f"{path} is an input of this command; choose another name for the output")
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
            yield file, draft
    finally:
        draft.unlink(missing_ok=True)


def _copy_permissions(descriptor: int, old: os.stat_result) -> None:
    """Give a file the mode and the owners of another. A different group gets no access."""
    mode = stat.S_IMODE(old.st_mode)
    for owner in (-1, old.st_uid):
        with contextlib.suppress(OSError):  # only root can give a file away
            os.fchown(descriptor, owner, old.st_gid)
    is_same_group = os.fstat(descriptor).st_gid == old.st_gid
    with contextlib.suppress(PermissionError):  # FAT has no modes
        os.fchmod(descriptor, mode if is_same_group else mode & ~stat.S_IRWXG)


def _install(file: BinaryIO, draft: Path, target: Path, kind: OutputKind) -> Path | None:
    """Rename a draft to its target, durably. Return the backup of the replaced file, if it needed one."""
    file.flush()
    sync(file.fileno())
    if not draft.exists():  # only with a directory descriptor does Python follow the link in /proc
        os.link(file.name, draft, src_dir_fd=file.fileno(), follow_symlinks=True)
    backup = None
    if kind.if_exists != "update" and _would_lose_content(target, draft):
        # The old mode leaves with the old content. It may let others read, and was not chosen for ours.
        backup = _back_up(target)
    elif target.exists():
        _copy_permissions(file.fileno(), target.stat())
    draft.replace(target)
    with contextlib.suppress(PermissionError):  # a directory that cannot be read cannot be synced
        sync_path(target.parent)
    return backup


def _would_lose_content(target: Path, draft: Path) -> bool:
    """Tell whether the target exists, is not empty, and differs from the draft."""
    if not target.exists() or target.stat().st_size == 0:
        return False
    filecmp.clear_cache()  # the cache trusts modification times, which two quick writes can share
    return not filecmp.cmp(target, draft, shallow=False)


def _back_up(target: Path) -> Path:
    """Give a file the first unused backup name, and return that name.

    With a hard link, the file also stays under its own name until the new one replaces it.
    """
    number = 1
    while True:
        backup = _backup_name(target, number)
        number += 1
        if os.path.lexists(backup):
            continue
        try:
            backup.hardlink_to(target)
        except FileExistsError:  # another command has just taken this name
            continue
        except OSError:  # not every file system has hard links
            target.rename(backup)
        return backup


def _backup_name(target: Path, number: int) -> Path:
    """Return `FILE.~N~`, as `cp --backup=numbered` does. FILE is shortened if the name would be too long."""
    stem = target.name
    suffix = f".~{number}~"
    while len(os.fsencode(stem + suffix)) > _NAME_BYTES_MAX:
        stem = stem[:-1]
    return target.with_name(stem + suffix)
