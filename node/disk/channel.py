"""Frames of `records`: a length of four bytes, and a pickle, which also carries names that are not UTF-8.

Only raftdeck's own processes write them: into a private socket, or into a directory that is closed to other users.
"""

from __future__ import annotations

import io
import pickle
from collections.abc import Iterator
from typing import Final

from node.disk import records

_HEADER: Final = 4


class _Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> type:
        found = getattr(records, name, None)
        if not isinstance(found, type) or not module == found.__module__ == records.__name__:
            raise pickle.UnpicklingError(f"{module}.{name} is not a record")
        return found


def encode(record: object) -> bytes:
    """Return the frame of a record."""
    body = pickle.dumps(record, 5)
    return len(body).to_bytes(_HEADER, "little") + body


def take_records(received: bytearray) -> Iterator[object]:
    """Remove and yield the whole frames at the start."""
    while len(received) >= (end := _HEADER + int.from_bytes(received[:_HEADER], "little")):
        body = io.BytesIO(received[_HEADER:end])
        del received[:end]
        yield _Unpickler(body).load()
