"""Keeps the sessions of Kafka's brokers, as Kafka's controller does.

A broker that is killed, frozen or cut off keeps its session, and with it its roles, until the timeout. Then it is
fenced. A clean stop ends the session at once. The log below fails over by itself, and never depends on this.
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
    is_new: bool = True
    """Whether its first process is still starting. That is no silence."""
    is_dead: bool = False
    expires_at: float | None = None
    absence: Absence | None = None
    earlier: tuple[Absence, ...] = ()
    """All since the last rebalance. Even the oldest one can make a replica stale."""

    @property
    def absences(self) -> tuple[Absence, ...]:
        return (*self.earlier, self.absence) if self.absence else ()

    @property
    def is_fenced(self) -> bool:
        return self.absence is not None and self.absence.ended is None


def _stalls_writes(fault: FaultTruth) -> bool:
    return fault.action == "disk-stall" and fault.operation == "write"


class Controller:
    """Times are monotonic seconds."""

    def __init__(self, session_ms: int) -> None:
        """A session counts from the broker's last heartbeat. 0: the cluster has no brokers."""
        self.moved: dict[int, dict[int, int]] = {}
        """By the number of a fault: the leader that it gives each partition."""
        self.relieved: dict[int, tuple[int, ...]] = {}
        """By the number of a fault: the brokers that it keeps from coordinating."""
        self._session_s = session_ms / 1000
        self._brokers: dict[int, _Broker] = {}
        self._changes = 0
        self._rebalance_at = 0.0
        self._created: dict[int, int] = {}
        """By partition: the value of `_changes` when a frame first had it."""

    def ended(self, node: int, state: ProcessState, now: float) -> None:
        """Note the end of a process. The next one may run before a frame shows that."""
        broker = self._brokers.setdefault(node, _Broker())
        if broker.is_fenced:
            return
        if state is ProcessState.STOPPED and not broker.is_dead:
            self._changes += 1
            self._fence(node)
        else:
            broker.is_new, broker.is_dead = False, True
            broker.expires_at = broker.expires_at or self._end_of_session(now)

    def expire_sessions(self, now: float) -> None:
        """Cut a failover short: fence the brokers that are silent, with the next frame."""
        for broker in self._brokers.values():
            if broker.expires_at is not None:
                broker.expires_at = now

    def forget_absences(self) -> None:
        """Give each broker its roles back, with the first frame in which all are well."""
        self._rebalance_at = 0.0

    def marked(self, frame: ClusterFrame, now: float) -> ClusterFrame:
        """Renew and end sessions. Return the frame with them."""
        if not self._session_s:
            return frame
        learners = frame.learners()
        brokers = self._brokers = {
            x.node: self._brokers.get(x.node, _Broker())
            for x in frame.nodes
            if x.node not in learners
        }
        heard = self._heard(frame)
        self._changes += 1
        for node, broker in brokers.items():
            if broker.is_fenced or (node in heard and not broker.is_dead):
                broker.expires_at = None
            elif broker.expires_at is None:
                broker.expires_at = self._end_of_session(now)
            elif now >= broker.expires_at:
                self._fence(node)
        self._note_partitions(frame)
        self._register(heard, now)
        has_absences = any(x.absence for x in brokers.values())
        sessions = BrokerSessions(
            registered=tuple(node for node, x in brokers.items() if not x.is_fenced),
            silent=tuple(node for node, x in brokers.items() if x.expires_at is not None),
            dead=tuple(node for node, x in brokers.items() if x.is_dead),
            absences=tuple(one for x in brokers.values() for one in x.absences),
            moved=tuple(x for moves in reversed(self.moved.values()) for x in moves.items()),
            relieved=tuple(node for nodes in self.relieved.values() for node in nodes),
            stalled=tuple(node for x in frame.faults if _stalls_writes(x) for node in x.nodes),
            created=tuple(sorted(self._created.items())) if has_absences else None,
        )
        return replace(frame, brokers=sessions)

    def _note_partitions(self, frame: ClusterFrame) -> None:
        """Note new partitions. Forget removed ones only while all is well: a node that starts knows none."""
        listed = {x for report in reports(frame).values() for x, _ in report.checked}
        if not any(x.absence or x.expires_at for x in self._brokers.values()):
            self._created.clear()
        self._created = dict.fromkeys(listed, self._changes) | self._created

    def _end_of_session(self, failed_at: float) -> float:
        since_heartbeat_s = (
            failed_at % (HEARTBEAT_SHARE * self._session_s) if self._session_s else 0
        )
        return failed_at - since_heartbeat_s + self._session_s

    def _heard(self, frame: ClusterFrame) -> set[int]:
        heard, following = set(frame.in_service()), frame.following()
        for part in map(frame.node, self._brokers):
            broker = self._brokers[part.node]
            broker.is_new &= part.node not in following and not frame.faults
            if broker.is_new and part.process.state is ProcessState.RUNNING:
                heard.add(part.node)
        return heard

    def _fence(self, node: int) -> None:
        absence, earlier = Absence(node, self._changes), self._brokers[node].absences
        self._brokers[node] = _Broker(is_new=False, absence=absence, earlier=earlier)

    def _register(self, heard: set[int], now: float) -> None:
        brokers = self._brokers.values()
        self._changes += 1
        for broker in brokers:
            if broker.absence and broker.is_fenced and broker.absence.node in heard:
                broker.absence = replace(broker.absence, ended=self._changes)
                self._rebalance_at = now + REBALANCE_S
        if any(x.is_fenced or x.expires_at for x in brokers):
            return
        # After a restart of all brokers, the first one would otherwise have every role.
        if now >= self._rebalance_at or all(x.absence for x in brokers):
            for broker in brokers:
                broker.absence = None
