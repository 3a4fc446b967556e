"""The part of a `Run` that depends on what runs in the nodes."""

from __future__ import annotations

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import ClassVar, Final

from cluster.chaos.evidence.record import SAMPLE_S, Evidence
from cluster.chaos.play.clients import Clients, Transport
from cluster.chaos.play.player import Player, heal_all
from cluster.check.finding import Verdict
from cluster.local import LocalCluster
from cluster.supervisor.control import MessageFeed
from cluster.system.exits import CommandError
from cluster.view.frames import ClusterFrame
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
