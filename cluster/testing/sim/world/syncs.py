"""Turns the knob `sync` of a simulated cluster, as `raftdeck tune` does.

The policy goes two ways: into the configuration with which each node starts next, and as a request to the `Tuner` of
each process. That request is repeated until the process confirms it or ends. Syncs count as on once all have done so.

A seed of the profile `syncs` switches syncs off once or twice, through each node's own code for `tune`. Meanwhile
nodes lose power, logs are trimmed, compacted and split, and some or all nodes are replaced. They retire by the
supervisor's rule, often just before all nodes lose power. Sometimes a leader returns with entries that its followers
have lost. One seed in 25 instead restarts 17 groups with slow syncs, one for each write.

A period without syncs ends when every running node has confirmed the switch back. A node that confirms it with
unsynced writes fails the seed. An acknowledged write may be missing only if it was under way during a period of which
some node has lost unsynced data. Even then, no record may vanish once a consumer has read it, and the group must get
every record.
"""

from collections.abc import Mapping
from typing import Final, Protocol

from cluster.emulator.knobs.nodes import policy_of, with_policy
from cluster.emulator.status.knobs import Knobs
from cluster.testing.sim.checks.exposure import Exposure, Period
from cluster.testing.sim.world.node import NodeWorld, SimNode
from node.raft.types import NodeId
from wal.common.quantities import MS
from wal.faults.draws import Stream

_REPEAT_NS: Final = 50 * MS


class SwitchError(AssertionError):
    """A node confirms that it syncs, while a power cut would still take acknowledged writes."""


class SwitchedWorld(NodeWorld, Protocol):
    """What the switch needs from the world."""

    exposure: Exposure

    @property
    def nodes(self) -> Mapping[NodeId, SimNode]:
        """All nodes, by number."""

    def note(self, text: str) -> None:
        """Put a row into the trace, if there is one."""


class SyncSwitch:
    """The knob of one world. It writes the periods without syncs into `world.exposure`."""

    def __init__(self, world: SwitchedWorld) -> None:
        self._world = world
        self.policy = world.plan.policy
        """With which a new node starts."""
        self._stream = Stream(world.plan.seed, "switch")
        self._turns = 0
        self._awaited: set[NodeId] = set()

    def turn(self, sync: str) -> None:
        """Begin to switch all nodes to "off", "group" or "naive". This replaces an unfinished switch."""
        world, first = self._world, self._world.plan.policy
        world.note(f"the operator sets sync to {sync}")
        knobs = with_policy(Knobs(), first)
        self.policy = policy_of(Knobs(sync=sync, wal=knobs.wal), first)
        if self.policy.commit == "buffered" and world.exposure.current is None:
            world.exposure.periods.append(Period(world.heap.now))
        self._turns += 1
        self._awaited = set(world.nodes)
        for node in world.nodes.values():
            node.policy = self.policy
            delay = self._stream.below(_REPEAT_NS)
            world.heap.after(delay, self._deliver, node, node.incarnation, self._turns)

    def heal(self) -> None:
        """Switch syncs on, if they are off."""
        if self.policy.commit == "buffered":
            self.turn("group")

    def _deliver(self, node: SimNode, incarnation: int, turn: int) -> None:
        world, is_durable = self._world, self.policy.commit != "buffered"
        if turn != self._turns:
            return
        if node.up and node.incarnation == incarnation:
            if node.paused or not node.tune():
                world.heap.after(_REPEAT_NS, self._deliver, node, incarnation, turn)
                return
            if is_durable and node.has_unsynced:
                raise SwitchError(f"node {node.node} confirms syncs, but has unsynced writes")
        self._awaited.remove(node.node)
        if is_durable and not self._awaited and (period := world.exposure.current):
            period.end = world.heap.now
            world.note("syncs are on")
