"""The cluster of `bench dashboard`: its load, and what the kernel and the nodes report about it."""

import json
import os
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

import psutil

from cluster.bench.children import ANSWER_TIMEOUT_S
from cluster.bench.replication.contestants import LoadedCluster
from cluster.bench.replication.driver import PacedPlan
from cluster.emulator.status.readiness import caught_up_in_all_groups
from node.system.counters import cpu_seconds, waited_seconds
from wal import SyncPolicy

SEGMENT_BYTES: Final = 16 << 20
"""A quarter of the default, so that a log reuses its segments after seconds, not minutes."""
WARM_S: Final = 2.0
WARM_STEPS_MAX: Final = 12


def rss_bytes(pid: int) -> int:
    """Return the resident memory of a process."""
    return int(psutil.Process(pid).memory_info().rss)


def busy_seconds() -> float:
    """Return the busy time of all cores."""
    times = psutil.cpu_times()
    return sum(float(getattr(times, x, 0)) for x in ("user", "nice", "system", "irq", "softirq"))


@dataclass(frozen=True, slots=True)
class Reading:
    """All counters at one moment. `watched` are the dashboards."""

    at_s: float
    frames: int
    bytes: int
    admin_frames: int
    term: int
    nodes_cpu_s: float
    watched_cpu_s: float
    own_cpu_s: float
    """CPU time of all processes of the bench."""
    busy_s: float
    """CPU time of the whole machine."""
    rss_bytes: int
    """Resident memory of the first dashboard; 0 without one."""
    waited_s: float = 0.0
    """How long its threads waited for a core."""

    def watched_cpu_since(self, before: Reading) -> float:
        """Return the CPU seconds of the dashboards."""
        return self.watched_cpu_s - before.watched_cpu_s

    def others_since(self, before: Reading) -> float:
        """Return how many cores other programs used."""
        others = self.busy_s - before.busy_s - (self.own_cpu_s - before.own_cpu_s)
        return max(0.0, others / max(1e-9, self.at_s - before.at_s))


class Stage(LoadedCluster):
    """A cluster whose load runs while dashboards are read. For one thread, with one load at a time."""

    def __init__(self, nodes: int, directory: Path) -> None:
        super().__init__(nodes, directory, SyncPolicy(segment_bytes=SEGMENT_BYTES))
        self.name = self.cluster.spec.name

    def warm(self) -> None:
        """Write until every log reuses old segments."""
        for _ in range(WARM_STEPS_MAX):
            self.drive(PacedPlan(WARM_S, outstanding=32, value_bytes=64 << 10, keys=64))
            if self._recycles():
                return

    def drive(self, plan: PacedPlan) -> dict[str, Any]:
        """Run a load to its end. Then all nodes have caught up."""
        self.begin(plan)
        seen = self.end()
        self.wait_applied()
        return seen

    def begin(self, plan: PacedPlan) -> None:
        """Begin a load. `end` waits for its result."""
        self._until = time.monotonic() + plan.seconds + ANSWER_TIMEOUT_S
        self._driver.tell(json.dumps(asdict(plan)))

    def end(self, meanwhile: Callable[[], object] = lambda: None) -> dict[str, Any]:
        """Wait until a load ends, and return its results."""
        while not self._driver.speaks() and time.monotonic() < self._until:
            meanwhile()
        return self._driver.hear()

    def wait_applied(self) -> None:
        """Wait until all nodes have applied everything."""
        nodes = self.cluster.spec.nodes
        self.cluster.wait_for(
            lambda frame: len(caught_up_in_all_groups(frame)) == nodes,
            ANSWER_TIMEOUT_S,
            "nodes lag behind",
        )

    def reading(self, watched: Sequence[int]) -> Reading:
        """Read all counters now. `watched` are the process ids of the dashboards."""
        frame = self.cluster.frame()
        nodes = [part.process.pid for part in frame.nodes if part.process.pid is not None]
        shown = [part.snapshot for part in frame.nodes if part.snapshot is not None]
        lanes = [lane for each in shown for lane in each.traffic.lanes]
        nodes_cpu, watched_cpu = (sum(map(cpu_seconds, pids)) for pids in (nodes, watched))
        around = (self.cluster.supervisor_pid, self._driver.pid, os.getpid())
        return Reading(
            at_s=time.monotonic(),
            frames=sum(lane.frames_in + lane.frames_out for lane in lanes),
            bytes=sum(lane.bytes_in + lane.bytes_out for lane in lanes),
            admin_frames=sum(x.frames_in + x.frames_out for x in lanes if x.lane == "admin"),
            term=max(group.term for each in shown for group in each.groups),
            nodes_cpu_s=nodes_cpu,
            watched_cpu_s=watched_cpu,
            own_cpu_s=nodes_cpu + watched_cpu + sum(map(cpu_seconds, around)),
            busy_s=busy_seconds(),
            rss_bytes=rss_bytes(watched[0]) if watched else 0,
            waited_s=waited_seconds(watched[0]) if watched else 0.0,
        )
