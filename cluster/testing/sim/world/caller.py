"""The real `ClientCore` on the simulated network. Each kind of simulated client adds a workload to it."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Protocol

from cluster.client.core import ClientCore, group_of
from cluster.client.request import Call
from cluster.client.types import (
    LEASE,
    ClientConfig,
    Completion,
    DefiniteError,
    Get,
    GetResult,
    ReadMode,
    Ticket,
)
from cluster.testing.sim.checks.oracle import Op
from cluster.testing.sim.world.heap import EventHeap
from cluster.testing.sim.world.network import Network
from cluster.testing.sim.world.node import CLUSTER_ID
from cluster.testing.sim.world.plan import Plan
from node.kv.commands import Operation
from node.kv.outcomes import Outcome
from node.raft.types import NodeId
from wal.common.quantities import MS
from wal.faults.draws import Stream


class ClientWorld(Protocol):
    """What a client needs from the world around it."""

    heap: EventHeap
    network: Network
    plan: Plan

    def is_up(self, node: NodeId) -> bool:
        """Tell whether a node's process runs, so that clients can connect."""

    def addresses(self) -> list[NodeId]:
        """Return every node that there ever was."""

    def floor(self, group: int, at_ns: int) -> int:
        """Return the highest revision of a group that any client had received at a time."""

    def completed(self, op: Op) -> None:
        """Called when an operation has ended."""


class Caller(ABC):
    """Sends operations, and keeps them with their answers in `history`."""

    def __init__(self, world: ClientWorld, number: int, timeout_ns: int) -> None:
        """Make client `number` (from 1). Its endpoint in the network is -number."""
        plan = world.plan
        self.number = number
        self.history: list[Op] = []
        self.acked = 0
        self._world = world
        self._heap = world.heap
        nodes = [NodeId(node) for node in plan.node_ids]
        config = ClientConfig(  # what a seed does depends on these
            request_timeout_ns=timeout_ns, request_timeout_ns_max=1200 * MS, attempts_per_backoff=1
        )
        nonce = Stream(plan.seed, "session", number).bits() or 1
        self._core = ClientCore(CLUSTER_ID, nodes, plan.groups, config, first=number, nonce=nonce)
        self._open: dict[Ticket, Op] = {}
        self._timer_at: int | None = None

    def allow(self, allowance_ns: Callable[[int], int]) -> None:
        """Wait longer before a retry, as a real client does on emulated hardware."""
        self._core.allow(allowance_ns)

    @property
    def done(self) -> bool:
        """Whether the client waits for nothing."""
        return not self._open

    @abstractmethod
    def start(self) -> None:
        """Begin the workload."""

    @abstractmethod
    def finish(self, members: Sequence[NodeId]) -> None:
        """End the workload. The cluster has healed, and consists of `members`."""

    @abstractmethod
    def _ended(self, op: Op) -> None:
        """Go on after an operation has ended."""

    def learn(self, members: Sequence[NodeId]) -> None:
        """Take the present nodes, as a real client does from the run directory."""
        self._core.set_nodes(members)
        self._drive()

    def receive(self, source: int, frame: object) -> None:
        """Take a reply frame from a node."""
        assert isinstance(frame, list)
        self._core.receive(NodeId(source), [frame], self._heap.now)
        self._drive()

    def node_lost(self, node: NodeId) -> None:
        """Notice that the connection to a node broke."""
        self._core.peer_lost(node, self._heap.now)
        self._drive()

    def _begin(self, op: Op) -> None:
        op.group = group_of(op.key, self._world.plan.groups)
        op.invoked = self._heap.now
        op.floor = self._world.floor(op.group, op.invoked)
        self.history.append(op)

    def _write(self, op: Op, operation: Operation, patience: int) -> None:
        self._begin(op)
        (ticket,) = self._core.submit_writes([Call(operation, op.invoked + patience)], op.invoked)
        self._open[ticket] = op
        self._drive()

    def _read(self, op: Op, mode: ReadMode, patience: int, node: NodeId | None = None) -> None:
        """Read the key of `op`, and note what the mode promises.

        A lease or an age promises nothing if a fault changes clocks. Then only the value must fit the
        revision in the answer.
        """
        self._begin(op)
        now, keeps_time = op.invoked, self._world.plan.keeps_time
        if mode.max_age_ms or (mode == LEASE and not keeps_time):
            op.linearizable = False
            age_ns = mode.max_age_ms * MS if keeps_time else now
            op.floor = self._world.floor(op.group, now - age_ns)
        self._open[self._core.submit_read(Get(op.key), now, now + patience, node, mode)] = op
        self._drive()

    def _drive(self) -> None:
        now = self._heap.now
        while outgoing := self._core.poll(now):
            refused = False
            for request in outgoing:
                for ticket, session, seq in self._core.stamps(request):
                    self._open[ticket].names[session, seq] = None
                if self._world.is_up(request.node):
                    parts = list(map(bytes, request.parts))
                    self._world.network.send(-self.number, request.node, parts)
                else:
                    self._core.not_sent(request, now)
                    refused = True
            if not refused:
                break
        for completion in self._core.take_completions():
            self._complete(completion)
        due = self._core.next_deadline()
        if due is not None and (self._timer_at is None or due < self._timer_at):
            self._timer_at = max(due, now)
            self._heap.at(self._timer_at, self._timer, self._timer_at)

    def _timer(self, armed: int) -> None:
        if armed == self._timer_at:
            self._timer_at = None
            self._drive()

    def _complete(self, completion: Completion) -> None:
        op = self._open.pop(completion.ticket)
        op.completed = self._heap.now
        result = completion.result
        if completion.error is not None:
            definite = isinstance(completion.error, DefiniteError)
            op.status = "refused" if definite else "unknown"
        else:
            assert isinstance(result, Outcome | GetResult)
            op.status = "ok"
            op.result = result
            self.acked += 1
        self._world.completed(op)
        self._ended(op)
