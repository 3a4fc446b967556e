"""The rules for candidates (Raft figure 2, §5.2), and for pre-candidates (thesis §9.6).

* When the election timer expires, ask whether a majority would vote for us: `on_election_timeout`.
* If so, begin a new term, vote for ourselves, and request votes: `_become_candidate`.
* With the votes of a majority, become the leader: `_count_vote`.
* On a message of this term's leader, become a follower: `Core.step` does that before `step` is reached.

A vote waits for the voter's disk, which may take many election timeouts. So a node supports no new term until its
own vote is durable, and the votes of a term count until the next one begins, also while we ask for pre-votes.
"""

from node.raft import leader
from node.raft.all_roles import change_role, enter_term, head, lose_leader, remark
from node.raft.cause import Reason
from node.raft.messages import Message, PreVote, PreVoteReply, Vote, VoteReply, Wake
from node.raft.quorum import Tally, VoteResult
from node.raft.roles import Event
from node.raft.state import State
from node.raft.types import LONG_AGO, NodeId, Role, Term


def step(state: State, message: Message, now: int) -> None:
    """Handle a message of our term as a candidate or pre-candidate."""
    match message:
        case VoteReply():
            _count_vote(state, message.sender, now, granted=message.granted)
        case PreVoteReply():
            _count_pre_vote(state, message.sender, now, granted=False)


def on_pre_vote_granted(state: State, message: PreVoteReply, now: int) -> None:
    """Count a granted pre-vote. It carries the term that we want to begin, not ours."""
    if message.term == state.term + 1:
        _count_pre_vote(state, message.sender, now, granted=True)


def on_own_vote_durable(state: State, now: int) -> None:
    """Count our own vote. The vote requests leave only now, so the timer begins again."""
    state.reset_election_timer(now)
    _count_vote(state, state.config.node, now, granted=True)


def on_election_timeout(state: State, now: int) -> None:
    """Begin a campaign if this node may. Otherwise restart the election timer.

    A node also waits if an election is still open and its vote is not durable yet. Such a node, or a permanent learner,
    forgets its silent leader and wakes the peers, which may be quiescent and have their timers stopped.
    """
    # The election of this term is still open: we are a candidate, or (with PreVote) know of no leader.
    is_undecided = state.role is Role.CANDIDATE or (state.config.pre_vote and not state.leader)
    awaits_disk = is_undecided and state.is_storing_vote
    if state.may_campaign and not awaits_disk:
        _become_pre_candidate(state, now)
        return
    state.reset_election_timer(now)
    if awaits_disk or state.config.node in state.membership.permanent_learners:
        lose_leader(state, Reason.SILENCE, now)  # so that a learner refuses reads at once
        if state.may_quiesce:
            state.outbox.send_now += [Wake(*head(state, peer)) for peer in _electors(state)]


def take_over(state: State, reason: Reason, now: int) -> None:
    """Campaign at once because the leader hands its role over to us, if we are a voter.

    This needs no PreVote (thesis §3.10).
    """
    if state.membership.may_vote(state.config.node):
        state.elections_started += 1
        # We have the leader's whole log, so a majority is enough even if our disk once lost entries.
        state.asks_all_until = LONG_AGO
        lose_leader(state, reason, now)
        _become_candidate(state, Event.TAKE_OVER, now)


def _become_pre_candidate(state: State, now: int) -> None:
    """Ask the voters whether they would vote for us in the next term. Without PreVote, begin that term at once."""
    assert now >= state.promised_until, "a node does not campaign against a lease"
    state.elections_started += 1
    # A node without a vote campaigns after it has refused several candidates (`State.may_campaign`). Reset that count,
    # or a removed node would campaign for ever, because no leader contacts it.
    state.blocked_campaigns = 0
    remark(state, "timeout", term=state.term)
    lose_leader(state, Reason.SILENCE, now)
    # `change_role` drops the votes counted so far, so save them.
    undecided = state.tally
    change_role(state, Event.ELECTION_TIMEOUT, now)
    state.tally = undecided  # late votes of the present term may still elect us
    state.pre_tally = Tally(state.membership)
    if not state.config.pre_vote:
        _become_candidate(state, Event.PRE_VOTE_WON, now)
        return
    _count_pre_vote(state, state.config.node, now, granted=True)
    if state.role is Role.PRE_CANDIDATE:  # without other voters, we have already won
        for peer in _electors(state):
            fields = (state.config.group, state.config.node, peer, Term(state.term + 1))
            state.outbox.send_now.append(
                PreVote(*fields, state.log.last_index, state.log.last_term)
            )


def _electors(state: State) -> list[NodeId]:
    """Return the peers that a campaign asks for their votes.

    Permanent learners are left out, because they would campaign themselves after a few refusals
    (`State.may_campaign`). But one that is still a voter of the outgoing configuration is asked.
    """
    membership = state.membership
    return [
        peer
        for peer in state.peers
        if membership.may_vote(peer) or peer not in membership.permanent_learners
    ]


def _become_candidate(state: State, event: Event, now: int) -> None:
    """Enter the next term, vote for ourselves, and queue vote requests that leave once this vote is durable.

    Our own vote is counted only then, in `on_own_vote_durable`.
    """
    enter_term(state, Term(state.term + 1), state.config.node)
    change_role(state, event, now)
    state.tally = Tally(state.membership)
    log = state.log
    # In a leadership transfer, the request tells the voters to vote although they still hear a leader.
    transfer = event is Event.TAKE_OVER
    for peer in _electors(state):
        vote = Vote(*head(state, peer), log.last_index, log.last_term, transfer)
        state.outbox.send_after_sync.append(vote)


def _count_pre_vote(state: State, voter: NodeId, now: int, *, granted: bool) -> None:
    """Record an answer to our pre-vote. With a majority, become a candidate; if none is possible, give up."""
    if state.pre_tally is None:
        return
    result = state.pre_tally.record(voter, granted=granted)
    if result is VoteResult.LOST:
        change_role(state, Event.CAMPAIGN_LOST, now)
    elif result is VoteResult.WON and not _awaits_all_voters(state, now):
        _become_candidate(state, Event.PRE_VOTE_WON, now)


def _count_vote(state: State, voter: NodeId, now: int, *, granted: bool) -> None:
    """Record an answer to our vote request. With a majority, become the leader; if none is possible, give up."""
    tally = state.tally
    if tally is None:
        return
    result = tally.record(voter, granted=granted)
    if result is VoteResult.LOST:
        change_role(state, Event.CAMPAIGN_LOST, now)
    # We may lead only once our own term and vote are on the disk. `on_own_vote_durable` counts again then.
    elif result is VoteResult.WON and state.hard_state_is_durable():
        # A node that may have lost entries needs all voters. With PreVote, `_count_pre_vote` has checked that.
        if not state.config.pre_vote and _awaits_all_voters(state, now):
            return
        leader.become_leader(state, now)
        state.elected_by = tally.granted


def _awaits_all_voters(state: State, now: int) -> bool:
    """Tell whether the campaign must wait for more votes although it has a majority.

    Until `State.asks_all_until`, a node that may have lost acknowledged entries needs the support of every voter.
    """
    return now < state.asks_all_until and not set(state.membership.voters) <= set(state.votes)
