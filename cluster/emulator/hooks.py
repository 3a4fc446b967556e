"""The code that a kind of node gives to the emulator. docs/contributing/add-a-kind.md is the guide.

The launcher, the supervisor and the load process each need other hooks. A hook therefore imports its code when it
is called, and the module of a subclass imports nothing slow.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from cluster.common.exits import UnsupportedFaultError, UsageError

if TYPE_CHECKING:
    from cluster.emulator.load.live import Target
    from cluster.emulator.local import LocalCluster
    from cluster.emulator.spec import ClusterSpec
    from cluster.emulator.status.frames import ClusterFrame
    from cluster.emulator.supervisor.children.processes import NodeProgram
    from cluster.emulator.supervisor.inject.faults import Injector
    from cluster.emulator.supervisor.supervision import Supervision
    from cluster.kinds.server.placeholders import Server


class ReadyWaiter(Protocol):
    """A replacement for the wait in `LocalCluster.wait_ready`."""

    def __call__(
        self,
        spec: ClusterSpec,
        read_frame: Callable[[], ClusterFrame],
        timeout_s: float,
        dead_nodes_max: int,
        /,
    ) -> ClusterFrame:
        """Return the first frame in which the nodes are ready. Raises `CommandError`."""


class Hooks(ABC):
    """What the emulator calls for one kind of node. An instance has no state."""

    @abstractmethod
    def supervision_class(self) -> type[Supervision]:
        """Return what the supervisor does for these nodes: `Supervision` or a subclass."""

    @abstractmethod
    def injector_class(self) -> type[Injector]:
        """Return how faults reach these nodes: `Injector` or a subclass."""

    def fit_spec(self, spec: ClusterSpec, program: NodeProgram) -> ClusterSpec:
        """Return the spec to store when the launcher starts this program. Raises `CommandError`."""
        return spec

    def ready_waiter(self) -> ReadyWaiter | None:
        """Return the kind's own wait for a start, whose timeout is `ClusterSpec.start_timeout_ms`; None for the usual wait."""
        return None

    def load_target(self, cluster: LocalCluster) -> Target:
        """Connect to what the knob `load` writes to. A kind with that knob overrides this. Raises `CommandError`."""
        raise UnsupportedFaultError(f"load: {cluster.spec.kind.not_offered}")

    def server_of(self, program: NodeProgram) -> Server | None:
        """Return the real server that a program runs; None if these nodes are no real servers."""
        return None

    def server_endpoints(self, spec: ClusterSpec, port: str, *, inside: bool) -> dict[int, str]:
        """Return the result of `LocalCluster.server_endpoints`. Raises `UsageError`."""
        raise UsageError(f"cluster {spec.name!r} runs no real server; start one with --server")
