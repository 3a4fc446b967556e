"""The file SEALED: it proves that a log was stopped cleanly, and says where it ended.

    0  6  magic "RDSEAL"  ·  6  2  version "01"  ·  8  8  end position  ·  16  4  CRC-32C of bytes 0..15

It is written after everything else is durable: as a temporary file that is synced and renamed; then the
directory is synced. The next open removes it, durably, before it appends anything. While the file exists,
every frame up to its end position must be there, and any damage is corruption.
"""

from contextlib import closing
from struct import Struct
from typing import Final

from wal.checksum import crc32c
from wal.errors import CorruptLogError, OtherFormatError
from wal.filesystem import Filesystem, ReadFilesystem
from wal.segment import SEALED_NAME

_BODY: Final = Struct("<6s2sQ")
_CRC: Final = Struct("<I")
_MAGIC: Final = b"RDSEAL"
_VERSION: Final = b"01"
_TEMPORARY: Final = f"{SEALED_NAME}.tmp"


def write_sealed(fs: Filesystem, directory: str, end: int) -> None:
    """Record a clean stop at `end`, durably."""
    body = _BODY.pack(_MAGIC, _VERSION, end)
    replace_sealed(fs, directory, body, _CRC.pack(crc32c(body)))


def replace_sealed(fs: Filesystem, directory: str, *content: bytes) -> None:
    """Replace the content of the file SEALED, atomically and durably."""
    path = f"{directory}/{SEALED_NAME}"
    temporary = f"{directory}/{_TEMPORARY}"
    if fs.exists(temporary):
        fs.unlink(temporary)
    with closing(fs.open(temporary, create=True)) as file:
        file.pwritev(content, 0)
        file.sync()
    fs.rename(temporary, path)
    fs.sync_dir(directory)


def read_sealed(fs: ReadFilesystem, directory: str) -> int | None:
    """Return the end position of a clean stop; None if there was none.

    Raises CorruptLogError if the file is damaged, OtherFormatError.
    """
    path = f"{directory}/{SEALED_NAME}"
    if not fs.exists(path):
        return None
    with closing(fs.open_read(path)) as file:
        # Read one byte more than expected, to notice a file that is too long.
        content = file.pread(_BODY.size + _CRC.size + 1, 0)
    # The file got its name only after its content was synced, so a crash cannot have left it empty.
    if not content:
        raise CorruptLogError(
            directory,
            0,
            f"the disk lies about fsync, or has lost synced data ({SEALED_NAME} was synced and is empty),"
            " so acknowledged entries may be missing. If a majority of the nodes runs, replace this one"
            ' ("raftdeck node replace"); otherwise "raftdeck wal repair" keeps what is left',
        )
    if len(content) == _BODY.size + _CRC.size:
        magic, version, end = _BODY.unpack_from(content)
        (stored,) = _CRC.unpack_from(content, _BODY.size)
        if magic == _MAGIC and stored == crc32c(content[: _BODY.size]):
            if version != _VERSION:
                raise OtherFormatError(
                    f"{path}: version {version.decode('ascii', 'replace')} is newer than"
                    f" {_VERSION.decode()}; update raftdeck"
                )
            return int(end)
    raise CorruptLogError(
        directory, 0, f"the file {SEALED_NAME}, which records a clean stop, is damaged"
    )


def forget_sealed(fs: Filesystem, directory: str) -> None:
    """Durably remove the file SEALED, and the temporary file that an interrupted stop may have left."""
    for name in (_TEMPORARY, SEALED_NAME):
        path = f"{directory}/{name}"
        if fs.exists(path):
            fs.unlink(path)
            fs.sync_dir(directory)
