"""The watches of one port.

Theory of operation. A watch is only a range and the next revision that it needs. In each round, all watches
that need the same revision share one question to the node. So those that are up to date cost one question
together, and one that is behind joins them when it has caught up. A stream whose client reads slowly is left
out of the round. Its events stay in the history of the node, until they are compacted.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any, Final

from aetcd.rpc import rpc_pb2

from cluster.client.paging import POLL_S
from cluster.client.types import LOCAL, ClientError
from cluster.gateways.etcd.member import Member
from cluster.gateways.etcd.messages import event_of, event_type
from node.kv.history import event_bytes
from node.kv.model import Event, ReadEvents, ReadSummary, RefusedError, Why, upper_bound
from node.limits import KEY_BYTES_MAX, MIB

PROGRESS_S: Final = 5.0
"""A quiet watch with `progress_notify` is told the revision so often. kubeadm sets etcd to the same."""
QUEUED_BYTES_MAX: Final = 4 * MIB
"""While so much waits for a client, its stream gets nothing new."""
FRAGMENT_BYTES: Final = 1 * MIB
_WHOLE_STREAM: Final = -1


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


class Stream:
    """One call of `Watch`, which may have many watches."""

    def __init__(self, member: Member) -> None:
        self.watches: dict[int, _Watch] = {}
        self.has_room = asyncio.Event()
        self.has_room.set()
        self._member = member
        self._queue: asyncio.Queue[Any] = asyncio.Queue()
        self._queued_bytes = 0
        self._ids = count()
        self._progress_from = 0
        """The client has asked for the progress when the node had this revision; 0: it has not asked."""

    async def next_response(self) -> Any:
        """Wait for the next WatchResponse."""
        response = await self._queue.get()
        self._queued_bytes -= response.ByteSize()
        if self._queued_bytes < QUEUED_BYTES_MAX:
            self.has_room.set()
        return response

    async def take(self, request: Any) -> None:
        """Handle a WatchRequest."""
        await self.has_room.wait()
        summary = await self._member.read(ReadSummary(), self._member.freshest)
        now = summary.revision
        match request.WhichOneof("request_union"):
            case "create_request":
                self._create(request.create_request, now, summary.oldest)
            case "cancel_request" if request.cancel_request.watch_id in self.watches:
                self.cancel(self.watches[request.cancel_request.watch_id], now)
            case "progress_request":
                self._progress_from = now
                self.tell_progress()
        self._member.wrote.set()

    def cancel(self, watch: _Watch, revision: int, compact_revision: int = 0) -> None:
        """End a watch, and tell the client."""
        del self.watches[watch.id]
        self._send(revision, watch.id, canceled=True, compact_revision=compact_revision)

    def deliver(self, watch: _Watch, events: Sequence[Event], through: int) -> None:
        """Send a watch its share of all events up to revision `through`."""
        request, now = watch.request, time.monotonic()
        own = [
            event
            for event in events
            if watch.key <= event.item.key < watch.bound
            and event_type(event) not in request.filters
        ]
        watch.revision = through + 1
        if not own and not (request.progress_notify and now > watch.told_s + PROGRESS_S):
            return
        watch.told_s = now
        part: list[object] = []
        size = 0
        for event in own:
            if request.fragment and size > FRAGMENT_BYTES:
                self._send(through, watch.id, events=part, fragment=True)
                part, size = [], 0
            part.append(event_of(event, with_previous=request.prev_kv))
            size += event_bytes(event)
        self._send(through, watch.id, events=part)

    def tell_progress(self) -> None:
        """Answer a request for the progress, when all watches have got the same revisions (etcd #15237)."""
        if not self._progress_from:
            return
        newest = max(self._progress_from, self._member.revision)
        reached = {min(watch.revision - 1, newest) for watch in self.watches.values()} or {newest}
        if len(reached) == 1 and (revision := reached.pop()) >= self._progress_from:
            self._progress_from = 0
            self._send(revision, _WHOLE_STREAM)

    def _create(self, request: Any, now: int, oldest: int) -> None:
        key, reason = request.key or b"\0", ""
        bound = upper_bound(key, request.range_end)
        if key >= bound:
            reason = "mvcc: watcher range is empty"
        elif request.watch_id and request.watch_id in self.watches:
            reason = "mvcc: duplicate watch ID provided on the WatchStream"
        elif max(len(key), len(bound)) > KEY_BYTES_MAX + 1:
            reason = f"etcdserver: {Why.TOO_LARGE}"
        elif request.start_revision < 0:
            reason = f"etcdserver: {Why.COMPACTED}"
        if reason:
            self._send(now, _WHOLE_STREAM, created=True, canceled=True, cancel_reason=reason)
            return
        number = request.watch_id or next(n for n in self._ids if n not in self.watches)
        first = request.start_revision or now + 1
        self.watches[number] = _Watch(self, number, request, key, bound, first, time.monotonic())
        self._send(now, number, created=True)
        if first < oldest:
            self.cancel(self.watches[number], 0, oldest)

    def _send(self, revision: int, watch_id: int, **fields: object) -> None:
        header = self._member.header(revision)
        response = rpc_pb2.WatchResponse(header=header, watch_id=watch_id, **fields)
        self._queue.put_nowait(response)
        self._queued_bytes += response.ByteSize()
        if self._queued_bytes >= QUEUED_BYTES_MAX:
            self.has_room.clear()


class Watches:
    """Serves the `streams` of a member while `run` runs."""

    def __init__(self, member: Member) -> None:
        self.streams: set[Stream] = set()
        self._member = member
        self._reader = secrets.randbits(62)

    async def run(self) -> None:
        """Run rounds until the task is cancelled."""
        while True:
            self._member.wrote.clear()
            if not await self._round():
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S if self.streams else None):
                        await self._member.wrote.wait()

    async def _round(self) -> bool:
        """Give every watch its next events. Tell whether more are waiting."""
        alike: defaultdict[int, list[_Watch]] = defaultdict(list)
        for stream in self.streams:
            for watch in stream.watches.values() if stream.has_room.is_set() else ():
                alike[watch.revision].append(watch)
        total = sum(len(stream.watches) for stream in self.streams)
        behind = await asyncio.gather(*(self._serve(watches, total) for watches in alike.values()))
        for stream in self.streams:
            stream.tell_progress()
        return any(behind)

    async def _serve(self, watches: list[_Watch], total: int) -> bool:
        key, bound = min(watch.key for watch in watches), max(watch.bound for watch in watches)
        query = ReadEvents(key, bound, watches[0].revision, reader=self._reader, watchers=total)
        still_open = (watch for watch in watches if watch.stream.watches.get(watch.id) is watch)
        try:
            result = await self._member.read(query, LOCAL)
        except ClientError:  # the node is frozen or loads a snapshot; the next round asks again
            return False
        except RefusedError as error:
            for watch in still_open:
                watch.stream.cancel(watch, 0, error.oldest)
            return False
        through = result.next_event[0] - 1
        for watch in still_open:
            if through <= result.revision and watch.stream.has_room.is_set():
                watch.stream.deliver(watch, result.events, through)
        return through < result.revision
