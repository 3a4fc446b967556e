"""Finds, fetches and stores the copies of batches. Consumers, sequencers, recovery and repair all use this.

A request always names the epoch and the offsets that the log has from it. So a storage node that has missed
a closing record cannot hand out a batch which that record excludes.
"""

from __future__ import annotations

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
    """Say what is where, from `start` on, as far as all answers reach."""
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
    """Find the first batches of a span. Also return which nodes have answered.

    It waits for slow nodes only while a batch has fewer than `copies`.
    """

    def stretch(replies: Replies) -> list[Found | Gap]:
        return merge(only(Heads, replies), span.start, span.end)

    def is_whole(replies: Replies) -> bool:
        return all(isinstance(x, Found) and len(x.holders) >= copies for x in stretch(replies))

    replies = await loop.ask_all(nodes, span, timeout, is_whole)
    return stretch(replies), set(only(Heads, replies))


async def fetch(loop: Loop, wanted: Sequence[Found], timeout: int) -> list[Batch]:
    """Return the first of some batches of one epoch. Return none if the first holder fails."""
    offsets: dict[int, list[int]] = {}
    size, first = 0, wanted[0].head
    for found in islice(wanted, HEADS_MAX):
        offsets.setdefault(found.holders[0], []).append(found.head.offset)
        size += found.head.size
        if size >= READ_BYTES:
            break
    reads = {node: Read(first.partition, first.epoch, its) for node, its in offsets.items()}
    got: dict[int, Batch] = {}
    for asked in [
        loop.ask(node, read, timeout, size // len(reads)) for node, read in reads.items()
    ]:
        reply = await asked
        if isinstance(reply, Batches):
            rest = memoryview(reply.payload)
            for head in reply.heads:
                payload, rest = rest[: head.size], rest[head.size :]
                if head.matches(payload):
                    got[head.offset] = Batch(head, payload)
    batches = []
    for found in wanted:
        batch = got.get(found.head.offset)
        if batch is None or batch.head.totals != found.head.totals:  # another one, after a restore
            break
        batches.append(batch)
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
        if late is not None and type(reply) is Done:  # not `Buffered`
            late.add(node)

    return await loop.ask_all(
        nodes, request, timeout, lambda replies: len(only(Done, replies)) >= needed, late=take_late
    )
