"""What both scenarios and the options of `raftdeck up` name. It loads no workload, so that `up` starts early."""

from typing import TYPE_CHECKING, Final, Literal, get_args

from cluster.testing.chaos.workloads import BUILT_IN_WORKLOADS, CLIENT_WORKLOADS, GUEST_WORKLOADS

SECONDS_MAX: Final = 3_600
"""At the default rate that makes a million operations. The judges need 2 GB for them."""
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
OF_LINKS: Final = ("partition", "delay", "loss", "duplicate", "one-way")
"""The kinds of nemesis that need two nodes."""

if TYPE_CHECKING:
    WorkloadKind = str
    GuestKind = str
    ClientKind = str
else:  # the files in `workloads` decide
    WorkloadKind = Literal[*BUILT_IN_WORKLOADS]
    GuestKind = Literal[*GUEST_WORKLOADS]
    ClientKind = Literal[*CLIENT_WORKLOADS]
WorkloadName = str
"""One of those, or the path of a user's Python file."""
