"""Segments: their names, positions, and the CHECKPOINT that each of them starts with.

    CHECKPOINT body: u32 format · u32 node · 16 cluster id · u64 segment number ·
    u64 previous number (0 = none) · u64 previous end position · u32 recycled (0/1) ·
    u32 group count · per group: u32 group · u64 term · u64 vote · u64 released index ·
    u64 released term · u64 first live position · u64 last index · u32 length + configuration

The first live position is that of the group's oldest unreleased batch, and the last index is that of its
newest entry. Both are 0 if the group has no live entry. They let recovery notice that older segments are missing.

A position is `number << 32 | offset`: it only grows over the life of a log.
"""

import re
from struct import Struct, error
from typing import Final

import msgspec

from wal.arguments import as_bytes, as_unsigned
from wal.errors import FrameError, OtherFormatError
from wal.frame import Buffer, Kind, Record, RecordHeader, record_of

LOCK_NAME: Final = "LOCK"
SEALED_NAME: Final = "SEALED"
"""The file that notes a clean stop (`wal.sealed`)."""
FORMAT: Final = 1

_HEAD: Final = Struct("<II16sQQQII")
_GROUP: Final = Struct("<IQQQQQQI")
_SEGMENT_NAME: Final = re.compile(r"(\d{8,})\.wal")
_SPARE_NAME: Final = re.compile(r"spare-(\d{8,})\.free")


def segment_name(number: int) -> str:
    """Return the file name of a segment: `00000042.wal`."""
    return f"{number:08d}.wal"


def segment_number(name: str) -> int | None:
    """Return the number (from 1) of a segment's file name, or None for another file."""
    match = _SEGMENT_NAME.fullmatch(name)
    number = int(match[1]) if match else 0
    is_canonical = segment_name(number) == name  # not so with additional leading zeros
    return number if number and is_canonical else None


def spare_name(number: int) -> str:
    """Return the file name of a released segment that is kept for reuse; 0: it never was a segment."""
    return f"spare-{number:08d}.free"


def spare_number(name: str) -> int | None:
    """Return the number in a spare's file name, or None for another file."""
    match = _SPARE_NAME.fullmatch(name)
    if match is None:
        return None
    number = int(match[1])
    return number if spare_name(number) == name else None


def position_at(number: int, offset: int) -> int:
    """Return the position of a byte offset in a segment."""
    return number << 32 | offset


def number_of_position(position: int) -> int:
    """Return the segment number of a position."""
    return position >> 32


def offset_of_position(position: int) -> int:
    """Return the byte offset of a position."""
    return position & 0xFFFF_FFFF


class LogIdentity(msgspec.Struct, frozen=True):
    """The owner of a log: a 16-byte cluster id and a node number."""

    cluster_id: bytes
    node: int

    def __post_init__(self) -> None:
        """Check that both fields fit into a checkpoint, and convert the cluster id to `bytes`."""
        msgspec.structs.force_setattr(self, "cluster_id", as_bytes("cluster_id", self.cluster_id))
        as_unsigned("node", self.node, 32)
        if len(self.cluster_id) != 16:
            raise ValueError(f"a cluster id has 16 bytes, not {len(self.cluster_id)}")


class GroupCheckpoint(msgspec.Struct, frozen=True):
    """What must survive the release of older segments: hard state and compaction point."""

    group: int
    term: int = 0
    vote: int = 0
    released_index: int = 0
    released_term: int = 0
    first_live: int = 0
    last_index: int = 0
    config: bytes = b""


def checkpoint_bytes(groups: int, config_bytes: int) -> int:
    """Return the size of a checkpoint's body. `config_bytes` is the sum over its groups."""
    return _HEAD.size + groups * _GROUP.size + config_bytes


class SegmentCheckpoint(msgspec.Struct, frozen=True):
    """The first record of a segment. `previous_end` links it to the segment before."""

    identity: LogIdentity
    number: int
    previous: int
    previous_end: int
    recycled: bool
    groups: tuple[GroupCheckpoint, ...]

    def record(self) -> Record:
        """Encode the checkpoint as a record."""
        identity = self.identity
        parts = [
            _HEAD.pack(
                FORMAT,
                identity.node,
                identity.cluster_id,
                self.number,
                self.previous,
                self.previous_end,
                self.recycled,
                len(self.groups),
            )
        ]
        for group in self.groups:
            parts.append(
                _GROUP.pack(
                    group.group,
                    group.term,
                    group.vote,
                    group.released_index,
                    group.released_term,
                    group.first_live,
                    group.last_index,
                    len(group.config),
                )
            )
            parts.append(group.config)
        return record_of(RecordHeader(Kind.CHECKPOINT, base_index=self.number), b"".join(parts))


def decode_checkpoint(body: Buffer) -> SegmentCheckpoint:
    """Decode a CHECKPOINT body whose CRC is valid. Raises FrameError or OtherFormatError."""
    try:
        head = _HEAD.unpack_from(body)
        version, node, cluster_id, number, previous, previous_end, recycled, count = head
        if version > FORMAT:
            raise OtherFormatError(
                f"log format {version} is newer than {FORMAT}, the newest this version reads;"
                " update raftdeck"
            )
        groups = []
        offset = _HEAD.size
        for _ in range(count):
            group, offset = _decode_group(body, offset)
            groups.append(group)
    except error as problem:
        raise FrameError(f"CHECKPOINT: {problem}") from None
    # A newer format was refused above, and an older one does not exist. No bytes may follow the last group.
    if version != FORMAT or offset != len(body):
        raise FrameError("CHECKPOINT: malformed body")
    identity = LogIdentity(cluster_id, node)
    return SegmentCheckpoint(
        identity, number, previous, previous_end, bool(recycled), tuple(groups)
    )


def _decode_group(body: Buffer, offset: int) -> tuple[GroupCheckpoint, int]:
    """Decode the group at `offset` of a checkpoint. Return it, and the offset of the next group."""
    group, term, vote, released_index, released_term, first_live, last_index, config_bytes = (
        _GROUP.unpack_from(body, offset)
    )
    config_start = offset + _GROUP.size
    config_end = config_start + config_bytes
    config = bytes(body[config_start:config_end])
    checkpoint = GroupCheckpoint(
        group, term, vote, released_index, released_term, first_live, last_index, config
    )
    return checkpoint, config_end
