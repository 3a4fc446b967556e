"""Decides when the supervisor polls the status of the nodes, and when it publishes the frame.

A *frame* is the status of the whole cluster. All nodes report at the same *instants*: multiples of the poll interval
on the monotonic clock.
"""

import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.gateways import Gateways
from cluster.emulator.supervisor.children.processes import NodeProcess
from cluster.emulator.supervisor.observe.messages import MessageCollector
from cluster.emulator.supervisor.observe.observer import Observer
from cluster.emulator.supervisor.observe.publisher import Publisher

POLL_NS_WATCHED: Final = 100_000_000
POLL_NS_WITH_NOTES: Final = 400_000_000
POLL_NS_ALONE: Final = 1_000_000_000
FEW_GROUPS: Final = 32
"""Up to this number, frames are cheap, so a busy supervisor spends its time on the notes of messages."""
MANY_NODES: Final = 6
"""With more nodes the supervisor polls half as often: 75 times a second for 15 nodes."""
WRITE_S: Final = 0.004
"""A frame is made this long after an instant. By then most nodes have sent their status."""
SHARE_MAX: Final = 0.25
"""Maximum share of a core for making frames. 11 nodes with one group each need 0.03."""
ANSWER_S: Final = 0.025
"""How long a frame waits for the nodes' statuses. If one is later, the frame shows an older instant."""


@dataclass(slots=True, kw_only=True)
class FrameSchedule:
    """The times of the next poll and the next frame, on the monotonic clock. Main thread."""

    groups: int
    processes: Mapping[int, NodeProcess]
    observer: Observer
    publisher: Publisher
    messages: MessageCollector
    gateways: Gateways
    _next_poll_s: float = field(default=0.0, init=False)
    _polled_s: float | None = field(default=None, init=False)
    """When the nodes were polled for the frame that is not published yet."""
    _cpu_s: float = field(default=0.0, init=False)
    """The CPU time of this thread at the last poll."""

    @property
    def due_s(self) -> float:
        """When the next poll or frame is due."""
        if self._polled_s is None:
            return self._next_poll_s
        return min(self._next_poll_s, self._polled_s + ANSWER_S)

    def start(self) -> None:
        """Count CPU time from here, so that the supervisor's start does not delay the first frames."""
        self._cpu_s = time.thread_time()

    def poll_soon(self) -> None:
        """Make a poll due at once, for a new subscriber."""
        self._next_poll_s = 0.0

    def is_poll_due(self) -> bool:
        """Tell whether to call `poll`. While the gateways wait for news, the next poll is at most 0.2 s away."""
        now = time.monotonic()
        if self.gateways.are_eager:
            self._next_poll_s = min(self._next_poll_s, now + 2 * POLL_NS_WATCHED / 1e9)
        return now >= self._next_poll_s

    def poll(self) -> None:
        """Ask all nodes for their status at the newest instant, and schedule a poll just after the next instant."""
        cpu_s = time.thread_time()
        interval_ns = self._interval_ns(cpu_s - self._cpu_s)
        next_ns = (time.monotonic_ns() // interval_ns + 1) * interval_ns
        self._next_poll_s = next_ns / 1e9 + WRITE_S
        self._cpu_s = cpu_s
        self._polled_s = time.monotonic()
        self.observer.poll_status(interval_ns)

    def publish_if_answered(self) -> bool:
        """Publish the frame if every running node has answered, or the wait is over. Return whether it did."""
        if self._polled_s is None:
            return False
        is_late = time.monotonic() >= self._polled_s + ANSWER_S
        if not is_late and any(
            self.observer.awaited(process.node)
            for process in self.processes.values()
            if process.state is ProcessState.RUNNING
        ):
            return False
        self._polled_s = None
        self.publisher.publish()
        return True

    def _interval_ns(self, spent_s: float) -> int:
        """Return the time between two polls. `spent_s` is the CPU time that this thread used in the last interval.

        Polls are frequent while a subscriber or a gateway waits for frames. The interval doubles until `spent_s` is
        at most `SHARE_MAX` of it.
        """
        is_watched = self.publisher.watched or self.gateways.are_eager
        interval_ns = POLL_NS_WATCHED if is_watched else POLL_NS_ALONE
        if is_watched and len(self.processes) > MANY_NODES:
            interval_ns *= 2
        while interval_ns / 1e9 < spent_s / SHARE_MAX:
            interval_ns *= 2
        # With few groups, the CPU time goes to recording messages and not to frames, so it must not delay the polls.
        if self.messages.is_watched and self.groups <= FEW_GROUPS:
            interval_ns = min(interval_ns, POLL_NS_WITH_NOTES if is_watched else POLL_NS_ALONE)
        return interval_ns
