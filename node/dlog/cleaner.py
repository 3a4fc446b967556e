"""Key compaction: a storage node removes a record if it has a later, released one with the same key.

Each node cleans its own copies, as in Kafka. Offsets stay. So does the last record of each key, also if it
says that the key is deleted: another node may still have an older value.

A record of a transaction replaces others only if this node has its commit marker.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from node.dlog.host import Host, Known
from node.dlog.loop import Later
from node.dlog.records import Batch, Origin, pack, unpack_records
from node.dlog.storage import Storage
from node.limits import MIB
from wal.checksum import crc32c
from wal.quantities import SECOND

KEYS_BYTES_MAX: Final = 64 * MIB
"""Memory of one pass. It compacts the newest keys that fit: about 500,000 short ones."""
_KEY_BYTES: Final = 100
_SLICE_BYTES: Final = 128 << 10
"""After so many bytes, the node does its other work. A batch counts as 2 KiB more."""


async def clean(host: Host, storage: Storage) -> None:
    """Compact and free space, for ever. A partition is due when it has grown by half of what was left."""
    due: dict[int, int] = {}
    while True:
        for partition, known in list(host.partitions.items()):
            size = known.state.checkpoint.totals.size
            if known.log.compact and size > due.get(partition, 0) and not storage.log.disk_full:
                due[partition] = size + await _compact(host, storage, known) // 2
        await storage.collect()
        await host.loop.sleep(SECOND // 4)


async def _compact(host: Host, storage: Storage, known: Known) -> int:
    """Make one pass, from the checkpoint backwards. Return how many bytes are left."""
    state, partition = known.state, known.partition.id
    keys, left, work = _Keys(), 0, 0
    written: Later[None] | None = None
    for epoch in reversed(state.epochs):
        end = epoch.limit(state.checkpoint.offset)
        for head in storage.newest_first(partition, epoch.number, end):
            batch = storage.batch(partition, head.epoch, head.offset)
            assert batch is not None, "its head is there"
            smaller = keys.without_older(batch) if head.end <= state.checkpoint.stable else batch
            assert (smaller.head.offset, smaller.head.end) == (head.offset, head.end), (
                "offsets stay"
            )
            keys.note(head.origin)
            if smaller is not batch:
                written = storage.write(smaller)
            left += smaller.head.size
            work += head.size + 2048
            if work >= _SLICE_BYTES:
                await (written or host.loop.sleep(0))
                written, work = None, 0
    await (written or host.loop.sleep(0))
    return left


class _Keys:
    """The keys that a pass has seen."""

    def __init__(self) -> None:
        self._seen: set[bytes] = set()
        self._room = KEYS_BYTES_MAX
        self._markers: dict[int, Origin] = {}
        """The next marker of each producer."""

    def note(self, origin: Origin) -> None:
        """Take the origin of the next older batch."""
        if origin.marker:
            self._markers[origin.producer] = origin

    def without_older(self, batch: Batch) -> Batch:
        """Return a batch without the records that have a successor."""
        records, removed = unpack_records(batch.payload), False
        origin = batch.head.origin
        end = self._markers.get(origin.producer, Origin())
        counts = not origin.transaction or (end.transaction, end.marker) == (
            origin.transaction,
            "commit",
        )
        for at, record in reversed(list(enumerate(records))):
            if record is None or record.key is None:
                continue
            if record.key in self._seen:
                records[at], removed = None, True
            elif counts and self._room > 0:
                self._seen.add(record.key)
                self._room -= len(record.key) + _KEY_BYTES
        if not removed:
            return batch
        payload = pack(records)
        return Batch(replace(batch.head, size=len(payload), crc=crc32c(payload)), payload)
