"""The scratch directory, and the setup and checks that run in it.

It lies in the system's temporary directory. Below the user's project, a tool such as git would find the project's
own files when those of the test are lost. The keeper of `raftdeck run` starts the commands, so no process of one
check survives into the next, and the directory disappears even if raftdeck is killed.
"""

import contextlib
import hashlib
import os
import shutil
import stat
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from multiprocessing import Pipe
from pathlib import Path
from typing import Final, NamedTuple, override

from cluster.common.closing import Closing
from cluster.common.exits import UnfitEnvironmentError
from cluster.common.text.plain import printable
from cluster.emulator.supervisor.children.environment import module_environment
from cluster.external.tracer import tree
from cluster.external.tracer.reuse import Shelf
from cluster.external.workdir.scripts import Scripts
from cluster.testing.chaos.command.orders import Ending, Start
from cluster.testing.crash.stacks import from_the_error_on
from wal.common.installation import PREFIX

HOME_VARIABLE: Final = "RAFTDECK_CWD"
_REDIRECTED: Final = 'cd "$1" && exec /bin/sh -c "$2" <"$3" >>"$4" 2>&1'
_TAIL_BYTES: Final = 4_096
_STACK_BYTES: Final = 1 << 20
"""An error is found if the stack after it is shorter."""
_TAIL_LINES: Final = 3
_LINE_CHARACTERS_MAX: Final = 200
_SHELF_BYTES_MAX: Final = 512 << 20
"""For the copies that one shelf keeps besides those in use; at most a 32nd of the free space."""


class Ran(NamedTuple):
    """How a line of the shell has ended, and its error or the last lines that it printed."""

    ending: Ending
    lines: list[str]


class Scratch(Closing):
    """A temporary `base` with raftdeck's files, and the program's `directory` in it."""

    def __init__(self) -> None:
        self.home = Path.cwd()
        self.base = Path(tempfile.mkdtemp(prefix="raftdeck-crash-")).resolve()
        self.directory = self.base / "dir"
        self.directory.mkdir()
        self.scripts = Scripts(self.home, self.directory)
        self._channel, far = Pipe()
        with far:
            arguments = [str(far.fileno()), str(self.base), str(self.base)]
            self._keeper = subprocess.Popen(
                [
                    sys.executable,
                    "-P",
                    "-m",
                    f"{PREFIX}cluster.testing.chaos.command.keeper",
                    *arguments,
                ],
                stdin=subprocess.DEVNULL,
                env=module_environment(),
                pass_fds=[far.fileno()],
                process_group=0,
            )

    def variables(self) -> dict[str, str]:
        """Return what raftdeck changes in the environment of the commands."""
        changed = {HOME_VARIABLE: str(self.home), "PWD": str(self.directory)}
        changed["PYTHONDONTWRITEBYTECODE"] = "1"  # else the first run would write files of its own
        for name in ("PATH", "PYTHONPATH"):
            before = os.environ.get(name, "")
            places = [str(self.home / x) for x in before.split(os.pathsep)] if before else []
            if name == "PYTHONPATH" and self.scripts.imports_from_home:
                places.append(str(self.home))
            if (after := os.pathsep.join(places)) != before:
                changed[name] = after
        if self.scripts.runs_java:
            changed["CLASSPATH"] = self.scripts.class_path(os.environ.get("CLASSPATH", "."))
        return changed

    def new_shelf(self, name: str) -> Shelf:
        """Return a place that keeps the large unchanged files between two states of the directory.

        It replaces an earlier one of that name.
        """
        tree.remove(self.base / name)
        free = shutil.disk_usage(self.base).free
        return Shelf(self.base / name, min(_SHELF_BYTES_MAX, free // 32))

    def run(self, line: str, stdin: bytes, limit_s: float) -> Ran:
        """Run a line of the shell in the directory, and end what it leaves running."""
        self.start(line, stdin, limit_s)
        return self.finish()

    def start(self, line: str, stdin: bytes, limit_s: float) -> None:
        """Begin a `run`. `fileno` becomes readable when the line has ended."""
        given, output = self.base / "stdin", self.base / "output"
        given.write_bytes(stdin)
        output.write_bytes(b"")
        command = ["/bin/sh", "-c", _REDIRECTED, "sh", str(self.directory), line]
        command += [str(given), str(output)]
        with contextlib.suppress(ConnectionError):  # `finish` reports it
            self._channel.send(Start(command, {**os.environ, **self.variables()}, 0, limit_s))

    def fileno(self) -> int:
        """Return the descriptor of the channel to the keeper."""
        return self._channel.fileno()

    def finish(self) -> Ran:
        """Wait for the line that was started."""
        try:
            ending, _ = self._channel.recv(), self._channel.recv()
        except TimeoutError:  # from the caller's alarm
            raise
        except EOFError, OSError:
            raise UnfitEnvironmentError("the process that runs the checks was killed") from None
        return Ran(ending, last_lines_of(self.base / "output"))

    @override
    def close(self) -> None:
        """End all processes, and remove the files."""
        self._channel.close()
        self._keeper.wait()
        tree.remove(self.base)


def last_lines_of(path: Path) -> list[str]:
    """Return the error in a file of output, or else its end, fit for a terminal."""
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - _STACK_BYTES))
        output = file.read()
    if (error := from_the_error_on(output)) is None:
        return last_lines(output)
    lines = _readable(error)
    return lines[:_TAIL_LINES] + lines[_TAIL_LINES:][-1:]


def last_lines(output: bytes) -> list[str]:
    """Return the end of an output, fit for a terminal, and without the carets of a traceback."""
    return _readable(output[-_TAIL_BYTES:])[-_TAIL_LINES:]


def _readable(output: bytes) -> list[str]:
    lines = [line.rstrip() for line in output.splitlines() if line.strip(b" \t^~")]
    return [printable(line)[:_LINE_CHARACTERS_MAX] for line in lines]


def content_digest(path: Path, _: os.stat_result) -> bytes:
    """Return a hash of a regular file's content."""
    digest = hashlib.sha256()
    for at, block in tree.content(path):
        digest.update(b"%d bytes at %d:" % (len(block), at))
        digest.update(block)
    return digest.digest()


def fingerprint(
    directory: Path, digest_of: Callable[[Path, os.stat_result], bytes] = content_digest
) -> bytes:
    """Return a hash of the names, links, contents and metadata in a tree, without the times."""
    digest, first_names = hashlib.sha256(), dict[int, str]()
    for path, status in tree.walk(directory):
        name = str(path.relative_to(directory))
        target = path.readlink() if stat.S_ISLNK(status.st_mode) else ""
        first = first_names.setdefault(status.st_ino, name)
        found = tree.metadata_of(path, status)
        looks = name, first, target, found.mode, found.owner, sorted(found.attributes.items())
        digest.update(ascii(looks).encode())
        if stat.S_ISREG(status.st_mode):
            digest.update(digest_of(path, status))
    return digest.digest()


def size_of(directory: Path) -> int:
    """Return the bytes that a tree takes on the disk."""
    return sum(512 * status.st_blocks for _, status in tree.walk(directory))


def own_size_of(directory: Path) -> int:
    """Return the bytes that the removal of a tree frees: without the files that also have a name elsewhere."""
    names, size = Counter[int](), 0
    for _, status in tree.walk(directory):
        names[status.st_ino] += 1
        if stat.S_ISDIR(status.st_mode) or names[status.st_ino] == status.st_nlink:
            size += 512 * status.st_blocks
    return size
