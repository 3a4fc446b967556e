"""What a Raft log syncs even while syncs are off. Only the writes of clients may be lost then.

Nodes and tools give up durable data because Raft has committed something: a node retires, a storage node deletes
records, the archiver trims a log. That must never be undone by a power cut. So a node syncs these writes before it
reports them as stored, and they are durable on a majority when they commit:

* A term, a vote or a membership, with the entries that come with it.
* The first entry of a term. It commits earlier entries, which another leader could overwrite without it (Raft §5.4.2).
* All entries of the partitions' groups: epochs, checkpoints and trims.
* The reserved keys (`node.kv.reserved`).

The end of a lease is not synced, although it deletes such keys. If it is lost, the lease only expires again, and
whatever relies on it comes later in the same log.

`node.dlog.syncs` does the same for records.
"""

from __future__ import annotations

from collections.abc import Container

from node.kv.reserved import find_reserved
from node.limits import BATCH_BODY_BYTES_MAX
from node.ports import GroupWrite
from node.raft.types import Batch
from wal.compression import codec_of, decompress
from wal.frame import flags_of


def needs_sync(write: GroupWrite, last_term: int, always: Container[int]) -> bool:
    """Tell whether a write must be synced. `last_term` is that of its group's batch before it."""
    if write.hard_state is not None or write.group in always:
        return True
    if write.append and write.append[-1].meta.term != last_term:
        return True
    return any(map(_has_own_key, write.append))


def _has_own_key(batch: Batch) -> bool:
    """Searching is faster than decoding the entries. A value with such a text only costs a sync."""
    body = batch.body
    if flags := flags_of(batch.header):
        body = decompress(codec_of(flags), body, BATCH_BODY_BYTES_MAX)
    return find_reserved(body) is not None
