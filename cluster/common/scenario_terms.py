"""The values of a scenario that recipes and the options of `raftdeck up` need too, without any test code."""

from typing import Final, Literal, get_args

SECONDS_MAX: Final = 3_600
"""At the default rate that makes a million operations. The checkers need 2 GB for them."""
LatencyDist = Literal["constant", "uniform", "exponential"]
NemesisKind = Literal[
    "partition",
    "kill",
    "pause",
    "delay",
    "loss",
    "duplicate",
    "one-way",
    "powercut",
    "client-cut",
    "client-hang",
    "client-delay",
    "client-one-way",
]
NEMESES: Final[tuple[str, ...]] = get_args(NemesisKind)
"""Any other word of `--nemesis` names a fault that a recipe declares."""
