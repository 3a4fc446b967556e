"""What the supervisor knows about one node: its recent statuses, and the open requests for more.

A *frame* is the status of the whole cluster at one time. An *incarnation* lasts from one start of a node to its end.
"""

import time
from collections import deque
from dataclasses import replace
from typing import Final, NamedTuple

import msgspec

from cluster.emulator.status.catch_up import CatchUp
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.rates import (
    HISTORY_MAX,
    Seen,
    outdate,
    packet_rates,
    parting_rates,
    rates_of,
    remember,
)
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.processes import NodeProcess
from cluster.emulator.supervisor.observe.admin_calls import AdminCalls
from cluster.emulator.supervisor.observe.status_view import StatusView
from node.status.metrics import GroupSnapshot, NodeSnapshot
from node.transport.admin import Reply

RENEW_NS: Final = 1_000_000_000
"""A subscription is renewed at this age. The node ends it at three times this age."""
STALE_S: Final = 2.5
"""A status of this age says nothing about who leads. An unwatched cluster has one status per second."""
UNANSWERED_S: Final = 1.0
"""A request without a reply is sent again after this time, because the node may have been frozen."""


class _Request(NamedTuple):
    """A request for a single status."""

    number: int
    sent_s: float


class _Subscription(NamedTuple):
    """A request for a status at every multiple of an interval."""

    interval_ns: int
    sent_ns: int


class NodeWatch:
    """The statuses of one node. Times are on the supervisor's monotonic clock."""

    def __init__(self, process: NodeProcess, calls: AdminCalls, groups: int) -> None:
        """`groups` is the number of Raft groups that hold keys."""
        self.process = process
        self._calls = calls
        self._view = StatusView(groups)
        """Decodes the node's replies into complete statuses."""
        self._history: deque[Seen] = deque(maxlen=HISTORY_MAX)
        """The recent statuses of the current incarnation, oldest first."""
        self._history_at_loss: tuple[Seen, ...] = ()
        """The history when the process last ended or froze."""
        self._last_status: NodeSnapshot | None = None
        """The newest status. Unlike the history, it outlives its process."""
        self._checked_state = process.state
        """The state of the process at the last `check_process`."""
        self._request: _Request | None = None
        self._subscription: _Subscription | None = None

    @property
    def status(self) -> NodeSnapshot | None:
        """The newest status of the current process; None until that process has sent one."""
        return self._history[-1].snapshot if self._history else None

    @property
    def status_at_ns(self) -> int:
        """When the node took its newest status, converted to the supervisor's clock."""
        return self._view.at_ns - self.process.home.clock_ahead_ns

    @property
    def is_running(self) -> bool:
        """Whether the process exists and is not frozen."""
        return self.process.state is ProcessState.RUNNING

    def answered_since(self, moment_s: float) -> bool:
        """Tell whether the current process has sent a status that it took at or after `moment_s`."""
        return bool(self._history) and self._history[-1].at_s >= moment_s

    def instants_since(self, moment_s: float) -> set[float]:
        """Return the times of the statuses that the node took at or after `moment_s`."""
        return {seen.at_s for seen in self._history if seen.at_s >= moment_s}

    def current_groups(self) -> tuple[GroupSnapshot, ...]:
        """Return all groups of the node; none if it does not run, or its status is stale."""
        if self.is_running and self.answered_since(time.monotonic() - STALE_S):
            return self._view.groups
        return ()

    def check_process(self) -> tuple[ProcessState, ProcessState]:
        """Ask the kernel about the process. Return its state at the previous check, and its state now."""
        before = self._checked_state
        self._checked_state = self.process.observe()
        return before, self._checked_state

    def request_status(self) -> None:
        """Ask the node for one status, unless it is dead or a recent request is still open."""
        now = time.monotonic()
        is_waiting = self._request is not None and now < self._request.sent_s + UNANSWERED_S
        if is_waiting or not self.process.alive:
            return
        number = self._calls.request_status(self.process.node, self._view.token)
        if number is not None:
            self._request = _Request(number, now)

    def subscribe(self, interval_ns: int, now_ns: int) -> None:
        """Make sure that a living node sends its status at every multiple of `interval_ns`."""
        if not self.process.alive:
            return
        current = self._subscription
        if current and current.interval_ns == interval_ns and now_ns < current.sent_ns + RENEW_NS:
            return
        if self._calls.request_status(self.process.node, self._view.token, interval_ns) is not None:
            self._subscription = _Subscription(interval_ns, now_ns)

    def note_replies(self, replies: list[Reply]) -> None:
        """Close the open request for a status, if one of these replies answers it."""
        request = self._request
        if request is not None and any(reply.number == request.number for reply in replies):
            self._request = None

    def decode(self, reply: Reply) -> NodeSnapshot | None:
        """Return the status in a reply; None if the reply is outdated.

        Raises `msgspec.ValidationError` if the reply is malformed.
        """
        try:
            if not reply.ok:
                raise msgspec.ValidationError(str(reply.payload))
            status = self._view.take(reply.payload)
            if status is not None and status.node != self.process.node:
                raise msgspec.ValidationError(
                    f"node {status.node} answered for {self.process.node}"
                )
        except msgspec.ValidationError:
            self._view.forget()
            raise
        if status is not None and status.pid != self.process.pid:
            self._view.forget()  # an earlier process sent this reply before it ended
            return None
        return status

    def time_of_decoded_s(self) -> float:
        """Return when the node took the status that `decode` has just returned."""
        at_s = self.status_at_ns / 1e9
        if not self.process.home.host:  # the node runs on this machine
            return at_s
        # The offset of another host's clock is an estimate that changes. Without these bounds, a status
        # could seem older than its predecessor, or lie in the future.
        if self._history:
            at_s = max(at_s, self._history[-1].at_s)
        return min(at_s, time.monotonic())

    def record(
        self, status: NodeSnapshot, at_s: float, keep_all_since_s: float
    ) -> NodeSnapshot | None:
        """Add a status to the history. Return its predecessor; None if it is the first of an incarnation.

        Statuses from `keep_all_since_s` on stay complete, because a frame may show them. Older ones are shrunk.
        """
        previous = self.status
        if previous and (previous.pid, previous.incarnation) != (status.pid, status.incarnation):
            self._history.clear()
            previous = None
        # Drop `return_report` (how the node caught up after its restart), because `CatchUpWatch` keeps it.
        self._last_status = replace(status, return_report=None)
        remember(self._history, Seen(at_s, self._last_status))
        outdate(self._history, keep_all_since_s)
        return previous

    def note_loss(self) -> None:
        """Keep the history of a process that has ended or frozen, so that frames can show its last rates."""
        self._history_at_loss = tuple(self._history)

    def forget(self) -> None:
        """Drop the statuses and open requests, because the process has ended or a new one has started."""
        self._history.clear()
        self._view.forget()
        self._request = None
        self._subscription = None
        self._checked_state = self.process.state

    def frame(self, now_s: float, as_of_s: float, catch_up: CatchUp | None) -> NodeFrame:
        """Return the node's part of a frame, with the newest status that is not later than `as_of_s`, if there is one.

        Without a status of a living process, the frame gets only what the node last reported.
        """
        process = self.process
        last_rates = None
        if not self.is_running:
            last_rates = parting_rates(self._history_at_loss, min(now_s, as_of_s))
        if process.alive and self._history:
            shown = [seen for seen in self._history if seen.at_s <= as_of_s] or self._history
            return NodeFrame(
                process.node,
                process.status(),
                snapshot=shown[-1].snapshot,
                snapshot_age_ms=int((now_s - shown[-1].at_s) * 1000),
                rates=rates_of(shown) if self.is_running else None,
                parting_rates=last_rates,
                packets=packet_rates(shown),
                way_back=catch_up,
            )
        last = self._last_status
        if last is None:
            return NodeFrame(process.node, process.status(), way_back=catch_up)
        return NodeFrame(
            process.node,
            process.status(),
            last_groups=last.groups,
            last_known=last.server.known if last.server else None,
            last_snapshot=replace(last, groups=(), links=()),
            way_back=catch_up,
            parting_rates=last_rates,
        )
