"""Whether this broker leads a partition, and in which leader epoch.

A broker leads the partitions whose sequencer runs on its own node, so it asks only that node. The leader epoch is
the Raft term of the sequencer, which is also the epoch in the heads of its batches.
"""

from __future__ import annotations

from collections.abc import Iterable
from concurrent.futures import Future
from typing import Final

from kafka import errors

from cluster.dlog.session import Session
from cluster.gateways.kafka.wire import CodeError
from node.dlog.messages import WAIT_MS_MAX, Ends, Failed, Follow, Reply
from node.dlog.refusals import Problem
from wal.common.quantities import MS, SECOND

NO_EPOCH: Final = -1
_TIMEOUT_NS: Final = 3 * SECOND


class Leaders:
    """Asks the broker's own node. Any thread may use it. Partitions are given by their ids."""

    def __init__(self, session: Session, node: int) -> None:
        self._session, self._node = session, node

    def look(self, partitions: Iterable[int], *, confirm: bool = False) -> dict[int, Reply]:
        """Ask about several partitions at once. Give each reply to `led`.

        A deposed leader may still answer, as in Kafka. With `confirm` it cannot, at the cost of a Raft commit.
        """
        requests = [Follow(each, confirm=confirm) for each in set(partitions)]
        return self._session.run(self._ask, requests) if requests else {}

    def watch(self, partition: int, seen: Ends) -> Future[dict[int, Reply]]:
        """Return a future that is done when the ends or the leader change, or after some seconds."""
        return self._session.submit(
            lambda: self._ask([Follow(partition, seen.version, WAIT_MS_MAX)])
        )

    async def _ask(self, requests: list[Follow]) -> dict[int, Reply]:
        router = self._session.router
        asked = {
            x.partition: router.loop.ask(self._node, x, _TIMEOUT_NS + x.wait_ms * MS)
            for x in requests
        }
        replies = {partition: await reply for partition, reply in asked.items()}
        router.sequencers |= {x: self._node for x in replies if isinstance(replies[x], Ends)}
        return replies


def led(reply: Reply, current_epoch: int = NO_EPOCH) -> Ends:
    """Raise `CodeError` unless this broker leads the partition, in the epoch that the client expects."""
    if isinstance(reply, Failed):
        if reply.problem is Problem.REMOVED:
            raise CodeError(errors.UnknownTopicOrPartitionError)
        raise CodeError(errors.NotLeaderForPartitionError, str(reply))
    assert isinstance(reply, Ends)
    if current_epoch > reply.term:
        raise CodeError(errors.UnknownLeaderEpochError)
    if NO_EPOCH != current_epoch < reply.term:
        raise CodeError(errors.FencedLeaderEpochError)
    return reply
