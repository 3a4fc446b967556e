"""Encodes Arrow's batches as Flight's message `FlightData`. pyarrow encodes and decodes all its other messages.

It is a protocol buffer with two fields of bytes: the header of one message of Arrow's IPC format, and its body.
"""

import json
from collections.abc import Iterator, Sequence
from typing import Final

import pyarrow as pa

from cluster.services.flight.buffers import compacted
from cluster.services.flight.failures import exceeded
from cluster.services.flight.limits import ROW_BYTES_MAX
from node.limits import MIB

BATCH_BYTES_MAX: Final = MIB
"""A larger batch is split, down to single rows. gRPC's clients accept messages of 4 MiB by default."""
_GROWTH_MAX: Final = 1.1
_HEADER, _BODY = 2, 1000
_HAS_LENGTH: Final = 2


def with_warnings(schema: pa.Schema, warnings: Sequence[str]) -> pa.Schema:
    """Put the warnings of a stream into its schema, which every client gets before the first row."""
    return schema.with_metadata({"warnings": json.dumps(warnings)}) if warnings else schema


def schema_message(schema: pa.Schema) -> bytes:
    """Return the first message of a stream."""
    return _encoded(pa.ipc.read_message(schema.serialize()))


def batch_messages(batch: pa.RecordBatch) -> Iterator[bytes]:
    """Yield the messages for a batch, each part behind its dictionaries. Raises `CallError`."""
    for part in _parts(_compacted(batch)):
        if part.nbytes > ROW_BYTES_MAX:
            limit = f"the limit is {ROW_BYTES_MAX // MIB} MiB"
            raise exceeded(f"a row of the result has {part.nbytes // MIB:,} MiB, and {limit}")
        yield from _messages(part)


def _parts(batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
    """Halve a large batch, unless its rows share so much that the halves would repeat it."""
    if batch.nbytes > BATCH_BYTES_MAX and (half := len(batch) // 2):
        first, second = _compacted(batch[:half]), _compacted(batch[half:])
        if (
            first.nbytes + second.nbytes < batch.nbytes * _GROWTH_MAX
            or batch.nbytes > ROW_BYTES_MAX
        ):
            yield from _parts(first)
            yield from _parts(second)
            return
    yield batch


def _compacted(batch: pa.RecordBatch) -> pa.RecordBatch:
    return pa.RecordBatch.from_arrays([*map(compacted, batch.columns)], schema=batch.schema)


def _messages(batch: pa.RecordBatch) -> Iterator[bytes]:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, batch.schema) as writer:
        writer.write_batch(batch)
    messages = pa.ipc.MessageReader.open_stream(sink.getvalue())
    yield from (_encoded(each) for each in messages if each.type != "schema")


def _encoded(message: pa.Message) -> bytes:
    parts = []
    for number, content in ((_HEADER, message.metadata), (_BODY, message.body)):
        if content is not None and content.size:
            parts += [_varint(number << 3 | _HAS_LENGTH), _varint(content.size), content]
    return b"".join(parts)


def _varint(number: int) -> bytes:
    return (
        bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)
    )
