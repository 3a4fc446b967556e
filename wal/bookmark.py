"""The file BOOKMARK of an `open_wal` log: its owner, how far it was written, and how far it was trimmed.

    0  6  magic "RDMARK"  ·  6  2  version "01"  ·  8  16  cluster id  ·  24  4  node  ·  28  8  durable position
    36  8  last index  ·  44  8  trimmed index  ·  52  4  CRC-32C of bytes 0..51  ·  a second copy at byte 256

The file is one sector, and is overwritten in place. So a write is atomic, and needs no free space. It has three uses:

* A log that ends before the durable position has lost data, and is refused.
* A repair learns from it what damaged frames no longer tell: the last index, and the trimmed one.
* When the reserve of a full disk runs low, a trim is stored only here.

Only the last use syncs it. A power cut may leave an older or an empty file, which is still true but proves less.
"""

from __future__ import annotations

from contextlib import closing
from struct import Struct
from typing import Final, NamedTuple

from wal.checksum import crc32c
from wal.errors import CorruptLogError, OtherFormatError
from wal.filesystem import File, Filesystem, ReadFilesystem
from wal.segment import LogIdentity

BOOKMARK_NAME: Final = "BOOKMARK"
_BODY: Final = Struct("<6s2s16sIQQQ")
_CRC: Final = Struct("<I")
_MAGIC: Final = b"RDMARK"
_VERSION: Final = b"01"
_COPY_BYTES: Final = 256


class Bookmark(NamedTuple):
    """Both indexes cover every frame before `end`, and possibly later ones."""

    owner: LogIdentity
    end: int
    last_index: int
    trimmed_index: int

    def pack(self) -> bytes:
        """Return the content of the file."""
        body = _BODY.pack(_MAGIC, _VERSION, self.owner.cluster_id, self.owner.node, *self[1:])
        return 2 * (body + _CRC.pack(crc32c(body))).ljust(_COPY_BYTES, b"\0")


def read_bookmark(fs: ReadFilesystem, directory: str) -> Bookmark | None:
    """Return the bookmark of a log, if it has one. Raises CorruptLogError, OtherFormatError."""
    path = f"{directory}/{BOOKMARK_NAME}"
    if not fs.exists(path):
        return None
    with closing(fs.open_read(path)) as file:
        content = file.pread(2 * _COPY_BYTES, 0)
    is_unwritten = len(content) < 2 * _COPY_BYTES or not any(content)
    content = content.ljust(2 * _COPY_BYTES, b"\0")
    for start in (0, _COPY_BYTES):
        magic, version, cluster_id, node, *places = _BODY.unpack_from(content, start)
        (stored,) = _CRC.unpack_from(content, start + _BODY.size)
        if magic == _MAGIC and stored == crc32c(content[start : start + _BODY.size]):
            if version != _VERSION:
                raise OtherFormatError(
                    f"{path}: version {version.decode('ascii', 'replace')} is newer than"
                    f" {_VERSION.decode()}; update raftdeck"
                )
            return Bookmark(LogIdentity(cluster_id, node), *places)
    if is_unwritten:  # a power cut or a full disk interrupted its first write
        return None
    raise CorruptLogError(directory, 0, f"the file {BOOKMARK_NAME} is damaged")


class BookmarkFile:
    """Writes the bookmark of a locked directory. Calls may raise OSError.

    The file stays open, so that a log whose directory was replaced cannot overwrite the bookmark of the new one.
    """

    def __init__(self, fs: Filesystem, directory: str) -> None:
        """Open nothing yet."""
        self._fs, self._directory = fs, directory
        self._file: File | None = None
        self._is_name_durable = False

    def open(self) -> None:
        """Open the file, or create it, also if it was deleted since the last call."""
        path = f"{self._directory}/{BOOKMARK_NAME}"
        exists = self._fs.exists(path)
        if self._file is None or not exists:
            self.close()
            self._file = self._fs.open(path, create=not exists)
            self._is_name_durable = False

    def write(self, bookmark: Bookmark) -> None:
        """Overwrite the file if it is open."""
        if self._file is not None:
            self._file.pwritev([bookmark.pack()], 0)

    def sync(self) -> None:
        """Make the open file durable."""
        assert self._file is not None
        self._file.datasync()
        if not self._is_name_durable:
            self._fs.sync_dir(self._directory)
            self._is_name_durable = True

    def close(self) -> None:
        """Close the file."""
        file, self._file = self._file, None
        if file is not None:
            file.close()
