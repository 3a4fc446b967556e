"""The operator of a simulated cluster: adds nodes, removes them, and replaces them.

Theory of operation. A fault of the kind `members` changes the *wish*: the nodes that shall vote. New nodes get
new numbers, because a node that was removed may never vote again. They start with an empty disk. The operator
repeats the wish until every group has it, because leaders may die and forget it. Only then it stops the
nodes that were removed, and some of them run on for a while first: they must do no harm.

Until a change is complete, a group may need a majority of the old voters, of the new ones, or of both. So
`atlas.voters` has all of these sets, and only a minority of each of them may lose its data.

`cluster.emulator.status.voters` tells when a change is complete, as for a real cluster. With `Plan.moves_records`, the leaving nodes
also run until `cluster.emulator.status.departures` lets them go, so any number of them may leave. Otherwise a log treats them
like lost disks.

With `Plan.learners`, each such fault also adds a permanent learner. Later that one is promoted or removed, or it stays.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Protocol

from cluster.emulator.status.departures import Departures
from cluster.emulator.status.voters import groups_with
from cluster.testing.sim.checks.coverage import Mark
from cluster.testing.sim.world.atlas import FaultAtlas
from cluster.testing.sim.world.heap import EventHeap
from cluster.testing.sim.world.node import SimNode
from cluster.testing.sim.world.plan import Plan
from cluster.testing.sim.world.schedule import ScheduledFault
from node.dlog.service import Dlog
from node.raft.types import GroupId, NodeId
from node.status.metrics import GroupSnapshot
from node.status.status import group_row
from wal.common.quantities import MS
from wal.faults.draws import Stream

VOTERS_MAX: Final = 9
_REPEAT_NS: Final = 50 * MS
_REPLACED_PERMILLE: Final = 500
"""Seeds in which nodes without their data are replaced at the end. In the others they stay out."""


class StaffedWorld(Protocol):
    """What the operator needs from the world."""

    heap: EventHeap
    plan: Plan
    groups: list[GroupId]
    nodes: dict[NodeId, SimNode]

    def join(self) -> NodeId:
        """Start a new node with an empty disk; return its number."""

    def retire(self, node: NodeId) -> None:
        """Stop a node for good."""

    def sometimes(self, mark: Mark) -> None:
        """Note that a situation was reached."""

    def note(self, text: str) -> None:
        """Put a row into the trace, if there is one."""


class Operator:
    """Changes the members of all groups, one wish at a time."""

    def __init__(self, world: StaffedWorld, atlas: FaultAtlas) -> None:
        """Begin with the voters of the plan. `atlas` learns which sets of voters matter."""
        self._world = world
        self._atlas = atlas
        self.wish = tuple(world.nodes)
        """The nodes that shall vote, sorted."""
        self.learners: tuple[NodeId, ...] = ()
        """The nodes that shall be permanent learners, sorted."""
        self.settled = True
        """Whether all groups have the wish, and will keep it."""
        self.has_voters = True
        """The same, although the records of a log may still have to move."""
        self.last_voters = self.wish
        """The latest voters that all groups had."""
        self._linger_ns = 0
        self._departures = Departures() if world.plan.moves_records else None

    def change(self, fault: ScheduledFault, victims: Sequence[NodeId]) -> bool:
        """Remove `victims` and add `fault.amount` nodes. False if that would leave too few good disks."""
        if self._endangers_records():
            return False
        self._linger_ns = fault.duration_ns
        if not self.replace(victims, fault.amount):
            return False
        if self._world.plan.learners:
            self._draw_learner(Stream(self._world.plan.seed, "learners", fault.number))
        return True

    def _endangers_records(self) -> bool:
        """The supervisor refuses many changes while a voter is down (`cluster.emulator.supervisor.log_guard`)."""
        voters = (self._world.nodes[node] for node in self.wish)
        return self._departures is not None and not all(x.up or x.out for x in voters)

    def _draw_learner(self, stream: Stream) -> None:
        heap, learner = self._world.heap, self.add_learner()
        fate = stream.pick((None, self.promote, self.promote, self.remove_learner))
        if fate is not None and (left_ns := self._world.plan.safety_ns - heap.now) > 0:
            heap.after(stream.below(left_ns), fate, learner)

    def add_learner(self) -> NodeId:
        """Start a permanent learner, and return its number."""
        self.learners = (*self.learners, new := self._world.join())
        self._begin()
        return new

    def remove_learner(self, node: NodeId) -> None:
        """Remove a node, if it is still a learner."""
        if node in self.learners:
            self.replace([node], 0)

    def promote(self, node: NodeId) -> None:
        """Make a node a voter, if it is a learner with an intact disk, and the cluster can take another voter."""
        is_fit = node in self.learners and not self._atlas.is_hurt(node)
        if is_fit and len(self.wish) < VOTERS_MAX and not self._endangers_records():
            self.learners = tuple(x for x in self.learners if x != node)
            self.wish = tuple(sorted((*self.wish, node)))
            self._begin()

    def replace_lost(self) -> None:
        """In some seeds, replace the nodes that can't start because they have lost their data."""
        plan = self._world.plan  # a log may need all its nodes
        if plan.dlog_groups or Stream(plan.seed, "replaced").chance(_REPLACED_PERMILLE):
            self._replace_all(self._lost(self.wish))

    def _lost(self, nodes: Iterable[NodeId]) -> list[NodeId]:
        return [node for node in nodes if self._world.nodes[node].out]

    def _replace_all(self, lost: Sequence[NodeId]) -> None:
        if lost and self.replace(lost, len(lost)):
            self._world.sometimes(Mark.NODE_REPLACED)

    def replace(self, removed: Sequence[NodeId], new: int) -> bool:
        """Wish for `new` other nodes instead of `removed`. False if too few good disks would be left."""
        kept = [node for node in self.wish if node not in removed]
        count = len(kept) + new
        if not 0 < count <= VOTERS_MAX or not self._atlas.is_sound(kept, count):
            return False
        self.wish = (*kept, *(self._world.join() for _ in range(new)))
        self.learners = tuple(node for node in self.learners if node not in removed)
        self._begin()
        return True

    def _begin(self) -> None:
        self._atlas.voters.append(self.wish)
        self.has_voters = False
        self._world.note(f"the members shall be {list(self.wish)}")
        if self.learners:
            self._world.note(f"the learners shall be {list(self.learners)}")
        if self._departures:
            self._departures.begin()
        if self.settled:
            self.settled = False
            self._repeat()

    def _repeat(self) -> None:
        """Tell the wish to all leaders, until every group has it."""
        now = self._world.heap.now
        rows = {
            int(node.node): [group_row(group, now) for group in node.multi.groups.values()]
            for node in self._world.nodes.values()
            if node.up
        }
        self.has_voters = len(groups_with(self.wish, rows, self.learners)) == len(
            self._world.groups
        )
        if self._may_leave(rows, has_voters=self.has_voters):
            self._finish()
            return
        new = [node for node in self.wish if node not in self.last_voters]
        self._replace_all(self._lost(new))  # the change would wait until they have caught up
        down = [number for number, node in self._world.nodes.items() if node.paused or not node.up]
        for node in self._world.nodes.values():
            node.change_voters(self.wish, self.learners, down)
        self._world.heap.after(_REPEAT_NS, self._repeat)

    def _may_leave(self, rows: Mapping[int, Sequence[GroupSnapshot]], *, has_voters: bool) -> bool:
        """Tell whether the change is complete. A frozen node does not answer."""
        if (departures := self._departures) is None:
            return has_voters
        nodes = self._world.nodes
        leaving = self._leaving()
        answering = {number for number in rows if not nodes[NodeId(number)].paused}
        logs = {}
        for number in sorted(answering):
            node = nodes[NodeId(number)]
            if isinstance(node.multi.service, Dlog) and (report := node.multi.service.snapshot()):
                logs[number] = report
            node.note_leaving(leaving)
        departures.note((number for number in leaving if nodes[number].up), logs)
        return (
            has_voters
            and departures.has_applied(self.wish, rows, logs)
            and departures.records_have_moved(self.wish, leaving, answering, logs)
        )

    def _finish(self) -> None:
        """Stop the nodes that were removed, now or later."""
        self.settled = True
        self.last_voters = self.wish
        self._atlas.voters[:] = [self.wish]
        self._world.note(f"the members are {list(self.wish)}")
        for node in self._leaving():
            self._world.heap.after(self._linger_ns, self._world.retire, node)

    def _leaving(self) -> tuple[NodeId, ...]:
        staying = (*self.wish, *self.learners)
        return tuple(n for n, x in self._world.nodes.items() if n not in staying and not x.retired)
