"""The service `wal`: a list of JSON entries, numbered from 1, in the `wal.Log` of a guest's host.

    append {entries} → {last}      sync → {last}      read {from} → {entries, last}      truncate {from} → {last}
    drop {before} → {last}         Entries keep their numbers. Once some were dropped, every reply also has `first`.

The log is buffered, like a file: only `sync` makes earlier requests durable. So a power cut catches a guest that
answers too early. One fsync runs at a time, and serves all `sync` requests that had arrived when it was queued.
Replies keep the order of their requests. A request without `msg_id` gets a reply only if it fails.
"""

import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import islice
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from cluster.external.maelstrom.services import Body, ErrorCode, error_body
from cluster.external.maelstrom.streams import QUEUE_BYTES_MAX
from cluster.external.maelstrom.wire import Envelope, Head, envelope_of
from node.config import NodeConfig
from node.exits import NodeExit, StartError
from node.faults.disk import DiskFaults
from node.identity import Identity, claim_directory, recognise_directory
from node.limits import DISK_FULL_RETRY_NS
from node.storage.guard import LogGuard
from wal import DiskFullError, Log, LogIdentity, LostLogError, OpenOptions
from wal.frame import Record, batch_record, release_record, split_batch_body, truncate_record
from wal.job import AppendHandle
from wal.recovery import Recovered

STORED_BYTES_MAX: Final = 256 << 20
"""All entries stay in memory. Each counts with `_ENTRY_BYTES` more than its JSON."""
READ_BYTES_MAX: Final = 4 << 20
WAITING_MAX: Final = 100_000
"""Replies that wait for the disk. Their bytes are limited to what the guest's stdin can queue."""
_ENTRY_BYTES: Final = 200
_NUMBER_MAX: Final = 1 << 53
"""JavaScript cannot count further."""
_GROUP: Final = 0


class _Request(msgspec.Struct):
    entries: list[msgspec.Raw] | None = None
    first: int | None = msgspec.field(default=None, name="from")
    before: object = None
    """Only `drop` checks it. In other requests, the field belongs to the program."""


_REQUESTS: Final = msgspec.json.Decoder(_Request)


class _Progress(NamedTuple):
    """A number of changes, and whether they are durable or only written."""

    changes: int
    is_synced: bool


class Appender(Protocol):
    """The part of `wal.Log` to which a `WalList` writes."""

    @property
    def waits_for_space(self) -> bool:
        """See `Log.waits_for_space`."""

    def append(self, records: Sequence[Record], context: object) -> object:
        """See `Log.append`."""

    def flush(self, context: object) -> object:
        """See `Log.flush`."""


def recovered_entries(log: Log, recovered: Recovered) -> list[bytes]:
    """Return the entries of a log that was just opened."""
    found = recovered.groups.get(_GROUP)
    refs = found.batches if found else ()
    return [bytes(split_batch_body(1, log.read(_GROUP, ref).body)[0]) for ref in refs]


def recovered_first(recovered: Recovered) -> int:
    """Return the number of the first of `recovered_entries`."""
    found = recovered.groups.get(_GROUP)
    return found.released_index + 1 if found else 1


class WalList:
    """The entries and the waiting replies, over an open log. Its owner decides when a sync begins."""

    def __init__(self, log: Appender, entries: list[bytes], first: int = 1) -> None:
        self.first = first
        """The number of the first entry that was not dropped."""
        self._log, self._entries = log, entries
        self._bytes = _size(self._entries)
        self._waiting: deque[tuple[_Progress, Envelope]] = deque()
        self._waiting_bytes = self._changes = self._written = 0
        self._synced = self._syncing = self._wanted = -1
        """-1, because what the log has recovered may not be durable yet."""
        self._unsynced_entries = 0
        self.sync_entries: list[int] = []
        """As in `wal.log.LogStats`, which counts only the entries that are written together with their sync."""

    @property
    def last(self) -> int:
        """The number of the last entry, even if it was dropped."""
        return self.first - 1 + len(self._entries)

    @property
    def is_waiting(self) -> bool:
        """Whether a reply waits."""
        return bool(self._waiting)

    @property
    def wants_sync(self) -> bool:
        """Whether a request waits for a sync, and none runs."""
        return self._syncing == self._synced < self._wanted and not self._log.waits_for_space

    def take(self, request: Envelope, head: Head) -> bool:
        """Take a request; `replies` returns its reply later. False: too many wait, and it was dropped."""
        if len(self._waiting) >= WAITING_MAX or self._waiting_bytes >= QUEUE_BYTES_MAX:
            return False
        try:
            body = self._run(head.type, _REQUESTS.decode(request.body))
        except (ValueError, msgspec.DecodeError) as error:
            body = error_body(ErrorCode.MALFORMED_REQUEST, f"{head.kind}: {error}")
        except DiskFullError as error:
            body = error_body(ErrorCode.TEMPORARILY_UNAVAILABLE, str(error))
        if head.msg_id is not None:
            body["in_reply_to"] = head.msg_id
        if head.msg_id is not None or body["type"] == "error":
            reply = envelope_of(request.dest, request.src, body)
            self._waiting_bytes += len(reply.body)
            self._waiting.append((_Progress(self._changes, body["type"] == "sync_ok"), reply))
        return True

    def _run(self, kind: Any, request: _Request) -> Body:
        fields: Body = {}
        if kind == "append":
            self._append(request.entries)
        elif kind == "truncate":
            self._truncate(request.first)
        elif kind == "drop":
            self._drop(request.before)
        elif kind == "read":
            fields["entries"] = self._page(self.first if request.first is None else request.first)
        elif kind == "sync":
            self._wanted = self._changes
        else:
            text = f"wal has no request {kind!r:.80}; it knows append, sync, read, truncate, drop"
            return error_body(ErrorCode.NOT_SUPPORTED, text)
        if self.first > 1:  # not always, because stored simulations have a digest of all replies
            fields["first"] = self.first
        return {"type": f"{kind}_ok", "last": self.last, **fields}

    def _append(self, given: list[msgspec.Raw] | None) -> None:
        if given is None:
            raise ValueError("the list `entries` is needed")
        entries = [bytes(entry) for entry in given]
        if self._bytes + _size(entries) > STORED_BYTES_MAX:
            raise DiskFullError(f"the log is full: it holds at most {STORED_BYTES_MAX >> 20} MiB")
        # Each entry has a record of its own, because a log cannot be cut inside a record.
        numbered = enumerate(entries, self.last + 1)
        self._write([batch_record(_GROUP, 1, index, [entry]) for index, entry in numbered])
        self._entries += entries
        self._unsynced_entries += len(entries)
        self._bytes += _size(entries)

    def _truncate(self, first: int | None) -> None:
        if first is None or first < 1:
            raise ValueError("`from` is needed: the number of the first entry to remove, from 1")
        place = self._place(first)
        self._write([truncate_record(_GROUP, first)] if first <= self.last else [])
        self._bytes -= _size(self._entries[place:])
        del self._entries[place:]

    def _drop(self, before: object) -> None:
        if type(before) is not int or not 1 <= before <= _NUMBER_MAX:
            raise ValueError("`before` is needed: the number of the first entry to keep, 1 to 2^53")
        if before <= self.first:
            return
        # On a full disk, a lone release overtakes waiting appends, and one of them may be the snapshot that
        # replaces these entries. Behind a truncation, here of nothing, it keeps its place.
        self._write([truncate_record(_GROUP, self.last + 1), release_record(_GROUP, before - 1, 1)])
        place, self.first = self._place(before), before
        self._bytes -= _size(self._entries[:place])
        del self._entries[:place]

    def _place(self, number: int) -> int:
        """Return the position of an entry in the list, or the end of the list."""
        if number < 1:
            raise ValueError("entries are numbered from 1")
        if number < self.first:
            raise ValueError(
                f"entry {number} was dropped; the log begins at {self.first}, as does a read without `from`"
            )
        return min(number - self.first, len(self._entries))

    def _write(self, records: Sequence[Record]) -> None:
        if records:
            self._log.append(records, _Progress(self._changes + 1, is_synced=False))
            self._changes += 1

    def _page(self, first: int) -> list[msgspec.Raw]:
        page: list[msgspec.Raw] = []
        size = 0
        for entry in islice(self._entries, self._place(first), None):
            size += len(entry) + 1
            if page and size > READ_BYTES_MAX:
                break
            page.append(msgspec.Raw(entry))
        return page

    def sync(self) -> None:
        """Begin a sync of all changes so far."""
        self._log.flush(_Progress(self._changes, is_synced=True))
        self._syncing = self._changes
        bucket, self._unsynced_entries = self._unsynced_entries.bit_length(), 0
        self.sync_entries += [0] * (bucket + 1 - len(self.sync_entries))
        self.sync_entries[bucket] += 1

    def completed(self, context: object) -> None:
        """Learn that the log has completed the append or flush with this context."""
        assert isinstance(context, _Progress)
        self._written = max(self._written, context.changes)
        if context.is_synced:
            self._synced = context.changes

    def replies(self) -> list[Envelope]:
        """Return the replies that are due."""
        due = []
        while self._waiting:
            needed = self._waiting[0][0]
            if needed.changes > (self._synced if needed.is_synced else self._written):
                break
            due.append(self._waiting.popleft()[1])
            self._waiting_bytes -= len(due[-1].body)
        return due


class WalService:
    """A `WalList` on the real disk of a host. Main thread, except for `_completed`."""

    def __init__(self, config: NodeConfig, disk: DiskFaults, wake: Callable[[], None]) -> None:
        """Open and recover the log. Raises what the start of any node raises."""
        self._disk, self._wake = disk, wake
        self._guard = guard = LogGuard(config.data_dir)
        began_ns = time.monotonic_ns()
        spares = min(1, config.wal.spare_segments_max)  # a drop deletes the other segments
        policy = replace(config.wal, commit="buffered", sync="fdatasync", spare_segments_max=spares)
        options = OpenOptions(
            policy, clock=time.monotonic_ns, recovery=config.recovery, known_end=guard.known_end
        )
        identity = LogIdentity(config.cluster_id_bytes, config.node)
        try:
            check = recognise_directory if guard.known_end else claim_directory
            check(config.data_dir, Identity(config.cluster_id, config.node))
            self.log, self.recovered = Log.open(
                disk.filesystem, str(config.wal_dir), identity, options
            )
        except LostLogError as error:
            raise StartError(NodeExit.CORRUPT_LOG, str(error)) from None
        entries = recovered_entries(self.log, self.recovered)
        disk.emulated.warm()
        self._emulated = disk.emulated
        self._list = WalList(self.log, entries, recovered_first(self.recovered))
        self._done: deque[AppendHandle] = deque()
        self.log.on_complete = self._completed
        self.recovery_ns = time.monotonic_ns() - began_ns
        self.sync_entries = self._list.sync_entries
        self._moved_ns = self._retry_ns = 0

    @property
    def first(self) -> int:
        """See `WalList.first`."""
        return self._list.first

    @property
    def last(self) -> int:
        """See `WalList.last`."""
        return self._list.last

    @property
    def disk_full(self) -> bool:
        """Whether the disk refuses new space."""
        return self.log.disk_full

    @property
    def stalled_ns(self) -> int:
        """How long requests have waited for the disk, without any progress."""
        moved_ns = max(self._moved_ns, self._emulated.worked_until_ns)
        return max(0, time.monotonic_ns() - moved_ns) if self._list.is_waiting else 0

    def take(self, request: Envelope, head: Head) -> bool:
        """See `WalList.take`."""
        if not self._list.is_waiting:
            self._moved_ns = time.monotonic_ns()
        return self._list.take(request, head)

    def _completed(self, handles: Sequence[AppendHandle]) -> None:
        """Runs on the thread of the log."""
        self._guard.reached(self.log.durable)
        self._done.extend(handles)
        self._wake()

    def replies(self, now: int) -> list[Envelope]:
        """Start the next fsync, and return the replies that are due. Raises the error of a failed log."""
        while self._done:
            handle, self._moved_ns = self._done.popleft(), now
            if handle.error is not None:
                raise handle.error
            self._list.completed(handle.context)
        due = self._list.replies()
        self._guard.check(self.log, now)
        if self._list.wants_sync:
            self._list.sync()
        if now >= self._retry_ns:
            self._retry_ns = now + DISK_FULL_RETRY_NS
            if self.first > 1:
                self.log.look_at_disk()  # closes dropped segments, which keep their blocks while open
            if self.disk_full:
                self.log.retry()
        return due

    def close(self) -> None:
        """Make everything durable, for a clean stop."""
        self.log.seal_and_close()
        self._disk.write_back()
        self._guard.close(self.log.durable)


def _size(entries: Sequence[bytes]) -> int:
    return sum(map(len, entries)) + _ENTRY_BYTES * len(entries)
