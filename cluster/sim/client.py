"""Simulated clients: the real `ClientCore` on the simulated network, with a small workload."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from cluster.client.core import ClientCore, group_of
from cluster.client.types import (
    LEASE,
    ClientConfig,
    Completion,
    DefiniteError,
    Get,
    GetResult,
    ReadMode,
    Ticket,
    read_mode,
)
from cluster.sim.heap import EventHeap
from cluster.sim.network import Network
from cluster.sim.node import CLUSTER_ID
from cluster.sim.oracle import Op
from cluster.sim.plan import MS, SECOND, Plan
from node.kv.commands import Operation, batch, cas, delete, put
from node.kv.outcomes import Outcome
from node.raft.types import NodeId
from wal.faults.draws import Stream

_PATIENCE_NS = (150 * MS, 600 * MS, 2 * SECOND, 2 * SECOND)
_LAST_DEADLINE_NS = 10 * SECOND
_RETRY_NS = 100 * MS
_GOODBYES = 60
"""Permille of the operations before which a client closes its sessions, also with operations under way."""
_TIMEOUTS_NS = (60 * MS, 150 * MS, 300 * MS, 600 * MS)
"""Some clients give up early and find the new leader, while others still ask the old one."""


class ClientWorld(Protocol):
    """What a client needs from the world around it."""

    heap: EventHeap
    network: Network
    plan: Plan

    def is_up(self, node: NodeId) -> bool:
        """Tell whether a node's process runs, so that clients can connect."""

    def floor(self, group: int, at_ns: int) -> int:
        """Return the highest revision of a group that any client had received at a time."""

    def completed(self, op: Op) -> None:
        """Called when an operation has ended."""


class SimClient:
    """One client with one to three operations at a time. Its last operation must be acknowledged."""

    def __init__(self, world: ClientWorld, number: int) -> None:
        """Make client `number` (from 1). Its endpoint in the network is -number."""
        plan = world.plan
        self.number = number
        self.history: list[Op] = []
        self.acked = 0
        self._world = world
        self._heap = world.heap
        self._stream = Stream(plan.seed, "client", number)
        nodes = [NodeId(node) for node in plan.node_ids]
        config = ClientConfig(
            request_timeout_ns=self._stream.pick(_TIMEOUTS_NS), request_timeout_ns_max=1200 * MS
        )
        nonce = Stream(plan.seed, "session", number).bits() or 1
        self._core = ClientCore(CLUSTER_ID, nodes, plan.groups, config, first=number, nonce=nonce)
        self._open: dict[Ticket, Op] = {}
        self._width = 1 + self._stream.below(3)
        self._think_ns = plan.pace_ns * self._width
        self._begun = 0
        self._limit = plan.operations
        self._skipped = {at for client, at in plan.skipped if client == number}
        self._patience = self._stream.pick(_PATIENCE_NS)
        self._timer_at: int | None = None
        self._known: dict[bytes, bytes | None] = {}
        self._last: Op | None = None
        self._finishing = False

    @property
    def done(self) -> bool:
        """Whether the last operation has been acknowledged."""
        return self._last is not None and self._last.status == "ok" and not self._open

    def start(self) -> None:
        """Begin the workload."""
        for _ in range(self._width):
            self._heap.after(self._stream.below(self._think_ns + 1), self._next)

    def learn(self, members: Sequence[NodeId]) -> None:
        """Take the present nodes, as a real client does from the run directory."""
        self._core.set_nodes(members)
        self._drive()

    def finish(self, members: Sequence[NodeId]) -> None:
        """End the workload: at once, or when the client has done its minimum of operations.

        All nodes that the client knows may have been removed while it was idle. So it is told the present
        `members`, as a program is that starts now.
        """
        self._core.set_nodes(members)
        self._limit = max(self._begun, self._world.plan.operations_min)
        self._think_ns = 0
        self._finishing = True
        if self._begun == self._limit:
            self._invoke_last()

    def _invoke_last(self) -> None:
        """Invoke the last operation, a put that must be acknowledged.

        If the first try was definitely refused (the disk was full, for example), the client tries again.
        """
        key = self._key()
        op = Op(self.number, "put", 0, key, {key: self._value()})
        self._last = op
        self._invoke(op, put(key, op.writes[key] or b""), _LAST_DEADLINE_NS)

    def receive(self, source: int, frame: object) -> None:
        """Take a reply frame from a node."""
        assert isinstance(frame, list)
        self._core.receive(NodeId(source), frame, self._heap.now)
        self._drive()

    def node_lost(self, node: NodeId) -> None:
        """Notice that the connection to a node broke."""
        self._core.peer_lost(node, self._heap.now)
        self._drive()

    # ---- workload ------------------------------------------------------------------------

    def _next(self) -> None:
        """Invoke the next operation.

        Each operation has its own random stream, so leaving one out changes no other.
        """
        if self._begun >= self._limit:
            if self._finishing and self._last is None:
                self._invoke_last()
            return
        self._begun += 1
        if Stream(self._world.plan.seed, "goodbye", self.number, self._begun).chance(_GOODBYES):
            self._core.close_sessions()
        self._stream = Stream(self._world.plan.seed, "op", self.number, self._begun)
        if self._begun in self._skipped:
            self._heap.after(self._stream.below(self._think_ns + 1), self._next)
            return
        roll = self._stream.below(100)
        key = self._key()
        if roll < 36:
            self._invoke(Op(self.number, "get", 0, key, {}), Get(key))
        elif roll < 70:
            value = self._value()
            self._invoke(Op(self.number, "put", 0, key, {key: value}), put(key, value))
        elif roll < 80:
            self._invoke(Op(self.number, "delete", 0, key, {key: None}), delete(key))
        elif roll < 92 or self._world.plan.groups > 1:
            value, expect = self._value(), self._known.get(key)
            op = Op(self.number, "cas", 0, key, {key: value}, expect)
            self._invoke(op, cas(key, expect, value))
        else:
            writes: dict[bytes, bytes | None] = {self._key(): self._value() for _ in range(2)}
            op = Op(self.number, "batch", 0, key, writes)
            self._invoke(op, batch([put(name, value or b"") for name, value in writes.items()]))

    def _key(self) -> bytes:
        return b"k%d" % self._stream.below(self._world.plan.keys)

    def _value(self) -> bytes:
        size = self._stream.pick(self._world.plan.value_bytes)
        return (b"c%d-%d-" % (self.number, len(self.history))).ljust(size, b".") + b"%d" % (
            self._stream.below(1 << 30)
        )

    def _invoke(self, op: Op, subject: Operation | Get, patience: int = 0) -> None:
        now = self._heap.now
        patience = patience or self._patience
        op.group = group_of(op.key, self._world.plan.groups)
        op.invoked = now
        op.floor = self._world.floor(op.group, now)
        self.history.append(op)
        if isinstance(subject, Get):
            mode = self._mode(op)
            ticket = self._core.submit_read(subject, now, now + patience, mode=mode)
        else:
            ticket = self._core.submit_write(subject, now, now + patience)
        self._open[ticket] = op
        self._drive()

    def _mode(self, op: Op) -> ReadMode:
        """Choose the mode of a read, and note what it promises.

        A lease or an age promises nothing if a fault changes clocks. Then only the value must fit the
        revision in the answer.
        """
        modes = self._world.plan.reads
        mode = read_mode(
            Stream(self._world.plan.seed, "mode", self.number, self._begun).pick(modes)
        )
        if mode.max_age_ms or (mode == LEASE and not self._world.plan.keeps_time):
            op.linearizable = False
            age_ns = mode.max_age_ms * MS if self._world.plan.keeps_time else op.invoked
            op.floor = self._world.floor(op.group, op.invoked - age_ns)
        return mode

    # ---- driving the core ----------------------------------------------------------------

    def _drive(self) -> None:
        now = self._heap.now
        while outgoing := self._core.poll(now):
            refused = False
            for request in outgoing:
                for ticket, session, seq in self._core.stamps(request):
                    self._open[ticket].names[session, seq] = None
                if self._world.is_up(request.node):
                    parts = [bytes(part) for part in request.parts]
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
            self._learn(op)
        self._world.completed(op)
        if op is self._last:
            if op.status != "ok":
                self._heap.after(_RETRY_NS, self._invoke_last)
        else:
            pause = Stream(self._world.plan.seed, "pause", self.number, self._begun)
            self._heap.after(pause.below(self._think_ns + 1), self._next)

    def _learn(self, op: Op) -> None:
        """Remember what a key holds, so that some of the CASes succeed."""
        if isinstance(op.result, GetResult):
            self._known[op.key] = op.result.item.value if op.result.item else None
        else:
            self._known.update(op.writes)
