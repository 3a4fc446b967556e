"""The file that `raftdeck snapshot save` writes: a tar archive, so every tar program can list it.

    BACKUP.json                    {"format": 1, "unix_ms": 1766430000000, "cluster": {…}, "crc32c": "8a9136aa"}
    000000-0000000000001234.snap   the snapshot of group 0, as a node wrote it (`node.storage.snapshots`)
    000001-…                       one file for each group

`cluster` is the content of `CLUSTER.json`. `crc32c` covers the other fields. Every snapshot has checksums of
its own, for its header, each chunk and the whole. So a backup is complete if every group has a snapshot and
all of these checksums match.

A new file gets its name when it is complete, was read back, and is durable.
"""

from __future__ import annotations

import io
import json
import os
import tarfile
import time
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final

from cluster.spec import SPEC_BYTES_MAX, ClusterSpec
from cluster.system.exits import (
    CommandError,
    OperationFailedError,
    UnfitEnvironmentError,
    UsageError,
)
from node.kv.chunks import SnapshotTotals
from node.raft.types import LogStart
from node.storage.snapshots import open_snapshot
from wal import OsFilesystem
from wal.checksum import crc32c
from wal.common.system.sync import sync
from wal.errors import CorruptLogError, OtherFormatError
from wal.filesystem import ReadFile

FORMAT: Final = 1
_TITLE: Final = "BACKUP.json"


@dataclass(frozen=True, slots=True)
class GroupState:
    """The state of one group. `chunks` is what `node.kv.chunks.Frozen` gave; reading them checks them."""

    group: int
    place: LogStart
    chunks: Iterator[bytes]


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
            try:
                with tarfile.open(path, "r:") as archive:
                    members = [_Member(m.name, m.offset_data, m.size) for m in archive]
            except tarfile.TarError:
                members = []
            if not members or members[0].name != _TITLE:
                raise UsageError(f"{path}: no backup of raftdeck's, or its beginning is damaged")
            title, self._members = members[0], members[1:]
            with closing(self._open(title)) as file:
                self.spec, self.unix_ms = self._decoded(file.pread(SPEC_BYTES_MAX, 0))

    @property
    def size(self) -> int:
        """Size of the file in bytes."""
        return self.path.stat().st_size

    def check(self) -> list[GroupTotals]:
        """Read the whole file, and check every checksum."""
        found = []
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
        return found

    def states(self) -> Iterator[GroupState]:
        """Yield the state of every group, in order."""
        for group in range(self.spec.groups):
            if group >= len(self._members):
                raise self._damaged(
                    f"the snapshot of group {group} is missing; the file is cut off"
                )
            member = self._members[group]
            with self._errors():
                header, loaded = open_snapshot(self._open(member), member.name)
                if (header.group, header.owner.cluster_id.hex()) != (group, self.spec.cluster_id):
                    raise self._damaged(f"{member.name} is no snapshot of group {group}")
            yield GroupState(group, loaded.place, self._checked(loaded.chunks))

    def _checked(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        with self._errors():
            yield from chunks

    def _open(self, member: _Member) -> ReadFile:
        return _MemberFile(self._fs.open_read(str(self.path)), member)

    def _decoded(self, text: bytes) -> tuple[ClusterSpec, int]:
        try:
            document = json.loads(text)
            version, stored = document["format"], document.pop("crc32c")
        except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
            raise self._damaged(f"{_TITLE} cannot be read") from None
        if type(version) is int and version > FORMAT:
            raise UnfitEnvironmentError(
                f"{self.path}: format {version} is newer than {FORMAT}, the newest this version reads;"
                " update raftdeck",
            )
        if stored != _checksum(document):
            raise self._damaged(f"the CRC of {_TITLE} does not match")
        spec = ClusterSpec.from_json(json.dumps(document["cluster"]), self.path.parent)
        return spec, document["unix_ms"]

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
        except ValueError as error:
            raise self._damaged(str(error)) from None
        except OSError as error:
            raise UsageError(f"{self.path}: {error.strerror}") from None


def write_backup(
    path: Path, spec: ClusterSpec, snapshots: Iterable[tuple[str, BinaryIO]]
) -> list[GroupTotals]:
    """Write a backup from the snapshot files of all groups, and return what it has.

    `path` must not exist yet. After an error or an interruption, nothing is left. Closes the files.
    """
    temporary = path.with_name(f".{path.name}.{os.getpid()}.tmp")
    try:
        if path.exists():
            raise UsageError(f"{path} exists; remove it, or choose another name")
        with open(temporary, "xb", opener=_private) as file:
            with tarfile.open(fileobj=file, mode="w") as archive:
                _add(archive, _TITLE, io.BytesIO(_title(spec)))
                for name, snapshot in snapshots:
                    with snapshot:
                        _add(archive, name, snapshot)
            file.flush()
            sync(file.fileno())
        totals = Backup(temporary).check()
        temporary.rename(path)
        OsFilesystem().sync_dir(str(path.parent))
    except OSError as error:
        raise UnfitEnvironmentError(f"{path}: {error.strerror}; nothing was saved") from None
    finally:
        temporary.unlink(missing_ok=True)
    return totals


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _add(archive: tarfile.TarFile, name: str, content: BinaryIO) -> None:
    info = tarfile.TarInfo(name)
    info.size = content.seek(0, os.SEEK_END)
    info.mode, info.mtime = 0o600, int(time.time())
    content.seek(0)
    archive.addfile(info, content)


def _title(spec: ClusterSpec) -> bytes:
    document = {
        "format": FORMAT,
        "unix_ms": time.time_ns() // 1_000_000,
        "cluster": json.loads(spec.to_json()),
    }
    return json.dumps(document | {"crc32c": _checksum(document)}, indent=2).encode()


def _checksum(document: dict[str, object]) -> str:
    return f"{crc32c(json.dumps(document, sort_keys=True).encode()):08x}"
