"""Whether this broker leads a partition, and in which leader epoch.

The sessions decide who leads (`cluster.emulator.status.brokers`). The sequencer usually runs on the leader's own node. After a
fault it may run on another one, and the leader passes its requests on. The leader epoch is the Raft term of the
sequencer, which is also the epoch in the heads of its batches.

The log releases a batch once a majority has it. Kafka waits for all replicas in sync, so the leader holds the high
watermark back while one of them is silent.
"""

from collections.abc import Iterable
from concurrent.futures import Future
from typing import Final

from kafka import errors
from msgspec.structs import replace

from cluster.client.dlog.session import Session
from cluster.emulator.status.brokers import NO_LEADER, Roles
from cluster.services.kafka import configs
from cluster.services.kafka.placement import Placement
from cluster.services.kafka.wire import CodeError
from node.dlog.catalog import LogSpec
from node.dlog.loop import Future as LoopFuture
from node.dlog.messages import (
    WAIT_MS_MAX,
    Ends,
    Failed,
    Follow,
    Inspect,
    PartitionReport,
    Reply,
    Request,
)
from node.dlog.refusals import Problem
from wal.common.quantities import MS, SECOND

NO_EPOCH: Final = -1
_TIMEOUT_NS: Final = 3 * SECOND
_HINT_NS: Final = 250 * MS
_MOVED: Final = Failed(Problem.NOT_READY, "the sequencer has moved")


class Leaders:
    """Any thread may use it. Partitions are given by their ids."""

    def __init__(self, session: Session, placement: Placement) -> None:
        self._session = session
        self._placement = placement
        self._node = placement.brokers.node
        self._elsewhere: dict[int, int] = {}
        """By partition: where its sequencer was last found."""

    def look(self, partitions: Iterable[int], *, confirm: bool = False) -> dict[int, Reply]:
        """Ask about several partitions at once. Give each reply to `led`.

        A deposed leader may still answer, as in Kafka. With `confirm` it cannot, at the cost of a Raft commit,
        and the reply has the end of the log instead of the high watermark.
        """
        requests = [Follow(each, confirm=confirm) for each in set(partitions)]
        return self._session.run(self._ask, requests) if requests else {}

    def watch(self, partition: int, seen: Ends) -> Future[object]:
        """Return a future that is done when the ends or the leader change, or after some seconds."""

        async def change() -> object:
            if partition in self._placement.brokers.watermarks and self._lacks_replica(partition):
                return await self._await_replicas(partition, WAIT_MS_MAX * MS)
            return await self._ask([Follow(partition, seen.version, WAIT_MS_MAX)])

        return self._session.submit(change)

    async def _ask(self, requests: list[Follow]) -> dict[int, Reply]:
        asked = {x.partition: self.ask(x, _TIMEOUT_NS + x.wait_ms * MS) for x in requests}
        replies = {partition: await reply for partition, reply in asked.items()}
        again = [x for x in requests if replies[x.partition] is _MOVED]
        asked = {x.partition: self.ask(x, _TIMEOUT_NS + x.wait_ms * MS) for x in again}
        replies |= {partition: await reply for partition, reply in asked.items()}
        found = (x for x in replies if isinstance(replies[x], Ends))
        self._session.router.sequencers |= {x: self._elsewhere.get(x, self._node) for x in found}
        return replies | {
            x.partition: self._held_back(x.partition, replies[x.partition])
            for x in requests
            if not x.confirm
        }

    def _lacks_replica(self, partition: int) -> bool:
        roles, silent = self._placement.roles(partition), self._placement.brokers.sessions.silent
        return roles is not None and not set(silent).isdisjoint(roles.in_sync)

    async def _await_replicas(self, partition: int, timeout: int) -> bool:
        loop, changed = self._session.router.loop, self._placement.roles_changed
        return await loop.until(lambda: not self._lacks_replica(partition), changed, timeout)

    def _held_back(self, partition: int, reply: Reply) -> Reply:
        watermarks = self._placement.brokers.watermarks
        if not self._lacks_replica(partition):
            watermarks.pop(partition, None)
        elif isinstance(reply, Ends):
            end = max(reply.start, watermarks.setdefault(partition, reply.released))
            oldest = reply.oldest if reply.stable < end else None
            return replace(reply, released=min(end, reply.released), oldest=oldest)
        return reply

    # ---- for the thread of the session ----------------------------------------------------

    def ask(self, request: Request, timeout: int) -> LoopFuture[Reply]:
        """Ask the sequencer once. NOT_SEQUENCER means that this broker does not lead the partition."""
        loop, partition = self._session.router.loop, request.partition
        roles, sessions = self._placement.roles(partition), self._placement.brokers.sessions
        if roles is None:  # the node knows better whether it was removed
            return loop.ask(self._node, request, timeout)
        result, node = LoopFuture[Reply](), self._elsewhere.get(partition, self._node)
        if node not in sessions.registered:  # it may be frozen
            node = self._node

        def take(reply: Reply) -> None:
            if isinstance(reply, Failed):
                self._elsewhere[partition] = reply.leader or self._node
                if reply.problem in (Problem.NOT_SEQUENCER, Problem.UNREACHABLE):
                    reply = _MOVED
            else:
                self._elsewhere[partition] = node
            result.set(reply)

        if roles.leader == self._node:
            loop.ask(node, request, timeout).then(take)
        else:
            result.set(Failed(Problem.NOT_SEQUENCER, leader=max(0, roles.leader)))
        return result

    async def current(self, partition: int) -> tuple[int, int] | None:
        """Return the leader and its epoch; None if there is none, or if nobody tells at once."""
        if not self._placement.brokers.reaches(self._node):
            return None
        router = self._session.router
        router.sequencers.pop(partition, None)
        reply = await router.ask(Inspect(partition), router.loop.now, _HINT_NS)
        roles = self._placement.roles(partition)
        if isinstance(reply, PartitionReport) and roles and roles.leader != NO_LEADER:
            return roles.leader, reply.now.term
        return None

    async def hold_watermark(self, partition: int) -> None:
        """Before any batch: keep it from consumers while a follower is silent."""
        brokers, router = self._placement.brokers, self._session.router
        if not self._lacks_replica(partition):
            brokers.watermarks.pop(partition, None)
        elif partition not in brokers.watermarks and self._node not in brokers.sessions.silent:
            reply = await router.ask(Follow(partition), router.loop.now + SECOND, _HINT_NS)
            self._held_back(partition, reply)

    def require_in_sync(self, log: LogSpec, partition: int) -> None:
        """Before a batch with acks=all: raise `CodeError` if `min.insync.replicas` forbids it."""
        roles = self._placement.roles(partition)
        if roles and roles.leader == self._node and not _has_enough(log, roles):
            text = f"only {len(roles.in_sync)} of the replicas are in sync; see min.insync.replicas"
            raise CodeError(errors.NotEnoughReplicasError, text)

    async def require_disk(self, partition: int) -> None:
        """Before any batch: raise `CodeError` if this broker leads, and its disk takes no write.

        It waits only briefly, because the other requests of the connection wait behind the batch.
        """
        placement = self._placement

        def can_write() -> bool:
            return self._node not in placement.brokers.sessions.stalled

        if can_write() or ((roles := placement.roles(partition)) and roles.leader != self._node):
            return
        self.ask(Follow(partition, confirm=True), SECOND)  # a write for the fault to strike
        if not await self._session.router.loop.until(can_write, placement.roles_changed, SECOND):
            raise CodeError(errors.RequestTimedOutError, "the leader's disk does not accept writes")

    async def replicated(self, log: LogSpec, partition: int, timeout: int) -> None:
        """After a batch with acks=all: wait while a silent broker counts as in sync. Raises `CodeError`.

        As in Kafka, a leader that is replaced meanwhile refuses the batch, although the log has it.
        """
        placement = self._placement

        def is_complete() -> bool:
            roles = placement.roles(partition)
            return roles is None or (_has_enough(log, roles) and not self._lacks_replica(partition))

        def is_decided() -> bool:
            return is_complete() or self.is_replaced(partition)

        if is_complete():
            return
        if not await self._session.router.loop.until(is_decided, placement.roles_changed, timeout):
            raise CodeError(errors.RequestTimedOutError, "a replica has not confirmed the batch")
        if self.is_replaced(partition):
            raise CodeError(errors.NotLeaderForPartitionError, "the leader has changed")

    def is_replaced(self, partition: int) -> bool:
        """Tell whether this broker knows that it does not lead a partition."""
        roles = self._placement.roles(partition)
        return roles is not None and roles.leader != self._node


def _has_enough(log: LogSpec, roles: Roles) -> bool:
    return len(roles.in_sync) >= min(
        len(roles.replicas), configs.number(log, "min.insync.replicas")
    )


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
