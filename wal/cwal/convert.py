"""Converts a log to a CWal file and back, without loss, and checks the result.

A log becomes a CWal file in one of two shapes:

    records   identity, then what is live in each group (`wal.tools.excerpt`), then the end; every entry is
              one record of ours, 64 bytes of header and its body, as it stands in the log
    entries   the data alone: what the entries of one group hold, decompressed

A file whose first entry is an identity record is of the first shape, and becomes the log that it
was; its last entry is the end record, so that a file that lost its tail is noticed. Any other file
is foreign: its entries become entries of group 0, in batches of about 1 MiB, in a log that says by its
configuration where it came from. Such a log becomes the file that it was, byte for byte.

What was written is read back and compared by SHA-256 with what was meant, before it gets its name.

CWal is the write-ahead log of another project; `wal.cwal.format` describes its file. "A log" here is a directory in
raftdeck's own format. Its *identity* names the cluster and the node that own it.
"""

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal

from wal.arguments import as_path, as_paths
from wal.compression import codec_of, decompress
from wal.cwal.format import CwalEntry, CwalError, CwalStop, LeftoverError, entry_size
from wal.cwal.reader import MirrorReader, read_file
from wal.cwal.writer import CwalOptions, CwalWriter, directory_of
from wal.errors import FrameError
from wal.filesystem import Buffer, Filesystem, ReadFilesystem
from wal.frame import (
    HEADER_BYTES,
    Kind,
    Record,
    RecordHeader,
    batch_record,
    hard_state_record,
    record_of,
    split_batch_body,
)
from wal.group_log import GroupLog
from wal.recovery import Recovered
from wal.segment import LogIdentity, SegmentCheckpoint, decode_checkpoint
from wal.tools.excerpt import records_of, write_log
from wal.tools.plain import bounds_of, live_group
from wal.tools.survey import Snapshot, recovered

LogContent = Literal["records", "entries"]

FOREIGN: Final = b"cwal"
"""Configuration of group 0 in a log that was made from a foreign file."""
FOREIGN_OWNER: Final = LogIdentity(bytes(16), 0)
"""No node has the number 0, so no node accepts such a log as its own."""
BATCH_BYTES: Final = 1 << 20
BATCH_ENTRIES_MAX: Final = 16_384
PLAIN_BYTES_MAX: Final = 64 << 20
"""Maximum size of a decompressed batch here: eight times the limit of a node."""
GATHERED_BYTES: Final = 1 << 20
"""Entries are written to a CWal file in parts of this size. The sync comes at the end."""


@dataclass(frozen=True, slots=True)
class Conversion:
    """What was converted. `left_out` is what followed the last valid entry of a CWal file."""

    shape: LogContent
    entries: int
    bytes: int
    sha256: str
    left_out: str = ""
    copies_damaged: int = 0


class _Tally:
    """Counts the entries that pass through, and computes their digest."""

    def __init__(self) -> None:
        self.entries = 0
        self.bytes = 0
        self._digest = hashlib.sha256()

    def watch(self, items: Iterable[Sequence[Buffer]]) -> Iterator[Sequence[Buffer]]:
        """Yield the entries unchanged, and add each to the counts and the digest.

        Each entry is given as a sequence of buffers, whose concatenation is its data.
        """
        for pieces in items:
            size = sum(map(len, pieces))
            # Hash the size too, so that the digest depends on where each entry ends.
            self._digest.update(size.to_bytes(8, "little"))
            for piece in pieces:
                self._digest.update(piece)
            self.entries += 1
            self.bytes += size
            yield pieces

    @property
    def sha256(self) -> str:
        return self._digest.hexdigest()


# ---- a log as a list of entries ----------------------------------------------------------------


def is_foreign(found: Recovered) -> bool:
    """Tell whether `from_cwal` made this log from a foreign CWal file, and no other group was added since."""
    group = found.groups.get(0)
    return (
        found.identity == FOREIGN_OWNER
        and group is not None
        and group.config == FOREIGN
        and set(found.groups) == {0}
    )


def _identity_record(identity: LogIdentity) -> Record:
    # Only the identity matters. The fields that describe a segment stay empty.
    return SegmentCheckpoint(identity, 0, 0, 0, False, ()).record()


_END: Final = record_of(RecordHeader(Kind.SEAL))


def _as_records(
    fs: ReadFilesystem, directory: str, found: Recovered
) -> Iterator[tuple[Buffer, Buffer]]:
    """Yield a log in the shape "records": its identity, the records of all groups, and the end record.

    Each item is the header and the body of one record, and becomes one entry of the CWal file.
    """
    assert found.identity is not None
    identity = _identity_record(found.identity)
    yield identity.header, identity.body
    for record in records_of(fs, directory, found.groups):
        yield record.header, record.body
    yield _END.header, _END.body


def _as_entries(fs: ReadFilesystem, directory: str, log: GroupLog) -> Iterator[tuple[Buffer]]:
    """Yield one group in the shape "entries": the decompressed data of each entry, as a tuple of one buffer."""
    # The group's number does not appear in the output, so 0 serves for any group.
    for record in records_of(fs, directory, {0: log}):
        header = RecordHeader.unpack(record.header)
        if header.kind is Kind.BATCH and record.body:  # without a body: lost in a repair
            body = decompress(codec_of(header.flags), record.body, PLAIN_BYTES_MAX)
            for entry in split_batch_body(header.count, body):
                yield (entry,)


def to_cwal(fs: Filesystem, directory: str, target: str, group: int | None = None) -> Conversion:
    """Write the present content of the log in `directory` to the new CWal file `target`.

    With `group`, only the data of that group's entries is written. The log may be in use meanwhile. The file gets
    its name only after it was read back and verified.

    Raises CwalError if `target` exists, if there is nothing to convert, or if the verification fails. Also raises
    CorruptLogError and OSError.
    """
    directory, target = as_path("directory", directory), as_path("target", target)
    _check_free(fs, target)
    found = recovered(fs, directory)
    if found.identity is None:
        raise CwalError(f"{directory}: the log is empty; there is nothing to convert")
    shape: LogContent = "entries" if group is not None or is_foreign(found) else "records"
    if group is not None and group not in found.groups:
        known = ", ".join(map(str, sorted(found.groups))) or "none"
        raise CwalError(f"{directory}: no group {group} in this log; its groups are: {known}")
    snapshot = Snapshot(fs, directory)
    # Only a log of `open_wal` has bounds. Leave out its trimmed records, which may still be in the files.
    if (bounds := bounds_of(found)) is not None and 0 in found.groups:
        found.groups = {0: live_group(snapshot, directory, found.groups[0].batches, *bounds)}

    def items() -> Iterator[Sequence[Buffer]]:
        if shape == "records":
            return _as_records(snapshot, directory, found)
        # Without `group`, this is a log made from a foreign file, whose only group is 0.
        return _as_entries(snapshot, directory, found.groups[group or 0])

    partial = _partial(fs, target)
    tally = _Tally()
    # Sync only when the writer closes (`sync_every` is 0), and allow entries without data.
    writer = CwalWriter(fs, [partial], CwalOptions(0, empties="entries"))
    try:
        _write(writer, tally.watch(items()))
        writer.close()
    finally:
        # This closes the file after an error. After `close`, it does nothing.
        writer.abort()
    _check_copy(fs, partial, tally)
    fs.rename(partial, target)
    fs.sync_dir(directory_of(target))
    return Conversion(shape, tally.entries, tally.bytes, tally.sha256)


def _write(writer: CwalWriter, items: Iterable[Sequence[Buffer]]) -> None:
    """Append entries, each given as its pieces, in writes of about `GATHERED_BYTES`."""
    part: list[Buffer] = []
    size = 0
    for pieces in items:
        data = pieces[0] if len(pieces) == 1 else b"".join(pieces)
        part.append(data)
        size += entry_size(len(data))
        if size >= GATHERED_BYTES:
            writer.append_all(part)
            part = []
            size = 0
    writer.append_all(part)


def _check_copy(fs: Filesystem, path: str, meant: _Tally) -> None:
    """Read back the CWal file that was just written. Raise CwalError if it is damaged, or its digest differs.

    `meant` has counted and hashed the entries while they were written.
    """
    stop = CwalStop()
    read_back = _Tally()
    # Iterating is enough: `watch` hashes each entry as it passes.
    for _ in read_back.watch((entry.data,) for entry in read_file(fs, path, stop)):
        pass
    if stop.reason or read_back.sha256 != meant.sha256:
        what = stop.reason or "the data differs from what was written"
        raise CwalError(
            f"{path}: verification failed at byte {stop.offset}: {what}; check the disk"
        )


# ---- a CWal file as a log ----------------------------------------------------------------------


def from_cwal(
    fs: Filesystem,
    paths: Sequence[str],
    target: str,
    *,
    salvage: bool = False,
) -> Conversion:
    """Convert a CWal file to a log in the new directory `target`. `paths` names the file, or its mirrored copies.

    A damaged or incomplete file raises CwalError. With `salvage`, the entries before the damage are converted
    instead. Also raises OSError.
    """
    paths, target = as_paths(paths), as_path("target", target)
    _check_free(fs, target)
    stop = CwalStop()
    tally = _Tally()
    # The first entry decides the shape: a file that raftdeck made begins with an identity record.
    with _Source(fs, paths) as source:
        first = next(source.entries(CwalStop()), None)
    identity = None if first is None else _identity_in(first.data)
    shape: LogContent = "entries" if identity is None else "records"
    if not salvage:
        _check_whole(fs, paths)
    partial = _partial(fs, target)
    with _Source(fs, paths) as source:
        # `watch` takes each entry as a tuple of pieces. So wrap the data for it, and unwrap it afterwards.
        items = tally.watch((entry.data,) for entry in source.entries(stop))
        entries = (pieces[0] for pieces in items)
        if identity is None:
            write_log(fs, partial, FOREIGN_OWNER, _batches(entries))
        else:
            try:
                write_log(fs, partial, identity, _records(entries, salvage=salvage))
            except ValueError as error:
                raise CwalError(f"{paths[0]}: its records do not form a log: {error}") from None
        damaged = source.copies_damaged
    # Verify the new log against the file. That is impossible for salvaged records: the file may lack its
    # end record, which reading the log always yields, so the digests would differ.
    if not (salvage and shape == "records"):
        _check_log(fs, partial, shape, tally)
    fs.rename(partial, target)
    fs.sync_dir(directory_of(target))
    left_out = f"{stop.rest} bytes from byte {stop.offset}: {stop.reason}" if stop.reason else ""
    return Conversion(shape, tally.entries, tally.bytes, tally.sha256, left_out, damaged)


class _Source:
    """A CWal file, or several copies of one. With a single file, empty entries are accepted."""

    def __init__(self, fs: ReadFilesystem, paths: Sequence[str]) -> None:
        self._fs = fs
        self._paths = paths
        self._mirror = MirrorReader(fs, paths) if len(paths) > 1 else None
        """The reader that merges several copies; None for a single file."""

    def __enter__(self) -> _Source:
        return self

    def __exit__(self, *_: object) -> None:
        if self._mirror is not None:
            self._mirror.__exit__()

    @property
    def copies_damaged(self) -> int:
        return 0 if self._mirror is None else self._mirror.damaged

    def entries(self, stop: CwalStop) -> Iterator[CwalEntry]:
        """Yield the entries. At the end, raise CwalError if the copies hold different logs."""
        mirror = self._mirror
        if mirror is None:
            yield from read_file(self._fs, self._paths[0], stop)
            return
        yield from mirror.entries(stop)
        if mirror.differing:
            first = mirror.differing[0]
            raise CwalError(
                f"{first.path}: the entry at byte {first.offset} differs from the entry in the"
                " first copy; these are not copies of one log"
            )


def _check_whole(fs: ReadFilesystem, paths: Sequence[str]) -> None:
    """Read the whole CWal file, and raise CwalError if it is damaged. This runs before a conversion writes anything."""
    stop = CwalStop()
    with _Source(fs, paths) as source:
        for _ in source.entries(stop):
            pass
    if stop.damaged:
        raise CwalError(_damage_text(paths[0], stop))


def _damage_text(path: str, stop: CwalStop) -> str:
    """Return the error message for a file whose reading ended at the damage that `stop` describes."""
    behind = "" if stop.resumes is None else f" (a valid entry follows at byte {stop.resumes})"
    return (
        f"{path}: {stop.reason} at byte {stop.offset}{behind}; nothing was converted. --salvage"
        " converts the entries before the damage"
    )


def _identity_in(data: Buffer) -> LogIdentity | None:
    """Return the log identity that the first entry of a CWal file holds; None if the file is foreign.

    raftdeck stores the identity as a CHECKPOINT record.
    """
    try:
        record = _record_in(data)
        if RecordHeader.unpack(record.header).kind is not Kind.CHECKPOINT:
            return None
        return decode_checkpoint(record.body).identity
    except FrameError:
        return None


def _record_in(data: Buffer) -> Record:
    """Decode the data of a CWal entry as a log record: a header, then a body. Raise FrameError if it is not one."""
    view = memoryview(data)
    header = RecordHeader.unpack(view[:HEADER_BYTES])
    body = view[HEADER_BYTES:]
    # Encoding the record again computes the body's CRC. So equal headers prove that the body is intact.
    if header.payload_len != len(body) or record_of(header, body).header != view[:HEADER_BYTES]:
        raise FrameError("this entry holds a malformed record")
    return Record(bytes(view[:HEADER_BYTES]), bytes(body))


def _records(entries: Iterator[Buffer], *, salvage: bool) -> Iterator[Record]:
    """Decode the entries of a file of the shape "records", and yield the records between its identity and its end.

    The end is a SEAL record. Raises CwalError if an entry is not a record, or follows the end. A missing end is an
    error too, unless `salvage` is set.
    """
    next(entries, None)  # the identity
    for data in entries:
        try:
            record = _record_in(data)
        except FrameError as error:
            raise CwalError(f"this entry is not a log record ({error})") from None
        kind = RecordHeader.unpack(record.header).kind
        if kind is Kind.SEAL:
            if next(entries, None) is not None:
                raise CwalError("there are entries after the end of the log")
            return
        yield record
    if not salvage:
        raise CwalError(
            "the end of the log is missing: the file is truncated or damaged; nothing was"
            " converted. --salvage converts the entries that remain"
        )


def _batches(entries: Iterator[Buffer]) -> Iterator[Record]:
    """Yield the log records for a foreign file: a marker of its origin, then its entries in batches of group 0.

    The marker is a hard state record with the configuration `FOREIGN`. A batch is limited by `BATCH_BYTES` and
    `BATCH_ENTRIES_MAX`.
    """
    group = 0
    term = 1
    # The 0 is the vote: nobody has voted in this log.
    yield hard_state_record(group, term, 0, FOREIGN)
    part: list[Buffer] = []
    size = 0
    base_index = 1
    for data in entries:
        is_full = size + len(data) > BATCH_BYTES or len(part) == BATCH_ENTRIES_MAX
        # An empty batch accepts an entry of any size.
        if part and is_full:
            yield batch_record(group, term, base_index, part)
            base_index += len(part)
            part = []
            size = 0
        part.append(bytes(data))
        size += len(data)
    if part:
        yield batch_record(group, term, base_index, part)


def _check_log(fs: Filesystem, directory: str, shape: LogContent, meant: _Tally) -> None:
    """Read back the log that was just written, and raise CwalError unless it converts to the same CWal entries.

    `meant` has hashed the entries of the source file, and `shape` is the shape of that file.
    """
    found = recovered(fs, directory)
    read_back = _Tally()
    items: Iterator[Any] = (
        _as_records(fs, directory, found)
        if shape == "records"
        else _as_entries(fs, directory, found.groups[0])
    )
    for _ in read_back.watch(items):
        pass
    if read_back.sha256 != meant.sha256:
        raise CwalError(
            f"{directory}: verification failed, because the log differs from the file: the file"
            " holds more than the state of a log, or the disk damaged the log"
        )


# ---- names -------------------------------------------------------------------------------------


def _check_free(fs: ReadFilesystem, target: str) -> None:
    if fs.exists(target):
        raise CwalError(f"{target}: already exists; choose another name")


def _partial(fs: ReadFilesystem, target: str) -> str:
    """Return the temporary name under which `target` is written. Raise LeftoverError if that name is in use."""
    partial = f"{target}.partial"
    if fs.exists(partial):
        raise LeftoverError(
            f"{partial}: left by a conversion that was interrupted; remove it first"
        )
    return partial
