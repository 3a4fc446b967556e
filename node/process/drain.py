"""Hands all leaderships of a node over before it stops, so that no client waits for an election."""

from collections.abc import Collection
from typing import Final

from node.faults.rules import FaultRules
from node.hardware.machines import Hardware, hardware_allowance_ns
from node.limits import EMULATED_DRAIN_NS_MAX
from node.policy import successor
from node.ports import Clock
from node.process.tuning import Tuner
from node.raft.cause import Reason
from node.raft.quorum import is_quorum
from node.raft.transfer import TransferRefusal
from node.raft.types import LONG_AGO, NO_NODE, GroupId, NodeId, Role
from node.runtime.group import GroupRuntime
from node.runtime.multiraft import MultiRaft

DRAIN_NS_MAX: Final = 1_000_000_000
"""How long a node that must stop tries to hand its leaderships over without progress: three attempts of 300 ms.
Distances and devices add to it.
"""
_ROUND_TRIPS: Final = 3
"""The last entries, `TimeoutNow` with the new leader's first message, and the vote."""
_TOTAL_NS_MAX: Final = 4 * DRAIN_NS_MAX
"""Less than the supervisor's default time for a clean stop."""


class Handover:
    """Begins a `Drain` when the main loop first asks whether the node may stop."""

    def __init__(self, node: MultiRaft, clock: Clock, rules: FaultRules, tuner: Tuner) -> None:
        self._node = node
        self._clock = clock
        self._rules = rules
        self._tuner = tuner
        self._drain: Drain | None = None

    def is_done(self) -> bool:
        """Tell whether the node may stop. The first call starts the drain, and every call continues its transfers."""
        now = self._clock.now_ns()
        if self._drain is None:
            self._rules.clock_rules.clear()  # with a clock that stands still, the drain would never end
            self._drain = Drain(self._node, now, self._tuner.config.hardware)
        return self._drain.is_over(now)


class Drain:
    """The last moments of a node that was asked to stop. The main loop calls `is_over` in every turn."""

    def __init__(self, node: MultiRaft, now: int, hardware: Hardware | None = None) -> None:
        """Begin at `now` (ns), and set the two limits after which the node stops even without a new leader.

        `_timeout_ns` limits the time since the last progress (`_moved_at`), and `_until` limits the whole drain.
        Emulated `hardware` lengthens both, because the uncommitted entries must first pass its slow devices.
        """
        self._node = node
        # The longest known round trip to a peer. A transfer needs a few of them.
        trip_ns = max(
            (node.detector.round_trip(peer, now) or 0 for peer in node.detector.peers), default=0
        )
        self._timeout_ns = DRAIN_NS_MAX + _ROUND_TRIPS * trip_ns
        self._moved_at = now
        self._until = now + _TOTAL_NS_MAX
        if hardware:
            queued = sum(group.core.uncommitted_bytes for group in node.groups.values())
            self._timeout_ns += 2 * hardware_allowance_ns(
                hardware, len(node.detector.peers), queued
            )
            self._until += EMULATED_DRAIN_NS_MAX
        self._led: dict[GroupId, GroupRuntime] = {}
        """The groups that we have led since then."""

    def is_over(self, now: int) -> bool:
        """Tell whether the node may stop. Until then, begin the transfers that are needed.

        It may stop when each group that it led has another leader, and the waiting clients were told
        which one. A group without a quorum of other live nodes is not waited for: nobody can lead it. This
        is the normal case if the whole cluster stops.

        The node may also stop when the drain has made no progress for too long, or has reached its overall deadline.
        """
        if now >= min(self._until, self._moved_at + self._timeout_ns):
            return True
        alive = self._node.detector.alive(now)
        for number, group in self._node.groups.items():
            if group.core.role is Role.LEADER:
                self._led[number] = group
                # `_hand_over` starts or continues the transfer, and returns when that last made progress.
                self._moved_at = max(self._moved_at, _hand_over(group, alive, now))
        return not any(self._needs_leader(group, alive) for group in self._led.values())

    def _needs_leader(self, group: GroupRuntime, alive: Collection[NodeId]) -> bool:
        """Tell whether a group has no other leader yet, but enough live nodes to elect one."""
        core = group.core
        is_led = core.leader not in (NO_NODE, core.config.node)
        return not is_led and is_quorum(core.membership, alive)


def _hand_over(group: GroupRuntime, alive: Collection[NodeId], now: int) -> int:
    """Start a leadership transfer to the best live voter, unless a transfer to a live node is already running.

    Return the time of the last progress, with which the caller extends its timeout. Waiting for the successor to
    catch up counts as progress, because the group still serves clients meanwhile. LONG_AGO means no progress to report.
    """
    core, leadership = group.core, group.core.leadership
    assert leadership is not None, "a leader has a leadership"
    if leadership.transfer is not None and leadership.transfer.target in alive:
        return leadership.transfer.moved_at
    voters = [node for node in core.membership.voters if node in alive]
    next_leader = successor.best(group.policy, voters)
    is_behind = (
        next_leader != NO_NODE
        and group.transfer(next_leader, Reason.STOP, now) is TransferRefusal.BEHIND
    )
    return now if is_behind else LONG_AGO
