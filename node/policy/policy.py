"""The entry points of a policy. The runtime calls them in the place of the core's methods of the same names.

The *core* is the Raft protocol itself. The *policy* adds the optional decisions, such as when to hand the
leadership over. A *quiescent* group is idle, and has stopped its heartbeats.
"""

from node.policy import abdication, disk, handover, lag, members, preference
from node.policy.state import PolicyConfig, PolicyState
from node.raft.cause import Reason
from node.raft.election import Timeouts
from node.raft.messages import Heartbeat, HeartbeatReply, Message, TimeoutNow, Vote
from node.raft.transfer import TransferRefusal
from node.raft.types import CoreConfig, NodeId


class Policy(PolicyState):
    """Sees each message and timer before the core does."""

    def step(self, message: Message, now: int) -> None:
        """Pass a message to the core, after the policy has seen it.

        If this node declines a `TimeoutNow`, it drops that message and handles the last heartbeat again.
        Both are safe, because the network may also lose and repeat messages.
        """
        # The policy looks at three messages first: the leader's heartbeat, whose reply must carry our lag; the
        # leader's request to take over; and the vote request of a node that is taking over by a transfer.
        if type(message) is Heartbeat and message.term >= self.core.term:
            self.last_beat = message
            lag.report(self, message.commit, now)
        elif type(message) is TimeoutNow and not handover.accepts(self, message, now):
            if self.last_beat is not None:  # the answer tells the leader our lag
                self.step(self.last_beat, now)
            return
        elif type(message) is Vote and message.transfer and message.term > self.core.term:
            handover.note_attempt(self, message.sender, now)
        self.core.step(message, now)
        # A reply that reports a lag during a transfer may mean that the target has declined, so check at once.
        if type(message) is HeartbeatReply and message.apply_ms and self.core.hands_over:
            handover.decide(self, now)

    def tick(self, now: int) -> None:
        """Handle the timers that are due. On a leader, run the policy's checks before the core acts on each timer."""
        core = self.core
        leadership = core.leadership
        if leadership is None:
            if now >= core.election_timer.at:
                core.tick(now)
            return
        # A quiescent group has no timers, and those of a held group are suspended.
        if now < core.timer_at or core.quiescent or core.is_held:
            return
        if now >= leadership.quorum_check.at:
            self._before_quorum_check(now)
        if now >= leadership.heartbeat_at:
            self._before_heartbeat(now)
        core.tick(now)
        self._while_quiescent(now)

    def time_out(self, now: int) -> None:
        """Let the election timer expire now, or a leader's heartbeat timer."""
        leadership = self.core.leadership
        if leadership is not None:
            self.core.wake(now)
            self._before_heartbeat(now)
        if self.core.leadership is leadership:  # unless it has just resigned
            self.core.time_out(now)

    def check_quiescence(self, now: int) -> None:
        """Check the contacts of a quiescent group, and whether it may return to its preferred node."""
        self.core.check_quiescence(now)
        self._while_quiescent(now)

    def transfer(self, target: NodeId, reason: Reason, now: int) -> TransferRefusal | None:
        """Begin a transfer, or return why not. While the target is `BEHIND`, the caller repeats this."""
        return handover.begin(self, target, reason, now)

    def configure(
        self, config: PolicyConfig, timers: CoreConfig, timeouts: Timeouts, now: int
    ) -> None:
        """Adopt new settings. If the preferred nodes change, forget the failures of the earlier ones."""
        has_other_nodes = config.leader_nodes != self.config.leader_nodes
        self.config = config
        if has_other_nodes:
            self.is_preferred_unfit = False
            self.backoff.forgive(Reason.PREFERENCE, self.backoff.tried_at + config.transfer_ns)
        # A change of the preferred nodes alone must not restart the timers.
        if not has_other_nodes or timers != self.core.config:
            self.core.change_timers(timers, timeouts, now)

    def _before_quorum_check(self, now: int) -> None:
        """As the leader, note which followers have stored nothing since the last check, and consider abdicating."""
        tenure = self.tenure
        for peer in tenure.peers.values():
            peer.check_storing(tenure.checked_end)
        tenure.was_idle = tenure.checked_end == self.core.log.last_index
        tenure.checked_end = self.core.log.last_index
        abdication.check(self, now)

    def _before_heartbeat(self, now: int) -> None:
        """As the leader, measure lags and disks, and then decide on promotions and handovers."""
        core = self.core
        tenure = self.tenure
        lag.measure(self, now)
        disk.check(self, now)
        # Shorten the backoff before a handover to the preferred node, if its last term did not end by a failure.
        preference.forgive(self, now)
        members.promote(self)
        if abdication.is_silent(self, now) or core.disk_full or tenure.readiness.lag.ns:
            core.wake(now)  # a quiescent leader has no heartbeats at which to check again
        handover.decide(self, now)
        # A membership change that still lacks its quorum sets this again when it is retried.
        tenure.has_waiting_change = False

    def _while_quiescent(self, now: int) -> None:
        """As a quiescent leader, hand the group over to its preferred node if that one is ready."""
        if self.core.quiescent and self.core.leadership is not None:
            handover.follow(self, handover.PREFERENCE, None, now)
