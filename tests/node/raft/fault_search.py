"""Injects a few faults at every step of a membership change or a leadership transfer, and checks liveness.

Theory of operation
-------------------
A whole change takes dozens of messages, which is too deep for the breadth-first search of `explorer`. So this search
bounds the faults instead of the depth. It follows the run without faults, one message or timer at a time. From each
state of that run it follows one run for each possible fault, from their states again, and so on. Every state gets the
check of `service`, whose dead nodes and lost messages come on top of these faults.

A run ends where it meets a state of an earlier run, or when it reaches no new state for a while. States are compared
by `TimedGroup.summary`, so the search follows only one setting of the timers from each.

The faults are crashes, lost messages, snapshots and reads.
"""

import pickle
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace

from node.raft.cause import Reason
from node.raft.types import NO_NODE, NodeId
from tests.node.raft.explored_node import SNAPSHOT, ExploredNode, snapshot_end
from tests.node.raft.explorer import Broken
from tests.node.raft.kit import START, Disk, make_config
from tests.node.raft.service import IDLE_TIMEOUTS, Cores, ServiceCheck, minimal_cores
from tests.node.raft.timed_group import ELECTION_TIMEOUT, TimedGroup
from tests.node.raft.transcript import message_text

STOP, RESTART = "crashes, and stays down", "crashes, and restarts"
LOSE, READ = "misses its next message", "gets a read"
FAULTS = (STOP, RESTART, LOSE, SNAPSHOT, READ)
"""Snapshots and reads are no failures, but they need a bound too."""
RUN_TIMEOUTS_MAX = 100

Story = tuple[str, ...]


@dataclass(frozen=True)
class Operation:
    """What the operator asks of a group that node 1 leads."""

    voters: tuple[NodeId, ...]
    wish: tuple[NodeId, ...] = ()
    successor: NodeId = NO_NODE

    def begin(self) -> TimedGroup:
        numbers = sorted({*self.voters, *self.wish})
        configs = (
            replace(make_config(number), voters=self.voters, hold_bytes_max=0) for number in numbers
        )
        group = TimedGroup((ExploredNode(config, Disk(), START), START) for config in configs)
        leader = group.running[NodeId(1)]
        leader.core.time_out(START)
        group.turn(leader)
        while group.network or group.now < ELECTION_TIMEOUT:
            group.step()
        group.wish = self.wish
        if self.successor:
            group.write(leader)  # the successor must catch up first
            refusal = leader.policy.transfer(self.successor, Reason.REQUEST, group.time_of(leader))
            assert refusal is None
        return group


class FaultSearch:
    """One search."""

    def __init__(self, operation: Operation, cores: Cores = minimal_cores) -> None:
        self.operation = operation
        self.service = ServiceCheck(cores)
        self.seen: set[object] = set()

    def explore(self, faults_max: int, kinds: Collection[str] = FAULTS) -> int:
        """Follow all runs with up to `faults_max` faults; return the number of states. Raise `Broken`."""
        runs: Iterable[tuple[TimedGroup, Story]] = [(self.operation.begin(), ())]
        for faults in range(faults_max + 1):
            border = []
            for group, before in runs:
                for story in self._follow(group, before):
                    if faults < faults_max:
                        border.append((pickle.dumps(group), story))
            runs = with_one_more_fault(border, kinds)
        return len(self.seen)

    def _follow(self, group: TimedGroup, story: Story) -> Iterator[Story]:
        """Run without further faults. Check each new state, and yield the way to it."""
        own: set[object] = set()
        begin = news_at = group.now
        try:
            while group.now - news_at < IDLE_TIMEOUTS * ELECTION_TIMEOUT:
                key = key_of(group)
                if key not in own:
                    if key in self.seen:
                        return
                    own.add(key)
                    self.seen.add(key)
                    news_at = group.now
                    self.service.check(group)
                    yield story
                assert group.now - begin < RUN_TIMEOUTS_MAX * ELECTION_TIMEOUT, "no stable state"
                story += (step(group),)
        except AssertionError as error:
            raise Broken("\n".join(["", *story, f"→ {error}"])) from error


def key_of(group: TimedGroup) -> object:
    nodes = tuple((group.summary(n), snapshot_end(node)) for n, node in group.nodes.items())
    return nodes, tuple((type(x), x.sender, x.to, x.term) for x in group.network)


def step(group: TimedGroup) -> str:
    """Take the next step without a fault, and describe it."""
    group.install_offers()
    event = group.step()
    if not isinstance(event, int):
        return f"{event.to} gets {message_text(event)}"
    group.repeat_wish()
    return f"{event} handles its timer"


def with_one_more_fault(
    states: list[tuple[bytes, Story]], kinds: Collection[str]
) -> Iterator[tuple[TimedGroup, Story]]:
    for frozen, story in states:
        for number, fault in faults_of(pickle.loads(frozen)):
            if fault in kinds:
                group = pickle.loads(frozen)
                inject(group, number, fault)
                yield group, (*story, f"{number} {fault}")


def faults_of(group: TimedGroup) -> Iterator[tuple[NodeId, str]]:
    if group.network:
        yield group.network[0].to, LOSE
    for number, node in group.running.items():
        yield number, RESTART
        if len(group.running) > 1:
            yield number, STOP
        if snapshot_end(node) > node.core.log.start.index:
            yield number, SNAPSHOT
        if node.core.leadership is not None:
            yield number, READ


def inject(group: TimedGroup, number: NodeId, fault: str) -> None:
    node = group.running[number]
    if fault == LOSE:
        group.network.popleft()
    elif fault == SNAPSHOT:
        node.save_snapshot(snapshot_end(node))
    elif fault == READ:
        group.read(node)
    else:
        group.stop(number)
        if fault == RESTART:
            group.start(number)
