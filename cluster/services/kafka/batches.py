"""Decodes the records that a producer sends. As in Kafka 4, a batch must have format 2.

`kafka-python` has a decoder too, but it decompresses without a limit, and costs three times as much CPU time.

    batch      header · record …                        only the records are compressed
    record     size · attributes · time delta · offset delta · key · value · count · (name · value) …

Numbers and sizes in a record are zigzag varints.
"""

import gzip
import io
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import lz4.frame
import zstandard
from kafka import errors
from kafka.codec import snappy_decode
from kafka.record.default_records import DefaultRecordBase as Format
from msgspec.structs import replace

from cluster.services.kafka.wire import CodeError, holder_of
from node.dlog.records import PAYLOAD_BYTES_MAX, RECORDS_MAX, TIME_ZERO, Origin, Record
from wal.checksum import crc32c

_FORMAT_AT: Final = 16
_CODEC_AT: Final = Format.ATTRIBUTES_OFFSET + 1
"""The low byte of the attributes."""
_OPENERS: Final[dict[int, Callable[[io.BytesIO], Any]]] = {
    Format.CODEC_GZIP: gzip.open,
    Format.CODEC_LZ4: lz4.frame.open,
    # Unlike the standard library, this accepts a frame that has all its records but lacks its end.
    Format.CODEC_ZSTD: zstandard.open,
}
_ONE_BYTE: Final = tuple((byte >> 1) ^ -(byte & 1) for byte in range(128))
"""The varints of one byte."""


class Header(NamedTuple):
    """The fields before the records of a batch."""

    base_offset: int
    size: int
    leader_epoch: int
    format: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_time_ms: int
    max_time_ms: int
    producer_id: int
    producer_epoch: int
    sequence: int
    records: int

    @property
    def codec(self) -> int:
        """How the records are compressed; 0: not at all."""
        return int(self.attributes & Format.CODEC_MASK)

    @property
    def is_transactional(self) -> bool:
        """Whether the batch is part of a transaction."""
        return bool(self.attributes & Format.TRANSACTIONAL_MASK)

    def origin(self) -> Origin:
        """Return who wrote the batch, without the number of its transaction. Raises `CodeError`."""
        if self.producer_id < 0 and not self.is_transactional:
            return Origin()
        holder = holder_of(self.producer_id, self.producer_epoch)
        if self.sequence < 0:
            raise CodeError(errors.InvalidRecordError, "a producer id needs a sequence number")
        return Origin(*holder, self.sequence)


def is_compressed(encoded: bytes | None) -> bool:
    """Tell whether the header of a batch names a codec. The batch may be malformed."""
    if encoded is None or len(encoded) <= _CODEC_AT:
        return False
    return bool(encoded[_CODEC_AT] & Format.CODEC_MASK)


def decode_batch(encoded: bytes | None) -> tuple[Header, list[Record]]:
    """Return at least one record. Raises `CodeError`."""
    try:
        if not encoded:
            raise ValueError("it is empty")
        if encoded[_FORMAT_AT] != 2:
            raise ValueError("it does not have format 2")
        return _batch(encoded)
    except CodeError:
        raise
    except Exception as error:  # each library for compression has errors of its own
        raise CodeError(errors.InvalidRecordError, f"a malformed batch: {error}") from None


def _batch(encoded: bytes) -> tuple[Header, list[Record]]:
    header, at = Header(*Format.HEADER_STRUCT.unpack_from(encoded)), Format.HEADER_STRUCT.size
    if header.size != len(encoded) - Format.AFTER_LEN_OFFSET:
        raise ValueError("expected exactly one complete batch per partition")
    if crc32c(memoryview(encoded)[Format.ATTRIBUTES_OFFSET :]) != header.crc:
        raise CodeError(errors.CorruptRecordError)
    if header.attributes & Format.CONTROL_MASK:
        raise ValueError("a client cannot write control records")
    _check_count(header.records)
    if header.codec:
        encoded, at = _decompressed(header.codec, encoded[at:]), 0
    records = _records(encoded, at, header.base_time_ms)
    if len(records) != header.records:
        raise ValueError(f"it declares {header.records} records, but has {len(records)}")
    if header.attributes & Format.TIMESTAMP_TYPE_MASK:
        records = [replace(each, time_ms=max(0, header.max_time_ms)) for each in records]
    return header, records


def _check_count(records: int) -> None:
    if records < 1:
        raise ValueError("it has no records")
    if records > RECORDS_MAX:
        text = f"a batch can have at most {RECORDS_MAX} records"
        raise CodeError(errors.MessageSizeTooLargeError, text)


def _decompressed(codec: int, body: bytes) -> bytes:
    if codec == Format.CODEC_SNAPPY:  # it has no stream, but can only grow 22 times
        plain: bytes = snappy_decode(body) if len(body) <= PAYLOAD_BYTES_MAX else body
    elif codec in _OPENERS:
        with _OPENERS[codec](io.BytesIO(body)) as stream:
            plain = io.BufferedReader(stream).read(PAYLOAD_BYTES_MAX + 1)
    else:
        raise ValueError(f"unknown compression codec {codec}")
    if len(plain) > PAYLOAD_BYTES_MAX:
        text = "a batch can have at most 5 MiB after decompression"
        raise CodeError(errors.MessageSizeTooLargeError, text)
    return plain


def _varint(body: bytes, at: int) -> tuple[int, int]:
    """Return a number, and the position after it."""
    if (low := body[at]) < 128:
        return _ONE_BYTE[low], at + 1
    if (high := body[at + 1]) < 128:
        return (high << 6 | (low & 127) >> 1) ^ -(low & 1), at + 2
    number = 0
    for place in range(10):
        number |= (body[at + place] & 127) << 7 * place
        if body[at + place] < 128:
            return (number >> 1) ^ -(number & 1), at + place + 1
    raise ValueError("a varint has more than ten bytes")


def _field(body: bytes, at: int) -> tuple[bytes | None, int]:
    size, at = _varint(body, at)
    return (None, at) if size < 0 else (body[at : at + size], at + size)


def _stored(time_ms: int) -> int:
    """Return `Record.time_ms` for a timestamp of Kafka, where a negative one means "none"."""
    return max(0, time_ms) if time_ms else TIME_ZERO


def _records(body: bytes, at: int, base_time_ms: int) -> list[Record]:
    """This loop is most of the CPU time of a broker that takes records. So it avoids calls."""
    records: list[Record] = []
    for _ in range(RECORDS_MAX):
        size, at = _varint(body, at)
        end = at + size
        time_ms, at = _varint(body, at + 1)
        time_ms += base_time_ms
        while body[at] > 127:  # the log numbers the records itself
            at += 1
        if body[at + 1] == 1:
            key, at = None, at + 2
        else:
            key, at = _field(body, at + 1)
        size, at = _varint(body, at)
        value = None
        if size >= 0:
            value = body[at : at + size]
            at += size
        headers, at = _headers(body, at) if body[at] else ((), at + 1)
        if at != end:
            raise ValueError(f"record {len(records)} has a wrong size")
        records.append(Record(value, key, time_ms if time_ms > 0 else _stored(time_ms), headers))
        if at >= len(body):
            break
    if at != len(body):
        raise ValueError("it does not end with a record")
    return records


def _headers(body: bytes, at: int) -> tuple[tuple[tuple[str, bytes | None], ...], int]:
    count, at = _varint(body, at)
    if count < 0:
        raise ValueError(f"a record has an invalid header count of {count}")
    headers = []
    for _ in range(count):
        name, at = _field(body, at)
        value, at = _field(body, at)
        if name is None:
            raise ValueError("a header has no name")
        headers.append((name.decode(), value))
    return tuple(headers), at
