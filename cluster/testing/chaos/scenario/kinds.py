"""The names of workloads and nemeses in scenarios and options. It loads no workload, so that commands start early."""

from typing import TYPE_CHECKING, Final, Literal

from cluster.testing.chaos.workloads import BUILT_IN_WORKLOADS, CLIENT_WORKLOADS, GUEST_WORKLOADS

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
