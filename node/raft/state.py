"""The one state that the rules of all roles share (Raft figure 2, "State").

currentTerm, votedFor, log[]    `term`, `vote`, `log`
commitIndex                     `commit`
nextIndex[], matchIndex[]       `leadership.progress`
lastApplied                     kept by the caller, which applies what a `Ready` reports as committed
"""

from collections.abc import Callable, Mapping

from node.raft.cause import started
from node.raft.election import (
    Deadline,
    election_timeout_ns,
    timeouts_behind_queue,
    timeouts_in_force,
)
from node.raft.log_view import LogView
from node.raft.membership import Memberships
from node.raft.quorum import Tally
from node.raft.reads import PendingReads
from node.raft.ready import Outbox
from node.raft.replication import Leadership
from node.raft.types import (
    LONG_AGO,
    NO_INDEX,
    NO_NODE,
    BatchBuilder,
    CoreConfig,
    HardState,
    Index,
    Membership,
    NodeId,
    Role,
)

_BLOCKED_CAMPAIGNS = 3
"""A node without a vote refuses so many requests before it campaigns. Usually a voter has won by then."""


def _whole(limit: int) -> int:
    """The default of `State.hold_share`: a node's only group may use the whole limit."""
    return limit


class State:
    """The Raft state of one group on one node. Single-threaded. All times are in ns of one clock.

    Only the rules and the verbs of `Core` change the state.
    """

    def __init__(
        self,
        config: CoreConfig,
        hard_state: HardState,
        log: LogView,
        build: BatchBuilder,
        now: int,
        *,
        contacts: Mapping[NodeId, int] | None = None,
        arrivals: Mapping[NodeId, int] | None = None,
    ) -> None:
        """Start as a follower in the stored term. Everything in `log` is durable.

        `contacts` says when each node was last heard in any group (ns); the caller keeps it up to
        date. Without it, this group never becomes quiescent.
        """
        self.config = config
        self.build = build
        """Encodes the batches that Raft itself appends: a membership, or a new leader's empty batch."""
        self.contacts = contacts
        self.arrivals = {} if arrivals is None else arrivals
        """When each node's last message really came; `contacts` excuses some silences. No rule reads this."""

        # Persistent state. A torn write may have kept an entry but lost the record of its term. Nothing
        # depended on that record yet, so the node takes the term from the log and has no vote in it.
        self.term = max(hard_state.term, log.last_term)
        self.vote = hard_state.vote if hard_state.term == self.term else NO_NODE
        self.log = log
        self.memberships = Memberships(Membership(config.voters), hard_state.changes, log)
        self.durable_hard_state = hard_state
        self.durable_index = log.last_index
        self._init_volatile()
        # If recovery has corrected the term, the vote or the memberships, store the corrected record.
        self.outbox.new_hard_state = hard_state != self.hard_state()
        self._init_controls()
        self._init_statistics(now)
        self.reset_election_timer(now)

    def _init_volatile(self) -> None:
        """Create the state that a restart loses."""
        log = self.log

        # Volatile state of all roles.
        self.role = Role.FOLLOWER
        self.leader = NO_NODE
        self.commit = log.start.index
        self.release_limit = log.start.index
        """No node may compact its log beyond this index: a voter may still need later entries."""
        self.quiescent = False
        """Whether the group is idle: no timer runs, and nothing is sent (see `quiescence`)."""
        self.election_timer = Deadline()
        self.draws = 0
        """How many election timeouts were drawn."""
        self.outbox = Outbox()

        # Volatile state of a follower.
        self.verified = NO_INDEX
        """Up to here, our log is known to match that of this term's leader."""
        self.heard_at = LONG_AGO
        """When `leader` was last heard. Not valid without a leader."""
        self.heard_at_when_woken: int | None = None
        """A copy of `heard_at`, taken when our quiescent group woke because the leader's node was silent.

        While it equals `heard_at`, the leader has sent nothing since, and the group may become quiescent again.
        """
        self.promised_until = LONG_AGO
        """Until then we neither campaign nor vote for another node: see `promise`."""
        self.asks = PendingReads(incarnation=self.config.incarnation)
        """Reads for which we ask the leader. A leader has its own: `Leadership.reads`."""

        # Volatile state of a candidate or pre-candidate.
        self.tally: Tally | None = None
        """The votes of our undecided campaign in this term."""
        self.pre_tally: Tally | None = None
        """A pre-candidate's pre-votes for the next term."""
        self.blocked_campaigns = 0
        """How often we have refused a candidate for its outdated log since our last leader or campaign."""

        # Volatile state of a leader.
        self.leadership: Leadership | None = None
        """Each follower's next and match index, and all else that ends with the role; None in other roles."""

    def _init_controls(self) -> None:
        """Create the fields that the caller sets through methods of `Core`."""
        self.timeouts = timeouts_in_force(self.config, 0)
        """The current election timeouts. The caller raises them if its loop is slow."""
        self.promise_ns = self.config.election_ns_min
        """How long a promise lasts. A leader's lease relies on it, so `Core.change_timers` leaves it alone."""
        self.queue_ns = 0
        """How long the settings make a write wait for the disk (`Core.note_queue`). Elections allow for that."""
        self.asks_all_until = LONG_AGO
        """Until then we need the support of all voters, so that the longest log wins.

        The caller sets it if we may have lost acknowledged entries, because then a majority proves nothing.
        """
        self.knows_first_voters = True
        """If false, we vote and follow, but do not campaign while our log is empty (`Core.begin_with`)."""
        # Our replies to heartbeats report the next three to the leader (`messages.HeartbeatReply`).
        self.disk_full = False
        self.apply_ms = 0
        """How long we need to apply our backlog of entries before we could lead."""
        self.declines_offer = False
        """Whether we refuse to fetch the snapshot that the leader has offered."""
        self.hold_share: Callable[[int], int] = _whole
        """Returns this group's part of a limit for the log that the node keeps (`node.sharing`). It is pure."""
        self.is_busy = False
        """While true, the leader has work outside Raft, for which a transfer waits for a while."""
        self.is_held = False
        """While true, no timer expires, and the caller calls `postpone` as time passes."""

    def _init_statistics(self, now: int) -> None:
        """Create the fields that record past elections.

        Safety depends on none of them. `cause` breaks ties between campaigns, and guides `node.policy`.
        """
        self.cause = started(now)
        """Why we lost the last leader that we followed, or were."""
        self.elections_started = 0
        self.leaders_seen = 0
        """How often we learned of a new leader, or became one."""
        self.elected_by: tuple[NodeId, ...] = ()
        """While we lead: the votes that we had when we won."""

    def reset_election_timer(self, start: int) -> None:
        """Draw a new election timeout, which runs from `start` (§5.2)."""
        self.draws += 1
        timeouts = self.timeouts
        # Without a leader, allow for the time that votes wait for a slow disk. Heartbeats do not wait for it.
        if self.queue_ns and self.leader == NO_NODE:
            timeouts = timeouts_behind_queue(timeouts, self.queue_ns)
        self.election_timer.arm(start + election_timeout_ns(self.config, timeouts, self.draws))

    def promise(self, now: int) -> None:
        """Vote for no other node during an election timeout, because our leader's lease relies on it.

        A node promises this when it answers a heartbeat that asks for a lease. It does not campaign in this time
        either. Nothing ends a promise early, and only a transfer overrules it (docs/explanation/reads.md).
        """
        self.promised_until = now + self.promise_ns

    def keep_earlier_promise(self, now: int) -> None:
        """Call this when a process starts. The one before it may have made a promise just before it stopped."""
        if self.durable_hard_state.term:
            self.promise(now)

    def is_bound(self, now: int) -> bool:
        """Tell whether this node must not campaign yet, because of its `promise` to a leader's lease."""
        return self.leadership is None and now < self.promised_until

    # ---- questions ---------------------------------------------------------------------------

    @property
    def membership(self) -> Membership:
        """The membership in force: the latest one in the log, committed or not (Raft §6)."""
        return self.memberships.current

    @property
    def peers(self) -> tuple[NodeId, ...]:
        """The other members, also learners."""
        return tuple(node for node in self.membership.members if node != self.config.node)

    @property
    def may_quiesce(self) -> bool:
        """Whether the group becomes quiescent when it is idle."""
        return self.contacts is not None and not self.config.timers_only

    @property
    def may_campaign(self) -> bool:
        """Whether this node may begin a campaign. Normally it must know the voters, and be one of them.

        A node without a vote also campaigns after it has refused several candidates. A learner or a removed
        node can have the newest log, and a candidate with another membership can need its vote. Then only
        that node can win. Its own vote does not count (thesis §4.2.2).
        """
        if self.blocked_campaigns >= _BLOCKED_CAMPAIGNS:
            return True
        knows_voters = self.knows_first_voters or self.log.last_index > NO_INDEX
        return knows_voters and self.memberships.may_campaign(self.config.node)

    @property
    def votes(self) -> tuple[NodeId, ...]:
        """The nodes that have granted our latest request for votes or pre-votes."""
        tally = self.pre_tally or self.tally
        return () if tally is None else tally.granted

    @property
    def uncommitted_bytes(self) -> int:
        """Size of the leader's uncommitted entries; 0 in every other role."""
        return 0 if self.leadership is None else self.leadership.uncommitted_bytes

    @property
    def hands_over(self) -> bool:
        """Whether a transfer of our leadership is running. Then nothing may be proposed."""
        return self.leadership is not None and self.leadership.transfer is not None

    @property
    def is_settled(self) -> bool:
        """Whether we lead, and both the latest membership and an entry of our own term are committed.

        Only then may the next membership change begin. Before an entry of our term is committed, an uncommitted
        membership from an earlier leader could still win over ours (thesis §4.1).
        """
        committed = self.memberships.last_index <= self.commit
        return (
            self.leadership is not None and committed and self.log.term_at(self.commit) == self.term
        )

    @property
    def lease_ns(self) -> int:
        """How long a leader may serve reads alone, from the start of the heartbeats that renewed its lease (ns).

        The voters that answered have promised to elect nobody else for `promise_ns`. A tenth of that is a margin for
        clock drift. The result is 0 if we do not lead, or have told another node to take over, which overrules
        promises.
        """
        if self.leadership is None or self.leadership.offered:
            return 0
        return self.promise_ns * 9 // 10

    def accepts(self, size: int) -> bool:
        """Tell whether a leader has room for `size` more uncommitted bytes."""
        if self.leadership is None:
            return False
        return self.leadership.uncommitted_bytes + size <= self.config.uncommitted_bytes_max

    def is_verified(self, index: Index) -> bool:
        """Tell whether our log is known to match the current leader's log up to `index`."""
        return index <= self.verified

    @property
    def is_storing_vote(self) -> bool:
        """Whether our vote of this term is still on its way to the disk."""
        stored = self.durable_hard_state
        return self.vote != NO_NODE and (stored.term, stored.vote) != (self.term, self.vote)

    def hard_state(self) -> HardState:
        """Return what must be stored beside the log."""
        return HardState(self.term, self.vote, self.memberships.changes)

    def hard_state_is_durable(self) -> bool:
        """Tell whether the current term and vote are on the disk."""
        return self.durable_hard_state == self.hard_state()
