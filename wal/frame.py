"""Record headers and the node-local frames around them: bytes on disk, pure functions.

A record is a 64-byte header and a body. A batch record is encoded once by a Raft leader and goes
verbatim over the wire and into every log; the frame prefix is local to one log. All little endian.

    record header (64 bytes)                      frame prefix (32 bytes)
     0  4 magic "RDB1"     32  8 leader_time_ms     0  8 segment_uid
     4  1 version          40  4 payload_len        8  8 sequence
     5  1 kind             44  4 payload_crc       16  8 durable_pos
     6  2 flags            48  8 reserved (0)      24  4 frame_len (96 + payload_len)
     8  4 group            56  4 reserved (0)      28  4 frame_crc (0..27, header 0..59)
    12  4 count            60  4 header_crc
    16  8 term                                    then header, body, zeros to a multiple of 8
    24  8 base_index

The frame CRC covers the prefix and the header. The body has its own CRC in the header, so each node passes
over the payload only once. The frame CRC leaves out the header's own CRC. All bytes that end in their own
CRC-32C have the same CRC-32C, so with it the prefix would match any valid header, as it did in format 1.

    kind          term                base_index               body
    BATCH         its term            its first index          `count` u32 lengths, then the entries
    HARD_STATE    the current term    0                        u64 vote, then the group's configuration
    TRUNCATE      0                   the first index removed  none
    RELEASE       that of the index   the last index released  none
    CHECKPOINT    0                   the segment number       see `wal.segment`
    SEAL, OPEN    0                   0                        none

A node's configuration has, for each membership change: u64 index, u64 term, u32 length, and the membership.
The low four bits of `flags` name the codec: 0 none, 1 lz4, 2 zstd (`wal.compression`).

A segment is one file of the log. `segment_uid` is a random number for each use of such a file, so that leftover
frames in a reused file are recognised. `durable_pos` says how far the log was durable when the frame was built.
"""

from collections.abc import Sequence
from enum import IntEnum
from struct import Struct, error, unpack_from
from typing import Final, NamedTuple

import msgspec

from wal.arguments import as_bytes, as_bytes_list, as_stable, as_unsigned, wrong_type
from wal.checksum import Checksum, crc32c
from wal.errors import FrameError, OtherFormatError, RecordTooLargeError

Buffer = bytes | bytearray | memoryview

MAGIC: Final = 0x3142_4452
VERSION: Final = 2
HEADER_BYTES: Final = 64
PREFIX_BYTES: Final = 32
FRAME_BYTES_MIN: Final = PREFIX_BYTES + HEADER_BYTES

_HEADER: Final = Struct("<IBBHIIQQQIIQI")
_HEADER_AND_CRC: Final = Struct(_HEADER.format + "I")
_PREFIX: Final = Struct("<QQQI")
_CRC: Final = Struct("<I")
_FIELDS: Final = Struct("<5xB2xIIQQ8xI20x")
_HEAD: Final = Struct("<QQQIIIBB2xIIQQ8xIIQII")
_CHECKED: Final = Struct("<37xBHIIQQQII")
_FRAME_CRC_AT: Final = _PREFIX.size
_HEADER_CRC_AT: Final = PREFIX_BYTES + _HEADER.size
_VOTE: Final = Struct("<Q")
_FLAGS: Final = Struct("<H")
_FLAGS_AT: Final = 6
_LENGTH_BYTES: Final = 4
"""A batch body begins with one u32 length for each entry."""
_FIELD_BITS: Final = {
    "kind": 8, "flags": 16, "group": 32, "count": 32, "term": 64, "base_index": 64,
    "leader_time_ms": 64, "payload_len": 32, "payload_crc": 32,
}  # fmt: skip
_PADDING: Final = (b"", b"\0" * 7, b"\0" * 6, b"\0" * 5, b"\0" * 4, b"\0" * 3, b"\0" * 2, b"\0")
assert _HEADER.size + _CRC.size == HEADER_BYTES
assert _PREFIX.size + _CRC.size == PREFIX_BYTES
assert _FIELDS.size == HEADER_BYTES
assert _HEAD.size == FRAME_BYTES_MIN


class Kind(IntEnum):
    """The kinds of records. The module's docstring has their fields."""

    BATCH = 1
    HARD_STATE = 2
    TRUNCATE = 3
    RELEASE = 4
    CHECKPOINT = 5
    SEAL = 6
    OPEN = 7


_KINDS: Final = {int(kind): kind for kind in Kind}


class RecordHeader(msgspec.Struct, frozen=True):
    """The decoded 64-byte header. Unsigned: group, count u32; term, index, time u64."""

    kind: Kind
    group: int = 0
    count: int = 0
    term: int = 0
    base_index: int = 0
    leader_time_ms: int = 0
    payload_len: int = 0
    payload_crc: int = 0
    flags: int = 0

    def pack(self) -> bytes:
        """Encode the header as 64 bytes, including its CRC."""
        try:
            head = _HEADER.pack(
                MAGIC,
                VERSION,
                self.kind,
                self.flags,
                self.group,
                self.count,
                self.term,
                self.base_index,
                self.leader_time_ms,
                self.payload_len,
                self.payload_crc,
                0,
                0,
            )
        except error:
            # Find the field that does not fit, so that the error names it.
            for name, bits in _FIELD_BITS.items():
                as_unsigned(name, getattr(self, name), bits)
            raise
        return head + _CRC.pack(crc32c(head))

    @classmethod
    def unpack(cls, buffer: Buffer) -> RecordHeader:
        """Decode and check 64 bytes.

        Raises FrameError if they are invalid, and OtherFormatError if they have another version.
        """
        if len(buffer) != HEADER_BYTES:
            raise FrameError(f"a record header has {HEADER_BYTES} bytes, not {len(buffer)}")
        (
            magic,
            version,
            kind,
            flags,
            group,
            count,
            term,
            base_index,
            time_ms,
            payload_len,
            payload_crc,
            reserved,
            reserved_too,
            stored,
        ) = _HEADER_AND_CRC.unpack(buffer)
        computed = crc32c(buffer[: _HEADER.size])
        if stored != computed:
            raise FrameError("header CRC mismatch", stored, computed)
        if magic != MAGIC or version != VERSION or kind not in _KINDS or reserved or reserved_too:
            raise _unknown_format(magic, version, kind)
        return cls(
            _KINDS[kind], group, count, term, base_index, time_ms, payload_len, payload_crc, flags
        )


def _unknown_format(magic: int, version: int, kind: int) -> FrameError | OtherFormatError:
    """Return the error for a header that has a valid CRC, but not the format of this version.

    A newer or older version is not damage, and gets OtherFormatError. With a FrameError, recovery could take
    such records for a torn tail and remove them.
    """
    if magic == MAGIC and version > VERSION:
        return OtherFormatError(
            f"record format {version} is newer than {VERSION}, the newest this version reads;"
            " update raftdeck"
        )
    if magic == MAGIC and 0 < version < VERSION:
        return OtherFormatError(
            f"record format {version} is older than {VERSION}, the only one that this version"
            " reads; use the raftdeck version that wrote it, or start a new cluster"
        )
    return FrameError(
        f"magic {magic:08x}, version {version}, kind {kind}: not a valid record header"
    )


class Record(msgspec.Struct, frozen=True):
    """An encoded record: header bytes and body. It is written as it is.

    `batch_record` and similar functions make one. The log does not compute the CRC of the body again.
    """

    header: bytes
    body: Buffer = b""


class SharedRecord(Record, frozen=True):
    """A record that its maker has checked, and whose body never changes, such as a received message.

    The log neither checks nor copies it.
    """


Fields = tuple[int, int, int, int, int, int]
"""(kind, group, count, term, base_index, payload_len): the fields that the log itself needs. It is a
tuple, because it is created once per frame for writing and reading, and a `RecordHeader` takes ten times
as long."""


def fields_of(header: bytes) -> Fields:
    """Return the fields of a header that this process made. Nothing is checked."""
    fields: Fields = _FIELDS.unpack(header)
    return fields


def flags_of(header: Buffer) -> int:
    """Return the flags of a header that was checked or made here. This runs once per batch."""
    flags: int = _FLAGS.unpack_from(header, _FLAGS_AT)[0]
    return flags


def record_of(header: RecordHeader, body: Buffer = b"") -> Record:
    """Return a record with this header and body. The header's length and CRC are computed from `body`."""
    if not isinstance(header, RecordHeader):
        raise wrong_type("header", "a RecordHeader", header)
    body = as_stable("body", body)
    complete = RecordHeader(
        header.kind,
        header.group,
        header.count,
        header.term,
        header.base_index,
        header.leader_time_ms,
        len(body),
        crc32c(body),
        header.flags,
    )
    return Record(complete.pack(), body)


def batch_record(group: int, term: int, base_index: int, entries: Sequence[Buffer]) -> Record:
    """Encode entries as a batch: `count` u32 lengths, then the entries without gaps."""
    return batch_of_bytes(group, term, base_index, as_bytes_list("entries", entries))


def batch_of_bytes(group: int, term: int, base_index: int, entries: Sequence[bytes]) -> Record:
    """Encode entries as a batch record: one u32 length for each entry, then the entries.

    Unlike `batch_record`, this does not check or convert the entries, which must be `bytes`.
    """
    try:
        lengths = Struct(f"<{len(entries)}I").pack(*map(len, entries))
    except error:
        raise RecordTooLargeError("an entry of 4 GiB or more is too large for a record") from None
    body = b"".join([lengths, *entries])
    header = RecordHeader(
        Kind.BATCH,
        group,
        len(entries),
        term,
        base_index,
        payload_len=len(body),
        payload_crc=crc32c(body),
    )
    return Record(header.pack(), body)


def hard_state_record(group: int, term: int, vote: int, config: bytes = b"") -> Record:
    """Encode term and vote of a group, with its configuration, which the log does not interpret."""
    body = _VOTE.pack(as_unsigned("vote", vote)) + as_bytes("config", config)
    return record_of(RecordHeader(Kind.HARD_STATE, group, term=term), body)


def body_of_hard_state(body: Buffer) -> tuple[int, bytes]:
    """Return (vote, configuration) of a HARD_STATE body."""
    if len(body) < _VOTE.size:
        raise FrameError("HARD_STATE: the body is too short")
    (vote,) = _VOTE.unpack_from(body)
    return vote, bytes(body[_VOTE.size :])


def truncate_record(group: int, index: int) -> Record:
    """Encode the truncation of a group's log: all entries from `index` on are removed."""
    index = as_unsigned("index", index)
    return record_of(RecordHeader(Kind.TRUNCATE, group, base_index=index))


def release_record(group: int, index: int, term: int) -> Record:
    """Encode that a group no longer needs entries up to `index` (its compaction point)."""
    index = as_unsigned("index", index)
    return record_of(RecordHeader(Kind.RELEASE, group, term=term, base_index=index))


def _entry_lengths(count: int, view: memoryview) -> tuple[int, ...]:
    """Return the lengths at the start of a batch body. Raises FrameError unless they match its size."""
    if count * _LENGTH_BYTES > len(view):
        raise FrameError(
            f"a batch body of {len(view)} bytes is too short for {count} entry lengths"
        )
    lengths = unpack_from(f"<{count}I", view)
    if sum(lengths) != len(view) - count * _LENGTH_BYTES:
        raise FrameError("the entry lengths of a batch do not match the size of its body")
    return lengths


def entry_of_batch_body(count: int, body: memoryview, place: int) -> bytes:
    """Return entry number `place`, counted from 0, of a batch body with `count` entries.

    Raises FrameError if the stored lengths do not match the size of the body.
    """
    lengths = _entry_lengths(count, body)
    # Skip the table of lengths, and the entries before this one.
    start = count * _LENGTH_BYTES + sum(lengths[:place])
    return bytes(body[start : start + lengths[place]])


def split_batch_body(count: int, body: Buffer) -> list[memoryview]:
    """Return the entries of a batch body. `FrameError` if the lengths do not match its size."""
    view = memoryview(body)
    entries = []
    start = count * _LENGTH_BYTES
    for length in _entry_lengths(count, view):
        entries.append(view[start : start + length])
        start += length
    return entries


def padding_for(length: int) -> bytes:
    """Return the zeros that pad a frame of `length` bytes to a multiple of 8."""
    return _PADDING[length % 8]


def frame_size(payload_len: int) -> int:
    """Return the size of a record with this payload in a segment, with padding."""
    return (FRAME_BYTES_MIN + payload_len + 7) & ~7


class FramePrefix(NamedTuple):
    """The decoded 32-byte prefix, which `frame_head` writes before the header."""

    segment_uid: int
    sequence: int
    durable_pos: int
    frame_len: int


def frame_head(uid: int, sequence: int, durable_pos: int, frame_len: int, header: bytes) -> bytes:
    """Return the first 96 bytes of a frame: the prefix with its CRC, then the record header.

    The frame CRC covers the prefix and the header, without the header's own CRC. `frame_len` is these 96 bytes plus
    the body, without the padding.
    """
    prefix = _PREFIX.pack(uid, sequence, durable_pos, frame_len)
    frame_crc = crc32c(prefix + header[: -_CRC.size])
    return prefix + _CRC.pack(frame_crc) + header


def decode_head(
    view: memoryview, offset: int, crc: Checksum
) -> tuple[int, int, int, int, int, Fields]:
    """Decode and check the prefix and record header (96 bytes) of the frame at `offset`.

    Return (uid, sequence, durable_pos, frame_len, payload_crc, fields). `crc` is the CRC-32C function. This does the
    work of `decode_prefix` and `RecordHeader.unpack` in one call, for speed, because recovery runs it for every
    frame. Raises FrameError or OtherFormatError.
    """
    (
        uid,
        sequence,
        durable_pos,
        frame_len,
        frame_crc,
        magic,
        version,
        kind,
        group,
        count,
        term,
        base_index,
        payload_len,
        payload_crc,
        reserved,
        reserved_too,
        header_crc,
    ) = _HEAD.unpack_from(view, offset)
    header_without_crc = view[offset + PREFIX_BYTES : offset + _HEADER_CRC_AT]
    computed = crc(header_without_crc, 0)
    if computed != header_crc:
        raise FrameError("header CRC mismatch", header_crc, computed)
    if magic == MAGIC and version != VERSION:
        # Check the version first. Another version may compute the frame CRC differently, and would look damaged.
        raise _unknown_format(magic, version, kind)
    prefix_crc = crc(view[offset : offset + _FRAME_CRC_AT], 0)
    # The frame CRC covers the prefix and then the header, so continue from the prefix's CRC.
    computed = crc(header_without_crc, prefix_crc)
    if computed != frame_crc:
        raise FrameError("frame CRC mismatch", frame_crc, computed)
    if magic != MAGIC or version != VERSION or kind not in _KINDS or reserved or reserved_too:
        raise _unknown_format(magic, version, kind)
    fields = kind, group, count, term, base_index, payload_len
    return uid, sequence, durable_pos, frame_len, payload_crc, fields


def header_of_head(head: Buffer) -> RecordHeader:
    """Return the header in 96 bytes that `decode_head` has checked."""
    kind, flags, group, count, term, index, time_ms, size, crc = _CHECKED.unpack_from(head)
    return RecordHeader(_KINDS[kind], group, count, term, index, time_ms, size, crc, flags)


def decode_prefix(buffer: Buffer) -> FramePrefix:
    """Decode the first 96 bytes of a frame and check the frame CRC; `FrameError` if invalid."""
    view = memoryview(buffer)
    if len(view) < FRAME_BYTES_MIN:
        raise FrameError("the frame is truncated")
    (stored,) = _CRC.unpack_from(view, _PREFIX.size)
    # The frame CRC covers the prefix up to that CRC, and then the record header up to the header's own CRC.
    header_without_crc = view[PREFIX_BYTES : FRAME_BYTES_MIN - _CRC.size]
    prefix_crc = crc32c(view[: _PREFIX.size])
    computed = crc32c(header_without_crc, prefix_crc)
    if stored != computed:
        raise FrameError("frame CRC mismatch", stored, computed)
    return FramePrefix(*_PREFIX.unpack_from(view))
