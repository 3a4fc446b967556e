"""The environment of the Python processes that raftdeck starts."""

import os
import sysconfig
from collections.abc import Iterable
from pathlib import Path

from cluster.common.files.network import REGION_VARIABLE
from wal.common.installation import IMPORT_ROOT


def module_environment(paths: Iterable[str | Path] = ()) -> dict[str, str]:
    """Return the environment for a child that runs `python -P -m MODULE`, so that it finds raftdeck's packages.

    PYTHONPATH gets `paths` first. If raftdeck runs from a checkout, it also gets the checkout's root, because `-P`
    ignores the current directory. PYTHONOPTIMIZE is removed, because a node refuses to start without assertions
    (`node.process.assertions`).
    """
    installed = {Path(sysconfig.get_path(name)).resolve() for name in ("purelib", "platlib")}
    search = [str(path) for path in paths]
    if IMPORT_ROOT not in installed:
        search.append(str(IMPORT_ROOT))
    environment = {name: text for name, text in os.environ.items() if name != "PYTHONOPTIMIZE"}
    # The load generator must use the cluster's client region, not a region that the user's shell names.
    environment.pop(REGION_VARIABLE, None)
    if inherited := environment.get("PYTHONPATH"):
        search += [entry for entry in inherited.split(os.pathsep) if entry not in search]
    if search:
        environment["PYTHONPATH"] = os.pathsep.join(search)
    return environment


def foreign_environment() -> dict[str, str]:
    """Return the environment for a process of another installation, which must import only its own libraries.

    PYTHONPATH would give it the libraries of the user's project, and PYTHONHOME those of another version of Python.
    """
    environment = module_environment()
    environment.pop("PYTHONPATH", None)
    environment.pop("PYTHONHOME", None)
    return environment
