"""Creates `.venv` with exactly the versions in `requirements.lock`.

Theory of operation. A stamp inside `.venv` records what the environment was made from: the lock,
the package data in pyproject.toml, the environment's own interpreter (implementation, major and
minor version, machine) and the path of the checkout, because an environment cannot be moved. If the
stamp matches, `ensure` returns at once. It does not matter which `python3` runs this file.
Otherwise `ensure` locks `.venv.lock`, checks again (another run may have finished), builds a new
environment, and writes the stamp last. So an interrupted set-up leaves no stamp and is repeated.

crcmod exists only as source code. Its build tools are in the lock too and are installed first, so
that no step downloads packages that are not in the lock.

This file uses only the standard library and syntax of Python 3.6, so that an old Python can at
least say which version is needed.
"""

import contextlib
import fcntl
import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Dict, Iterable, Iterator, List, NoReturn, Optional, Sequence

PYTHON_MIN = (3, 11)
PYTHON_NAMES = ("python3.12", "python3.13", "python3.11", "python3.14", "python3")
ROOT = Path(__file__).resolve().parent.parent
# In an activated environment, sys.executable is a link that goes when the environment is rebuilt.
_PYTHON = os.path.realpath(sys.executable)
VENV = ROOT / ".venv"
LOCK = ROOT / "requirements.lock"
STAMP = VENV / ".raftdeck-stamp"
BUILD_BACKENDS = ("packaging", "setuptools", "wheel")  # what crcmod's sdist is built with
EXIT_UNFIT = 4  # the environment is unfit, as everywhere in raftdeck
OUTPUT_LINES_MAX = 15  # of a failed installer, shown to the user

_IDENTITY = (
    "import os, sys; print(sys.implementation.name, sys.version_info[:2], os.uname().machine)"
)

_UNREACHABLE = re.compile(
    r"NewConnectionError|Failed to establish|Temporary failure in name|Max retries|timed? ?out"
    r"|Connection (refused|reset)|ProxyError|dns error|error sending request|Failed to fetch"
    r"|client error \(Connect\)|No matching distribution|Could not find a version",
    re.IGNORECASE,
)


class SetupError(Exception):
    """The environment could not be created. The text says why, and what to do."""


def say(text: str) -> None:
    """Print a line of progress to stderr, since stdout belongs to the program that the user started."""
    print("raftdeck: " + text, file=sys.stderr, flush=True)


def require_python(script: str, arguments: Sequence[str]) -> None:
    """Return if this Python is new enough. Otherwise start `script` again with a newer one.

    Raises `SetupError` if there is none.
    """
    if sys.version_info[:2] >= PYTHON_MIN:
        return
    for name in PYTHON_NAMES:
        path = shutil.which(name)
        if path is not None and _is_new_enough(path):
            os.execv(path, [path, script, *arguments])
    raise SetupError(
        "Python 3.11 or newer is needed; this is Python %s (%s), and none of %s is a newer one. "
        "Install one, or put it first on PATH."
        % (platform.python_version(), sys.executable, ", ".join(PYTHON_NAMES))
    )


def fail(text: str) -> NoReturn:
    """Exit with the code for an unfit environment."""
    say("error: " + text)
    raise SystemExit(EXIT_UNFIT)


def ensure() -> Path:
    """Return the environment's interpreter. Create the environment first, if necessary.

    This takes less than a second if the stamp matches. Raises `SetupError`.
    """
    if _is_ready():
        return interpreter_of(VENV)
    if not LOCK.is_file():
        raise SetupError("%s is missing; this checkout is incomplete" % LOCK)
    with _exclusive():
        if not _is_ready():
            started = time.monotonic()
            _build()
            say("ready in %.1f s" % (time.monotonic() - started))
    return interpreter_of(VENV)


def interpreter_of(environment: Path) -> Path:
    """Return the path of an environment's interpreter."""
    return environment / "bin" / "python"


def child_environment(environment: Path = VENV) -> Dict[str, str]:
    """Return the environment variables for a program in `environment`, without settings of other Pythons.

    The program may store bytecode. Otherwise each node that it starts would compile all modules again.
    """
    variables = dict(os.environ)
    for name in (
        "PYTHONPATH", "PYTHONHOME", "PYTHONSTARTUP", "PYTHONDONTWRITEBYTECODE", "__PYVENV_LAUNCHER__",
    ):  # fmt: skip
        variables.pop(name, None)
    variables["VIRTUAL_ENV"] = str(environment)
    variables["PATH"] = os.pathsep.join(
        [str(environment / "bin"), variables.get("PATH", os.defpath)]
    )
    return variables


def find_uv() -> Optional[str]:
    """Return the path of uv, unless it is missing or only a pyenv shim that does not work."""
    uv = shutil.which("uv")
    if uv is None:
        return None
    answer = subprocess.run([uv, "--version"], capture_output=True, check=False)
    return uv if answer.returncode == 0 else None


def lock_entries(text: str) -> Dict[str, str]:
    """Return the entries of a lock by name, each with its marker and hashes."""
    entries: Dict[str, str] = {}
    name = ""
    for line in text.splitlines(keepends=True):
        if line.startswith("#") or line.lstrip().startswith("#") or not line.strip():
            continue
        if not line[0].isspace():
            name = re.split(r"[=\s;\[]", line, maxsplit=1)[0].lower()
            entries[name] = ""
        entries[name] += line
    return entries


def make_environment(environment: Path, uv: Optional[str]) -> None:
    """Create an empty environment with uv or venv."""
    if uv is not None:
        command = [uv, "venv", "--quiet", "--no-project", "--python", _PYTHON]
        _run([*command, str(environment)], "could not make an environment")
        return
    hint = "could not make an environment (on Debian and Ubuntu: apt install python3-venv)"
    # Only the main environment has pip. It also installs packages into other environments.
    pip = [] if environment == VENV else ["--without-pip"]
    _run([_PYTHON, "-m", "venv", *pip, str(environment)], hint)


def install_locked(environment: Path, names: Iterable[str], uv: Optional[str]) -> None:
    """Install the named entries of the lock and check their hashes. The build tools of crcmod come first."""
    entries = lock_entries(LOCK.read_text(encoding="utf-8"))
    backends = [entries[name] for name in BUILD_BACKENDS]
    rest = [entries[name] for name in names if name not in BUILD_BACKENDS]
    for requirements in (backends, rest):
        listing = environment / "requirements.txt"
        listing.write_text("".join(requirements), encoding="utf-8")
        arguments = ["--require-hashes", "--no-build-isolation", "-r", str(listing)]
        install(environment, arguments, uv)
        listing.unlink()


def install(environment: Path, arguments: Sequence[str], uv: Optional[str]) -> None:
    """Run one `install` without resolving dependencies, because the lock has them all."""
    _run([*_installer(environment, "install", uv), "--no-deps", *arguments], "could not install")


def uninstall(environment: Path, names: Sequence[str], uv: Optional[str]) -> None:
    """Remove packages from an environment."""
    confirm = [] if uv is not None else ["--yes"]
    _run([*_installer(environment, "uninstall", uv), *confirm, *names], "could not uninstall")


def _installer(environment: Path, verb: str, uv: Optional[str]) -> List[str]:
    python = str(interpreter_of(environment))
    if uv is not None:
        return [uv, "pip", verb, "--quiet", "--python", python]
    pip = [str(interpreter_of(VENV)), "-m", "pip", "--quiet", "--disable-pip-version-check"]
    return [*pip, "--retries", "2", "--python", python, verb]


def _is_new_enough(path: str) -> bool:
    question = "import sys; sys.exit(sys.version_info[:2] < (%d, %d))" % PYTHON_MIN
    silent = subprocess.DEVNULL  # not capture_output, which Python 3.6 lacks
    return subprocess.call([path, "-c", question], stdout=silent, stderr=silent) == 0


def _stamp() -> str:
    """Return the stamp for the current environment. Raises OSError if its interpreter does not run."""
    import tomllib  # here, because this file must load on older interpreters

    python = [str(interpreter_of(VENV)), "-I", "-S", "-c", _IDENTITY]
    answer = subprocess.run(python, capture_output=True, check=False)
    if answer.returncode != 0:
        raise OSError("%s does not run" % python[0])
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    package = repr((project["build-system"], project["project"], project["tool"]["hatch"]))
    digest = hashlib.sha256()
    recipe = (LOCK.read_bytes(), Path(__file__).read_bytes(), package.encode())
    places = project["tool"]["hatch"]["build"]["targets"]["wheel"]["force-include"]
    copied = [path.read_bytes() for place in places for path in sorted(ROOT.glob(place + "/*.py"))]
    for part in (*recipe, *copied, answer.stdout, str(ROOT).encode()):
        digest.update(part + b"\0")
    return digest.hexdigest() + "\n"


def _is_ready() -> bool:
    try:
        return STAMP.read_text(encoding="ascii") == _stamp()
    except OSError:
        return False


@contextlib.contextmanager
def _exclusive() -> Iterator[None]:
    # The lock file is not inside .venv, because a build deletes that directory. The installer inherits
    # the lock. So if only this process is killed, the next set-up still waits for the installer.
    try:
        descriptor = os.open(str(ROOT / ".venv.lock"), os.O_RDWR | os.O_CREAT, 0o644)
    except OSError as error:
        raise SetupError("cannot write to the checkout %s: %s" % (ROOT, error.strerror)) from None
    os.set_inheritable(descriptor, True)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say("another run is setting up this checkout; waiting for it")
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _build() -> None:
    uv = find_uv()
    if uv is not None:
        try:
            _build_with(uv)
        except SetupError as error:
            # uv does not read pip's configuration, which may name a mirror.
            say("uv failed, trying venv and pip: %s" % error)
            _build_with(None)
    else:
        _build_with(None)
    STAMP.write_text(_stamp(), encoding="ascii")


def _build_with(uv: Optional[str]) -> None:
    tool = "uv" if uv is not None else "venv and pip"
    names = list(lock_entries(LOCK.read_text(encoding="utf-8")))
    say("making .venv with %s (Python %s)" % (tool, platform.python_version()))
    if VENV.exists() or VENV.is_symlink():
        _remove(VENV)
    make_environment(VENV, uv)
    say("installing %d locked packages" % len(names))
    install_locked(VENV, names, uv)
    install(VENV, ["--no-build-isolation", "--editable", "."], uv)


def _remove(path: Path) -> None:
    if path.is_symlink() or path.is_file():
        path.unlink()
        return
    # Delete the stamp first, so that an interrupted deletion leaves no environment that looks ready.
    with contextlib.suppress(FileNotFoundError):
        (path / STAMP.name).unlink()
    shutil.rmtree(str(path))


def _run(command: Sequence[str], failure: str) -> None:
    """Run an installer in the checkout. Its output is shown only if it fails."""
    answer = subprocess.run(
        list(command),
        cwd=str(ROOT),
        env=child_environment(),
        close_fds=False,  # the installer inherits the lock, see _exclusive
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        universal_newlines=True,
        errors="replace",
        check=False,
    )
    if answer.returncode == 0:
        return
    lines = answer.stdout.strip().splitlines()[-OUTPUT_LINES_MAX:]
    text = "%s (%s ended with %d)\n" % (failure, Path(command[0]).name, answer.returncode)
    text += "\n".join("    " + line for line in lines)
    if _UNREACHABLE.search(answer.stdout):
        text += (
            "\nThe package index cannot be reached. Check the network and the proxy variables, or set a "
            "mirror in PIP_INDEX_URL (pip) or UV_DEFAULT_INDEX (uv). Then run this again."
        )
    raise SetupError(text)
