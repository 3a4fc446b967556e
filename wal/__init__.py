"""A write-ahead log: frames, segments and group commit. It knows nothing about Raft.

Start with `open_wal`, or with `Log.open` for many groups. The byte layouts are in `wal.frame` and `wal.segment`,
writing in `wal.committer`, reading in `wal.recovery`.
"""

from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from wal.exports import *  # noqa: F403
else:
    # Every package imports `wal.common`, and `raftdeck --help` must not pay for the whole log.

    def __getattr__(name: str) -> object:
        """Import a submodule or an exported name when a program first asks for it.

        An exported name is then stored in this module, so that the next access does not come here.
        """
        # A submodule, as in `wal.frame`.
        if name.isidentifier() and not name.startswith("_") and find_spec(f"{__name__}.{name}"):
            return import_module(f"{__name__}.{name}")
        # An exported name. Tools ask modules for names such as `__wrapped__`, which must not import the whole log.
        if name == "__all__" or not name.startswith("_"):
            exports = import_module(f"{__name__}.exports")
            if name == "__all__" or name in exports.__all__:
                return globals().setdefault(name, getattr(exports, name))
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        """List the exported names, too."""
        return sorted({*globals(), *import_module(f"{__name__}.exports").__all__})
