"""Answers the requests of clients and of other nodes. Each request runs as one coroutine.

A partition's *sequencer* assigns its offsets, and an *epoch* is one term of a sequencer. Records below `released`
are acknowledged, and below the *last stable offset* no transaction is open either. A *marker* ends a transaction.
"""

from collections.abc import Callable
from typing import Final

from node.dlog import messages as m
from node.dlog.ends import follow, locate
from node.dlog.handover import Handovers
from node.dlog.host import Host
from node.dlog.partition_table import PartitionTable
from node.dlog.refusals import Problem, RefusalError
from node.dlog.reporter import partition_snapshot
from node.dlog.sequencer import Sequencer
from node.dlog.storage_node import StorageNode
from node.dlog.watchdog import Watchdog
from wal.common.quantities import SECOND

_READS_PER_TURN: Final = 4


class RequestServer:
    """Passes each request to the storage, the watchdog or the partition's sequencer."""

    def __init__(
        self,
        host: Host,
        table: PartitionTable,
        storage_node: StorageNode,
        watchdog: Watchdog,
        handovers: Handovers,
    ) -> None:
        self._host = host
        self._loop = host.loop
        self._groups = table.groups
        self._sequencers = table.sequencers
        self._storage_node = storage_node
        self._watchdog = watchdog
        self._handovers = handovers
        self._waiting_reads = 0
        """How many reads are waiting in `_wait_for_turn_to_read`."""

    async def serve(self, request: m.Request, respond: Callable[[m.Reply], None]) -> None:
        """Execute a request, and call `respond` once with the reply.

        A `RefusalError` becomes a `Failed` reply that names the leader of the partition's group, so the client can
        go there.
        """
        reply: m.Reply
        try:
            if isinstance(request, m.CountUnlisted):
                reply = await self._count_unlisted()
            elif isinstance(request, m.Probe):
                storage = self._storage_node.open()
                # A probe rewrites the seal of one Raft group. Any will do, so take the first.
                reply = await storage.probe(self._groups.numbers.start, request.size)
            elif isinstance(request, m.Canvass):
                reply = await self._watchdog.reach(request)
            elif request.partition in self._storage_node.removed:
                raise RefusalError(Problem.REMOVED)
            elif isinstance(request, m.Store | m.Seal | m.Span | m.Read):
                reply = await self._ask_storage(request)
            elif isinstance(request, m.Compact):
                reply = await self._compact(request)
            elif isinstance(request, m.Locate):
                reply = await locate(self._host, self._sequencers, request)
            elif isinstance(request, m.Follow):
                reply = await follow(self._host, self._sequencers, request)
            elif isinstance(request, m.Append) and request.partition in self._host.partitions:
                reply = await self._append(request)
            else:
                reply = await self._ask_sequencer(request)
        except RefusalError as error:
            reply = m.Failed(error.problem, error.detail, self._groups.leader_of(request.partition))
        respond(reply)

    # ---- requests to the storage node -----------------------------------------------------

    async def _count_unlisted(self) -> m.Done:
        """Count the partitions that this node stores but the catalog does not list.

        If there seem to be any, first wait until this node's copy of the catalog is current, and then count again.
        """
        if self._storage_node.unlisted():
            await self._host.confirm()  # this node's catalog may only be stale
        return m.Done(len(self._storage_node.unlisted()))

    async def _ask_storage(self, request: m.Request) -> m.Reply:
        """Execute a request that reads or writes this node's copies."""
        storage = self._storage_node.open()
        group = self._groups.number_of(request.partition)
        if isinstance(request, m.Store):
            return await storage.store(group, request)
        if isinstance(request, m.Seal):
            return await storage.seal(group, request)
        if isinstance(request, m.Describe):
            found = storage.describe(request)
            if isinstance(request, m.Sync):
                await storage.sync(found.heads)
            return found
        if isinstance(request, m.Search):
            return m.Done(storage.search(request))
        assert isinstance(request, m.Read)
        await self._wait_for_turn_to_read()
        return storage.read(request)

    async def _wait_for_turn_to_read(self) -> None:
        """Spread the waiting reads over several turns, because each read may block the node for 2 ms."""
        self._waiting_reads += 1
        # Wait one turn, and one more for every `_READS_PER_TURN` reads in the queue. Each sleep lasts one turn.
        turns = self._waiting_reads // _READS_PER_TURN + 1
        for _ in range(turns):
            await self._loop.sleep(0)
        self._waiting_reads -= 1

    async def _compact(self, request: m.Compact) -> m.Done:
        """Compact this node's copies of a partition, provided that it has repaired them up to the offset."""
        known = self._host.partitions.get(request.partition)
        repair = self._storage_node.repair
        if known is None or repair is None or not known.log.compact:
            raise RefusalError(Problem.NOT_READY, "the node does not know this compacted partition")
        repaired_to = known.state.checkpoint.offset - repair.behind(known)
        if repaired_to < request.offset:
            raise RefusalError(Problem.NOT_READY, "the node has not checked all its copies yet")
        if not await self._storage_node.cleaner.compact(request.partition):
            is_full = self._storage_node.open().log.disk_full
            raise RefusalError(Problem.DISK_FULL if is_full else Problem.NOT_READY)
        return m.Done()

    # ---- requests to the sequencer --------------------------------------------------------

    async def _append(self, request: m.Append) -> m.Reply:
        """Append a batch through the partition's sequencer, and return the reply for the producer.

        Some released batches may not be durable yet, because nodes stored them with syncs turned off. Then sync
        them before acknowledging, unless syncs are still off on this node and the batch is not part of a
        transaction.
        """
        sequencer = self._sequencers.get(request.partition)
        group = self._groups.of(request.partition)
        reply = await self._handovers.append(group, sequencer, request)
        if isinstance(reply, m.Done) and sequencer and not sequencer.syncs.has(sequencer.released):
            # A transaction needs the sync, because its decision in group 0 relies on its records and markers.
            # With syncs on, every batch needs it: if a power cut takes an earlier, unsynced batch,
            # recovery ends the epoch at that hole, and drops this batch too.
            storage = self._storage_node.storage
            syncs_are_off = storage is not None and storage.log.policy.commit == "buffered"
            if request.origin.transaction or not syncs_are_off:
                await sequencer.syncs.require(sequencer.released, Problem.DEPOSED)
        return reply

    async def _ask_sequencer(self, request: m.Request) -> m.Reply:
        """Execute a query or an administrative request that only the partition's sequencer can answer."""
        sequencer = self._sequencers.get(request.partition)
        if sequencer is None:
            raise RefusalError(Problem.NOT_SEQUENCER)
        if isinstance(request, m.FindTime):
            return await self._find_time(sequencer, request)
        if isinstance(request, m.ListProducers):
            if not sequencer.knows_end:
                raise RefusalError(Problem.NOT_READY, sequencer.problem)
            return m.ProducerList(*sequencer.producers())
        if isinstance(request, m.EndEpoch):
            return await self._end_epoch(sequencer, request)
        if isinstance(request, m.Trim):
            return await self._trim(sequencer, request)
        return self._inspect(sequencer, request.partition)

    async def _find_time(self, sequencer: Sequencer, request: m.FindTime) -> m.Done:
        """Return an offset before which all records are older than the requested time."""
        offset = await sequencer.search("time_ms", request.time_ms)
        # "time_ms" covers only records, and "dated_ms" covers markers too.
        if request.with_markers:
            offset = min(offset, await sequencer.search("dated_ms", request.time_ms))
        # A reader may learn an offset only when the records below it are durable.
        await sequencer.syncs.require(offset)
        return m.Done(offset)

    async def _end_epoch(self, sequencer: Sequencer, request: m.EndEpoch) -> m.Done:
        """Execute a client's request to end the open epoch.

        With `request.drain`, first let the batches in flight finish. With `request.accept_loss`, a blocked recovery
        may continue without the nodes that have left the cluster.
        """
        if request.accept_loss:
            await self._host.confirm()  # a node that has just joined must not count as removed
        if request.drain:
            await self._host.drain(request.partition)
        sequencer.end_epoch(request)
        return m.Done()

    async def _trim(self, sequencer: Sequencer, request: m.Trim) -> m.Done:
        """Trim a partition, at most to its last stable offset. Return its new start once Raft has committed it."""
        known = self._host.partitions[request.partition]
        if request.offset > sequencer.released:
            # During a recovery `released` may still grow, so the client should try again.
            problem = Problem.BAD_REQUEST if sequencer.is_ready else Problem.NOT_READY
            raise RefusalError(problem, f"the partition ends at offset {sequencer.released}")
        # The recovery may still find the marker of the open transaction, so the stable offset is not final.
        if request.offset > sequencer.stable and not sequencer.knows_end:
            raise RefusalError(Problem.NOT_READY, sequencer.problem)
        offset = min(request.offset, sequencer.stable)
        sequencer.trim(offset)
        timeout = SECOND + self._loop.slack_ns
        if not await self._loop.until(lambda: known.state.start >= offset, known.changed, timeout):
            raise RefusalError(Problem.DEPOSED)
        return m.Done(known.state.start)

    def _inspect(self, sequencer: Sequencer, partition: int) -> m.PartitionReport:
        """Report a partition's status, its epochs, and when each phase of its sequencer began."""
        known = self._host.partitions[partition]
        group = self._groups.of(partition)
        # The election precedes the sequencer, so its start comes from Raft's note of why the last leader stopped.
        began_ns = {"electing": group.core.cause.at} | sequencer.began_ns
        snapshot = partition_snapshot(self._host, known, group, sequencer)
        return m.PartitionReport(snapshot, known.state.epochs, self._host.members, began_ns)
