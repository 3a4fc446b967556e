"""Checks a record before it is queued: is it well formed, and does it fit the log of its group?

A record that a recovery would refuse raises TypeError or ValueError, and the log stays usable.

A group is one of the Raft groups that share the log. A batch is a record with consecutive entries of one group. A
truncation removes a group's newest entries, and a release removes its oldest, up to the "released index". The
remaining entries are "live". A live batch may be appended again as a copy, so that its old segment can be freed.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from wal.arguments import as_bytes, as_stable, wrong_type
from wal.checksum import crc32c
from wal.frame import HEADER_BYTES, Fields, Kind, Record, SharedRecord
from wal.group_log import BatchRef, GroupLog, is_same_batch

_BATCH: Final = int(Kind.BATCH)
_TRUNCATE: Final = int(Kind.TRUNCATE)
_HARD_STATE: Final = int(Kind.HARD_STATE)
_APPENDABLE: Final = frozenset(map(int, set(Kind) - {Kind.CHECKPOINT, Kind.SEAL}))
_KIND_AT: Final = 5
"""The offset of the kind in a record header."""
_VOTE_BYTES: Final = 8
_RESIDUE: Final = 0x48674BC7
"""The CRC-32C of any bytes that end in their own CRC-32C."""

Bounds = Callable[[Fields, int, int], tuple[int, int]]
"""(released index, next index) of a group after a record, computed from those before it."""


def checked_records(records: Iterable[Record]) -> list[Record]:
    """Check that records are well formed. Raises TypeError or ValueError.

    The result has copies of all mutable buffers, so the caller cannot change bytes that wait for the disk.
    """
    if type(records) is not list and not isinstance(records, Iterable):
        raise wrong_type("records", "a list of results of batch_record", records)
    checked: list[Record] = []
    for record in records:
        if type(record) is SharedRecord:  # its maker has checked it
            checked.append(record)
            continue
        if not isinstance(record, Record):
            raise wrong_type("each of the records", "a result of batch_record", record)
        header = record.header
        stable = record
        # Anything but `bytes` may be mutable, so it may need a copy.
        if type(header) is not bytes or type(record.body) is not bytes:
            header = as_bytes("header", header)
            stable = Record(header, as_stable("body", record.body))
        # A header ends in its own CRC, so the CRC over an intact header is always `_RESIDUE`.
        if len(header) != HEADER_BYTES or crc32c(header) != _RESIDUE:
            raise ValueError("a record has an invalid header; make records with batch_record")
        kind = header[_KIND_AT]
        if kind not in _APPENDABLE:
            raise ValueError(f"a record of kind {kind} cannot be appended")
        if kind == _HARD_STATE and len(stable.body) < _VOTE_BYTES:
            raise ValueError("a hard state has no vote; make it with hard_state_record")
        checked.append(stable)
    if not checked:
        raise ValueError("records must not be empty; flush() waits for earlier appends")
    return checked


def bounds_after(fields: Fields, released: int, next_index: int) -> tuple[int, int]:
    """Return a group's (released index, next index) after a batch, a truncation or a release.

    `released` and `next_index` are the values before that record. Raises ValueError if a batch is empty or does not
    start at `next_index`, or if a truncation lies outside the group's log.
    """
    kind, group, count, _, index, _ = fields
    if kind == _BATCH:
        if not count:
            raise ValueError(f"group {group}: a batch must have at least one entry")
        if index != next_index:
            raise ValueError(
                f"group {group}: the batch starts at index {index}, expected {next_index};"
                f" continue at next_index({group})"
            )
        return released, index + count
    if kind == _TRUNCATE:
        if not released < index <= next_index:
            expected = f"between {released + 1} and {next_index}"
            raise ValueError(
                f"group {group}: cannot truncate at index {index}; the index must be {expected}"
            )
        return released, index
    # A release may lie beyond the last entry, as after a snapshot from the leader.
    return max(released, index), max(next_index, index + 1)


def bounds_of_copy(fields: Fields, released: int, next_index: int) -> tuple[int, int]:
    """Check that a record can be the copy of a live batch. A copy changes no index."""
    kind, group, count, _, index, _ = fields
    if kind != _BATCH:
        raise ValueError("only batches can be appended again")
    is_live = count > 0 and index > released and index + count <= next_index
    if not is_live:
        raise ValueError(
            f"group {group}: cannot append a copy of the batch at index {index}, because that"
            " batch is not live"
        )
    return released, next_index


def check_whole_batches(
    fields: Fields, live: range, queued: Sequence[Fields], log: GroupLog
) -> None:
    """Raise ValueError for a truncation or release that splits a batch, or a copy that differs from its original.

    `fields` describes the record to check; if that is a batch, it is a copy. `live` is the range of the group's
    indexes before this record. `log` knows the group's batches that have left the queue, and `queued` lists the
    records that are still in it. The queued records are newer, so they are searched first.
    """
    kind, group, count, term, index, size = fields
    # `boundary` is where a batch must begin. A release removes `index` too, so its boundary is the next index.
    boundary = index if kind in (_BATCH, _TRUNCATE) else index + 1
    # Outside the live entries there are no batches to split.
    if boundary not in live:
        return
    queued_batch, queued_base = _newest_batch_with(boundary, queued)
    if kind == _BATCH:
        if queued_batch is not None:
            is_exact_copy = queued_batch == fields
        else:
            original = log.by_base.get(index)
            copy = BatchRef(term, index, count, size, position=0)
            is_exact_copy = original is not None and is_same_batch(original, copy)
        if not is_exact_copy:
            raise ValueError(f"group {group}: a batch at index {index} overwrites the log")
        return
    is_boundary = log.begins_batch(boundary) if queued_batch is None else queued_base == boundary
    if not is_boundary:
        what = "a truncation at" if kind == _TRUNCATE else "a release up to"
        raise ValueError(
            f"group {group}: {what} index {index} is inside a batch; only whole batches can be removed"
        )


def _newest_batch_with(index: int, queued: Sequence[Fields]) -> tuple[Fields | None, int]:
    """Return the newest queued batch that contains `index`, and its base index; (None, 0) if there is none."""
    for fields in reversed(queued):
        kind, _, count, _, base, _ = fields
        if kind == _BATCH and base <= index < base + count:
            return fields, base
    return None, 0
