"""The engine `ledger` (the write-amplification paper): one file that only grows, with a hash chain and a Merkle tree.

    DIRECTORY/entries     see `entries`; a delete appends a tombstone
    DIRECTORY/head.json   the signed head at the last `close`; it shows if the end was cut off
    DIRECTORY.key         the secret that signs; it stays when the directory is rebuilt

The values are on the disk. The keys are in memory, each with the place of its newest entry. Opening reads and
checks the whole file, and a read checks its entry.

`head.json` has `size`, `root`, `public_key`, and the Ed25519 `signature` of "raftdeck ledger head SIZE ROOT".
A scan hashes each entry that it reads. A faster scan would need a sorted copy, which the hashes would not protect.

The *head* is the number of entries and the root of their Merkle tree. The *place* of an entry is its offset and its
size, packed into one integer. A *block* is `BLOCK_LEAVES` consecutive entries. The *backlog* holds the batches that
wait in memory while the disk is full.
"""

import os
from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import Final, override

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
_SIZE_BITS: Final = 32
_SIZE_MASK: Final = (1 << _SIZE_BITS) - 1
"""The *place* of an entry is one integer: `offset << _SIZE_BITS | size`, both without the prefix."""


class _Summary(msgspec.Struct, frozen=True, gc=False):
    """What the index and the tree need to know of an entry."""

    key: bytes
    is_tombstone: bool
    size: int
    hash: bytes


class CheckedLedger:
    """A ledger that was read and checked. This class writes nothing, so the node may run meanwhile."""

    def __init__(self, directory: Path) -> None:
        """Read and verify the whole ledger. Raises `EngineError`, which names the damage, `NewerFormatError`, OSError."""
        if not has_known_format(directory, FORMAT):
            raise EngineError(f"{directory / FORMAT_FILE}: no valid format version in this file")
        self.tree = MerkleTree(self._read_block)
        self.end = 0
        """The size of all complete batches in the file."""
        self._path = directory / ENTRIES_FILE
        self._link = NO_LINK
        """The hash of the newest entry, which the next entry includes to continue the chain."""
        self._places = MemoryEngine[int]()
        """For each key, the place of its newest entry."""
        self._block_offsets: list[int] = []
        """Where each block of `BLOCK_LEAVES` entries begins in the file."""
        head = directory / HEAD_FILE
        self.signed = read_head(head) if head.exists() else None
        """The head that was signed at the last `close`; None if there is none."""
        # Only complete batches count. The entries of a last batch that a kill has cut short are ignored.
        batch: list[_Summary] = []
        for entry, size, ends_batch in read_entries(self._path):
            batch.append(_Summary(entry.key, entry.data is None, size, entry.hash))
            if ends_batch:
                self._index_batch(batch)
                batch = []
        if self.signed is not None:
            # Make sure that no signed entry was changed or cut off.
            self.require(self.signed, head)
            stored_secret = directory.with_suffix(".key").read_bytes()
            secret = stored_secret[:_SECRET_BYTES].ljust(_SECRET_BYTES)  # it may be damaged
            # Ed25519 is deterministic, so signing again with this node's secret must give the same head.
            if self.signed != SignedHead.sign(self.signed.size, self.signed.root, secret):
                raise EngineError(f"{head}: it was not signed with this node's key")

    def require(self, head: SignedHead, source: Path) -> None:
        """Raise `EngineError` unless the ledger's first `head.size` entries have the root that `head` has signed.

        `source` is the file that the head came from, for the error message.
        """
        if head.size > self.tree.size:
            raise EngineError(
                f"{self._path}: entries {self.tree.size} to {head.size - 1} are missing;"
                f" {source} has signed them"
            )
        if self.tree.root(head.size) != head.root:
            raise EngineError(f"{self._path}: these are not the entries that {source} has signed")

    def _index_batch(self, batch: list[_Summary]) -> None:
        """Account for a batch that follows the last complete one in the file.

        Each key gets the place of its new entry, or is removed for a tombstone. The entries' hashes join the Merkle
        tree, and `end` and the link of the hash chain advance past the batch.
        """
        places = []
        end = self.end
        for number, entry in enumerate(batch, self.tree.size):
            if number % BLOCK_LEAVES == 0:
                self._block_offsets.append(end)
            end += PREFIX.size
            place = None if entry.is_tombstone else (end << _SIZE_BITS) | entry.size
            places.append((entry.key, place))
            end += entry.size
        self._places.batch(places)
        self.tree.extend([entry.hash for entry in batch])
        self.end = end
        self._link = batch[-1].hash

    def _read_block(self, block: int) -> list[bytes]:
        """Return the leaf hashes of a complete block, which the tree does not keep in memory."""
        return [entry.hash for entry in self._entries(block, BLOCK_LEAVES)]

    def _entries(self, block: int, count: int) -> Iterator[LedgerEntry]:
        """Yield `count` entries from the file, beginning with the first entry of block number `block`.

        Raises `EngineError` if the file has fewer.
        """
        # An empty ledger has no offset even for block 0.
        offset = self._block_offsets[block] if block else 0
        found = 0
        for entry, _, _ in islice(read_entries(self._path, offset, block * BLOCK_LEAVES), count):
            found += 1
            yield entry
        if found < count:
            raise EngineError(f"{self._path}: the file was truncated while it was open")


class LedgerEngine(CheckedLedger, Engine[bytes]):
    """See `Engine`."""

    def __init__(self, directory: Path) -> None:
        """Open or create the ledger in `directory`, verify it, and cut off an incomplete last batch."""
        has_known_format(directory, FORMAT)  # a newer ledger is refused before anything is written
        (directory / ENTRIES_FILE).touch(0o600)
        self._secret = _secret_in(directory.with_suffix(".key"))
        self._unwritten: dict[int, LedgerEntry] = {}
        """The entries of the backlog, by their place, in order."""
        super().__init__(directory)
        self._descriptor = os.open(self._path, os.O_RDWR | os.O_APPEND)
        os.ftruncate(self._descriptor, self.end)  # a kill may have left a part of a batch
        self._user_bytes = 0
        """The bytes of all keys and values that `batch` has received."""
        self._opened_end = self.end
        """The file's size at the opening, from which `stats` counts the written bytes."""
        self._written_end = self.end
        """The file's present size. It is less than `end` while batches wait in the backlog."""
        self.keeps_backlog = False
        """Whether a batch waits in memory if the disk is full. A crash loses such a batch, so set this only if the
        caller can replay it from its own log."""
        self._backlog = Backlog(directory, self._append)

    @property
    @override
    def is_behind(self) -> bool:
        """See `Engine.is_behind`."""
        return bool(self._backlog.batches)

    @override
    def get(self, key: bytes) -> bytes | None:
        """Return the value in the newest entry of a key; None if the key does not exist or was deleted."""
        key = as_bytes("key", key)
        place = self._places.get(key)
        return None if place is None else self._entry_at(place).data

    @override
    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """See `Engine.scan`."""
        places = self._places.scan(as_bytes("start", start), as_bytes("end", end))
        return ((key, self._entry_at(place).data or b"") for key, place in places)

    @override
    def batch(self, changes: Iterable[Change[bytes]], time_ms: int = 0) -> None:
        """Append one entry for each change, as one atomic batch. Each entry includes the hash of the one before it.

        With `keeps_backlog`, a batch that does not fit on the disk waits in memory.
        """
        as_unsigned("time_ms", time_ms)
        pieces: list[bytes] = []  # three for each entry: prefix, leaf and hash
        batch: list[_Summary] = []
        link = self._link
        for number, (key, value) in enumerate(byte_changes(changes), self.tree.size):
            leaf = pack_leaf(number, key, value, time_ms, link)
            link = leaf_hash(leaf)
            size = len(leaf) + HASH_BYTES
            pieces += (pack_prefix(size), leaf, link)
            batch.append(_Summary(key, value is None, size, link))
            self._user_bytes += len(key) + len(value or b"")
        if not batch:
            return
        # Replace the last entry's prefix with one that marks the end of the batch.
        pieces[-3] = pack_prefix(batch[-1].size, is_last=True)
        if self.keeps_backlog:
            self._backlog.add(pieces, sum(map(len, pieces)))
        else:
            self._append(pieces)
        # The batch waits in the backlog, so reads must find its entries in memory.
        if self.is_behind:
            self._unwritten.update(_placed(pieces, self.end))
        self._index_batch(batch)

    def _append(self, pieces: list[bytes]) -> None:
        """Write a whole batch to the file. After an error, remove its written part and raise `EngineError`."""
        if self._descriptor < 0:
            raise EngineError(f"{self._path}: the engine is closed")
        whole = b"".join(pieces)
        rest = memoryview(whole)
        try:
            while rest:
                written = os.write(self._descriptor, rest)
                rest = rest[written:]
        except OSError as error:
            os.ftruncate(self._descriptor, self._written_end)
            raise EngineError(f"{self._path}: {error.strerror}") from None
        # If the batch came from the backlog, reads can take its entries from the file from here on.
        if self._unwritten:
            for place, _ in _placed(pieces, self._written_end):
                self._unwritten.pop(place, None)
        self._written_end += len(whole)

    @override
    def _entries(self, block: int, count: int) -> Iterator[LedgerEntry]:
        """Yield `count` entries from the start of a block on: first from the file, then from the backlog."""
        first = block * BLOCK_LEAVES
        written_count = self.tree.size - len(self._unwritten)
        # The backlog begins with entry number `written_count`. Convert the wanted range to positions in it.
        backlog_start = max(0, first - written_count)
        backlog_stop = max(0, first + count - written_count)
        unwritten = list(islice(self._unwritten.values(), backlog_start, backlog_stop))
        if count > len(unwritten):
            yield from super()._entries(block, count - len(unwritten))
        yield from unwritten

    @override
    def snapshot(self) -> Generator[Row[bytes]]:
        """Yield every entry. So a ledger that is rebuilt from a snapshot has the same root."""
        for entry in self._entries(0, self.tree.size):
            yield entry.key, entry.data, entry.timestamp

    def prove(self, key: bytes = b"", earlier: int = 0) -> Proof:
        """Return the signed current head, with two Merkle proofs that a client can check.

        The first proves that the newest entry of `key` is in the ledger; it is empty if the key has no value. The
        second proves that the ledger still begins with the entries that it had at the size `earlier`.
        """
        tree = self.tree
        place = self._places.get(key)
        entry = None if place is None else self._entry_at(place)
        return Proof(
            SignedHead.sign(tree.size, tree.root(tree.size), self._secret),
            entry,
            [] if entry is None else tree.prove_inclusion(entry.id, tree.size),
            tree.prove_consistency(min(earlier, tree.size), tree.size),
        )

    @override
    def flush(self) -> None:
        """See `Engine.flush`."""
        self._backlog.write()
        datasync(self._descriptor)

    @override
    def stats(self) -> EngineStats:
        """See `Engine.stats`."""
        return EngineStats(self._user_bytes, self._written_end - self._opened_end)

    @override
    def close(self) -> None:
        """Close the file, and store the signed head in `head.json`.

        If entries still wait in the backlog, no head is written, because it would sign entries that the file lacks.
        """
        if self._descriptor < 0:
            return
        try:
            if self.is_behind:
                return
            # Computing the root may read entries, so it comes before the file is closed.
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
        """Return the entry at a place, from the backlog or from the file, where its hash is verified."""
        if place in self._unwritten:
            return self._unwritten[place]
        offset = place >> _SIZE_BITS
        size = place & _SIZE_MASK
        try:
            entry = unpack_entry(os.pread(self._descriptor, size, offset))
        except OSError as error:
            raise EngineError(f"{self._path}: {error.strerror}") from None
        if entry is None:
            start = offset - PREFIX.size
            raise EngineError(f"{self._path}: the entry at byte {start} does not match its hash")
        return entry


def _placed(pieces: list[bytes], offset: int) -> Iterator[tuple[int, LedgerEntry]]:
    """Yield each entry of an encoded batch with its place. The batch begins at `offset` in the file.

    `pieces` has three items for each entry: prefix, leaf and hash.
    """
    for leaf, hashed in zip(pieces[1::3], pieces[2::3], strict=True):
        entry = unpack_entry(leaf + hashed)
        assert entry is not None
        size = len(leaf) + HASH_BYTES
        offset += PREFIX.size
        yield (offset << _SIZE_BITS) | size, entry
        offset += size


def read_head(path: Path, *, content: bytes | None = None) -> SignedHead:
    """Read the signed head in the file `path`, and check its signature. Raises `EngineError`, OSError.

    If `content` is given, it is decoded instead of the file, and `path` only appears in error messages.
    """
    if content is None:
        content = path.read_bytes()
    try:
        head = msgspec.json.decode(content, type=SignedHead)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise EngineError(f"{path}: not a valid signed head: {error}") from None
    if not head.is_signed():
        raise EngineError(f"{path}: the signature is wrong")
    return head


def _secret_in(path: Path) -> bytes:
    """Return the signing secret in the file `path`. If the file is missing or too short, store a new random secret."""
    secret = path.read_bytes()[:_SECRET_BYTES] if path.exists() else b""
    if len(secret) < _SECRET_BYTES:
        secret = os.urandom(_SECRET_BYTES)
        # Write atomically, because a power cut during a plain write could leave an all-zero secret.
        write_atomically(path, secret)
    return secret
