"""The batches for consumers, read by the decoder of kafka-python."""

import pytest
from kafka.record.memory_records import MemoryRecords

from cluster.client.dlog.reader import entries_of
from cluster.services.kafka.batches import decode_batch
from cluster.services.kafka.encoding import encode_batch
from cluster.services.sql.rows import base_rows
from node.dlog.records import Batch, Head, Origin, Record, Totals, pack
from tests.cluster.services.kafka.batches import encoded

EPOCH, FIRST, APPENDED_MS = 7, 100, 555


def decoded(records, start=0, codec=0):
    head = Head(
        0, EPOCH, FIRST, len(records), (1,), 0, Totals(0, APPENDED_MS), Origin(), 0, 0, codec
    )
    batches = list(MemoryRecords(encode_batch(Batch(head, pack(records)), start)))
    assert all(x.validate_crc() and x.leader_epoch == EPOCH for x in batches)
    assert all(x.compression_type == (0 if x.is_control_batch else codec) for x in batches)
    assert batches[-1].next_offset == head.end
    return [x for batch in batches if not batch.is_control_batch for x in batch]


def test_every_field_arrives():
    headers = (("näme", b"v" * 200), ("null", None), ("", b""))
    records = [
        Record(bytes(size), b"k" * size, time_ms, headers[: size % 4])
        for size in (0, 63, 64, 8_191, 8_192, 1 << 20)
        for time_ms in (1 << 40, 1, (1 << 63) - 1)
    ]
    records += [Record(None, None, 5)] * 70
    assert [
        Record(x.value, x.key, x.timestamp, tuple(x.headers)) for x in decoded(records)
    ] == records


@pytest.mark.parametrize(("start", "offsets"), [(0, [101, 103]), (102, [103]), (104, [])])
@pytest.mark.parametrize("codec", range(5))
def test_compacted_records_leave_gaps(start, offsets, codec):
    got = decoded([None, Record(b"a"), None, Record(b"b"), None], start, codec)
    assert [(x.offset, x.timestamp) for x in got] == [(x, APPENDED_MS) for x in offsets]


def test_the_timestamp_0_comes_back_and_a_missing_one_becomes_the_time_of_the_append():
    _, records = decode_batch(encoded([Record(b"v", None, x) for x in (0, 1, -1)]))
    head = Head(0, EPOCH, FIRST, 3, (1,), 0, Totals(0, APPENDED_MS), Origin(), 0, 0)
    batch, times = Batch(head, pack(records)), [0, 1, APPENDED_MS]
    assert [x.timestamp for x in decoded(records)] == times
    assert [x.time_ms for x in entries_of(batch, 0)] == times
    assert base_rows([batch], 0).column(2).cast("int64").to_pylist() == times
