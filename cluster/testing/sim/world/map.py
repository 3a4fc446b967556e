"""The replicated map for coroutines in a simulated world: the real `ClientCore` on the simulated network."""

from collections.abc import Callable, Mapping
from typing import Any, Final, override

from cluster.client.core import ClientCore
from cluster.client.dlog.map import Map, Subject
from cluster.client.request import Call
from cluster.client.types import ClientConfig, Ticket
from cluster.testing.sim.world.dlog import LogUsers, LogWorld
from cluster.testing.sim.world.node import CLUSTER_ID, NodeWorld, SimNode
from node.dlog.ids import EPOCH_MS
from node.dlog.loop import Future, Loop
from node.kv.commands import Operation
from node.raft.types import FOREVER, NodeId
from wal.common.quantities import MS, SECOND

ADDRESS: Final = -2
_TIMEOUT_NS: Final = 2 * SECOND


class MapClient:
    """One client of a map with one group. Many users may share it."""

    def __init__(
        self, world: NodeWorld, nodes: Mapping[NodeId, SimNode], run: Callable[[], None]
    ) -> None:
        """`run` continues the coroutines that have got an answer."""
        self._heap, self._network, self._nodes, self._run = world.heap, world.network, nodes, run
        self._core = ClientCore(CLUSTER_ID, list(nodes), 1, ClientConfig(attempts_per_backoff=1))
        self._waiting: dict[Ticket, Future[Any]] = {}
        self._known = list(nodes)
        self._timer_at = FOREVER

    def map_for(self, loop: Loop) -> Map:
        """Return the map for the coroutines of a loop."""
        return Map(loop, self._submit, lambda: EPOCH_MS + self._heap.now // MS)

    def receive(self, node: int, frame: object) -> None:
        """Take a reply."""
        assert isinstance(frame, list)
        self._core.receive(NodeId(node), [frame], self._heap.now)
        self._drive()

    def node_lost(self, node: int) -> None:
        """Note a broken connection."""
        self._core.peer_lost(NodeId(node), self._heap.now)
        self._drive()

    def _submit(self, subject: Subject) -> Future[Any]:
        now, future = self._heap.now, Future[Any]()
        if (present := [n for n, node in self._nodes.items() if not node.retired]) != self._known:
            self._known = present
            self._core.set_nodes(present)
        if isinstance(subject, Operation):
            (ticket,) = self._core.submit_writes([Call(subject, now + _TIMEOUT_NS)], now)
            self._waiting[ticket] = future
        else:
            self._waiting[self._core.submit_read(subject, now, now + _TIMEOUT_NS)] = future
        self._heap.after(0, self._drive)
        return future

    def _drive(self) -> None:
        now = self._heap.now
        while requests := self._core.poll(now):
            for request in requests:
                if self._nodes[request.node].up:
                    self._network.send(ADDRESS, request.node, [*map(bytes, request.parts)])
                else:
                    self._core.not_sent(request, now)
        for done in self._core.take_completions():
            self._waiting.pop(done.ticket).set(done.error or done.result)
        due = self._core.next_deadline()
        if due is not None and (now >= self._timer_at or due < self._timer_at):
            self._timer_at = max(due, now)
            self._heap.at(self._timer_at, self._drive)
        self._run()


class MapUsers(LogUsers):
    """Users of a log that also use the map."""

    def __init__(self, world: LogWorld) -> None:
        super().__init__(world)
        self._client = MapClient(world, world.nodes, self._run)

    @override
    def receive(self, node: int, target: int, frame: object) -> None:
        """Take a reply."""
        if target == ADDRESS:
            self._client.receive(node, frame)
        else:
            super().receive(node, target, frame)

    @override
    def node_lost(self, node: int) -> None:
        """Note a broken connection."""
        self._client.node_lost(node)
        super().node_lost(node)
