"""The options of the disk faults (`node.faults.disk`) and their limits. The command line reads them without loading the log."""

from collections.abc import Mapping
from typing import Final, get_args

from wal.faults.points import OPERATIONS, POINTS, Deed

FOR_MS: Final = 10_000
"""Default duration of a fault."""
FOR_MS_MAX: Final = 3_600_000
DELAY_MS: Final = 100
DELAY_MS_MAX: Final = 60_000
_SEGMENT_MAX: Final = 1 << 31
_U32: Final = (1 << 32) - 1

FILES: Final = "files"
"""In a node's directory: the own files of a real server or a user's program."""
JOURNAL: Final = "unsynced"
"""Beside them: how to undo their unsynced changes, while they are watched (`cluster.external.tracer`)."""
WATCH: Final = "watch"
"""The option of a host that says whether it watches them. Without it, power-loss mode decides."""

FROM_START: Final = "fault.{}"
"""In the run directory, with a node's number: a fault as JSON, which its next process sets before any operation."""

NEEDS_POWER_LOSS: Final = frozenset({"powercut", "torn", "lie"})
"""Faults that only a node in power-loss mode can simulate."""

FIELDS: Final[Mapping[str, tuple[str, ...]]] = {
    "slow": ("for_ms", "on", "delay_ms", "times", "odds", "seed", "number"),
    "stall": ("for_ms", "on", "number"),
    "fail": ("for_ms", "on", "times", "odds", "seed", "number"),
    "full": ("for_ms", "quota", "writes", "number"),
    "short": ("for_ms", "times", "odds", "seed", "number"),
    "at": ("for_ms", "point", "effect", "times", "files", "number"),
    "flip": ("segment", "offset", "bit", "seed"),
    "torn": ("seed",),
    "powercut": ("seed",),
    "lie": ("for_ms", "number"),
    "heal": ("number",),
    "show": (),
}
"""The options of each fault. The supervisor gives the `number`, to learn how often the fault took effect."""

NUMBERS: Final[Mapping[str, tuple[int, int]]] = {
    "for_ms": (1, FOR_MS_MAX),
    "delay_ms": (1, DELAY_MS_MAX),
    "times": (0, 1_000_000),
    "odds": (1, 100),
    "quota": (0, 1 << 40),
    "seed": (0, (1 << 63) - 1),
    "segment": (1, _U32),
    "offset": (0, _SEGMENT_MAX),
    "bit": (0, 7),
    "number": (0, _U32),
}
"""Lowest and highest value of each number."""

WORDS: Final[Mapping[str, tuple[str, ...]]] = {
    "on": OPERATIONS,
    "writes": ("growing", "all"),
    "point": POINTS,
    "effect": get_args(Deed),
}
