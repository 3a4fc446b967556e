"""Finds, fetches and stores the copies of batches. Consumers, sequencers, recovery and repair all use this.

A request always names the epoch and the offsets that the log has from it. So a storage node that has missed
a closing record cannot hand out a batch which that record excludes.

A *head* is the metadata of a batch, and a *holder* is a node that stores the batch. An *epoch* is the period of one
sequencer, the node that assigns offsets. A *span* is a range of offsets in one epoch. A *stretch* lists the batches
and the gaps of such a range in the order of their offsets.
"""

from collections.abc import Iterable, Mapping, Sequence, Set
from itertools import islice
from typing import Final

import msgspec

from node.dlog.loop import Loop, Replies, only
from node.dlog.messages import HEADS_MAX, Batches, Describe, Done, Heads, Read, Reply, Store
from node.dlog.records import Batch, Head
from node.limits import MIB

READ_BYTES: Final = 2 * MIB
"""A fetch ends with the batch that reaches this size."""


class Found(msgspec.Struct, frozen=True):
    """A batch, and the nodes that have it. The fastest one comes first."""

    head: Head
    holders: list[int]

    @property
    def end(self) -> int:
        """The offset after it."""
        return self.head.end


class Gap(msgspec.Struct, frozen=True):
    """Offsets that none of the answers has."""

    start: int
    end: int
    trimmed_to: int
    """One of the nodes knows that the offsets below this are trimmed."""


def merge(answers: Mapping[int, Heads], start: int, end: int) -> list[Found | Gap]:
    """Combine the nodes' heads into consecutive batches and gaps, from `start` to `end`.

    If an answer was cut short, the result ends there too, because that node may have further batches.
    """
    end = min([end, *(answer.heads[-1].end for answer in answers.values() if answer.more)])
    found: dict[int, Found] = {}
    for node, answer in answers.items():
        for head in answer.heads:
            found.setdefault(head.offset, Found(head, [])).holders.append(node)
    trimmed_to = max((answer.trimmed_to for answer in answers.values()), default=0)
    stretch: list[Found | Gap] = []
    for offset in sorted(offset for offset in found if offset < end):
        if offset > start:
            stretch.append(Gap(start, offset, trimmed_to))
        stretch.append(found[offset])
        start = found[offset].end
    return [*stretch, Gap(start, end, trimmed_to)] if start < end else stretch


async def survey(
    loop: Loop, nodes: Iterable[int], span: Describe, timeout: int, copies: int = 1
) -> tuple[list[Found | Gap], set[int]]:
    """Ask `nodes` which batches of a span they store. Return the batches and gaps, and the nodes that answered.

    Stop waiting for slow nodes once no gap is left and every batch has at least `copies` holders. An answer has a
    limited length, so the result may cover only the beginning of the span.
    """

    def stretch(replies: Replies) -> list[Found | Gap]:
        return merge(only(Heads, replies), span.start, span.end)

    def is_whole(replies: Replies) -> bool:
        return all(
            isinstance(part, Found) and len(part.holders) >= copies for part in stretch(replies)
        )

    replies = await loop.ask_all(nodes, span, timeout, is_whole)
    return stretch(replies), set(only(Heads, replies))


async def fetch(loop: Loop, wanted: Sequence[Found], timeout: int) -> list[Batch]:
    """Read a prefix of the wanted batches, each from its fastest holder. They must be from one epoch.

    The prefix ends at `READ_BYTES`, or before the first batch that does not arrive. So it may be empty.
    """
    offsets_by_node: dict[int, list[int]] = {}
    size = 0
    for found in islice(wanted, HEADS_MAX):
        offsets_by_node.setdefault(found.holders[0], []).append(found.head.offset)
        size += found.head.size
        if size >= READ_BYTES:
            break
    first = wanted[0].head
    # The average size of a reply. On emulated hardware, it extends the timeout.
    reply_bytes = size // len(offsets_by_node)
    reads = [
        loop.ask(node, Read(first.partition, first.epoch, offsets), timeout, reply_bytes)
        for node, offsets in offsets_by_node.items()
    ]
    received: dict[int, Batch] = {}
    for read in reads:
        reply = await read
        if isinstance(reply, Batches):
            received |= _intact_batches(reply)
    batches = []
    for found in wanted:
        batch = received.get(found.head.offset)
        # After a restore, another batch may have the same epoch and offset. Its totals differ.
        if batch is None or batch.head.totals != found.head.totals:
            break
        batches.append(batch)
    return batches


def _intact_batches(reply: Batches) -> dict[int, Batch]:
    """Cut a reply into its batches, by offset. Leave out those with a wrong checksum."""
    batches = {}
    rest = memoryview(reply.payload)
    for head in reply.heads:
        payload = rest[: head.size]
        rest = rest[head.size :]
        if head.matches(payload):
            batches[head.offset] = Batch(head, payload)
    return batches


async def store(
    loop: Loop,
    nodes: Set[int],
    request: Store,
    needed: int,
    timeout: int,
    *,
    late: set[int] | None = None,
) -> Replies:
    """Send a batch to nodes. Wait until it is durable on `needed` of them, or all have answered.

    A node that confirms it after the timeout is added to `late`. With a very slow disk, every attempt is late.
    """

    def take_late(node: int, reply: Reply) -> None:
        # Compare the exact type, because the subclass `Buffered` means that the copy is not durable yet.
        if late is not None and type(reply) is Done:
            late.add(node)

    return await loop.ask_all(
        nodes, request, timeout, lambda replies: len(only(Done, replies)) >= needed, late=take_late
    )
