"""The memberships of a group's log: which one is in force, and what follows when it changes (Raft §6).

A node uses the latest membership in its log, committed or not. If that entry is removed, because another
leader had not stored it, the one before is in force again. So a node keeps the last committed membership
and all after it.
"""

from collections.abc import Collection

from node.raft.log_view import LogView
from node.raft.types import (
    NO_INDEX,
    Index,
    Membership,
    MembershipChange,
    NodeId,
    Term,
)


class Memberships:
    """The memberships that one node may need."""

    def __init__(
        self, base: Membership, changes: tuple[MembershipChange, ...], log: LogView
    ) -> None:
        """Load the stored membership `changes`. `base` is the membership that was in force before them.

        A change is dropped if the log lacks its entry, which a torn write can cause. It is also dropped if its entry
        was compacted, because the snapshot's membership then covers it.
        """
        self.base = base
        self.changes = tuple(
            change
            for change in changes
            if change.index > log.start.index and log.term_at(change.index) == change.term
        )

    @property
    def current(self) -> Membership:
        """The membership in force: the latest one in the log."""
        return self.changes[-1].membership if self.changes else self.base

    @property
    def last_index(self) -> Index:
        """Where the membership in force was appended."""
        return self.changes[-1].index if self.changes else NO_INDEX

    def committed(self, commit: Index) -> Membership:
        """Return the last membership that is committed."""
        found = self.base
        for change in self.changes:
            if change.index <= commit:
                found = change.membership
        return found

    def may_campaign(self, node: NodeId) -> bool:
        """Tell whether a node is a voter, or was one before a change that may not be committed yet.

        A leader may be the only node that has stored the last step of its own removal. Then no other
        node can win, because its log is the longest (thesis §4.2.2).
        """
        # `changes` has the last committed membership and all later ones.
        possible = [change.membership for change in self.changes] or [self.base]
        return any(membership.may_vote(node) for membership in possible)

    def append(self, index: Index, term: Term, membership: Membership) -> None:
        """Take a membership that was appended to the log."""
        self.changes = (*self.changes, MembershipChange(index, term, membership))

    def truncate_from(self, index: Index) -> bool:
        """Drop the changes from `index` on, because the log was truncated there. Return whether there were any."""
        kept = tuple(change for change in self.changes if change.index < index)
        changed = len(kept) < len(self.changes)
        self.changes = kept
        return changed

    def forget_before(self, commit: Index) -> bool:
        """Forget the memberships before the last committed one. Tells whether there were any."""
        # The first change can go only if a second one exists and is committed.
        if len(self.changes) < 2 or self.changes[1].index > commit:
            return False
        done = sum(change.index <= commit for change in self.changes)
        # `done` changes are committed. Keep the last of them, because a truncation could put it into force again.
        self.changes = self.changes[done - 1 :]
        return True


def next_step(now: Membership, caught_up: Collection[NodeId]) -> Membership | None:
    """Return the membership that follows once the membership `now` is committed; None if no step is due.

    A joint membership is followed by its new voters alone. A membership with future voters (`incoming`) becomes joint
    when all its learners are among the nodes that have `caught_up`.
    """
    if now.outgoing:
        return Membership(now.voters, permanent_learners=now.permanent_learners)
    if now.incoming and all(node in caught_up for node in now.learners):
        return Membership(now.incoming, now.voters, permanent_learners=now.permanent_learners)
    return None


def first_step(now: Membership, voters: tuple[NodeId, ...]) -> Membership | None:
    """Return the membership that begins a change from the membership `now` to `voters`.

    Return None if `now` is joint, or already leads to these voters. A change that still waits for its learners can be
    replaced, or cancelled by asking for the present voters.
    """
    if now.outgoing or voters == (now.incoming or now.voters):
        return None
    # No new node must catch up. So either cancel the waiting change, or go straight to the joint membership.
    if set(voters) <= set(now.voters):
        if voters == now.voters:
            return Membership(voters)
        return Membership(voters, outgoing=now.voters)
    # The new nodes first get the log as learners.
    return Membership(now.voters, incoming=voters)
