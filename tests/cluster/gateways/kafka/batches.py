"""Record batches and error codes of Produce."""

from __future__ import annotations

from kafka import errors
from kafka.record.memory_records import MemoryRecordsBuilder

NOT_LEADER = errors.NotLeaderForPartitionError.errno


def plain(value=b"value", keys=(b"key",), magic=2, codec=0):
    """Return a batch without a producer id."""
    builder = MemoryRecordsBuilder(magic, codec, 1 << 30)
    for key in keys:
        builder.append(1, key, value)
    builder.close()
    return bytes(builder.buffer())
