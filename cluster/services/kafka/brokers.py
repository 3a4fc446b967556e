"""Which brokers exist, and which of them coordinates a group or a transactional id."""

from collections.abc import Callable, Mapping
from typing import Any

from kafka import errors

from cluster.common.files.endpoints import HOST
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.brokers import BrokerSessions, coordinator
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from cluster.services.kafka.wire import CodeError, Fields
from node.config import BROKER_SESSION_MS


def scaled_ms(spec: ClusterSpec, kafkas_ms: int) -> int:
    """Return one of Kafka's default times, shortened as much as the cluster shortens the brokers' sessions."""
    return kafkas_ms * min(spec.broker_session_ms, BROKER_SESSION_MS) // BROKER_SESSION_MS


class Brokers:
    """The brokers as the gateway of one node sees them. Any thread may use it.

    Gateways share no memory. All get the same frame, and compute the same coordinator from it. While two of them
    disagree, the generations of groups and the epochs of producers in the replicated map fence the old one.
    """

    def __init__(self, node: int) -> None:
        self.node = node
        self.ports: dict[int, int] = {}
        """The ports that clients may be sent to, by node."""
        self.members: dict[int, int] = {}
        """The ports of all nodes, also of dead ones."""
        self.regions: dict[int, str] = {}
        self.able = [node]
        """See `ClusterFrame.able_brokers`. It is never empty."""
        self.sessions = BrokerSessions((node,))
        self.is_fenced_unawares = False
        """Whether this broker is cut off and fenced. It acts in its old roles, but no other broker would follow it."""
        self.watermarks: dict[int, int] = {}
        """By partition: the high watermark at which a silent replica has stopped it."""
        self._subscribers: list[Callable[[BrokerSessions, BrokerSessions], None]] = []

    def subscribe(self, on_change: Callable[[BrokerSessions, BrokerSessions], None]) -> None:
        """Let `see` call `on_change` with the old and the new sessions, whenever they differ."""
        self._subscribers.append(on_change)

    def see(self, frame: ClusterFrame, numbers: Mapping[int, int]) -> None:
        """Take the state of the cluster. As in Kafka, a broker that is cut off does not learn that it is fenced."""
        assert frame.brokers is not None
        before = self.sessions
        is_running = frame.node(self.node).process.state is ProcessState.RUNNING
        was_cut_off = self.node in before.silent and self.node not in before.dead
        is_fenced = self.node not in frame.brokers.registered
        self.is_fenced_unawares = was_cut_off and is_running and is_fenced
        if self.is_fenced_unawares:
            return
        parts = [part for part in frame.nodes if part.node in numbers]
        self.members = {part.node: numbers[part.node] for part in parts}
        self.regions = frame.hardware.regions_of(self.members)
        self.able = [node for node in frame.able_brokers() if node in numbers] or [self.node]
        if set(before.silent).isdisjoint(frame.brokers.silent):
            self.watermarks = {}
        self.sessions = frame.brokers
        self.ports = {node: port for node, port in self.members.items() if node in self.able}
        if before != self.sessions:
            for on_change in self._subscribers:
                on_change(before, self.sessions)

    def reaches(self, node: int) -> bool:
        """Tell whether neither this broker nor another one is known to be dead, frozen or cut off."""
        return all(x in self.able and x not in self.sessions.silent for x in (self.node, node))

    def coordinator(self, name: str) -> int:
        """Return the node for a name."""
        return coordinator(name, self.able, self.sessions)

    def coordinates(self, name: str) -> bool:
        """Tell whether this gateway is the coordinator."""
        return self.coordinator(name) == self.node

    def require(self, name: str) -> None:
        """Raise `CodeError` unless this gateway is the coordinator."""
        if not self.coordinates(name):
            raise CodeError(errors.NotCoordinatorError)

    def find(self, request: Any) -> Fields:
        """Answer FindCoordinator. From version 4 on, it has several keys."""
        if request.version < 4:
            return self._find(request.key)
        return {"coordinators": [{"key": x} | self._find(x) for x in request.coordinator_keys]}

    def _find(self, key: str) -> Fields:
        node = self.coordinator(key)
        if port := self.ports.get(node):
            return {"node_id": node, "host": HOST, "port": port}
        code = errors.CoordinatorNotAvailableError.errno
        return {"error_code": code, "node_id": -1, "host": "", "port": -1}
