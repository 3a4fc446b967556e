"""The environment of the Python processes that raftdeck starts."""

import os
import sysconfig
from collections.abc import Iterable
from pathlib import Path

from cluster.common.files.network import REGION_VARIABLE
from wal.common.installation import IMPORT_ROOT


def module_environment(paths: Iterable[str | Path] = ()) -> dict[str, str]:
    """Return an environment in which `python -P -m` finds the packages of this process.

    `paths` come first in the search. In a checkout that is not installed, Python finds the packages
    through the current directory only; a child has another one, and `-P` ignores it. The environment
    has no PYTHONOPTIMIZE, because it removes assertions, and a node refuses to start without them
    (`node.process.assertions`).
    """
    installed = {Path(sysconfig.get_path(name)).resolve() for name in ("purelib", "platlib")}
    search = [str(path) for path in paths]
    if IMPORT_ROOT not in installed:
        search.append(str(IMPORT_ROOT))
    environment = {name: text for name, text in os.environ.items() if name != "PYTHONOPTIMIZE"}
    environment.pop(REGION_VARIABLE, None)  # the load is in the cluster's client region
    if inherited := environment.get("PYTHONPATH"):
        search += [entry for entry in inherited.split(os.pathsep) if entry not in search]
    if search:
        environment["PYTHONPATH"] = os.pathsep.join(search)
    return environment
