"""Frames of `records`: a header and a pickle, which also carries names that are not UTF-8.

Only raftdeck's own processes write them: into a private socket, or into a directory that is closed to other users.
"""

import io
import pickle
import struct
import zlib
from collections.abc import Iterator
from typing import Final, override

from cluster.external.tracer import records

_HEADER: Final = struct.Struct("<III")
"""The length, its complement, and the CRC. The complement tells a damaged length from an unfinished frame."""
_ALL_BITS: Final = 0xFFFF_FFFF


class _Unpickler(pickle.Unpickler):
    @override
    def find_class(self, module: str, name: str) -> type:
        """Ignore where the writer had its module `records`. That differs between releases and installations."""
        found = getattr(records, name, None)
        is_ours = module.endswith(".records")
        if not (is_ours and isinstance(found, type) and found.__module__ == records.__name__):
            raise pickle.UnpicklingError(f"{module}.{name} is not a record")
        return found


def encode(record: object) -> bytes:
    """Return the frame of a record."""
    body = pickle.dumps(record, 5)
    return _HEADER.pack(len(body), len(body) ^ _ALL_BITS, zlib.crc32(body)) + body


def take_records(received: bytearray) -> Iterator[object]:
    """Remove and yield the whole frames at the start. Raises ValueError for a damaged one."""
    while len(received) >= _HEADER.size:
        length, inverse, checksum = _HEADER.unpack_from(received)
        if length ^ inverse != _ALL_BITS:
            raise ValueError("a record has a wrong length")
        if len(body := received[_HEADER.size : _HEADER.size + length]) < length:
            return
        if zlib.crc32(body) != checksum:
            raise ValueError("a record has a wrong CRC")
        del received[: _HEADER.size + length]
        yield _Unpickler(io.BytesIO(body)).load()
