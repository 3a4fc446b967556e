"""Builds the adapter with the C compiler, and keeps it in the user's cache under a hash of its source.

Each file appears through a rename. So parallel builds need no lock, and an interrupted one leaves nothing in use.
"""

import contextlib
import functools
import hashlib
import os
import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Final

from wal.common.system.sync import sync

SOURCE: Final = Path(__file__).parent
_LAUNCHER: Final = "launch"
_LIBRARY: Final = "adapter.so"
_FLAGS: Final = ("-std=gnu23", "-O2", "-g", "-pthread")
_LIBRARY_FLAGS: Final = ("-shared", "-fPIC", "-fvisibility=hidden", "-Wl,-z,now", "-ldl")
_COMPILERS: Final = ("cc", "gcc", "clang")


class BuildError(Exception):
    """The adapter cannot be built. The text says why, and what to do."""


def launcher() -> tuple[str, str]:
    """Return the words that start a program under the adapter, once that is built."""
    directory = _directory()
    return str(directory / _LAUNCHER), str(directory / _LIBRARY)


def build() -> None:
    """Build the adapter if it is missing. Raises `BuildError`."""
    if _is_built():
        return
    directory, compiler = _directory(), _compiler()
    try:
        directory.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="unfinished-", dir=directory) as place:
            parts = [str(path) for path in sorted(SOURCE.glob("*.c")) if path.stem != _LAUNCHER]
            _compile(compiler, Path(place, _LIBRARY), *parts, *_LIBRARY_FLAGS)
            _compile(compiler, Path(place, _LAUNCHER), str(SOURCE / f"{_LAUNCHER}.c"))
            for name in (_LIBRARY, _LAUNCHER):
                Path(place, name).replace(directory / name)
    except OSError as error:
        raise BuildError(
            f"its adapter cannot be built in {directory}: {error.strerror};"
            " set XDG_CACHE_HOME to a writable directory"
        ) from None


def _is_built() -> bool:
    return all(map(os.path.isfile, launcher()))


def _directory() -> Path:
    cache = Path(os.environ.get("XDG_CACHE_HOME", ""))
    cache = cache if cache.is_absolute() else Path(os.path.expanduser("~/.cache")).absolute()
    return cache / "raftdeck" / f"native-{_version()}"


@functools.cache
def _version() -> str:
    """Machines with different C libraries may share a home directory."""
    digest = hashlib.sha256(repr((_FLAGS, _LIBRARY_FLAGS)).encode())
    with contextlib.suppress(ValueError, OSError):
        digest.update(str(os.confstr("CS_GNU_LIBC_VERSION")).encode())
    for path in sorted(SOURCE.glob("*.[ch]")):
        digest.update(path.read_bytes())
    return digest.hexdigest()[:16]


def _compiler() -> list[str]:
    """$CC is not used: it often names a compiler for another target."""
    if found := next(filter(None, map(shutil.which, _COMPILERS)), None):
        return [found, *_FLAGS]
    raise BuildError(
        "its adapter is built with a C compiler, and there is no cc on PATH; install gcc or clang"
    )


def _compile(compiler: list[str], target: Path, *arguments: str) -> None:
    done = subprocess.run(
        [*compiler, "-o", str(target), *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        errors="replace",
        check=False,
    )
    if done.returncode or not target.exists():
        lines = [line for line in done.stderr.splitlines() if "error" in line.lower()]
        why = (lines or done.stderr.splitlines() or [f"exit code {done.returncode}"])[0]
        raise BuildError(
            f"{shlex.quote(compiler[0])} cannot build its adapter ({why});"
            " it needs a compiler for C23, such as GCC 16, and the headers of glibc and Linux,"
            " which Debian calls libc6-dev"
        )
    with target.open("rb") as file:
        sync(file.fileno())
