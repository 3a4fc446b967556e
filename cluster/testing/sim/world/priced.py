"""A simulated cluster in which work takes time: each node has one processor and one NIC.

The nodes run their real code, under the usual invariants. A frame waits for the sender's processor, then for
its NIC, then travels, and then waits for the receiver's processor. One client keeps puts outstanding,
and takes no time. There are no faults and no snapshots.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, override

from cluster.client.bulk import BulkResult, PutList
from cluster.client.core import ClientCore
from cluster.client.types import Ticket
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.network import LinkProfile
from cluster.testing.sim.world.node import CLUSTER_ID, SimNode
from cluster.testing.sim.world.plan import Plan
from cluster.testing.sim.world.world import LivenessError, World
from node.raft.messages import Append, Message
from node.raft.types import Batch, NodeId
from node.wire.client import WriteRequest, decode_request
from wal import SyncPolicy
from wal.common.devices import Device
from wal.common.quantiles import quantile
from wal.common.quantities import MS, SECOND

BULKS: Final = 4
"""Outstanding bulks: as many as a client has requests in flight."""
BULKS_MEASURED: Final = 3 * BULKS
"""They follow the first `BULKS`, which open the session. All logs are in memory, so the run is short."""
_CLIENT: Final = -1
_END_NS: Final = 60 * SECOND


@dataclass(frozen=True, slots=True)
class Price:
    """Processor time for a batch, in ns."""

    per_batch: float
    per_put: float
    per_byte: float

    def of(self, puts: int, size: int) -> int:
        """Return the time for a batch of `size` bytes."""
        return round(self.per_batch + self.per_put * puts + self.per_byte * size)


@dataclass(frozen=True, slots=True)
class Prices:
    """What takes how long. `sending` is the leader's work for one follower, with the reply."""

    leading: Price
    sending: Price
    following: Price
    network_bytes_per_s: float
    one_way_ns: int
    sync_ns: int


@dataclass(frozen=True, slots=True)
class Speed:
    """The result of a run, in simulated time. `elections` are those after the first leader."""

    ops_per_s: float
    p50_ms: float
    elections: int


def _batches(frame: object) -> list[tuple[int, int]]:
    """Return puts and bytes of each batch in a frame between nodes."""
    batches = frame.batches if isinstance(frame, Append) else ()
    return [(x.meta.count, x.meta.size) for x in batches if isinstance(x, Batch)]


class _PricedNode(SimNode):
    def __init__(self, world: World, number: int, prices: Prices) -> None:
        super().__init__(world, number)
        self._prices = prices
        self._processor, self._card = Device(), Device()

    def _work(self, duration_ns: int) -> int:
        return self._processor.occupy(self._heap.now, 0, duration_ns)

    @override
    def receive(self, source: int, frame: object) -> None:
        work = sum(
            self._prices.following.of(*batch)
            for batch in _batches(frame[1][0] if isinstance(frame, tuple) else frame)
        )
        if isinstance(frame, list) and isinstance(request := decode_request(frame), WriteRequest):
            work = self._prices.leading.of(request.count, len(request.body))
        self._heap.at(self._work(work), super().receive, source, frame)

    @override
    def send(self, messages: Sequence[Message]) -> None:
        for message in messages:
            batches = _batches(message) or [(0, 0)]  # a heartbeat costs as much as an empty batch
            ready = self._work(sum(self._prices.sending.of(*batch) for batch in batches))
            size, rate = sum(size for _, size in batches), round(self._prices.network_bytes_per_s)
            self._heap.at(self._card.carry(ready, size, rate), super().send, [message])


class PricedWorld(World):
    """See the module text. Call `measure` once."""

    def __init__(self, nodes: int, prices: Prices, batch: int, value_bytes: int) -> None:
        """Set up `nodes` with the default timers. Each bulk has `batch` puts."""
        plan = Plan(
            seed=1,
            nodes=nodes,
            groups=1,
            clients=0,
            operations=0,
            keys=batch,
            safety_ns=0,
            liveness_ns=0,
            heartbeat_ms=50,
            election_ms_min=150,
            election_ms_max=300,
            faults=(),
            turn_ns=0,
            links=LinkProfile(prices.one_way_ns, 0, 0, in_order=True),
            policy=SyncPolicy(prepare="append", reserve_bytes=0),
            disk=DiskTimes(sync_min=prices.sync_ns, sync_spread=1),
        )
        super().__init__(plan)
        self.nodes = {node: _PricedNode(self, node, prices) for node in self.nodes}
        self._client = ClientCore(CLUSTER_ID, list(self.nodes), 1)
        self._puts = PutList((b"key-%08d" % n, bytes(value_bytes)) for n in range(batch))
        self._pending: dict[Ticket, int] = {}
        self._spans: list[tuple[int, int]] = []
        """When each bulk was submitted and acknowledged."""

    def measure(self) -> Speed:
        """Elect a leader, and load it. Raises AssertionError for a violated invariant or a stall."""
        for node in self.nodes.values():
            node.boot()
        while not all(node.multi.groups[self.groups[0]].applied for node in self.nodes.values()):
            self._pass_time()
        elections = self.elections
        while len(self._spans) < BULKS + BULKS_MEASURED:
            self._load()
            self._pass_time()
        spans = self._spans[BULKS : BULKS + BULKS_MEASURED]
        seconds = (spans[-1][1] - self._spans[BULKS - 1][1]) / SECOND
        latency = quantile((end - begin for begin, end in spans), 0.5) or 0
        return Speed(
            len(spans) * len(self._puts) / seconds, latency / MS, self.elections - elections
        )

    def _pass_time(self) -> None:
        if self.heap.now >= _END_NS:
            raise LivenessError(
                f"{self.plan.nodes} simulated nodes make no progress at these costs"
            )
        self.heap.run_until(self.heap.now + MS)

    def _load(self) -> None:
        now = self.heap.now
        for done in self._client.take_completions():
            assert isinstance(done.result, BulkResult)
            done.result.check()
            self._spans.append((self._pending.pop(done.ticket), now))
        while len(self._pending) < BULKS:
            self._pending[self._client.submit_bulk(self._puts, now, 2 * _END_NS)] = now
        for request in self._client.poll(now):
            self.network.send(_CLIENT, request.node, list(request.parts))

    @override
    def _deliver(self, source: int, target: int, frame: object) -> None:
        if target == _CLIENT:
            assert isinstance(frame, list)
            self._client.receive(NodeId(source), [frame], self.heap.now)
            self._load()
        else:
            super()._deliver(source, target, frame)
