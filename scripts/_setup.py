"""Creates `.venv` and adds packages to it, in the versions of `requirements.lock`.

Theory of operation. `ensure` compares the requested packages with those in the environment, and installs
the difference while it holds `.venv.lock`. It removes no package. Two files in `.venv` hold its state:

    .raftdeck-stamp      the interpreter, a digest of the lock and of raftdeck's package data, and the
                         packages that are only for other platforms. If the digest differs, installed
                         packages get their locked versions, and raftdeck's metadata is written again.
    .raftdeck-pending    the packages that are being installed. After an interruption they may be
                         incomplete, so the next run that needs them installs them again.

An environment is replaced only if it cannot work: its interpreter has changed or is too old, or the checkout has moved.
It does not matter which `python3` runs this file.

crcmod exists only as source code, and so does the locked lz4 for Python 3.15. Their build tools are in
the lock too and are installed first, so that no step downloads packages that are not in the lock.

This file uses only the standard library and syntax of Python 3.6, so that an old Python can at
least say which version is needed.
"""

import contextlib
import fcntl
import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, Dict, Iterable, Iterator, List, NoReturn, Optional, Sequence, Set

PYTHON_MIN = (3, 14)
PYTHON_NAMES = ("python3.14", "python3.15", "python3")
ROOT = Path(__file__).resolve().parent.parent
# In an activated environment, sys.executable is a link that goes when the environment is rebuilt.
_PYTHON = os.path.realpath(sys.executable)
VENV = ROOT / ".venv"
LOCK = ROOT / "requirements.lock"
STAMP = VENV / ".raftdeck-stamp"
PENDING = VENV / ".raftdeck-pending"
ALWAYS = (
    "kafka",
    "threads",  # the simulator imports gevent inside a node, where nothing can be installed
    "pytest",
    "pytest-timeout",  # pyproject.toml sets its option, also for a user's test in this checkout
    "hatchling",
    "editables",
)  # for the README's examples, and to build raftdeck
BUILD_BACKENDS = ("packaging", "setuptools", "setuptools-scm", "vcs-versioning", "wheel")
COMPILED = frozenset({"lz4"})  # the locked version has no wheel for Python 3.15
EXIT_UNFIT = 4  # the environment is unfit, as everywhere in raftdeck
OUTPUT_LINES_MAX = 15  # of a failed installer, shown to the user

_PIP = ("-m", "pip", "--quiet", "--disable-pip-version-check", "--retries", "2")
_IDENTITY = "import os, sys; print('python%d.%d' % sys.version_info[:2], sys.implementation.name, os.uname().machine)"

_UNREACHABLE = re.compile(
    r"NewConnectionError|Failed to establish|Temporary failure in name|Max retries|timed? ?out"
    r"|Connection (refused|reset)|ProxyError|dns error|error sending request|Failed to fetch"
    r"|client error \(Connect\)|No matching distribution|Could not find a version",
    re.IGNORECASE,
)
_NO_COMPILER = re.compile(
    r"command .{0,80}cc'? failed|No such file or directory: '\S*cc'|Python\.h: No such file"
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
        "Python 3.14 or newer is needed; this is Python %s (%s), and none of %s is a newer one. "
        "Install one, or put it first on PATH."
        % (platform.python_version(), sys.executable, ", ".join(PYTHON_NAMES))
    )


def fail(text: str) -> NoReturn:
    """Exit with the code for an unfit environment."""
    say("error: " + text)
    raise SystemExit(EXIT_UNFIT)


def ensure(parts: Optional[Sequence[str]] = None) -> Path:
    """Return the environment's interpreter, after installing what is missing. Raises `SetupError`.

    `parts` are the extras and packages that are needed besides the core and `ALWAYS`. None is the whole lock.
    """
    if not LOCK.is_file():
        raise SetupError("%s is missing; this checkout is incomplete" % LOCK)
    names = packages_for(parts)
    if not _is_ready(names):
        with _exclusive():
            if not _is_ready(names):  # another run may have finished
                started = time.monotonic()
                try:
                    _update(names)
                except OSError as error:
                    raise SetupError("cannot set up %s: %s" % (VENV, error)) from None
                say("ready in %.1f s" % (time.monotonic() - started))
    return interpreter_of(VENV)


def packages_for(parts: Optional[Sequence[str]]) -> Set[str]:
    """Return the locked packages that `ensure(parts)` installs. The lock's "via" comments are the graph."""
    entries = re.split(r"\n(?=\w)", LOCK.read_text(encoding="utf-8"))[1:]
    users = {_name(entry): set(entry.partition("# via")[2].split()) for entry in entries}
    if parts is None:
        return set(users)
    project = _pyproject()["project"]
    extras = project["optional-dependencies"]
    names = set()
    for part in (*project["dependencies"], *BUILD_BACKENDS, *ALWAYS, *parts):
        names |= {_name(requirement) for requirement in extras.get(part, [part])}
        if names - set(users):
            locked = [extra for extra in extras if set(map(_name, extras[extra])) <= set(users)]
            remedy = "run: .venv/bin/pip install -e '.[%s]'" % part
            if part not in extras:
                remedy = "its extras are " + ", ".join(locked)
            raise SetupError("%r is not in %s; %s" % (part, LOCK.name, remedy))
    while True:
        indirect = {name for name in users if users[name] & names} - names
        if not indirect:
            return names
        names |= indirect


def interpreter_of(environment: Path) -> Path:
    """Return the path of an environment's interpreter."""
    return environment / "bin" / "python"


def child_environment(environment: Path = VENV) -> Dict[str, str]:
    """Return the environment variables for a program in `environment`, without settings of other Pythons.

    The program may store bytecode. Otherwise each node that it starts would compile all modules again.
    """
    variables = dict(os.environ)
    for name in (
        "PYTHONPATH",
        "PYTHONHOME",
        "PYTHONSTARTUP",
        "PYTHONDONTWRITEBYTECODE",
        "__PYVENV_LAUNCHER__",
    ):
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
            name = _name(line)
            entries.setdefault(name, "")
        entries[name] += line
    return entries


def make_environment(environment: Path) -> None:
    """Create an empty environment. It has no pip."""
    command = [_PYTHON, "-m", "venv", "--without-pip", str(environment)]
    _run(command, "could not make an environment")


def install_locked(environment: Path, names: Iterable[str], uv: Optional[str]) -> None:
    """Install the named entries of the lock and check their hashes. The build tools of crcmod come first."""
    chosen = set(names)
    tools = chosen.intersection(BUILD_BACKENDS)
    for step in filter(None, (tools, chosen - tools)):
        with _listing(environment, step) as arguments:
            install(environment, arguments, uv)


@contextlib.contextmanager
def _listing(environment: Path, names: Set[str]) -> Iterator[List[str]]:
    """Yield the installer's arguments for these entries of the lock."""
    entries = lock_entries(LOCK.read_text(encoding="utf-8"))
    listing = environment / "requirements.txt"
    listing.write_text("".join(entries[name] for name in sorted(names)), encoding="utf-8")
    # A run imports few of these modules, so it does not wait until all are compiled.
    yield ["--require-hashes", "--no-build-isolation", "--no-compile", "-r", str(listing)]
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
    target = [] if environment == VENV else ["--python", python]
    return [str(interpreter_of(VENV)), *_PIP, *target, verb]


def _is_new_enough(path: str) -> bool:
    question = "import sys; sys.exit(sys.version_info[:2] < (%d, %d))" % PYTHON_MIN
    silent = subprocess.DEVNULL  # not capture_output, which Python 3.6 lacks
    return subprocess.call([path, "-c", question], stdout=silent, stderr=silent) == 0


def _name(requirement: str) -> str:
    return re.sub(r"[_.]", "-", re.split(r"[^\w.-]", requirement)[0]).lower()


def _pyproject() -> Dict[str, Any]:
    import tomllib  # here, because this file must load on older interpreters

    return tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))


def _digest() -> str:
    """Hash the lock and everything that is copied into the environment."""
    project = _pyproject()
    package = repr((project["build-system"], project["project"], project["tool"]["hatch"]))
    copied = sorted(ROOT.glob("dashboard/public/*.py"))
    contents = [path.read_bytes() for path in (LOCK, *copied)]
    return hashlib.sha256(b"\0".join([package.encode(), *contents])).hexdigest()


def _read_stamp() -> Dict[str, Any]:
    try:
        return dict(json.loads(STAMP.read_text(encoding="utf-8")))
    except (OSError, ValueError, TypeError):
        return {}


def _identity() -> str:
    """Describe the environment's interpreter; "" if it does not run."""
    python = [str(interpreter_of(VENV)), "-I", "-S", "-c", _IDENTITY]
    try:
        return subprocess.run(python, capture_output=True, check=True).stdout.decode().strip()
    except (OSError, subprocess.CalledProcessError):
        return ""


def _in_site_packages(pattern: str) -> List[Path]:
    return sorted(VENV.glob("lib/*/site-packages/" + pattern))


def _installed() -> Dict[str, str]:
    """Return the version of each package in the environment."""
    stems = (path.parent.stem.partition("-") for path in _in_site_packages("[!~]*-info/RECORD"))
    return {_name(name): version for name, _, version in stems}


def _pins() -> Dict[str, str]:
    return dict(re.findall(r"^(\S+)==(\S+)", LOCK.read_text(encoding="utf-8"), re.MULTILINE))


def _is_usable() -> bool:
    identity = _identity()
    if not identity or _read_stamp().get("interpreter", identity) != identity:
        return False
    if tuple(map(int, re.findall(r"\d+", identity)[:2])) < PYTHON_MIN:
        return False
    checkouts = [path.read_text(encoding="utf-8") for path in _in_site_packages("*raftdeck.pth")]
    return (
        any(VENV.glob("lib/%s*" % identity.split()[0]))
        and (VENV / "bin" / "activate").exists()  # venv writes it last
        and all(str(ROOT) in text.splitlines() for text in checkouts if text)
    )


def _is_current() -> bool:
    return _read_stamp().get("digest") == _digest() and "raftdeck" in _installed()


def _interrupted() -> Set[str]:
    try:
        return set(PENDING.read_text(encoding="utf-8").split())
    except FileNotFoundError:
        return set()


def _is_ready(names: Set[str]) -> bool:
    missing = names.difference(_installed(), _read_stamp().get("other_platforms", ()))
    incomplete = _interrupted().intersection(_installed())
    return not missing and not incomplete and _is_current() and _is_usable()


@contextlib.contextmanager
def _exclusive() -> Iterator[None]:
    # The lock file is not inside .venv, because that directory may be replaced. The installer inherits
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


def _update(names: Set[str]) -> None:
    pins = _pins()
    if not _is_usable():
        _replace_environment()
    interrupted = _interrupted()
    _forget_incomplete(interrupted)
    installed, is_current = _installed(), _is_current()
    skipped = set(_read_stamp().get("other_platforms", ()) if is_current else ())
    if not is_current:
        # A new version may have new dependencies. Any pip will do, unless it was asked for.
        names = names | packages_for(sorted(set(installed).intersection(pins) - {"pip"}))
        names |= interrupted.intersection(pins)
        installed = {name: pins[name] for name in pins if installed.get(name) == pins[name]}
    missing = names.difference(installed, skipped)
    postponed = interrupted.intersection(pins) - names - skipped
    with _pending(missing | (set() if is_current else {"raftdeck"}), postponed):
        if missing:
            say(
                "installing %d locked package%s" % (len(missing), ("s" if len(missing) > 1 else ""))
            )
        if missing & COMPILED and sys.version_info >= (3, 15):
            say(
                "compiling %s for this Python, which takes a minute or two"
                % ", ".join(sorted(missing & COMPILED))
            )
        uv = _install_with_uv_or_pip(missing)
        if not is_current:
            _install_raftdeck(uv)
        skipped |= missing.difference(_installed())
        stamp = {
            "interpreter": _identity(),
            "digest": _digest(),
            "other_platforms": sorted(skipped),
        }
        STAMP.write_text(json.dumps(stamp) + "\n", encoding="utf-8")


def _replace_environment() -> None:
    """Make a new environment, and note the packages of the old one as pending."""
    before = set(_installed()) - {"raftdeck", "pip"}
    others = sorted(before.difference(_pins()))
    if others:
        say(".venv was made for another Python or path. Install these again: " + " ".join(others))
    say("making .venv (Python %s)" % platform.python_version())
    if VENV.exists() or VENV.is_symlink():
        _remove(VENV)
    make_environment(VENV)
    PENDING.write_text(" ".join(sorted(before)), encoding="utf-8")


def _forget_incomplete(interrupted: Set[str]) -> None:
    """Delete the metadata of packages that may lack files, so that an installer writes them again."""
    pins = _pins()
    for path in _in_site_packages("~*"):  # pip renames a package before it deletes it
        _remove(path)
    for path in _in_site_packages("*.dist-info"):
        stem, _, version = path.stem.partition("-")
        name = _name(stem)
        was_written = name in interrupted and pins.get(name, version) == version
        if was_written or (name in pins and not (path / "RECORD").exists()):
            _remove(path)


@contextlib.contextmanager
def _pending(names: Set[str], postponed: Set[str]) -> Iterator[None]:
    """Record an installation. One that fails before it changes anything, as when offline, leaves no record."""
    before = None if PENDING.exists() else _in_site_packages("[!_]*")
    PENDING.write_text(" ".join(sorted(names | postponed)), encoding="utf-8")
    try:
        yield
    except (SetupError, KeyboardInterrupt):
        if before == _in_site_packages("[!_]*"):
            PENDING.unlink()
        raise
    if postponed:
        PENDING.write_text(" ".join(sorted(postponed)), encoding="utf-8")
    else:
        PENDING.unlink()


def _install_with_uv_or_pip(names: Set[str]) -> Optional[str]:
    """Return the path of uv if it did the work. Either way the environment has pip afterwards."""
    uv = find_uv()
    if uv is not None:
        try:
            install_locked(VENV, names | {"pip"}.difference(_installed()), uv)
            return uv
        except SetupError as error:
            # uv does not read pip's configuration, which may name a mirror.
            say("uv failed, trying pip: %s" % error)
    if "pip" not in _installed() or not _in_site_packages("pip"):
        names = names - _install_pip()
    install_locked(VENV, names, None)
    return None


def _install_pip() -> Set[str]:
    """Give the environment a pip. Return the locked packages that came with it."""
    for path in _in_site_packages("pip") + _in_site_packages("pip-*"):
        _remove(path)
    python, names = str(interpreter_of(VENV)), {"pip", *BUILD_BACKENDS}
    # The system's pip, if it has one, is seconds faster than ensurepip, which compiles all it installs.
    with contextlib.suppress(SetupError), _listing(VENV, names) as arguments:
        command = [_PYTHON, *_PIP, "--python", python, "install", "--no-deps", *arguments]
        _run(command, "could not install pip")
        return names
    command = [python, "-I", "-m", "ensurepip", "--default-pip"]
    _run(command, "could not install pip (on Debian and Ubuntu: apt install python3-venv)")
    return set()


def _install_raftdeck(uv: Optional[str]) -> None:
    install(VENV, ["--no-build-isolation", "--force-reinstall", "--editable", "."], uv)


def _remove(path: Path) -> None:
    if path.is_symlink() or path.is_file():
        path.unlink()
        return
    # An environment whose deletion was interrupted must not look usable.
    with contextlib.suppress(FileNotFoundError):
        interpreter_of(path).unlink()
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
    if _NO_COMPILER.search(answer.stdout):
        text += (
            "\nA library has no wheel for this Python, and could not be compiled. Install a C compiler and "
            "Python's headers, or remove .venv and run this again with Python 3.14."
        )
    elif _UNREACHABLE.search(answer.stdout):
        text += (
            "\nThe package index cannot be reached. Check the network and the proxy variables, or set a "
            "mirror in PIP_INDEX_URL (pip) or UV_DEFAULT_INDEX (uv). Then run this again."
        )
    raise SetupError(text)
