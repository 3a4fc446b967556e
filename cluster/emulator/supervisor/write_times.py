"""Collects the traces of sampled writes from the nodes and the load, and gives each frame its `WriteTime`.

Nodes are asked only while the cluster acknowledges writes, so an idle cluster pays nothing.

A *frame* is the status of the cluster, and the *load* is the cluster's own writer. The nodes sample each entry whose
index is a multiple of the *stride*. A *trace* has one node's timestamps for such a write. A *path* joins the traces of
a write, and splits its latency into queue, fsync, network and CPU.
"""

import time
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

import msgspec

from cluster.common.exits import CommandError
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.write_time import (
    ClientTimes,
    Path,
    Sockets,
    WriteTime,
    path_of,
    typical,
)
from cluster.emulator.supervisor.operations import Operation, Operations
from node.tracing.writes import Trace
from node.transport.admin import REQUEST_ITEMS_MAX

ASK_S: Final = 0.25
WINDOW_S: Final = 2.0
"""As for the latencies in a frame."""
JOIN_S: Final = 2.0
"""How long a trace waits for the others of its write."""
SAMPLES_PER_S_MAX: Final = 120
"""Strides are powers of 3, so there are at least a third as many. They share no factor with the usual numbers of
writers, and the samples of a larger stride are among those of a smaller one."""


@dataclass(slots=True)
class _Write:
    """What is known about a sampled write so far."""

    seen_s: float
    leader: Trace | None = None
    followers: dict[int, Trace] = field(default_factory=dict)
    path: Path | None = None
    was_asked: bool = False
    """Whether the load was asked about it."""


class WriteTimes:
    """Joins the traces of sampled writes, and computes where a typical write spends its time. Main thread."""

    def __init__(self, operations: Operations) -> None:
        self._operations = operations
        self._stride = 1
        # When to ask the nodes next, and until when the cluster counts as writing.
        self._ask_at_s = self._writes_until_s = 0.0
        self._asking: dict[int, Operation] = {}
        self._writes: dict[tuple[int, int, int], _Write] = {}
        """By group, term and index."""
        self._paths: deque[tuple[float, Path]] = deque()
        """The recent paths, each with the time at which it was joined."""
        # The shortest socket round trips so far. With nodes on other hosts, the bound for a local client does not
        # apply.
        self._shortest = Sockets(client=float("inf")) if operations.spec.on else Sockets()
        self._typical: WriteTime | None = None

    def of(self, frame: ClusterFrame) -> WriteTime | None:
        """Return the times of a typical write for a frame; None if the key-value store has had no recent writes.

        Also adapt the stride to the frame's write rate, so that at most `SAMPLES_PER_S_MAX` writes a second are traced.
        """
        node_rates = [
            part.rates
            for part in frame.nodes
            if part.fresh and part.snapshot and part.snapshot.writes
        ]
        if rate := sum(rates.writes_per_s or 0 for rates in node_rates if rates):
            self._writes_until_s = time.monotonic() + WINDOW_S
            self._stride = 1
            while rate > self._stride * SAMPLES_PER_S_MAX:
                self._stride *= 3
        return self._typical if time.monotonic() < self._writes_until_s else None

    def step(self) -> None:
        """Ask the nodes for traces if it is time, and advance the open requests. Called by the supervisor's loop."""
        now = time.monotonic()
        if self._ask_at_s <= now < self._writes_until_s:
            self._ask_at_s = now + ASK_S
            self._sum_up(now)
            for node, process in self._operations.processes.items():
                if process.state is ProcessState.RUNNING and node not in self._asking:
                    self._asking[node] = self._ask(node)
        for node, asking in list(self._asking.items()):
            if next(asking, True):  # True: it has ended
                del self._asking[node]

    def take_client_times(
        self, rows: Iterable[tuple[int, int, ClientTimes]]
    ) -> list[tuple[int, int]]:
        """Add the load's own timestamps to the paths of sampled writes. Return the writes to ask the load about next.

        A write is named by its request id and revision, both in `rows` and in the result.
        """
        known = {(request_id, revision): times for request_id, revision, times in rows}
        wanted: list[tuple[int, int]] = []
        for write in self._writes.values():
            if write.leader is None or write.path is None:
                continue
            write_id = write.leader.request_id, write.leader.revision
            # Ask about each write once, and about no more than fit into the load's next report.
            if not write.was_asked and len(wanted) < REQUEST_ITEMS_MAX:
                write.was_asked = True
                wanted.append(write_id)
            elif (
                times := known.get(write_id)
            ) and times.answered - times.sent > write.path.latency:
                # The client's round trip encloses the leader's time, as it must for the same write.
                write.path.add_client(write.leader, times)
                self._shortest = self._shortest.after(write.path)
        return wanted

    def _ask(self, node: int) -> Operation[None]:
        """Fetch a node's traces, and build the path of each write that now has the traces it needs."""
        try:
            answer = yield from self._operations.asked(node, "traces", {"stride": self._stride})
            traces = msgspec.convert(answer, list[Trace], str_keys=True)
        except CommandError, msgspec.ValidationError:
            return  # the node starts, ends or hangs, which its status shows
        now = time.monotonic()
        for trace in traces:
            write = self._writes.setdefault((trace.group, trace.term, trace.index), _Write(now))
            if trace.replied:  # only the leader replies to the client
                write.leader = trace
            else:
                write.followers[node] = trace
            if write.leader and not write.path and (path := path_of(write.leader, write.followers)):
                write.path = path
                self._shortest = self._shortest.after(path)
                self._paths.append((now, path))

    def _sum_up(self, now: float) -> None:
        """Drop old writes and paths, and compute the typical write from the remaining paths."""
        self._writes = {
            name: write for name, write in self._writes.items() if now < write.seen_s + JOIN_S
        }
        while self._paths and self._paths[0][0] < now - WINDOW_S:
            self._paths.popleft()
        paths = [path for _, path in self._paths]
        # Prefer the load's writes, which have client times, because the frame shows the load's latency.
        paths = [path for path in paths if path.client_socket is not None] or paths
        shortest = self._shortest
        # With an emulated NIC and distance, the client's whole round trip counts as network, and none as CPU.
        if self._operations.spec.hardware.has_network:
            shortest = shortest._replace(client=float("inf"))
        self._typical = typical(paths, shortest) if paths else None
