"""The key-value state machine (docs/ARCHITECTURE.md §7): applies committed batches and returns outcomes.

Theory of operation. Every replica runs `apply` for every operation, so a put takes a short path: it
unpacks one header, makes two slices and stores one dictionary item. `_apply_puts` does once what is
the same for a run of puts; otherwise it does exactly what `_apply_one` does. `apply` never raises:
an entry that cannot be decoded gets BAD_OPERATION and changes nothing, on every replica. It is
deterministic: the state depends only on the applied batches, and nothing iterates over a set.

`revision` counts the operations that changed something, as in etcd. An atomic batch is one
operation, so all its writes have the same revision. A stored key is a plain tuple (value,
create_revision, mod_revision, version), because that is the cheapest immutable object. `KeyIndex`
keeps the keys in order.
"""

from __future__ import annotations

import gc
import hashlib
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final, Self

from node.kv.commands import (
    ENTRY_HEADER_BYTES,
    MULTI_OUTCOME,
    SESSION_ID,
    VIEW_BYTES_MIN,
    Command,
    Opcode,
    OutcomeCode,
    decode,
    unpack_prefix,
    unpack_stamp,
)
from node.kv.index import KeyIndex
from node.kv.outcomes import Outcome, Outcomes
from node.kv.sessions import Session, SessionBounds, SessionTable
from node.limits import (
    DETAIL_BYTES_MAX,
    KEY_BYTES_MAX,
    RANGE_ITEMS_MAX,
    RANGE_REPLY_BYTES_MAX,
    READ_REPLY_BYTES_TARGET,
    VALUE_BYTES_MAX,
)
from node.raft.types import BatchMeta, Buffer

Stored = tuple[Buffer, int, int, int]
"""Value, create_revision, mod_revision, version."""


_OP_OPEN_SESSION: Final = int(Opcode.OPEN_SESSION)
_OP_PUT: Final = int(Opcode.PUT)
_OP_DELETE: Final = int(Opcode.DELETE)
_OP_CAS: Final = int(Opcode.CAS)
_OP_BATCH: Final = int(Opcode.BATCH)
_OP_CLOSE_SESSION: Final = int(Opcode.CLOSE_SESSION)

_OK: Final = int(OutcomeCode.OK)
_ABSENT: Final = int(OutcomeCode.ABSENT)
_CONFLICT: Final = int(OutcomeCode.CONFLICT)
_SESSION_EXPIRED: Final = int(OutcomeCode.SESSION_EXPIRED)
_STALE: Final = int(OutcomeCode.STALE)
_BAD_OPERATION: Final = int(OutcomeCode.BAD_OPERATION)
_BATCH_ABORTED: Final = int(OutcomeCode.BATCH_ABORTED)

_DIGEST_HEAD: Final = struct.Struct("<QQQ")
_DIGEST_ITEM: Final = struct.Struct("<IIQQQ")
SNAPSHOT_ITEM: Final = _DIGEST_ITEM
_SNAPSHOT_HEAD: Final = struct.Struct("<QQQI")
"""Revision, replicated time, number of keys, size of the session table. This is the first chunk. The
chunks of the session table follow, then those of the keys.
"""

CHUNK_KEYS_MAX: Final = 1_024
"""Keys in a chunk. Reading one takes 1 µs, so small values also take only 1 ms of a slice."""
COLLECTED_KEYS_MAX: Final = 50_000
"""Python's garbage collector would visit each key of a new list in its next pass, which stops the node for
200 ms per million keys. So it is told to ignore longer lists (`gc.freeze`)."""


_ITEM_BYTES: Final = 48
"""What an item takes in a reply besides its key and value."""


@dataclass(frozen=True, slots=True)
class SnapshotTotals:
    """What the first chunk of a `Frozen` says about the whole state."""

    revision: int
    keys: int

    @classmethod
    def of_chunk(cls, chunk: bytes) -> Self:
        """Decode the first chunk. Raises ValueError if it is malformed."""
        try:
            revision, _, keys, _ = _SNAPSHOT_HEAD.unpack_from(chunk)
        except struct.error as error:
            raise ValueError(f"a malformed snapshot: {error}") from None
        return cls(revision, keys)


class Frozen:
    """The state of a machine at one moment. It is read in chunks while the machine continues.

    At the start only the list of keys is copied. While this is open, the machine keeps the old value of
    every key that changes before it was read. A chunk contains the old value if there is one, else the
    current one. Closing takes O(1), because there is nothing to merge (docs/adr/0003).
    """

    def __init__(self, machine: KeyValueMachine, head: bytes, sessions: bytes) -> None:
        """Call `KeyValueMachine.freeze` instead."""
        self._machine = machine
        self._keys = machine.frozen_keys()
        """Those that were not read yet, the next one last."""
        self._head: bytes | None = head
        self._sessions = memoryview(sessions)
        if len(self._keys) > COLLECTED_KEYS_MAX:
            gc.freeze()

    def next_chunk(self, bytes_target: int) -> bytes | None:
        """Return the next chunk of about `bytes_target` bytes, or of CHUNK_KEYS_MAX keys; None at the end."""
        if self._head is not None:
            head, self._head = self._head, None
            return head
        if self._sessions:
            table = self._sessions
            self._sessions = table[bytes_target:]
            return bytes(table[:bytes_target])
        keys = self._keys
        if not keys:
            return None
        parts: list[Buffer] = []
        size = 0
        while keys and size < bytes_target and len(parts) < 3 * CHUNK_KEYS_MAX:
            key = keys.pop()
            value, create, mod, version = self._machine.read_frozen(key)
            parts += (SNAPSHOT_ITEM.pack(len(key), len(value), create, mod, version), key, value)
            size += SNAPSHOT_ITEM.size + len(key) + len(value)
        return b"".join(parts)

    def close(self) -> None:
        """Let the machine drop the old values."""
        self._machine.thaw()


class KeyValueMachine:
    """The keys and sessions of one group on one replica. Not thread-safe; only the main loop uses it."""

    __slots__ = (
        "_before",
        "_frozen_from",
        "_index",
        "_items",
        "_leader_time_ms",
        "_revision",
        "_sessions",
        "state_bytes",
    )

    def __init__(self, bounds: SessionBounds | None = None) -> None:
        self._items: dict[bytes, Stored] = {}
        self._before: dict[bytes, Stored] | None = None
        """While a snapshot is read: the old values of the keys that it did not read yet."""
        self._frozen_from = 0
        """Keys with a lower `create_revision` were read. (A dictionary keeps the order of creation.)"""
        self._index = KeyIndex()
        self._sessions = SessionTable(bounds)
        self._revision = 0
        self._leader_time_ms = 0
        self.state_bytes = 0
        """Size of all keys and values: about the size of a snapshot."""

    def __len__(self) -> int:
        return len(self._items)

    @property
    def revision(self) -> int:
        """Number of operations that changed something."""
        return self._revision

    @property
    def leader_time_ms(self) -> int:
        """Replicated time: the highest `leader_time_ms` of all applied batches."""
        return self._leader_time_ms

    @property
    def sessions(self) -> int:
        """Number of open sessions."""
        return len(self._sessions)

    # --- writes -----------------------------------------------------------------------

    def apply(self, meta: BatchMeta, leader_time_ms: int, body: Buffer) -> Outcomes:
        """Apply a batch (its body: §4.1). Returns one outcome per entry, and never raises.

        If the lengths do not match the size of the body, every entry gets BAD_OPERATION.
        """
        self._leader_time_ms = max(self._leader_time_ms, leader_time_ms)
        start = 4 * meta.count
        lengths: tuple[int, ...] = ()
        if start <= len(body):
            lengths = struct.unpack_from(f"<{meta.count}I", body)
        outcomes = Outcomes()
        if len(lengths) != meta.count or start + sum(lengths) != len(body):
            for _ in range(meta.count):
                outcomes.add(Outcome(_BAD_OPERATION, self._revision))
            return outcomes
        large = len(body) >= meta.count * VIEW_BYTES_MIN
        # For small values, a slice of bytes is the cheapest copy. Large values are not copied.
        source: Buffer = memoryview(body) if large else bytes(body)
        index = 0
        while index < meta.count:
            done = 0
            if isinstance(source, bytes):
                done, start = self._apply_puts(source, (lengths, index, start), outcomes)
            if not done:
                end = start + lengths[index]
                command = decode(source, start, end)
                outcomes.add(self._apply_one(int(meta.base_index) + index, command))
                done, start = 1, end
            index += done
        return outcomes

    def _apply_puts(
        self, source: bytes, place: tuple[tuple[int, ...], int, int], outcomes: Outcomes
    ) -> tuple[int, int]:
        """Apply the run of puts at `place` (lengths, first entry, its start), if there is one.

        All puts of a run have the same session and `acked_below`. Their sequence numbers are
        consecutive and higher than all that the session has kept, and the session has room for all
        of them. So the checks of `_apply_one` are needed only once. Returns the number of puts, and
        where the last one ends.
        """
        lengths, first, start = place
        items, before, revision = self._items, self._before, self._revision
        session: Session | None = None
        session_id = its_session = acked = seq = room = growth = count = 0
        prefix, offset = b"", 0
        for length in lengths[first:] if first else lengths:
            if length <= ENTRY_HEADER_BYTES:
                break
            its_prefix, its_seq, its_acked = unpack_stamp(source, start)
            if its_prefix != prefix:
                opcode, flags, key_len, expect_len, its_session = unpack_prefix(its_prefix)
                if opcode != _OP_PUT or flags or expect_len or not 0 < key_len <= KEY_BYTES_MAX:
                    break
                if session is not None and its_session != session_id:
                    break
                prefix, offset = its_prefix, ENTRY_HEADER_BYTES + key_len
            value_at, end = start + offset, start + length
            if not 0 <= end - value_at <= VALUE_BYTES_MAX:
                break
            if session is None:
                session_id, seq, acked = its_session, its_seq, its_acked
                session, room = self._begin_run(session_id, seq, acked)
            elif its_seq != seq or its_acked != acked:
                break
            if count >= room:
                break
            seq += 1
            count += 1
            revision += 1
            key, value = source[start + ENTRY_HEADER_BYTES : value_at], source[value_at:end]
            stored = items.get(key)
            if stored is None:
                items[key] = (value, revision, revision, 1)
                self._index.add(key)
                growth += len(key) + len(value)
            else:
                items[key] = (value, stored[1], revision, stored[3] + 1)
                growth += len(value) - len(stored[0])
                if before is not None and stored[1] >= self._frozen_from:
                    before.setdefault(key, stored)
            start = end
        if count:
            assert session is not None
            self._sessions.record_run(session, seq - count, count, self._revision + 1)
            outcomes.add_run(self._revision + 1, count)
            self._revision = revision
            self.state_bytes += growth
        return count, start

    def _begin_run(self, session_id: int, seq: int, acked_below: int) -> tuple[Session | None, int]:
        """Do the session checks of `_apply_once` for a run. Return the session and the run's limit.

        The limit is 0 if the puts must be applied one by one.
        """
        if not (session_id and 0 < acked_below <= seq):
            return None, 0
        session = self._sessions.touch(session_id)
        if session is None:
            return None, 0
        if acked_below > session.floor:
            self._sessions.acknowledge(session, acked_below)
        fresh = seq > session.newest and seq >= session.floor
        return session, self._sessions.room(session) if fresh else 0

    def _apply_one(self, index: int, command: Command | None) -> Outcome:
        """Apply the entry at `index`. `command` is None if the entry could not be decoded."""
        if command is None:
            return Outcome(_BAD_OPERATION, self._revision)
        if command[1]:
            return self._apply_once(command)
        if command[0] == _OP_OPEN_SESSION:
            self._sessions.open(index)
            return Outcome(_OK, self._revision, SESSION_ID.pack(index))
        return Outcome(_OK, self._revision)

    def _apply_once(self, command: Command) -> Outcome:
        """Apply a command of a session, unless its sequence number was applied before."""
        opcode, session_id, seq, acked_below, key, _, value, _ = command
        session = self._sessions.touch(session_id)
        if session is None:
            return Outcome(_SESSION_EXPIRED, self._revision)
        if opcode == _OP_CLOSE_SESSION:
            self._sessions.close(session_id)
            return Outcome(_OK, self._revision)
        if acked_below > session.floor:
            self._sessions.acknowledge(session, acked_below)
        if seq < session.floor:
            return Outcome(_STALE, self._revision)
        known = session.known(seq)
        if known is not None:
            return known
        if opcode == _OP_PUT:
            self._revision += 1
            self._store(key, value, self._revision)
            outcome = Outcome(_OK, self._revision)
        elif opcode == _OP_BATCH:
            outcome = self._apply_batch(command[7])
        else:
            code, detail = self._apply_conditional(command)
            outcome = Outcome(code, self._revision, detail)
        self._sessions.record(session, seq, outcome)
        return outcome

    def _apply_conditional(self, command: Command) -> tuple[int, bytes]:
        """Apply a delete or a CAS. Return the outcome code and its detail."""
        opcode, _, _, _, key, expect, value, _ = command
        stored = self._items.get(key)
        if opcode == _OP_DELETE:
            if stored is None:
                return _ABSENT, b""
            self._revision += 1
            self._remove(key)
            return _OK, b""
        code, detail = _compare(None if stored is None else stored[0], expect)
        if code == _OK:
            self._revision += 1
            self._store(key, value, self._revision)
        return code, detail

    def _apply_batch(self, commands: tuple[Command, ...]) -> Outcome:
        """Apply all commands or none. The first loop checks every CAS without changing anything."""
        overlay: dict[bytes, list[Buffer] | None] = {}
        for position, (opcode, _, _, _, key, expect, value, _) in enumerate(commands):
            if opcode == _OP_CAS:
                stored = self._items.get(key)
                current = None if stored is None else stored[0]
                if key in overlay:
                    written = overlay[key]
                    current = None if written is None else written[-1]
                code, detail = _compare(current, expect)
                if code != _OK:
                    head = MULTI_OUTCOME.pack(position, code)
                    return Outcome(_BATCH_ABORTED, self._revision, head + detail)
            overlay[key] = None if opcode == _OP_DELETE else [value]
        revision = self._revision + 1
        for opcode, _, _, _, key, _, value, _ in commands:
            if opcode != _OP_DELETE:
                self._store(key, value, revision)
                self._revision = revision
            elif key in self._items:
                self._remove(key)
                self._revision = revision
        return Outcome(_OK, self._revision)

    def _store(self, key: bytes, value: Buffer, revision: int) -> None:
        stored = self._items.get(key)
        if stored is None:
            self._items[key] = (value, revision, revision, 1)
            self._index.add(key)
            self.state_bytes += len(key) + len(value)
        else:
            self.state_bytes += len(value) - len(stored[0])
            self._keep_old(key, stored)
            self._items[key] = (value, stored[1], revision, stored[3] + 1)

    def _remove(self, key: bytes) -> None:
        stored = self._items.pop(key)
        self.state_bytes -= len(key) + len(stored[0])
        self._keep_old(key, stored)
        self._index.discard(key)

    def _keep_old(self, key: bytes, stored: Stored) -> None:
        """Keep a value that is about to change, if an open snapshot did not read it yet."""
        if self._before is not None and stored[1] >= self._frozen_from:
            self._before.setdefault(key, stored)

    # --- snapshots ----------------------------------------------------------------------

    def freeze(self) -> Frozen:
        """Return the current state, which can be read in chunks while writes continue.

        Only one can be open at a time; `Frozen.close` ends it. The cost is one list of all keys
        (about 6.6 ms per million) and encoding the session table.
        """
        assert self._before is None, "one snapshot at a time"
        self._before, self._frozen_from = {}, 0
        sessions = self._sessions.encode()
        head = _SNAPSHOT_HEAD.pack(
            self._revision, self._leader_time_ms, len(self._items), len(sessions)
        )
        return Frozen(self, head, sessions)

    def read_frozen(self, key: bytes) -> Stored:
        """Return a key as it was at the time of `freeze`. `Frozen` calls this once per key, in order."""
        assert self._before is not None
        stored = self._before.pop(key, None) or self._items[key]
        assert stored[1] >= self._frozen_from, "keys are in the order of their creation"
        self._frozen_from = stored[1]
        return stored

    def thaw(self) -> None:
        """Drop the old values that the frozen state needed. `Frozen` calls this."""
        self._before = None

    def frozen_keys(self) -> list[bytes]:
        """Return the current keys, the newest first. `Frozen` calls this."""
        return list(reversed(self._items))

    @classmethod
    def restore(cls, chunks: Iterator[bytes], bounds: SessionBounds | None = None) -> Self:
        """Rebuild a machine from the chunks of a `Frozen`. Raises ValueError if they are not complete."""
        machine = cls(bounds)
        for _ in machine.load(chunks):
            pass
        return machine

    def load(self, chunks: Iterator[bytes]) -> Iterator[None]:
        """See `StateMachine.load`. Until the last step, the machine holds only a part of the state."""
        assert self._before is None, "no snapshot may be open"
        self._items.clear()
        self._index = KeyIndex()
        self._sessions.clear()
        self.state_bytes = 0
        head = next(chunks, b"")
        try:
            self._revision, self._leader_time_ms, count, length = _SNAPSHOT_HEAD.unpack_from(head)
            self._sessions.load(_session_table(head[_SNAPSHOT_HEAD.size :], chunks, length))
            for chunk in chunks:
                self._restore_chunk(chunk)
                yield
        except struct.error as error:
            raise ValueError(f"a malformed snapshot: {error}") from None
        if len(self._items) != count:
            raise ValueError(f"{len(self._items)} keys, but the snapshot should have {count}")

    def _restore_chunk(self, chunk: bytes) -> None:
        offset = 0
        while offset < len(chunk):
            key_len, value_len, create, mod, version = SNAPSHOT_ITEM.unpack_from(chunk, offset)
            start = offset + SNAPSHOT_ITEM.size
            offset = start + key_len + value_len
            if offset > len(chunk) or not key_len:
                raise ValueError("an item of the snapshot is cut off")
            key = chunk[start : start + key_len]
            self._items[key] = (chunk[start + key_len : offset], create, mod, version)
            self.state_bytes += key_len + value_len
            self._index.add(key)

    # --- reads ------------------------------------------------------------------------

    def query(self, query: object) -> object:
        """Answer one query in the format of §8. Raises ValueError if it is malformed.

        get: `[1, key]` returns `[revision, item | None]`. range: `[2, start, end, limit]` returns
        `[revision, [item, …], more]` for start ≤ key < end.
        """
        return self._answer(query)[0]

    def query_all(self, queries: Sequence[object]) -> list[object]:
        """Answer queries in order until the reply is full: at least one, perhaps not all.

        If there are fewer results than queries, the client asks again for the rest. Raises
        ValueError for a malformed query.
        """
        results: list[object] = []
        size = 0
        for query in queries:
            result, result_bytes = self._answer(query)
            results.append(result)
            size += result_bytes
            if size > READ_REPLY_BYTES_TARGET:
                break
        return results

    def _answer(self, query: object) -> tuple[list[object], int]:
        """Return the result of one query, and its approximate size in bytes."""
        match query:  # for a get without class patterns, which are ten times slower
            case [1, key] if type(key) is bytes and 0 < len(key) <= KEY_BYTES_MAX:
                stored = self._items.get(key)
                if stored is None:
                    return [self._revision, None], _ITEM_BYTES
                value, create, mod, version = stored
                item = key, value, create, mod, version
                return [self._revision, item], _ITEM_BYTES + len(key) + len(value)
            case [2, bytes(start), bytes(end), int(limit)] if (
                len(start) <= KEY_BYTES_MAX and len(end) <= KEY_BYTES_MAX and limit >= 0
            ):
                return self._range(start, end, limit)
        raise ValueError("a query is [1, key] or [2, start, end, limit], keys up to 4,096 bytes")

    def _range(self, start: bytes, end: bytes, limit: int) -> tuple[list[object], int]:
        bound = min(limit or RANGE_ITEMS_MAX, RANGE_ITEMS_MAX)
        items: list[tuple[bytes, Buffer, int, int, int]] = []
        size = 0
        for key in self._index.between(start, end):
            stored = self._items[key]
            size += len(key) + len(stored[0])
            if len(items) == bound or (items and size > RANGE_REPLY_BYTES_MAX):
                return [self._revision, items, True], size + _ITEM_BYTES * len(items)
            items.append((key, *stored))
        return [self._revision, items, False], size + _ITEM_BYTES * len(items)

    # --- comparison of replicas -------------------------------------------------------

    def digest(self) -> bytes:
        """Return a SHA-256 of revision, time, sessions and keys. Equal replicas have equal digests.

        This takes O(keys + replies), so use it only in checks, not while the node is busy.
        """
        sessions = self._sessions.encode()
        digest = hashlib.sha256(
            _DIGEST_HEAD.pack(self._revision, self._leader_time_ms, len(sessions))
        )
        digest.update(sessions)
        for piece in chain.from_iterable(self._digest_items()):
            digest.update(piece)
        return digest.digest()

    def _digest_items(self) -> Iterator[tuple[bytes, bytes, Buffer]]:
        for key in self._index.between(b"", b""):
            value, create, mod, version = self._items[key]
            yield _DIGEST_ITEM.pack(len(key), len(value), create, mod, version), key, value


def _session_table(table: bytes, chunks: Iterator[bytes], length: int) -> bytes:
    """Join the encoded session table from `table` (the first chunk in format 1) and the next chunks."""
    pieces, size = [table], len(table)
    while size < length and (chunk := next(chunks, b"")):
        pieces.append(chunk)
        size += len(chunk)
    if size != length:
        raise ValueError(f"the session table has {size} bytes, not {length}")
    return b"".join(pieces)


def _compare(current: Buffer | None, expect: bytes | None) -> tuple[int, bytes]:
    """Return the result of a CAS: OK, ABSENT, or CONFLICT with the current value, cut, as the detail."""
    if current == expect:
        return _OK, b""
    if current is None:
        return _ABSENT, b""
    return _CONFLICT, bytes(current[:DETAIL_BYTES_MAX])
