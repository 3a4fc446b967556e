"""A group of real cores with running timers, which takes one step at a time and is cheap to copy.

Messages arrive in the order of sending. They and the disks take no time. The group never becomes quiescent.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import replace

from node.policy import members
from node.raft.election import timeouts_in_force
from node.raft.messages import Message
from node.raft.types import Batch, Membership, NodeId, ReadContext
from tests.node.raft.explored_node import ExploredNode
from tests.node.raft.kit import MS, make_batch

HEARTBEAT = 100 * MS
"""Twice the default, which halves the cost of a run."""
ELECTION_TIMEOUT = 300 * MS
"""The longest one."""


class TimedGroup:
    """The nodes, the messages between them, and what their clients wait for."""

    def __init__(
        self,
        nodes: Iterable[tuple[ExploredNode, int]],
        committed: Iterable[Batch] = (),
        wish: tuple[NodeId, ...] = (),
    ) -> None:
        """Take nodes, each with the time on its own clock, and start their timers."""
        self.now = 0
        self.running: dict[NodeId, ExploredNode] = {}
        self.stopped: dict[NodeId, ExploredNode] = {}
        self.network: deque[Message] = deque()
        self.committed = list(committed)
        self.wish = wish
        """The voters that the operator wants, if any."""
        self.reading: set[NodeId] = set()
        """The nodes with a read that is neither granted nor refused."""
        self.granted: set[NodeId] = set()
        self._offsets: dict[NodeId, int] = {}
        for node, now in nodes:
            node.config = config = replace(
                node.config,
                heartbeat_ns=HEARTBEAT,
                election_ns_min=ELECTION_TIMEOUT // 2,
                election_ns_max=ELECTION_TIMEOUT,
                timers_only=True,
            )
            node.core.change_timers(config, timeouts_in_force(config, 0), now)
            if leadership := node.core.leadership:  # these times count in the earlier timeouts
                leadership.silent_until = min(leadership.silent_until, now + ELECTION_TIMEOUT)
                if transfer := leadership.transfer:
                    transfer.wait_until = min(transfer.wait_until, now)
            # A leader picks its successor by the contacts.
            node.quiescence, node.core.contacts = True, node.contacts
            self.running[config.node], self._offsets[config.node] = node, now

    @property
    def nodes(self) -> dict[NodeId, ExploredNode]:
        return dict(sorted((self.running | self.stopped).items()))

    @property
    def leader(self) -> ExploredNode | None:
        """The leader of the highest term."""
        leaders = [node for node in self.running.values() if node.core.leadership is not None]
        return max(leaders, key=lambda node: node.core.term, default=None)

    def time_of(self, node: ExploredNode) -> int:
        return self.now + self._offsets[node.config.node]

    def step(self) -> Message | NodeId:
        """Deliver the oldest message, or else wait for the next timer. Return the message, or the timer's node."""
        if self.network:
            message = self.network.popleft()
            node = self.running[message.to]
            node.hear(message, self.time_of(node))
            self.turn(node)
            return message
        due, number = min(
            (node.core.next_deadline - self._offsets[number], number)
            for number, node in self.running.items()
        )
        self.now = max(self.now, due)
        node = self.running[number]
        node.policy.tick(self.time_of(node))
        self.turn(node)
        return number

    def turn(self, node: ExploredNode) -> None:
        """Store and send all that a node has to, and compare what it commits with the others."""
        now, core, number = self.time_of(node), node.core, node.config.node
        sent = node.take(now) if core.has_ready() else []
        while node.in_flight:
            sent += node.persist(now) + node.take(now)
        self.network += [message for message in sent if message.to in self.running]
        for index in range(max(node.seen_commit, core.log.start.index), core.commit):
            batch = node.memory[index + 1]
            if index == len(self.committed):
                self.committed.append(batch)
            assert self.committed[index] == batch, f"{number} committed something else"
        node.seen_commit = core.commit
        while node.grants:
            grant = node.grants.pop()
            self.reading.remove(number)
            if grant.ok:
                assert grant.index >= grant.context, f"{number} granted a stale read"
                self.granted.add(number)

    def stop(self, number: NodeId) -> None:
        """Crash a node. The messages from and to it are lost."""
        node = self.stopped[number] = self.running.pop(number)
        node.boot(self.time_of(node))
        self.reading.discard(number)
        self.network = deque(x for x in self.network if number not in (x.sender, x.to))

    def start(self, number: NodeId) -> None:
        node = self.running[number] = self.stopped.pop(number)
        node.boot(self.time_of(node))
        self.turn(node)

    def read(self, node: ExploredNode) -> None:
        """Request a read, unless one is pending. Its context is the lowest index that it may get."""
        if node.config.node not in self.reading:
            self.reading.add(node.config.node)
            node.core.read(ReadContext(len(self.committed)))
            self.turn(node)

    def write(self, leader: ExploredNode) -> Batch:
        batch = make_batch(leader.core.term, leader.core.log.last_index + 1, 1, "new")
        leader.core.propose(batch)
        self.turn(leader)
        return batch

    def repeat_wish(self) -> None:
        """Ask the leader for the wanted voters, as the operator does until the change is done."""
        if self.wish and (leader := self.leader) is not None:
            down = set(self.wish) - self.running.keys()
            members.change(leader.policy, Membership(self.wish), down=down)
            self.turn(leader)

    def install_offers(self) -> None:
        for node in self.running.values():
            if node.offer is not None and node.core.leadership is None:
                node.install_offer()
                self.turn(node)

    def summary(self, number: NodeId) -> tuple[object, ...]:
        """Return a node's state without timers, counters and flow control. Searches visit each summary once."""
        node = self.running.get(number) or self.stopped[number]
        core, leadership = node.core, node.core.leadership
        return (
            *(number, number in self.running, number in self.reading, node.offer),
            *(core.role, core.leader, core.votes, core.tally is None, core.may_campaign),
            *(core.hard_state(), core.log.start, tuple(core.log.batches), core.commit),
            core.hands_over,
            leadership
            and tuple((x.progress.match, x.works) for x in node.policy.tenure.peers.values()),
        )
