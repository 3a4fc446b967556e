"""The decoder of produced records, against the encoders of `kafka-python`."""

import struct

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kafka import errors
from kafka.record.default_records import DefaultRecordBase as Format

from cluster.services.kafka.batches import decode_batch
from cluster.services.kafka.wire import CodeError
from node.dlog.records import RECORDS_MAX, Record
from tests.cluster.services.kafka.batches import encoded
from wal.checksum import crc32c

FIELDS = st.none() | st.binary(max_size=8) | st.sampled_from([63, 64, 8_191, 8_192]).map(bytes)
HEADERS = st.lists(st.tuples(st.text(max_size=4), FIELDS), max_size=2).map(tuple)
RECORDS = st.builds(Record, FIELDS, FIELDS, st.integers(1, 1 << 62), HEADERS, st.just(0))


def sealed(batch):
    """Give a changed batch its size and checksum."""
    batch = bytearray(batch)
    struct.pack_into(">i", batch, 8, len(batch) - Format.AFTER_LEN_OFFSET)
    struct.pack_into(">I", batch, Format.CRC_OFFSET, crc32c(batch[Format.ATTRIBUTES_OFFSET :]))
    return bytes(batch)


def refusal_of(batch):
    with pytest.raises(CodeError) as caught:
        decode_batch(batch)
    return caught.value.kind


@settings(max_examples=40, deadline=None)
@given(st.lists(RECORDS, min_size=1, max_size=4), st.integers(0, 4))
def test_every_field_of_a_batch_comes_back(records, codec):
    assert decode_batch(encoded(records, codec=codec))[1] == records


@pytest.mark.parametrize("codec", range(5))
def test_many_records_come_back_in_every_codec(codec):
    records = [Record(b"%d" % n * 300, None if n % 2 else b"key", 5 + n) for n in range(200)]
    assert decode_batch(encoded(records, codec=codec))[1] == records


@pytest.mark.parametrize("magic", [0, 1])
def test_an_old_format_is_refused(magic):
    assert refusal_of(encoded([Record(bytes(99))], magic)) is errors.InvalidRecordError


def test_damage_is_refused():
    batch = encoded([Record(b"value", b"key", 1)])
    assert refusal_of(batch.replace(b"value", b"vague")) is errors.CorruptRecordError
    assert {refusal_of(batch[:size]) for size in range(len(batch))} == {errors.InvalidRecordError}


def test_a_batch_must_hold_exactly_its_records():
    batch = encoded([Record(b"value", b"key", 1, (("name", b"header"),))] * 2)
    wrong = [sealed(batch[:size]) for size in range(Format.HEADER_STRUCT.size, len(batch))]
    wrong += sealed(batch + b"\0"), batch + batch
    assert set(map(refusal_of, wrong)) == {errors.InvalidRecordError}


@pytest.mark.parametrize("codec", range(1, 5))
def test_a_batch_is_not_decompressed_beyond_the_limit(codec):
    with pytest.raises(CodeError, match="after decompression"):
        decode_batch(encoded([Record(bytes(6 << 20))], codec=codec))


def test_a_batch_has_a_limited_number_of_records():
    batch = encoded([Record(b"", time_ms=1)] * (RECORDS_MAX + 1))
    assert refusal_of(batch) is errors.MessageSizeTooLargeError
