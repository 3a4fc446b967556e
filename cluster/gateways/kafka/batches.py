"""Decodes the records that a producer sends: a batch of format 2, or a message set of format 0 or 1.

`kafka-python` has decoders too, but they decompress without a limit, and cost three times as much CPU time.

    batch      header · record …                        only the records are compressed
    record     size · attributes · time delta · offset delta · key · value · count · (name · value) …
    message    offset · size · CRC-32 · format · attributes · time (format 1) · key · value

Numbers and sizes in a record are zigzag varints. The value of a compressed message is a message set.
"""

from __future__ import annotations

import contextlib
import gzip
import io
import struct
import zlib
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

import lz4.frame
import zstandard
from kafka import errors
from kafka.codec import snappy_decode
from kafka.record.default_records import DefaultRecordBase as Format
from msgspec.structs import replace

from cluster.gateways.kafka.wire import CodeError, holder_of
from node.dlog.records import PAYLOAD_BYTES_MAX, RECORDS_MAX, TIME_ZERO, Origin, Record
from wal.checksum import crc32c

_FORMAT_AT: Final = 16
"""In a batch and in a message."""
_MESSAGE: Final = struct.Struct(">qiIbb")
_LZ4_CHECKSUM_AT: Final = 6
_OPENERS: Final[dict[int, Callable[[io.BytesIO], Any]]] = {
    Format.CODEC_GZIP: gzip.open,
    Format.CODEC_LZ4: lz4.frame.open,
    Format.CODEC_ZSTD: zstandard.open,
}
_ONE_BYTE: Final = tuple((byte >> 1) ^ -(byte & 1) for byte in range(128))
"""The varints of one byte."""


class Header(NamedTuple):
    """The fields before the records of a batch. A message set has only its codec."""

    base_offset: int = 0
    size: int = 0
    leader_epoch: int = -1
    format: int = 1
    crc: int = 0
    attributes: int = 0
    last_offset_delta: int = 0
    base_time_ms: int = 0
    max_time_ms: int = 0
    producer_id: int = -1
    producer_epoch: int = -1
    sequence: int = -1
    records: int = 0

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


def decode_batch(encoded: bytes | None) -> tuple[Header, list[Record]]:
    """Return at least one record. Raises `CodeError`."""
    try:
        if not encoded:
            raise ValueError("it is empty")
        if encoded[_FORMAT_AT] == 2:
            return _batch(encoded)
        records = list(islice(_message_set(encoded), RECORDS_MAX + 1))
        _check_count(len(records))
        return Header(attributes=encoded[_FORMAT_AT + 1] & Format.CODEC_MASK), records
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
        encoded, at = _decompressed(header.codec, encoded[at:], PAYLOAD_BYTES_MAX), 0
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


def _decompressed(codec: int, body: bytes, room: int) -> bytes:
    if codec == Format.CODEC_SNAPPY:  # it has no stream, but can only grow 22 times
        plain: bytes = snappy_decode(body) if len(body) <= room else body
    elif codec in _OPENERS:
        with _OPENERS[codec](io.BytesIO(body)) as stream:
            plain = io.BufferedReader(stream).read(room + 1)
    else:
        raise ValueError(f"unknown compression codec {codec}")
    if len(plain) > room:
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


def _message_set(body: bytes) -> Iterator[Record]:
    room = PAYLOAD_BYTES_MAX
    for version, codec, record in _messages(body):
        if not codec:
            yield record
            continue
        packed, is_old_lz4 = record.value or b"", (version, codec) == (0, Format.CODEC_LZ4)
        plain = _decompressed(codec, _mended_lz4(packed) if is_old_lz4 else packed, room)
        room -= len(plain)
        for _, inner_codec, inner in _messages(plain):
            if inner_codec:
                raise ValueError("a message is compressed twice")
            yield inner


def _messages(body: bytes) -> Iterator[tuple[int, int, Record]]:
    """Yield the format, the codec and the content of each message."""
    stream = io.BytesIO(body)

    def field() -> bytes | None:
        (size,) = struct.unpack(">i", stream.read(4))
        return None if size < 0 else stream.read(size)

    while (start := stream.tell()) < len(body):
        _, size, crc, version, attributes = _MESSAGE.unpack(stream.read(_MESSAGE.size))
        if version not in (0, 1):
            raise ValueError(f"a message has the unsupported format {version}")
        (time_ms,) = struct.unpack(">q", stream.read(8)) if version else (-1,)
        key, value = field(), field()
        if stream.tell() != start + Format.AFTER_LEN_OFFSET + size:
            raise ValueError("a message has a wrong size")
        if zlib.crc32(body[start + _FORMAT_AT : stream.tell()]) != crc:
            raise CodeError(errors.CorruptRecordError)
        yield version, attributes & Format.CODEC_MASK, Record(value, key, _stored(time_ms))


def _mended_lz4(frame: bytes) -> bytes:
    """In format 0, the checksum in the header of an LZ4 frame is wrong (KIP-57). It has only one byte."""
    for checksum in range(256):
        head = frame[:_LZ4_CHECKSUM_AT] + bytes([checksum])
        with contextlib.suppress(RuntimeError):
            lz4.frame.get_frame_info(head)
            return head + frame[len(head) :]
    return frame
