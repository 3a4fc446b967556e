"""The rules for candidates (Raft figure 2, §5.2), and for pre-candidates (thesis §9.6).

* When the election timer expires, ask whether a majority would vote for us: `on_election_timeout`.
* If so, begin a new term, vote for ourselves, and request votes: `_become_candidate`.
* With the votes of a majority, become the leader: `_count_vote`.
* On a message of this term's leader, become a follower: `Core.step` does that before `step` is reached.

A vote waits for the voter's disk, which may take many election timeouts. So a voter supports no new term until its
vote is durable, and a candidate whose timer has expired still counts the votes of its term (`_count_late_vote`).
"""

from __future__ import annotations

from node.raft import leader
from node.raft.all_roles import (
    change_role,
    enter_term,
    head,
    lose_leader,
    remark,
)
from node.raft.cause import Reason
from node.raft.messages import Message, PreVote, PreVoteReply, Vote, VoteReply
from node.raft.quorum import VoteResult
from node.raft.roles import Event
from node.raft.state import State
from node.raft.types import NodeId, Role, Term


def step(state: State, message: Message, now: int) -> None:
    """Handle a message of our term as a candidate or pre-candidate."""
    match message:
        case VoteReply() if state.role is Role.CANDIDATE:
            _count_vote(state, message.sender, now, granted=message.granted)
        case VoteReply(granted=True):
            _count_late_vote(state, message.sender, now)
        case PreVoteReply() if state.role is Role.PRE_CANDIDATE:
            _count_vote(state, message.sender, now, granted=False)


def on_pre_vote_granted(state: State, message: PreVoteReply, now: int) -> None:
    """Count a granted pre-vote. It carries the term that we want to begin, not ours."""
    if state.role is Role.PRE_CANDIDATE and message.term == state.term + 1:
        _count_vote(state, message.sender, now, granted=True)


def on_own_vote_durable(state: State, now: int) -> None:
    """Count our own vote. The vote requests leave only now, so the timer begins again."""
    state.reset_election_timer(now)
    _count_vote(state, state.config.node, now, granted=True)


def on_election_timeout(state: State, now: int) -> None:
    """Begin a campaign, as a follower or after a campaign without a result."""
    is_undecided = state.role is Role.CANDIDATE or (state.config.pre_vote and not state.leader)
    if not (is_undecided and state.is_storing_vote):
        _become_pre_candidate(state, now)
        return
    state.reset_election_timer(now)  # our vote, or our requests for votes, have not even left
    if state.cause.leader == state.config.node and state.config.pre_vote:
        _ask_for_pre_votes(state)  # only to tell quiescent followers that we no longer lead


def take_over(state: State, reason: Reason, now: int) -> None:
    """Campaign at the leader's wish, if we are a voter. This needs no PreVote (thesis §3.10)."""
    if state.membership.may_vote(state.config.node):
        state.elections_started += 1
        state.is_preferred_unfit |= reason is Reason.UNFIT and state.leader in state.preferred_nodes
        lose_leader(state, reason, now)
        _become_candidate(state, Event.TAKE_OVER, now)


def _become_pre_candidate(state: State, now: int) -> None:
    if not state.may_campaign:
        state.reset_election_timer(now)  # a learner, or removed: it waits to be told more
        if state.config.node in state.membership.permanent_learners:
            lose_leader(state, Reason.SILENCE, now)  # so that it refuses reads at once
            _ask_for_pre_votes(state)  # only to wake a quiescent leader; it ignores the answers
        return
    assert now >= state.promised_until, "a node does not campaign against a lease"
    state.elections_started += 1
    state.blocked_campaigns = 0  # no leader talks to a removed node, so nothing else would stop it
    remark(state, "timeout", term=state.term)
    lose_leader(state, Reason.SILENCE, now)
    undecided = state.tally if state.role is Role.CANDIDATE else state.late_tally
    change_role(state, Event.ELECTION_TIMEOUT, now)
    state.late_tally = undecided
    if not state.config.pre_vote:
        _become_candidate(state, Event.PRE_VOTE_WON, now)
        return
    _count_vote(state, state.config.node, now, granted=True)
    if state.role is Role.PRE_CANDIDATE:  # without other voters, we have already won
        _ask_for_pre_votes(state)


def _electors(state: State) -> list[NodeId]:
    """Return the peers to ask. A permanent learner would campaign after a few refusals (`State.may_campaign`).

    It still votes while it is a voter of the outgoing configuration.
    """
    membership = state.membership
    return [
        peer
        for peer in state.peers
        if membership.may_vote(peer) or peer not in membership.permanent_learners
    ]


def _ask_for_pre_votes(state: State) -> None:
    log = state.log
    for peer in _electors(state):
        fields = (state.config.group, state.config.node, peer, Term(state.term + 1))
        state.outbox.send_now.append(PreVote(*fields, log.last_index, log.last_term))


def _become_candidate(state: State, event: Event, now: int) -> None:
    """Enter a new term. Our own vote counts when it is durable (`on_own_vote_durable`)."""
    enter_term(state, Term(state.term + 1), state.config.node)
    change_role(state, event, now)
    log, transfer = state.log, event is Event.TAKE_OVER
    for peer in _electors(state):
        vote = Vote(*head(state, peer), log.last_index, log.last_term, transfer)
        state.outbox.send_after_sync.append(vote)


def _count_late_vote(state: State, voter: NodeId, now: int) -> None:
    """Win this term after all. Asking for pre-votes has changed neither our term, nor our vote or log."""
    tally = state.late_tally
    if tally is None:
        return
    if tally.record(voter, granted=True) is VoteResult.WON and state.hard_state_is_durable():
        state.tally = tally
        leader.become_leader(state, now)


def _count_vote(state: State, voter: NodeId, now: int, *, granted: bool) -> None:
    """Count an answer to our campaign, and act if it decides the campaign."""
    assert state.tally is not None, "only a campaign has votes"
    result = state.tally.record(voter, granted=granted)
    if result is VoteResult.LOST:
        change_role(state, Event.CAMPAIGN_LOST, now)
    elif result is VoteResult.WON and state.role is Role.PRE_CANDIDATE:
        if now >= state.asks_all_until or set(state.membership.voters) <= set(state.votes):
            _become_candidate(state, Event.PRE_VOTE_WON, now)
    elif result is VoteResult.WON and state.hard_state_is_durable():
        leader.become_leader(state, now)
