"""Finds the end of an epoch whose sequencer is gone (after LogDevice, docs/Recovery.md).

1. Seal storage nodes until the others have no write quorum. Now the old sequencer can acknowledge nothing
   that the sealed nodes do not have.
2. The epoch ends at the first offset that no sealed node has. Nothing behind it was acknowledged, because a
   sequencer acknowledges in order.
3. Give each batch before that end W durable copies, because consumers will soon see it.

An interrupted recovery does no harm. It has only copied batches, and an offset has only one batch in an
epoch. Two recoveries may find different ends, but Raft commits only one closing record.

The *sequencer* assigns a partition's offsets, and an *epoch* is its term in that role. A *sealed* node refuses its
writes. A *head* is the metadata of a batch; `head.released` is an offset below which all batches are known to have
W durable copies. The *tail* is the batches after the last checkpoint that stay in the epoch.
"""

from collections.abc import Mapping

from node.dlog import copies
from node.dlog.copies import Found, Gap
from node.dlog.epochs import Epoch
from node.dlog.host import Host, names
from node.dlog.loop import Replies, growing_timeouts, only
from node.dlog.messages import Done, Failed, Heads, Seal, Store
from node.dlog.records import Batch


class Recovery:
    """The recovery of one epoch, from the checkpoint at `start` on, by the leader of `term`."""

    def __init__(self, host: Host, partition: int, term: int, epoch: Epoch, start: int) -> None:
        assert epoch.end is None, "a closed epoch never changes"
        assert term > epoch.number, "only a higher term fences the old sequencer"
        assert start >= epoch.start, "the opening of an epoch writes a checkpoint"
        self.problem = ""
        self.accepts_loss = False
        """Whether nodes that have left the cluster count as sealed and empty."""
        self._host = host
        self._seal = Seal(partition, term, epoch.number, start)
        """The request that seals a storage node. It also holds the partition, our term and the start offset."""
        self._placement = epoch.placement

    async def seal(self) -> dict[int, Heads]:
        """Seal storage nodes until the others have no write quorum (step 1). Return the heads on each sealed node.

        It retries without a time limit.
        """
        loop = self._host.loop
        nodes = set(self._placement.nodes)
        sealed: dict[int, Heads] = {}

        def is_enough(replies: Replies) -> bool:
            """Tell whether the sealed nodes, including those in `replies`, leave the others without a write quorum."""
            # If the operator accepts a loss, the nodes that have left the cluster count as sealed.
            given_up = nodes - set(self._host.members) if self.accepts_loss else ()
            return self._placement.can_seal({*sealed, *only(Heads, replies), *given_up})

        timeouts = growing_timeouts()
        while True:
            timeout = next(timeouts)
            replies = await loop.ask_all(nodes - set(sealed), self._seal, timeout, is_enough)
            sealed |= only(Heads, replies)
            # `sealed` already includes the new replies.
            if is_enough({}):
                self.problem = ""
                return sealed
            self.problem = f"epoch {self._seal.epoch} is not sealed on {names(nodes - set(sealed))}"
            # If even all current members would not suffice, only the operator can unblock the recovery.
            if not self._placement.can_seal({*sealed, *self._host.members}):
                self.problem += (
                    "; to continue without removed nodes: raftdeck dlog seal LOG --accept-loss"
                )
            # Refusals arrive at once, so pause before the retry. The pause grows with the timeout.
            await loop.sleep(timeout // 16)

    def tail(self, sealed: Mapping[int, Heads]) -> list[Found]:
        """Return the batches that stay in the epoch: those before the first gap (step 2).

        A gap that is known to be released is lost data. It does not end the epoch, and consumers report it.

        With `accepts_loss`, no gap ends the epoch, so every batch that was found stays.
        """
        assert self.accepts_loss or self._placement.can_seal(sealed.keys()), "the seal comes first"
        heads = [head for answer in sealed.values() for head in answer.heads]
        released = max((head.released for head in heads), default=0)
        end = max((head.end for head in heads), default=0)
        kept = []
        for part in copies.merge(sealed, self._seal.start, end):
            if not isinstance(part, Gap):
                kept.append(part)
            elif part.start >= released and not self.accepts_loss:
                break
        return kept

    async def complete(self, tail: list[Found], timeout: int) -> bool:
        """Copy each batch of the tail until W nodes hold it, or all members if there are fewer (step 3).

        Return False if a batch cannot be fetched from its holder. The caller then begins the recovery again.
        """
        released = max((found.head.released for found in tail), default=0)
        quorum = min(self._placement.replication.w, len(self._host.members))
        # Batches below `released` already had their W copies. Of the others, take those that have too few holders.
        weak = [found for found in tail if found.end > released and len(found.holders) < quorum]
        while weak:
            batches = await copies.fetch(self._host.loop, weak, timeout)
            if not batches:
                return False
            for batch in batches:
                await self._copy(batch, set(weak.pop(0).holders), quorum)
        return True

    async def _copy(self, batch: Batch, holders: set[int], quorum: int) -> None:
        """Send a batch to further nodes until `quorum` nodes hold it, and add them to `holders`.

        The first attempt uses the live nodes of the batch's own copyset, and later attempts use all members. The
        quorum is capped at the number of members. This retries without a time limit, and reports failures in
        `problem`.
        """
        host = self._host
        head = batch.head
        request = Store(head.partition, self._seal.term, head, batch.payload)
        nodes = set(head.copyset) & host.liveness.up()
        for timeout in growing_timeouts():
            # Read the members in each attempt, because the cluster may shrink meanwhile.
            needed = min(quorum, len(host.members)) - len(holders)
            replies = await copies.store(
                host.loop, nodes - holders, request, needed, timeout, late=holders
            )
            holders |= set(only(Done, replies))
            if len(holders) >= min(quorum, len(host.members)):
                self.problem = ""
                return
            for node, failure in only(Failed, replies).items():
                self.problem = f"offset {head.offset} needs {quorum} copies; n{node}: {failure}"
            nodes = set(host.members)
            await host.loop.sleep(timeout // 16)
