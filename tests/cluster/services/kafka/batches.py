"""Record batches and error codes of Produce."""

from kafka import errors
from kafka.record.memory_records import MemoryRecordsBuilder

from node.dlog.records import Record

NOT_LEADER = errors.NotLeaderForPartitionError.errno


def encoded(records, magic=2, codec=0):
    builder = MemoryRecordsBuilder(magic, codec, 1 << 30)
    for each in records:
        builder.append(each.time_ms, each.key, each.value, list(each.headers))
    builder.close()
    return bytes(builder.buffer())


def plain(value=b"value", keys=(b"key",), magic=2, codec=0, time_ms=1):
    """Return a batch without a producer id."""
    return encoded([Record(value, key, time_ms) for key in keys], magic, codec)
