"""Keys, history and leases on top of an engine.

The changes of a batch gather in `pending`, where later entries of the batch see them. `commit` gives them to
the engine as one atomic write.

One entry can delete any number of keys. Such work is a generator (`Steps`) that pauses every few ms, so that
the node can exchange heartbeats. The pauses never change the result. Until the last step the state
`is_partial`, and nobody else may read it.

A *row* is a pair of a *name* and a record. The name is a key of the engine: a byte for the table, such as ITEMS, and
then the user's key. In `pending` and in rows, None means deleted. The history keeps the events of each batch as one
*page*, for watches and for reads of past revisions.
"""

import heapq
from collections.abc import Generator, Iterator, Sequence
from itertools import chain, islice, repeat
from operator import itemgetter
from typing import Any, Final

import msgspec

from node.engines.memory import MemoryEngine
from node.engines.protocol import Engine
from node.kv.history import EVENT_BYTES, History
from node.kv.model import TO_THE_END, Access, Item, KeyEvent, RefusedError, Why, upper_bound
from node.kv.records import (
    ACCESS,
    ATTACHED,
    HEAD,
    ITEMS,
    LEASES,
    PAGES,
    Attached,
    Head,
    Lease,
    Page,
    numbered,
    overlaid,
    whole_table,
)
from node.kv.reserved import is_reserved, may_include_reserved
from node.limits import KIB

EXPIRED_MAX: Final = 128
"""Leases that end in one batch. Each takes about 30 µs."""
STEP_WORK: Final = 1_024
"""Work between two pauses: each key counts 1, and 1 more per KiB of its value. A key takes 1 to 10 µs."""
SKIPPED_PER_WORK: Final = 16
"""So many events or pending changes that a scan only passes count as one key."""
UNDONE_KEYS: Final = 4_200
"""A read of the past undoes the changes of so many keys at a time: a little more than a page has."""
_FOUND_AT_ONCE: Final = 64
"""Keys that a delete reads before it counts its work. Their values have at most 64 MiB."""
_ATTACHED: Final = Attached()

type Steps[T] = Generator[None, None, T]
"""Work that yields where it may pause, and then returns its result."""
Rows = Iterator[tuple[bytes, Any]]
"""Names in the engine with their records, in order. The reader skips a row with None (`overlaid`)."""


def without_reserved(rows: Rows, key: bytes, end: bytes) -> Rows:
    """Hide raftdeck's reserved keys among the rows of a range.

    Their rows stay, with None as the item, so that a reader still counts them and pauses in time.
    """
    may_have_reserved = (
        may_include_reserved(key, upper_bound(key, end)) if end else is_reserved(key)
    )
    if not may_have_reserved:
        return rows
    return ((name, None if is_reserved(name[len(ITEMS) :]) else item) for name, item in rows)


class Removal(msgspec.Struct, frozen=True):
    """The keys that a delete has found: their names in the engine, and their totals."""

    names: list[bytes]
    key_bytes: int
    value_bytes: int
    has_leases: bool


class State:
    """The map of one group, without its sessions. The fields are those of `Head`."""

    def __init__(self, engine: Engine[Any]) -> None:
        """Continue with what the engine holds."""
        head: Head = engine.get(HEAD) or Head()
        self.engine = engine
        self.index = head.index
        self.term = head.term
        self.time_ms = head.time_ms
        self.revision = head.revision
        self.keys = head.keys
        self.item_bytes = head.item_bytes
        self.alarms = list(head.alarms)
        self.access: Access = engine.get(ACCESS) or Access()
        """etcd's users and roles."""
        self.history = History(whole_table(engine, PAGES), head)
        self.leases: dict[int, Lease] = {lease.id: lease for lease in whole_table(engine, LEASES)}
        self.pending: dict[bytes, Any] = {}
        """The changes of the present batch that the engine does not have yet, by name. None deletes a record."""
        self.is_partial = False
        """Whether a batch has begun and is not completely in the engine."""
        self.work = 0
        """The work done since the last pause, counted in keys and KiB (see STEP_WORK)."""
        self._events: list[KeyEvent] = []
        """The changes of keys in the present batch, which `end_batch` adds to the history."""
        self._event_bytes = 0
        """The size of this batch's events. Above the history's limit, they are not kept: they might fill the memory."""
        self._deadlines: list[tuple[int, int]] = []
        """A heap of (deadline in ms, lease id). It also has outdated pairs of leases that were renewed or revoked."""
        self._sort_deadlines()

    def head(self) -> Head:
        """Return the record with the applied index and the totals, from which `__init__` restores this state."""
        return Head(
            index=self.index,
            term=self.term,
            time_ms=self.time_ms,
            revision=self.revision,
            keys=self.keys,
            item_bytes=self.item_bytes,
            kept_from=self.history.kept_from,
            oldest=self.history.oldest,
            compacted_ms=self.history.compacted_ms,
            history_bytes_max=self.history.bytes_max,
            alarms=list(self.alarms),
        )

    def begin_batch(self, index: int, term: int, time_ms: int) -> None:
        """Begin to apply the batch that ends at `index`. Raise the replicated time to `time_ms` if that is later."""
        assert not self.is_partial, "batches are applied one after the other"
        self.index = index
        self.term = term
        self.time_ms = max(self.time_ms, time_ms)
        self.is_partial = True
        self.work = 0

    def must_pause(self, work: int) -> bool:
        """Add `work` to this step's count. Return True if the step has reached STEP_WORK, so the caller should yield."""
        self.work += work
        if self.work < STEP_WORK:
            return False
        self.work = 0
        return True

    def end_batch(self) -> None:
        """Add this batch's events to the history, trim the history, and queue both changes for the engine.

        If the events alone exceed the history's limit, they are dropped, and the history begins again after them.
        """
        assert 0 <= self.keys <= self.item_bytes, "each key has at least one byte"
        assert self.keys or not self.item_bytes, "an empty map has no bytes"
        if self._event_bytes > self.history.bytes_max:
            self.history.lose(self.revision)
        elif self._events:
            page = Page(self._events, self._event_bytes)
            self.pending[numbered(PAGES, self.revision)] = page
            self.history.add(page)
        self._events = []
        self._event_bytes = 0
        for revision in self.history.trim(self.time_ms):
            self.pending[numbered(PAGES, revision)] = None

    def commit(self) -> None:
        """Write the pending changes to the engine atomically. The state may then be read again."""
        self.engine.batch(self.pending.items(), self.time_ms)
        self.pending.clear()
        self.is_partial = False

    def commit_in_steps(self) -> Steps[None]:
        """Write the pending changes to the engine in parts, and yield after each part.

        The writes are not atomic together, so the caller must make sure that a crash between them is detected.
        """
        changes = iter(self.pending.items())
        while part := list(islice(changes, STEP_WORK)):
            self.engine.batch(part, self.time_ms)
            yield
        self.pending.clear()
        self.is_partial = False

    # --- keys -----------------------------------------------------------------------------

    def get(self, key: bytes) -> Item | None:
        """Return the newest version of a key."""
        name = ITEMS + key
        item: Item | None = self.pending[name] if name in self.pending else self.engine.get(name)
        return item

    def scan(self, key: bytes, end: bytes, revision: int = 0) -> Iterator[tuple[bytes, Item]]:
        """Return the items of a range as they were at a revision (0: now). Raises `RefusedError`."""
        rows = self.rows(key, end, revision)
        # A row has None as its item only if a past revision or a pending change hides the stored item.
        may_have_empty_rows = revision > 0 or self.pending
        return filter(itemgetter(1), rows) if may_have_empty_rows else rows

    def rows(self, key: bytes, end: bytes, revision: int = 0) -> Rows:
        """Return the rows of a range as they were at a revision (0: now). Raises `RefusedError`.

        Unlike in `scan`, a row may have None as its item. So a reader can pause even among many deleted keys.
        """
        bound = upper_bound(key, end)
        if revision > 0 and revision != self.revision:
            self.require(revision, self.history.kept_from)
            return self._past_rows(key, bound, revision)
        if end:
            return self._rows(ITEMS + key, ITEMS + bound)
        # Without an `end`, the range is the single key.
        item = self.get(key)
        return iter([(ITEMS + key, item)] if item else [])

    def _past_rows(self, key: bytes, bound: bytes, revision: int) -> Rows:
        """Yield the rows with key ≤ k < bound as they were at `revision`.

        Keys that have changed since then get their old items from the history. To limit the memory,
        this handles one part of the range at a time.
        """
        while key < bound:
            past, stop = self._changed_since(revision, key, bound)
            rows = self._rows(ITEMS + key, ITEMS + stop)
            # Blank out the present items of the changed keys, and merge their old items in.
            hidden = ((name, None if name in past else item) for name, item in rows)
            yield from heapq.merge(hidden, past.items(), key=itemgetter(0))
            key = stop

    def _changed_since(
        self, revision: int, key: bytes, bound: bytes
    ) -> tuple[dict[bytes, Item | None], bytes]:
        """Find the keys in key ≤ k < bound that changed after `revision`, and the items that they had at that revision.

        Return these items by name, in order, with None for a key that did not exist. Also return the bound up to which
        the answer is complete. It is lower than `bound` if too many keys have changed.
        """
        past: dict[bytes, Item | None] = {}
        # `key + b"\0"` is the very next key, so such a range has only `key`.
        is_one_key = bound == key + b"\0"
        for event in chain(self.history.since(revision + 1), self._events):
            if key <= event.item.key < bound and event.item.mod_revision > revision:
                # The first event after `revision` has the wanted item as its previous one.
                past.setdefault(event.item.key, event.previous)
                if is_one_key:
                    break
                if len(past) > 2 * UNDONE_KEYS:  # too many for the memory, so shorten the range
                    # The first UNDONE_KEYS keys stay, and the key after them becomes the new exclusive bound.
                    *first, bound = sorted(past)[: UNDONE_KEYS + 1]
                    past = {changed: past[changed] for changed in first}
        return {ITEMS + changed: past[changed] for changed in sorted(past)}, bound

    def require(self, revision: int, oldest: int) -> None:
        """Raise `RefusedError` if `revision` lies in the future, or is a past revision that cannot be read any more.

        A past revision is lost if it is before `oldest`, or if this batch has overflowed the history. 0 means the
        present.
        """
        if revision > self.revision:
            raise RefusedError(Why.FUTURE)
        is_lost = revision < oldest or self._event_bytes > self.history.bytes_max
        if is_lost and 0 < revision < self.revision:
            raise RefusedError(Why.COMPACTED, self.history.oldest)

    def put(self, key: bytes, value: Any, revision: int, lease: int = 0) -> None:
        """Set a key. A large `value` may be a view of its batch."""
        self.put_run((key,), (value,), revision, lease)

    def put_run(
        self, keys: Sequence[bytes], values: Sequence[bytes], first: int, lease: int = 0
    ) -> None:
        """Set each key to its value, at consecutive revisions from `first` on, and attach it to `lease` (0: none).

        This also detaches the keys from their old leases, records their events, and updates the totals. It is the hot
        path of every put.
        """
        assert self.revision <= first <= self.revision + 1, "revisions have no gaps"
        pending = self.pending
        get_stored = self.engine.get
        add_event = self._events.append
        old_bytes = 0
        history_room = self.history.bytes_max - self._event_bytes
        count = len(keys)
        revisions = range(first, first + count)
        for revision, key, value in zip(revisions, keys, values, strict=True):
            name = ITEMS + key
            old = pending[name] if name in pending else get_stored(name)
            if old is None:
                item = Item(key, value, revision, revision, 1, lease)
                self.keys += 1
                self.item_bytes += len(key)
            else:
                item = Item(key, value, old.create_revision, revision, old.version + 1, lease)
                old_bytes += len(old.value)
                if old.lease:
                    # Delete the record that attaches the key to its old lease.
                    pending[numbered(ATTACHED, old.lease) + key] = None
            if lease:
                pending[numbered(ATTACHED, lease) + key] = _ATTACHED
            pending[name] = item
            # Once the old values overflow the history, `end_batch` will drop all events of this batch. So record no
            # more of them, because each keeps an old value in memory.
            if old_bytes < history_room:
                add_event(KeyEvent(item, old))
        key_bytes = sum(map(len, keys))
        new_bytes = sum(map(len, values))
        self.revision = revisions[-1]
        self.item_bytes += new_bytes - old_bytes
        # This is the sum of `history.event_bytes` over all these puts, in which each key counts twice.
        self._event_bytes += EVENT_BYTES * count + 2 * key_bytes + new_bytes + old_bytes

    def remove(self, key: bytes, revision: int) -> None:
        """Delete a key at `revision`, if it exists. Also detach it from its lease, and record the event."""
        old = self.get(key)
        if old is None:
            return
        assert self.revision <= revision <= self.revision + 1, "revisions have no gaps"
        self.pending[ITEMS + key] = None
        if old.lease:
            self.pending[numbered(ATTACHED, old.lease) + key] = None
        self.revision = revision
        self.keys -= 1
        self.item_bytes -= len(key) + len(old.value)
        # As in `history.event_bytes`, the key counts twice: for the tombstone and for the old item.
        self._event_bytes += EVENT_BYTES + 2 * len(key) + len(old.value)
        if self._event_bytes <= self.history.bytes_max:
            tombstone = Item(key, b"", create_revision=0, mod_revision=revision, version=0)
            self._events.append(KeyEvent(tombstone, old))

    def find_removal(self, rows: Rows) -> Steps[Removal]:
        """Collect the names and total sizes of the keys in `rows`, for `remove_all`. This changes nothing."""
        names: list[bytes] = []
        key_bytes = 0
        value_bytes = 0
        has_leases = False
        # Read the rows in small portions, and pause between them when enough work is done. A short portion is the last.
        while True:
            rows_read = 0
            value_bytes_before = value_bytes
            for name, item in islice(rows, _FOUND_AT_ONCE):
                rows_read += 1
                if item is not None:
                    names.append(name)
                    key_bytes += len(item.key)
                    value_bytes += len(item.value)
                    if item.lease:
                        has_leases = True
            if self.must_pause(rows_read + (value_bytes - value_bytes_before) // KIB):
                yield
            if rows_read < _FOUND_AT_ONCE:
                return Removal(names, key_bytes, value_bytes, has_leases)

    def remove_all(self, removal: Removal, revision: int) -> Steps[None]:
        """Delete the keys that `find_removal` has found, all at `revision`. None of them may have changed since."""
        names = removal.names
        item_bytes = removal.key_bytes + removal.value_bytes
        # As in `history.event_bytes`, each key counts twice. `item_bytes` includes the keys once already.
        event_bytes = EVENT_BYTES * len(names) + removal.key_bytes + item_bytes
        # Delete the keys one by one if their old items are needed: to detach leases, or for the history's events.
        if removal.has_leases or self._event_bytes + event_bytes <= self.history.bytes_max:
            for name in names:
                if self._remove_and_count(name[len(ITEMS) :], revision):
                    yield
            return
        # The history will lose these events, so the old items need not be read again.
        for first in range(0, len(names), STEP_WORK):
            part = names[first : first + STEP_WORK]
            if isinstance(self.engine, MemoryEngine):
                # Delete directly in the engine, before the commit. That is safe, because this engine never survives a
                # crash. Also turn any pending puts of these keys into deletes, or the commit would bring them back.
                self.engine.batch(zip(part, repeat(None)))
                self.pending.update(dict.fromkeys(self.pending.keys() & part))
            else:
                self.pending.update(zip(part, repeat(None)))
            self.revision = revision
            if self.must_pause(len(part)):
                yield
        self.keys -= len(names)
        self.item_bytes -= item_bytes
        self._event_bytes += event_bytes

    def _remove_and_count(self, key: bytes, revision: int) -> bool:
        """Delete a key that exists, and count the work. Return True if the caller should pause."""
        before = self.item_bytes
        self.remove(key, revision)
        assert self.item_bytes < before, "the key exists"
        return self.must_pause(1 + (before - self.item_bytes) // KIB)

    def _rows(self, start: bytes, end: bytes) -> Rows:
        """Return the engine's rows with start ≤ name < end, as they are after the pending changes."""
        # `overlaid` looks through all pending changes, so count that as work towards the next pause.
        self.work += len(self.pending) // SKIPPED_PER_WORK
        return overlaid(self.engine.scan(start, end), self.pending, start, end)

    # --- leases ---------------------------------------------------------------------------

    def lease(self, number: int) -> Lease:
        """Return the lease with the id `number`. Raises `RefusedError` if it does not exist or has expired."""
        lease = self.leases.get(number)
        if lease is None or lease.deadline_ms <= self.time_ms:
            raise RefusedError(Why.LEASE_NOT_FOUND)
        return lease

    def renew(self, number: int, ttl_s: int) -> None:
        """Create the lease with the id `number`, or renew it, so that it expires in `ttl_s` seconds."""
        lease = Lease(number, ttl_s, self.time_ms + 1000 * ttl_s)
        self.leases[number] = lease
        self.pending[numbered(LEASES, number)] = lease
        heapq.heappush(self._deadlines, (lease.deadline_ms, number))
        # Each renewal leaves an outdated deadline in the heap. Rebuild the heap when those are the majority.
        if len(self._deadlines) > 2 * len(self.leases):
            self._sort_deadlines()

    def renew_all(self) -> Steps[None]:
        """Give every lease its whole time again. A lease that is already past its deadline is left for `expire`."""
        for number in sorted(self.leases):  # a ledger depends on the order of the changes
            lease = self.leases[number]
            # Skip a lease that has expired, or that has its whole time left anyway.
            if self.time_ms < lease.deadline_ms < self.time_ms + 1000 * lease.ttl_s:
                self.renew(lease.id, lease.ttl_s)
            if self.must_pause(1):
                yield

    def keys_of(self, lease: int) -> Steps[list[bytes]]:
        """Return the keys that are attached to a lease, in order."""
        start = numbered(ATTACHED, lease)
        keys = []
        # Scan all names that begin with `start`. The rest of each name is an attached key.
        after_all_keys = upper_bound(b"", TO_THE_END)
        for name, record in self._rows(start, start + after_all_keys):
            # The record is None if a pending change has deleted or replaced it.
            if record is not None:
                keys.append(name[len(start) :])
            if self.must_pause(1):
                yield
        return keys

    def revoke(self, lease: int) -> Steps[None]:
        """End a lease, and delete all its keys at one revision."""
        revision = self.revision + 1
        for key in (yield from self.keys_of(lease)):
            if self._remove_and_count(key, revision):
                yield
        if self.must_pause(1):
            yield
        del self.leases[lease]
        self.pending[numbered(LEASES, lease)] = None

    def first_to_end(self) -> Lease | None:
        """Return the lease with the earliest deadline; None if there are no leases."""
        while self._deadlines:
            deadline_ms, number = self._deadlines[0]
            lease = self.leases.get(number)
            if lease is not None and lease.deadline_ms == deadline_ms:
                return lease
            # This deadline is outdated, because its lease was renewed or revoked.
            heapq.heappop(self._deadlines)
        return None

    def expire(self) -> Steps[None]:
        """Revoke the leases whose deadline has passed, at most EXPIRED_MAX of them. Later batches revoke the rest."""
        for _ in range(EXPIRED_MAX):
            lease = self.first_to_end()
            if lease is None or lease.deadline_ms > self.time_ms:
                return
            yield from self.revoke(lease.id)

    def _sort_deadlines(self) -> None:
        """Rebuild the heap of deadlines, without those that were renewed or revoked."""
        self._deadlines = sorted((lease.deadline_ms, lease.id) for lease in self.leases.values())
