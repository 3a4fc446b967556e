"""A real Raft cluster on one desk: clusters, clients, logs, and their errors.

    from raftdeck import ClusterSpec, LocalCluster

The installer copies `dashboard/public` to the top level, as `raftdeck` (pyproject.toml). `_exports` lists the names.
Each is imported from its module when it is first used, so a program loads only what it needs.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from raftdeck_entry.names import REMEDY, hidden

from ._exports import HOMES as _HOMES

__version__: str
"""The version of the installation. It is read when it is first used."""


def _load(name: str) -> object:
    if name == "__version__":
        return import_module("importlib.metadata").version("raftdeck")
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    if problems := hidden():
        raise ImportError(f"{'; '.join(problems)}; {REMEDY}")
    if name == "Warehouse":
        from wal.common.extras import require

        require("analytics", "datafusion", install=False)
    module, attribute = _HOMES[name]
    return globals().setdefault(name, getattr(import_module(module), attribute))


if TYPE_CHECKING:  # with a `__getattr__`, a type checker would accept every name
    from ._typed import *  # noqa: F403
else:
    # Without `Warehouse`, because `import *` must work without the extra `analytics`.
    __all__ = [name for name in _HOMES if name != "Warehouse"]
    __getattr__ = _load

    def __dir__() -> list[str]:
        """List the exported names, also those that are not imported yet."""
        return sorted({*globals(), *__all__})
