"""The hint for a missing extra. It is in the lowest package because the log's compression is an extra too."""

from __future__ import annotations

import os
import re
import sys


def install_hint(extra: str) -> str:
    """Return the end of an error message: the command that adds an extra to this Python environment.

    The command names the extra's dependencies, not raftdeck, which is on no package index. So it works
    whether raftdeck came from a checkout, from git, or from a wheel that has since been deleted.
    """
    import shlex

    checkout = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
    packages = _requirements(extra) or [f"{checkout}[{extra}]"]
    return f"install raftdeck's extra [{extra}]: {shlex.join([*_installer(), *packages])}"


def _requirements(extra: str) -> list[str]:
    """Return the dependencies of an extra; none if raftdeck runs from a checkout that is not installed."""
    from importlib.metadata import PackageNotFoundError, requires

    try:
        lines = requires("raftdeck") or []
    except PackageNotFoundError:
        return []
    marker = re.compile(rf"extra *== *['\"]{re.escape(extra)}['\"]")
    return [line.partition(";")[0].strip() for line in lines if marker.search(line)]


def _installer() -> list[str]:
    from importlib.util import find_spec
    from shutil import which

    if os.path.exists(os.path.join(sys.prefix, "pipx_metadata.json")):
        return ["pipx", "inject", os.path.basename(sys.prefix)]
    if find_spec("pip"):
        return [sys.executable, "-m", "pip", "install"]
    if which("uv"):
        return ["uv", "pip", "install", "--python", sys.executable]
    return ["pip", "--python", sys.executable, "install"]
