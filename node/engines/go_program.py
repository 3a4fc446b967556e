"""Builds the program in `go/`, which runs BadgerDB for nodes and benches: `python -m node.engines.go_program`.

It is kept in the user's cache under a hash of its source, so each version is built once. The command that starts a
cluster builds it, before any timeout begins. The processes of a cluster only look it up.
"""

import fcntl
import hashlib
import os
import platform
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from node.exits import NodeExit, StartError
from wal.common.extras import NO_INSTALL
from wal.common.system.sync import sync

SOURCE: Final = Path(__file__).with_name("go")
NEEDS_GO: Final = "BadgerDB needs Go 1.27 or newer"
_HOW_TO_INSTALL: Final = "install it from https://go.dev/dl, and add it to PATH"
_GO_MIN: Final = 21
"""From this minor version on, Go itself fetches the compiler that `go.mod` names."""
_SETTINGS: Final = {
    "CGO_ENABLED": "0", "GO111MODULE": "on", "GOWORK": "off", "GOOS": "", "GOARCH": "",
    "GOFLAGS": "-mod=readonly -buildvcs=false -trimpath",
}  # fmt: skip
"""They replace the user's settings for other projects. Those for proxies and caches stay."""


class BuildError(StartError):
    """The program does not exist and cannot be built. The text is one line."""

    def __init__(self, text: str) -> None:
        super().__init__(NodeExit.USAGE, text)


def program_path() -> Path:
    """Return the program's path in the user's cache directory, whether or not it is built yet.

    The path contains a hash of the platform and the Go source, so a changed source gets a new build.
    """
    digest = hashlib.sha256(f"{sys.platform} {platform.machine()}".encode())
    for path in [*sorted(SOURCE.glob("*.go")), SOURCE / "go.mod", SOURCE / "go.sum"]:
        digest.update(path.read_bytes())
    cache = Path(os.environ.get("XDG_CACHE_HOME", ""))
    # The variable is unset, or holds a relative path, which the XDG specification says to ignore.
    if not cache.is_absolute():
        cache = Path.home() / ".cache"
    return cache / "raftdeck" / f"go-{digest.hexdigest()[:16]}" / "raftdeck-badger"


def built_program() -> Path:
    """Return the program, and build it first if it is missing. Raises `BuildError`.

    Of several callers, one builds and the others wait. A build that is interrupted leaves no program.
    """
    program = program_path()
    if program.exists():
        return program
    # The processes of a cluster must not build it, because a build would outlast their timeouts.
    if os.environ.get(NO_INSTALL):
        command = shlex.join([sys.executable, "-m", f"{__package__}.go_program"])
        raise BuildError(f"{NEEDS_GO}, and its program is not built yet; run: {command}")
    go = find_go()
    try:
        program.parent.mkdir(parents=True, exist_ok=True)
        with program.with_name("lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            # Another process may have built the program while this one waited for the lock.
            if not program.exists():
                _build(go, program)
    except OSError as error:
        raise BuildError(
            f"cannot build BadgerDB in {program.parent}: {error.strerror};"
            " set XDG_CACHE_HOME to a writable directory"
        ) from None
    return program


def find_go() -> str:
    """Return the path of a Go that can build the program. Raises `BuildError`."""
    if (go := shutil.which("go")) is None:
        raise BuildError(f"{NEEDS_GO}, which is not installed; {_HOW_TO_INSTALL}")
    version = _run(go, "env", "GOVERSION", cwd=Path("/")).stdout.strip()
    minor = version.removeprefix("go1.").partition(".")[0]
    # `_GO_MIN` is below the version that the program needs, because such a Go downloads the newer compiler itself.
    if minor.isdecimal() and int(minor) < _GO_MIN:
        raise BuildError(f"{NEEDS_GO}, but {go} is {version}; {_HOW_TO_INSTALL}")
    return go


def _build(go: str, program: Path) -> None:
    """Build the program under a temporary name, then sync and rename it."""
    sys.stderr.write("building BadgerDB with Go; this takes about a minute, and happens once\n")
    unfinished = program.with_name(f"unfinished-{os.getpid()}")  # `go` may outlive a killed caller
    try:
        done = _run(go, "build", "-o", str(unfinished), ".", cwd=SOURCE)
        if done.returncode:
            lines = done.stderr.splitlines()
            # The message is one line. So skip Go's progress lines, and quote only the first two others.
            errors = [line.strip() for line in lines if "go: downloading" not in line]
            cause = " ".join(errors[:2]) or f"{go} ended with {done.returncode}"
            raise BuildError(
                f"cannot build BadgerDB: {cause};"
                f" {NEEDS_GO}, and the first build downloads modules (see `go env GOPROXY`)"
            )
        with unfinished.open("rb") as file:
            sync(file.fileno())
        unfinished.rename(program)
    finally:
        unfinished.unlink(missing_ok=True)


def _run(*command: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    """Run a Go command with the build settings in `_SETTINGS`, and capture its output. The caller checks the result."""
    return subprocess.run(
        command,
        cwd=cwd,
        env=os.environ | _SETTINGS,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        errors="replace",
        check=False,
    )


if __name__ == "__main__":
    os.environ.pop(NO_INSTALL, None)
    try:
        sys.stdout.write(f"{built_program()}\n")
    except BuildError as failure:
        sys.exit(str(failure))
