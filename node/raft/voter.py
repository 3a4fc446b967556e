"""How a node in any role answers a candidate (Raft figure 2, "RequestVote RPC").

* It votes once per term (§5.2), for a log that is at least as up to date as its own (§5.4.1): `on_vote`.
* Asked whether it would vote, it answers and stores nothing (thesis §9.6): `on_pre_vote`.
* It votes for nobody while it hears a leader (thesis §4.2.3): `ignores`.

Because of the last two, a node that was cut off cannot depose a working leader when it returns.

A node is *sticky* while it refuses to help replace a leader that may be alive (`is_sticky`).
"""

from node.raft.all_roles import change_role, explained, head, heard_of, remark
from node.raft.cause import Reason
from node.raft.election import is_up_to_date, may_grant_vote, place_after
from node.raft.messages import PreVote, PreVoteReply, Vote, VoteReply
from node.raft.roles import Event
from node.raft.state import State
from node.raft.trace import compare_logs
from node.raft.types import NO_NODE, Role


def on_vote(state: State, message: Vote, now: int) -> None:
    """Grant or refuse the vote of our term. The answer leaves when the vote is durable."""
    if may_grant_vote(state.hard_state(), message.sender, leader_known=state.leader != NO_NODE):
        grant, reason = _check_log(state, message)
        if not grant:
            # After several such refusals, even a node without a vote campaigns (`State.may_campaign`).
            state.blocked_campaigns += 1
    elif state.vote == NO_NODE:
        grant, reason = False, f"n{state.leader} leads this term already"
    else:
        whom = "myself" if state.vote == state.config.node else f"n{state.vote}"
        grant, reason = False, f"I voted for {whom}"
    if grant:
        if state.vote != message.sender:
            assert state.vote == NO_NODE, "one vote per term"
            state.vote = message.sender
            state.outbox.new_hard_state = True
        state.reset_election_timer(now)
    reply = VoteReply(*head(state, message.sender), granted=grant)
    state.outbox.send_after_sync.append(explained(state, reply, reason))


def on_pre_vote(state: State, message: PreVote, now: int) -> None:
    """Answer whether we would vote for the sender in the term that it wants to begin. Our term and vote stay.

    If we are campaigning too and the sender has the better claim, give up our own campaign.
    """
    if state.is_storing_vote and not is_sticky(state, now):
        # Do not answer: our vote may still decide the present term. A refusal would make the candidate
        # give up, or spread a term whose vote requests have not left yet. Then two slow candidates
        # would keep outbidding each other.
        reason = f"my vote of term {state.term} is not on my disk yet"
        remark(state, "ignore", reason, candidate=message.sender, term=message.term, pre=1)
        return
    if message.term <= state.term:
        grant, reason = False, f"I am in term {state.term} already"
    elif is_sticky(state, now):
        grant, reason = False, _reason_for_sticking(state, now)
    else:
        grant, reason = _check_log(state, message)
        if not grant:
            # After several such refusals, even a node without a vote campaigns (`State.may_campaign`).
            state.blocked_campaigns += 1
    # A grant repeats the proposed term. A refusal carries our own term, so that a sender that is behind learns it.
    term = message.term if grant else state.term
    reply = PreVoteReply(state.config.group, state.config.node, message.sender, term, grant)
    state.outbox.send_now.append(explained(state, reply, reason))
    if grant and state.role is Role.PRE_CANDIDATE and _gives_way(state, message, now):
        change_role(state, Event.CAMPAIGN_LOST, now)


def _gives_way(state: State, rival: PreVote, now: int) -> bool:
    """Tell whether we should give up our campaign in favour of `rival`, whose pre-vote we have just granted.

    When the leader's connections break, all followers notice at once, and distant ones campaign before they hear each
    other. The newer log wins that tie, or else the node that comes first after the dead leader in order of id. Later
    campaigns have random timers and never give way, because the rival may be unable to win.
    """
    cause = state.cause
    voters = state.membership.voters
    # Give way only in the first campaign after a broken connection, which is within one minimum election timeout.
    if cause.reason is not Reason.CONNECTION or now - cause.at >= state.timeouts.low:
        return False
    if rival.sender not in voters:
        return False
    if (rival.last_term, rival.last_index) != (state.log.last_term, state.log.last_index):
        return True  # we have granted its pre-vote, so its log is the newer one
    rival_place = place_after(voters, rival.sender, cause.leader)
    own_place = place_after(voters, state.config.node, cause.leader)
    return rival_place < own_place


def _check_log(state: State, message: PreVote | Vote) -> tuple[bool, str]:
    """Tell whether a candidate's log allows our vote, and why."""
    end = message.last_index, message.last_term
    return is_up_to_date(state.log, *end), compare_logs(state.log, *end)


def ignores(state: State, message: Vote, now: int) -> bool:
    """Tell whether to ignore a vote request, and not even enter its term, because our leader may be alive.

    A request from a leadership transfer is never ignored. An ignored request is noted for the dashboard.
    """
    if message.transfer or not is_sticky(state, now):
        return False
    remark(
        state,
        "ignore",
        _reason_for_sticking(state, now),
        candidate=message.sender,
        term=message.term,
    )
    return True


def is_sticky(state: State, now: int) -> bool:
    """Tell whether we must refuse to vote, because a leader may be alive.

    That is so while a leader's lease relies on our promise not to vote. With PreVote, it is also so if we lead, or have
    heard our leader within the minimum election timeout.
    """
    if not state.config.pre_vote:
        return now < state.promised_until
    if state.role is Role.LEADER or now < state.promised_until:
        return True
    if state.leader == NO_NODE:
        return False
    # A quiescent (idle) group has no heartbeats, so any message from the leader's node counts.
    heard_at = heard_of(state, state.leader) if state.quiescent else state.heard_at
    return now - heard_at < state.timeouts.low


def _reason_for_sticking(state: State, now: int) -> str:
    """Say which rule of `is_sticky` holds."""
    if state.role is Role.LEADER and state.config.pre_vote:
        return "I am the leader"
    if now < state.promised_until:
        return "a leader's lease may still rely on me"
    return f"I still hear my leader n{state.leader}"
