"""Linearizable reads without writing to the log: ReadIndex (thesis §6.4).

A read notes the current commit index. It is granted when a quorum has answered a round of
heartbeats that *started later*. Only that proves that no other leader committed anything before the
read. Rounds are numbered, so a late answer to an older round proves nothing for a newer read
(etcd#20418). Reads wait until an entry of the current term is committed, because the commit index
may be too low before that (etcd#7331).

A follower uses the same queue. Its rounds are questions to the leader (`ReadIndex`), which the leader
handles like reads of its own. The follower serves its reads once it has applied the index in the answer.
A follower may restart within one term while an answer is on its way. So each process counts its rounds from
a number of its own, and ignores an answer to a round that it has not started.
The question also proves what the answer to a heartbeat would: the follower was still in the leader's term after
its reads began. So where these two nodes are a quorum, the leader needs no round.

**A read may accept an older proof.** A round that started at a time *t* proves that the node knew every
write that was acknowledged before *t*. So a read with `max_age_ns` needs no round of its own if the latest
confirmed round started so recently. Two modes use this:

* Bounded staleness: the client chooses the age. The node measures it with its own clock alone.
* Leases (thesis §6.4.1): the age is `Core.lease_ns`. Nobody else can be elected in this time, so the
  read is still linearizable. This is true only as long as the clocks of the nodes run at about the same rate.

**Only a lease round gives a lease.** That is a round with a lease read. Until it is confirmed, every
heartbeat asks the followers for a promise (`Heartbeat.lease`), which they keep even if their connection to
the leader breaks. So a group without lease reads replaces a dead leader at once, and a group with them
waits for the end of the lease.

A membership change ends a lease, and a leader that has offered its leadership has none for the rest of its term. A
restarted node does not know what it promised, so it does not vote during its first timeout.
"""

from collections import deque

import msgspec

from node.raft.messages import ReadIndex
from node.raft.ready import ReadGrant
from node.raft.types import LONG_AGO, NO_INDEX, Index, ReadContext


class _Round(msgspec.Struct, frozen=True):
    """A round that no quorum has confirmed yet, with the reads that wait for it."""

    number: int
    started_at: int
    commit: Index
    is_lease: bool
    contexts: list[ReadContext | ReadIndex]


class PendingReads:
    """The pending reads of one node, oldest first. All times are in ns of one clock."""

    __slots__ = (
        "_lease_round",
        "_leased_at",
        "_proven_at",
        "_proven_index",
        "_rounds",
        "_waiting",
        "asked_at",
        "round",
    )

    def __init__(self, *, incarnation: int = 0) -> None:
        """Start without reads. The first round is the one after `incarnation` (`CoreConfig.incarnation`)."""
        self.round = incarnation
        """Number of the latest round."""
        self.asked_at = LONG_AGO
        """When a follower last sent its latest round to the leader."""
        self._waiting: list[tuple[ReadContext | ReadIndex, int, bool]] = []
        """Each read without a round: its context, the age that it accepts, whether it is a lease read."""
        self._rounds: deque[_Round] = deque()
        """The rounds that are not confirmed yet, oldest first."""
        self._proven_at = LONG_AGO
        """When the latest confirmed round started."""
        self._proven_index = NO_INDEX
        """The index at which the reads of that round were granted."""
        self._lease_round = 0
        """The latest lease round, while it is not confirmed; else 0."""
        self._leased_at = LONG_AGO
        """When the latest confirmed lease round started."""

    def __len__(self) -> int:
        """Return how many reads are pending."""
        return len(self._waiting) + sum(len(pending.contexts) for pending in self._rounds)

    def __bool__(self) -> bool:
        """Tell whether any read is pending."""
        return bool(self._waiting or self._rounds)

    @property
    def wants_lease(self) -> bool:
        """Whether heartbeats must ask for a promise, because their answers may confirm a lease round."""
        return bool(self._lease_round)

    def end_lease(self) -> None:
        """Make the next lease read wait for a new round."""
        self._leased_at = LONG_AGO

    def add(
        self, context: ReadContext | ReadIndex, max_age_ns: int = 0, *, lease: bool = False
    ) -> None:
        """Add a read. It may use a proof that is up to `max_age_ns` old, else it needs a new round.

        With `lease`, only a lease round counts as a proof.
        """
        self._waiting.append((context, max_age_ns, lease))

    def take_proven(self, now: int, commit: Index = NO_INDEX) -> list[ReadGrant]:
        """Grant and remove the new reads that need no round, because the latest confirmed round is recent enough.

        Each is to be served at `commit`, or at the index of that round if it is higher.
        """
        grants = []
        unproven = []
        for context, max_age_ns, lease in self._waiting:
            proven_at = self._leased_at if lease else self._proven_at
            if now - proven_at < max_age_ns:
                grants.append(ReadGrant(context, max(commit, self._proven_index), ok=True))
            else:
                unproven.append((context, max_age_ns, lease))
        self._waiting = unproven
        return grants

    def register(self, commit: Index, now: int) -> bool:
        """Assign all new reads to a new round that starts `now` at `commit`. Return True if there are any."""
        if not self._waiting:
            return False
        assert not self._rounds or self._rounds[-1].commit <= commit, (
            "a later read has no older index"
        )
        contexts = [context for context, _, _ in self._waiting]
        lease = any(lease for _, _, lease in self._waiting)
        self._rounds.append(_Round(self.start_round(), now, commit, lease, contexts))
        if lease:
            self._lease_round = self.round
        self._waiting.clear()
        return True

    def start_round(self) -> int:
        """Start a new round. Only answers to heartbeats sent from now on belong to it."""
        self.round += 1
        return self.round

    def confirmed(self, quorum_round: int, index: Index = NO_INDEX) -> list[ReadGrant]:
        """Remove and grant the reads of all rounds up to `quorum_round`.

        On a leader, a quorum has answered that round. On a follower, the leader has answered it with `index`.
        """
        grants: list[ReadGrant] = []
        if quorum_round > self.round:
            # We have not started that round, so the answer was meant for an earlier process of this node.
            return grants
        while self._rounds and self._rounds[0].number <= quorum_round:
            proven = self._rounds.popleft()
            self._proven_at = proven.started_at
            if proven.is_lease:
                self._leased_at = proven.started_at
            if proven.number == self._lease_round:
                self._lease_round = 0
            self._proven_index = max(proven.commit, index)
            grants += [
                ReadGrant(context, self._proven_index, ok=True) for context in proven.contexts
            ]
        return grants

    def abort(self) -> list[ReadGrant]:
        """Refuse all pending reads, because there is no leader or we are no longer it."""
        contexts = [context for pending in self._rounds for context in pending.contexts]
        contexts += [context for context, _, _ in self._waiting]
        self._lease_round = 0
        self._rounds.clear()
        self._waiting.clear()
        return [ReadGrant(context, NO_INDEX, ok=False) for context in contexts]
