"""What raftdeck can do only with calls of Linux. `doctor` lists what this system lacks."""

import os
import resource
from collections.abc import Callable
from typing import Final, NamedTuple


class Feature(NamedTuple):
    """What a feature `needs` from the system, and a test for it."""

    needs: str
    is_present: Callable[[], bool]


_LIMITS: Final = Feature("prlimit", lambda: hasattr(resource, "prlimit"))
_COUNTERS: Final = Feature("/proc", lambda: os.path.exists("/proc/self/stat"))

FEATURES: Final = {
    "node memory": _LIMITS,
    "node descriptors": _LIMITS,
    "benches that read the kernel's counters": _COUNTERS,
    "lesson write-amplification": _COUNTERS,  # it runs one of these benches
}


def lacking() -> list[str]:
    """Return the names of the features that do not work on this system."""
    return [name for name, feature in FEATURES.items() if not feature.is_present()]


def refusal(name: str, what: str = "") -> str | None:
    """Return why a feature cannot be used here, or None if it can. `what` names the command that uses it."""
    feature = FEATURES[name]
    if feature.is_present():
        return None
    return (
        f"{what or name} needs Linux's {feature.needs}, which this system lacks;"
        " run it on Linux, for example in a container"
    )
