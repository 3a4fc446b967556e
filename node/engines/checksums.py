"""Detects damage in an engine that has no checksums (LMDB), or hides what they find (BadgerDB).

A checksum beside each value is not enough. A changed key or page number hides a record, or leads to an old
copy of its page, in which every checksum is right. So each key is also in memory, with the CRC-32C of its
record, and every read is compared with that.

The file `CHECKSUM` carries this knowledge over a restart: opening reads all records, and their CRCs must add
up to one of its two sums. The sums differ only while a batch is written, because a kill may leave the state
before it or after it. An engine without the file comes from an earlier release, and is accepted as it is.

Damage in LMDB's list of free pages shows only in a write, and can crash the process there. So if a process
has ended in a write, the next one invalidates the sums during its first write: a second crash causes a rebuild.

Layout: `CHECKSUM` has two little-endian u64. A record's CRC-32C covers its key and value, and starts from the length of
the key.
"""

import os
from collections.abc import Generator, Iterable, Iterator
from itertools import zip_longest
from pathlib import Path
from struct import Struct
from typing import Final, override

from node.engines.arguments import byte_changes
from node.engines.memory import MemoryEngine
from node.engines.protocol import Change, Engine, EngineError, EngineStats, Row
from wal.arguments import as_bytes
from wal.checksum import crc32c
from wal.common.system.sync import datasync

CHECKSUM_FILE: Final = "CHECKSUM"
_SUMS: Final = Struct("<QQ")
_NO_SUM: Final = (1 << 64) - 1


class ChecksummedEngine(Engine[bytes]):
    """See `Engine`. A read gives what was written, or raises `EngineError`."""

    def __init__(self, inner: Engine[bytes], directory: Path) -> None:
        """Read and verify all records of `inner`, and keep their CRCs in memory. If that fails, close `inner`.

        `inner.snapshot` must yield the keys in ascending order.
        """
        self._inner = inner
        self._directory = directory
        self._crcs = MemoryEngine[int]()
        """For each key, the CRC of its record."""
        self._sum = 0
        """The sum of all those CRCs. `_summed` computes it while the records are read below."""
        try:
            # Two different sums mean that the previous process ended during a batch.
            self._ended_in_write = len(_stored_sums(directory)) > 1
            self._crcs.batch(self._summed(verified_crcs(inner, directory)))
            self._descriptor = os.open(directory / CHECKSUM_FILE, os.O_WRONLY | os.O_CREAT, 0o600)
        except BaseException:
            inner.close()
            raise

    @override
    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None. Raises `EngineError` if the value is lost or has a wrong CRC."""
        key = as_bytes("key", key)
        crc = self._crcs.get(key)
        if crc is None:
            return None
        value = self._inner.get(key)
        if value is None or _crc_of(key, value) != crc:
            raise self._mismatch()
        return value

    @override
    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """See `Engine.scan`."""
        start, end = as_bytes("start", start), as_bytes("end", end)
        return self._verified(self._crcs.scan(start, end), self._inner.scan(start, end))

    def _verified(
        self, crcs: Iterator[tuple[bytes, int]], rows: Iterator[tuple[bytes, bytes]]
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the `rows` of a scan of the inner engine, and compare each with the expected (key, CRC) from `crcs`.

        Raises `EngineError` if a row is missing, unexpected or changed. The CRC covers the key too.
        """
        for expected, row in zip_longest(crcs, rows):
            if expected is None or row is None:
                raise self._mismatch()
            _, crc = expected
            if _crc_of(*row) != crc:
                raise self._mismatch()
            yield row

    @override
    def batch(self, changes: Iterable[Change[bytes]], time_ms: int = 0) -> None:
        """Apply the changes to the inner engine, and update the CRCs in memory and their sum in the file `CHECKSUM`.

        During the write, the file holds the sums before and after the batch. Afterwards it holds the new sum twice,
        or the old one twice if the engine has refused the batch.
        """
        batch = byte_changes(changes)
        crcs = {key: None if value is None else _crc_of(key, value) for key, value in batch}
        # Add the CRCs of the new records, and subtract those of the records that they replace or delete. None stands
        # for a record that does not exist.
        added = sum(filter(None, crcs.values()))
        replaced = sum(filter(None, map(self._crcs.get, crcs)))
        new_sum = self._sum + added - replaced
        if self._ended_in_write:
            # The previous process ended in a write, perhaps because of damage. Store sums that match nothing, so
            # that the engine is rebuilt if this write crashes too.
            self._write_sums(_NO_SUM, _NO_SUM)
        else:
            self._write_sums(self._sum, new_sum)  # a kill may leave either state
        try:
            self._inner.batch(batch, time_ms)
        except EngineError, ValueError:
            self._write_sums(self._sum, self._sum)
            raise
        self._crcs.batch(crcs.items())
        self._sum = new_sum
        self._ended_in_write = False
        self._write_sums(new_sum, new_sum)

    @override
    def snapshot(self) -> Generator[Row[bytes]]:
        """Yield all rows of the inner engine. At the end, raise `EngineError` if their CRCs have a wrong sum."""
        expected_sum = self._sum  # batches may change it while the snapshot is read
        found_sum = 0
        for row, crc in _with_crcs(self._inner, self._directory):
            found_sum += crc
            yield row
        if found_sum != expected_sum:
            raise _wrong_sum(self._directory)

    @override
    def flush(self) -> None:
        """Sync the inner engine, and then the file `CHECKSUM` with the current sum."""
        self._inner.flush()
        self._write_sums(self._sum, self._sum)
        datasync(self._descriptor)

    @override
    def stats(self) -> EngineStats:
        """See `Engine.stats`."""
        return self._inner.stats()

    @override
    def close(self) -> None:
        """See `Engine.close`."""
        # The descriptor is -1 after the first call, so closing twice is safe.
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
        self._inner.close()

    def _summed(self, crcs: Iterable[tuple[bytes, int]]) -> Iterator[tuple[bytes, int]]:
        """Yield the (key, CRC) pairs unchanged, and add each CRC to `_sum`."""
        for key, crc in crcs:
            self._sum += crc
            yield key, crc

    def _write_sums(self, before: int, after: int) -> None:
        """Overwrite `CHECKSUM` with the two sums that the next opening accepts. This does not sync the file."""
        try:
            os.pwrite(self._descriptor, _SUMS.pack(before, after), 0)
        except OSError as error:
            raise EngineError(f"{self._directory / CHECKSUM_FILE}: {error.strerror}") from None

    def _mismatch(self) -> EngineError:
        return EngineError(f"{self._directory}: a record is missing or does not match its checksum")


def verified_crcs(engine: Engine[bytes], directory: Path) -> Iterator[tuple[bytes, int]]:
    """Read all records of an engine, and yield each key with the CRC of its record.

    Raises `EngineError` if a lookup cannot find a record, or at the end if the CRCs do not add up to a sum in the
    file `CHECKSUM`.
    """
    sums = _stored_sums(directory)
    total = 0
    for (key, value, _), crc in _with_crcs(engine, directory):
        # A scan does not use the keys of a tree's inner pages, so only a lookup finds damage there.
        if not engine.checks_index and engine.get(key) != value:
            raise EngineError(f"{directory}: a record cannot be found by its key")
        total += crc
        yield key, crc
    # An engine without the file `CHECKSUM` has no sums, and is accepted.
    if sums and total not in sums:
        raise _wrong_sum(directory)


def _stored_sums(directory: Path) -> set[int]:
    """Return the valid sums: one, two if a process ended during a batch, or none without the file."""
    path = directory / CHECKSUM_FILE
    stored = path.read_bytes() if path.exists() else b""
    if len(stored) not in (0, _SUMS.size):
        raise _wrong_sum(directory)
    return set(_SUMS.unpack(stored) if stored else ())


def _with_crcs(engine: Engine[bytes], directory: Path) -> Iterator[tuple[Row[bytes], int]]:
    """Yield each row of an engine with its CRC. Raise `EngineError` unless the keys ascend."""
    previous_key = b""
    for row in engine.snapshot():
        key, value, _ = row
        if key <= previous_key:  # this also ends a scan that a damaged tree leads in a circle
            raise EngineError(f"{directory}: its keys are out of order")
        previous_key = key
        yield row, _crc_of(key, value or b"")


def _crc_of(key: bytes, value: bytes) -> int:
    return crc32c(value, crc32c(key, len(key)))


def _wrong_sum(directory: Path) -> EngineError:
    return EngineError(f"{directory}: its records do not match their checksum")
