"""Records, and the batches in which they travel and are stored.

A producer encodes the *payload* of a batch once. The sequencer adds a *head*. Both are on disk, so never
change the order of their fields; only add fields that have a default.

    payload    u32 length · msgpack [record, …]        nil stands for a record that compaction has removed

Heads from before version 3 of `CLUSTER.json` lack `codec`, and totals from before version 7 lack `behind_ms`.
"""

from collections.abc import Sequence
from typing import Annotated, Final, Literal

import msgspec

from node.limits import MIB
from node.raft.types import Buffer
from wal.checksum import crc32c

RECORD_BYTES_MAX: Final = 4 * MIB
PAYLOAD_BYTES_MAX: Final = RECORD_BYTES_MAX + MIB
RECORDS_MAX: Final = 1 << 15
"""Records in one batch. A sequencer checks them in 5 ms."""
SEQUENCES: Final = 1 << 31
"""The sequence of a producer begins again at 0 here, as in Kafka."""
TIME_ZERO: Final = -1
"""How a record from Kafka's clients stores the Unix time 0, because 0 means "no time" here."""
_LENGTH_BYTES: Final = 4

Natural = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
Nodes = tuple[int, ...]
Marker = Literal["", "commit", "abort"]


class Value(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """Encoded as a msgpack array of its fields."""


class Record(Value, frozen=True):
    """What a producer writes. In a compacted log, the value None says that the key is deleted."""

    value: bytes | None
    key: bytes | None = None
    time_ms: Annotated[int, msgspec.Meta(ge=TIME_ZERO, le=(1 << 63) - 1)] = 0
    """Unix time. 0: the time of the append."""
    headers: tuple[tuple[str, bytes | None], ...] = ()
    schema: Natural = 0
    """An id of the schema registry; 0: none."""


class Origin(Value, frozen=True):
    """Who wrote a batch. With `producer` 0, the sequencer cannot recognise a duplicate."""

    producer: Natural = 0
    epoch: Natural = 0
    """The producer's own epoch. A higher one fences the lower ones."""
    sequence: Natural = 0
    """How many records the producer has written to this partition before, in this epoch."""
    transaction: Natural = 0
    """The number of the producer's transaction; 0: none."""
    marker: Marker = ""
    """If it is set, the batch ends that transaction. It takes an offset, but no consumer gets it."""


class Totals(Value, frozen=True):
    """Figures of a partition up to some offset. They never fall, so a binary search can use them."""

    size: int = 0
    """Bytes of all payloads."""
    appended_ms: int = 0
    """Unix time of the last append, by the clocks of the sequencers."""
    time_ms: int = 0
    """The highest time of a record."""
    behind_ms: int = 0
    """How far `dated_ms` is behind `appended_ms`. Unlike the others, it may fall."""

    @property
    def dated_ms(self) -> int:
        """The highest time of a record or a marker. A batch that lacks `behind_ms` counts with its arrival."""
        return self.appended_ms - self.behind_ms


class Head(Value, frozen=True):
    """What the sequencer has decided about a batch. In one epoch, it gives an offset only once."""

    partition: int
    epoch: int
    offset: int
    count: int
    copyset: Nodes
    released: int
    """All lower offsets had W durable copies when this batch was numbered."""
    totals: Totals
    """With this batch."""
    origin: Origin
    size: int
    crc: int
    """CRC-32C of the payload, which has `size` bytes."""
    codec: int = 0
    """Kafka's attributes for its consumers: the compression, plus 8 for LogAppendTime. The payload is not compressed."""

    @property
    def end(self) -> int:
        """The offset after the last record."""
        return self.offset + self.count

    def matches(self, payload: Buffer) -> bool:
        """Tell whether a payload is the undamaged one of this head."""
        return len(payload) == self.size and crc32c(payload) == self.crc


class Batch(msgspec.Struct, frozen=True):
    """Records with consecutive offsets. They are stored together or not at all."""

    head: Head
    payload: Buffer


_ENCODER: Final = msgspec.msgpack.Encoder()
_RECORDS: Final = msgspec.msgpack.Decoder(
    Annotated[list[Record | None], msgspec.Meta(min_length=1, max_length=RECORDS_MAX)]
)
_HEAD: Final = msgspec.msgpack.Decoder(Head)


def pack(content: Sequence[Record | None] | Head) -> bytearray:
    """Encode a batch's records, or its head, as a u32 length followed by msgpack.

    The write-ahead log frames its entries in the same way, so its tools can read the result as one entry.
    """
    packed = bytearray(_LENGTH_BYTES)
    _ENCODER.encode_into(content, packed, _LENGTH_BYTES)
    packed[:_LENGTH_BYTES] = (len(packed) - _LENGTH_BYTES).to_bytes(_LENGTH_BYTES, "little")
    return packed


def unpack_records(payload: Buffer) -> list[Record | None]:
    """Decode a payload. Raises ValueError."""
    view = memoryview(payload)
    if int.from_bytes(view[:_LENGTH_BYTES], "little") != len(view) - _LENGTH_BYTES:
        raise ValueError("the payload does not begin with its length")
    try:
        records: list[Record | None] = _RECORDS.decode(view[_LENGTH_BYTES:])
    except msgspec.DecodeError as error:
        raise ValueError(f"a malformed payload: {error}") from None
    return records


def unpack_head(packed: Buffer) -> Head:
    """Decode a head that this node has stored."""
    return _HEAD.decode(memoryview(packed)[_LENGTH_BYTES:])
