"""The file that `raftdeck snapshot save` writes: a tar archive, so every tar program can list it.

    BACKUP.json                    {"format": 2, "unix_ms": 1766430000000, "cluster": {…}, "crc32c": "8a9136aa"}
    000000-0000000000001234.snap   the snapshot of group 0, as a node wrote it (`node.storage.snapshots`)
    000001-…                       one file for each group of keys
    LOGS                           the `Manifest` of the distributed logs
    records/000000 …               [[head, payload], …], about 4 MiB each
    archive/NAME.parquet …         the segments that the manifest lists, with their checksums

`LOGS` and `records/…` are a u32 CRC-32C over their name and content, and then msgpack. Format 1 ends after
the snapshots.

`cluster` is the content of `CLUSTER.json`. `crc32c` covers the other fields. Every snapshot has checksums of
its own, for its header, each chunk and the whole. So a backup is complete if every group has a snapshot,
everything in the manifest is there, and all checksums match.

A new file gets its name when it is complete, was read back, and is durable.
"""

import json
import os
import tarfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import chain, count
from pathlib import Path
from typing import BinaryIO, Final, Protocol

import msgspec

from cluster.common.exits import (
    CommandError,
    OperationFailedError,
    UnfitEnvironmentError,
    UsageError,
)
from cluster.common.files.output_files import open_output
from cluster.common.files.output_kinds import BACKUP
from cluster.emulator.spec import SPEC_BYTES_MAX, ClusterSpec
from cluster.services.backup.logs import Logs, LogTotals, Loss, Manifest, Show, show_nothing
from cluster.services.backup.own_keys import OwnKeys, archive_root
from cluster.services.backup.segments import is_plain_name, pieces_of
from cluster.services.sql.catalog import Segment, id_of
from node.dlog.records import Batch, Head
from node.kv.chunks import SnapshotTotals
from node.limits import MIB
from node.raft.types import Buffer, LogStart
from node.storage.snapshots import SYNC_BYTES, open_snapshot
from wal import OsFilesystem
from wal.checksum import crc32c
from wal.common.system.sync import sync
from wal.errors import CorruptLogError, OtherFormatError
from wal.filesystem import ReadFile

FORMAT: Final = 2
_MANIFEST: Final = "LOGS"
_PART_BYTES: Final = 4 * MIB
_HEAD_BYTES: Final = 500
"""In memory. A part of small batches is full sooner."""
_CRC_BYTES: Final = 4
_TITLE: Final = "BACKUP.json"


@dataclass(frozen=True, slots=True)
class GroupState:
    """The state of one group. `chunks` is what `node.kv.chunks.Frozen` gave; reading them checks them."""

    group: int
    place: LogStart
    chunks: Iterator[bytes]


class Source(Protocol):
    """A backup, or what is left of a cluster."""

    spec: ClusterSpec

    @property
    def own(self) -> OwnKeys:
        """The keys of the logs and the archive."""

    @property
    def logs(self) -> Logs:
        """The distributed logs and their archive."""

    def states(self) -> Iterator[GroupState]:
        """Yield the state of every group of keys."""


@dataclass(frozen=True, slots=True)
class GroupTotals:
    """What a backup has of one group."""

    group: int
    index: int
    revision: int
    keys: int
    bytes: int


@dataclass(frozen=True, slots=True)
class _Member:
    """One file in the archive: its name, and where its content is."""

    name: str
    offset: int
    size: int


class _MemberFile:
    """`ReadFile` for one file in the archive."""

    def __init__(self, archive: ReadFile, member: _Member) -> None:
        self._archive = archive
        self._member = member
        self.close = archive.close

    def pread(self, length: int, offset: int) -> bytes:
        left = max(0, self._member.size - offset)
        return self._archive.pread(min(length, left), self._member.offset + offset)

    def size(self) -> int:
        return self._member.size


class Backup:
    """A backup file. `CommandError`: it is damaged (failed), or no backup (usage)."""

    def __init__(self, path: Path, fs: OsFilesystem | None = None) -> None:
        """Read what the file contains. The snapshots are read later, through `fs`."""
        self.path = path
        self._fs = fs or OsFilesystem()
        with self._errors():
            members: list[_Member] = []
            # After damage, the reader of each missing member reports it.
            with suppress(tarfile.TarError), tarfile.open(path, "r:") as archive:
                members.extend(_Member(m.name, m.offset_data, m.size) for m in archive)
            if not members or members[0].name != _TITLE:
                raise UsageError(
                    f"{path}: not a raftdeck backup, or its beginning is damaged; if it is compressed, decompress it"
                )
            title, self._members = members[0], members[1:]
            self._named = {member.name: member for member in members}
            with closing(self._open(title)) as file:
                self.spec, self.unix_ms, self._format = self._decoded(file.pread(SPEC_BYTES_MAX, 0))

    @property
    def size(self) -> int:
        """Size of the file in bytes."""
        return self.path.stat().st_size

    def check(self, *, show: Show = show_nothing) -> list[GroupTotals]:
        """Read the whole file, and check every checksum."""
        found = []
        show("verifying the keys")
        for state in self.states():
            with self._errors():
                totals = SnapshotTotals.of_chunk(next(state.chunks, b""))
            for _ in state.chunks:
                pass
            found.append(
                GroupTotals(
                    state.group,
                    state.place.index,
                    totals.revision,
                    totals.keys,
                    self._members[state.group].size,
                )
            )
        for _ in self.logs.shown_batches(show, "verifying the records"):
            pass
        show("verifying the archive")
        for _ in chain.from_iterable(map(self._content, self.logs.manifest.files)):
            pass
        return found

    @cached_property
    def own(self) -> OwnKeys:
        """The keys of the logs and the archive."""
        with self._errors():
            return OwnKeys(next(self.states()).chunks)

    @cached_property
    def logs(self) -> Logs:
        """The distributed logs and their archive. Reading them checks them."""
        if self._format == 1:
            return Logs(self._without_records())
        manifest = self._unpacked(_MANIFEST, Manifest)
        if not all(is_plain_name(segment.file) for segment in manifest.files):
            raise self._damaged(f"{_MANIFEST} lists a file outside the archive")
        return Logs(manifest, self._batches, self._content)

    def _without_records(self) -> Manifest:
        manifest, why = Manifest(), "backups of releases before 0.3.0 have none"
        for log in self.own.catalog.logs:
            manifest.totals.append(LogTotals(log.name, len(log.partitions), 0, 0))
            manifest.losses.append(
                Loss("records", f"all records of log {log.name}: {why}", log.name)
            )
            if self.own.below(archive_root(self.spec.cluster_id) + b"segments/%d/" % id_of(log)):
                text = f"the archived rows of log {log.name}: {why}"
                manifest.losses.append(Loss("archive", text, log.name))
        return manifest

    def _batches(self) -> Iterator[Batch]:
        left, numbers = self.logs.manifest.batches, count()
        while left > 0:
            part = self._unpacked(_part_name(next(numbers)), list[tuple[Head, bytes]])
            left -= len(part)
            yield from (Batch(*each) for each in part)

    def _content(self, segment: Segment) -> Iterator[bytes]:
        name, crc = _segment_name(segment), 0
        with self._errors():
            for piece in pieces_of(self._open(self._member(name))):
                crc = crc32c(piece, crc)
                yield piece
        if crc != segment.crc:
            raise self._damaged(f"the CRC of {name} does not match")

    def _unpacked[T](self, name: str, kind: type[T]) -> T:
        with self._errors():
            content = memoryview(b"".join(pieces_of(self._open(self._member(name)))))
            if content[:_CRC_BYTES] != _crc_of(name, content[_CRC_BYTES:]):
                raise self._damaged(f"the CRC of {name} does not match")
            return msgspec.msgpack.decode(content[_CRC_BYTES:], type=kind)

    def _member(self, name: str) -> _Member:
        if name not in self._named:
            raise self._damaged(f"{name} is missing; the file is truncated")
        member = self._named[name]
        if member.offset + member.size > self.size:
            raise self._damaged(f"the file is truncated in {name}")
        return member

    def states(self) -> Iterator[GroupState]:
        """Yield the state of every group, in order."""
        for group in range(self.spec.groups):
            if group >= len(self._members):
                raise self._damaged(
                    f"the snapshot of group {group} is missing; the file is truncated"
                )
            member = self._members[group]
            with self._errors():
                header, loaded = open_snapshot(self._open(member), member.name)
                if (header.group, header.owner.cluster_id.hex()) != (group, self.spec.cluster_id):
                    raise self._damaged(f"{member.name} is not a snapshot of group {group}")
            yield GroupState(group, loaded.place, self._checked(loaded.chunks))

    def _checked(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        with self._errors():
            yield from chunks

    def _open(self, member: _Member) -> ReadFile:
        return _MemberFile(self._fs.open_read(str(self.path)), member)

    def _decoded(self, text: bytes) -> tuple[ClusterSpec, int, int]:
        try:
            document = json.loads(text)
            version, stored = document["format"], document.pop("crc32c")
        except ValueError, KeyError, TypeError, AttributeError, RecursionError:
            raise self._damaged(f"{_TITLE} cannot be read") from None
        if type(version) is int and version > FORMAT:
            raise UnfitEnvironmentError(
                f"{self.path}: format {version} is newer than {FORMAT}, the newest this version reads;"
                " update raftdeck",
            )
        if stored != _checksum(document):
            raise self._damaged(f"the CRC of {_TITLE} does not match")
        spec = ClusterSpec.from_json(json.dumps(document["cluster"]), self.path.parent)
        return spec, document["unix_ms"], version

    def _damaged(self, reason: str) -> CommandError:
        return OperationFailedError(f"{self.path}: damaged: {reason}; use another backup")

    @contextmanager
    def _errors(self) -> Iterator[None]:
        """Turn every error of reading into a `CommandError` that names the backup."""
        try:
            yield
        except OtherFormatError as error:
            raise UnfitEnvironmentError(f"{self.path}: {error}") from None
        except CorruptLogError as error:
            raise self._damaged(f"{error.directory}: {error.reason}") from None
        except (ValueError, msgspec.DecodeError) as error:
            raise self._damaged(str(error)) from None
        except OSError as error:
            raise UsageError(f"{self.path}: {error.strerror}") from None


def write_backup(
    path: Path,
    spec: ClusterSpec,
    snapshots: Iterable[tuple[str, BinaryIO]],
    *,
    logs: Callable[[], Logs] | None = None,
    fs: OsFilesystem | None = None,
    show: Show = show_nothing,
) -> list[GroupTotals]:
    """Write a backup from the snapshot files of all groups, and return what it has.

    `logs` is called after the last snapshot; without it, the file has format 1. `fs` reads the result back.
    `path` must not exist yet. After an error or an interruption, nothing is left. Closes the files.
    """
    try:
        with open_output(path, BACKUP) as file:
            title = _title(spec, FORMAT if logs else 1)
            _add(file, _TITLE, len(title), [title])
            for name, snapshot in snapshots:
                with snapshot:
                    size = snapshot.seek(0, os.SEEK_END)
                    snapshot.seek(0)
                    _add(file, name, size, iter(partial(snapshot.read, MIB), b""))
            if logs:
                _add_logs(file, logs(), show)
            file.write(bytes(2 * tarfile.BLOCKSIZE))
            file.flush()
            return Backup(Path(file.name), fs).check(show=show)
    except UnfitEnvironmentError as error:
        raise UnfitEnvironmentError(f"{error}; nothing was saved") from None


def _add_logs(file: BinaryIO, logs: Logs, show: Show) -> None:
    _add_packed(file, _MANIFEST, logs.manifest)
    for number, part in enumerate(_parts(logs.shown_batches(show, "writing the records"))):
        _add_packed(file, _part_name(number), part)
    show("writing the archive")
    for segment in logs.manifest.files:
        _add(file, _segment_name(segment), segment.size, logs.content(segment))


def _parts(batches: Iterable[Batch]) -> Iterator[list[tuple[Head, Buffer]]]:
    part, size = [], 0
    for batch in batches:
        part.append((batch.head, batch.payload))
        size += batch.head.size + _HEAD_BYTES
        if size >= _PART_BYTES:
            yield part
            part, size = [], 0
    if part:
        yield part


def _part_name(number: int) -> str:
    return f"records/{number:06d}"


def _segment_name(segment: Segment) -> str:
    return f"archive/{segment.file}"


def _crc_of(name: str, packed: Buffer) -> bytes:
    return crc32c(packed, crc32c(name.encode())).to_bytes(_CRC_BYTES, "little")


def _add_packed(file: BinaryIO, name: str, content: object) -> None:
    packed = msgspec.msgpack.encode(content)
    _add(file, name, _CRC_BYTES + len(packed), [_crc_of(name, packed), packed])


def _add(file: BinaryIO, name: str, size: int, pieces: Iterable[bytes]) -> None:
    """Append a member. Sync as it grows: the nodes' logs may share the disk, and would wait behind one large sync."""
    info = tarfile.TarInfo(name)
    info.size, info.mode, info.mtime = size, 0o600, int(time.time())
    for piece in chain([info.tobuf()], pieces, [bytes(-size % tarfile.BLOCKSIZE)]):
        file.write(piece)
        if file.tell() % SYNC_BYTES < len(piece):
            sync(file.fileno())


def _title(spec: ClusterSpec, version: int) -> bytes:
    document = {
        "format": version,
        "unix_ms": time.time_ns() // 1_000_000,
        "cluster": json.loads(spec.to_json()),
    }
    return json.dumps(document | {"crc32c": _checksum(document)}, indent=2).encode()


def _checksum(document: dict[str, object]) -> str:
    return f"{crc32c(json.dumps(document, sort_keys=True).encode()):08x}"
