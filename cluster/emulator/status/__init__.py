"""The state of a cluster as every reader sees it: frames, rates, conditions, selectors and tables.

`status.frames` and the other modules are imported when they are first used: a put needs none of them.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from cluster.emulator.status import (
        conditions,
        events,
        faults,
        frames,
        guests,
        knobs,
        messages,
        nodes,
    )

    __all__ = ["conditions", "events", "faults", "frames", "guests", "knobs", "messages", "nodes"]
else:

    def __getattr__(name: str) -> object:
        """Import one of the listed submodules on its first use as an attribute of this package."""
        if name not in (
            "conditions",
            "events",
            "faults",
            "frames",
            "guests",
            "knobs",
            "messages",
            "nodes",
        ):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module(f"{__name__}.{name}")
