"""Three whole nodes whose virtual clock moves from event to event."""

from collections import Counter
from collections.abc import Sequence

from node.raft.messages import Message
from node.raft.types import GroupId, NodeId, Role
from node.wire.messages import NodeBeat
from tests.node.rig import MS, Cluster, Node

GROUPS = 64
BEAT = 75 * MS
NODES = (1, 2, 3)


class Town:
    """A cluster whose clock moves from event to event; counts what is sent."""

    def __init__(self, groups: int = GROUPS, *, watched: bool = True) -> None:
        self.watched = watched
        """As by a dashboard. Otherwise the nodes doze (`test_dozing`)."""
        self.cluster = Cluster(3, groups)
        self.down: set[int] = set()
        self.sent: list[Message] = []

    def nodes(self) -> list[Node]:
        return [node for number, node in self.cluster.nodes.items() if number not in self.down]

    @property
    def now(self) -> int:
        return max(node.clock.now for node in self.cluster.nodes.values())

    def run(self, ns: int) -> None:
        """Let time pass; messages and disks take none of it."""
        end = self.now + ns
        while True:
            self._settle()
            due = min(node.multi.next_deadline for node in self.nodes())
            if due > end:
                break
            now = max(due, self.now)
            for node in self.cluster.nodes.values():
                node.clock.now = now
                node.multi.is_in_use |= self.watched
            for node in self.nodes():
                if node.multi.next_deadline <= now:
                    node.turn()
        for node in self.cluster.nodes.values():
            node.clock.now = end

    def _settle(self) -> None:
        for _ in range(400):
            worked = [node for node in self.nodes() if node.driver.pump()]
            inboxes: dict[int, list[Message]] = {number: [] for number in NODES}
            for number, node in self.cluster.nodes.items():
                leaving = node.wire.take()
                if number in self.down | self.cluster.cut:
                    continue
                self.sent += leaving
                for message in leaving:
                    if message.to not in self.down | self.cluster.cut:
                        inboxes[message.to].append(message)
            busy = [
                node
                for node in self.nodes()
                if inboxes[node.number] or node.is_busy or node in worked
            ]
            if not busy:
                return
            for node in busy:
                node.turn(*inboxes[node.number])
        raise AssertionError("the cluster does not become idle")

    def take_sent(self) -> list[Message]:
        taken, self.sent = self.sent, []
        return taken

    # ---- what is seen ---

    def leader(self, group: int) -> int:
        """Who leads a group, of those that are up: 0 if it is nobody, or not clear."""
        cores = {n.number: n.multi.groups[GroupId(group)].core for n in self.nodes()}
        leads = [number for number, core in cores.items() if core.role is Role.LEADER]
        return leads[0] if len(leads) == 1 else 0

    def leaders(self) -> Counter[int]:
        return Counter(self.leader(group) for group in self.groups)

    def terms(self) -> dict[int, int]:
        node = self.nodes()[0]
        return {group: node.multi.groups[GroupId(group)].core.term for group in self.groups}

    @property
    def groups(self) -> range:
        return range(len(self.cluster[1].multi.groups))

    def is_quiescent(self, group: int) -> bool:
        return all(node.multi.groups[GroupId(group)].core.quiescent for node in self.nodes())

    def all_quiescent(self) -> bool:
        return all(self.is_quiescent(group) for group in self.groups)

    def kill(self, number: int, *, noticed: bool) -> None:
        """End a node's process; its peers may see its connection break."""
        self.down.add(number)
        for node in self.nodes():
            if noticed:
                node.multi.peer_lost(NodeId(number), self.now, 30 * MS)

    def start(self, number: int) -> None:
        self.down.discard(number)
        self.cluster[number].boot()


def of_groups(sent: Sequence[Message]) -> set[int]:
    return {message.group for message in sent if not isinstance(message, NodeBeat)}
