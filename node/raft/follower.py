"""The rules for followers (Raft figure 2, "Followers" and "AppendEntries RPC").

* Store the leader's entries if the logs match before them, and remove conflicting ones (§5.3): `_on_append`.
* Commit what the leader has committed, as far as the logs are known to match (§5.3): also `_on_heartbeat`.
* Take a snapshot in place of entries that the leader no longer has (§7): `_on_offer`, `install`.
* Ask the leader at which index a read is safe (thesis §6.4): `ask_leader`.
* Campaign if the leader is silent for an election timeout (§5.2): `candidate.on_election_timeout`.

`state.verified` is the index up to which our log is known to match the current leader's. A group is *quiescent* while
it is so idle that it stops its timers and heartbeats.
"""

from node.raft import candidate
from node.raft.all_roles import (
    commit_up_to,
    enter_term,
    explained,
    head,
    heard_of,
    is_idle,
    lose_leader,
    take_membership,
)
from node.raft.cause import Reason, reason_of
from node.raft.election import forget_delay_ns
from node.raft.log_matching import Refused, check_append
from node.raft.log_view import LogView
from node.raft.membership import Memberships
from node.raft.messages import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    Message,
    ReadIndex,
    SnapshotOffer,
    TimeoutNow,
)
from node.raft.state import State
from node.raft.trace import Remark, explain_mismatch
from node.raft.types import (
    NO_INDEX,
    NO_NODE,
    NO_TERM,
    Batch,
    Index,
    LogStart,
    Membership,
    Role,
    Term,
)


class LostCommitError(AssertionError):
    """The leader lacks an entry that is committed here. Only disks that lose acknowledged writes cause that."""

    def __init__(self, group: int, index: int, *, is_in_snapshot: bool) -> None:
        super().__init__(
            f"group {group}: the cluster has lost entry {index}, which this node holds as committed"
        )
        self.is_in_snapshot = is_in_snapshot
        """Whether our snapshot already includes the lost entry."""


def step(state: State, message: Message, now: int) -> None:
    """Handle a message of our term as a follower."""
    match message:
        case Append():
            _on_append(state, message)
        case Heartbeat():
            _on_heartbeat(state, message, now)
        case SnapshotOffer():
            _on_offer(state, message)
        case TimeoutNow() if state.leader == message.sender:
            candidate.take_over(state, reason_of(message.reason), now)


# ---- entries (§5.3) --------------------------------------------------------------------------


def _on_append(state: State, message: Append) -> None:
    """Store the leader's entries, or refuse them, and reply once the result is durable.

    The numbers in the comments are the receiver's steps in figure 2. Step 1 is `answer_stale`.
    """
    # Until our committed entries are known to match this leader's log, check that it has not lost any of them.
    if state.verified < state.commit:
        _check_committed(state, message.prev_index, message.prev_index, message.prev_term)
        for batch in message.batches:
            if isinstance(batch, Batch):
                _check_committed(
                    state, batch.meta.base_index, batch.meta.last_index, batch.meta.term
                )
    outcome = check_append(state.log, state.commit, message)
    # The batches have a gap or impossible terms, so ignore the message.
    if outcome is None:
        return
    if isinstance(outcome, Refused):  # 2. no matching entry before the new ones
        hint = outcome.hint_index, outcome.hint_term
        refusal = AppendReply(*head(state, message.sender), False, message.prev_index, *hint)
        reason = explain_mismatch(state.log, message.prev_index, message.prev_term)
        state.outbox.send_after_sync.append(explained(state, refusal, reason))
        return
    if outcome.truncate_from is not None:  # 3. remove a conflict and all that follows it
        _truncate(state, outcome.truncate_from)
    for batch in outcome.new:  # 4. append what the log lacks
        state.log.append(batch.meta)
        state.outbox.append.append(batch)
        take_membership(state, batch)
    state.verified = max(state.verified, outcome.verified)
    commit_up_to(state, min(message.commit, state.verified))  # 5. follow the commit index
    # A positive reply (`ok` is True) needs no hint, so its last two fields are empty.
    state.outbox.acknowledge(
        AppendReply(*head(state, message.sender), True, outcome.verified, NO_INDEX, NO_TERM)
    )


def _on_heartbeat(state: State, message: Heartbeat, now: int) -> None:
    """Follow the leader's commit index, accept its offer of quiescence if we are idle, and reply."""
    commit_up_to(state, min(message.commit, state.verified))
    # The leader says how far the log may be compacted.
    state.release_limit = max(state.release_limit, min(message.release, state.commit))
    # The leader bases a lease on our reply, so we must not elect another node for an election timeout.
    if message.lease:
        state.promise(now)
    # We have everything that the leader has committed, and report no backlog of entries to apply.
    has_all = state.commit == message.commit == state.verified and not state.apply_ms
    state.quiescent = message.quiesce and has_all and is_idle(state)
    reply = HeartbeatReply(
        *head(state, message.sender),
        message.round,
        state.commit,
        state.verified,
        state.quiescent,
        state.disk_full,
        state.apply_ms,
        state.declines_offer,
    )
    if state.durable_hard_state.term == state.term:
        state.outbox.send_now.append(reply)
    else:  # the reply confirms our term, which a crash could still undo
        state.outbox.send_after_sync.append(reply)


def _truncate(state: State, index: Index) -> None:
    """Remove the entries from `index` on, which conflict with the leader's log, and any memberships among them.

    The outbox passes the truncation on to the disk, and makes the core ignore late reports about these entries.
    """
    assert state.leadership is None, "a leader only appends"
    assert index > state.commit, "a committed entry is never removed"
    _remark_discarded(state, index)
    state.outbox.truncate(index, state.log.last_index)
    state.log.truncate_from(index)
    if state.memberships.truncate_from(index):
        state.outbox.new_hard_state = True
    state.durable_index = Index(min(state.durable_index, index - 1))


def _remark_discarded(state: State, index: Index) -> None:
    """Tell the dashboard which entries a truncation at `index` discards, with one event for each of their terms."""
    # A run is a stretch of entries with the same term. `runs` alternates each run's first index and its term.
    # A log has no more runs than batches, so this returns all of them.
    runs = state.log.newest_runs(len(state.log))
    starts = runs[::2]
    terms = runs[1::2]
    ends = (*starts[1:], state.log.last_index + 1)
    for start, term, end in zip(starts, terms, ends, strict=True):
        first = max(start, index)
        if first < end:
            fields = {"first": first, "last": end - 1, "entries": end - first, "term": term}
            state.outbox.remarks.add(Remark(state.config.group, "discard", fields))


def _check_committed(state: State, first: int, last: int, term: Term) -> None:
    """Raise `LostCommitError` if the leader's entries `first` to `last`, of `term`, contradict committed ones."""
    if not 0 < first <= state.commit:
        return
    own_term = state.log.term_at(Index(min(last, state.commit)))
    # The term of a compacted entry is unknown, but cannot be above that of the compaction point.
    contradicts = term > state.log.start.term if own_term is None else term != own_term
    if contradicts:
        is_in_snapshot = first <= state.log.snapshot.index
        raise LostCommitError(state.config.group, first, is_in_snapshot=is_in_snapshot)


# ---- snapshots (§7) --------------------------------------------------------------------------


def _on_offer(state: State, message: SnapshotOffer) -> None:
    """Pass the leader's offer of a snapshot to the caller, which fetches it.

    If we already have all entries of the snapshot, acknowledge its last index instead.
    """
    index = message.index
    _check_committed(state, index, index, message.last_term)
    if index > state.commit and not state.log.matches(index, message.last_term):
        state.outbox.offer = message
        return
    state.verified = Index(max(state.verified, index))
    # A positive reply (`ok` is True) needs no hint, so its last two fields are empty.
    state.outbox.acknowledge(
        AppendReply(*head(state, message.sender), True, index, NO_INDEX, NO_TERM)
    )


def install(state: State, place: LogStart, membership: Membership | None) -> bool:
    """Replace the log by a snapshot that ends at `place`, and acknowledge it to the leader (figure 13, steps 6 and 7).

    Return False and change nothing if the snapshot's last entry is already committed here or is in our log.
    """
    if place.index <= state.commit or state.log.matches(place.index, place.term):
        return False
    assert state.role is not Role.LEADER, "a leader has every committed entry"
    if place.term > state.term:  # at a start: a restored node has a snapshot, but no stored term
        enter_term(state, place.term, NO_NODE)
    # If our log has an entry at that index, it is not the snapshot's entry. Remove its batch and all later ones.
    conflict = state.log.batch_of(place.index)
    if conflict is not None:
        _truncate(state, conflict.base_index)
    state.outbox.restart(place)
    state.log = LogView(place)
    state.memberships = Memberships(membership or state.memberships.base, (), state.log)
    state.outbox.new_hard_state = True
    state.commit = place.index
    state.durable_index = place.index
    state.verified = place.index
    if state.leader != NO_NODE:
        # A positive reply (`ok` is True) needs no hint, so its last two fields are empty.
        state.outbox.acknowledge(
            AppendReply(*head(state, state.leader), True, place.index, NO_INDEX, NO_TERM)
        )
    return True


# ---- reads (thesis §6.4) ---------------------------------------------------------------------


def ask_leader(state: State, now: int) -> None:
    """Ask the leader for a read index: once for all new reads, and again after a heartbeat interval of silence.

    Reads that accept an earlier answer are granted at once. Without a leader to ask, the other reads are refused.
    """
    asks = state.asks
    state.outbox.reads += asks.take_proven(now)
    if not asks:
        return
    if state.leader in (NO_NODE, state.config.node):
        state.outbox.reads += asks.abort()
        return
    # All new reads share one numbered request, a *round*. It has no index yet, because the leader supplies that.
    has_new_round = asks.register(NO_INDEX, now)
    # The request or its answer may be lost. Do not repeat it while the caller has stopped the timers (`is_held`).
    is_overdue = now - asks.asked_at >= state.config.heartbeat_ns and not state.is_held
    if has_new_round or is_overdue:
        asks.asked_at = now
        state.outbox.send_now.append(ReadIndex(*head(state, state.leader), asks.round))


# ---- the election timer (§5.2) ---------------------------------------------------------------


def may_rest_again(state: State, now: int) -> bool:
    """Tell whether a follower that woke because its leader's node was silent may become quiescent again.

    It may if the group has had no news since, the node is heard again, and we are still idle. The leader is then still
    quiescent and sends no heartbeats, so an awake follower would begin a needless election.
    """
    return (
        # The two are equal if silence woke us and the leader has sent nothing in this group since.
        state.heard_at_when_woken == state.heard_at
        and now - heard_of(state, state.leader) < state.timeouts.low
        and is_idle(state)
    )


def forget_leader(state: State, now: int, spread_ns: int) -> None:
    """Forget a leader whose connection has broken, and let the election timer expire early.

    The followers campaign one after another within `spread_ns`. If we have promised not to campaign during the leader's
    lease, that period begins when the promise ends.
    """
    # With `timers_only`, only an expired timer may start an election, and a broken connection may not.
    if state.role is not Role.FOLLOWER or state.leader == NO_NODE or state.config.timers_only:
        return
    delay = forget_delay_ns(state.membership.voters, state.config.node, state.leader, spread_ns)
    at = max(now, state.promised_until) + delay
    lose_leader(state, Reason.CONNECTION, now)
    # A quiescent follower's timer was stopped, so its old value means nothing.
    state.election_timer.at = at if state.quiescent else min(state.election_timer.at, at)
    state.quiescent = False
