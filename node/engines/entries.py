"""The entries of the ledger, with the fields that the write-amplification paper lists.

off size field
0   4   2 × the size of the rest; + 1 in the last entry of a batch
4   4   the same with every bit inverted, so that a changed size does not look like a torn tail
8   8   id           from 0                                   ┐
16   8   timestamp    replicated time in ms                    │
24   4   length of the key                                     │ the leaf
28   1   1: a tombstone                                        │
29  32   link         the hash of the entry before, or zeros   │
61   …   key, data                                             ┘
-32 32   hash         the leaf hash of RFC 6962, so one hash serves the chain and the tree
"""

from collections.abc import Iterator
from pathlib import Path
from struct import Struct
from typing import Final

import msgspec

from node.engines.protocol import EngineError

PREFIX: Final = Struct("<II")
FIELDS: Final = Struct("<QQI?32s")
HASH_BYTES: Final = 32
NO_LINK: Final = bytes(HASH_BYTES)
_ALL_BITS: Final = 0xFFFF_FFFF
_BUFFER_BYTES: Final = 1 << 18


class LedgerEntry(msgspec.Struct, frozen=True, gc=False):
    """One change. `data` is None in a tombstone."""

    id: int
    key: bytes
    data: bytes | None
    timestamp: int
    hash: bytes
    link: bytes


def pack_leaf(number: int, key: bytes, data: bytes | None, timestamp: int, link: bytes) -> bytes:
    """Return the bytes that the hash of an entry covers."""
    return FIELDS.pack(number, timestamp, len(key), data is None, link) + key + (data or b"")


def pack_prefix(size: int, *, is_last: bool = False) -> bytes:
    """Return the 8 bytes before a leaf and its hash, which together have `size` bytes."""
    word = (size << 1) | is_last
    return PREFIX.pack(word, word ^ _ALL_BITS)


def unpack_entry(stored: bytes) -> LedgerEntry | None:
    """Decode a stored entry without its size prefix; None if it is damaged.

    `stored` is the leaf (the fields, key and data in the layout above), followed by the hash of the leaf.
    """
    from node.engines.merkle import leaf_hash  # it loads OpenSSL, which most clients do not need

    leaf = stored[:-HASH_BYTES]
    hashed = stored[-HASH_BYTES:]
    if leaf_hash(leaf) != hashed or len(leaf) < FIELDS.size:
        return None
    number, timestamp, key_bytes, is_tombstone, link = FIELDS.unpack_from(leaf)
    data_at = FIELDS.size + key_bytes
    data = None if is_tombstone else leaf[data_at:]
    return LedgerEntry(number, leaf[FIELDS.size : data_at], data, timestamp, hashed, link)


def read_entries(
    path: Path, offset: int = 0, first: int = 0
) -> Iterator[tuple[LedgerEntry, int, bool]]:
    """Read and verify the entries of a ledger file, beginning with entry number `first` at the byte `offset`.

    Yields (entry, its size without the prefix, whether it ends a batch). An incomplete entry at the end of the
    file, which a kill may leave, ends the reading without an error. Raises `EngineError` for the first damaged
    entry, and OSError.
    """
    number = first
    previous_hash = None if first else NO_LINK  # unknown in the middle of the file

    def damage(what: str) -> EngineError:
        return EngineError(f"{path}: entry {number}, which begins at byte {offset}: {what}")

    with path.open("rb", _BUFFER_BYTES) as file:
        file.seek(offset)
        while len(prefix := file.read(PREFIX.size)) == PREFIX.size:
            word, inverted = PREFIX.unpack(prefix)
            if word ^ inverted != _ALL_BITS:
                raise damage("its size was changed")
            # The lowest bit marks the last entry of a batch, and the other bits are the size.
            size = word >> 1
            ends_batch = bool(word & 1)
            stored = file.read(size)
            if len(stored) < size:
                return
            entry = unpack_entry(stored)
            if entry is None:
                raise damage("its content does not match its hash")
            is_linked = previous_hash is None or entry.link == previous_hash
            if entry.id != number or not is_linked:
                raise damage("it does not continue the entry before it")
            yield entry, size, ends_batch
            number += 1
            previous_hash = entry.hash
            offset += PREFIX.size + size
