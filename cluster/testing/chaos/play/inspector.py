"""The part of a `Run` that depends on what runs in the nodes."""

import contextlib
import math
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from functools import cached_property
from typing import ClassVar, Final

from cluster.common.exits import CommandError
from cluster.common.files.arrivals import open_arrivals
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.supervisor.control import MessageFeed
from cluster.testing.chaos.evidence.record import SAMPLE_S, Evidence
from cluster.testing.chaos.play.clients import Clients, Transport
from cluster.testing.chaos.play.player import Player, heal_all
from cluster.testing.chaos.play.silent_nodes import frozen_with_requests
from cluster.testing.check.finding import Verdict
from wal.common.system.clock import monotonic_ns

RECOVERY_S: Final = 30.0
"""How long a healed cluster may take until all nodes have caught up."""
PRELUDE_MS: Final = 5_000
"""Messages from this long before the run are kept, for the election of its first leader."""
TICK_S: Final = 0.03


@dataclass
class Inspector(ABC):
    """Connects the clients, gathers evidence, and makes the checks that need the cluster.

    The run's own thread calls `see` and `listen`. `tell` also gets what `log` names (see `program.output`).
    """

    needs_every_sample: ClassVar[bool] = True
    """Whether the run cannot be judged if the supervisor once answers too late."""

    cluster: LocalCluster
    evidence: Evidence
    tell: Callable[[str], None] = lambda _: None
    log: Collection[str] = ()
    prelude_ms: int = PRELUDE_MS
    clients: Clients | None = field(default=None, init=False)
    began_ns: int = field(default=0, init=False)
    resources: contextlib.ExitStack = field(default_factory=contextlib.ExitStack, init=False)
    """The run sets the two fields above, and closes this one before it writes the evidence."""
    asking_ns: tuple[float, float] = field(default=(math.inf, math.inf), init=False)
    """From when to when the inspector last sent requests itself. They are not the clients'."""
    _noting: threading.Lock = field(default_factory=threading.Lock, init=False)

    @cached_property
    def _arrivals(self) -> memoryview:
        return self.resources.enter_context(open_arrivals(self.cluster.run_dir))

    @property
    def sample_s(self) -> float:
        """The time between two looks at the cluster."""
        return SAMPLE_S

    def now(self) -> float:
        """Return the seconds since the run began."""
        return (monotonic_ns() - self.began_ns) / 1e9

    def say(self, text: str) -> None:
        """Tell a line with its time."""
        self.tell(f"{self.now():6.1f} s  {text}")

    def first_frame(self) -> ClusterFrame:
        """Wait until the run can begin. Raises `CommandError`."""
        return self.cluster.wait_ready(RECOVERY_S)

    def begin(self) -> None:  # noqa: B027 - optional
        """Start further observers. The cluster is ready."""

    def see(self, cluster: LocalCluster, frame: ClusterFrame) -> None:  # noqa: B027 - optional
        """Take more from a frame than its sample. `cluster` is the connection of the calling thread."""

    def note_arrivals(self, nodes: Iterable[int]) -> None:
        """Add to `Scope.arrivals` when these nodes last had a request. For any thread."""
        scope = self.evidence.scope
        assert scope is not None
        with self._noting:
            for node in nodes:
                times = scope.arrivals.setdefault(node, [])
                at_ns = min(self._arrivals[node], monotonic_ns())
                at_s = round((at_ns - self.began_ns) / 1e9, 3)
                is_own = self.asking_ns[0] <= at_ns <= self.asking_ns[1]
                if at_s > (times[-1] if times else 0) and not is_own:
                    times.append(at_s)

    def note_waiting(self, cluster: LocalCluster, frame: ClusterFrame) -> None:
        """Count the requests that wait at frozen nodes as arrivals."""
        now_ns = monotonic_ns()
        for node in frozen_with_requests(cluster, frame):
            self._arrivals[node] = max(self._arrivals[node], now_ns)

    def player(self) -> Player:
        """Return the player for the steps of the scenario."""
        return Player(
            self.cluster,
            self.evidence,
            self.now,
            lambda: self.clients.scheduler.newest_write if self.clients else -1,
            self.tell,
        )

    @abstractmethod
    def connect(self) -> Transport:
        """Open the transport for the workload."""

    def listen(self, feed: MessageFeed) -> None:  # noqa: B027 - optional
        """Take the messages that the nodes have sent."""

    def refresh(self) -> None:  # noqa: B027 - optional
        """Bring those parts of the evidence up to date that are otherwise taken at the end."""

    def has_failed(self) -> bool:
        """Tell whether the run will certainly fail, so that it need not wait for anything."""
        return False

    def ends_steps(self) -> bool:
        """Tell whether the remaining steps cannot change the verdict."""
        return self.has_failed()

    def recover(self) -> str:
        """End all faults, and wait for the nodes. Return what they have reached. Raises `CommandError`."""
        heal_all(self.cluster)
        self.cluster.wait_ready(RECOVERY_S)
        return "all nodes ran after the faults"

    def explain(self, error: CommandError) -> list[str]:
        """Return details on a recovery that has failed."""
        return []

    def check(self, recovery: Verdict) -> None:  # noqa: B027 - optional
        """After the final requests, add the last findings to the evidence."""
