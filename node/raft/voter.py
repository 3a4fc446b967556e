"""The part of Raft that elects: terms, votes, campaigns and the election timer (Raft §5.2).

`roles` has the table of role changes, and this file carries them out. Elections use PreVote (thesis §9.6)
and leader stickiness (thesis §4.2.3): a node asks first whether it would win, and no node votes while it
hears a leader. So a node that was cut off cannot depose a working leader when it returns.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping

from node.raft.cause import Cause, Reason, started
from node.raft.election import (
    Deadline,
    election_timeout_ns,
    forget_delay_ns,
    is_up_to_date,
    may_grant_vote,
    timeouts_in_force,
)
from node.raft.log_view import LogView
from node.raft.membership import Memberships
from node.raft.messages import Message, PreVote, PreVoteReply, Vote, VoteReply
from node.raft.quorum import Tally, VoteResult
from node.raft.ready import Outbox
from node.raft.remarks import Explanation, Remark, compare_logs
from node.raft.roles import TRANSITIONS, Event
from node.raft.types import (
    NEVER,
    NO_NODE,
    CoreConfig,
    GroupId,
    HardState,
    Membership,
    NodeId,
    Role,
    Term,
)

# For `_change_role`, which runs for every message of a leader: looking up a member of an enum is slow.
_FOLLOWER, _LEADER = Role.FOLLOWER, Role.LEADER


class Voter(ABC):
    """Term, vote and role of one node in one group. All times are in ns of one clock."""

    def __init__(
        self,
        config: CoreConfig,
        hard_state: HardState,
        log: LogView,
        now: int,
        contacts: Mapping[NodeId, int] | None,
    ) -> None:
        """Start as a follower in the stored term.

        A torn write may have kept an entry but lost the record of its term. Nothing depended on
        that record yet, so the node takes the term from the log and has no vote in it.
        """
        self.config = config
        self.log = log
        self.term = max(hard_state.term, log.last_term)
        self.vote = hard_state.vote if hard_state.term == self.term else NO_NODE
        self.role = Role.FOLLOWER
        self.leader = NO_NODE
        self.cause = started(now)
        """Why we lost the last leader that we followed, or were."""
        self.durable_hard_state = hard_state
        self.elections_started = 0
        self.leaders_seen = 0
        """How often we learned of a new leader, or became one."""
        self.elected_by: tuple[NodeId, ...] = ()
        """While we lead: the votes that we had when we won."""
        self.quiescent = False
        """Whether the group is idle: no timer runs, and nothing is sent (see `quiescence`)."""
        self.timeouts = timeouts_in_force(config, 0)
        """The current election timeouts. The caller raises them if its loop is slow."""
        self._contacts = contacts
        self.memberships = Memberships(Membership(config.voters), hard_state.changes, log)
        self._heard_at = NEVER
        """When `leader` was last heard. Not valid without a leader."""
        self.asks_all_until = NEVER
        """Until then we campaign only with the pre-votes of all voters, so that the longest log wins.

        The caller sets it if we may have lost acknowledged entries, because then a majority proves nothing.
        """
        self._promised_until = NEVER
        self._tally: Tally | None = None
        """The votes in our campaign; None without one."""
        self._draws = 0
        self._election = Deadline()
        self._reset_election_timer(now)
        self._outbox = Outbox()
        self._outbox.new_hard_state = hard_state != self._hard_state()

    @abstractmethod
    def _lead(self, now: int) -> None:
        """Set up the leader's state. Called when the node has become the leader."""

    @abstractmethod
    def _resign(self) -> None:
        """Drop the leader's state. Called when the node is about to leave that role."""

    @property
    def membership(self) -> Membership:
        """The membership in force: the latest one in the log, committed or not (Raft §6)."""
        return self.memberships.current

    @property
    def _peers(self) -> tuple[NodeId, ...]:
        return tuple(node for node in self.membership.members if node != self.config.node)

    @property
    def votes(self) -> tuple[NodeId, ...]:
        """The nodes that have voted for us in the current campaign."""
        return () if self._tally is None else self._tally.granted

    def promise(self, now: int) -> None:
        """Vote for no other node during an election timeout, because our leader's lease relies on it.

        A node promises this when it answers a heartbeat that asks for a lease. The caller also lets it
        promise this when it starts again: it may have answered one just before it stopped. The node does
        not campaign in this time either. Only the leader itself can end a promise early.
        """
        self._promised_until = now + self.config.election_ns_min

    def forget_leader(self, now: int, spread_ns: int) -> None:
        """Forget a leader whose connection broke, and campaign within `spread_ns` (etcd ForgetLeader).

        Does nothing unless we follow a leader. The leader has probably died, but it may be alive. That is
        safe for the log, because PreVote and the quorum still decide. It is safe for the leader's lease,
        because a promise stays: the campaign waits for its end.
        """
        if self.role is not Role.FOLLOWER or self.leader == NO_NODE or self.config.timers_only:
            return
        delay = forget_delay_ns(self.membership.voters, self.config.node, self.leader, spread_ns)
        at = max(now, self._promised_until) + delay
        self._lose_leader(Reason.CONNECTION, now)
        self._election.at = at if self.quiescent else min(self._election.at, at)
        self.quiescent = False

    # ---- changes of role: see `roles` ------------------------------------------------------

    def _change_role(self, event: Event, now: int, leader: NodeId = NO_NODE) -> None:
        """Take the role that `TRANSITIONS` gives for `event`. No other code changes the role."""
        before, role = TRANSITIONS[event]
        assert self.role in before, f"a {self.role.value} has no transition for this: {event}"
        if self.role is _LEADER:
            self._resign()
        if leader == NO_NODE:
            self._lose_leader(Reason.LATER_TERM, now)  # unless the caller has noted a better reason
        elif leader != self.leader:
            self.leaders_seen += 1
        self.role = role
        self.leader = leader
        self.quiescent = False
        self.elected_by = self.votes if role is _LEADER else ()
        self._tally = None
        if role is _LEADER:
            self._remark("elected", term=self.term)
            self._lead(now)
            return
        if role is not _FOLLOWER:
            assert leader == NO_NODE, "a candidate has no leader"
            self._tally = Tally(self.membership)
        self._heard_at = now
        self._reset_election_timer(now)

    def _on_later_term(self, term: Term, now: int) -> None:
        """Enter a later term, whose leader is not known yet."""
        self._enter_term(term, NO_NODE)
        self._change_role(Event.LATER_TERM, now)

    def _step_down(self, reason: Reason, now: int, after_ns: int) -> None:
        """Give the leadership up without a successor."""
        self._lose_leader(reason, now, after_ns)
        self._change_role(Event.STEP_DOWN, now)

    def _take_over(self, reason: Reason, now: int) -> None:
        """Campaign at the leader's wish, if we are a voter. This needs no PreVote (thesis §3.10)."""
        if self.membership.may_vote(self.config.node):
            self.elections_started += 1
            self._lose_leader(reason, now)
            self._become_candidate(Event.TAKE_OVER, now)

    def _on_election_timeout(self, now: int) -> None:
        if self.role is Role.CANDIDATE and not self._hard_state_is_durable():
            # Our own vote is not durable yet, so no vote request has left: keep this campaign.
            self._reset_election_timer(now)
        else:
            self._become_pre_candidate(now)

    def _become_pre_candidate(self, now: int) -> None:
        if not self.memberships.may_campaign(self.config.node):
            self._reset_election_timer(now)  # a learner, or removed: it waits to be told more
            return
        assert now >= self._promised_until, "a node does not campaign against a lease"
        self.elections_started += 1
        self._remark("timeout", term=self.term)
        self._lose_leader(Reason.SILENCE, now)
        self._change_role(Event.ELECTION_TIMEOUT, now)
        if not self.config.pre_vote:
            self._become_candidate(Event.PRE_VOTE_WON, now)
            return
        self._count_vote(self.config.node, now, granted=True)
        if self.role is not Role.PRE_CANDIDATE:
            return  # there are no other voters, so we have already won
        log = self.log
        for peer in self._peers:
            head = (self.config.group, self.config.node, peer, Term(self.term + 1))
            self._outbox.send_now.append(PreVote(*head, log.last_index, log.last_term))

    def _become_candidate(self, event: Event, now: int) -> None:
        """Enter a new term. Our own vote counts when it is durable (see `Core.persisted`)."""
        self._enter_term(Term(self.term + 1), self.config.node)
        self._change_role(event, now)
        log, transfer = self.log, event is Event.TAKE_OVER
        for peer in self._peers:
            vote = Vote(*self._head(peer), log.last_index, log.last_term, transfer)
            self._outbox.send_after_sync.append(vote)

    def _count_vote(self, voter: NodeId, now: int, *, granted: bool) -> None:
        """Count an answer to our campaign, and act if it decides the campaign."""
        assert self._tally is not None, "only a campaign has votes"
        result = self._tally.record(voter, granted=granted)
        if result is VoteResult.LOST:
            self._change_role(Event.CAMPAIGN_LOST, now)
        elif result is VoteResult.WON and self.role is Role.PRE_CANDIDATE:
            if now >= self.asks_all_until or set(self.membership.voters) <= set(self.votes):
                self._become_candidate(Event.PRE_VOTE_WON, now)
        elif result is VoteResult.WON and self._hard_state_is_durable():
            self._change_role(Event.VOTE_WON, now, self.config.node)

    # ---- terms, leaders and votes ----------------------------------------------------------

    def _lose_leader(self, reason: Reason, now: int, after_ns: int | None = None) -> None:
        """Forget the leader, if there is one, and note why. By default, `after_ns` is its silence."""
        if self.leader == NO_NODE:
            return
        if after_ns is None:
            heard_at = self._heard_of(self.leader) if self.quiescent else self._heard_at
            after_ns = 0 if heard_at == NEVER else now - heard_at
        self.cause = Cause(reason, self.leader, now, after_ns)
        self.leader = NO_NODE

    def _enter_term(self, term: Term, vote: NodeId) -> None:
        assert term > self.term, "terms never fall"
        self.term = term
        self.vote = vote
        self._outbox.new_hard_state = True

    def _sticky(self, now: int) -> bool:
        """Tell whether a live leader is known or may exist. Then its followers do not vote for others."""
        if not self.config.pre_vote:
            return now < self._promised_until
        if self.role is Role.LEADER or now < self._promised_until:
            return True
        if self.leader == NO_NODE:
            return False
        heard_at = self._heard_of(self.leader) if self.quiescent else self._heard_at
        return now - heard_at < self.timeouts.low

    def _why_sticky(self, now: int) -> str:
        """Say which rule of `_sticky` holds."""
        if self.role is Role.LEADER and self.config.pre_vote:
            return "I am the leader"
        if now < self._promised_until:
            return "a leader's lease may still rely on me"
        return f"I still hear my leader n{self.leader}"

    def _note_campaign(self, message: PreVote | Vote, now: int) -> None:
        """Forget our leader if it campaigns for a later term, because it no longer leads."""
        if message.sender == self.leader and message.term > self.term:
            self._lose_leader(Reason.LATER_TERM, now)
            self._promised_until = NEVER
            if self.quiescent:
                self.quiescent = False
                self._reset_election_timer(now)

    def _on_pre_vote(self, message: PreVote, now: int) -> None:
        self._note_campaign(message, now)
        if message.term <= self.term:
            grant, reason = False, f"I am in term {self.term} already"
        elif self._sticky(now):
            grant, reason = False, self._why_sticky(now)
        else:
            grant, reason = self._judge_log(message)
        term = message.term if grant else self.term
        head = (self.config.group, self.config.node, message.sender, term)
        self._outbox.send_now.append(self._explained(PreVoteReply(*head, grant), reason))

    def _on_vote(self, message: Vote, now: int) -> None:
        if may_grant_vote(self._hard_state(), message.sender, leader_known=self.leader != NO_NODE):
            grant, reason = self._judge_log(message)
        elif self.vote == NO_NODE:
            grant, reason = False, f"n{self.leader} leads this term already"
        else:
            whom = "myself" if self.vote == self.config.node else f"n{self.vote}"
            grant, reason = False, f"I voted for {whom}"
        if grant:
            if self.vote != message.sender:
                assert self.vote == NO_NODE, "one vote per term"
                self.vote = message.sender
                self._outbox.new_hard_state = True
            self._reset_election_timer(now)
        reply = VoteReply(*self._head(message.sender), grant)
        self._outbox.send_after_sync.append(self._explained(reply, reason))

    def _judge_log(self, message: PreVote | Vote) -> tuple[bool, str]:
        """Tell whether a candidate's log allows our vote, and why."""
        end = message.last_index, message.last_term
        return is_up_to_date(self.log, *end), compare_logs(self.log, *end)

    # ---- small parts ---------------------------------------------------------------------

    def _explained(self, reply: Message, reason: str) -> Message:
        self._outbox.remarks.add(Explanation(reply, reason))
        return reply

    def _remark(self, kind: str, reason: str = "", **fields: int) -> None:
        self._outbox.remarks.add(Remark(self.config.group, kind, fields, reason))

    def _hard_state(self) -> HardState:
        return HardState(self.term, self.vote, self.memberships.changes)

    def _hard_state_is_durable(self) -> bool:
        return self.durable_hard_state == self._hard_state()

    def _heard_of(self, node: NodeId) -> int:
        return NEVER if self._contacts is None else self._contacts.get(node, NEVER)

    def _head(self, to: NodeId) -> tuple[GroupId, NodeId, NodeId, Term]:
        """Return the fields that every message starts with."""
        return self.config.group, self.config.node, to, self.term

    def _resume_election_timer(self, now: int) -> None:
        """Set the timer after a quiescence, as if it had run since the leader's node was last heard."""
        self._heard_at = self._heard_of(self.leader)
        self._reset_election_timer(self._heard_at)
        self._election.at = max(now, self._election.at)

    def _reset_election_timer(self, start: int) -> None:
        self._draws += 1
        timeout = election_timeout_ns(self.config, self.timeouts, self._draws)
        self._election.arm(start + timeout)
