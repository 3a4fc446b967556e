"""The client of the map in the liveness phase."""

from collections.abc import Sequence
from itertools import count
from typing import Final, override

from cluster.client.core import group_of
from cluster.client.types import LINEARIZABLE
from cluster.testing.sim.checks.oracle import Op
from cluster.testing.sim.world.caller import Caller, ClientWorld
from node.kv.commands import put
from node.raft.types import NodeId
from wal.common.quantities import MS, SECOND

_TIMEOUT_NS: Final = 250 * MS
_DEADLINE_NS: Final = 60 * SECOND
_RETRY_NS: Final = 100 * MS


class Requester(Caller):
    """Writes a key of each group and then reads it. It repeats each request until it succeeds."""

    def __init__(self, world: ClientWorld, number: int) -> None:
        """Make client `number`."""
        super().__init__(world, number, _TIMEOUT_NS)
        self.awaited: dict[bytes, str] = {}
        """By key: the request that has not succeeded yet, in words."""
        self.value_bytes = 0
        """If set, each `start` writes values of this size to new keys."""

    @override
    def start(self) -> None:
        """See `Caller`."""
        groups = self._world.plan.groups
        for group in range(groups):
            keys = (
                b"live%d" % number for number in count(len(self.history) if self.value_bytes else 0)
            )
            self._put(next(key for key in keys if group_of(key, groups) == group))

    @override
    def finish(self, members: Sequence[NodeId]) -> None:
        """See `Caller`."""
        self.learn(members)

    @property
    @override
    def done(self) -> bool:
        """See `Caller`."""
        return not self.awaited

    def _put(self, key: bytes) -> None:
        value = (b"live %d;" % len(self.history)).ljust(self.value_bytes)
        self.awaited[key] = f"a write to group {group_of(key, self._world.plan.groups)}"
        self._write(Op(self.number, "put", 0, key, {key: value}), put(key, value), _DEADLINE_NS)

    def _get(self, key: bytes) -> None:
        self.awaited[key] = f"a read of group {group_of(key, self._world.plan.groups)}"
        self._read(Op(self.number, "get", 0, key, {}), LINEARIZABLE, _DEADLINE_NS)

    @override
    def _ended(self, op: Op) -> None:
        if op.status != "ok":
            self._heap.after(_RETRY_NS, self._put if op.kind == "put" else self._get, op.key)
        elif op.kind == "put":
            self._heap.after(0, self._get, op.key)
        else:
            del self.awaited[op.key]
