"""Encodes the batches that a consumer gets: format 2, in the codec of their head, and without a producer id.

The builder of `kafka-python` costs about a third more CPU time, and this is most of the work of a fetch.
"""

import gzip
import struct
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Final

import lz4.frame
import zstandard
from kafka.codec import snappy_encode
from kafka.record.default_records import DefaultRecordBase as Format

from node.dlog.records import TIME_ZERO, Batch, Record, unpack_records
from wal.checksum import crc32c

_PLACE: Final = struct.Struct(">qiibI")
"""First offset, size of the rest, leader epoch, format, and the checksum of what follows."""
_CONTENT: Final = struct.Struct(">hiqqqhii")
"""Attributes, last offset delta, first and highest time, producer id, its epoch, sequence, and records."""
_COMMIT: Final = Record(bytes(6), struct.pack(">hh", 0, 1))
_NULL: Final = b"\x01"
_COMPRESSORS: Final[dict[int, Callable[[bytes], bytes]]] = {
    Format.CODEC_GZIP: partial(gzip.compress, compresslevel=6, mtime=0),
    Format.CODEC_SNAPPY: snappy_encode,
    # Java's client cannot read linked blocks.
    Format.CODEC_LZ4: partial(lz4.frame.compress, block_linked=False, store_size=False),
    Format.CODEC_ZSTD: zstandard.compress,
}


def encode_batch(batch: Batch, start: int) -> bytes:
    """Encode a batch from an offset on. A consumer continues at its end, whatever compaction has removed."""
    head = batch.head
    base = max(start, head.offset)
    records = unpack_records(batch.payload)[base - head.offset :]
    while records and records[-1] is None:  # some clients continue after the last record
        records.pop()
    place = base, head.epoch
    encoded = _batch(place, head.codec, records, head.totals.appended_ms) if records else b""
    is_whole = base + len(records) == head.end
    return encoded if is_whole else encoded + encode_skip(head.end - 1, head.epoch)


def encoded_size(records: Sequence[Record], codec: int) -> int:
    """Return the bytes of these records as one batch."""
    return len(_batch((0, 0), codec, records, 0))


def encode_skip(offset: int, epoch: int) -> bytes:
    """Encode a control batch. A consumer continues behind it, also if it got no record before it."""
    return _batch((offset, epoch), Format.CONTROL_MASK, [_COMMIT], 0)


def _batch(
    place: tuple[int, int], attributes: int, records: Sequence[Record | None], default_ms: int
) -> bytes:
    times = [x.time_ms or default_ms for x in records if x is not None]
    if TIME_ZERO in times:
        times = [max(0, each) for each in times]
    first_ms, each_ms = times[0], iter(times)
    pieces = [
        _CONTENT.pack(attributes, len(records) - 1, first_ms, max(times), -1, -1, -1, len(times))
    ]
    for delta, record in enumerate(records):
        if record is not None:
            key, value = record.key, record.value
            before = b"\0%b%b%b%b" % (
                _varint(next(each_ms) - first_ms),
                _varint(delta),
                _NULL if key is None else _varint(len(key)) + key,
                _NULL if value is None else _varint(len(value)),
            )
            value, after = value or b"", _headers(record) if record.headers else b"\0"
            pieces += _varint(len(before) + len(value) + len(after)), before, value, after
    if codec := attributes & Format.CODEC_MASK:
        pieces[1:] = [_COMPRESSORS[codec](b"".join(pieces[1:]))]
    content = b"".join(pieces)
    size = _PLACE.size + len(content) - Format.AFTER_LEN_OFFSET
    return _PLACE.pack(place[0], size, place[1], 2, crc32c(content)) + content


def _headers(record: Record) -> bytes:
    fields = (x for name, value in record.headers for x in (name.encode(), value))
    encoded = (_NULL if x is None else _varint(len(x)) + x for x in fields)
    return _varint(len(record.headers)) + b"".join(encoded)


@lru_cache(1 << 14)
def _varint(number: int) -> bytes:
    """Encode with zigzag, seven bits to a byte."""
    rest, encoded = (number << 1) ^ (number >> 63), bytearray()
    while rest > 127:
        encoded.append(rest & 127 | 128)
        rest >>= 7
    return bytes((*encoded, rest))
