"""Keeps the planned end of a term away from the batches in flight.

When its term ends, a sequencer cannot tell whether the next one will recover these batches. A producer without an
id repeats them, and they may be stored twice. A failure may cause that, but a new setting or a planned transfer of
the leadership must not. Raft does not see these batches, so it would take a busy group for an idle one.

The *sequencer* assigns a partition's offsets while its node leads the partition's Raft group. A batch is *in
flight* from then until enough storage nodes have confirmed it.
"""

from collections import Counter
from typing import Final

from node.dlog.loop import Loop, Signal
from node.dlog.messages import Append, Numbered, Reply
from node.dlog.refusals import Problem, RefusalError
from node.dlog.sequencer import Sequencer
from node.raft.types import Role
from node.runtime.group import GroupRuntime
from wal.common.quantities import SECOND

DRAIN_NS: Final = SECOND
"""A batch that takes longer lacks its write quorum, and may need the next epoch."""


class Handovers:
    """Counts one node's batches in flight, so that a *handover*, the planned end of a term, can wait for them.

    To *drain* a Raft group is to refuse its new batches while waiting for those in flight.
    """

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._answered = Signal()
        """Fires whenever a count in `_appends` changes, so that `drain` checks it again."""
        self._appends = Counter[GroupRuntime]()
        """The number of batches in flight, by Raft group."""
        self._drains = Counter[GroupRuntime]()
        """The number of running calls of `drain`, by Raft group. While a group has any, `append` refuses its
        batches."""

    async def append(
        self, group: GroupRuntime, sequencer: Sequencer | None, request: Append
    ) -> Reply:
        """Pass a batch to its sequencer, and count it as in flight until its outcome is known.

        Raises `RefusalError` if this node does not lead the group, or if its term is about to end or has just
        changed.
        """
        core = group.core
        if core.role not in (Role.LEADER, Role.CANDIDATE):
            raise RefusalError(Problem.NOT_SEQUENCER)
        # Between two terms of this node, answer NOT_READY. NOT_SEQUENCER would redirect the producer to another
        # node, and its later batches could overtake this one meanwhile.
        is_term_ending = core.hands_over or self._drains[group]
        if not sequencer or sequencer.term != core.term or is_term_ending:
            raise RefusalError(Problem.NOT_READY, "the term changes")
        self._count(group, 1)
        try:
            reply = await sequencer.append(request)
            # This early reply comes before the batch is stored. Count the batch a second time, so that it stays
            # counted after the `finally` below, until its outcome is known.
            if isinstance(reply, Numbered):
                self._count(group, 1)
                sequencer.newest_outcome.then(lambda _: self._count(group, -1))
            return reply
        finally:
            self._count(group, -1)

    def _count(self, group: GroupRuntime, change: int) -> None:
        """Adjust the group's count of batches in flight. Raft delays a transfer while there are any."""
        self._appends[group] += change
        group.core.note_busy(is_busy=self._appends[group] > 0)
        if group.core.hands_over:
            # A leadership transfer may be waiting for this count. Raft continues it in the next turn.
            self._loop.request_turn()
        self._answered.fire()

    async def drain(self, group: GroupRuntime) -> None:
        """Refuse the group's new batches while waiting for those in flight, for about `DRAIN_NS` at most.

        New batches are accepted again when this returns, so the caller must end the term at once.
        """
        self._drains[group] += 1
        try:
            await self._loop.until(
                lambda: not self._appends[group], self._answered, DRAIN_NS + self._loop.slack_ns
            )
        finally:
            self._drains[group] -= 1
