"""Files in the format of CWal."""

import struct
import zlib


def bytes_of(*entries: bytes) -> bytes:
    """The file as CWal's article draws it, by no code of ours."""
    return b"".join(
        struct.pack("<Q", len(data)) + data + struct.pack("<I", zlib.crc32(data))
        for data in entries
    )
