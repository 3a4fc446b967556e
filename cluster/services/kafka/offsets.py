"""ListOffsets and OffsetForLeaderEpoch. Only the leader of a partition answers them."""

import contextlib
from collections import Counter
from collections.abc import Iterator
from operator import attrgetter
from typing import Any, Final

from kafka import errors
from msgspec.structs import replace

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.errors import GapError, TrimmedError, error_of
from cluster.client.dlog.reader import Entry, Reader, entries_of
from cluster.client.types import ClientError
from cluster.services.kafka.fetch import code_of_read, end_of
from cluster.services.kafka.leaders import Leaders, led
from cluster.services.kafka.topics import Topics
from cluster.services.kafka.wire import CodeError, Fields, by_partition
from node.dlog.catalog import LogSpec
from node.dlog.messages import Done, Ends, Failed, FindTime

_LATEST, _EARLIEST, _HIGHEST_TIME, _EARLIEST_LOCAL, _LATEST_TIERED = -1, -2, -3, -4, -5
_LOWEST: Final = {7: _HIGHEST_TIME, 8: _EARLIEST_LOCAL, 9: _LATEST_TIERED}
"""By version of ListOffsets: the lowest time for which it may ask (KIP-734, KIP-405, KIP-1005)."""
_Key = tuple[str, int]
"""A topic, and the number of a partition."""
_Found = tuple[LogSpec, Ends] | ClientError


class Offsets:
    """Any thread may use it."""

    def __init__(self, admin: Admin, topics: Topics, leaders: Leaders) -> None:
        self._admin, self._topics, self._leaders = admin, topics, leaders

    def _look(self, epochs: dict[_Key, int], *, confirm: bool = False) -> dict[_Key, _Found]:
        """Ask about all partitions at once. `epochs` has the leader epochs that the client expects."""
        found: dict[_Key, _Found] = {}
        logs: dict[_Key, tuple[LogSpec, int]] = {}
        for name, number in epochs:
            try:
                log = self._topics.log(name, number)
                logs[name, number] = log, log.partitions[number].id
            except ClientError as error:
                found[name, number] = error
        replies = self._leaders.look((partition for _, partition in logs.values()), confirm=confirm)
        for key, (log, partition) in logs.items():
            try:
                found[key] = log, led(replies[partition], epochs[key])
            except CodeError as error:
                found[key] = error
        return found

    # ---- ListOffsets ----------------------------------------------------------------------

    def list_offsets(self, request: Any) -> Fields:
        """Find the ends of partitions, the first record that is not older than a time, or the newest one."""
        named = [(topic.name, x) for topic in request.topics for x in topic.partitions]
        counts = Counter((name, x.partition_index) for name, x in named)
        found = self._look({(name, x.partition_index): x.current_leader_epoch for name, x in named})
        lowest = _LOWEST.get(request.version, _EARLIEST)

        def answer(name: str, wanted: Any) -> Fields:
            number = wanted.partition_index
            try:
                if counts[name, number] > 1:
                    raise CodeError(errors.InvalidRequestError)
                if wanted.timestamp < lowest:
                    raise CodeError(errors.UnsupportedVersionError)
                if isinstance(known := found[name, number], ClientError):
                    raise known
                log, ends = known
                end = ends.stable if request.isolation_level == 1 else ends.released
                return self._offset(log, number, wanted.timestamp, ends, end)
            except GapError:  # the codes of Fetch for it do not exist here
                return {"error_code": errors.KafkaStorageError.errno}
            except ClientError as error:
                return {"error_code": code_of_read(error)}

        return {"topics": by_partition(request.topics, answer)}

    def _offset(self, log: LogSpec, number: int, time_ms: int, ends: Ends, end: int) -> Fields:
        """A record that is not below `end` is not found."""
        if time_ms == _LATEST:
            return {"offset": end, "leader_epoch": ends.term}
        if time_ms == _LATEST_TIERED:  # there is no tiered storage
            return {}
        if time_ms in (_EARLIEST, _EARLIEST_LOCAL):
            return {"offset": ends.start, "leader_epoch": ends.epoch_at(ends.start)}
        entry = self._first(log, number, ends.time_ms if time_ms < 0 else time_ms, ends)
        if entry is None and time_ms == _HIGHEST_TIME:  # that record is trimmed or compacted
            entries = self._entries(log, number, ends.start, ends.released)
            entry = max(entries, key=attrgetter("time_ms"), default=None)
        if entry is None or entry.offset >= end:
            return {}
        return {"offset": entry.offset, "timestamp": entry.time_ms, "leader_epoch": entry.epoch}

    def _first(self, log: LogSpec, number: int, time_ms: int, ends: Ends) -> Entry | None:
        session = self._admin.session
        request = FindTime(log.partitions[number].id, time_ms, with_markers=True)
        reply = session.run(session.router.ask, request, self._admin.deadline())
        if isinstance(reply, Failed):
            raise error_of(reply, number)
        assert isinstance(reply, Done)
        entries = self._entries(log, number, max(ends.start, reply.offset), ends.released)
        return next((entry for entry in entries if entry.time_ms >= time_ms), None)

    def _entries(self, log: LogSpec, number: int, start: int, end: int) -> Iterator[Entry]:
        """As in Kafka, a marker counts as a record with the time of its append."""
        session = self._admin.session
        reader = Reader(session.router, log, number, start, markers=True)
        while (offset := reader.offset) < end:
            with contextlib.suppress(TrimmedError):  # the reader continues at the new start
                for batch in session.run(reader.read, self._admin.deadline()):
                    found = (x for x in entries_of(batch, number, offset) if x.offset < end)
                    if batch.head.origin.marker:
                        found = (replace(x, time_ms=batch.head.totals.appended_ms) for x in found)
                    yield from found

    # ---- OffsetForLeaderEpoch -------------------------------------------------------------

    def epoch_ends(self, request: Any) -> Fields:
        """Tell where leader epochs end. A consumer takes an end below its position for a truncation (KIP-320)."""
        named = {
            (topic.topic, x.partition): x for topic in request.topics for x in topic.partitions
        }
        found = self._look({key: x.current_leader_epoch for key, x in named.items()})
        # A successor may have recovered more of this leader's epoch than this leader has released.
        unsure = {
            key: known[1].term
            for key, known in found.items()
            if not isinstance(known, ClientError) and named[key].leader_epoch >= known[1].term
        }
        found |= self._look(unsure, confirm=True)

        def answer(name: str, wanted: Any) -> Fields:
            known = found[name, wanted.partition]
            if isinstance(known, ClientError):
                return {"partition": wanted.partition, "error_code": code_of_read(known)}
            epoch, end = end_of(wanted.leader_epoch, known[1])
            return {"partition": wanted.partition, "leader_epoch": epoch, "end_offset": end}

        return {
            "topics": [
                {
                    "topic": topic.topic,
                    "partitions": [answer(topic.topic, x) for x in topic.partitions],
                }
                for topic in request.topics
            ]
        }
