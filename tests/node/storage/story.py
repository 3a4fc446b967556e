"""Three nodes, of which one needs a snapshot."""

from itertools import count

from node.kv.machine import KeyValueMachine
from node.runtime.compaction import CompactionPolicy
from node.storage.reserve import RESERVE_FILE
from node.storage.transfer import SnapshotTransfer
from tests.node.rig import MS, SESSION, Cluster, Node, SnapshotNode, put_entry, write_of

HEARTBEAT = 50 * MS


class Small(SnapshotNode):
    """Takes a snapshot after every kilobyte, and keeps no log for a node that is behind."""

    compaction = CompactionPolicy(1_000, 0, look_ns=0)
    hold_bytes_max = 0
    piece_bytes = 300


class Story:
    """Three nodes; the third one misses so many entries that its leader no longer has them."""

    def __init__(self, make=Small) -> None:
        self.cluster = Cluster(3, make=make)
        self.leader = self.cluster.elect(1)
        self.leader.runtime.write([write_of(SESSION)])
        self.cluster.settle()
        self.session = int(self.leader.core.log.last_index)
        self.numbers = count(1)
        self.late = self.cluster[3]

    @property
    def transfer(self) -> SnapshotTransfer:
        return transfer_of(self.late)

    def put(self, times: int) -> None:
        for _ in range(times):
            seq = next(self.numbers)
            entry = put_entry(self.session, seq, b"k%d" % (seq % 7), b"v%d " % seq * 40)
            self.leader.runtime.write([write_of(entry)])
            self.cluster.settle()

    def leave_behind(self) -> None:
        self.cluster.cut = {3}
        self.put(40)
        self.beat(3)
        assert self.leader.core.log.start.index > self.late.core.log.last_index
        self.cluster.heal()

    def beat(self, times: int = 1) -> None:
        """Let heartbeat intervals pass. Followers only follow."""
        for _ in range(times):
            for node in self.cluster.nodes.values():
                node.clock.now += HEARTBEAT
            self.leader.turn()
            self.cluster.settle()

    def caught_up(self) -> bool:
        return self.late.runtime.applied == self.leader.runtime.applied

    def check(self) -> None:
        """All replicas must hold the same, before and after a restart."""
        self.beat(2)
        self.beat(2)
        assert self.caught_up()
        digests = {machine_of(node).digest() for node in self.cluster.nodes.values()}
        assert len(digests) == 1
        self.late.boot()
        assert self.late.runtime.applied > 0
        self.put(3)
        self.beat(3)
        assert self.caught_up()
        assert machine_of(self.late).digest() == machine_of(self.leader).digest()


def transfer_of(node: Node) -> SnapshotTransfer:
    assert node.multi.snapshot_transfer is not None
    return node.multi.snapshot_transfer


def machine_of(node: Node) -> KeyValueMachine:
    machine = node.runtime.machine
    assert isinstance(machine, KeyValueMachine)
    return machine


def leave_behind_with_a_full_disk(story):
    story.leave_behind()
    story.late.disk.unlink(f"/snap/{RESERVE_FILE}")
    story.late.disk.capacity = 0
