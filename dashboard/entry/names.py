"""Finds other modules that have the name of one of raftdeck's packages. It imports none of them."""

from __future__ import annotations

import os
from importlib.util import find_spec
from typing import Final

LANDMARKS: Final = {
    "cluster": "emulator/supervisor/log_guard.py",
    "node": "raft/core.py",
    "wal": "group_log.py",
    "dashboard": "presenter/view.py",
}
"""For each package, a file that tells it from another package of that name."""
REMEDY: Final = (
    "raftdeck needs the names cluster, node, wal and dashboard for itself. Rename the other"
    " module, take it off PYTHONPATH, or install raftdeck in an environment of its own (pipx). If"
    " it is beside your tests, move the tests into a directory of their own, and run pytest"
    " without python -m"
)


def hidden() -> list[str]:
    """Return a sentence for each package that `import` does not find, because another one comes first."""
    problems = []
    for name, landmark in LANDMARKS.items():
        spec = find_spec(name)
        places = list(spec.submodule_search_locations or ()) if spec else []
        if spec is None:
            problems.append(f"raftdeck's package {name!r} is not found")
        elif not any(os.path.exists(os.path.join(place, landmark)) for place in places):
            problems.append(f"{spec.origin or places[0]} hides raftdeck's package {name!r}")
    return problems


def shared() -> list[str]:
    """Return a sentence for each other distribution that has installed a module of one of these names.

    pip mixes two packages of one name in one directory without a warning, and the later files win.
    """
    from importlib.metadata import distributions

    problems = set()
    for found in distributions():
        files = (found.read_text("RECORD") or "").splitlines()
        tops = {line.partition(",")[0].partition("/")[0].removesuffix(".py") for line in files}
        for name in tops & LANDMARKS.keys():
            if found.name != "raftdeck":
                problems.add(f"the distribution {found.name!r} also installs {name!r}")
    return sorted(problems)
