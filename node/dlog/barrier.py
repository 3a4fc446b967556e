"""Confirms that a node's copy of group 0 is current, before the node does what cannot be undone.

A node applies its groups independently. So it may lead a partition while its catalog and its members are old:
after a start it replays group 0, and it may lag or be cut off at any time. Being current once is not enough.
Each action therefore takes three steps:

1. Choose the records, among those that are released now.
2. Pass the barrier, which is a linearizable read of group 0.
3. Act if the setting still holds.

A change that was acknowledged before one of these records was written is visible in step 3. A node with nothing to
do does not come to step 2, so group 0 can stay quiescent.

Facts that never change need no barrier: a removed log, a closed partition, the end of an epoch, a trimmed offset.
"""

from typing import Final

from node.dlog.loop import Future, Loop, Signal
from node.raft.ready import ReadGrant
from node.runtime.group import GroupRuntime
from wal.common.quantities import MS

_RETRY_NS: Final = 10 * MS


class ReadBarrier:
    """The barrier of one node."""

    def __init__(self, loop: Loop, root: GroupRuntime) -> None:
        self._loop = loop
        self._root = root
        """Group 0."""
        self._followed = -1
        """The index of group 0 at which the node last read the catalog and the members."""
        self._turned = Signal()
        """Fires in every turn (iteration) of the node's event loop, so that `confirm` checks its conditions again."""

    @property
    def is_awaited(self) -> bool:
        """Whether a coroutine waits for group 0."""
        return bool(self._turned.waiting)

    def turn(self, followed: int) -> None:
        """Call this in every turn, with the index at which the node last read the catalog and the members."""
        self._followed = followed
        self._turned.fire()

    async def confirm(self) -> None:
        """Wait until this node's catalog and members include all that group 0 committed before this call.

        First get a read index from Raft, retrying until a leader grants one. Then wait until the node has read the
        catalog and the members at that index or later.
        """
        loop = self._loop
        while True:
            await loop.until(lambda: self._root.core.leader, self._turned)
            granted: Future[ReadGrant] = Future()
            self._root.read_own(granted.set)
            loop.request_turn()  # in which Raft sends the read
            grant = await granted
            if grant.ok:
                break
            await loop.sleep(_RETRY_NS)
        await loop.until(lambda: self._followed >= grant.index, self._turned)
