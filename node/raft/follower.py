"""The log of one node, and how it follows the leader's (Raft §5.3, §7).

`core.Core` adds what a leader does.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from node.raft.log_view import LogView
from node.raft.membership import Memberships
from node.raft.messages import Append, AppendReply, Heartbeat, HeartbeatReply, SnapshotOffer
from node.raft.remarks import Explanation, Remark, Remarks, explain_mismatch
from node.raft.roles import Event
from node.raft.types import (
    NO_INDEX,
    NO_NODE,
    NO_TERM,
    Batch,
    CoreConfig,
    HardState,
    Index,
    LogStart,
    Membership,
    NodeId,
    Role,
    Term,
)
from node.raft.voter import Voter


class LostCommitError(AssertionError):
    """The leader lacks an entry that is committed here. Only disks that lose acknowledged writes cause that."""

    def __init__(self, group: int, index: int, *, is_in_snapshot: bool) -> None:
        super().__init__(
            f"group {group}: the cluster has lost entry {index}, which this node holds as committed"
        )
        self.is_in_snapshot = is_in_snapshot


class Accepted(msgspec.Struct, frozen=True):
    """Our log matches the leader's at the previous entry.

    It now matches the leader's log up to `verified`. `new` are the batches that we lack.
    `truncate_from` is set only if our log has conflicting entries.
    """

    verified: Index
    truncate_from: Index | None
    new: tuple[Batch, ...]


class Refused(msgspec.Struct, frozen=True):
    """Our log does not contain (prev_index, prev_term). The leader may continue at the hint."""

    hint_index: Index
    hint_term: Term


def judge_append(log: LogView, commit: Index, message: Append) -> Accepted | Refused | None:
    """Check an Append from the current leader. Return None if its batches are not a valid part of a log.

    Entries that we already have are never removed, because an old Append may be shorter than our
    log. Committed entries always match.
    """
    if message.prev_index > commit and not log.matches(message.prev_index, message.prev_term):
        below = min(message.prev_index - 1, log.last_index)
        return Refused(*log.hint_for(below, message.prev_term))
    verified, term = message.prev_index, message.prev_term
    truncate_from: Index | None = None
    new: list[Batch] = []
    for batch in message.batches:
        assert isinstance(batch, Batch), "an incoming Append carries bytes"
        meta = batch.meta
        if meta.base_index != verified + 1 or not term <= meta.term <= message.term:
            return None
        verified, term = meta.last_index, meta.term
        if new or (verified > commit and not _holds(log, meta.base_index, meta.term)):
            if not new and meta.base_index <= log.last_index:
                truncate_from = meta.base_index
            new.append(batch)
    return Accepted(verified, truncate_from, tuple(new))


def _holds(log: LogView, base_index: Index, term: Term) -> bool:
    """Tell whether the log contains the batch (term, base_index). That pair identifies it."""
    local = log.batch_of(base_index)
    return local is not None and local.base_index == base_index and local.term == term


class Follower(Voter):
    """Elections, and a log that follows the leader's. All times are in ns of one clock."""

    def __init__(
        self,
        config: CoreConfig,
        hard_state: HardState,
        log: LogView,
        now: int,
        contacts: Mapping[NodeId, int] | None,
    ) -> None:
        """Start with a log that is durable."""
        super().__init__(config, hard_state, log, now, contacts)
        self.commit = log.start.index
        self.disk_full = False
        """Whether our disk has no space for clients' writes. The caller sets it (`Core.note_disk`)."""
        self.release_limit = log.start.index
        """No node may compact its log beyond this index: a voter may still need later entries."""
        self.durable_index = log.last_index
        self._verified = NO_INDEX

    def remark_in(self, remarks: Remarks) -> None:
        """Put our remarks where the caller takes them."""
        self._outbox.remarks = remarks

    # ---- the log -------------------------------------------------------------------------

    def is_verified(self, index: Index) -> bool:
        """Tell whether our log is known to match the current leader's log up to `index`."""
        return index <= self._verified

    def learn_commit(self, index: Index, term: Term) -> None:
        """Take note that a node in `term` has applied the log up to `index`.

        The leader of that term, or of a later one, has these entries (Raft §5.4). So they are committed here
        as far as our log matches its log. An earlier leader may have others.
        """
        if self.term >= term:
            self._commit_up_to(min(index, self._verified))

    def restored(self, place: LogStart, membership: Membership | None) -> None:
        """Set the commit index at start to the end of the loaded snapshot.

        If the log does not reach it, the node died while it took over a snapshot of another node. It
        goes on with that now.
        """
        if not self.install(place, membership):
            self.memberships.base = membership or self.memberships.base
            self.commit = place.index
        self.log.snapshot = place

    def resumed(self, index: Index) -> None:
        """Set the commit index at start: an earlier process has applied our log up to `index`."""
        self._commit_up_to(index)

    def install(self, place: LogStart, membership: Membership | None) -> bool:
        """Begin the log anew behind a snapshot of another node, which is durable here (Raft §7).

        `membership` is that of the snapshot; None: the members never changed. Returns False if the
        snapshot is not needed, because the log has its entries. Entries after them may have been
        acknowledged, so then the log must stay.
        """
        if place.index <= self.commit or self.log.matches(place.index, place.term):
            return False
        assert self.role is not Role.LEADER, "a leader has every committed entry"
        if place.term > self.term:  # at a start: a restored node has a snapshot, but no stored term
            self._enter_term(place.term, NO_NODE)
        conflict = self.log.batch_of(place.index)
        if conflict is not None:
            self._truncate(conflict.base_index)
        self._outbox.restart(place)
        self.log = LogView(place)
        self.memberships = Memberships(membership or self.memberships.base, (), self.log)
        self._outbox.new_hard_state = True
        self.commit = self.durable_index = self._verified = place.index
        return True

    def compact(self, index: Index) -> None:
        """Drop the log up to the batch end `index`. A durable snapshot must contain it."""
        assert index <= min(self.commit, self.durable_index, self.release_limit)
        self.log.compact(index)

    def _truncate(self, index: Index) -> None:
        """Remove conflicting entries from the end of the log. Ignore later reports that they are durable."""
        assert index > self.commit, "a committed entry is never removed"
        self._remark_discarded(index)
        self._outbox.truncate(index, self.log.last_index)
        self.log.truncate_from(index)
        if self.memberships.truncate_from(index):
            self._outbox.new_hard_state = True
        self.durable_index = Index(min(self.durable_index, index - 1))

    def _remark_discarded(self, index: Index) -> None:
        """Make one remark for each term that has entries from `index` on."""
        runs = self.log.newest_runs(len(self.log))
        ends = (*runs[2::2], self.log.last_index + 1)
        for start, term, end in zip(runs[::2], runs[1::2], ends, strict=True):
            if (first := max(start, index)) < end:
                fields = {"first": first, "last": end - 1, "entries": end - first, "term": term}
                self._outbox.remarks.add(Remark(self.config.group, "discard", fields))

    def _take_membership(self, batch: Batch) -> None:
        """Use a membership from the moment when its entry is in the log."""
        if batch.membership is None:
            return
        self.memberships.append(batch.meta.base_index, batch.meta.term, batch.membership)
        self._outbox.new_hard_state = True

    def _commit_up_to(self, index: int) -> None:
        if index <= self.commit:
            return
        assert index <= self.log.last_index
        if self._outbox.remarks.watched:
            fields = {"index": index, "entries": index - self.commit}
            self._outbox.remarks.add(Remark(self.config.group, "commit", fields))
        self.commit = Index(index)
        self._outbox.new_hard_state |= self.memberships.forget_before(self.commit)

    def _is_idle(self) -> bool:
        """Tell whether our whole log is committed and durable."""
        return (
            self._contacts is not None
            and not self.membership.is_changing
            and self.commit == self.durable_index == self.log.last_index
            and self._hard_state_is_durable()
        )

    # ---- messages of the leader ------------------------------------------------------------

    def _enter_term(self, term: Term, vote: NodeId) -> None:
        super()._enter_term(term, vote)
        self._verified = NO_INDEX

    def _check_committed(self, first: int, last: int, term: Term) -> None:
        """Raise if the leader's entries from `first` to `last`, of `term`, contradict committed ones."""
        if not 0 < first <= self.commit:
            return
        own = self.log.term_at(Index(min(last, self.commit)))
        if term > self.log.start.term if own is None else term != own:
            is_in_snapshot = first <= self.log.snapshot.index
            raise LostCommitError(self.config.group, first, is_in_snapshot=is_in_snapshot)

    def _on_append(self, message: Append, now: int) -> None:
        self._change_role(Event.LEADER_HEARD, now, message.sender)
        if self._verified < self.commit:
            self._check_committed(message.prev_index, message.prev_index, message.prev_term)
            for meta in (x.meta for x in message.batches if isinstance(x, Batch)):
                self._check_committed(meta.base_index, meta.last_index, meta.term)
        outcome = judge_append(self.log, self.commit, message)
        if outcome is None:
            return
        if isinstance(outcome, Refused):
            hint = outcome.hint_index, outcome.hint_term
            refusal = AppendReply(*self._head(message.sender), False, message.prev_index, *hint)
            why = explain_mismatch(self.log, message.prev_index, message.prev_term)
            self._outbox.remarks.add(Explanation(refusal, why))
            self._outbox.send_after_sync.append(refusal)
            return
        if outcome.truncate_from is not None:
            self._truncate(outcome.truncate_from)
        for batch in outcome.new:
            self.log.append(batch.meta)
            self._outbox.append.append(batch)
            self._take_membership(batch)
        self._verified = max(self._verified, outcome.verified)
        self._commit_up_to(min(message.commit, self._verified))
        head = self._head(message.sender)
        self._outbox.acknowledge(AppendReply(*head, True, outcome.verified, NO_INDEX, NO_TERM))

    def _on_offer(self, message: SnapshotOffer, now: int) -> None:
        """Take a snapshot that the leader offers, unless we have all its entries already."""
        self._change_role(Event.LEADER_HEARD, now, message.sender)
        index = message.index
        self._check_committed(index, index, message.last_term)
        if index > self.commit and not self.log.matches(index, message.last_term):
            self._outbox.offer = message
            return
        self._verified = Index(max(self._verified, index))
        head = self._head(message.sender)
        self._outbox.acknowledge(AppendReply(*head, True, index, NO_INDEX, NO_TERM))

    def _on_heartbeat(self, message: Heartbeat, now: int) -> None:
        self._change_role(Event.LEADER_HEARD, now, message.sender)
        self._commit_up_to(min(message.commit, self._verified))
        self.release_limit = max(self.release_limit, min(message.release, self.commit))
        if message.lease:
            self.promise(now)
        has_all = self.commit == message.commit == self._verified
        self.quiescent = message.quiesce and has_all and self._is_idle()
        head = self._head(message.sender)
        reply = HeartbeatReply(
            *head, message.round, self.commit, self._verified, self.quiescent, self.disk_full
        )
        durable = self.durable_hard_state.term == self.term
        outbox = self._outbox
        (outbox.send_now if durable else outbox.send_after_sync).append(reply)
