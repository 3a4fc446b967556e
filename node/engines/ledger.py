"""The engine `ledger` (the write-amplification paper): one file that only grows, with a hash chain and a Merkle tree.

    DIRECTORY/entries     see `entries`; a delete appends a tombstone
    DIRECTORY/head.json   the signed head at the last `close`; it shows if the end was cut off
    DIRECTORY.key         the secret that signs; it stays when the directory is rebuilt

The values are on the disk. The keys are in memory, each with the place of its newest entry. Opening reads and
checks the whole file, and a read checks its entry.

`head.json` has `size`, `root`, `public_key`, and the Ed25519 `signature` of "raftdeck ledger head SIZE ROOT".
A scan hashes each entry that it reads. A faster scan would need a sorted copy, which the hashes would not protect.
"""

from __future__ import annotations

import os
from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from node.engines.arguments import byte_changes
from node.engines.entries import (
    HASH_BYTES,
    NO_LINK,
    PREFIX,
    LedgerEntry,
    pack_leaf,
    pack_prefix,
    read_entries,
    unpack_entry,
)
from node.engines.memory import MemoryEngine
from node.engines.merkle import BLOCK_LEAVES, MerkleTree, leaf_hash
from node.engines.overflow import Backlog
from node.engines.proofs import Proof, SignedHead
from node.engines.protocol import FORMAT, Change, Engine, EngineError, EngineStats, Row
from node.formats import FORMAT_FILE, has_known_format
from node.identity import write_atomically
from wal.arguments import as_bytes, as_unsigned
from wal.common.system.sync import datasync

ENTRIES_FILE: Final = "entries"
HEAD_FILE: Final = "head.json"
_SECRET_BYTES: Final = 32
_Noted = tuple[bytes, bool, int, bytes]
"""What is kept of an entry: its key, whether it is a tombstone, its size, and its hash."""


class CheckedLedger:
    """A ledger that was read and checked. This class writes nothing, so the node may run meanwhile."""

    def __init__(self, directory: Path) -> None:
        """Raise `EngineError`, which names the damage, `NewerFormatError`, or OSError."""
        if not has_known_format(directory, FORMAT):
            raise EngineError(f"{directory / FORMAT_FILE}: no valid format version in this file")
        self.tree = MerkleTree(self._read_block)
        self.end = 0
        """The size of all complete batches in the file."""
        self._path = directory / ENTRIES_FILE
        self._link = NO_LINK
        self._places = MemoryEngine[int]()
        """For each key, its newest entry: offset << 32 | size, both without the prefix."""
        self._block_offsets: list[int] = []
        head = directory / HEAD_FILE
        self.signed = read_head(head) if head.exists() else None
        batch: list[_Noted] = []
        for entry, size, is_last in read_entries(self._path):
            batch.append((entry.key, entry.data is None, size, entry.hash))
            if is_last:
                self._note(batch)
                batch = []
        if self.signed is not None:
            self.require(self.signed, head)
            secret = directory.with_suffix(".key").read_bytes().ljust(_SECRET_BYTES)[:_SECRET_BYTES]
            if self.signed != SignedHead.sign(*self.signed.tree, secret):
                raise EngineError(f"{head}: it was not signed with this node's key")

    def require(self, head: SignedHead, source: Path) -> None:
        """Raise `EngineError` unless the ledger begins with the entries of a head."""
        if head.size > self.tree.size:
            raise EngineError(
                f"{self._path}: entries {self.tree.size} to {head.size - 1} are missing;"
                f" {source} has signed them"
            )
        if self.tree.root(head.size) != head.root:
            raise EngineError(f"{self._path}: these are not the entries that {source} has signed")

    def _note(self, batch: list[_Noted]) -> None:
        places, end = [], self.end
        for number, (key, is_tombstone, size, _) in enumerate(batch, self.tree.size):
            if not number % BLOCK_LEAVES:
                self._block_offsets.append(end)
            end += PREFIX.size
            places.append((key, None if is_tombstone else end << 32 | size))
            end += size
        self._places.batch(places)
        self.tree.extend([noted[3] for noted in batch])
        self.end, self._link = end, batch[-1][3]

    def _read_block(self, block: int) -> list[bytes]:
        return [entry.hash for entry in self._entries(block, BLOCK_LEAVES)]

    def _entries(self, block: int, count: int) -> Iterator[LedgerEntry]:
        offset, found = self._block_offsets[block] if block else 0, 0
        for entry, _, _ in islice(read_entries(self._path, offset, block * BLOCK_LEAVES), count):
            found += 1
            yield entry
        if found < count:
            raise EngineError(f"{self._path}: the file was truncated while it was open")


class LedgerEngine(CheckedLedger, Engine[bytes]):
    """See `Engine`."""

    def __init__(self, directory: Path) -> None:
        has_known_format(directory, FORMAT)  # a newer ledger is refused before anything is written
        (directory / ENTRIES_FILE).touch(0o600)
        self._secret = _secret_in(directory.with_suffix(".key"))
        self._unwritten: dict[int, LedgerEntry] = {}
        """The entries of the backlog, by their place, in order."""
        super().__init__(directory)
        self._descriptor = os.open(self._path, os.O_RDWR | os.O_APPEND)
        os.ftruncate(self._descriptor, self.end)  # a kill may have left a part of a batch
        self._user_bytes, self._opened_end = 0, self.end
        self._written_end = self.end
        self.keeps_backlog = False
        """Whether a batch waits in memory if the disk is full. Only for an owner whose log has it."""
        self._backlog = Backlog(directory, self._append)

    @property
    def is_behind(self) -> bool:
        """See `Engine.is_behind`."""
        return bool(self._backlog.batches)

    def get(self, key: bytes) -> bytes | None:
        """See `Engine.get`."""
        key = as_bytes("key", key)
        place = self._places.get(key)
        return None if place is None else self._entry_at(place).data

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """See `Engine.scan`."""
        places = self._places.scan(as_bytes("start", start), as_bytes("end", end))
        return ((key, self._entry_at(place).data or b"") for key, place in places)

    def batch(self, changes: Iterable[Change[bytes]], time_ms: int = 0) -> None:
        """See `Engine.batch`."""
        as_unsigned("time_ms", time_ms)
        pieces: list[bytes] = []
        batch: list[_Noted] = []
        link, size = self._link, 0
        for number, (key, value) in enumerate(byte_changes(changes), self.tree.size):
            leaf = pack_leaf(number, key, value, time_ms, link)
            link, size = leaf_hash(leaf), len(leaf) + HASH_BYTES
            pieces += (pack_prefix(size), leaf, link)
            batch.append((key, value is None, size, link))
            self._user_bytes += len(key) + len(value or b"")
        if not batch:
            return
        pieces[-3] = pack_prefix(size, is_last=True)
        if self.keeps_backlog:
            self._backlog.add(pieces, sum(map(len, pieces)))
        else:
            self._append(pieces)
        if self.is_behind:
            self._unwritten.update(_placed(pieces, self.end))
        self._note(batch)

    def _append(self, pieces: list[bytes]) -> None:
        if self._descriptor < 0:
            raise EngineError(f"{self._path}: the engine is closed")
        whole = b"".join(pieces)
        rest = memoryview(whole)
        try:
            while rest:
                rest = rest[os.write(self._descriptor, rest) :]
        except OSError as error:
            os.ftruncate(self._descriptor, self._written_end)
            raise EngineError(f"{self._path}: {error.strerror}") from None
        if self._unwritten:
            for place, _ in _placed(pieces, self._written_end):
                self._unwritten.pop(place, None)
        self._written_end += len(whole)

    def _entries(self, block: int, count: int) -> Iterator[LedgerEntry]:
        first, written = block * BLOCK_LEAVES, self.tree.size - len(self._unwritten)
        wanted = max(0, first - written), max(0, first + count - written)
        unwritten = list(islice(self._unwritten.values(), *wanted))
        if count > len(unwritten):
            yield from super()._entries(block, count - len(unwritten))
        yield from unwritten

    def snapshot(self) -> Generator[Row[bytes]]:
        """Yield every entry. So a ledger that is rebuilt from a snapshot has the same root."""
        for entry in self._entries(0, self.tree.size):
            yield entry.key, entry.data, entry.timestamp

    def prove(self, key: bytes = b"", earlier: int = 0) -> Proof:
        """Prove the value of a key, if it has one, and that the first `earlier` entries are unchanged."""
        tree, place = self.tree, self._places.get(key)
        entry = None if place is None else self._entry_at(place)
        return Proof(
            SignedHead.sign(tree.size, tree.root(tree.size), self._secret),
            entry,
            [] if entry is None else tree.prove_inclusion(entry.id, tree.size),
            tree.prove_consistency(min(earlier, tree.size), tree.size),
        )

    def flush(self) -> None:
        """See `Engine.flush`."""
        self._backlog.write()
        datasync(self._descriptor)

    def stats(self) -> EngineStats:
        """See `Engine.stats`."""
        return EngineStats(self._user_bytes, self._written_end - self._opened_end)

    def close(self) -> None:
        """Close the file, and write the signed head if the file has all its entries."""
        if self._descriptor < 0:
            return
        try:
            if self.is_behind:
                return
            head = msgspec.json.encode(self.prove().head).decode()
        finally:
            os.close(self._descriptor)
            self._descriptor = -1  # its number may soon belong to another file
        write_atomically(self._path.with_name(HEAD_FILE), head)

    def abandon(self) -> None:
        """Close a file that was removed, without a head."""
        os.close(self._descriptor)
        self._descriptor = -1

    def _entry_at(self, place: int) -> LedgerEntry:
        if place in self._unwritten:
            return self._unwritten[place]
        try:
            entry = unpack_entry(os.pread(self._descriptor, place & 0xFFFF_FFFF, place >> 32))
        except OSError as error:
            raise EngineError(f"{self._path}: {error.strerror}") from None
        if entry is None:
            offset = (place >> 32) - PREFIX.size
            raise EngineError(f"{self._path}: the entry at byte {offset} does not match its hash")
        return entry


def _placed(pieces: list[bytes], offset: int) -> Iterator[tuple[int, LedgerEntry]]:
    """Yield the place and entry of each prefix, leaf and hash in a batch that begins at `offset`."""
    for leaf, link in zip(pieces[1::3], pieces[2::3], strict=True):
        entry, size = unpack_entry(leaf + link), len(leaf) + HASH_BYTES
        assert entry is not None
        yield (offset + PREFIX.size) << 32 | size, entry
        offset += PREFIX.size + size


def read_head(path: Path, *, content: bytes | None = None) -> SignedHead:
    """Read a head (or decode its `content`), and check its signature. Raises `EngineError`, OSError."""
    try:
        head = msgspec.json.decode(
            path.read_bytes() if content is None else content, type=SignedHead
        )
    except (msgspec.DecodeError, UnicodeError) as error:
        raise EngineError(f"{path}: not a valid signed head: {error}") from None
    if not head.is_signed():
        raise EngineError(f"{path}: the signature is wrong")
    return head


def _secret_in(path: Path) -> bytes:
    """Return the secret in a file. If there is none, make one."""
    secret = path.read_bytes()[:_SECRET_BYTES] if path.exists() else b""
    if len(secret) < _SECRET_BYTES:
        secret = os.urandom(_SECRET_BYTES)
        write_atomically(path, secret)  # in place, a power cut could leave zeros
    return secret
