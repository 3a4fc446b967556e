"""Fetch, with Kafka's rules for sizes (KIP-74) and waiting.

Each pass asks the node for the ends of all partitions, and takes the records below them. If they are fewer than
`min_bytes`, the fetch sleeps until the node reports a change. There are no fetch sessions; clients accept that.
"""

import time
import uuid
from concurrent.futures import FIRST_COMPLETED, Future, wait
from dataclasses import dataclass, field
from typing import Any, Final

from kafka import errors

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.errors import DataLossError, DivergedError, LogRefusedError, TrimmedError
from cluster.client.types import ClientError
from cluster.services.kafka import configs
from cluster.services.kafka.backlog import Backlogs
from cluster.services.kafka.cursor import Cursor
from cluster.services.kafka.leaders import NO_EPOCH, Leaders, led
from cluster.services.kafka.redirects import redirect
from cluster.services.kafka.topics import Topics, topic_id
from cluster.services.kafka.wire import CodeError, Fields, code_of
from node.dlog.catalog import LogSpec
from node.dlog.messages import Ends
from node.dlog.refusals import Problem
from node.limits import MIB

FETCH_BYTES_MAX: Final = 55 * MIB
"""Kafka's default for `fetch.max.bytes`."""
WAIT_S_MAX: Final = 30.0
"""A client that hangs up occupies its thread for so long."""
_READ_S: Final = 2.0
"""Even a fetch that must not wait gives the storage nodes this long to send records that exist."""
_READS_MAX: Final = 32
"""A fetch reads ahead for so many partitions after the one that it encodes."""
_IDLE_S: Final = 10.0
"""A cursor is dropped if no fetch has named its partition for so long."""
_ZSTD_SINCE, _TOPIC_IDS_SINCE, _LEADER_SINCE = 10, 13, 16
"""Versions of Fetch."""
_MISLED: Final = (errors.NotLeaderForPartitionError.errno, errors.FencedLeaderEpochError.errno)


@dataclass(slots=True)
class _Part:
    """One partition of a fetch. `ends` is set unless there is an error."""

    wanted: Any
    id: int = -1
    cursor: Cursor | None = None
    ends: Ends | None = None
    error_code: int = 0
    batches: list[bytes] = field(default_factory=list)
    extras: Fields = field(default_factory=dict)
    """The tagged fields of its response. With any, it has no records."""

    @property
    def has_backlog(self) -> bool:
        """Whether the consumer reads in bulk, and the buffer alone fills its next response."""
        needed = max(MIB, self.wanted.partition_max_bytes)
        return self.cursor is not None and self.cursor.buffered >= needed

    def watched_ends(self) -> Ends | None:
        """With a backlog, a silent watch saves the round trip to the node. The records are the same."""
        cursor = self.cursor
        if cursor and cursor.watch and not cursor.watch.done() and self.has_backlog:
            ends = cursor.watched
            return ends if ends and self.wanted.fetch_offset < ends.stable else None
        return None

    def fail(self, error: ClientError) -> None:
        self.error_code, self.ends, self.batches = code_of_read(error), None, []

    def fields(self) -> Fields:
        ends = self.ends
        return {
            "partition_index": self.wanted.partition,
            "error_code": self.error_code,
            "high_watermark": ends.released if ends else -1,
            "last_stable_offset": ends.stable if ends else -1,
            "log_start_offset": ends.start if ends else -1,
            "aborted_transactions": [],
            "records": b"".join(self.batches),
        } | self.extras

    def check_divergence(self, ends: Ends) -> None:
        """Tell a consumer whose last record is behind the end of its epoch where that epoch has ended."""
        if 0 <= self.wanted.last_fetched_epoch < ends.term:
            epoch, end = end_of(self.wanted.last_fetched_epoch, ends)
            if end < self.wanted.fetch_offset:
                self.extras["diverging_epoch"] = {"epoch": epoch, "end_offset": end}
                self.cursor = None


class Fetcher:
    """For one connection."""

    def __init__(self, admin: Admin, topics: Topics, leaders: Leaders, backlogs: Backlogs) -> None:
        self._backlogs = backlogs
        self._admin, self._topics, self._leaders = admin, topics, leaders
        self._cursors: dict[tuple[int, bool], Cursor] = {}
        """By the id of the partition, and whether it reads only committed records."""
        self._names: dict[uuid.UUID, str] = {}
        """By topic id."""

    def fetch(self, request: Any) -> Fields:
        """Answer when there are `min_bytes`, when a partition has an error, or after `max_wait_ms`."""
        if request.session_epoch > 0:
            return {"error_code": errors.FetchSessionIdNotFoundError.errno, "responses": []}
        began, committed = time.monotonic(), request.isolation_level == 1
        deadline = began + min(WAIT_S_MAX, request.max_wait_ms / 1000)
        room = min(request.max_bytes, FETCH_BYTES_MAX)
        topics = [(topic, self._parts(request, topic)) for topic in request.topics]
        parts = [part for _, its in topics for part in its]
        while parts:
            self._look([part for part in parts if not part.error_code])
            size = _fill(parts, room, max(deadline, time.monotonic() + _READ_S))
            is_enough = size >= min(request.min_bytes, max(1, room))
            is_urgent = any(x.error_code or x.extras for x in parts)
            if is_enough or is_urgent or not self._wait(parts, deadline):
                break
        failed = {(part.id, committed) for part in parts if part.error_code}
        self._cursors = {
            key: cursor
            for key, cursor in self._cursors.items()
            if cursor.used_at > began - _IDLE_S and key not in failed
        }
        session, response = self._admin.session, {}
        misled = [(x.id, x.extras) for x in parts if x.error_code in _MISLED and x.id >= 0]
        if misled and request.version >= _LEADER_SINCE:
            response = session.run(
                redirect, session.router.loop, self._leaders, self._topics.brokers, misled
            )
        response["responses"] = [
            {"topic": x.topic, "topic_id": x.topic_id, "partitions": [y.fields() for y in its]}
            for x, its in topics
        ]
        return response

    def _log(self, version: int, topic: Any, number: int) -> LogSpec:
        """Return the log of a partition. Raises `ClientError`."""
        topics = self._topics
        if version < _TOPIC_IDS_SINCE:
            log = topics.log(topic.topic, number)
            if version < _ZSTD_SINCE and configs.value(log, "compression.type") == "zstd":
                raise CodeError(errors.UnsupportedCompressionTypeError)
            return log
        if topic.topic_id not in self._names:
            if all(topic_id(x) != topic.topic_id for x in topics.logs):
                topics.refresh()
            self._names = {topic_id(x): x.name for x in topics.logs}
        name = self._names.get(topic.topic_id, "")
        # A later topic may have the same name.
        if (
            name in topics.catalog.by_name
            and topic_id(log := topics.log(name, number)) == topic.topic_id
        ):
            return log
        raise CodeError(errors.UnknownTopicIdError)

    def _parts(self, request: Any, topic: Any) -> list[_Part]:
        """Find the partitions and their cursors. If one is named twice, the last one counts."""
        parts, committed = [], request.isolation_level == 1
        for number, wanted in {x.partition: x for x in topic.partitions}.items():
            parts.append(part := _Part(wanted))
            try:
                log = self._log(request.version, topic, number)
            except ClientError as error:
                part.fail(error)
                continue
            part.id, offset = log.partitions[number].id, wanted.fetch_offset
            part.cursor = self._cursors.pop((part.id, committed), None)
            if part.cursor is None or not part.cursor.seek(offset):
                old = part.cursor
                part.cursor = Cursor(self._admin, log, number, offset, committed=committed)
                if old is not None:
                    part.cursor.watch, part.cursor.watched = old.watch, old.watched
            self._cursors[part.id, committed] = part.cursor
        return parts

    def _look(self, parts: list[_Part]) -> None:
        """Get the ends, and check the offsets against them."""
        known = {part.id: ends for part in parts if (ends := part.watched_ends())}
        replies = self._leaders.look(part.id for part in parts if part.id not in known) | known
        for part in parts:
            try:
                part.ends = led(replies[part.id], part.wanted.current_leader_epoch)
                if part.wanted.fetch_offset < part.ends.start:
                    raise CodeError(errors.OffsetOutOfRangeError)
                part.check_divergence(part.ends)
                if part.has_backlog:
                    self._watch(part)
            except ClientError as error:
                part.fail(error)
        # A successor may have this offset. The error would make the consumer skip or repeat records.
        readable = [(x, x.ends) for x in parts if x.ends and x.cursor]
        behind = [(x, ends) for x, ends in readable if x.wanted.fetch_offset > self._end(x, ends)]
        replies = self._leaders.look((part.id for part, _ in behind), confirm=True)
        for part, ends in behind:
            reply = replies[part.id]
            if isinstance(reply, Ends) and part.wanted.fetch_offset <= reply.released:
                continue
            is_leader = isinstance(reply, Ends) and reply.term == ends.term
            kind = errors.OffsetOutOfRangeError if is_leader else errors.NotLeaderForPartitionError
            part.fail(CodeError(kind))

    def _end(self, part: _Part, ends: Ends) -> int:
        """Return the end of the leader's log. With acks=1, it can be beyond the high watermark."""
        return max(ends.released, self._backlogs.end(part.id))

    def _watch(self, part: _Part) -> Future[Any]:
        cursor, ends = part.cursor, part.ends
        assert cursor is not None
        assert ends is not None
        if cursor.watch is None or cursor.watch.done():
            cursor.watch, cursor.watched = self._leaders.watch(part.id, ends), ends
        return cursor.watch

    def _wait(self, parts: list[_Part], deadline: float) -> bool:
        """Return True as soon as a partition may have changed, and False at the deadline."""
        while (now := time.monotonic()) < deadline:
            watches, wake_at = [], deadline
            for part in parts:
                assert part.cursor is not None
                assert part.ends is not None
                watches.append(self._watch(part))
                wake_at = min(wake_at, part.cursor.settle(part.ends) or deadline)
            wait(watches, wake_at - now, FIRST_COMPLETED)
            if any(watch.done() for watch in watches):
                return True
        return False


def _fill(parts: list[_Part], room: int, deadline: float) -> int:
    """Give each partition its batches, in the order of the request. Return the bytes that count for `min_bytes`.

    Only the first batch of the response may exceed a limit. As in Kafka, a partition that has more than fits
    counts with its whole limit.
    """
    readable = [(part, part.cursor, part.ends) for part in parts if part.cursor and part.ends]
    available, is_empty = 0, True
    for _, cursor, ends in readable[:_READS_MAX]:
        cursor.read_ahead(ends)
    for index, (part, cursor, ends) in enumerate(readable):
        limit, size, part.batches = min(room, part.wanted.partition_max_bytes), 0, []
        if limit <= 0 and not is_empty:
            continue
        for _, later, its_ends in readable[index + _READS_MAX : index + _READS_MAX + 1]:
            later.read_ahead(its_ends)
        try:
            for batch in cursor.batches(ends, deadline):
                if size + len(batch) > limit and not is_empty:
                    available += max(0, limit - size)
                    break
                part.batches.append(batch)
                size, is_empty = size + len(batch), False
        except ClientError as error:
            part.fail(error)
        available, room = available + size, room - size
    return available


def end_of(epoch: int, ends: Ends) -> tuple[int, int]:
    """Return the highest epoch up to `epoch` that has records, and its end; -1 for both if that is unknown."""
    if not 0 <= epoch <= ends.term:
        return NO_EPOCH, -1
    if epoch == ends.term:
        return epoch, ends.released
    following = next(first for number, first in ends.epochs if number > epoch)
    earlier = (number for number, _ in ends.epochs if number <= epoch)
    return max(earlier, default=epoch), max(following, ends.start)


def code_of_read(error: ClientError) -> int:
    """Return the code for a failed read. Any other trouble makes the client look for the leader again."""
    if isinstance(error, DataLossError):
        # Kafka has no code for lost records. With this one, a consumer stops instead of skipping them.
        return int(errors.CorruptRecordError.errno)
    if isinstance(error, TrimmedError | DivergedError):
        return int(errors.OffsetOutOfRangeError.errno)
    if isinstance(error, LogRefusedError) and error.problem is Problem.REMOVED:
        return int(errors.UnknownTopicOrPartitionError.errno)
    retry = errors.NotLeaderForPartitionError
    return code_of(error, wrong=retry, later=retry)
