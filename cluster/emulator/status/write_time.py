"""Where a write's time goes: queue, fsync, network and CPU (docs/reference/figures.md).

Theory of operation. The client, the leader and the followers note when a sampled write passes each stage
(`node.tracing.writes`). A write waits only for the copy that completes its quorum, so its path leads through that
node. Each step of the path is the difference of two noted times, and belongs to one part:

    queue      behind earlier requests, batches or syncs, or for its batch to fill
    fsync      the write and the sync of its batch
    network    the delays of its links, and the time that a socket needs
    CPU        running, or ready to run while the thread or the core does other work

A message also lies in a local socket while its reader is busy. So the shortest round trip that was ever seen counts as
the network's, and a longer one as waiting for the CPU. Only round trips are used, so hosts need no common clock.

A *trace* has the times of one write on one node, and a *hop* those of its message to one peer.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple, override

if TYPE_CHECKING:
    from node.tracing.writes import Trace

LOCAL_TRIP_NS_MAX: Final = 500_000
"""A round trip through local sockets takes 0.1 to 0.3 ms. A machine that is always saturated never shows that."""
_CAUSES: Final = {"fsync": "fsync", "network": "network", "cpu": "CPU", "batch_wait": "batch wait"}


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteTime:
    """The parts of a typical write in ms: the mean of the middle third of the samples of the last two seconds."""

    queue_ms: float
    fsync_ms: float
    network_ms: float
    cpu_ms: float
    batch_wait_ms: float
    """The part of `queue_ms` in which the disk was idle, because the policy lets a batch fill."""
    latency_ms: float
    """From the beginning to the end of the same writes."""
    bottleneck: str
    """What takes longest, or makes the queue: "fsync", "network", "cpu" or "batch_wait"."""
    samples: int
    at_client: bool
    """Whether these are writes of the cluster's own load. If not, they begin and end at the leader."""

    @property
    def parts(self) -> dict[str, float]:
        """The four parts by their names."""
        times = self.queue_ms, self.fsync_ms, self.network_ms, self.cpu_ms
        return dict(zip(("queue", "fsync", "network", "CPU"), times, strict=True))

    @property
    def verdict(self) -> str:
        """The bottleneck in words, such as "fsync, 81 % of the time" or "fsync; writes queue for it"."""
        name = _CAUSES.get(self.bottleneck, self.bottleneck)
        # The batch wait is the only bottleneck that is not one of the four parts.
        bottleneck_ms = self.parts.get(name, self.batch_wait_ms)
        if self.queue_ms - self.batch_wait_ms > bottleneck_ms:
            return f"{name}; writes queue for it"
        # On emulated hardware, a busy CPU can be the bottleneck although its delay is measured as network or fsync.
        if name == "CPU" and bottleneck_ms < max(self.network_ms, self.fsync_ms):
            return "CPU; it prolongs the other parts"
        return f"{name}, {100 * bottleneck_ms / (sum(self.parts.values()) or 1):.0f} % of the time"

    @override
    def __str__(self) -> str:
        """Return the line of `raftdeck status`."""
        parts = ", ".join(f"{name} {milliseconds(ms)}" for name, ms in self.parts.items())
        where = "client" if self.at_client else "leader"
        return f"a write takes {milliseconds(self.latency_ms)} ms at the {where}: {parts}"


def milliseconds(value: float) -> str:
    """Format a time with about two significant digits, without the unit."""
    # The limits are the values that round to 10, 0 and 1.
    if value >= 9.95 or value < 0.005:
        return f"{value:.0f}"
    return f"{value:.1f}" if value >= 0.995 else f"{value:.2f}"


class ClientTimes(NamedTuple):
    """When the cluster's own load handled a write (ns)."""

    submitted: int
    offered: int
    """When the client's thread first sent what it could. The write then waits for room among the requests."""
    sent: int
    answered: int


@dataclass(slots=True)
class Path:
    """The steps of one write, added up in ns."""

    latency: int
    queue: int = 0
    """Before the log: behind requests and batches that are under way."""
    disk_queue: int = 0
    batch_wait: int = 0
    fsync: int = 0
    network: int = 0
    cpu: int = 0
    peer_socket: int | None = None
    """The round trip through local sockets to the follower; None if the path has none."""
    client_socket: int | None = None
    """The same to the client."""

    def add_log(self, trace: Trace) -> None:
        """Add the time that a write spent in one node's log: waiting for the disk, for its batch, and in the sync."""
        # The log got the write at `queued`, finished the earlier writes at `disk_free`, and made it durable at `stored`.
        fsync = min(trace.fsync_ns, trace.stored - trace.disk_free)
        before_sync = trace.stored - trace.disk_free - fsync
        self.disk_queue += trace.disk_free - trace.queued
        self.fsync += fsync
        if trace.gathers:  # the sync policy lets a batch wait for more writes
            self.batch_wait += before_sync
        else:
            self.cpu += before_sync

    def add_follower(self, leader: Trace, node: int, follower: Trace) -> None:
        """Add the time that a write needs via follower `node`: the leader's Append, the follower's log, and its reply."""
        # A message is `handed` to the transport, and has `left` once it is in the socket.
        append = leader.hops[node]
        reply = max(follower.hops.values(), key=lambda hop: hop.left)
        if append.has_waited:  # too many entries were under way to this follower
            self.queue += append.handed - leader.queued
        else:
            self.cpu += append.handed - leader.queued
        self.add_log(follower)
        self.cpu += follower.queued - follower.received + reply.handed - follower.stored
        for hop in (append, reply):
            if hop.was_delayed:  # by a fault or a slow link
                self.network += hop.left - hop.handed
            else:
                self.cpu += hop.left - hop.handed
        # The time in the sockets, there and back. An offset between the two clocks cancels out in this sum.
        socket_ns = max(0, follower.received - append.left + append.answered - reply.left)
        if append.is_far or reply.is_far:  # not just a local socket
            self.network += socket_ns
        else:
            self.peer_socket = socket_ns  # `typical` splits it into network and CPU

    def add_client(self, leader: Trace, times: ClientTimes) -> None:
        """Add the time at the client, and between the client and the leader."""
        self.latency = times.answered - times.submitted
        self.cpu += times.offered - times.submitted
        self.queue += times.sent - times.offered
        self.client_socket = leader.arrived - times.sent + times.answered - leader.replied


def path_of(leader: Trace, followers: Mapping[int, Trace]) -> Path | None:
    """Split a write's time, from its arrival at the leader to the reply, into steps. None if a trace is missing."""
    # A copy is the time at which the leader knew that a node had stored the write, and that node.
    own_copy = [(leader.stored, 0)] if leader.stored else []  # node 0 stands for the leader
    follower_copies = [(hop.answered, node) for node, hop in leader.hops.items() if hop.answered]
    copies = sorted(own_copy + follower_copies)
    if len(copies) < leader.quorum:
        return None
    # The path leads through the last copy that the commit needed.
    needed = [copies[leader.quorum - 1]]
    if leader.needs_own_copy:  # an engine on disk applies only what the leader itself has stored
        needed += own_copy
    committed_ns, node = max(needed)
    path = Path(leader.replied - leader.arrived)
    if node == 0:
        path.add_log(leader)
    elif node in followers and followers[node].stored and leader.hops[node].left:
        path.add_follower(leader, node, followers[node])
    else:
        return None
    path.cpu += leader.applied - committed_ns
    # A backlog spreads a request over several batches, and the reply waits for the last one.
    before_and_after = leader.queued - leader.arrived + leader.replied - leader.applied
    if leader.was_held:
        path.queue += before_and_after
    else:
        path.cpu += before_and_after
    return path


class Sockets(NamedTuple):
    """The shortest round trips through local sockets so far (ns)."""

    peer: float = LOCAL_TRIP_NS_MAX
    client: float = LOCAL_TRIP_NS_MAX

    def after(self, path: Path) -> Sockets:
        """Return the shortest round trips, lowered to those of `path` where these are shorter."""
        return Sockets(
            min(self.peer, path.peer_socket or self.peer),
            min(self.client, path.client_socket or self.client),
        )


def typical(paths: Sequence[Path], shortest: Sockets) -> WriteTime:
    """Return the times of a typical write, from at least one path.

    They are the means of the middle third by latency, because the medians of the parts would not
    add up. Of a round trip through local sockets, the `shortest` time counts as network, and the
    rest as CPU.
    """
    third = len(paths) // 3
    middle = sorted(paths, key=lambda path: path.latency)[third : len(paths) - third]
    # Each round trip through a local socket, paired with the shortest one ever seen.
    trips = [(path.peer_socket or 0, shortest.peer) for path in middle]
    trips += [(path.client_socket or 0, shortest.client) for path in middle]

    def mean_ms(total_ns: float) -> float:
        return round(max(0, total_ns) / len(middle) / 1e6, 3)

    # To find the bottleneck, the wait for a busy disk counts as fsync. `queue_ms` shows it as queue.
    causes = {
        "fsync": sum(path.fsync + path.disk_queue for path in middle),
        "network": sum(path.network for path in middle) + sum(map(min, trips)),
        "cpu": sum(path.cpu for path in middle)
        + sum(max(0, took - least) for took, least in trips),
        "batch_wait": sum(path.batch_wait for path in middle),
    }
    return WriteTime(
        queue_ms=mean_ms(sum(path.queue + path.disk_queue + path.batch_wait for path in middle)),
        fsync_ms=mean_ms(sum(path.fsync for path in middle)),
        network_ms=mean_ms(causes["network"]),
        cpu_ms=mean_ms(causes["cpu"]),
        batch_wait_ms=mean_ms(causes["batch_wait"]),
        latency_ms=mean_ms(sum(path.latency for path in middle)),
        bottleneck=max(causes, key=causes.__getitem__),
        samples=len(paths),
        at_client=middle[0].client_socket is not None,
    )
