"""Converts between the records of `wal` and the values of the Raft core."""

from struct import Struct
from typing import Final

from node.kv.commands import holds_membership, membership_in, pack_membership, unpack_membership
from node.raft.types import (
    Batch,
    BatchMeta,
    GroupId,
    HardState,
    Index,
    MembershipChange,
    NodeId,
    Term,
)
from wal import Record
from wal.frame import HEADER_BYTES, RecordHeader, hard_state_record

_CHANGE: Final = Struct("<QQI")
"""Index and term of a membership entry, and the length of the packed membership that follows."""


def batch_of_record(record: Record) -> Batch:
    """Return the batch in a record that the WAL has verified. Nothing is copied."""
    header = RecordHeader.unpack(record.header)
    size = HEADER_BYTES + header.payload_len
    meta = BatchMeta(Term(header.term), Index(header.base_index), header.count, size)
    membership = None
    is_compressed = bool(header.flags)  # a membership entry is never compressed
    if not is_compressed and holds_membership(header.count, record.body):
        membership = membership_in(record.body)
    return Batch(meta, header.leader_time_ms, record.header, record.body, membership)


def record_of_hard_state(group: GroupId, state: HardState) -> Record:
    """Encode a hard state. Its membership changes become the record's configuration."""
    configuration = b""
    for change in state.changes:
        packed = pack_membership(change.membership)
        configuration += _CHANGE.pack(change.index, change.term, len(packed)) + packed
    return hard_state_record(group, state.term, state.vote, configuration)


def hard_state_of(term: int, vote: int, configuration: bytes) -> HardState:
    """Decode a hard state from the fields of a record or a checkpoint."""
    changes = []
    offset = 0
    while offset < len(configuration):
        change_index, change_term, length = _CHANGE.unpack_from(configuration, offset)
        offset += _CHANGE.size
        membership = unpack_membership(configuration[offset : offset + length])
        changes.append(MembershipChange(Index(change_index), Term(change_term), membership))
        offset += length
    return HardState(Term(term), NodeId(vote), tuple(changes))
