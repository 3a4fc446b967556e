"""A real Raft cluster on one desk: clusters, clients, logs, and their errors.

    from raftdeck import ClusterSpec, LocalCluster

The build installs `dashboard/public` as `raftdeck` (ADR 25). `_exports` lists the names. Each is imported from its
module when it is first used, so a program loads only what it needs, and the command does not even load the list.
"""

from importlib import import_module
from typing import TYPE_CHECKING

__version__: str
"""The version of the installation. It is read when it is first used."""


def _load(name: str) -> object:
    """Import and return an exported name at its first use. This is the module's `__getattr__`."""
    from ._exports import HOMES

    if name == "__version__":
        return import_module("importlib.metadata").version("raftdeck")
    if name == "__all__":
        # Without `Warehouse`, because `import *` must work without the extra `analytics`.
        return [export for export in HOMES if export != "Warehouse"]
    if name not in HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from wal.common.installation import PREFIX

    if name == "Warehouse":
        from wal.common.extras import require

        require("analytics", "datafusion", install=False)
    # `PREFIX` is "raftdeck." in an installed wheel, and empty in a checkout.
    module, attribute = HOMES[name]
    value = getattr(import_module(PREFIX + module), attribute)
    return globals().setdefault(name, value)  # later uses find the global, and skip this function


if TYPE_CHECKING:  # with a `__getattr__`, a type checker would accept every name
    from ._typed import *  # noqa: F403
else:
    __getattr__ = _load

    def __dir__() -> list[str]:
        """List the exported names, also those that are not imported yet."""
        return sorted({*globals(), *_load("__all__")})
