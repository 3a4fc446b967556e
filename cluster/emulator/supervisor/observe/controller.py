"""Keeps the sessions of Kafka's brokers, as Kafka's controller does.

A broker that is killed, frozen or cut off keeps its session, and with it its roles, until the timeout. Then it is
fenced. A clean stop ends the session at once. The log below fails over by itself, and never depends on this.

A broker's *roles* are leading partitions and coordinating groups. An *absence* lasts from a broker's fencing until
it registers again. Roles go to the brokers with the oldest sessions, until a *rebalance* forgets the absences.
"""

from dataclasses import dataclass, replace
from typing import Final

from cluster.emulator.status.brokers import Absence, BrokerSessions
from cluster.emulator.status.dlog import reports
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState

HEARTBEAT_SHARE: Final = 2 / 9
"""Kafka's `broker.heartbeat.interval.ms`, as a share of the session."""
REBALANCE_S: Final = 300.0
"""Kafka's `leader.imbalance.check.interval.seconds`. After so long with all brokers, each gets its roles back."""


@dataclass(slots=True)
class _Broker:
    """The session of one broker."""

    is_new: bool = True
    """Whether its first process is still starting. It then counts as sending heartbeats."""
    is_dead: bool = False
    """Whether the process that holds the session has ended."""
    expires_at: float | None = None
    """When the session ends; None while heartbeats arrive."""
    absence: Absence | None = None
    """The newest absence since the last rebalance."""
    earlier: tuple[Absence, ...] = ()
    """The absences before it. Even the oldest one can make a replica stale."""

    @property
    def absences(self) -> tuple[Absence, ...]:
        return (*self.earlier, self.absence) if self.absence else ()

    @property
    def is_fenced(self) -> bool:
        return self.absence is not None and self.absence.ended is None


def _stalls_writes(fault: FaultTruth) -> bool:
    return fault.action == "disk-stall" and fault.operation == "write"


class Controller:
    """The sessions of all brokers. Times are monotonic seconds."""

    def __init__(self, session_ms: int) -> None:
        """`session_ms` is the session timeout, from a broker's last heartbeat; 0 if the cluster has no brokers."""
        self.moved: dict[int, dict[int, int]] = {}
        """By the number of a fault: the leader that it gives each partition."""
        self.relieved: dict[int, tuple[int, ...]] = {}
        """By the number of a fault: the brokers that it keeps from coordinating."""
        self._session_s = session_ms / 1000
        self._brokers: dict[int, _Broker] = {}
        self._logical_time = 0
        """A logical clock that orders fencings, registrations and the creation of partitions."""
        self._rebalance_at = 0.0
        """The earliest time of the next rebalance."""
        self._created: dict[int, int] = {}
        """By partition: the value of `_logical_time` when a frame first had it."""

    def ended(self, node: int, state: ProcessState, now: float) -> None:
        """Note that a broker's process has ended. A clean stop fences it at once; else its session must time out.

        Frames alone could miss the end, because the next process may already run in the next frame.
        """
        broker = self._brokers.setdefault(node, _Broker())
        if broker.is_fenced:
            return
        if state is ProcessState.STOPPED and not broker.is_dead:
            self._logical_time += 1
            self._fence(node)
        else:
            broker.is_new = False
            broker.is_dead = True
            broker.expires_at = broker.expires_at or self._end_of_session(now)

    def expire_sessions(self, now: float) -> None:
        """Skip the session timeout: the next frame fences every broker whose heartbeats have stopped."""
        for broker in self._brokers.values():
            if broker.expires_at is not None:
                broker.expires_at = now

    def forget_absences(self) -> None:
        """Make the rebalance due now. It happens with the first frame in which all brokers are healthy."""
        self._rebalance_at = 0.0

    def marked(self, frame: ClusterFrame, now: float) -> ClusterFrame:
        """Renew and end the brokers' sessions according to a frame. Return the frame with those sessions."""
        if not self._session_s:
            return frame
        learners = frame.learners()
        self._brokers = {
            node_frame.node: self._brokers.get(node_frame.node, _Broker())
            for node_frame in frame.nodes
            if node_frame.node not in learners
        }
        heard = self._heard(frame)
        self._renew_or_fence(heard, now)
        self._note_partitions(frame)
        self._register(heard, now)
        self._rebalance_if_due(now)
        return replace(frame, brokers=self._sessions(frame))

    def _renew_or_fence(self, heard: set[int], now: float) -> None:
        """Renew the sessions of the brokers in `heard`, and fence the others when their sessions expire."""
        self._logical_time += 1
        for node, broker in self._brokers.items():
            # A fenced broker has no session to expire. A restarted one cannot renew the session of its dead process.
            if broker.is_fenced or (node in heard and not broker.is_dead):
                broker.expires_at = None
            elif broker.expires_at is None:
                broker.expires_at = self._end_of_session(now)
            elif now >= broker.expires_at:
                self._fence(node)

    def _sessions(self, frame: ClusterFrame) -> BrokerSessions:
        """Return what the gateways need to know about the brokers."""
        brokers = self._brokers
        absences = tuple(absence for broker in brokers.values() for absence in broker.absences)
        stalls = [fault for fault in frame.faults if _stalls_writes(fault)]
        return BrokerSessions(
            registered=tuple(node for node, broker in brokers.items() if not broker.is_fenced),
            silent=tuple(node for node, broker in brokers.items() if broker.expires_at is not None),
            dead=tuple(node for node, broker in brokers.items() if broker.is_dead),
            absences=absences,
            # The newest fault comes first, because the first move of a partition wins.
            moved=tuple(move for moves in reversed(self.moved.values()) for move in moves.items()),
            relieved=tuple(node for nodes in self.relieved.values() for node in nodes),
            stalled=tuple(node for fault in stalls for node in fault.nodes),
            created=tuple(sorted(self._created.items())) if absences else None,
        )

    def _note_partitions(self, frame: ClusterFrame) -> None:
        """Record when each partition first appears in a frame.

        Absences that ended before then do not affect its roles. Partitions that the frame lacks are forgotten
        only while all brokers are healthy, because a node that is starting reports no partitions at all.
        """
        if not any(broker.absence or broker.expires_at for broker in self._brokers.values()):
            self._created.clear()
        for report in reports(frame).values():
            for partition, _ in report.checked:
                self._created.setdefault(partition, self._logical_time)

    def _end_of_session(self, failed_at: float) -> float:
        """Return when the session of a broker that failed at this time ends: one timeout after its last heartbeat."""
        if not self._session_s:
            return failed_at
        heartbeat_interval_s = HEARTBEAT_SHARE * self._session_s
        # No real heartbeats are sent. Assume one at every multiple of the interval.
        last_heartbeat_at = failed_at - failed_at % heartbeat_interval_s
        return last_heartbeat_at + self._session_s

    def _heard(self, frame: ClusterFrame) -> set[int]:
        """Return the brokers that count as sending heartbeats: those in service, and those in their first start."""
        heard = set(frame.in_service())
        following = frame.following()
        for node, broker in self._brokers.items():
            # The allowance for the first start ends when the node follows a leader, or when any fault is injected.
            if node in following or frame.faults:
                broker.is_new = False
            if broker.is_new and frame.node(node).process.state is ProcessState.RUNNING:
                heard.add(node)
        return heard

    def _fence(self, node: int) -> None:
        """End a broker's session, and begin an absence."""
        self._brokers[node] = _Broker(
            is_new=False,
            absence=Absence(node, self._logical_time),
            earlier=self._brokers[node].absences,
        )

    def _register(self, heard: set[int], now: float) -> None:
        """End the absence of each fenced broker that is heard again."""
        self._logical_time += 1
        for node, broker in self._brokers.items():
            if broker.absence and broker.is_fenced and node in heard:
                broker.absence = replace(broker.absence, ended=self._logical_time)
                self._rebalance_at = now + REBALANCE_S

    def _rebalance_if_due(self, now: float) -> None:
        """Forget all absences, so that each broker gets its roles back. All brokers must be healthy for that."""
        brokers = self._brokers.values()
        if any(broker.is_fenced or broker.expires_at for broker in brokers):
            return
        # After a restart of all brokers, the first one would otherwise keep every role.
        were_all_absent = all(broker.absence for broker in brokers)
        if were_all_absent or now >= self._rebalance_at:
            for broker in brokers:
                broker.absence = None
