"""The Raft state machine of one group: messages and times go in, a `Ready` comes out.

Theory of operation
-------------------
The core never acts itself. It changes its state and collects what must be done; `ready()` returns
that as one value (see `ready.Ready`). It learns through `persisted` what is durable, also for the
leader's own log. Three rules make it safe:

* A term or a vote must be durable before any message leaves that depends on it. So votes, vote
  requests and append replies go to `send_after_sync`, and so do heartbeat replies while the term is
  not durable. PreVotes promise nothing, so they leave at once.
* The leader counts its `durable_index` towards the quorum, not its last index (thesis §10.2.1). It
  commits only entries of its own term by counting (Raft §5.4.2).
* A follower commits only entries that it has checked against the log of the *current* leader.

`roles` has the table of roles and their transitions. The code has three layers: `voter.Voter` elects and
carries out every change of role, `follower.Follower` keeps a log like the leader's, and `Core` leads.
A leader has a time for the next heartbeat and a quorum check (CheckQuorum, thesis §6.2).

`Core` has the state of every role. A leader also has a `Leadership`, and a candidate has a `Tally`
of its votes. Both exist only as long as the role. `quiescence` explains idle groups.
"""

from __future__ import annotations

from collections.abc import Mapping

from node.raft.cause import Reason, reason_of
from node.raft.follower import Follower
from node.raft.leader import Leadership
from node.raft.log_view import LogView
from node.raft.membership import first_step, next_step
from node.raft.messages import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    Message,
    PreVote,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    SnapshotOffer,
    TimeoutNow,
    Vote,
    VoteReply,
)
from node.raft.quorum import is_quorum
from node.raft.reads import PendingReads
from node.raft.ready import PersistToken, Ready
from node.raft.transfer import Transfer, TransferRefusal, begin_transfer, successor
from node.raft.types import (
    FOREVER,
    NEVER,
    NO_INDEX,
    NO_NODE,
    NO_TERM,
    Batch,
    BatchBuilder,
    CoreConfig,
    HardState,
    Index,
    Membership,
    NodeId,
    ReadContext,
    Role,
)


class Core(Follower):
    """The Raft state of one group on one node. Single-threaded. All times are in ns of one clock."""

    def __init__(
        self,
        config: CoreConfig,
        hard_state: HardState,
        log: LogView,
        build: BatchBuilder,
        now: int,
        *,
        contacts: Mapping[NodeId, int] | None = None,
    ) -> None:
        """Start as a follower in the stored term. Everything in `log` is durable.

        `contacts` says when each node was last heard in any group (ns); the caller keeps it up to
        date. Without it, this group never becomes quiescent.
        """
        super().__init__(config, hard_state, log, now, contacts)
        self.leadership: Leadership | None = None
        """The state of the leader; None in every other role."""
        self.shared_stalls = 0
        """How often our disk stalled as leader while the others' disks stalled too; we stay leader."""
        self._stall_counted = NO_INDEX
        self._asks = PendingReads(life=config.life)
        """Reads for which we ask the leader. A leader has its own: `Leadership.reads`."""
        self._build = build
        self._preferred_at = NEVER
        """When we last began a transfer to the preferred node, in any term."""
        self.stays = False
        """While true, an idle leader does not hand over to the preferred node."""
        self.is_busy = False
        """While true, the leader has work outside Raft. It stays too, and a planned transfer waits for a while."""
        self.is_held = False
        """While true, no timer expires, and the caller calls `postpone` as time passes."""

    # ---- questions of the runtime --------------------------------------------------------

    @property
    def next_deadline(self) -> int:
        """When `tick` must be called next (ns). A quiescent group has no deadline."""
        return FOREVER if self.quiescent or self.is_held else self.timer_at

    @property
    def timer_at(self) -> int:
        """When the next timer expires, unless the group is quiescent or held (ns)."""
        if self.leadership is None:
            return self._election.at
        beat, check = self.leadership.heartbeat_at, self.leadership.quorum_check.at
        return beat if beat < check else check

    @property
    def uncommitted_bytes(self) -> int:
        """Size of the leader's uncommitted entries; 0 in every other role."""
        return 0 if self.leadership is None else self.leadership.uncommitted_bytes

    @property
    def is_settled(self) -> bool:
        """Whether we lead, and no later leader of our voters can have another membership in its log.

        An entry of our own term must be committed. Else an older leader may have left a membership that is
        not committed (thesis §4.1).
        """
        committed = self.memberships.last_index <= self.commit
        return (
            self.leadership is not None and committed and self.log.term_at(self.commit) == self.term
        )

    @property
    def lease_ns(self) -> int:
        """How long after the start of a confirmed lease round no other node can have been elected (ns).

        Its voters keep to this leader for an election timeout (`Voter.promise`). A tenth is left for
        clocks that run at different rates. After an offer of the leadership, this may be wrong: 0.
        """
        if self.leadership is None or self.leadership.offered:
            return 0
        return self.config.election_ns_min * 9 // 10

    def accepts(self, size: int) -> bool:
        """Tell whether a leader has room for `size` more uncommitted bytes."""
        if self.leadership is None:
            return False
        return self.leadership.uncommitted_bytes + size <= self.config.uncommitted_bytes_max

    def has_ready(self) -> bool:
        """Tell whether `ready()` would return something to do."""
        if self._outbox or self._asks:
            return True
        return self.leadership is not None and not self.quiescent and self.leadership.has_work

    # ---- events from the runtime ---------------------------------------------------------

    def tick(self, now: int) -> None:
        """Handle the timers that are due. Process all received messages first."""
        if self.quiescent or self.is_held:
            return
        if self.leadership is not None:
            self._tick_leader(self.leadership, now)
        elif now >= self._election.at:
            self._on_election_timeout(now)

    def postpone(self, by_ns: int) -> None:
        """Move all timers. Leases and promises are no timers, and stay."""
        self._election.at += by_ns
        if (leadership := self.leadership) is not None:
            leadership.heartbeat_at += by_ns
            leadership.quorum_check.at += by_ns
            if leadership.transfer is not None:
                leadership.transfer.deadline += by_ns
                leadership.transfer.wait_until += by_ns

    def is_bound(self, now: int) -> bool:
        """Tell whether a promise forbids `time_out`."""
        return self.leadership is None and now < self._promised_until

    def time_out(self, now: int) -> None:
        """Let the election timer expire now, or a leader's heartbeat timer."""
        self.wake(now)
        if self.leadership is None:
            self._on_election_timeout(now)
        else:
            self._on_heartbeat_timeout(self.leadership, now)

    def extend_election_timer(self, now: int, lateness: int) -> None:
        """Extend the timer by `lateness` ns, because this process was late, not the other nodes.

        This also extends a leader's quorum check. The limit is one minimum timeout, since all live
        nodes are heard within that time. Each timer is extended only once, so that a node that is
        always late still acts.
        """
        leadership = self.leadership
        deadline = self._election if leadership is None else leadership.quorum_check
        deadline.extend(now + min(lateness, self.timeouts.low))

    def note_disk(self, now: int, *, full: bool) -> None:
        """Note whether our disk is full. Such a leader stays awake, to hand over when others have space."""
        self.disk_full = full
        if full and self.leadership is not None:
            self.wake(now)

    def propose(self, batch: Batch) -> None:
        """Append a batch as the leader. It must have this `term` and the index after `log.last_index`."""
        assert self.leadership is not None, "only a leader appends"
        assert batch.meta.term == self.term
        assert not self.quiescent, "the caller wakes the group first"
        assert not self.hands_over, "the caller waits until the transfer has ended"
        self.leadership.propose(batch)
        self._take_membership(batch)

    def _propose_own(self, membership: Membership | None) -> None:
        """Append a membership, or (None) the empty batch of a new leader."""
        self.propose(self._build(self.term, Index(self.log.last_index + 1), membership))

    def change_voters(self, voters: tuple[NodeId, ...]) -> None:
        """Begin to change the voters to `voters` (sorted), if we lead and no other change is under way.

        The caller repeats it until `membership` shows the result, because the leader may change.
        """
        assert voters
        if self.hands_over or not self.is_settled:
            return
        first = first_step(self.membership, voters)
        if first is not None:
            self._propose_own(first)

    @property
    def hands_over(self) -> bool:
        """Whether a transfer of our leadership is running. Then nothing may be proposed."""
        return self.leadership is not None and self.leadership.transfer is not None

    def transfer(self, target: NodeId, reason: Reason, now: int) -> TransferRefusal | None:
        """Begin to hand the leadership over (see `transfer`). Return why not, if that is impossible.

        A transfer to another node replaces a running one.
        """
        if self.leadership is None:
            return TransferRefusal.NOT_LEADER
        if target == self.config.node:
            return TransferRefusal.LEADS_ALREADY
        if target not in self.membership.voters:
            return TransferRefusal.NO_VOTER
        self.wake(now)
        # A failing disk may be the reason why the work does not end.
        waits = self.is_busy and reason not in (Reason.DISK, Reason.DISK_FULL)
        wait_ns = self.timeouts.high if waits else 0
        wanted = Transfer(
            target, reason, now + wait_ns + self.timeouts.high, wait_until=now + wait_ns
        )
        self.leadership.transfer = begin_transfer(self.leadership.transfer, wanted)
        return None

    def campaign_again(self, now: int) -> None:
        """End our term as the leader, and campaign for the next one: a transfer to ourselves."""
        assert self.leadership is not None
        self.wake(now)
        self._step_down(Reason.REQUEST, now, 0)
        self._take_over(Reason.REQUEST, now)

    def read(self, context: ReadContext, max_age_ns: int = 0) -> None:
        """Request a read of a state that is at most `max_age_ns` old; 0: a linearizable read.

        The answer is a `ReadGrant` in a later `Ready`. A follower asks its leader.
        """
        reads = self._asks if self.leadership is None else self.leadership.reads
        reads.add(context, max_age_ns)

    def read_by_lease(self, context: ReadContext) -> None:
        """Request a linearizable read that needs no round of heartbeats while our lease lasts."""
        if self.leadership is None or not self.lease_ns:
            self.read(context)
        else:
            self.leadership.reads.add(context, self.lease_ns, lease=True)

    def step(self, message: Message, now: int) -> None:
        """Process a message from another node. Ignore it if the receiver or group is wrong.

        The sender may be any node: whoever does not know the latest members must still answer them
        (thesis §4.1).
        """
        config = self.config
        if message.to != config.node or message.group != config.group:
            return
        if (
            self.quiescent
            and self.leadership is not None
            and not isinstance(message, HeartbeatReply)
        ):
            self.wake(now)  # a peer needs the leader; a heartbeat reply is only a late answer
        if type(message) is PreVote:
            self._on_pre_vote(message, now)
            return
        if type(message) is PreVoteReply and message.granted:
            # Its term is the one that we want to campaign in.
            if self.role is Role.PRE_CANDIDATE and message.term == self.term + 1:
                self._count_vote(message.sender, now, granted=True)
            return
        if type(message) is Vote:
            self._note_campaign(message, now)
            if self._sticky(now) and not message.transfer:
                why = self._why_sticky(now)
                self._remark("ignore", why, candidate=message.sender, term=message.term)
                return
        if message.term > self.term:
            self._on_later_term(message.term, now)
        if message.term < self.term:
            self._answer_stale(message)
        else:
            self._step_in_term(message, now)

    def _step_in_term(self, message: Message, now: int) -> None:
        match message:
            case Append():
                self._on_append(message, now)
            case AppendReply():
                if self.leadership is not None and self.leadership.take_append_reply(message):
                    self._advance_commit(self.leadership)
            case Heartbeat():
                self._on_heartbeat(message, now)
            case HeartbeatReply():
                if self.leadership is not None:
                    self.leadership.take_heartbeat_reply(message, self.commit, now)
            case ReadIndex():
                if self.leadership is not None:
                    self.leadership.take_read_index(message, self.commit)
            case ReadIndexReply():
                self._outbox.reads += self._asks.confirmed(message.round, message.index)
            case Vote():
                self._on_vote(message, now)
            case VoteReply() if self.role is Role.CANDIDATE:
                self._count_vote(message.sender, now, granted=message.granted)
            case PreVoteReply() if self.role is Role.PRE_CANDIDATE:
                self._count_vote(message.sender, now, granted=False)
            case SnapshotOffer():
                self._on_offer(message, now)
            case TimeoutNow() if self.role is Role.FOLLOWER and self.leader == message.sender:
                self._take_over(reason_of(message.reason), now)

    def persisted(self, token: PersistToken, now: int) -> None:
        """Handle the news that the storage request `token`, and all before it, are durable."""
        assert self.durable_hard_state.term <= token.hard_state.term <= self.term, "writes in order"
        self.durable_hard_state = token.hard_state
        if token.epoch == self._outbox.epoch and token.last_index > self.durable_index:
            assert self.log.term_at(token.last_index) == token.last_term
            self.durable_index = token.last_index
        if self.leadership is not None:
            self.leadership.synced(self.durable_index)
            self._advance_commit(self.leadership)
        elif self.role is Role.CANDIDATE and self._hard_state_is_durable():
            self._reset_election_timer(now)  # the vote requests leave only now
            self._count_vote(self.config.node, now, granted=True)

    def ready(self, now: int) -> Ready:
        """Return what must be done now. See `ready.Ready` for the caller's duties."""
        if self.leadership is not None:
            self._start_read_round(self.leadership, now)
            self.leadership.replicate(self.commit, now, is_busy=self.is_busy)
        if self._asks:
            self._ask_leader(now)
        self._assert_invariants()
        return self._outbox.take(self._hard_state(), self.log, self.commit)

    def _assert_invariants(self) -> None:
        """Check the state on which every write and message of a `Ready` is based."""
        log, last_index = self.log, self.log.last_index
        assert log.start.index <= self.commit <= last_index, "the commit index is within the log"
        assert self.durable_index <= last_index, "only entries of the log count as durable"
        assert self.release_limit <= self.commit, "only committed entries may be released"
        assert log.last_term <= self.term, "no entry is of a later term than the node"
        leads = self.leadership is not None
        assert leads == (self.role is Role.LEADER) == (self.leader == self.config.node)

    # ---- what a leader adds to `Voter` and `Follower` --------------------------------------

    def _resign(self) -> None:
        if self.leadership is None:
            return
        self.leadership.grant_reads(self.leadership.reads.abort())
        self.leadership = None
        # As the leader we did not check our log against another one.
        self._verified = NO_INDEX

    def _lead(self, now: int) -> None:
        assert self._hard_state_is_durable(), "the own vote is durable first"
        assert self.vote == self.config.node, "a leader has voted for itself"
        assert self.log.last_term < self.term, "a term has one leader, and that one leads it once"
        self.leadership = Leadership(
            self.config,
            self.term,
            self.log,
            self._outbox,
            membership=self.membership,
            commit=self.commit,
            now=now,
        )
        self.leadership.quorum_check.arm(now + self.timeouts.high)
        self._propose_own(None)

    def _take_membership(self, batch: Batch) -> None:
        super()._take_membership(batch)
        if self.leadership is not None and batch.membership is not None:
            self.leadership.set_membership(batch.membership, batch.meta.base_index)

    def _is_idle(self) -> bool:
        return super()._is_idle() and not (self._asks or self.is_held or self.config.timers_only)

    def _commit_up_to(self, index: int) -> None:
        if self.leadership is not None and index > self.commit:
            self.leadership.uncommitted_bytes -= self.log.bytes_between(self.commit, index)
            assert self.leadership.uncommitted_bytes >= 0, "an entry is committed once"
        super()._commit_up_to(index)

    def _answer_stale(self, message: Message) -> None:
        """Tell an old leader or candidate our term. Ignore old replies."""
        head = self._head(message.sender)
        why = f"your term {message.term} is over, I am in term {self.term}"
        if isinstance(message, Append | Heartbeat):
            refusal = AppendReply(*head, False, NO_INDEX, NO_INDEX, NO_TERM)
            self._outbox.send_after_sync.append(self._explained(refusal, why))
        elif isinstance(message, Vote):
            self._outbox.send_after_sync.append(self._explained(VoteReply(*head, False), why))

    def _ask_leader(self, now: int) -> None:
        """Ask the leader for a read index: once for all new reads, and again if no answer comes."""
        asks = self._asks
        self._outbox.reads += asks.take_proven(now)
        if not asks:
            return
        if self.leader in (NO_NODE, self.config.node):
            self._outbox.reads += asks.abort()
        elif asks.register(NO_INDEX, now) or (
            now - asks.asked_at >= self.config.heartbeat_ns and not self.is_held
        ):
            asks.asked_at = now
            self._outbox.send_now.append(ReadIndex(*self._head(self.leader), asks.round))

    # ---- leading -------------------------------------------------------------------------

    def _tick_leader(self, leadership: Leadership, now: int) -> None:
        if now >= leadership.quorum_check.at:
            if not leadership.may_go_on():
                reason = Reason.NO_PROGRESS if leadership.hears_quorum else Reason.NO_QUORUM
                self._step_down(reason, now, self.timeouts.high)
                if leadership.hears_quorum:  # it would elect us again, so the others campaign first
                    self._reset_election_timer(now + self.timeouts.high)
                return
            leadership.quorum_check.arm(now + self.timeouts.high)
        if now >= leadership.heartbeat_at:
            self._on_heartbeat_timeout(leadership, now)

    def _on_heartbeat_timeout(self, leadership: Leadership, now: int) -> None:
        failed = leadership.end_late_transfer(now)
        if self._gives_up_for_disk(leadership, failed, now):
            return
        heir = leadership.take_heir_with_space(now, self.timeouts.high, full=self.disk_full)
        if heir != NO_NODE:
            self.transfer(heir, Reason.DISK_FULL, now)
        self._step_membership(leadership, now)
        idle = self._is_idle() and not (leadership.reads or self.hands_over or self.disk_full)
        if idle and leadership.all_quiescent(self._heard_peers(now)) and not self._prefers(now):
            self.quiescent = True
        else:
            quiesce = leadership.offer.renew(leadership.reads, idle=idle)
            self._send_heartbeats(leadership, now, quiesce=quiesce)

    def _step_membership(self, leadership: Leadership, now: int) -> None:
        """Take the next step of a change of the voters.

        A leader that is removed leads until its removal is committed. Then it hands over. Only now may the
        others elect a new one without it.
        """
        if self.memberships.last_index > self.commit or self.hands_over:
            return
        following = next_step(self.membership, leadership.promotable())
        if following is not None:
            self._propose_own(following)
        elif not self.membership.may_vote(self.config.node):
            voters = self._heard_voters(now) or self.membership.voters
            self.transfer(successor(leadership.progress, voters), Reason.REMOVAL, now)

    def _gives_up_for_disk(self, leadership: Leadership, failed: Reason | None, now: int) -> bool:
        """Hand over if our disk has stalled for a whole timeout while a quorum of other disks has not.

        Return True if we had to step down without a successor: there is none, or a transfer for this
        reason has just `failed`. If the others stall too (all nodes on one disk), only count that. No
        other node could lead better. One disk is always the last to leave such a stall, so the timeout
        begins when the others are ahead.
        """
        behind_ns = leadership.behind_others_ns(now)
        index = leadership.stalled_at(now - self.timeouts.high)
        if index is None:
            return False
        if behind_ns >= self.timeouts.high:
            heir = successor(leadership.progress, self._heard_voters(now))
            if heir == NO_NODE or failed is Reason.DISK:
                self._step_down(Reason.DISK, now, self.timeouts.high)
                return True
            if leadership.transfer is None:
                self.transfer(heir, Reason.DISK, now)
            return False
        if not behind_ns and index > self._stall_counted:
            self._stall_counted = index
            self.shared_stalls += 1
        return False

    def _prefers(self, now: int) -> bool:
        """Hand an idle group over to its preferred node, if that node is alive.

        This happens rarely, because the node may fail to win.
        """
        if not self._is_offer_due(now):
            return False
        self._preferred_at = now + self.config.transfer_ns
        return self.transfer(self.config.preferred, Reason.PREFERENCE, now) is None

    def _is_offer_due(self, now: int) -> bool:
        preferred = self.config.preferred
        if self.stays or self.is_busy or now < self._preferred_at or preferred not in self._peers:
            return False
        assert self.leadership is not None
        return preferred in self._heard_peers(now) and not self.leadership.progress[preferred].full

    def _send_heartbeats(self, leadership: Leadership, now: int, *, quiesce: bool = False) -> None:
        limit = leadership.releasable(min(self.commit, self.durable_index))
        self.release_limit = max(self.release_limit, limit)
        leadership.send_heartbeats(self.commit, self.release_limit, now, quiesce=quiesce)

    def _advance_commit(self, leadership: Leadership) -> None:
        """Commit what a quorum has stored, if it is of this term (Raft §5.4.2)."""
        if not leadership.uncommitted_bytes:
            return
        index = leadership.quorum_match(self.durable_index)
        if index > self.commit and self.log.term_at(index) == self.term:
            self._commit_up_to(index)
            if self.config.announces_commit and index == self.log.last_index:
                leadership.announce(index)

    def _start_read_round(self, leadership: Leadership, now: int) -> None:
        """Send heartbeats for the reads of this turn, once an entry of this term is committed."""
        if not leadership.reads or self.log.term_at(self.commit) != self.term:
            return
        leadership.grant_reads(leadership.reads.take_proven(now, self.commit))
        if leadership.reads.register(self.commit, now):
            leadership.offer.withdraw()
            self._send_heartbeats(leadership, now)
            leadership.confirm_reads()

    # ---- idle groups: see `quiescence` -----------------------------------------------------

    def wake(self, now: int) -> None:
        """End the quiescence. A leader sends heartbeats at once; a follower restarts its timer."""
        if not self.quiescent:
            return
        self.quiescent = False
        if self.leadership is not None:
            self.leadership.offer.withdraw()
            self.leadership.heartbeat_at = now
            self.leadership.quorum_check.arm(now + self.timeouts.high)
        else:
            self._resume_election_timer(now)

    def judge_quiescence(self, now: int) -> None:
        """Check that a quiescent group still hears its leader's node, or a leader a quorum of nodes.

        A leader also wakes up when it may hand over to the preferred node again.
        """
        if not self.quiescent:
            return
        if self.role is not Role.LEADER:
            if now - self._heard_of(self.leader) >= self.timeouts.low:
                self.wake(now)
        elif not is_quorum(self.membership, {self.config.node, *self._heard_peers(now)}):
            self._step_down(Reason.NO_QUORUM, now, self.timeouts.high)
        elif self._is_offer_due(now):
            self.wake(now)

    def _heard_peers(self, now: int) -> set[NodeId]:
        """Return the peers whose node was heard within the maximum election timeout."""
        since = now - self.timeouts.high
        return {peer for peer in self._peers if self._heard_of(peer) >= since}

    def _heard_voters(self, now: int) -> set[NodeId]:
        return self._heard_peers(now) & set(self.membership.voters)
