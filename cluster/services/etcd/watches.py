"""The watches of one gateway.

Theory of operation. A watch is only a range and the next revision that it needs. All *synced* watches share one
read, which the node parks until it has an event for them. A watch that is behind reads by itself, and joins them
when it has caught up. A stream whose client reads slowly is left out. Its events stay in the history of the node,
until they are compacted.

Progress is as in etcd, because Kubernetes serves consistent lists from its cache by it. A revision is
reported only when every watch of the stream has got exactly the events up to it, and none starts after it.

The messages are those of etcd too (mvcc/watchable_store.go). A synced watch gets one for each
revision. A watch that is behind gets 1,000 revisions in one, however large, and its header has the newest revision
of the store, even if more events follow. A request for the progress that cannot be answered at once is dropped.
"""

import asyncio
import contextlib
import secrets
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from itertools import count, groupby, takewhile
from typing import Any, Final

from aetcd.rpc import rpc_pb2
from msgspec.structs import replace

from cluster.client.paging import ALL, WAIT_MS
from cluster.client.types import LOCAL, ClientError, prefix_end
from cluster.common.files.copies import Incarnation
from cluster.services.etcd.limits import MESSAGE_BYTES_MAX
from cluster.services.etcd.member import Member
from cluster.services.etcd.messages import event_of, event_type
from node.kv.history import event_bytes
from node.kv.model import (
    TO_THE_END,
    KeyEvent,
    ReadEvents,
    ReadSummary,
    RefusedError,
    StoreResult,
    Why,
    upper_bound,
)
from node.limits import KEY_BYTES_MAX, MIB

PROGRESS_S: Final = 600.0
"""A quiet watch with `progress_notify` is told the revision so often."""
QUEUED_BYTES_MAX: Final = 4 * MIB
"""While so much waits for a client in `QUEUED_RESPONSES` or more, its stream gets nothing new."""
BACKLOG_REVISIONS: Final = 1_000
QUEUED_RESPONSES: Final = 128
"""A stream of etcd has room for so many responses of any size."""
BACKLOG_BYTES_MAX: Final = 64 * MIB
"""Bounds a message and a queue where etcd has no bound: the default size of the whole history."""
EMPTY_WATCH: Final = rpc_pb2.WatchRequest(create_request={"key": b"b", "range_end": b"a"})
"""Stands in for a watch that must fail. The service refuses it, so the replies keep the order of the requests."""
CALLER: Final = ContextVar[Incarnation | None]("caller", default=None)
"""The copy of a user's service that has made the present call, if any."""
_WHOLE_STREAM: Final = -1
_RETRY_S: Final = 0.05
_DRAIN_LOOK_S: Final = 0.005


@dataclass(slots=True, eq=False)
class _Watch:
    stream: Stream
    id: int
    request: Any
    key: bytes
    bound: bytes
    revision: int
    """The first revision that the client has not got."""
    told_s: float
    is_synced: bool
    """Whether it has reached the node's revision, and was not left out since."""
    oldest: int
    """The last compaction before it began. The values that this revision has replaced are gone."""
    held_by: int = 0
    """The fault that keeps events from it (`client compact`); 0: none."""

    @property
    def takes_events(self) -> bool:
        return self.stream.has_room.is_set() and not self.held_by

    def is_behind(self, revision: int) -> bool:
        return self.revision <= revision or self.stream.has_unsent

    def revisions_in(self, events: Sequence[KeyEvent]) -> list[list[KeyEvent]]:
        """Return the new events of its range, by revision."""
        own = (
            x
            for x in events
            if self.key <= x.item.key < self.bound and x.item.mod_revision >= self.revision
        )
        return [list(same) for _, same in groupby(own, lambda event: event.item.mod_revision)]


class Stream:
    """One call of `Watch`, which may have many watches."""

    def __init__(self, member: Member, feed: Watches) -> None:
        self.watches: dict[int, _Watch] = {}
        self.caller = CALLER.get()
        self.has_room = asyncio.Event()
        self.has_room.set()
        self._member, self._feed = member, feed
        self._queue: asyncio.Queue[Any] = asyncio.Queue()
        self._queued_bytes = 0
        self._ids = count()
        self._compacted: set[int] = set()
        """etcd keeps the id of a compacted watch until the client cancels it."""
        self._progress_from = 0
        """The client has asked for the progress when the node had this revision; 0: it has not asked."""

    @property
    def has_unsent(self) -> bool:
        """Whether a response waits for the client."""
        return not self._queue.empty()

    async def next_response(self) -> Any:
        """Wait for the next WatchResponse."""
        response = await self._queue.get()
        self._queued_bytes -= response.ByteSize()
        if not self.has_room.is_set() and not self._is_full():
            self.has_room.set()
            self._feed.hurry()
        return response

    async def take(self, request: Any) -> None:
        """Handle a WatchRequest."""
        await self.has_room.wait()
        summary = await self._member.read(ReadSummary(), LOCAL)
        now = summary.revision
        match request.WhichOneof("request_union"):
            case "create_request":
                self._create(request.create_request, now, summary.oldest)
            case "cancel_request" if request.cancel_request.watch_id in self.watches:
                self.cancel(self.watches[request.cancel_request.watch_id], now)
            case "cancel_request" if request.cancel_request.watch_id in self._compacted:
                self._compacted.remove(request.cancel_request.watch_id)
                self._send(now, request.cancel_request.watch_id, canceled=True)
            case "progress_request" if self._is_synced(now):
                self._progress_from = now
                self.tell_progress()
                if any(watch.revision <= now for watch in self.watches.values()):
                    self._feed.hurry()

    def cancel(
        self, watch: _Watch, revision: int, compact_revision: int = 0, reason: str = ""
    ) -> None:
        """End a watch, and tell the client."""
        del self.watches[watch.id]
        if compact_revision:
            self._compacted.add(watch.id)
        self._send(
            revision,
            watch.id,
            canceled=True,
            compact_revision=compact_revision,
            cancel_reason=reason,
        )

    def deliver(self, watch: _Watch, events: Sequence[KeyEvent], through: int, newest: int) -> None:
        """Send a watch its share of all events up to revision `through`. The node has the revision `newest`."""
        if through < watch.revision - 1:
            return
        revisions = watch.revisions_in(events)
        if watch.is_synced:
            for same in revisions:
                self._send_events(watch, [same], same[0].item.mod_revision)
        elif revisions:
            if len(revisions) > BACKLOG_REVISIONS:
                del revisions[BACKLOG_REVISIONS:]
                through = revisions[-1][0].item.mod_revision
            self._send_events(watch, revisions, newest)
        watch.revision, watch.is_synced = through + 1, watch.is_synced or through == newest
        request, now = watch.request, time.monotonic()
        is_due = now > watch.told_s + PROGRESS_S
        if (
            is_due
            and request.progress_notify
            and watch.is_synced
            and request.start_revision <= through
        ):
            watch.told_s = now
            self._send(through, watch.id)

    def _send_events(self, watch: _Watch, revisions: list[list[KeyEvent]], revision: int) -> None:
        request = watch.request
        events = [x for same in revisions for x in same if event_type(x) not in request.filters]
        if not events:
            return
        watch.told_s = time.monotonic()
        parts = list(_fragments(events)) if request.fragment else [events]
        for part in parts:
            fields = [
                event_of(x, with_previous=request.prev_kv and x.item.mod_revision > watch.oldest)
                for x in part
            ]
            self._send(revision, watch.id, events=fields, fragment=part is not parts[-1])

    def tell_progress(self) -> None:
        """Answer a request for the progress, when all watches have got the same revisions (etcd #15237)."""
        if not self._progress_from:
            return
        watches = self.watches.values()
        reached = {watch.revision - 1 for watch in watches} or {self._progress_from}
        least = max([self._progress_from, *(watch.request.start_revision for watch in watches)])
        if len(reached) == 1 and (revision := reached.pop()) >= least:
            self._progress_from = 0
            self._send(revision, _WHOLE_STREAM)

    def _create(self, request: Any, now: int, oldest: int) -> None:
        key, reason = request.key or b"\0", ""
        bound = upper_bound(key, request.range_end)
        if key >= bound:
            reason = "mvcc: watcher range is empty"
        elif request.watch_id and self._is_taken(request.watch_id):
            reason = "mvcc: duplicate watch ID provided on the WatchStream"
        elif max(len(key), len(bound)) > KEY_BYTES_MAX + 1:
            reason = f"etcdserver: {Why.TOO_LARGE}"
        elif request.start_revision < 0:
            reason = f"etcdserver: {Why.COMPACTED}"
        if reason:
            self._send(now, _WHOLE_STREAM, created=True, canceled=True, cancel_reason=reason)
            return
        number = request.watch_id or next(n for n in self._ids if not self._is_taken(n))
        first = request.start_revision or now + 1
        watch = _Watch(
            self, number, request, key, bound, first, time.monotonic(), first > now, oldest
        )
        self.watches[number] = watch
        self._send(now, number, created=True)
        if first < oldest:
            self.cancel(watch, 0, oldest)
        elif not self._feed.covers(watch):
            self._feed.hurry()

    def _send(self, revision: int, watch_id: int, **fields: object) -> None:
        header = self._member.header(revision)
        response = rpc_pb2.WatchResponse(header=header, watch_id=watch_id, **fields)
        self._queue.put_nowait(response)
        self._queued_bytes += response.ByteSize()
        if self._is_full():
            self.has_room.clear()

    def _is_full(self) -> bool:
        is_short = self._queue.qsize() < QUEUED_RESPONSES
        return self._queued_bytes >= (BACKLOG_BYTES_MAX if is_short else QUEUED_BYTES_MAX)

    def _is_taken(self, number: int) -> bool:
        return number in self.watches or number in self._compacted

    def _is_synced(self, now: int) -> bool:
        watches = self.watches.values()
        return bool(watches) and all(
            x.is_synced and x.request.start_revision <= now for x in watches
        )


class Watches:
    """Serves the `streams` of a member while `run` runs."""

    def __init__(self, member: Member) -> None:
        self.streams: set[Stream] = set()
        self._member = member
        self._reader = secrets.randbits(62) + 1
        self._hurried = asyncio.Event()
        self._parked: ReadEvents | None = None
        self._recalls: set[asyncio.Task[None]] = set()

    def open(self) -> list[_Watch]:
        """Return all watches of the gateway."""
        return [watch for stream in self.streams for watch in stream.watches.values()]

    def covers(self, watch: _Watch) -> bool:
        """Tell whether the parked read will also bring the events of a new watch."""
        return self._parked is not None and watch.is_synced and _is_served(watch, self._parked)

    def hurry(self) -> None:
        """Begin a round that does not wait, because a watch needs more than the parked read."""
        if self._parked is not None and not self._hurried.is_set():
            task = asyncio.create_task(self._recall(self._parked))
            self._recalls.add(task)
            task.add_done_callback(self._recalls.discard)
        self._hurried.set()

    async def drain(self) -> None:
        """Wait until the watches that take events have been sent those of all acknowledged writes."""
        if not self.open():
            return
        revision = await self._member.catch_up()
        while any(x.takes_events and x.is_behind(revision) for x in self.open()):
            self.hurry()
            await asyncio.sleep(_DRAIN_LOOK_S)

    async def _recall(self, parked: ReadEvents) -> None:
        """Make the node answer the parked read. Only that answer tells how far its watches have come."""
        with contextlib.suppress(ClientError, TimeoutError):  # then the parked read fails too
            await self._member.read(replace(parked, revision=ALL, reached=ALL), LOCAL)

    async def run(self) -> None:
        """Run rounds until the task is cancelled."""
        while True:
            try:
                await self._round()
            except ClientError, TimeoutError:  # the node loads a snapshot, or has lost its leader
                await asyncio.sleep(_RETRY_S)
                self.hurry()
            for stream in self.streams:
                stream.tell_progress()

    async def _round(self) -> None:
        """Give every watch its next events. If all are synced, wait for them."""
        may_wait, everybody = not self._hurried.is_set(), self.open()
        self._hurried.clear()
        alike: defaultdict[int | None, list[_Watch]] = defaultdict(list)
        for watch in everybody:
            if watch.takes_events:
                alike[None if watch.is_synced else watch.revision].append(watch)
            else:
                watch.is_synced = False
        if not alike:
            await self._hurried.wait()
        elif may_wait and alike.keys() == {None}:
            self._parked = self._query(alike[None], len(everybody), WAIT_MS)
            try:
                await self._serve(self._parked, None)
            finally:
                self._parked = None
        else:
            reads = [self._serve(self._query(x, len(everybody), 0), x) for x in alike.values()]
            for error in filter(None, await asyncio.gather(*reads, return_exceptions=True)):
                raise error

    def _query(self, watches: list[_Watch], total: int, wait_ms: int) -> ReadEvents:
        """Return a read for some watches. Of several ranges it takes their prefix, to cover new ones too."""
        key, bound = min(watch.key for watch in watches), max(watch.bound for watch in watches)
        if (key, bound) != (watches[0].key, watches[0].bound):
            equal = takewhile(lambda pair: pair[0] == pair[1], zip(key, bound, strict=False))
            key = bytes(byte for byte, _ in equal)
            bound = prefix_end(key) or TO_THE_END
        first = min(watch.revision for watch in watches)
        return ReadEvents(key, bound, first, reader=self._reader, watchers=total, wait_ms=wait_ms)

    async def _serve(self, query: ReadEvents, watches: list[_Watch] | None) -> None:
        """Read for some watches; None: for those that are synced when the answer comes."""
        try:
            if watches and not watches[0].is_synced:
                result = await self._read_backlog(query, watches)
            else:
                result = await self._member.read(query, LOCAL)
        except RefusedError as error:
            result = StoreResult(0, refused=error.why, oldest=error.oldest)
        if watches is None:
            watches = [x for x in self.open() if x.is_synced and _is_served(x, query)]
        through = result.next_event[0] - 1
        for watch in watches:
            stream = watch.stream
            if stream.watches.get(watch.id) is not watch:
                continue
            if result.refused:
                if watch.revision == query.revision:  # a later one reads again
                    stream.cancel(watch, 0, result.oldest)
            elif not watch.takes_events:
                watch.is_synced = False
            elif through <= result.revision:
                stream.deliver(watch, result.events, through, result.revision)
            else:  # the watch starts in the future
                watch.is_synced = True

    async def _read_backlog(self, query: ReadEvents, watches: list[_Watch]) -> StoreResult:
        """Read until each watch has a full message, or all events. A compaction ends them without a grace time."""
        summary = await self._member.read(ReadSummary(), LOCAL)
        if query.revision < summary.oldest:
            raise RefusedError(Why.COMPACTED, summary.oldest)
        events: list[KeyEvent] = []
        size, found = 0, dict.fromkeys(watches, 0)
        while True:
            page = await self._member.read(query, LOCAL)
            events += page.events
            size += sum(map(event_bytes, page.events))
            found = {x: n + len(x.revisions_in(page.events)) for x, n in found.items()}
            query = replace(query, revision=page.next_event[0])
            is_enough = min(found.values()) >= BACKLOG_REVISIONS or size >= BACKLOG_BYTES_MAX
            if is_enough or query.revision > summary.revision:
                return replace(page, events=events)


def _fragments(events: list[KeyEvent]) -> Iterator[list[KeyEvent]]:
    """Cut events into parts. Only a part with a single event may exceed the limit."""
    start = size = 0
    for index, event in enumerate(events):
        if size and size + event_bytes(event) > MESSAGE_BYTES_MAX:
            yield events[start:index]
            start, size = index, 0
        size += event_bytes(event)
    yield events[start:]


def _is_served(watch: _Watch, query: ReadEvents) -> bool:
    is_inside = query.key <= watch.key and watch.bound <= upper_bound(query.key, query.end)
    return is_inside and query.revision <= watch.revision
