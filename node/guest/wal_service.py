"""The service `wal`: a list of JSON entries, numbered from 1, in the `wal.Log` of a guest's host.

    append {entries} → {last}      sync → {last}      read {from} → {entries, last}      truncate {from} → {last}

The log is buffered, like a file: only `sync` makes earlier requests durable. So a power cut catches a guest that
answers too early. One fsync runs at a time, and serves all `sync` requests that had arrived when it was queued.
Replies keep the order of their requests. A request without `msg_id` gets a reply only if it fails.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import islice
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from node.config import NodeConfig
from node.exits import NodeExit, StartError
from node.faults import DiskFaults
from node.guest.services import Body, ErrorCode, error_body
from node.guest.streams import QUEUE_BYTES_MAX
from node.guest.wire import Envelope, Head, envelope_of
from node.identity import Identity, claim_directory, recognise_directory
from node.limits import DISK_FULL_RETRY_NS
from node.storage.guard import LogGuard
from wal import DiskFullError, Log, LogIdentity, LostLogError, OpenOptions
from wal.frame import Record, batch_record, split_batch_body, truncate_record
from wal.job import AppendHandle
from wal.recovery import Recovered

STORED_BYTES_MAX: Final = 256 << 20
"""All entries stay in memory. Each counts with `_ENTRY_BYTES` more than its JSON."""
READ_BYTES_MAX: Final = 4 << 20
WAITING_MAX: Final = 100_000
"""Replies that wait for the disk. Their bytes are limited to what the guest's stdin can queue."""
_ENTRY_BYTES: Final = 200
_GROUP: Final = 0


class _Request(msgspec.Struct):
    entries: list[msgspec.Raw] | None = None
    first: int | None = msgspec.field(default=None, name="from")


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


class WalList:
    """The entries and the waiting replies, over an open log. Its owner decides when a sync begins."""

    def __init__(self, log: Appender, entries: list[bytes]) -> None:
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
        """The number of entries."""
        return len(self._entries)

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
        first, fields = request.first, {}
        if kind == "append":
            if request.entries is None:
                raise ValueError("the list `entries` is needed")
            entries = [bytes(entry) for entry in request.entries]
            if self._bytes + _size(entries) > STORED_BYTES_MAX:
                text = f"the log is full: it holds at most {STORED_BYTES_MAX >> 20} MiB"
                return error_body(ErrorCode.TEMPORARILY_UNAVAILABLE, text)
            # Each entry has a record of its own, because a log cannot be cut inside a record.
            numbered = enumerate(entries, self.last + 1)
            self._write([batch_record(_GROUP, 1, index, [entry]) for index, entry in numbered])
            self._entries += entries
            self._unsynced_entries += len(entries)
            self._bytes += _size(entries)
        elif kind == "truncate":
            if first is None or first < 1:
                raise ValueError(
                    "`from` is needed: the number of the first entry to remove, from 1"
                )
            self._write([truncate_record(_GROUP, first)] if first <= self.last else [])
            self._bytes -= _size(self._entries[first - 1 :])
            del self._entries[first - 1 :]
        elif kind == "read":
            if first is not None and first < 1:
                raise ValueError("entries are numbered from 1")
            fields = {"entries": self._page(first or 1)}
        elif kind == "sync":
            self._wanted = self._changes
        else:
            text = f"wal has no request {kind!r:.80}; it knows append, sync, read, truncate"
            return error_body(ErrorCode.NOT_SUPPORTED, text)
        return {"type": f"{kind}_ok", "last": self.last, **fields}

    def _write(self, records: Sequence[Record]) -> None:
        if records:
            self._log.append(records, _Progress(self._changes + 1, is_synced=False))
            self._changes += 1

    def _page(self, first: int) -> list[msgspec.Raw]:
        page: list[msgspec.Raw] = []
        size = 0
        for entry in islice(self._entries, min(first - 1, self.last), None):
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
        policy = replace(config.wal, commit="buffered", sync="fdatasync")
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
        self._list = WalList(self.log, recovered_entries(self.log, self.recovered))
        self._done: deque[AppendHandle] = deque()
        self.log.on_complete = self._completed
        self.recovery_ns = time.monotonic_ns() - began_ns
        self.sync_entries = self._list.sync_entries
        self._moved_ns = self._retry_ns = 0

    @property
    def last(self) -> int:
        """The number of entries."""
        return self._list.last

    @property
    def disk_full(self) -> bool:
        """Whether the disk refuses new space."""
        return self.log.disk_full

    @property
    def stalled_ns(self) -> int:
        """How long requests have waited for the disk, without any progress."""
        return time.monotonic_ns() - self._moved_ns if self._list.is_waiting else 0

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
        self._guard.look(self.log, now)
        if self._list.wants_sync:
            self._list.sync()
        if self.disk_full and now >= self._retry_ns:
            self._retry_ns = now + DISK_FULL_RETRY_NS
            self.log.retry()
        return due

    def close(self) -> None:
        """Make everything durable, for a clean stop."""
        self.log.seal_and_close()
        self._disk.write_back()
        self._guard.close(self.log.durable)


def _size(entries: Sequence[bytes]) -> int:
    return sum(map(len, entries)) + _ENTRY_BYTES * len(entries)
