"""The rules for leaders (Raft figure 2, "Leaders").

* Upon election, append an empty entry, which commits those of earlier terms (§8): `become_leader`.
* Append the clients' commands to the log (§5.3): `propose`.
* Send each follower what it lacks, and go back after a refusal (§5.3): `leadership.Leadership`.
* Commit an entry of this term that a majority has stored (§5.3, §5.4.2): `advance_commit`.
* Send heartbeats (§5.2), and step down if no majority answers (thesis §6.2): `tick`.
* Answer a read after a majority has confirmed that we still lead (thesis §6.4): `start_read_round`.
* Change the voters through a joint membership (§6): `change_voters`.
"""

from __future__ import annotations

from msgspec.structs import replace

from node.raft import handover, lag
from node.raft.all_roles import (
    change_role,
    commit_up_to,
    heard_peers,
    heard_voters,
    is_idle,
    lose_leader,
    remark,
    take_membership,
)
from node.raft.cause import Reason
from node.raft.leadership import Leadership
from node.raft.membership import first_step, next_step
from node.raft.messages import AppendReply, HeartbeatReply, Message, ReadIndex
from node.raft.quorum import is_quorum
from node.raft.roles import Event
from node.raft.state import State
from node.raft.transfer import successor
from node.raft.types import NO_NODE, Batch, Index, Membership, NodeId


def step(state: State, leadership: Leadership, message: Message, now: int) -> None:
    """Handle a message of our term as the leader."""
    match message:
        case AppendReply():
            if leadership.take_append_reply(message):
                advance_commit(state, leadership)
        case HeartbeatReply():
            leadership.take_heartbeat_reply(message, state.commit, now)
            if message.apply_ms and leadership.transfer is not None:
                handover.end_declined(state, leadership, now)
        case ReadIndex():
            leadership.take_read_index(message, state.commit)


def become_leader(state: State, now: int) -> None:
    """Begin to lead the term whose election we have won."""
    assert state.hard_state_is_durable(), "the own vote is durable first"
    assert state.vote == state.config.node, "a leader has voted for itself"
    assert state.log.last_term < state.term, "a term has one leader, and that one leads it once"
    change_role(state, Event.VOTE_WON, now, state.config.node)
    remark(state, "elected", term=state.term)
    state.leadership = Leadership(
        state.config,
        state.term,
        state.log,
        state.outbox,
        membership=state.membership,
        commit=state.commit,
        now=now,
    )
    state.leadership.quorum_check.arm(now + state.timeouts.high)
    state.leadership.is_requested = state.cause.reason is Reason.REQUEST
    # The others would take a log without a membership for that of the cluster's first voters.
    begins_late = not state.log.last_index and state.membership.voters != state.config.voters
    _propose_own(state, state.membership if begins_late else None)


def step_down(state: State, reason: Reason, now: int, after_ns: int) -> None:
    """Give the leadership up without a successor."""
    lose_leader(state, reason, now, after_ns)
    change_role(state, Event.STEP_DOWN, now)


# ---- entries (§5.3, §5.4.2) ------------------------------------------------------------------


def propose(state: State, batch: Batch) -> None:
    """Append a batch to our log. The next `Ready` stores and sends it."""
    assert state.leadership is not None, "only a leader appends"
    assert batch.meta.term == state.term, "a leader appends only entries of its own term"
    assert not state.quiescent, "the caller wakes the group first"
    assert not state.hands_over, "the caller waits until the transfer has ended"
    state.leadership.propose(batch)
    if batch.membership is not None:
        take_membership(state, batch)
        state.leadership.set_membership(batch.membership, batch.meta.base_index)
        state.leadership.confirm_reads()  # the answers so far may be a quorum now


def _propose_own(state: State, membership: Membership | None) -> None:
    """Append a membership, or (None) the empty batch of a new leader."""
    propose(state, state.build(state.term, Index(state.log.last_index + 1), membership))


def advance_commit(state: State, leadership: Leadership) -> None:
    """Commit what a quorum has stored, if it is of this term (Raft §5.4.2)."""
    if not leadership.uncommitted_bytes:
        return
    index = leadership.quorum_match(state.durable_index)
    if index > state.commit and state.log.term_at(index) == state.term:
        commit_up_to(state, index)
        state.was_silence_needless |= leadership.aside.is_silent
        if state.config.announces_commit and index == state.log.last_index:
            leadership.announce(index)


# ---- heartbeats (§5.2, thesis §6.2) ----------------------------------------------------------


def tick(state: State, leadership: Leadership, now: int) -> None:
    """Check the quorum and send heartbeats, each when it is due."""
    if now >= leadership.quorum_check.at:
        if leadership.aside.is_silent:
            leadership.aside.wait()
        elif leadership.may_go_on():
            is_in_the_way = handover.is_in_the_way(state, leadership, now)
            leadership.aside.check(
                is_in_the_way=is_in_the_way, was_needless=state.was_silence_needless
            )
        else:
            reason = Reason.NO_PROGRESS if leadership.hears_quorum else Reason.NO_QUORUM
            step_down(state, reason, now, state.timeouts.high)
            if leadership.hears_quorum:  # it would elect us again, so the others campaign first
                state.reset_election_timer(now + state.timeouts.high)
            return
        leadership.quorum_check.arm(now + state.timeouts.high)
    if now >= leadership.heartbeat_at:
        on_heartbeat_timeout(state, leadership, now)


def on_heartbeat_timeout(state: State, leadership: Leadership, now: int) -> None:
    """Go on with transfers and changes of voters. Then send heartbeats, or become quiescent."""
    lag.measure(state, leadership, now)
    failed = leadership.end_late_transfer(now)
    if failed is Reason.CHANGE:  # nobody else has tried yet
        failures = sum(its.failed_transfers for its in leadership.progress.values())
        state.passes_change_at = min(
            state.passes_change_at, now + 4 * failures * state.timeouts.high
        )
    if state.preferred_offers:
        handover.forgive_preferred(state, now)
    if handover.gives_up_for_disk(state, leadership, failed, now):
        step_down(state, Reason.DISK, now, state.timeouts.high)
        return
    heir = leadership.take_heir_with_space(now, state.timeouts.high, full=state.disk_full)
    if failed is Reason.REMOVAL or (heir and leadership.progress[heir].failed_transfers):
        # We must not stay, and our heartbeats would prevent an election.
        step_down(state, Reason.DISK_FULL if heir else Reason.REMOVAL, now, 0)
        state.reset_election_timer(now + state.timeouts.high)
        return
    if heir != NO_NODE:
        handover.begin(state, heir, Reason.DISK_FULL, now)
    _step_membership(state, leadership, now)
    if leadership.has_waiting_change:
        leadership.has_waiting_change = False
        handover.pass_change_on(state, now)
    own = leadership.readiness.lag
    if own.can_vote and not own.can_lead:
        handover.make_way_while_replaying(state, leadership, now)
    if state.config.leader_nodes and not (
        state.hands_over or state.config.timers_only or state.membership.outgoing
    ):
        handover.prefers(state, now, is_idle=False)
    idle = is_idle(state) and not (leadership.reads or state.hands_over or state.disk_full)
    idle = idle and not (leadership.aside.is_silent or own.ns)
    if (
        idle
        and leadership.all_quiescent(heard_peers(state, now))
        and not handover.prefers(state, now)
    ):
        state.quiescent = True
    else:
        quiesce = leadership.offer.renew(leadership.reads, idle=idle and not state.hands_over)
        _send_heartbeats(state, leadership, now, quiesce=quiesce)


def _send_heartbeats(
    state: State, leadership: Leadership, now: int, *, quiesce: bool = False
) -> None:
    limit = leadership.releasable(min(state.commit, state.durable_index))
    state.release_limit = max(state.release_limit, limit)
    leadership.send_heartbeats(state.commit, state.release_limit, now, quiesce=quiesce)


# ---- reads (thesis §6.4) ---------------------------------------------------------------------


def start_read_round(state: State, leadership: Leadership, now: int) -> None:
    """Send heartbeats for the reads of this turn, once an entry of this term is committed."""
    if not leadership.reads or state.log.term_at(state.commit) != state.term:
        return
    leadership.grant_reads(leadership.reads.take_proven(now, state.commit))
    if leadership.reads.register(state.commit, now):
        if state.outbox.remarks.watched:
            remark(state, "read", index=state.commit, round=leadership.reads.round, term=state.term)
        leadership.offer.withdraw()
        _send_heartbeats(state, leadership, now)
        leadership.confirm_reads()


# ---- changes of the voters (§6) --------------------------------------------------------------


def change_voters(
    state: State, voters: tuple[NodeId, ...], learners: tuple[NodeId, ...] = ()
) -> None:
    """Append the first step towards `voters` and permanent `learners`, unless a change or a transfer is under way."""
    assert voters
    assert set(voters).isdisjoint(learners)
    if state.hands_over or not state.is_settled or state.membership.outgoing:
        return
    first = first_step(state.membership, voters) or state.membership
    first = replace(first, permanent_learners=learners)
    if first != state.membership:
        _propose_step(state, first)


def _propose_step(state: State, membership: Membership) -> None:
    """Append a step of a change. A joint one waits until its working nodes are a quorum: there is no way back."""
    leadership = state.leadership
    assert leadership is not None
    if not membership.outgoing or is_quorum(membership, {*leadership.working(), state.config.node}):
        _propose_own(state, membership)
    else:
        leadership.has_waiting_change = True


def _step_membership(state: State, leadership: Leadership, now: int) -> None:
    """Take the next step of a change of the voters.

    A leader that is removed leads until its removal is committed. Then it hands over. Only now may the
    others elect a new one without it. If the transfer fails, it steps down. A learner that had to lead
    (`State.may_campaign`) does the same.
    """
    if state.memberships.last_index > state.commit or state.hands_over:
        return
    following = next_step(state.membership, leadership.promotable())
    if following is not None:
        _propose_step(state, following)
    elif not state.membership.may_vote(state.config.node):
        voters = heard_voters(state, now) or state.membership.voters
        heir = successor(leadership.progress, voters, state.config.leader_nodes)
        handover.begin(state, heir, Reason.REMOVAL, now)
