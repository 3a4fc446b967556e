"""Checks that another host has the same copy of a user's program.

raftdeck cannot know which files a program loads, so it cannot send it. It compares the files that the command
names, and all code near them. A host may lack the latter, because a program that needs a missing file fails.
"""

import contextlib
import hashlib
import os
import socket
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cluster.common.exits import UsageError
from cluster.external.workdir.mirror import CODE_SUFFIXES
from cluster.external.workdir.outputs import is_output
from cluster.testing.sim.campaigns.programs import GuestProfile

ENTRIES_MAX: Final = 20_000
BYTES_MAX: Final = 128 << 20
"""Limits of the search for nearby code. A host hashes it for each chunk of seeds, in at most about 0.3 s."""


@dataclass(frozen=True, slots=True)
class Manifest:
    """The SHA-256 of a program's files, by absolute path. None stands for a file that cannot be read."""

    named: dict[str, bytes | None]
    nearby: dict[str, bytes | None]
    warnings: tuple[str, ...] = ()

    @classmethod
    def of(cls, profile: GuestProfile) -> Manifest:
        """Hash the files on this machine."""
        command, here = profile.command, Path(profile.command.directory)
        program, *arguments = command.arguments
        words = [*arguments, *(word.partition("=")[2] for word in arguments)]
        files = [here / word for word in words if os.path.isfile(here / word)]
        # An interpreter belongs to the host's system, and may be another build.
        is_installed = not os.path.isfile(here / profile.words[0])
        is_interpreter = is_installed and any(file.suffix in CODE_SUFFIXES for file in files)
        named = {} if is_interpreter else {program: _digest(program)}
        named |= {str(file): _digest(file) for file in files if not is_output(file)}
        roots = [x.resolve().parent for x in (files if is_installed else [Path(program), *files])]
        roots += [here, *(here / x for x in (command.python_path or "").split(os.pathsep))]
        nearby, size = dict[str, bytes | None](), 0
        for count, path in enumerate(_entries(roots)):
            is_code = os.path.isfile(path) and (
                path.suffix in CODE_SUFFIXES or os.access(path, os.X_OK)
            )
            size += path.stat().st_size if is_code else 0
            if count >= ENTRIES_MAX or size > BYTES_MAX:
                text = (
                    f"too many files are near the program, so the comparison with the hosts stopped at {path};"
                    " run the program from a directory of its own"
                )
                return cls(named, nearby, (text,))
            if is_code and str(path) not in named:
                nearby[str(path)] = _digest(path)
        return cls(named, nearby)

    def check(self) -> None:
        """Raise `UsageError` if this host has another version of a file, or lacks a named one."""
        for path, expected in (self.named | self.nearby).items():
            found = _digest(path)
            if found != expected and (found or path in self.named):
                what = "a different copy of" if found else "no"
                raise UsageError(f"{socket.gethostname()} has {what} {path}; copy it to every host")


def _entries(roots: Iterable[Path]) -> Iterator[Path]:
    """Walk breadth first, so that a limit drops the farthest files. Skip hidden ones and virtual environments."""
    waiting, seen = deque(roots), set[str]()
    while waiting:
        directory = waiting.popleft()
        real = os.path.realpath(directory)
        if real not in seen and not os.path.exists(directory / "pyvenv.cfg"):
            seen.add(real)
            for path in sorted(directory.glob("[!.]*")):
                yield path
                if os.path.isdir(path):
                    waiting.append(path)


def _digest(path: str | Path) -> bytes | None:
    with contextlib.suppress(OSError), open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").digest()
    return None
