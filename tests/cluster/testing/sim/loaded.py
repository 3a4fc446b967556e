"""A simulated cluster on emulated hardware under a steady load, with the frames that the screen would get."""

from dataclasses import replace

from cluster.emulator.knobs.timers import fitting_timers
from cluster.emulator.status.frames import ClusterFrame
from cluster.testing.sim.checks.oracle import Op
from cluster.testing.sim.record import Life, frame_of_node, knobs_of
from cluster.testing.sim.world.caller import Caller
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.machines import Machines
from cluster.testing.sim.world.network import LinkProfile
from cluster.testing.sim.world.plan import draw_plan
from cluster.testing.sim.world.world import World
from node.config import Timers
from node.kv.commands import put
from node.runtime.compaction import CompactionPolicy
from node.runtime.timers import Rules
from node.storage.transfer import PIECE_BYTES
from wal import SyncPolicy
from wal.common.quantities import MS, SECOND

SEGMENTS = SyncPolicy(segment_bytes=4 << 20, fill_step_bytes=1 << 16)
QUIET = replace(
    draw_plan(1), nodes=3, faults=(), codec=False, leases=False, policy=SEGMENTS, heartbeat_ms=50,
    election_ms_min=150, election_ms_max=300, compaction=CompactionPolicy(), piece_bytes=PIECE_BYTES,
)  # fmt: skip


class Writer(Caller):
    """Begins five writes a second while `size` is not 0."""

    size = 0

    def start(self):
        if self.size:
            self.put(self.size)
        self._heap.after(200 * MS, self.start)

    def put(self, size):
        value = (b"%d" % len(self.history)).ljust(size)
        op = Op(self.number, "put", 0, b"key", {b"key": value})
        self._write(op, put(b"key", value), 600 * SECOND)
        return op

    def finish(self, members):
        self.size = 0

    def _ended(self, op):
        assert op.status == "ok"


class Loaded(World):
    def __init__(self, seed=1, nodes=3, timers=None, groups=1, **texts):
        machines = Machines(0, **texts)
        timers = Timers(*timers) if timers else fitting_timers(machines.hardware)
        super().__init__(
            replace(
                QUIET, seed=seed, nodes=nodes, groups=groups, clients=0, links=LinkProfile(in_order=True), disk=DiskTimes(),
                reports_death=True, hold_bytes_max=256 << 20, machines=(machines,), **timers._asdict(),
            )
        )  # fmt: skip
        self.writer, self.prober = self.callers = [Writer(self, x, 250 * MS) for x in (1, 2)]
        self.use_machines(machines)
        for node in self.nodes.values():
            node.boot()
        self.writer.start()
        self.write_seconds()

    def run_for(self, seconds):
        self.heap.run_until(self.heap.now + round(seconds * SECOND))

    def wait(self, condition, seconds=60):
        """Return how many seconds it took."""
        began = self.heap.now
        assert self.reaches(condition, round(seconds * SECOND)), self.states()
        return (self.heap.now - began) / SECOND

    def write_seconds(self):
        op = self.prober.put(8)
        return self.wait(lambda: op.status == "ok", 600)

    def longest_write_seconds(self):
        return (
            max(
                (x.completed if x.status == "ok" else self.heap.now) - x.invoked
                for x in self.writer.history
            )
            / SECOND
        )

    def core(self, node=None):
        return self.nodes[node or self.leader()].multi.groups[0].core

    def lead(self, node, seconds=60):
        def leads():
            if leader := self.leader():
                self.nodes[leader].transfer(0, node)
            return leader == node and self.core().is_settled

        return self.wait(leads, seconds)

    def prefer(self, *nodes):
        for node in self.nodes.values():
            node.change_timers(self.plan.timers, Rules(leader_nodes=nodes))

    def kill(self, *nodes):
        for node in nodes:
            self.nodes[node].kill()
            self.connection_lost(node)

    def frame(self):
        nodes = tuple(frame_of_node(x, Life(), self.heap.now) for x in self.present())
        return ClusterFrame(0, self.heap.now // MS, "", "", 0, 1, nodes, knobs=knobs_of(self))
