"""The current directory of a user's program during a test: a mirror of the user's, which no later run sees.

Maelstrom gives a node no directory, so programs keep their state in files such as `state-n0.json`. In the user's own
directory, such a file would reach the next run, and raftdeck could not tell it from a file of the user. So the nodes of
a run share a temporary directory. It has copies of what a program might change (small files and small directories),
and links to the rest (code, and whatever is large). Its parents have only links, so that `../config.json` works too.

The user gets the files that the command line names (see `outputs`), and is told of the others.
Where a mirror would break the program or cost too much, the program runs in the user's directory.
"""

import contextlib
import logging
import os
import re
import shutil
import stat
from collections import ChainMap, deque
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import lru_cache
from itertools import islice
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cluster.common.text.plain import printable
from cluster.external.maelstrom.program import Command
from cluster.external.tracer import tree
from cluster.external.workdir.outputs import (
    Version,
    deliver,
    is_output,
    locked,
    original_of,
    version_of,
)
from cluster.external.workdir.scripts import Scripts
from wal.common.system import clock

CODE_SUFFIXES: Final = frozenset((
    ".py", ".js", ".mjs", ".cjs", ".ts", ".rb", ".sh", ".pl", ".pm", ".lua", ".php", ".clj", ".ex", ".exs",
    ".beam", ".go", ".rs", ".java", ".class", ".jar", ".dll", ".so", ".wasm",
))  # fmt: skip
_TOP: Final = "raftdeck-cwd"
"""The mirror's path is this name, followed by the user's path. The adapters for Python and WASI rely on that."""
_FILE_BYTES_MAX: Final = 1 << 20
_BYTES_MAX: Final = 8 << 20
_COPIES_MAX: Final = 200
"""Of files and directories. With these limits, a mirror takes milliseconds, and each seed can have a new one."""
_ENTRIES_MAX: Final = 64
"""A directory with more entries gets a link."""
_LINKS_MAX: Final = 500
"""Of a directory above the user's with more entries, such as /tmp, only a few get links."""
_HOME_ENTRIES_MAX: Final = 2000
"""A directory with more entries gets no mirror, which would take longer than a seed."""
_LAUNCHER: Final = re.compile(
    r"\b(go|cargo|uv|poetry|pipenv|pdm|hatch|pixi|coverage|dotnet|lein|stack|cabal|mix|swift|zig|docker|podman)"
    r"\s+([-+]\S+\s+)*run\b|\b(mvnw?|gradlew?|sbt)\s"
)
"""These tools take the current directory for the project. They tie builds and environments to its path."""
_OWN_PATH: Final = re.compile(
    rb"__(file|dir)(__|name)|import\.meta|argv\[0\]|sys\.path\[0\]|\$\{?0|BASH_SOURCE",
    re.IGNORECASE,
)
_CURRENT_PATH: Final = re.compile(
    rb"""cwd\b|getwd|\bPWD\b|[.(`]pwd\b|curdir|relpath|relative(_to)?\(|([Pp]ath|path\.resolve)\((["']\.?["'])?\)"""
)
"""A script that matches both may compare its own path with the current directory."""
_BETWEEN_PATHS: Final = re.compile(r"""[\s=,:;<>|&"']+""")
_HIDDEN: Final = "note: the program does not see what earlier runs wrote to {}; to make a file an input, touch it"
_NAMES_SHOWN: Final = 20
_SCRIPT_BYTES: Final = 8 << 10
_OF_TOOLS: Final = frozenset((".git", "__pycache__", "node_modules"))
_MARKS_OF_TOOLS: Final = frozenset(("pyvenv.cfg", "CACHEDIR.TAG"))

_Stamp = tuple[int, ...] | None


class Mirror:
    """The mirror of a command's directory. The caller removes `place` at the end, without following links."""

    def __init__(self, command: Command, place: Path, without: Collection[str] = ()) -> None:
        """`without` are paths of files, relative to the user's directory, that the program shall not see."""
        self._home, self._top = Path(command.directory), place.resolve() / _TOP
        self._without = {self._home / name for name in without}
        words = " ".join([*command.arguments, *map(self._shell_code, command.arguments[:2])])
        self._is_used = not _LAUNCHER.search(words) and len(_names(self._home)) <= _HOME_ENTRIES_MAX
        self._named = set(re.findall(r"(?:\.\./)+([^/:\s]+)", f"{words} {command.python_path}"))
        """What the command names above the user's directory."""
        self._outputs = self._paths_in(command.arguments[1:]) - {self._home, *self._home.parents}
        """The user gets what the program writes at or below these paths."""
        named = self._paths_in([*command.arguments, words])
        self._scripts = {x for x in named if self._home in x.parents and _compares_paths(x)}
        """These run as copies in the mirror."""
        # What a script writes beside itself reaches the user, wherever the script runs.
        self._outputs |= {script.parent for script in self._scripts}
        self._stamps: dict[Path, dict[Path, _Stamp]] = {self._home: {}}
        """For the user's directory and each of its parents: the copies that were made for it."""
        self._seen: dict[Path, Version] = {}
        """The versions of the user's named files that the run began with."""
        self._may_deliver = False
        """False after a delivery, and after Ctrl-C in `restore`, whose partial copies look like written files."""
        self.path = self._place_of(self._home)
        self._made_ns = clock.time_ns()
        self.restore()

    def entered(self, command: Command) -> Command:
        """Return the command as it runs in the mirror."""
        if not self._is_used:
            return command
        # With its own path, a script finds its modules, and a traceback names the user's file.
        arguments = Scripts(self._home, Path(os.devnull)).in_words(command.arguments)
        copies = {str(script): str(self._place_of(script)) for script in self._scripts}
        arguments = [copies.get(os.path.normpath(word), word) for word in arguments]
        return replace(command, arguments=tuple(arguments), directory=str(self.path))

    def restore(self) -> bool:
        """Undo what a program has changed, and tell whether there was anything. The directory keeps its inode."""
        if not self._is_used:
            return False
        self._may_deliver = False
        levels, is_changed = [*reversed(self._home.parents), self._home], False
        for level, inner in zip(levels, [*levels[1:], None], strict=True):
            if not self._stamps.get(level) or self._has_changed(level):
                is_changed = True
                _empty(self._place_of(level), but=inner and self._place_of(inner))
                with locked(self._home) if self._outputs else contextlib.nullcontext():
                    copies = self._link_siblings(inner) if inner else self._fill()
                for path in filter(Path.is_dir, copies):
                    os.utime(path, (0, 0))  # so that a change within the clock's tick shows too
                self._stamps[level] = {path: _stamp(path) for path in copies}
        self._may_deliver = True
        return is_changed

    def deliver(self) -> None:
        """Give the user the written files that the command names. Call it before a `restore` or at the end."""
        if not self._outputs or self._without or not self._may_deliver:
            return
        self._may_deliver = False
        for path in filter(self._is_for_user, self._written()):
            try:
                with locked(self._home):
                    warning = deliver(self._place_of(path), path, self._seen.get(path))
            except OSError as error:
                warning = f"cannot write the program's file {path}: {error.strerror}"
            if warning:
                _warn_once(printable(warning))

    def announce_hidden(self, say: Callable[[str], object]) -> None:
        """Name the results of earlier commands that the program does not see. Call it before the first run."""
        copied = ("/" / x.relative_to(self._top) for x in self._stamps[self._home])
        paths = {*self._seen, *(x / name for x in copied for name in _names(x))}
        if names := [os.path.relpath(x, self._home) for x in paths if is_output(x)]:
            say(_HIDDEN.format(listed_files(names)))

    @property
    def has_written(self) -> bool:
        """Whether a program has written a file."""
        return any(self._written())

    def undelivered(self) -> list[str]:
        """Return the other written files, relative to the user's directory."""
        return [os.path.relpath(x, self._home) for x in self._written() if not self._is_for_user(x)]

    def changed_copies(self) -> list[str]:
        """Return the user's files whose copies a program has changed, relative to the user's directory."""
        stamps = self._stamps[self._home].items()
        changed = (
            path for path, was in stamps if was and stat.S_ISREG(was[0]) and _stamp(path) != was
        )
        return [str(path.relative_to(self.path)) for path in changed]

    def changed_originals(self) -> list[str]:
        """Return the data files of the user's directory that have changed since the mirror was made.

        A program reaches them through a link, or by the path of its script. Our own output does not count.
        """
        ours = [tree.status_at(f"/dev/fd/{fd}") and os.fstat(fd).st_ino for fd in (1, 2)]
        found = (
            (x, tree.status_at(x)) for x in _entries(self._home) if x.suffix not in CODE_SUFFIXES
        )
        return [
            path.name
            for path, status in found
            if status and stat.S_ISREG(status.st_mode) and status.st_ino not in ours
            if status.st_mtime_ns > self._made_ns and not is_output(path)
        ]

    def keep_written(self, target: Path) -> None:
        """Copy the files that a program has made or changed, such as its logs. Raises OSError."""
        stamps = self._stamps[self._home]
        for path, status in tree.walk(self.path):
            if stat.S_ISREG(status.st_mode) and stamps.get(path) != _stamp(path):
                kept = target / path.relative_to(self.path)
                kept.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, kept)

    def _has_changed(self, level: Path) -> bool:
        return any(_stamp(path) != stamp for path, stamp in self._stamps[level].items())

    def _written(self) -> Iterator[Path]:
        """Yield the user's path for each file that a program has made or changed."""
        if not (levels := list(filter(self._has_changed, self._stamps))):
            return
        stamps, top = ChainMap(*self._stamps.values()), self._place_of(min(levels))
        with contextlib.suppress(OSError):  # a program that still runs has removed a directory
            for path, status in tree.walk(top):
                is_written = stat.S_ISREG(status.st_mode) and stamps.get(path) != _stamp(path)
                if is_written and path.parent.name != "__pycache__":
                    yield "/" / path.relative_to(self._top)

    def _is_for_user(self, path: Path) -> bool:
        return not self._outputs.isdisjoint((path, *path.parents))

    def _paths_in(self, words: Iterable[str]) -> set[Path]:
        """Return all that may be a path, as in `x`, `--log=x`, `-ox` and `sh -c './node 2>x'`."""
        names = {name for word in words for name in (word, *_BETWEEN_PATHS.split(word))}
        names |= {name[2:] for name in names if re.match(r"-\w", name)}
        return {Path(os.path.normpath(self._home / name)) for name in names}

    def _place_of(self, path: Path) -> Path:
        return Path(f"{self._top}{path}")

    def _shell_code(self, word: str) -> str:
        """Return the commands at the beginning of a shell script; empty for any other word."""
        with contextlib.suppress(OSError):
            if os.path.isfile(path := self._home / word):
                with path.open("rb") as file:
                    text = os.fsdecode(file.read(_SCRIPT_BYTES))
                if path.suffix == ".sh" or re.match(r"#!.*\b(ba|da|k|z)?sh\b", text):
                    return re.sub(r"(?m)^\s*#.*", "", text)
        return ""

    def _link_siblings(self, inner: Path) -> list[Path]:
        names, place = _names(inner.parent), self._place_of(inner.parent)
        if len(names) > _LINKS_MAX:
            files = _files(inner.parent)[:_LINKS_MAX] if inner == self._home else []
            names = list({*files, *self._named.intersection(names)})
        copies = [place]
        for name in set(names) - {inner.name}:
            if name in self._named:
                path = inner.parent / name
                self._seen[path] = version_of(path)
                if is_output(path):
                    if original := original_of(path):
                        shutil.copy2(original, place / name)
                        copies.append(place / name)
                    continue
            os.symlink(os.path.join(inner.parent, name), os.path.join(place, name))
        self._place_of(inner).mkdir(exist_ok=True)
        return copies

    def _fill(self) -> list[Path]:
        """Work breadth first, so that the limits strike the farthest files."""
        copies, room, waiting = [self.path], _BYTES_MAX, deque(_entries(self._home))
        while waiting:
            if (path := waiting.popleft()) in self._without:
                continue
            place, size = self._place_of(path), _size_to_copy(path)
            original = original_of(path) or path
            if self._is_for_user(path):
                self._seen[path] = version_of(path)
            can_copy = len(copies) < _COPIES_MAX and not _may_hold_secrets(path)
            must_copy = original != path or path in self._scripts
            if must_copy or (can_copy and size is not None and size <= room):
                with contextlib.suppress(FileNotFoundError):  # another program has removed it
                    shutil.copy2(original, place)
                    room -= place.stat().st_size
            elif any(path in x.parents for x in self._scripts) or (
                can_copy and self._is_for_data(path)
            ):
                place.mkdir()
                waiting += _entries(path)
            else:
                place.symlink_to(path)
                continue
            copies.append(place)
        return copies

    def _is_for_data(self, path: Path) -> bool:
        if (
            os.path.islink(path)
            or not os.path.isdir(path)
            or not os.access(path, os.R_OK | os.X_OK)
        ):
            return False
        if path.name in _OF_TOOLS or path.name.startswith("raftdeck-") or path in self._top.parents:
            return False
        entries = list(
            islice(filter(original_of, map(path.joinpath, _names(path))), _ENTRIES_MAX + 1)
        )
        return len(entries) <= _ENTRIES_MAX and not any(
            entry.suffix in CODE_SUFFIXES or entry.name in _MARKS_OF_TOOLS for entry in entries
        )


def listed_files(names: Collection[str]) -> str:
    """Return the first few names for a message."""
    more = " and more" if len(names) > _NAMES_SHOWN else ""
    return printable(", ".join(sorted(names)[:_NAMES_SHOWN])) + more


@lru_cache(maxsize=64)
def _warn_once(text: str) -> None:
    logging.getLogger(__name__).warning("warning: %s", text)


def _compares_paths(path: Path) -> bool:
    """Tell whether it is a script that asks for its own path and for that of the current directory."""
    with contextlib.suppress(OSError, ValueError):  # most words are no files
        status = path.lstat()
        if stat.S_ISREG(status.st_mode) and status.st_size <= _FILE_BYTES_MAX:
            code = path.read_bytes()
            if b"\0" not in code and (path.suffix in CODE_SUFFIXES or code.startswith(b"#!")):
                return bool(_OWN_PATH.search(code) and _CURRENT_PATH.search(code))
    return False


def _names(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)
    except OSError:  # the user may only pass through it
        return []


def _files(directory: Path) -> list[str]:
    with os.scandir(directory) as entries:
        return sorted(x.name for x in entries if x.is_file(follow_symlinks=False))


def _entries(directory: Path) -> list[Path]:
    """Return the user's own entries in a fixed order, with the hidden ones last."""
    names = sorted(_names(directory), key=lambda name: (name.startswith("."), name))
    return list(filter(original_of, map(directory.joinpath, names)))


def _may_hold_secrets(path: Path) -> bool:
    """Tell whether it is hidden, and either in the home directory or a directory that only its owner may enter."""
    if not path.name.startswith(".") or not (status := tree.status_at(path)):
        return False
    is_private = stat.S_ISDIR(status.st_mode) and not status.st_mode & (stat.S_IRWXG | stat.S_IRWXO)
    return is_private or os.path.realpath(path.parent) == os.path.realpath(os.path.expanduser("~"))


def _size_to_copy(path: Path) -> int | None:
    """Return None unless it is a small file with data."""
    with contextlib.suppress(OSError):
        status = path.lstat()
        is_data = path.suffix not in CODE_SUFFIXES and not status.st_mode & stat.S_IXUSR
        is_file = stat.S_ISREG(status.st_mode) and os.access(path, os.R_OK)
        if is_data and is_file and status.st_size <= _FILE_BYTES_MAX:
            return status.st_size
    return None


def _stamp(path: Path) -> _Stamp:
    status = tree.status_at(path)
    return status and (status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns)


def _empty(directory: Path, but: Path | None) -> None:
    """A program may have replaced either directory by a link, which must not be followed."""
    if directory.is_symlink() or not directory.is_dir():
        directory.unlink(missing_ok=True)
        directory.mkdir()
    directory.chmod(0o700)
    for path in list(directory.iterdir()):
        if path != but or path.is_symlink() or not path.is_dir():
            tree.remove(path)
