"""Snapshot isolation over keys in any Raft groups (Peng and Dabek, "Percolator", OSDI 2010).

Each key is a *row*: one value of the replicated map, with versions, a lock and rollback records. The only
atomic step is a compare-and-set of one row. A transaction

1. takes a start timestamp, and reads the versions before it;
2. *prewrites*: it locks all keys that it writes, at the same time. The first one is the *primary*, and all locks name it;
3. takes a commit timestamp;
4. replaces the primary's lock by a version. This is the commit;
5. does the same with the other locks.

Whoever meets a lock checks its primary. If that has committed, it completes step 5. If the lock's time to
live is over, it rolls the transaction back. A rollback record then refuses a prewrite that comes late.
"""

import contextlib
from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from cluster.client.dlog.errors import AbortedError, LogError
from cluster.client.dlog.map import Map, decoded
from cluster.client.dlog.percolator.timestamps import AHEAD_MS_MAX, Timestamps
from cluster.client.types import ClientError
from node.kv.model import KeyValue
from node.limits import KIB
from wal.common.quantities import MS

KEPT: Final = 16
"""Versions of a row, and rollback records. A transaction that needs an older one is aborted."""
VALUE_BYTES_MAX: Final = 8 * KIB
KEY_BYTES_MAX: Final = 128
WRITES_MAX: Final = 64
"""With these limits, a row has at most 17 × (8 + 8) KiB, and a third more as JSON."""
TTL_MS: Final = 2_000


class Lock(msgspec.Struct, frozen=True, array_like=True):
    """A write that is not committed yet. The value None deletes the key."""

    transaction: int
    start: int
    value: bytes | None
    primary: bytes
    others: tuple[bytes, ...]
    """In the primary: the other keys of the transaction."""
    expires_ms: int
    """By the clock of its owner."""
    ttl_ms: int = 0
    """0 in the locks of earlier versions."""


class Version(msgspec.Struct, frozen=True, array_like=True):
    """A committed write. A transaction sees it if it starts after `commit`."""

    transaction: int
    commit: int
    value: bytes | None
    others: tuple[bytes, ...]


class Row(msgspec.Struct, frozen=True, omit_defaults=True):
    """One key."""

    versions: tuple[Version, ...] = ()
    """The oldest first."""
    lock: Lock | None = None
    rollbacks: tuple[tuple[int, int], ...] = ()
    """The start and the id of transactions that must not lock this row."""
    floor: int = 0
    """The start of the newest rollback record that was dropped."""
    read: int = 0
    """The start of the newest reader, if the source of timestamps marks reads."""

    @property
    def newest(self) -> int:
        """When the last version was committed."""
        return self.versions[-1].commit if self.versions else 0

    def commit_of(self, transaction: int) -> int | None:
        """Return when a transaction has committed here."""
        return next(
            (version.commit for version in self.versions if version.transaction == transaction),
            None,
        )

    def lock_of(self, transaction: int) -> Lock | None:
        """Return the lock, if a transaction has it."""
        return self.lock if self.lock and self.lock.transaction == transaction else None

    def committed(self, transaction: int, commit: int) -> Row:
        """Replace the lock of a transaction by a version, if it has the lock."""
        if (lock := self.lock_of(transaction)) is None:
            return self
        version = Version(transaction, commit, lock.value, lock.others)
        return replace(self, lock=None, versions=(*self.versions, version))

    def rolled_back(self, transaction: int, start: int) -> Row:
        """Return the row without the transaction's lock, and with a rollback record.

        If the transaction has committed, change nothing. Only the newest `KEPT` records are kept. `floor` rises to
        the start timestamp of the dropped ones, so that their transactions still cannot lock the row.
        """
        if self.commit_of(transaction) is not None:
            return self
        records = sorted({*self.rollbacks, (start, transaction)})
        floor = max([self.floor, *(dropped for dropped, _ in records[:-KEPT])])
        lock = None if self.lock_of(transaction) else self.lock
        return replace(self, lock=lock, rollbacks=tuple(records[-KEPT:]), floor=floor)


class Transaction:
    """One transaction, without I/O. Its methods raise `AbortedError`, or another `ClientError`."""

    def __init__(
        self, shared: Map, timestamps: Timestamps, number: int, ttl_ms: int = TTL_MS
    ) -> None:
        """`number` must be unique. Others may roll the transaction back `ttl_ms` after its first lock."""
        self._map = shared
        self._timestamps = timestamps
        self._id = number
        self._ttl_ms = ttl_ms
        self._prefix = f"/percolator/{timestamps.source}/".encode()
        """Each source of timestamps has its own rows, because their timestamps cannot be compared."""
        self._start = 0
        """The start timestamp, which defines the snapshot."""
        self._reads = 0
        """How many calls of `get` have begun to read a row. The snapshot may move only during the first."""
        self._writes: dict[bytes, bytes | None] = {}
        """The values to write at the commit. None deletes the key."""

    async def begin(self) -> None:
        """Choose the snapshot."""
        self._start = await self._timestamps.take()

    def put(self, key: bytes, value: bytes | None) -> None:
        """Set a key at the commit; None deletes it. Raises TypeError, `LogError`."""
        _check(key, value)
        if len(self._writes) == WRITES_MAX and key not in self._writes:
            raise LogError(f"a transaction can write at most {WRITES_MAX} keys")
        self._writes[key] = value

    async def get(self, key: bytes) -> bytes | None:
        """Return a key's value in this transaction's snapshot, or the value that the transaction has written itself.

        If an older transaction has locked the key, wait for it or clean up its lock, because it may commit into the
        snapshot. Raises `AbortedError` if the row may have dropped the version that the snapshot needs.
        """
        _check(key, None)
        if key in self._writes:
            return self._writes[key]
        pause = MS
        self._reads = self._reads + 1
        while True:
            item, row = await self._load(key)
            # If the newest version comes from a clock that is far ahead, `_load` has moved our clock past it. Take a
            # new snapshot that includes that version, but only on the first read: other reads rely on the old one.
            if self._reads == 1 and self._timestamps.is_far_ahead(row.newest, self._start):
                start = await self._timestamps.take()
                # Check again: another `get` may have begun during the await.
                if self._reads == 1:
                    self._start = start
                continue
            if row.lock is not None and row.lock.start < self._start:
                if not await self._resolve(key, row.lock):
                    await self._map.loop.sleep(pause)
                    pause = min(2 * pause, 100 * MS)
                continue
            # Some sources of timestamps record the read in the row, so that later writers commit above it.
            must_mark = self._timestamps.marks_reads and row.read < self._start
            if not must_mark or await self._swap(key, item, replace(row, read=self._start)):
                break
        visible = [version for version in row.versions if version.commit < self._start]
        # `_prewrite` keeps only the newest KEPT - 1 versions, to leave room for its own. So a row with that many may
        # have dropped the version that this snapshot needs. With fewer, the key did not exist yet.
        if not visible and len(row.versions) >= KEPT - 1:
            raise AbortedError(
                f"the snapshot is too old: {key!r} has changed too often since it was taken"
            )
        return visible[-1].value if visible else None

    async def commit(self) -> None:
        """Write all keys or none, by steps 2 to 5 above. After `IndefiniteError` the transaction may have committed."""
        if not self._writes:
            return
        primary, *others = sorted(self._writes)
        gather = self._map.loop.gather
        expires_ms = self._map.wall_ms() + self._ttl_ms

        def lock(key: bytes) -> Lock:
            """Build the lock for a key. Only the primary's lock lists the transaction's other keys."""
            rest = tuple(others) if key == primary else ()
            return Lock(
                self._id, self._start, self._writes[key], primary, rest, expires_ms, self._ttl_ms
            )

        try:
            reader_starts = await gather(
                self._prewrite(key, lock(key)) for key in (primary, *others)
            )
            now = await self._timestamps.take()
            # The central counter only rises, unless a restore from a backup has set it back.
            if self._timestamps.source == "central" and now <= self._start:
                raise AbortedError("the cluster was restored since the transaction began")
            # Do not commit into the snapshot of anyone who has already read one of these keys.
            commit = max(now, self._start + 1, *reader_starts)
        except ClientError as error:
            # Roll back the locks that were taken.
            await self._tidy_up(None)
            raise AbortedError(str(error)) from error
        # This write is the commit point. It changes nothing if the primary's lock was rolled back.
        row = await self._update(primary, lambda row: row.committed(self._id, commit))
        is_committed = row.commit_of(self._id) is not None
        await self._tidy_up(commit if is_committed else None, primary)
        if not is_committed:
            raise AbortedError("its locks have expired, and another transaction has rolled it back")

    async def _tidy_up(self, commit: int | None, done: bytes | None = None) -> None:
        """Turn this transaction's locks into versions at the timestamp `commit`, or roll them back if that is None.

        The key `done` is skipped. Failures are ignored, because the next transaction that meets a lock resolves it.
        """
        with contextlib.suppress(ClientError):
            await self._map.loop.gather(
                self._unlock(key, self._id, commit) for key in self._writes if key != done
            )

    async def _prewrite(self, key: bytes, lock: Lock) -> int:
        """Put `lock` on a key, and return the start timestamp of the key's newest recorded reader.

        Raises `AbortedError` if a running transaction has locked the key, if another has committed it since this one
        began, or if this one was rolled back.
        """
        while True:
            item, row = await self._load(key)
            if row.lock is not None and await self._resolve(key, row.lock):
                continue
            if row.lock is not None or row.newest >= self._start:
                raise AbortedError(f"another transaction has written {key!r} since this one began")
            if self._start <= row.floor or (self._start, self._id) in row.rollbacks:
                raise AbortedError("another transaction has rolled it back")
            # Keep only the newest KEPT - 1 versions, so that the row has KEPT after our commit. A version of a
            # primary is the only proof of its commit. So before dropping one, commit the other locks of its
            # transaction.
            for old in row.versions[: 1 - KEPT]:
                for other in old.others:
                    await self._unlock(other, old.transaction, old.commit)
            locked = replace(row, lock=lock, versions=row.versions[1 - KEPT :])
            if await self._swap(key, item, locked):
                return row.read

    async def _resolve(self, key: bytes, lock: Lock) -> bool:
        """Try to remove another transaction's lock from `key`. Return False if that transaction may still commit.

        Its primary row decides. If it has committed there, the lock becomes a version. If it was rolled back, or its
        lock has expired, the lock is rolled back.
        """
        other = lock.transaction

        # If the lock has expired, write a rollback record into the primary row. Otherwise only read that row.
        has_expired = self._map.wall_ms() >= lock.expires_ms or await self._outwait(key, lock)
        primary = await self._update(
            lock.primary, lambda row: row.rolled_back(other, lock.start) if has_expired else row
        )
        # The transaction is decided if its primary row has its version or its rollback record.
        is_decided = primary.commit_of(other) or (lock.start, other) in primary.rollbacks
        # Otherwise it may still commit, even if the primary has no lock yet: all keys are locked in parallel.
        if not (has_expired or is_decided):
            return False
        await self._unlock(key, other, primary.commit_of(other))
        return True

    async def _outwait(self, key: bytes, lock: Lock) -> bool:
        """Tell whether a lock from a clock that is far ahead has expired. For other locks, return False at once.

        A wrong clock makes `expires_ms` useless. So watch the lock for its time to live, and return True if it is
        still there afterwards.
        """
        loop = self._map.loop
        ttl_ms = lock.ttl_ms or self._ttl_ms
        # `expires_ms - ttl_ms` is when the lock was made, by its owner's clock.
        if lock.expires_ms - ttl_ms <= self._map.wall_ms() + AHEAD_MS_MAX:
            return False
        deadline = loop.now + ttl_ms * MS
        while (await self._load(key))[1].lock == lock:
            if loop.now >= deadline:
                return True
            await loop.sleep(20 * MS)
        return False

    async def _unlock(self, key: bytes, transaction: int, commit: int | None) -> None:
        """Replace a transaction's lock on a key by a version at `commit`, or roll it back if `commit` is None."""

        def unlocked(row: Row) -> Row:
            if commit is not None:
                return row.committed(transaction, commit)
            lock = row.lock_of(transaction)
            return row.rolled_back(transaction, lock.start) if lock else row

        await self._update(key, unlocked)

    async def _update(self, key: bytes, change: Callable[[Row], Row]) -> Row:
        """Apply a change to a row by compare-and-set, with retries. Return the resulting row."""
        while True:
            item, row = await self._load(key)
            changed = change(row)
            if changed == row or await self._swap(key, item, changed):
                return changed

    async def _load(self, key: bytes) -> tuple[KeyValue | None, Row]:
        """Read a row, and return the stored item too, for a later `_swap`.

        The source of timestamps sees the row's highest timestamp, so that a hybrid clock can move past it.
        """
        item = await self._map.get(self._prefix + key)
        row = decoded(item, Row) if item else Row()
        self._timestamps.see(max(row.newest, row.read, row.floor))
        return item, row

    async def _swap(self, key: bytes, item: KeyValue | None, row: Row) -> bool:
        """Write a row if its key still has the value of `item`."""
        return await self._map.swap(self._prefix + key, item, msgspec.json.encode(row))


def _check(key: object, value: object) -> None:
    """Raise TypeError or `LogError` for a key or value of the wrong type or size."""
    if not isinstance(key, bytes) or not isinstance(value, bytes | None):
        raise TypeError("a key must be bytes, and a value bytes or None")
    if len(key) > KEY_BYTES_MAX or len(value or b"") > VALUE_BYTES_MAX:
        raise LogError(
            f"a key can have at most {KEY_BYTES_MAX} bytes, and a value {VALUE_BYTES_MAX:,}"
        )
