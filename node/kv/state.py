"""Keys, history and leases on top of an engine.

The changes of a batch gather in `pending`, where later entries of the batch see them. `commit` gives them to
the engine as one atomic write.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any, Final

from node.engines.protocol import Engine
from node.kv.history import EVENT_BYTES, History
from node.kv.model import TO_THE_END, Event, Item, RefusedError, Why, upper_bound
from node.kv.records import (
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

EXPIRED_MAX: Final = 128
"""Leases that end in one batch. Each takes about 30 µs."""
_ATTACHED: Final = Attached()


class State:
    """The map of one group, without its sessions. The fields are those of `Head`."""

    def __init__(self, engine: Engine[Any]) -> None:
        """Continue with what the engine holds."""
        head: Head = engine.get(HEAD) or Head()
        self.engine = engine
        self.index, self.term, self.time_ms = head.index, head.term, head.time_ms
        self.revision, self.keys, self.item_bytes = head.revision, head.keys, head.item_bytes
        self.alarms = list(head.alarms)
        self.history = History(whole_table(engine, PAGES), head)
        self.leases: dict[int, Lease] = {lease.id: lease for lease in whole_table(engine, LEASES)}
        self.pending: dict[bytes, Any] = {}
        self._events: list[Event] = []
        self._event_bytes = 0
        """If this is above the limit of the history, the events are not kept: they might fill the memory."""
        self._deadlines: list[tuple[int, int]] = []
        """A heap of deadline and lease. It also has deadlines that were renewed or revoked."""
        self._sort_deadlines()

    def head(self) -> Head:
        """Return the record with which a later `State` continues."""
        totals = self.index, self.term, self.time_ms, self.revision, self.keys, self.item_bytes
        history = self.history
        kept = history.kept_from, history.oldest, history.compacted_ms, history.bytes_max
        return Head(*totals, *kept, list(self.alarms))

    def end_batch(self) -> None:
        """Move the events of this batch into the history."""
        if self._event_bytes > self.history.bytes_max:
            self.history.lose(self.revision)
        elif self._events:
            page = self.pending[numbered(PAGES, self.revision)] = Page(
                self._events, self._event_bytes
            )
            self.history.add(page)
        self._events, self._event_bytes = [], 0
        for revision in self.history.trim(self.time_ms):
            self.pending[numbered(PAGES, revision)] = None

    def commit(self) -> None:
        """Write what is pending."""
        self.engine.batch(self.pending.items(), self.time_ms)
        self.pending.clear()

    # --- keys -----------------------------------------------------------------------------

    def get(self, key: bytes) -> Item | None:
        """Return the newest version of a key."""
        name = ITEMS + key
        item: Item | None = self.pending[name] if name in self.pending else self.engine.get(name)
        return item

    def scan(self, key: bytes, end: bytes, revision: int = 0) -> Iterator[tuple[bytes, Item]]:
        """Return the rows of a range as they were at a revision (0: now). Raises `RefusedError`."""
        bound = upper_bound(key, end)
        if end:
            rows = self._rows(ITEMS + key, ITEMS + bound)
        else:
            item = self.get(key)
            rows = iter([(ITEMS + key, item)] if item else [])
        if revision <= 0 or revision == self.revision:
            return rows
        self.require(revision, self.history.kept_from)
        past: dict[bytes, Item | None] = {}
        for event in chain(self.history.since(revision + 1), self._events):
            if key <= event.item.key < bound and event.item.mod_revision > revision:
                past.setdefault(ITEMS + event.item.key, event.previous)
                if not end:
                    break
        return overlaid(rows, past, ITEMS + key, ITEMS + bound)

    def require(self, revision: int, oldest: int) -> None:
        """Raise `RefusedError` unless a revision can be read, and is not before `oldest`."""
        if revision > self.revision:
            raise RefusedError(Why.FUTURE)
        is_lost = revision < oldest or self._event_bytes > self.history.bytes_max
        if is_lost and 0 < revision < self.revision:
            raise RefusedError(Why.COMPACTED, self.history.oldest)

    def put(self, key: bytes, value: Any, revision: int, lease: int = 0) -> None:
        """Set a key. A large `value` may be a view of its batch."""
        self.put_run([(key, value)], revision, lease)

    def put_run(self, pairs: Sequence[tuple[bytes, bytes]], first: int, lease: int = 0) -> None:
        """Set keys at consecutive revisions. Every put of every replica passes this loop."""
        pending, stored, note = self.pending, self.engine.get, self._events.append
        key_bytes = new_bytes = old_bytes = 0
        room = self.history.bytes_max - self._event_bytes
        for revision, (key, value) in enumerate(pairs, first):
            name = ITEMS + key
            old = pending[name] if name in pending else stored(name)
            if old is None:
                item = Item(key, value, revision, revision, 1, lease)
                self.keys += 1
                self.item_bytes += len(key)
            else:
                item = Item(key, value, old.create_revision, revision, old.version + 1, lease)
                old_bytes += len(old.value)
                if old.lease:
                    pending[numbered(ATTACHED, old.lease) + key] = None
            if lease:
                pending[numbered(ATTACHED, lease) + key] = _ATTACHED
            pending[name] = item
            if old_bytes < room:
                note(Event(item, old))
            key_bytes += len(key)
            new_bytes += len(value)
        self.revision = first + len(pairs) - 1
        self.item_bytes += new_bytes - old_bytes
        self._event_bytes += EVENT_BYTES * len(pairs) + 2 * key_bytes + new_bytes + old_bytes

    def remove(self, key: bytes, revision: int) -> None:
        """Delete a key, if it exists."""
        old = self.get(key)
        if old is None:
            return
        self.pending[ITEMS + key] = None
        if old.lease:
            self.pending[numbered(ATTACHED, old.lease) + key] = None
        self.revision = revision
        self.keys -= 1
        self.item_bytes -= len(key) + len(old.value)
        self._event_bytes += EVENT_BYTES + 2 * len(key) + len(old.value)
        if self._event_bytes <= self.history.bytes_max:
            self._events.append(Event(Item(key, b"", 0, revision, 0), old))

    def _rows(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, Any]]:
        return overlaid(self.engine.scan(start, end), self.pending, start, end)

    # --- leases ---------------------------------------------------------------------------

    def lease(self, number: int) -> Lease:
        """Return a lease whose time is not over. Raises `RefusedError`."""
        lease = self.leases.get(number)
        if lease is None or lease.deadline_ms <= self.time_ms:
            raise RefusedError(Why.LEASE_NOT_FOUND)
        return lease

    def renew(self, number: int, ttl_s: int) -> None:
        """Create a lease, or give it its whole time again."""
        lease = Lease(number, ttl_s, self.time_ms + 1000 * ttl_s)
        self.leases[number] = self.pending[numbered(LEASES, number)] = lease
        heapq.heappush(self._deadlines, (lease.deadline_ms, number))
        if len(self._deadlines) > 2 * len(self.leases):
            self._sort_deadlines()

    def keys_of(self, lease: int) -> list[bytes]:
        """Return the keys of a lease, in order."""
        start = numbered(ATTACHED, lease)
        rows = self._rows(start, start + upper_bound(b"", TO_THE_END))
        return [name[len(start) :] for name, _ in rows]

    def revoke(self, lease: int) -> None:
        """End a lease, and delete all its keys at one revision."""
        revision = self.revision + 1
        for key in self.keys_of(lease):
            self.remove(key, revision)
        del self.leases[lease]
        self.pending[numbered(LEASES, lease)] = None

    def first_to_end(self) -> Lease | None:
        """Return the lease with the earliest deadline."""
        while self._deadlines:
            deadline_ms, number = self._deadlines[0]
            lease = self.leases.get(number)
            if lease is not None and lease.deadline_ms == deadline_ms:
                return lease
            heapq.heappop(self._deadlines)
        return None

    def expire(self) -> None:
        """Revoke leases whose time is over."""
        for _ in range(EXPIRED_MAX):
            lease = self.first_to_end()
            if lease is None or lease.deadline_ms > self.time_ms:
                return
            self.revoke(lease.id)

    def _sort_deadlines(self) -> None:
        self._deadlines = sorted((lease.deadline_ms, lease.id) for lease in self.leases.values())
