"""A client that holds leases of keys: it grants, attaches, renews and revokes them, or lets them expire."""

from collections.abc import Sequence
from typing import Final, override

from cluster.client.types import LINEARIZABLE
from cluster.testing.sim.checks.oracle import Op
from cluster.testing.sim.world.caller import Caller, ClientWorld
from node.kv.commands import request
from node.kv.model import TTL_S_MIN, Grant, KeepAlive, Put, Revoke, Write, unpack_result
from node.kv.outcomes import Outcome
from node.raft.types import NodeId
from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream

_TIMEOUT_NS: Final = 150 * MS
_PATIENCE_NS: Final = SECOND
_PAUSE_NS_MAX: Final = 400 * MS
_KEYS: Final = 3
_RECENT: Final = 4
"""The client uses its latest leases, also those that have ended."""


class LeaseHolder(Caller):
    """Does one operation at a time until the cluster heals. Then its leases must expire."""

    def __init__(self, world: ClientWorld, number: int) -> None:
        """Make client `number`."""
        super().__init__(world, number, _TIMEOUT_NS)
        self._stream = Stream(world.plan.seed, "holder")
        self._leases: list[int] = []
        self._finished = False

    @override
    def start(self) -> None:
        """See `Caller`."""
        self._heap.after(self._stream.below(_PAUSE_NS_MAX), self._next)

    @override
    def finish(self, members: Sequence[NodeId]) -> None:
        """See `Caller`."""
        self._finished = True

    def _next(self) -> None:
        if self._finished:
            return
        stream = self._stream
        roll, key = stream.below(100), b"l%d" % stream.below(_KEYS)
        if not self._leases or roll < 20:
            self._ask(key, Grant(TTL_S_MIN))
            return
        lease = stream.pick(self._leases[-_RECENT:])
        if roll < 55:
            self._ask(key, Put(key, b"held %d" % stream.below(1 << 30), lease))
        elif roll < 75:
            self._ask(key, KeepAlive(lease))
        elif roll < 82:
            self._ask(key, Revoke(lease))
        else:
            self._read(Op(self.number, "get", 0, key, {}), LINEARIZABLE, _PATIENCE_NS)

    def _ask(self, key: bytes, write: Write) -> None:
        self._write(Op(self.number, "lease", 0, key, {}), request(write), _PATIENCE_NS)

    @override
    def _ended(self, op: Op) -> None:
        if isinstance(op.result, Outcome) and op.result.detail:
            lease = unpack_result(op.result.detail).lease
            if lease and lease not in self._leases:
                self._leases.append(lease)
        self.start()
