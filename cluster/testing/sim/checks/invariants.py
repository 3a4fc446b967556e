"""Checks the Raft invariants of one group, from outside, with a view of every replica. Pure.

Theory of operation
-------------------
The caller (the simulator or a test) reports to `GroupInvariants`:

* `stored` and `synced`: what a node asked its disk to store, and what is really durable
* `written` and `lost_unsynced`: with syncs off, what is complete without a sync, and when that may be gone (`unsynced`)
* `observe`: the state of a core after each of its turns
* `sent`: a message that leaves now
* `heard` and `observe_promise`: a heartbeat that a node has handled, and its clock after each turn
* `applied`: an entry that a node applied

The checker keeps its own record of each durable log. It builds it from the disk's reports, not from the
core's, because the core's claims are what it checks.

Every check looks only at what changed since the last one, so its cost does not grow with the log. This is
enough for two reasons. A batch is identified by (term, base index). And each batch has the same predecessor
on every node, so equal batches mean equal logs before them (Raft §5.3, by induction).

Each rule names its source, with its checks below it. A violation raises `InvariantError`, which names the
rule. "Raft" is the paper by Ongaro and Ousterhout (2014), "thesis" the one by Ongaro (2014), and "TLA+"
refers to names in etcd-io/raft's `etcdraft.tla`.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from cluster.testing.sim.checks.promises import (
    PROMISES_A_TERM,
    PROMISES_NOTHING,
    check_ack,
    check_durable_term,
    check_durable_vote,
    check_lease,
)
from cluster.testing.sim.checks.shadow_state import (
    Change,
    GroupPicture,
    NodePicture,
    Rule,
    StoredLog,
    name_of,
)
from cluster.testing.sim.checks.unsynced import TentativeCommits, holds_majorities
from node.raft.core import Core
from node.raft.messages import AppendReply, Heartbeat, Message, Vote, VoteReply
from node.raft.types import (
    NO_NODE,
    BatchMeta,
    HardState,
    Index,
    LogStart,
    NodeId,
    Role,
)

# At most one leader per term. Checked when a node becomes leader: O(1).

ELECTION_SAFETY: Final = Rule(
    "election safety", "Raft figure 3: at most one leader per term; TLA+ ElectionSafetyInv"
)


def _check_only_leader(group: GroupPicture, node: NodeId, term: int) -> None:
    """Called when `node` leads in `term`."""
    other = group.leaders.setdefault(term, node)
    if other != node:
        raise ELECTION_SAFETY.broken(f"nodes {other} and {node} lead in term {term}")


# A leader only appends. Checked when the end of a node's log has changed: O(removed entries).

LEADER_APPEND_ONLY: Final = Rule(
    "leader append-only", "Raft figure 3: a leader never removes or overwrites its own entries"
)


def _check_append_only(seen: NodePicture, term: int, cut: Sequence[BatchMeta]) -> None:
    """Called when `cut` was removed from the log of a node, which is in `term` now."""
    if cut and seen.role is Role.LEADER and seen.last_term == term:
        raise LEADER_APPEND_ONLY.broken(f"node {seen.node}, term {term}, removed {name_of(cut[0])}")


# Same index and term, same entry and same prefix. Checked for what was appended: O(1) per batch.
#
# A batch is identified by (term, base index). If each identity has one length and one predecessor on all
# nodes, equal identities mean equal prefixes, by induction (Raft §5.3).

LOG_MATCHING: Final = Rule(
    "log matching", "Raft figure 3: same index and term, same entry and prefix; TLA+ LogMatchingInv"
)


def _check_matching(group: GroupPicture, seen: NodePicture, position: int) -> None:
    """Compare each batch of a node's log from `position` on with the same batch on other nodes."""
    log = seen.log
    before = log[position - 1] if position else None
    if before is None and seen.start:
        position, before = 1, log[0] if log else None  # its predecessor is compacted away
    for batch in log[position:]:
        name = (batch.term, batch.base_index)
        here = (batch.count, before.term, before.base_index) if before else (batch.count, 0, 0)
        known = group.previous.setdefault(name, here)
        if known != here:
            raise LOG_MATCHING.broken(
                f"node {seen.node} has {name_of(batch)} as (count, previous) {here},"
                f" another has {known}"
            )
        before = batch


# A committed entry is in the log of every later leader.
#
# Checked when a node becomes leader, against the last batch that was committed in an earlier term (log
# matching covers the older ones). Also checked at each commit, against the leaders of later terms. O(1),
# and a walk back over the newer batches.

LEADER_COMPLETENESS: Final = Rule(
    "leader completeness",
    "Raft figure 3: a committed entry is in the log of all later leaders;"
    " TLA+ LeaderCompletenessInv",
)


def _check_new_leader(group: GroupPicture, seen: NodePicture, term: int) -> None:
    """Called when a node leads in `term`."""
    position = len(group.committed) - 1
    while position >= 0 and group.commit_terms[position] >= term:
        position -= 1
    if position >= 0:
        _must_hold(seen, group.committed[position], term)


def _check_later_leaders(group: GroupPicture, batch: BatchMeta, term: int) -> None:
    """Called when a node in `term` is the first to commit `batch`."""
    for seen in group.nodes.values():
        if seen.role is Role.LEADER and seen.last_term > term:
            _must_hold(seen, batch, seen.last_term)


def _must_hold(seen: NodePicture, committed: BatchMeta, term: int) -> None:
    if not seen.holds(committed):
        raise LEADER_COMPLETENESS.broken(
            f"node {seen.node}, leader of term {term}, lacks committed {name_of(committed)}"
        )


# One entry, and one outcome, per index. Checked at each commit and each apply: O(1) per batch.

STATE_MACHINE_SAFETY: Final = Rule(
    "state machine safety", "Raft figure 3: one entry, and one outcome, per applied index"
)


def _check_same_commit(group: GroupPicture, node: NodeId, batch: BatchMeta) -> bool:
    """Called when a node commits a batch. Tells whether it is the first to do so."""
    known = group.committed_at(batch.base_index)
    if known is not None:
        if (known.term, known.count) != (batch.term, batch.count):
            raise STATE_MACHINE_SAFETY.broken(
                f"node {node} commits {name_of(batch)} where {name_of(known)} was committed"
            )
        return False
    if batch.base_index != group.committed_index + 1:
        raise STATE_MACHINE_SAFETY.broken(
            f"node {node} commits {name_of(batch)} across the end of another batch"
        )
    return True


def _check_follows(group: GroupPicture, batch: BatchMeta, term_before: int) -> None:
    """Called when a tentative commit has become firm."""
    last = group.committed[-1] if group.committed else None
    if (term_before, batch.base_index - 1) != (last.term if last else 0, group.committed_index):
        raise STATE_MACHINE_SAFETY.broken(
            f"{name_of(batch)} is committed and synced, but does not follow {last and name_of(last)}"
        )


def _check_same_batch(group: GroupPicture, node: NodeId, batch: BatchMeta) -> None:
    """Called when a node applied a batch."""
    known = group.committed_at(batch.base_index)
    if known is not None and (known.term, known.count) != (batch.term, batch.count):
        raise STATE_MACHINE_SAFETY.broken(
            f"node {node} applies {name_of(batch)}, not {name_of(known)}"
        )


def _check_same_outcome(
    group: GroupPicture, node: NodeId, batch: BatchMeta, outcome: object
) -> None:
    """Called when a node applied a batch. `outcome` is comparable."""
    elsewhere = group.outcomes.setdefault((batch.term, batch.base_index), outcome)
    if elsewhere != outcome:
        raise STATE_MACHINE_SAFETY.broken(
            f"node {node}: {name_of(batch)} came out as {outcome}, elsewhere as {elsewhere}"
        )


# A leader counts replicas only for entries of its own term. Older entries are committed with them.

COMMIT_BY_OWN_TERM: Final = Rule(
    "commit by own term", "Raft §5.4.2: only entries of the leader's term commit by counting"
)


def _check_own_term(core: Core, batch: BatchMeta) -> None:
    """Called when a node is the first to commit `batch`."""
    is_last = batch.last_index == core.commit
    if is_last and core.role is Role.LEADER and batch.term != core.term:
        raise COMMIT_BY_OWN_TERM.broken(
            f"node {core.config.node}, leader of term {core.term}, commits {name_of(batch)}"
            " by counting"
        )


# Committed entries are on the disks of a majority. The leader may be one of them, or not yet.

COMMIT_ON_A_QUORUM: Final = Rule(
    "commit on a quorum",
    "thesis §10.2.1: committed means durable on a majority, whoever leads;"
    " TLA+ CommittedIsDurableInv, QuorumLogInv",
)


def _check_quorum(group: GroupPicture, core: Core, batch: BatchMeta) -> None:
    """Called when a node is the first to commit `batch`. O(nodes × newer batches).

    The node may have taken the next step of a change of its members in the same turn.
    """
    holders = [voter for voter, seen in group.nodes.items() if seen.durable.holds(batch)]
    in_force = core.membership, core.memberships.committed(core.commit)
    if not any(holds_majorities(membership, holders) for membership in in_force):
        raise COMMIT_ON_A_QUORUM.broken(
            f"node {core.config.node} commits {name_of(batch)}, durable on nodes {holders} only"
        )


# No replica loses a committed entry: not in memory, not on its disk, not by a restart.

COMMITTED_IS_KEPT: Final = Rule(
    "committed is kept",
    "Raft figure 3 (leader completeness): no replica removes it from its log",
)


def _check_kept(group: GroupPicture, node: NodeId, cut: BatchMeta) -> None:
    """Called when a batch was removed from a node's log. O(1)."""
    known = group.committed_at(cut.base_index)
    if known is not None and known.term == cut.term:
        raise COMMITTED_IS_KEPT.broken(f"node {node} loses {name_of(cut)}")


# Terms never decrease. O(1).

MONOTONIC_TERM: Final = Rule(
    "monotonic term", "Raft figure 2: currentTerm increases monotonically, restarts included"
)


def _check_term_grows(seen: NodePicture, core: Core) -> None:
    """Compare a node's term with the previous one."""
    if core.term < seen.term:
        raise MONOTONIC_TERM.broken(f"node {seen.node} went from term {seen.term} to {core.term}")


# A node votes for one candidate per term, in its memory and in its messages. O(1).

ONE_VOTE_PER_TERM: Final = Rule(
    "one vote per term", "Raft figure 2: votedFor changes once per term, restarts included"
)


def _check_vote_stays(seen: NodePicture, core: Core) -> None:
    """Compare a node's vote with the previous one."""
    if core.term == seen.term and seen.vote not in (core.vote, NO_NODE):
        raise ONE_VOTE_PER_TERM.broken(
            f"node {seen.node} changed its vote in term {core.term} from {seen.vote} to {core.vote}"
        )


def _check_vote_sent(group: GroupPicture, voter: NodeId, term: int, candidate: NodeId) -> None:
    """Called when a voter sends its vote."""
    told = group.votes.setdefault((voter, term), candidate)
    if told != candidate:
        raise ONE_VOTE_PER_TERM.broken(
            f"node {voter} votes for {candidate} in term {term}, and had voted for {told}"
        )


# Commit indexes never decrease while a node runs. O(1).

MONOTONIC_COMMIT: Final = Rule(
    "monotonic commit", "Raft figure 2: commitIndex increases monotonically"
)


def _check_commit_grows(seen: NodePicture, core: Core) -> None:
    """Compare a node's commit index with the previous one."""
    if core.commit < seen.commit:
        raise MONOTONIC_COMMIT.broken(f"node {seen.node} went from {seen.commit} to {core.commit}")


# Applied ≤ commit ≤ last index. A commit index is the end of a batch. No batch is skipped.

ORDER_OF_INDEXES: Final = Rule(
    "order of indexes", "Raft figure 2: lastApplied ≤ commitIndex ≤ last index"
)


def _check_order(core: Core, applied: Index) -> None:
    """Compare the three indexes of a node."""
    if not applied <= core.commit <= core.log.last_index:
        raise ORDER_OF_INDEXES.broken(
            f"node {core.config.node}: applied {applied}, commit {core.commit},"
            f" last {core.log.last_index}"
        )


def _check_apply_order(seen: NodePicture, batch: BatchMeta) -> None:
    """Called when a node applied a batch, which must be the next one."""
    if batch.base_index != seen.applied + 1:
        raise ORDER_OF_INDEXES.broken(
            f"node {seen.node} applies {name_of(batch)} after {seen.applied}"
        )


def _newly_committed(seen: NodePicture, core: Core) -> Iterator[BatchMeta]:
    """Yield the batches between the previous and the present commit index."""
    index = seen.commit
    while index < core.commit:
        batch = core.log.batch_of(index + 1)
        if batch is None or batch.base_index != index + 1 or batch.last_index > core.commit:
            raise ORDER_OF_INDEXES.broken(
                f"node {seen.node}: commit {core.commit} is not the end of a batch in its log"
            )
        yield batch
        index = batch.last_index


# A node that takes over a snapshot gets committed entries only. O(1).

SNAPSHOT_IS_COMMITTED: Final = Rule(
    "snapshot is committed", "Raft §7: a snapshot covers only committed entries"
)


def _check_installed(group: GroupPicture, node: NodeId, start: LogStart) -> None:
    """Called when the log of `node` begins anew behind a snapshot of another node."""
    last = group.ending_at(start.index)
    if last is None or last.term != start.term:
        raise SNAPSHOT_IS_COMMITTED.broken(f"node {node} takes over a snapshot at {start}")


# A node uses the latest membership in its log. Checked when its log has changed: O(changes of the members).

MEMBERSHIP_OF_THE_LOG: Final = Rule(
    "membership of the log", "Raft §6: a node uses the latest membership in its log"
)


def _check_membership(group: GroupPicture, core: Core) -> None:
    """Compare a node's memberships with those of the other nodes, and with its own log."""
    for change in core.memberships.changes:
        name = (change.index, change.term)
        if group.memberships.setdefault(name, change.membership) != change.membership:
            raise MEMBERSHIP_OF_THE_LOG.broken(f"node {core.config.node} has another one at {name}")
    if not group.memberships:
        return  # no log has ever had one
    log = core.log
    held = [index for index, term in group.memberships if log.term_at(index) == term]
    if max(held, default=0) > max(core.memberships.last_index, log.start.index):
        raise MEMBERSHIP_OF_THE_LOG.broken(
            f"node {core.config.node} uses that of entry {core.memberships.last_index}, and its log"
            f" has one at {max(held)}"
        )


# A restart finds everything that was durable, and a prefix of the rest. O(the log), once per start.

RECOVERY: Final = Rule(
    "recovery",
    "Raft figure 2: a restart finds all that was durable, and a prefix of what was not",
)


def _check_recovery(seen: NodePicture, found: StoredLog) -> None:
    """Compare what a node found at its start with what was written to its disk."""
    if not _is_recovered(seen, found):
        raise RECOVERY.broken(f"node {seen.node} found {found}, had {seen.durable}")


def _is_recovered(seen: NodePicture, found: StoredLog) -> bool:
    state = seen.durable.copy()
    for change in seen.unsynced:
        if state == found:
            break
        state.change(change)
    return state == found


class GroupInvariants:
    """All replicas of one group, observed from outside."""

    def __init__(self, voters: Sequence[NodeId]) -> None:
        """Observe `voters`. None of them has started yet."""
        self._group = GroupPicture(voters)
        self._seen = self._group.nodes
        self._tentative = TentativeCommits(self._group)

    def join(self, node: NodeId) -> None:
        """Observe a new node, which has an empty disk."""
        self._seen[node] = NodePicture(node)

    @property
    def committed(self) -> Sequence[BatchMeta]:
        """Every committed batch, in order, also if the node that committed it has lost it."""
        return self._group.committed

    @property
    def committed_index(self) -> Index:
        """The last committed index of the group."""
        return self._group.committed_index

    # ---- storage -------------------------------------------------------------------------

    def stored(self, node: NodeId, change: Change) -> None:
        """Called when a node has queued a record."""
        self._seen[node].pending.append(change)

    def synced(self, node: NodeId, count: int) -> None:
        """Called when the oldest `count` queued records of a node are durable."""
        self._complete(node, count)
        if self._tentative.is_used:
            self._tentative.synced(node)
            self._settle()

    def written(self, node: NodeId, count: int) -> None:
        """Called when they are complete without a sync. Every policy must sync a term or a vote."""
        changes = self._seen[node].pending[:count]
        if any(isinstance(change, HardState) for change in changes):
            self.synced(node, count)
        else:
            self._tentative.written(node, changes)
            self._complete(node, count)

    def lost_unsynced(self, node: NodeId) -> None:
        """Called when a node that is down may have lost the records that were only `written`."""
        self._tentative.lost(node)

    def _complete(self, node: NodeId, count: int) -> None:
        seen = self._seen[node]
        for change in seen.pending[:count]:
            for cut in seen.durable.change(change):
                _check_kept(self._group, node, cut)
            if isinstance(change, HardState):
                self._group.durable_votes[node, change.term] = change.vote
        del seen.pending[:count]

    def stopped(self, node: NodeId) -> None:
        """Called when a node's process has ended, and all its unsynced data with it."""
        seen = self._seen[node]
        seen.unsynced += seen.pending
        seen.pending.clear()

    def durable(self, node: NodeId) -> StoredLog:
        """Return the model of a node's durable log. Do not change it."""
        return self._seen[node].durable

    def started(self, core: Core) -> None:
        """Check what a node found at its start, and take it as the new durable state."""
        node = core.config.node
        seen = self._seen[node]
        # The core may start in a later term than that on disk: the term of its last entry.
        found = StoredLog(core.durable_hard_state, list(core.log.batches), core.log.start)
        is_behind_snapshot = self._tentative.is_used and not (
            found.batches or _is_recovered(seen, found)
        )
        if core.log.start not in seen.stored_starts or (
            is_behind_snapshot and found.start.index > seen.durable.start.index
        ):
            # It died between the snapshot of another node and the new beginning of its log. Or it has lost
            # unsynced entries that its own snapshot covers.
            self._check_snapshot(node, core.log.start)
            found = seen.durable
        else:
            _check_recovery(seen, found)
        for batch in seen.durable.batches:
            if not found.holds(batch):
                _check_kept(self._group, node, batch)
        seen.unsynced.clear()
        seen.durable = found
        seen.log = list(core.log.batches)
        seen.start = core.log.start.index
        self._group.durable_votes[node, found.hard_state.term] = found.hard_state.vote
        seen.role, seen.term, seen.vote = core.role, core.term, core.vote
        seen.last_term = core.term
        seen.commit = seen.applied = core.commit
        _check_matching(self._group, seen, 0)
        self._tentative.synced(node)
        self._settle()

    def _check_snapshot(self, node: NodeId, start: LogStart) -> None:
        if (start.term, start.index) not in self._tentative:
            _check_installed(self._group, node, start)

    # ---- cores ---------------------------------------------------------------------------

    def observe(self, core: Core, applied: Index) -> None:
        """Check what changed in a core since the last call."""
        seen = self._seen[core.config.node]
        if core.term != seen.term or core.vote != seen.vote:
            _check_term_grows(seen, core)
            _check_vote_stays(seen, core)
            seen.term, seen.vote = core.term, core.vote
        log = core.log
        size = len(log)
        mirror = seen.log
        if (
            size != len(mirror)
            or log.start.index != seen.start
            or (size and mirror[-1] is not log.batch_at(size - 1))
        ):
            self._follow_log(seen, core)
        if core.role is not seen.role or core.term != seen.last_term:
            if core.role is Role.LEADER:
                _check_only_leader(self._group, seen.node, core.term)
                _check_new_leader(self._group, seen, core.term)
                for batch in self._tentative.kept(core.term):
                    _must_hold(seen, batch, core.term)
            seen.role, seen.last_term = core.role, core.term
        if core.commit != seen.commit:
            _check_commit_grows(seen, core)
            if core.log.start.index > seen.commit:
                self._check_snapshot(seen.node, core.log.start)
                seen.commit = seen.applied = core.log.start.index
            self._take_commits(core, list(_newly_committed(seen, core)))
            seen.commit = core.commit
        _check_order(core, applied)

    def _follow_log(self, seen: NodePicture, core: Core) -> None:
        log, mirror = core.log, seen.log
        if log.start.index != seen.start:
            seen.start = log.start.index
            mirror[:] = [meta for meta in mirror if meta.last_index > seen.start]
        size = len(log)
        same = min(size, len(mirror))
        while same and mirror[same - 1] != log.batch_at(same - 1):
            same -= 1
        if cut := mirror[same:]:
            _check_append_only(seen, core.term, cut)
            for batch in cut:
                _check_kept(self._group, seen.node, batch)
        mirror[same:] = map(log.batch_at, range(same, size))
        _check_matching(self._group, seen, same)
        _check_membership(self._group, core)

    # ---- commit and apply ----------------------------------------------------------------

    def _take_commits(self, core: Core, batches: Sequence[BatchMeta]) -> None:
        if self._tentative.is_used and batches and self._tentative.takes(core, batches):
            self._settle()
            return
        for batch in batches:
            self._take_commit(core, batch)

    def _settle(self) -> None:
        for batch, term_before, term in self._tentative.settle():
            _check_follows(self._group, batch, term_before)
            self._add_commit(batch, term)

    def _take_commit(self, core: Core, batch: BatchMeta) -> None:
        group, node = self._group, core.config.node
        if not _check_same_commit(group, node, batch):
            return
        _check_own_term(core, batch)
        _check_quorum(group, core, batch)
        self._add_commit(batch, core.term)

    def _add_commit(self, batch: BatchMeta, term: int) -> None:
        group = self._group
        group.positions[batch.base_index] = len(group.committed)
        group.committed.append(batch)
        group.commit_terms.append(term)
        _check_later_leaders(group, batch, term)

    def applied(self, node: NodeId, batch: BatchMeta, outcome: object) -> None:
        """Check one applied batch. `outcome` is comparable and represents the result."""
        seen = self._seen[node]
        _check_apply_order(seen, batch)
        seen.applied = batch.last_index
        if not self._tentative.is_used:  # otherwise the check of its commit decides
            _check_same_batch(self._group, node, batch)
        _check_same_outcome(self._group, node, batch, outcome)

    # ---- promises ------------------------------------------------------------------------

    def sent(self, message: Message) -> None:
        """Check the promises of a message against the sender's disk, at the moment when it is sent."""
        if isinstance(message, PROMISES_A_TERM):
            check_durable_term(self._group, message)
            return
        if isinstance(message, PROMISES_NOTHING):
            return  # they promise nothing: a term in them need not be durable
        check_durable_term(self._group, message)
        if isinstance(message, AppendReply):
            # The leader of a later term may have removed these entries. Then the acknowledgement does
            # not count. The record of that term follows the truncation, and may be the next to be synced.
            seen = self._seen[message.sender]
            state = seen.durable.hard_state
            if seen.pending and isinstance(following := seen.pending[0], HardState):
                state = following
            if message.ok and state.term == message.term:
                check_ack(self._group, message)
        elif isinstance(message, Vote):
            self._check_vote(message.sender, message.term, message.sender)
        elif isinstance(message, VoteReply) and message.granted:
            self._check_vote(message.sender, message.term, message.to)

    def heard(self, core: Core, beat: Heartbeat, now: int) -> None:
        """Note the promise that a heartbeat has asked for. `now` is the receiver's time."""
        if beat.lease and beat.term == core.durable_hard_state.term == core.term:
            self._seen[beat.to].promised_until = now + core.promise_ns

    def observe_promise(self, core: Core, now: int) -> None:
        """Check that a node keeps its latest promise."""
        if now < (until := self._seen[core.config.node].promised_until):
            check_lease(core, until, now)

    def _check_vote(self, voter: NodeId, term: int, candidate: NodeId) -> None:
        check_durable_vote(self._group, voter, term, candidate)
        _check_vote_sent(self._group, voter, term, candidate)
