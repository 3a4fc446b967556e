"""A client that works exactly when and where a fault makes a wrong answer possible.

The ordinary clients read a few times per second, from any node. A stale read needs a read at one node
within milliseconds after a write, so they almost never meet one.
"""

from collections.abc import Callable, Sequence
from typing import Final, override

from cluster.client.types import ReadMode
from cluster.testing.sim.checks.oracle import Op
from cluster.testing.sim.world.caller import Caller, ClientWorld
from node.kv.commands import put
from node.raft.types import NodeId
from wal.common.quantities import MS, SECOND

_TIMEOUT_NS: Final = 40 * MS
"""It finds a new leader while the lease of the old one may still be valid."""
_PAUSE_NS: Final = 30 * MS
_READ_NS: Final = 200 * MS
_WRITE_NS: Final = 4 * SECOND


class Probe(Caller):
    """Puts its own key when a fault asks for it, and reads the key back from a chosen node."""

    def __init__(self, world: ClientWorld, number: int) -> None:
        """Make client `number`. It does nothing by itself."""
        super().__init__(world, number, _TIMEOUT_NS)
        self._key = b"p%d" % number
        self._puts = 0
        self._then: dict[int, Callable[[], None]] = {}
        """What follows each open put, by the `id` of its operation."""
        self._finished = False

    @override
    def start(self) -> None:
        """See `Caller`."""

    @override
    def finish(self, members: Sequence[NodeId]) -> None:
        """See `Caller`."""
        self._finished = True

    def read_back(self, node: NodeId, mode: ReadMode, until_ns: int) -> None:
        """Put again and again, and read at `node` as soon as each put has ended."""

        def read() -> None:
            self._core.set_nodes(self._world.addresses())
            self._read(Op(self.number, "get", 0, self._key, {}), mode, _READ_NS, node)
            self._heap.after(_PAUSE_NS, self.read_back, node, mode, until_ns)

        if self._heap.now < until_ns:
            self.put(1, read)

    def new_session(self) -> None:
        """Close the session. The next put opens another one."""
        self._core.close_sessions()

    def put(self, count: int, then: Callable[[], None] = lambda: None) -> None:
        """Put `count` times, one after the other, and call `then`."""
        if self._finished:
            return
        self._puts += 1
        value = b"probe %d.%d;" % (self.number, self._puts)
        op = Op(self.number, "put", 0, self._key, {self._key: value})
        self._then[id(op)] = then if count == 1 else lambda: self.put(count - 1, then)
        self._write(op, put(self._key, value), _WRITE_NS)

    @override
    def _ended(self, op: Op) -> None:
        if op.kind == "put":
            self._heap.after(0, self._then.pop(id(op)))
