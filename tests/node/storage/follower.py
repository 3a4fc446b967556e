"""A follower with a real store, and compaction policies for it."""

from node.raft.messages import Append, Heartbeat, Vote, VoteReply
from node.raft.types import Batch, GroupId, Index, NodeId, Term
from node.runtime.compaction import CompactionPolicy, Compactor
from tests.node.rig import MS, SnapshotNode, batch_of, put_entry
from tests.wal.support import SMALL

LEADER = NodeId(2)
ME = NodeId(1)
BUSY = GroupId(0)
SEGMENT = SMALL.segment_bytes
NEVER = 1 << 40
EAGER = CompactionPolicy(log_bytes_min=SEGMENT, trailing_bytes=SEGMENT, look_ns=0)


class Follower(SnapshotNode):
    """Node 1 of three, by hand: the others are this test. It has snapshots."""

    def __init__(self, groups: int, policy: CompactionPolicy) -> None:
        self.compaction = policy
        self.last: dict[GroupId, tuple[int, int]] = {}
        """Group → (last index, its term), as the leader knows."""
        super().__init__(1, voters=3, groups=groups)

    @property
    def compactor(self) -> Compactor:
        assert self.multi.compactor is not None
        return self.multi.compactor

    def vote(self, group: GroupId, term: int) -> None:
        last, last_term = self.last.get(group, (0, 0))
        vote = Vote(group, LEADER, ME, Term(term), Index(last), Term(last_term))
        sent = self.turn(vote)
        self.sync()
        sent += self.turn()
        assert [m.granted for m in sent if isinstance(m, VoteReply)] == [True]

    def append(self, group: GroupId, term: int, *entries: bytes, release: bool = True) -> Batch:
        """Store and commit one batch from the leader; every voter has it then."""
        last, last_term = self.last.get(group, (0, 0))
        batch = batch_of(term, last + 1, *entries, group=group)
        end = batch.meta.last_index
        self.last[group] = (end, term)
        self.turn(
            Append(
                group, LEADER, ME, Term(term), Index(last), Term(last_term), Index(last), (batch,)
            )
        )
        self.sync()
        released = Index(end if release else 0)
        self.turn(Heartbeat(group, LEADER, ME, Term(term), Index(end), 0, released))
        self.run_until_idle()
        return batch

    def keep_busy(self, segments: int, size: int = 4_000) -> None:
        """Let group 0 write until so many segments have begun."""
        until = self.store.log.head_number + segments
        while self.store.log.head_number < until:
            self.clock.now += MS
            self.append(BUSY, 1, put_entry(1, 1, b"k", b"x" * size))


QUIET = GroupId(1)
