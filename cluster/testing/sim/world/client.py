"""Simulated clients: a small workload of reads and writes on a few shared keys."""

from collections.abc import Sequence
from typing import override

from cluster.client.types import GetResult, read_mode
from cluster.testing.sim.checks.oracle import Op
from cluster.testing.sim.world.caller import Caller, ClientWorld
from node.kv.commands import Operation, batch, cas, delete, put
from node.raft.types import NodeId
from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream

_PATIENCE_NS = (150 * MS, 600 * MS, 2 * SECOND, 2 * SECOND)
_LAST_DEADLINE_NS = 10 * SECOND
_RETRY_NS = 100 * MS
_GOODBYES = 60
"""Permille of the operations before which a client closes its sessions, also with operations under way."""
_TIMEOUTS_NS = (60 * MS, 150 * MS, 300 * MS, 600 * MS)
"""Some clients give up early and find the new leader, while others still ask the old one."""


class SimClient(Caller):
    """One client with one to three operations at a time. Its last operation must be acknowledged."""

    def __init__(self, world: ClientWorld, number: int) -> None:
        """Make client `number` (from 1). Its endpoint in the network is -number."""
        plan = world.plan
        self._stream = Stream(plan.seed, "client", number)
        super().__init__(world, number, self._stream.pick(_TIMEOUTS_NS))
        self._width = 1 + self._stream.below(3)
        self._think_ns = plan.pace_ns * self._width
        self._begun = 0
        self._limit = plan.operations
        self._skipped = {at for client, at in plan.skipped if client == number}
        self._patience = self._stream.pick(_PATIENCE_NS)
        self._known: dict[bytes, bytes | None] = {}
        self._last: Op | None = None
        self._finishing = False

    @property
    @override
    def done(self) -> bool:
        """Whether the last operation has been acknowledged."""
        return self._last is not None and self._last.status == "ok" and not self._open

    @override
    def start(self) -> None:
        """Begin the workload."""
        for _ in range(self._width):
            self._heap.after(self._stream.below(self._think_ns + 1), self._next)

    @override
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
        self._write(op, put(key, op.writes[key] or b""), _LAST_DEADLINE_NS)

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
            plan = self._world.plan
            mode = read_mode(Stream(plan.seed, "mode", self.number, self._begun).pick(plan.reads))
            self._read(Op(self.number, "get", 0, key, {}), mode, self._patience)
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

    def _invoke(self, op: Op, operation: Operation) -> None:
        self._write(op, operation, self._patience)

    @override
    def _ended(self, op: Op) -> None:
        if op.status == "ok":
            self._learn(op)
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
