"""Checks that an extra is installed in supported versions, and installs it into a checkout's own `.venv`.

This is in the lowest package because the log's compression is an extra too. Nodes import it, so it
imports slow modules only when they are used.

An *extra* is a named set of optional dependencies, such as `compression` or `engines`. A *checkout* is a
clone of raftdeck's repository, and *the lock* is its file `requirements.lock`.
"""

import os
import re
import sys
from collections.abc import Mapping, Sequence
from importlib import invalidate_caches
from typing import Final, NamedTuple

CORE: Final = ""
"""In place of an extra: the dependencies that every installation has."""
NO_INSTALL: Final = "RAFTDECK_NO_INSTALL"
"""If this environment variable is not empty, nothing is installed. A cluster's processes inherit it."""

_CHECKOUT: Final = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
# scripts/_setup.py writes these two files into the environment.
_STAMP: Final = ".raftdeck-stamp"
_PENDING: Final = ".raftdeck-pending"
_COLLECTIONS: Final = frozenset({"compression", "engines", "peers"})
"""Each package of these extras works without the others."""
_PACKAGE_OF_MODULE: Final = {"nacl": "pynacl", "nats": "nats-py"}


class ExtraError(ImportError):
    """A package is missing or has an unsupported version. The text names it, and what to do."""

    def __init__(self, problem: str, remedy: str = "", *, is_missing: bool = True) -> None:
        super().__init__(f"{problem}; {remedy}" if remedy else problem)
        self.problem = problem
        self.remedy = remedy
        self.is_missing = is_missing
        """False if a package is installed, but in an unsupported version."""


class Dependency(NamedTuple):
    """A line of raftdeck's metadata."""

    package: str
    requirement: str
    """As for pip: "grpcio<2,>=1.66.2". raftdeck uses only these two operators."""

    def allows(self, version: str) -> bool:
        """Tell whether a version is within the requirement's bounds. A suffix such as "rc1" is ignored."""
        release = _release(version)
        for operator, bound in re.findall(r"(>=|<)([\d.]+)", self.requirement):
            if operator == ">=" and release < _release(bound):
                return False
            if operator == "<" and release >= _release(bound):
                return False
        return True


def require(extra: str, module: str | None = None, *, install: bool = True) -> None:
    """Raise `ExtraError` unless the packages of `extra` are installed in supported versions.

    `module` is the top-level module that the caller is about to import. If it is given, it must be importable too.

    In a checkout's own `.venv`, this first installs missing packages from the lock, unless `install` is False,
    `NO_INSTALL` is set, or another package of the extra has an unsupported version, which the user may have chosen.
    That can take a minute, so call this before starting child processes. The installation is announced on stderr,
    which a full-screen program hides; such a program can ask `would_install` first.
    """
    from importlib.util import find_spec

    needed = _needed(extra, module)
    versions = _versions(needed)
    if clashes := _clashes(versions):
        raise ExtraError("; ".join(clashes), install_hint(extra), is_missing=False)
    # A version of None means that the package is missing.
    if None in versions.values() and _can_install(needed):
        if install and not os.environ.get(NO_INSTALL):
            _install(extra, needed)
            versions = _versions(needed)
        # Let `import` see packages that this process or another one has just installed.
        invalidate_caches()
    for dependency, version in versions.items():
        if version is None:
            command = _setup_command(needed) if _can_install(needed) else ()
            raise ExtraError(f"{dependency.package} is missing", install_hint(extra, command))
    if module is not None and find_spec(module) is None:
        # The package may be left out on purpose, because it does not support this version of Python.
        for dependency, marker in _requirements():
            if dependency.package == module and (limit := _reached_limit(marker)):
                raise ExtraError(
                    f"{module} is not available for Python {limit}", "use an older Python"
                )
        raise ExtraError(f"{module} is missing", install_hint(extra))


def would_install(extra: str) -> bool:
    """Tell whether `require(extra)` would run the installer."""
    needed = _needed(extra, None)
    is_allowed = not os.environ.get(NO_INSTALL) and _can_install(needed)
    if not is_allowed:
        return False
    versions = _versions(needed)
    return None in versions.values() and not _clashes(versions)


def declared() -> Mapping[str, Sequence[Dependency]]:
    """Return raftdeck's dependencies by the name of their extra. The key `CORE` has those that are always needed.

    Dependencies that apply only to older versions of Python are left out. The result is empty if raftdeck itself is
    not installed.
    """
    found: dict[str, list[Dependency]] = {}
    for dependency, marker in _requirements():
        extra = re.search(r"extra *== *['\"](.+?)['\"]", marker)
        if not _reached_limit(marker):
            found.setdefault(extra[1] if extra else CORE, []).append(dependency)
    return found


def _requirements() -> list[tuple[Dependency, str]]:
    """Return each dependency in raftdeck's package metadata, together with its environment marker.

    The marker is the condition after the semicolon, such as `extra == "engines"`. The list is empty if raftdeck
    itself is not installed.
    """
    from importlib.metadata import PackageNotFoundError, requires

    try:
        lines = [line.partition(";") for line in requires("raftdeck") or []]
    except PackageNotFoundError:
        return []
    requirements = []
    for text, _, marker in lines:
        # The name ends at the first character that a name cannot have: "grpcio" in "grpcio<2,>=1.66.2".
        package = re.split(r"[^\w.-]", text)[0]
        requirements.append((Dependency(package, text.strip()), marker))
    return requirements


def _reached_limit(marker: str) -> str | None:
    """Return the version limit of an environment marker if the running Python is too new for it; else None.

    For the marker `python_version < "3.15"`, the result is "3.15" on Python 3.15 and later.
    """
    limit = re.search(r"python_version *< *['\"](.+?)['\"]", marker)
    if limit is None:
        return None
    # Compare only the major and the minor version.
    is_too_new = list(sys.version_info[:2]) >= _release(limit[1])[:2]
    return limit[1] if is_too_new else None


def install_hint(extra: str, command: Sequence[str] = ()) -> str:
    """Return the end of an error message: the command that adds an extra to this Python environment.

    The default command names the extra's dependencies, not raftdeck, which is on no package index. So it
    works whether raftdeck came from a checkout, from git, or from a wheel that has since been deleted.
    uvx, `uv tool` and `pipx run` build their environments anew, so they get their own command.
    """
    import shlex

    command = command or _tool_command(extra)
    if not command:
        packages = [dependency.requirement for dependency in declared().get(extra, ())]
        if not packages:  # raftdeck runs from a checkout without being installed
            packages = [f"{_CHECKOUT}[{extra}]"]
        command = [*_installer(), *packages]
    return f"install raftdeck's {_title(extra)}: {shlex.join(command)}"


def separate_install_command(wanted: Sequence[str]) -> str:
    """Return the command that installs this raftdeck with the `wanted` extras as a tool, in an environment of its own.

    It replaces an earlier such installation, and changes nothing in this environment.
    """
    import shlex
    from shutil import which

    if which("uv") and not which("pipx"):
        tool = ["uv", "tool", "install", "--reinstall"]
    else:
        tool = ["pipx", "install", "--force"]
    name = f"raftdeck[{','.join(wanted)}]"
    # Name the commit, because its branch may have moved since this installation.
    source = _source("commit_id")
    if source:
        requirement = f"{name} @ {source}"
    else:
        from importlib.metadata import version

        requirement = f"{name}=={version('raftdeck')}"
    # The tool's default Python may be too old.
    return shlex.join([*tool, "--python", os.path.realpath(sys.executable), requirement])


def _title(extra: str) -> str:
    return "dependencies" if extra == CORE else f"extra [{extra}]"


def _release(version: str) -> list[int]:
    """Return the release numbers of a version, padded for comparison: [1, 2, 0, 0] for "1.2rc1"."""
    without_suffix = re.split(r"[^\d.]", version)[0]
    numbers = [int(part) for part in without_suffix.split(".") if part]
    return numbers + [0] * (4 - len(numbers))


def _needed(extra: str, module: str | None) -> Sequence[Dependency]:
    """Return the dependencies that must be installed before the caller can import `module` from `extra`.

    Usually these are all dependencies of the extra. The packages of the extras in `_COLLECTIONS` work
    independently, so there only the package that provides `module` is needed.
    """
    dependencies = declared().get(extra, ())
    if module is None or extra not in _COLLECTIONS:
        return dependencies
    # A package is usually named like its module, with hyphens for underscores. The table has the exceptions.
    package = _PACKAGE_OF_MODULE.get(module, module.replace("_", "-"))
    return [dependency for dependency in dependencies if dependency.package == package]


def _versions(needed: Sequence[Dependency]) -> dict[Dependency, str | None]:
    """Return the installed version of each package; None if it is missing, or still being installed."""
    from importlib.metadata import distributions

    # `scripts/setup` lists the packages that it is still installing in this file.
    try:
        with open(os.path.join(sys.prefix, _PENDING), encoding="utf-8") as file:
            pending = file.read().split()
    except OSError:
        pending = []
    versions: dict[Dependency, str | None] = dict.fromkeys(needed)
    for dependency in needed:
        if dependency.package in pending:
            continue
        if first := next(iter(distributions(name=dependency.package)), None):
            # `Distribution.version` would parse the whole file, with the package's README.
            text = first.read_text("METADATA") or first.read_text("PKG-INFO") or ""
            if found := re.search(r"^Version: (\S+)", text, re.MULTILINE):
                versions[dependency] = found[1]
    return versions


def _clashes(versions: Mapping[Dependency, str | None]) -> list[str]:
    """Describe each package that is installed in an unsupported version."""
    return [
        f"{dependency.package} {version} is installed, but raftdeck needs {dependency.requirement}"
        for dependency, version in versions.items()
        if version is not None and not dependency.allows(version)
    ]


def _can_install(needed: Sequence[Dependency]) -> bool:
    """Tell whether `scripts/setup` can install the `needed` packages into the running environment.

    That requires that the environment is the checkout's own `.venv`, and that the lock pins every package.
    """
    try:
        # `scripts/setup` leaves this marker file in the environment that it creates.
        if not os.path.samefile(f"{sys.prefix}/{_STAMP}", f"{_CHECKOUT}/.venv/{_STAMP}"):
            return False
        with open(f"{_CHECKOUT}/requirements.lock", encoding="utf-8") as file:
            lock = file.read()
    except OSError:
        return False
    return bool(needed) and all(f"\n{dependency.package}==" in lock for dependency in needed)


def _setup_command(needed: Sequence[Dependency]) -> list[str]:
    script = os.path.join(_CHECKOUT, "scripts", "setup")
    return [script, *(dependency.package for dependency in needed)]


def _install(extra: str, needed: Sequence[Dependency]) -> None:
    """Run `scripts/setup` to install packages from the lock. Raises `ExtraError` if that fails."""
    import subprocess

    packages = ", ".join(dependency.package for dependency in needed)
    sys.stderr.write(f"raftdeck: installing the {_title(extra)} into .venv: {packages}\n")
    sys.stderr.flush()
    done = subprocess.run(
        [sys.executable, "-I", *_setup_command(needed)],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        errors="replace",
        check=False,
    )
    if done.returncode != 0:
        # Keep only the script's last error message, or its whole output if it has none.
        cause = done.stderr.rpartition("raftdeck: error: ")[2].strip()
        raise ExtraError(f"raftdeck needs its {_title(extra)}: {cause}")


def _tool_command(extra: str) -> list[str]:
    """Return the command that installs or runs raftdeck with `extra`, if `uv tool`, uvx or `pipx run` started it.

    These tools build their environments themselves, so adding a package with pip would not last. For any other
    environment, the result is empty.
    """
    parent_name = os.path.basename(os.path.dirname(sys.prefix))
    if os.path.exists(os.path.join(sys.prefix, "uv-receipt.toml")):
        return ["uv", "tool", "install", _requirement(extra)]
    if re.search(r"/(archive|environments)-v\d+(/[^/]+){1,2}$", sys.prefix):  # uv's cache
        return ["uvx", "--from", _requirement(extra), "raftdeck"]
    # `pipx install` keeps its environments in "venvs". One of pipx elsewhere belongs to `pipx run`.
    if parent_name != "venvs" and os.path.exists(os.path.join(sys.prefix, "pipx_metadata.json")):
        return ["pipx", "run", "--spec", _requirement(extra), "raftdeck"]
    return []


def _requirement(extra: str) -> str:
    """Return a requirement that reinstalls raftdeck with `extra`, such as "raftdeck[a,b] @ git+URL".

    It also names the extras that are already installed, so that the user keeps them.
    """
    extras = {extra}
    for other, needed in declared().items():
        if None not in _versions(needed).values():
            extras.add(other)
    extras.discard(CORE)
    name = f"raftdeck[{','.join(sorted(extras))}]" if extras else "raftdeck"
    source = _source("requested_revision")
    return f"{name} @ {source}" if source else name


def _source(revision_key: str) -> str:
    """Return the URL from which raftdeck was installed, as `direct_url.json` records it (PEP 610); "" for an index.

    The URL of a repository ends with the revision that the file has under `revision_key`.
    """
    import json
    from importlib.metadata import distributions

    texts = (found.read_text("direct_url.json") for found in distributions(name="raftdeck"))
    origin = json.loads(next(texts, None) or "{}")
    if vcs := origin.get("vcs_info"):
        revision = f"@{vcs[revision_key]}" if revision_key in vcs else ""
        return f"{vcs['vcs']}+{origin['url']}{revision}"
    return str(origin.get("url", ""))


def _installer() -> list[str]:
    """Return the start of a command that installs packages into this environment."""
    from importlib.util import find_spec
    from shutil import which

    if os.path.exists(os.path.join(sys.prefix, "pipx_metadata.json")):
        return ["pipx", "inject", os.path.basename(sys.prefix)]
    if find_spec("pip"):
        return [sys.executable, "-m", "pip", "install"]
    if which("uv"):
        return ["uv", "pip", "install", "--python", sys.executable]
    return ["pip", "--python", sys.executable, "install"]
