"""Crashes a node at one exact operation of its disk, while it compacts its log and reuses segments.

The seed decides the point: the kind of operation, the directory (log or snapshots), which operation of that
kind, and whether the crash comes before or after it. It also decides the crash: a power cut, a killed
process, or a frozen process that is later killed or continued.

After the crash the node starts again and catches up. It dies and starts a second time, sometimes with a power
cut during recovery. All nodes must agree then. At the end every node loses its power. The test reads the logs
as `wal verify` does, starts all nodes from what is left, and they must agree on the same state again.
"""

from dataclasses import dataclass
from enum import Enum
from typing import Final, override

from cluster.testing.sim.campaigns.campaign import SeedFailure, outcome_of
from cluster.testing.sim.campaigns.judges import WorldResult, judge_run
from cluster.testing.sim.world.disk import KINDS, Trap
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.network import LinkProfile
from cluster.testing.sim.world.node import SimNode
from cluster.testing.sim.world.plan import Plan
from cluster.testing.sim.world.world import LivenessError, World
from node.runtime.compaction import CompactionPolicy
from wal import SyncPolicy
from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream
from wal.faults.points import DiskOperation
from wal.faults.power_cut import PowerCut
from wal.policy import Prepare
from wal.tools.survey import recovered, walk

LOG: Final = "wal"
SNAPSHOTS: Final = "snap"
_PLACES: Final = tuple((kind, where) for kind in KINDS for where in (LOG, SNAPSHOTS))
_SEGMENT_BYTES: Final = 16 << 10
_SAFETY_NS: Final = 2 * SECOND
_ARMED_NS: Final = (300 * MS, 900 * MS)
_LOOK_NS: Final = 10 * MS
_PASSING_MAX: Final[dict[DiskOperation, tuple[int, int]]] = {
    "create": (2, 2),
    "write": (40, 12),
    "sync": (12, 3),
    "rename": (3, 2),
    "unlink": (2, 2),
    "dir-sync": (6, 3),
}
"""How many operations of a kind pass at most before the point, in the log's directory and in that
of the snapshots; a second brings more."""


class Death(Enum):
    """What happens at the point."""

    POWER = "power"
    """All unsynced data is lost."""
    TORN = "torn"
    """A random part of the unsynced data is lost."""
    KILL = "kill"
    """The process ends; the disk's cache survives."""
    FREEZE = "freeze"
    """The process is frozen there; later it continues, or is killed."""


@dataclass(frozen=True, slots=True)
class CrashPoint:
    """Where a node is hit, how it dies, and what follows."""

    seed: int
    kind: DiskOperation
    directory: str
    passing: int
    after: bool
    death: Death
    leader: bool
    """Whether the victim leads when the fault is armed."""
    armed_ns: int
    down_ns: int
    thaws: bool
    second: Death
    second_after_ns: int
    fuse: int | None
    """Operations until power fails in the second recovery."""

    @override
    def __str__(self) -> str:
        return (
            f"{self.death.value} {'after' if self.after else 'before'} {self.kind} number"
            f" {self.passing} in {self.directory}, then {self.second.value}"
        )


def draw_point(seed: int) -> CrashPoint:
    """Draw the crash point of a seed. Any 48 seeds in a row hold every place with every kind of death."""
    stream = Stream(seed, "crash point")
    kind, directory = _PLACES[seed % len(_PLACES)]
    return CrashPoint(
        seed=seed,
        kind=kind,
        directory=directory,
        passing=stream.below(_PASSING_MAX[kind][directory == SNAPSHOTS] + 1),
        after=stream.chance(500),
        death=list(Death)[seed // len(_PLACES) % len(Death)],
        leader=stream.chance(500),
        armed_ns=stream.between(*_ARMED_NS),
        down_ns=stream.between(1, 300) * MS,
        thaws=stream.chance(500),
        second=stream.pick((Death.POWER, Death.TORN, Death.KILL)),
        second_after_ns=stream.below(60 * MS),
        fuse=stream.below(8) if stream.chance(400) else None,
    )


def plan_of(point: CrashPoint) -> Plan:
    """Draw a cluster that compacts and recycles all the time. It has no other faults."""
    stream = Stream(point.seed, "crash plan")
    recycling: Prepare = "recycle"
    if point.directory == LOG and point.kind in ("unlink", "create"):
        recycling = stream.pick(("append", "zero_fill", "fallocate"))  # no file is kept for later
    return Plan(
        seed=point.seed,
        nodes=3,
        groups=stream.pick((1, 2, 3, 4)),
        clients=3,
        operations=40,
        keys=stream.between(3, 8),
        safety_ns=_SAFETY_NS,
        liveness_ns=12 * SECOND,
        heartbeat_ms=50,
        election_ms_min=150,
        election_ms_max=300,
        links=LinkProfile(delay_min=50_000, delay_spread=200_000, delay_tail=5 * MS),
        policy=SyncPolicy(
            segment_bytes=_SEGMENT_BYTES,
            fill_step_bytes=stream.pick((4 << 10, _SEGMENT_BYTES)),
            prepare=recycling,
            spare_segments_max=stream.pick((1, 2)),
            job_records_max=stream.pick((2, 8, 256)),
        ),
        faults=(),
        disk=DiskTimes(sync_min=stream.pick((100_000, 2 * MS)), sync_spread=500_000),
        compaction=CompactionPolicy(
            log_bytes_min=stream.between(2_000, 10_000),
            trailing_bytes=stream.pick((0, 3_000, 9_000)),
            pinned_segments_max=stream.pick((0, 0, 1, 2)),
            look_ns=stream.between(5, 30) * MS,
        ),
        value_bytes=(300, 2_500, 4_000),
        torn=False,
    )


class CrashPointWorld(World):
    """One cluster, one crash point, two deaths; then a power cut of all nodes."""

    option = " --crash-points"

    def __init__(self, point: CrashPoint, *, tracing: bool = False) -> None:
        """Set everything up; the fault is armed later."""
        super().__init__(plan_of(point), tracing=tracing)
        self.point = point
        self.struck = ""
        """The path at which the fault struck."""
        self.faults = 2  # the point, and the second death
        self.deaths = 0
        self.segments_recycled = 0
        self._over = False
        self._goals: list[int] = []
        self._torn = Stream(point.seed, "crash torn")
        self.heap.at(point.armed_ns, self._arm)

    @override
    def run(self) -> None:
        """Run until all nodes agree, cut their power, check the logs, and run until they agree again."""
        super().run()
        judge_run(self)
        for node in self.nodes.values():
            self.segments_recycled += node.store.log.stats().segments_recycled
            node.kill()
            node.disk.power_cut(self._torn)
        for node in self.nodes.values():
            self._check_log(node)
        for node in self.nodes.values():
            assert node.boot()
        end = self.heap.now + self.plan.liveness_ns
        while not self._agreed():
            if self.heap.now >= end:
                raise LivenessError(self._what_is_missing())
            self.heap.run_until(self.heap.now + _LOOK_NS)

    @override
    def _agreed(self) -> bool:
        if not self.struck:
            for node in self.nodes.values():
                node.disk.trap = None
            self._over = True
        return self._over and super()._agreed()

    @staticmethod
    def _check_log(node: SimNode) -> None:
        """Read a closed log and all its frames, as `raftdeck wal verify` does."""
        found = recovered(node.disk, LOG)
        damaged = [sight for sight in walk(node.disk, LOG) if sight.damage and sight.proved]
        assert not damaged, f"node {node.node}: {damaged[0]}"
        assert found.frames, f"node {node.node}: the log is empty"

    # ---- the point -----------------------------------------------------------------------

    def _arm(self) -> None:
        leader = self.leader()
        others = [number for number in self.nodes if number != leader]
        number = leader if self.point.leader and leader is not None else others[0]
        victim = self.nodes[number]
        point = self.point

        def spring(path: str) -> None:
            self._strike(victim, path)

        victim.disk.trap = Trap(point.kind, point.directory, point.passing, point.after, spring)

    def _strike(self, node: SimNode, path: str) -> None:
        """Strike the victim at this operation."""
        self.struck = path
        self.note(f"crash point: {self.point} ({path}) hits node {node.node}")
        point = self.point
        if point.death is Death.FREEZE:
            node.pause()
            self.heap.after(point.down_ns, self._thaw, node)
            return
        self._end(node, point.death)
        self.heap.after(point.down_ns, self._start, node)
        raise PowerCut

    def _thaw(self, node: SimNode) -> None:
        if self.point.thaws:
            node.resume()
            self._expect(node)
        else:
            self._end(node, Death.KILL)
            self.heap.after(self.point.down_ns, self._start, node)

    def _end(self, node: SimNode, death: Death) -> None:
        self.deaths += 1
        node.kill()
        if death is not Death.KILL:
            node.disk.power_cut(self._torn if death is Death.TORN else None)
        self.connection_lost(node.node)

    def _start(self, node: SimNode) -> None:
        if not node.up:  # when the faults end, nodes that are down are started
            assert node.boot()
        self._expect(node)

    def _expect(self, node: SimNode) -> None:
        """Wait until the victim has everything that is committed now."""
        self._goals = [watch.committed_index for watch in self.watches]
        self._look(node)

    def _look(self, node: SimNode) -> None:
        groups = node.multi.groups
        if all(groups[number].applied >= self._goals[number] for number in self.groups):
            self.heap.after(self.point.second_after_ns, self._strike_again, node)
        else:
            self.heap.after(_LOOK_NS, self._look, node)

    def _strike_again(self, node: SimNode) -> None:
        self.note(f"node {node.node} dies a second time: {self.point.second.value}")
        self._end(node, self.point.second)
        self.heap.after(self.point.down_ns, self._start_again, node)

    def _start_again(self, node: SimNode) -> None:
        if not node.up and not node.boot(self.point.fuse):
            self.note(f"node {node.node} loses power while it recovers")
            assert node.boot()
        self._over = True


def run_point(seed: int) -> tuple[CrashPointWorld, WorldResult | SeedFailure]:
    """Run the crash point of a seed; return its world and its outcome."""
    world = CrashPointWorld(draw_point(seed))
    return world, outcome_of(world)


def outcome_at(seed: int) -> WorldResult | SeedFailure:
    """Run the crash point of a seed (for `campaign.run_campaign`).

    A point that was not reached is a failure.
    """
    world, outcome = run_point(seed)
    if not world.struck and not isinstance(outcome, SeedFailure):
        text = f"{world.point}: never reached"
        return SeedFailure(seed, "unreached", text, world.heap.now, world.option)
    return outcome
