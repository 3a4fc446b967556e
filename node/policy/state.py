"""What a policy remembers: about each peer, about one term as the leader, and across terms. Times are in ns."""

from dataclasses import dataclass, field
from typing import Final

from node.policy.readiness import OwnLags, Readiness, StageMeter
from node.raft.cause import Reason
from node.raft.core import Core
from node.raft.messages import Heartbeat
from node.raft.progress import Progress
from node.raft.replication import Leadership
from node.raft.types import FOREVER, LONG_AGO, NO_INDEX, NO_NODE, Index, NodeId

STUCK_CHECKS: Final = 4
"""A disk that has stored nothing for so many election timeouts counts as stalled."""
_LASTED_UNITS: Final = 24
"""A handover has lasted if no other was needed for so many `transfer_ns` beyond its wait."""


@dataclass(frozen=True, slots=True)
class PolicyConfig:
    """Which node should lead one group."""

    preferred: NodeId = NO_NODE
    """The preferred leader of an idle group; NO_NODE: any."""
    leader_nodes: tuple[int, ...] = ()
    """One of these nodes should lead, also under load. They take the place of `preferred`."""
    is_chosen: bool = False
    """Whether the user has chosen `preferred`. It is then the default of `leader_nodes`."""
    keeps_leader: bool = False
    """Whether a leader never hands over to a preferred node, as in slow motion."""
    transfer_ns: int = 5_000_000_000
    """Minimum time between two offers of the leadership to the preferred node."""


@dataclass(slots=True)
class Peer:
    """What a leader thinks of another member."""

    progress: Progress
    readiness: Readiness = field(default_factory=Readiness)
    failed_transfers: int = 0
    transfer_times: tuple[int, int] = (0, 0)
    """The election timeout and its lag when the latest transfer to it began. It gets at least both."""
    stuck_checks: int = 0
    """The quorum checks in a row at which it lacked entries, and had stored none."""
    match_before: Index = NO_INDEX
    received_before: Index = NO_INDEX
    slow_until: Index = NO_INDEX
    """Its disk counts as slow until it has stored an entry beyond this index."""

    @property
    def is_stuck(self) -> bool:
        """Whether it has long stored nothing of what it lacks."""
        return self.stuck_checks >= STUCK_CHECKS and self.progress.match == self.match_before

    @property
    def works(self) -> bool:
        """Whether it answers, and stores what it lacks."""
        return self.progress.answers and not self.is_stuck

    @property
    def is_full(self) -> bool:
        """Whether its disk has no space for clients' writes."""
        return self.progress.last_reply.full

    @property
    def is_slow(self) -> bool:
        """Whether its disk has needed more than an election timeout for the newest entries that it has."""
        return self.slow_until != NO_INDEX and self.progress.match <= self.slow_until

    def check_storing(self, wanted: Index) -> None:
        """Update whether the follower is stuck or has a slow disk. Call this before each periodic quorum check.

        `wanted` is where the leader's log ended at the last check. The follower is stuck at this check if it lacks
        entries up to there, and has stored nothing since.
        """
        progress = self.progress
        is_stuck = progress.match == self.match_before and progress.match < wanted
        self.stuck_checks = self.stuck_checks + 1 if is_stuck else 0
        # If the entries had already arrived at the last check, the disk is slow and not the network.
        had_received_more = self.received_before > progress.match
        if is_stuck and had_received_more and not progress.silent_checks:
            self.slow_until = progress.received
        self.match_before = progress.match
        self.received_before = progress.received


@dataclass(slots=True)
class Tenure:
    """What ends with a term as the leader."""

    leadership: Leadership
    is_requested: bool
    """Whether the user has chosen this leader."""
    checked_end: Index
    """Where the log ended at the latest quorum check."""
    level_at: int
    """When our disk was last seen to be no slower than a quorum of the others."""
    was_idle: bool = field(default=False, kw_only=True)
    """Whether the log did not grow between the last two quorum checks."""
    only_full_at: int = FOREVER
    """Since when our disk is full while a quorum of the others has space."""
    checks_in_the_way: int = 0
    """The quorum checks in a row at which this leader may have kept the others from committing (`abdication`)."""
    silences: int = 0
    """How often in a row it has fallen silent for that reason."""
    has_waiting_change: bool = False
    """Whether a change of the voters has lacked its quorum since the last heartbeat."""
    readiness: Readiness = field(default_factory=Readiness)
    """That of the leader itself."""
    _peers: dict[NodeId, Peer] = field(default_factory=dict)
    _progress: dict[NodeId, Progress] | None = None

    @property
    def peers(self) -> dict[NodeId, Peer]:
        """Every other member. After a membership change, those that remain keep their `Peer`."""
        by_node = self.leadership.progress
        if by_node is not self._progress:  # the core makes a new dict for each membership
            known = {peer.progress: peer for peer in self._peers.values()}
            self._peers = {
                node: known.get(progress) or Peer(progress) for node, progress in by_node.items()
            }
            self._progress = by_node
        return self._peers

    def working(self) -> set[NodeId]:
        """Return the peers that answer and store entries."""
        return {node for node, peer in self.peers.items() if peer.works}


@dataclass(slots=True)
class Backoff:
    """Delays the optional handovers of a node, across its terms: the successor may fail to win, or to serve."""

    reason: Reason | None = None
    """That of the latest attempt."""
    tried_at: int = LONG_AGO
    until: int = LONG_AGO
    attempts: int = 0
    """How many in a row have not lasted."""

    def count(self, reason: Reason, waits: tuple[int, ...], unit_ns: int, now: int) -> None:
        """Record a handover attempt, and set the time before which no other may begin.

        The n-th attempt in a row waits for the n-th value of `waits`, in units of `unit_ns`; later ones use the
        last value. The count starts again if no attempt was needed for a long time.
        """
        if reason is self.reason and now < self.tried_at + unit_ns:
            return  # the same attempt, seen again
        if now > self.until + _LASTED_UNITS * unit_ns:
            self.attempts = 0
        self.reason = reason
        self.tried_at = now
        self.until = now + waits[min(self.attempts, len(waits) - 1)] * unit_ns
        self.attempts += 1

    def forgive(self, reason: Reason, until: int) -> None:
        """Forget the attempts for this reason, and wait no longer than `until`."""
        if reason is self.reason:
            self.attempts = 0
            self.until = min(self.until, until)


class PolicyState:
    """The core of a group, and what its policy knows besides."""

    def __init__(self, core: Core, config: PolicyConfig | None = None) -> None:
        """Create the policy's state for the group of `core`.

        `applied` and `own_lags` begin with placeholders that report no lag. The runtime replaces them with the state
        machine's applied index and the node's shared `OwnLags`.
        """
        self.core = core
        self.config = config or PolicyConfig()
        self.applied = Index(FOREVER)
        """How far the state machine is."""
        self.own_lags = OwnLags()
        """All groups of a node share this."""
        self.is_preferred_unfit = False
        """Whether the preferred node has given the group to us because it could not serve. The caller clears this."""

        self.last_beat: Heartbeat | None = None
        """The latest heartbeat from a leader."""
        self.storing = StageMeter(keeps_up=False)
        self.applying = StageMeter(keeps_up=False)
        """`storing` and `applying` estimate how long this node needs to store and to apply the committed entries."""
        self.has_declined = False
        """Whether we have declined a transfer, and still have the lag that was the reason."""
        self.backoff = Backoff()
        """Delays the next optional handover after an attempt."""
        self.wanted_may_run = False
        """Whether a quorum of the wanted voters may still run. Only then does a leader pass a waiting change on."""
        self.commit_at_silence = NO_INDEX
        """The commit index when this leader last fell silent to let the others elect one (`abdication`)."""
        self.was_silence_needless = False
        """Whether an entry has ever committed during such a silence, which shows that the quorum was only slow."""
        self.shared_stalls = 0
        """How often our disk stalled as leader while the others' disks stalled too; we stay leader."""
        self.stall_counted = NO_INDEX
        """The log index of the last stall in `shared_stalls`, so that each stall counts once."""
        self._tenure: Tenure | None = None

    @property
    def tenure(self) -> Tenure:
        """The policy's state for the current term as the leader, created on first use. This node must be the leader."""
        leadership = self.core.leadership
        assert leadership is not None
        if self._tenure is None or self._tenure.leadership is not leadership:
            self._tenure = Tenure(
                leadership,
                is_requested=self.core.cause.reason is Reason.REQUEST,
                checked_end=NO_INDEX,
                level_at=leadership.since,
            )
        return self._tenure

    @property
    def preferred_nodes(self) -> tuple[NodeId, ...]:
        """The voters to which the leadership returns: the chosen ones, or else that of an idle group."""
        config = self.config
        if not config.leader_nodes:
            return (config.preferred,) if config.preferred else ()
        return tuple(node for node in self.core.membership.voters if node in config.leader_nodes)
