"""The rules for all roles (Raft figure 2, "All Servers"), and the invariants of the state.

* A message of a later term makes the node a follower in that term (§5.1): `on_later_term`.
* A request of an earlier term is refused (§5.1): `answer_stale`.
* What is committed is applied (§5.3): `commit_up_to`, after which the next `Ready` reports it.
* The latest membership in the log is in force, committed or not (§6): `take_membership`.

A group is *quiescent* while it is so idle that it stops its timers and heartbeats (see `quiescence`). A node that is
*heard* has sent us a message.
"""

from node.raft.cause import Cause, Reason
from node.raft.messages import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    Message,
    Vote,
    VoteReply,
)
from node.raft.roles import TRANSITIONS, Event
from node.raft.state import State
from node.raft.trace import Explanation, Remark
from node.raft.types import (
    LONG_AGO,
    NO_INDEX,
    NO_NODE,
    NO_TERM,
    Batch,
    GroupId,
    Index,
    NodeId,
    Role,
    Term,
)

# For `change_role`, which runs for every message of a leader: looking up a member of an enum is slow.
_FOLLOWER, _LEADER = Role.FOLLOWER, Role.LEADER


def assert_invariants(state: State) -> None:
    """Check the state on which every write and message of a `Ready` is based."""
    log = state.log
    last_index = log.last_index
    assert log.start.index <= state.commit <= last_index, "the commit index is within the log"
    assert state.durable_index <= last_index, "only entries of the log count as durable"
    assert state.release_limit <= state.commit, "only committed entries may be released"
    assert log.last_term <= state.term, "no entry is of a later term than the node"
    assert state.durable_hard_state.term <= state.term, "the disk is never ahead of the node"
    leads = state.leadership is not None
    assert leads == (state.role is _LEADER), "only a leader has the leader's state"
    assert leads == (state.leader == state.config.node), "a leader follows no other"
    counts_votes = state.tally is not None or state.pre_tally is not None
    campaigns = not leads and state.role is not _FOLLOWER
    assert counts_votes == campaigns, "only candidates count votes"


# ---- terms and roles (§5.1) ------------------------------------------------------------------


def on_later_term(state: State, term: Term, now: int) -> None:
    """Enter a later term, whose leader is not known yet."""
    enter_term(state, term, NO_NODE)
    change_role(state, Event.LATER_TERM, now)


def answer_stale(state: State, message: Message) -> None:
    """Refuse a request from an earlier term, so that the old leader or candidate learns our term.

    Only Appends, heartbeats and vote requests get an answer. Other messages from an earlier term are ignored.
    """
    reason = f"your term {message.term} is over, I am in term {state.term}"
    if isinstance(message, Append | Heartbeat):
        # `ok` is False. The indexes and the hint stay empty, because only our term matters to the sender.
        refusal = AppendReply(*head(state, message.sender), False, NO_INDEX, NO_INDEX, NO_TERM)
        state.outbox.send_after_sync.append(explained(state, refusal, reason))
    elif isinstance(message, Vote):
        refused_vote = VoteReply(*head(state, message.sender), granted=False)
        state.outbox.send_after_sync.append(explained(state, refused_vote, reason))


def enter_term(state: State, term: Term, vote: NodeId) -> None:
    """Enter a later term with the given vote, and have both stored.

    `verified` starts again at zero, because our log has not been compared with the log of this term's leader yet.
    """
    assert term > state.term, "terms never fall"
    state.term = term
    state.vote = vote
    state.verified = NO_INDEX
    state.outbox.new_hard_state = True


def change_role(state: State, event: Event, now: int, leader: NodeId = NO_NODE) -> None:
    """Take the role that `TRANSITIONS` gives for `event`, and drop the state of the previous role.

    `leader` is the leader from now on, if it is known. A leader that gives up its role refuses its pending reads. Every
    role except the leader usually restarts its election timer. No other code changes the role.
    """
    before, role = TRANSITIONS[event]
    assert state.role in before, f"a {state.role.value} has no transition for this: {event}"
    # Only an awake node that does not lead has a running election timer.
    had_timer = state.leadership is None and not state.quiescent
    if state.leadership is not None:
        # `abort` makes a refusal for each pending read, and `grant_reads` delivers the refusals.
        state.leadership.grant_reads(state.leadership.reads.abort())
        state.leadership = None
        state.verified = NO_INDEX  # as the leader, we did not check our log against another one
    if leader == NO_NODE:
        lose_leader(state, Reason.LATER_TERM, now)  # unless the caller has noted a better reason
    elif leader != state.leader:
        state.leaders_seen += 1
        # A leader exists, so the candidates that we have refused are no longer a reason to campaign ourselves.
        state.blocked_campaigns = 0
    state.role = role
    state.leader = leader
    state.quiescent = False
    state.elected_by = ()
    state.tally = None
    state.pre_tally = None
    if role is _LEADER:
        return
    state.heard_at = now
    # Without PreVote, a node that only learns of a later term leaves its timer running (figure 2).
    # Otherwise each split vote would restart all timers together.
    follows_nobody = role is _FOLLOWER and leader == NO_NODE
    keeps_timer = had_timer and follows_nobody and not state.config.pre_vote
    if not keeps_timer:
        state.reset_election_timer(now)


def lose_leader(state: State, reason: Reason, now: int, after_ns: int | None = None) -> None:
    """Forget the leader, if we have one, and record the reason in `state.cause`.

    `after_ns` says how long the problem had lasted. By default, it is the time since we last heard the leader.
    """
    if state.leader == NO_NODE:
        return
    if after_ns is None:
        # A quiescent group has no heartbeats, so any message from the leader's node counts.
        heard_at = heard_of(state, state.leader) if state.quiescent else state.heard_at
        # Some silences are excused by moving `heard_at` forward. `arrivals` has the real time of the last message.
        heard_at = min(heard_at, state.arrivals.get(state.leader, heard_at))
        after_ns = 0 if heard_at == LONG_AGO else max(0, now - heard_at)
    state.cause = Cause(reason, state.leader, now, after_ns)
    state.leader = NO_NODE


# ---- the log (§5.3, §6) ----------------------------------------------------------------------


def commit_up_to(state: State, index: int) -> None:
    """Raise the commit index to `index`, unless it is that high already.

    This also updates a leader's count of uncommitted bytes, and drops the memberships that a committed one replaces.
    """
    if index <= state.commit:
        return
    assert index <= state.log.last_index, "only entries of the log are committed"
    if state.leadership is not None:
        state.leadership.uncommitted_bytes -= state.log.bytes_between(state.commit, index)
        assert state.leadership.uncommitted_bytes >= 0, "an entry is committed once"
    if state.outbox.remarks.watched:
        fields = {"index": index, "entries": index - state.commit}
        state.outbox.remarks.add(Remark(state.config.group, "commit", fields))
    state.commit = Index(index)
    # The memberships are stored with the term and the vote, so that record must be written again.
    if state.memberships.forget_before(state.commit):
        state.outbox.new_hard_state = True


def take_membership(state: State, batch: Batch) -> None:
    """If a newly appended batch holds a membership, put that membership into force without waiting for its commit."""
    if batch.membership is None:
        return
    state.memberships.append(batch.meta.base_index, batch.meta.term, batch.membership)
    # The memberships are stored with the term and the vote, so that record must be written again.
    state.outbox.new_hard_state = True


# ---- idle groups: see `quiescence` -----------------------------------------------------------


def is_idle(state: State) -> bool:
    """Tell whether our whole log is committed and durable, and the group may become quiescent."""
    return (
        state.may_quiesce
        and not state.membership.is_changing
        and state.commit == state.durable_index == state.log.last_index
        and state.hard_state_is_durable()
        # `asks` are reads that wait for the leader, and `is_held` means that the caller has stopped the timers.
        and not (state.asks or state.is_held)
    )


def ends_quiescence(state: State, message: Message) -> bool:
    """Tell whether a message must wake our quiescent group.

    A leader wakes for every message except a heartbeat reply, because the sender needs something. A follower wakes here
    only if its leader has moved on to a later term.
    """
    if state.leadership is not None:
        return type(message) is not HeartbeatReply  # that is only a late answer
    return message.sender == state.leader and message.term > state.term


def wake(state: State, now: int) -> None:
    """Restart the timers of a quiescent group. A leader also withdraws its offer of quiescence, even if it is awake.

    A woken leader sends heartbeats at once. A woken follower's election timer counts from the time when the leader's
    node was last heard, but does not expire before `now`.
    """
    if (leadership := state.leadership) is not None:
        leadership.offer.withdraw()
    if not state.quiescent:
        return
    state.quiescent = False
    if leadership is not None:
        leadership.heartbeat_at = now
        leadership.quorum_check.arm(now + state.timeouts.high)
    else:
        state.heard_at = min(now, heard_of(state, state.leader))
        state.reset_election_timer(state.heard_at)
        state.election_timer.at = max(now, state.election_timer.at)


def heard_of(state: State, node: NodeId) -> int:
    """Return when `node` was last heard in any group. For a node that is quiescent, that time may lie ahead."""
    return LONG_AGO if state.contacts is None else state.contacts.get(node, LONG_AGO)


def heard_peers(state: State, now: int) -> set[NodeId]:
    """Return the peers whose node was heard within the maximum election timeout."""
    since = now - state.timeouts.high
    return {peer for peer in state.peers if heard_of(state, peer) >= since}


def heard_voters(state: State, now: int) -> set[NodeId]:
    """Return the voters among `heard_peers`."""
    return heard_peers(state, now) & set(state.membership.voters)


# ---- what leaves the core --------------------------------------------------------------------


def head(state: State, to: NodeId) -> tuple[GroupId, NodeId, NodeId, Term]:
    """Return the fields that every message starts with."""
    return state.config.group, state.config.node, to, state.term


def explained(state: State, reply: Message, reason: str) -> Message:
    """Return `reply`, and note its reason for the dashboard."""
    state.outbox.remarks.add(Explanation(reply, reason))
    return reply


def remark(state: State, kind: str, reason: str = "", **fields: int) -> None:
    """Note an event for the dashboard."""
    state.outbox.remarks.add(Remark(state.config.group, kind, fields, reason))
