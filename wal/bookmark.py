"""The file BOOKMARK of an `open_wal` log: its owner, how far it was written, and how far it was trimmed.

    0  6  magic "RDMARK"  ·  6  2  version "01"  ·  8  16  cluster id  ·  24  4  node  ·  28  8  durable position
    36  8  last index  ·  44  8  trimmed index  ·  52  8  uid of the position's segment, or 0
    60  4  CRC-32C of bytes 0..59  ·  a second copy at byte 256

The file is one sector, and is overwritten in place. So a write is atomic, and needs no free space. It has three uses:

* A log that ends before the durable position has lost data, and is refused.
* A repair learns from it what damaged frames no longer tell: the last index, and the trimmed one.
* When the reserve of a full disk runs low, a trim is stored only here.

It is synced when it is created, and for the last use. A power cut may leave older content, which is still true but
proves less.

A position is a segment number and an offset in that segment. The uid of a segment is a random number that all its
frames carry. To trim a log is to remove its oldest records; a segment without remaining records is released.
"""

from contextlib import closing
from struct import Struct
from typing import Final, NamedTuple

from wal.checksum import crc32c
from wal.errors import CorruptLogError, FrameError, IdentityMismatchError, OtherFormatError
from wal.filesystem import File, Filesystem, ReadFilesystem
from wal.frame import FRAME_BYTES_MIN, decode_prefix
from wal.segment import LogIdentity, number_of_position, segment_name, segment_number

BOOKMARK_NAME: Final = "BOOKMARK"
_BODY: Final = Struct("<6s2s16sIQQQQ")
_CRC: Final = Struct("<I")
_MAGIC: Final = b"RDMARK"
_VERSION: Final = b"01"
_COPY_BYTES: Final = 256


class ForeignBookmarkError(IdentityMismatchError):
    """The segments have the right owner, but the bookmark has another."""


class Bookmark(NamedTuple):
    """The content of the file. Both indexes cover every frame before the durable `end`, and possibly later ones."""

    owner: LogIdentity
    end: int
    last_index: int
    trimmed_index: int

    def pack(self, segment_uid: int) -> bytes:
        """Return the content of the file: two identical copies, each with its CRC.

        `segment_uid` is the uid of the segment that contains `end`.
        """
        body = _BODY.pack(
            _MAGIC,
            _VERSION,
            self.owner.cluster_id,
            self.owner.node,
            self.end,
            self.last_index,
            self.trimmed_index,
            segment_uid,
        )
        copy = (body + _CRC.pack(crc32c(body))).ljust(_COPY_BYTES, b"\0")
        return copy + copy


def read_bookmark(fs: ReadFilesystem, directory: str) -> Bookmark | None:
    """Return the bookmark of a log, if it has one. Raises CorruptLogError, OtherFormatError."""
    path = f"{directory}/{BOOKMARK_NAME}"
    if not fs.exists(path):
        return None
    with closing(fs.open_read(path)) as file:
        # Pad a short file, so that a missing copy fails the checks below instead of raising in `unpack_from`.
        content = file.pread(2 * _COPY_BYTES, 0).ljust(2 * _COPY_BYTES, b"\0")
    for start in (0, _COPY_BYTES):  # the first intact copy counts
        magic, version, cluster_id, node, end, last_index, trimmed_index, uid = _BODY.unpack_from(
            content, start
        )
        (stored,) = _CRC.unpack_from(content, start + _BODY.size)
        if magic == _MAGIC and stored == crc32c(content[start : start + _BODY.size]):
            if version != _VERSION:
                raise OtherFormatError(
                    f"{path}: version {version.decode('ascii', 'replace')} is newer than"
                    f" {_VERSION.decode()}; update raftdeck"
                )
            bookmark = Bookmark(LogIdentity(cluster_id, node), end, last_index, trimmed_index)
            return _checked_against_log(fs, directory, bookmark, uid)
    raise CorruptLogError(directory, 0, f"the file {BOOKMARK_NAME} is damaged")


def _checked_against_log(
    fs: ReadFilesystem, directory: str, bookmark: Bookmark, uid: int
) -> Bookmark:
    """Return the part of a bookmark that can be trusted. Raise CorruptLogError if it belongs to another log.

    The bookmark belongs to this log if the segment that contains `bookmark.end` has the stored `uid`. If that
    segment was released, the check is impossible. The trimmed index is then reset to 0, because an index from
    another log would delete records. Nothing is lost, because the log itself has recorded the later trim that
    released the segment.
    """
    number = number_of_position(bookmark.end)
    actual_uid = _uid_of(fs, directory, number)
    if actual_uid:
        # A stored uid of 0 means that it was unknown when the bookmark was written.
        if uid and uid != actual_uid:
            raise CorruptLogError(directory, 0, f"the file {BOOKMARK_NAME} belongs to another log")
        return bookmark
    # The segment is missing or damaged. Segments are released oldest first, so compare with the oldest one left.
    numbers = (segment_number(name) for name in fs.listdir(directory))
    oldest = min(filter(None, numbers), default=0)
    was_released = 0 < number < oldest
    return bookmark._replace(trimmed_index=0) if was_released else bookmark


def _uid_of(fs: ReadFilesystem, directory: str, number: int) -> int:
    """Return the uid of a segment; 0 if it is missing or its first frame is damaged."""
    try:
        with closing(fs.open_read(f"{directory}/{segment_name(number)}")) as file:
            return decode_prefix(file.pread(FRAME_BYTES_MIN, 0)).segment_uid
    except FileNotFoundError, FrameError:
        return 0


class BookmarkFile:
    """Writes the bookmark of a locked directory. Calls may raise OSError.

    The file stays open, so that a log whose directory was replaced cannot overwrite the bookmark of the new one.
    """

    def __init__(self, fs: Filesystem, directory: str) -> None:
        """Open nothing yet."""
        self._fs = fs
        self._directory = directory
        self._file: File | None = None
        self._segment = 0
        """The number of the segment whose uid is cached in `_uid`; 0 at first."""
        self._uid = 0

    def open(self, bookmark: Bookmark) -> None:
        """Open the file, unless it is open already.

        If the file does not exist, create it atomically with `bookmark` as its content. That also restores a file
        that was deleted since the last call.
        """
        path = f"{self._directory}/{BOOKMARK_NAME}"
        if not self._fs.exists(path):
            self.close()
            temporary = f"{path}.tmp"  # a crash may have left it
            with closing(self._fs.open(temporary, create=not self._fs.exists(temporary))) as file:
                file.pwritev([self._content(bookmark)], 0)
                file.sync()
            self._fs.rename(temporary, path)
        if self._file is None:
            # Make the file's name durable, whether this call or an earlier process has created it.
            self._fs.sync_dir(self._directory)
            self._file = self._fs.open(path)

    def write(self, bookmark: Bookmark) -> None:
        """Overwrite the file if it is open."""
        if self._file is not None:
            self._file.pwritev([self._content(bookmark)], 0)

    def _content(self, bookmark: Bookmark) -> bytes:
        """Encode a bookmark with the uid of its segment, which is read only once per segment."""
        number = number_of_position(bookmark.end)
        if number != self._segment:
            self._uid = _uid_of(self._fs, self._directory, number)
            self._segment = number
        return bookmark.pack(self._uid)

    def sync(self) -> None:
        """Make the open file durable."""
        assert self._file is not None
        self._file.datasync()

    def close(self) -> None:
        """Close the file."""
        file = self._file
        self._file = None
        if file is not None:
            file.close()
