"""Collects the traces of sampled writes from the nodes and the load, and gives each frame its `WriteTime`.

Nodes are asked only while the cluster acknowledges writes, so an idle cluster pays nothing.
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
    """Main thread."""

    def __init__(self, operations: Operations) -> None:
        self._operations = operations
        self._stride = 1
        self._ask_at_s = self._writes_until_s = 0.0
        self._asking: dict[int, Operation] = {}
        self._writes: dict[tuple[int, int, int], _Write] = {}
        """By group, term and index."""
        self._paths: deque[tuple[float, Path]] = deque()
        self._shortest = Sockets(client=float("inf")) if operations.spec.on else Sockets()
        self._typical: WriteTime | None = None

    def of(self, frame: ClusterFrame) -> WriteTime | None:
        """Return the parts for a frame; None without writes to the map. The frame also gives the rate of writes."""
        own = [
            part.rates
            for part in frame.nodes
            if part.fresh and part.snapshot and part.snapshot.writes
        ]
        if rate := sum(rates.writes_per_s or 0 for rates in own if rates):
            self._writes_until_s = time.monotonic() + WINDOW_S
            self._stride = 1
            while rate > self._stride * SAMPLES_PER_S_MAX:
                self._stride *= 3
        return self._typical if time.monotonic() < self._writes_until_s else None

    def step(self) -> None:
        """Ask the nodes for their traces, if it is time. Called once per turn."""
        now = time.monotonic()
        if self._ask_at_s <= now < self._writes_until_s:
            self._ask_at_s = now + ASK_S
            self._sum_up(now)
            for node, process in self._operations.processes.items():
                if process.state is ProcessState.RUNNING and node not in self._asking:
                    self._asking[node] = self._ask(node)
        for node, asking in list(self._asking.items()):
            if next(asking, True):
                del self._asking[node]

    def take_client_times(
        self, rows: Iterable[tuple[int, int, ClientTimes]]
    ) -> list[tuple[int, int]]:
        """Take the load's times of the writes that it was asked about. Return the next ones (`WriteTiming.find`)."""
        known = {(request_id, revision): times for request_id, revision, times in rows}
        wanted: list[tuple[int, int]] = []
        for write in self._writes.values():
            if write.leader is None or write.path is None:
                continue
            name = write.leader.request_id, write.leader.revision
            # The next report must have room for all of them.
            if not write.was_asked and len(wanted) < REQUEST_ITEMS_MAX:
                write.was_asked = True
                wanted.append(name)
            elif (times := known.get(name)) and times.answered - times.sent > write.path.latency:
                write.path.add_client(write.leader, times)
                self._shortest = self._shortest.after(write.path)
        return wanted

    def _ask(self, node: int) -> Operation[None]:
        try:
            answer = yield from self._operations.asked(node, "traces", {"stride": self._stride})
            traces = msgspec.convert(answer, list[Trace], str_keys=True)
        except CommandError, msgspec.ValidationError:
            return  # the node starts, ends or hangs, which its status shows
        now = time.monotonic()
        for trace in traces:
            write = self._writes.setdefault((trace.group, trace.term, trace.index), _Write(now))
            if trace.replied:
                write.leader = trace
            else:
                write.followers[node] = trace
            if write.leader and not write.path and (path := path_of(write.leader, write.followers)):
                write.path = path
                self._shortest = self._shortest.after(path)
                self._paths.append((now, path))

    def _sum_up(self, now: float) -> None:
        """Prefer the writes of the load, whose latency the frame shows, to those of other clients."""
        self._writes = {
            name: write for name, write in self._writes.items() if now < write.seen_s + JOIN_S
        }
        while self._paths and self._paths[0][0] < now - WINDOW_S:
            self._paths.popleft()
        paths = [path for _, path in self._paths]
        paths = [path for path in paths if path.client_socket is not None] or paths
        shortest = self._shortest
        if (
            self._operations.spec.hardware.has_network
        ):  # the client's leg includes a NIC and a distance
            shortest = shortest._replace(client=float("inf"))
        self._typical = typical(paths, shortest) if paths else None
