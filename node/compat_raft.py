"""Functions and classes of earlier releases of `node.raft`, for programs that import them. No node uses them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final

from node.raft.all_roles import heard_peers, heard_voters
from node.raft.cause import Reason
from node.raft.progress import Progress
from node.raft.transfer import TransferRefusal
from node.raft.types import NEVER, NO_NODE, NodeId

BYTE_NS_MAX: Final = 100_000
"""An Append that is slower than 10 kB/s counts as lost."""
FORGET_NS: Final = 60_000_000_000
"""After this time without a late Append, the next one gets no extra time."""


@dataclass(slots=True)
class AppendGrace:
    """The extra time that one node gives its Appends, across its terms."""

    _wait_ns: int = 0
    _size: int = 0
    """Of the largest late Append. The small ones of a later term may wait behind it."""
    _needed_at: int = NEVER

    def allows(self, size: int, waited_ns: int, now: int) -> bool:
        """Tell whether the leader waits longer for an Append of `size` bytes. If not, it must step down."""
        if now - self._needed_at > FORGET_NS:
            self._wait_ns = self._size = 0
        self._size = max(self._size, size)
        if waited_ns >= self._size * BYTE_NS_MAX:
            return False
        self._needed_at = now
        if waited_ns < self._wait_ns:
            return True
        self._wait_ns = 2 * waited_ns
        return False


def successor(progress: Mapping[NodeId, Progress], alive: Collection[NodeId]) -> NodeId:
    """Return the live follower with space and the longest log; NO_NODE if no follower is alive."""
    living = [node for node in sorted(progress) if node in alive]
    return max(
        living, key=lambda x: (not progress[x].last_reply.full, progress[x].match), default=NO_NODE
    )


def begin(state: Any, target: NodeId, reason: Reason, now: int) -> TransferRefusal | None:
    """Begin a transfer to `target`, or return why that is impossible."""
    refusal: TransferRefusal | None = state.transfer(target, reason, now)
    return refusal


def gives_up_for_disk(state: Any, leadership: Any, failed: Reason | None, now: int) -> bool:
    """Hand over if only our disk has stalled. Return True if we must step down without a successor."""
    timeout_ns = state.timeouts.high
    if leadership.behind_others_ns(now) < timeout_ns or not leadership.stalled_at(now - timeout_ns):
        return False
    heir = successor(leadership.progress, heard_voters(state, now))
    if heir == NO_NODE or failed is Reason.DISK:
        return True
    if leadership.transfer is None:
        begin(state, heir, Reason.DISK, now)
    return False


def prefers(state: Any, now: int) -> bool:
    """Hand an idle group over to its preferred node, if that is due."""
    if not is_offer_due(state, now):
        return False
    state.preferred_at = now + state.config.transfer_ns
    return begin(state, state.config.preferred, Reason.PREFERENCE, now) is None


def is_offer_due(state: Any, now: int) -> bool:
    """Tell whether the preferred node is alive, has space, and was not asked recently."""
    preferred = state.config.preferred
    if state.stays or state.is_busy or now < state.preferred_at:
        return False
    return preferred in heard_peers(state, now) and not state.leadership.progress[preferred].full
