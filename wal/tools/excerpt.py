"""Reads the records of a log without opening it, for the tools that rewrite logs.

`records_of` returns the shortest list of records that describes the present state of a log. Written to an
empty log, they make an equal one.

A *record* is a header and a body; a *batch* is a record with consecutive entries of one Raft group. A *frame* is a
record as stored in a segment file, after a prefix. A *position* is a segment number and an offset in one integer.
Entries are *live* until they are truncated, or *released* by a compaction.
"""

import errno
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from typing import Final

from wal.checksum import crc32c
from wal.driver import InlineDriver
from wal.errors import CorruptLogError, FrameError
from wal.filesystem import Filesystem, ReadFilesystem
from wal.frame import (
    FRAME_BYTES_MIN,
    PREFIX_BYTES,
    Kind,
    Record,
    RecordHeader,
    batch_record,
    decode_prefix,
    fields_of,
    hard_state_record,
    record_of,
    release_record,
    split_batch_body,
)
from wal.group_log import BatchRef, GroupLog
from wal.log import Log, OpenOptions
from wal.recovery import Recovered
from wal.segment import LogIdentity, number_of_position, offset_of_position, segment_name

APPEND_BYTES: Final = 4 << 20
"""Size of one append while a log is rewritten: one write, one sync."""
APPEND_RECORDS_MAX: Final = 1_000


def record_at(fs: ReadFilesystem, directory: str, position: int) -> Record:
    """Read the record at a position, and check both CRCs.

    Raises FrameError, OtherFormatError, OSError. The caller knows that a frame begins there.
    """
    path = f"{directory}/{segment_name(number_of_position(position))}"
    offset = offset_of_position(position)
    with closing(fs.open_read(path)) as file:
        head = file.pread(FRAME_BYTES_MIN, offset)
        length = decode_prefix(head).frame_len
        header = RecordHeader.unpack(head[PREFIX_BYTES:])
        if length != FRAME_BYTES_MIN + header.payload_len:
            raise FrameError(f"invalid frame length {length}")
        body = file.pread(header.payload_len, offset + FRAME_BYTES_MIN)
    computed = crc32c(body)
    if computed != header.payload_crc:
        raise FrameError("body CRC mismatch", header.payload_crc, computed)
    return Record(head[PREFIX_BYTES:], body)


def records_of(
    fs: ReadFilesystem, directory: str, groups: Mapping[int, GroupLog]
) -> Iterator[Record]:
    """Yield the records of the live state of every group, with unchanged batches.

    Raises CorruptLogError if a batch is damaged, FileNotFoundError if one was released meanwhile.
    """
    for number, log in sorted(groups.items()):
        if log.released_index:
            yield release_record(number, log.released_index, log.released_term)
        for ref in log.batches:
            yield _batch(fs, directory, number, ref)
        if log.term or log.vote or log.config:
            yield hard_state_record(number, log.term, log.vote, log.config)


def rest_of_batch(batch: Record, index: int) -> Record:
    """Return a batch with only the entries from `index` on. A batch that must be cut has to be uncompressed.

    If `index` is the batch's first index, or lies outside the batch, the batch is returned unchanged.
    """
    _, group, count, term, base, _ = fields_of(batch.header)
    if not base < index < base + count:
        return batch
    return batch_record(group, term, index, split_batch_body(count, batch.body)[index - base :])


def _batch(fs: ReadFilesystem, directory: str, group: int, ref: BatchRef) -> Record:
    """Read the batch that `ref` describes from the log. Raises CorruptLogError if it is damaged.

    `wal.tools.plain` makes two special kinds of `ref`. One without a position stands for lost records, and gives a
    batch without a body. One whose base index lies inside the stored batch gives only the entries from that index
    on, because the earlier ones were trimmed.
    """
    if not ref.position:
        return record_of(RecordHeader(Kind.BATCH, group, ref.count, ref.term, ref.base_index))
    try:
        return rest_of_batch(record_at(fs, directory, ref.position), ref.base_index)
    except FrameError as error:
        raise CorruptLogError(directory, ref.position, str(error), cause=error) from None


def write_log(
    fs: Filesystem,
    directory: str,
    identity: LogIdentity,
    records: Iterable[Record],
    options: OpenOptions | None = None,
) -> int:
    """Create a log in `directory`, append the records, and close it cleanly. Return the number of records.

    The records are appended in parts, limited by `APPEND_BYTES` and `APPEND_RECORDS_MAX`. Raises ValueError if the
    directory already holds a log, OSError if the disk is full, and the errors of `Log.open` and `Log.append`.
    """
    log, found = Log.open(fs, directory, identity, options or OpenOptions(make_driver=InlineDriver))
    count = 0
    size = 0
    part: list[Record] = []
    try:
        # Opening has read the directory. Any frame in it belongs to an existing log.
        if found.frames:
            raise ValueError(f"{directory} already holds a log; name a new directory")
        for record in records:
            part.append(record)
            size += len(record.body)
            if size >= APPEND_BYTES or len(part) == APPEND_RECORDS_MAX:
                _append(log, part)
                count += len(part)
                size = 0
                part = []
        if part:
            _append(log, part)
            count += len(part)
        if not log.seal_and_close():
            raise OSError(errno.ENOSPC, "the log could not be finished: no space", directory)
    finally:
        # This releases the files after an error. A log that was closed cleanly is not affected.
        log.abort()
    return count


def _append(log: Log, part: Sequence[Record]) -> None:
    """Append records and wait until they are durable. On a full disk, raise OSError instead of waiting."""
    handle = log.append(part)
    if log.disk_full:
        raise OSError(errno.ENOSPC, "no space for the log", log.directory)
    handle.wait()


State = dict[int, tuple[int, int, bytes, int, int, tuple[tuple[int, int, int, int], ...]]]


def state_of(found: Recovered) -> State:
    """Summarize a log as a value for comparison: each group's hard state, compaction point and list of batches.

    Empty groups and the positions of batches are left out, so that a rewritten log compares equal to its original.
    """
    state: State = {}
    for number, log in sorted(found.groups.items()):
        batches = tuple((ref.term, ref.base_index, ref.count, ref.size) for ref in log.batches)
        facts = (log.term, log.vote, log.config, log.released_index, log.released_term, batches)
        if any(facts):
            state[number] = facts
    return state
