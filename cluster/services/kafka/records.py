"""Produce.

A batch of Kafka becomes one batch of the log, with the same producer id, epoch and sequence. So the
sequencer recognises a retry, also if it comes through another broker. A broker refuses a batch unless it
leads the partition.

That works only while the producer keeps its epoch. After OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka takes a new
epoch and sends all unacknowledged records of all partitions again, including those that are stored. A broker of
Kafka fails the batches in flight for one reason, such as a lost leadership. Here a failure may strike a single
batch, so the next one may arrive without its predecessor. Such a batch gets the error of its predecessor.

While the batches of a partition succeed, the next one is sent *ahead*, before the last one has its quorum. After
a failure they go one at a time, until one succeeds.

Batches without a producer id have no sequence that keeps their order. So the next one is sent only when the last
one has its offset. It does not wait for the last one's quorum, because then the leader's NIC would receive and
send in turns. With `acks=1` or `acks=0`, the response does not wait for the quorum either: see `backlog`.
"""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, Final, NamedTuple

from kafka import errors
from kafka.record.default_records import DefaultRecordBase as Format
from msgspec.structs import replace

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.transactions import Holder, producer_of
from cluster.client.types import ClientError
from cluster.services.kafka import configs
from cluster.services.kafka.backlog import Backlogs
from cluster.services.kafka.batches import Header, decode_batch, is_compressed
from cluster.services.kafka.encoding import encoded_size
from cluster.services.kafka.leaders import Leaders
from cluster.services.kafka.placement import Placement
from cluster.services.kafka.redirects import redirect
from cluster.services.kafka.topics import Topics
from cluster.services.kafka.wire import CodeError, Fields, code_of
from node.dlog.catalog import LogSpec
from node.dlog.loop import Future as LoopFuture
from node.dlog.messages import Append, Done, Failed, Locate, Place, Reply
from node.dlog.records import PAYLOAD_BYTES_MAX, SEQUENCES, Origin, Record, pack
from node.dlog.refusals import Problem
from wal.checksum import crc32c
from wal.common.quantities import MS, SECOND

OLDEST_VERSION, NEWEST_VERSION = 3, 11
WAIT_MS_MIN, WAIT_MS_MAX = 1_000, 10_000
_STORAGE_ERROR_SINCE, _ZSTD_SINCE = 4, 7
_LEADER_SINCE, _ABORTABLE_SINCE = 10, 11
"""Versions of Produce."""
EARLY: Final = "early"
"""Not a field of Kafka: a list of `Taken`, which the server takes out of a response."""
_NOT_LEADER: Final = errors.NotLeaderForPartitionError
_REFUSALS: Final = {
    Problem.NOT_SEQUENCER: _NOT_LEADER,
    Problem.OUT_OF_ORDER: errors.OutOfOrderSequenceNumberError,
    Problem.UNKNOWN_PRODUCER: errors.UnknownProducerIdError,
    Problem.FENCED: errors.InvalidProducerEpochError,
    Problem.NO_QUORUM: errors.NotEnoughReplicasError,
    Problem.DISK_FULL: errors.KafkaStorageError,
    Problem.REMOVED: errors.UnknownTopicOrPartitionError,
    Problem.CLOSED: errors.InvalidRecordError,
    Problem.BAD_REQUEST: errors.InvalidRecordError,
}
_GAPS: Final = (Problem.OUT_OF_ORDER, Problem.UNKNOWN_PRODUCER)
_BACKOFF_NS_MIN: Final = MS
_BACKOFF_NS_MAX: Final = 100 * MS
_PIPELINES_MAX: Final = 4_096
"""For each connection. A cluster has fewer partitions, but a client may name any."""


class _Failure(NamedTuple):
    """A batch has failed, and its producer will retry it."""

    successor: Origin
    """That of the next batch, which may be in flight already."""
    code: int


class _Batch(NamedTuple):
    """A decoded batch."""

    topic: str
    number: int
    work: Append | Fields
    """What to store, or the refusal."""
    successor: Origin | None = None
    """None without a producer id."""
    is_transactional: bool = False
    log: LogSpec | None = None
    records: int = 0
    stamp_ms: int = -1
    """See `_stamp`."""


class _Attempt(NamedTuple):
    """An append, and the question for the start of the log that goes with it."""

    appended: LoopFuture[Reply]
    place: LoopFuture[Reply]


class _Pipeline:
    """The batches of one connection for one partition."""

    def __init__(self) -> None:
        self.sent, self.ended = LoopFuture[None](), LoopFuture[None]()
        """Of the newest batch."""
        self.sent.set(None)
        self.ended.set(None)
        self.is_smooth = False
        """Whether a batch may go ahead."""
        self.ahead: list[_Attempt] = []
        """The attempts that went ahead, until their batches have ended."""
        self.storing_without_id = 0
        """The number of batches without a producer id that are sent, and have no outcome yet."""
        self.failure: _Failure | None = None
        """Of the batch that has ended last."""


class _RecordsError(CodeError):
    """Some records of a batch are invalid. `places` are their positions in it."""

    def __init__(self, text: str, places: Sequence[int]) -> None:
        super().__init__(errors.InvalidRecordError, text)
        self.places = places


class Records:
    """For one connection."""

    def __init__(
        self,
        admin: Admin,
        topics: Topics,
        placement: Placement,
        backlogs: Backlogs,
        on_records: Callable[[Sequence[Record]], None] = lambda _: None,
    ) -> None:
        """`on_records` gets the records of each batch, as the producer has sent them."""
        self._on_records = on_records
        self._admin, self._topics, self._backlogs = admin, topics, backlogs
        self._placement = placement
        self._leaders = Leaders(admin.session, placement)
        self._pipelines: dict[tuple[str, int], _Pipeline] = {}
        """By topic and partition. They belong to the thread of the session."""

    def may_block(self, request: Any) -> bool:
        """Tell whether `begin` may take long for a small request: it must decompress, or ask the cluster."""
        for topic in request.topic_data:
            for part in topic.partition_data:
                if is_compressed(part.records):
                    return True
                if not self._topics.is_known_writable(topic.name, part.index):
                    return True
        return False

    def begin(self, request: Any, error_code: int = 0, *, in_part: bool = False) -> Future[Fields]:
        """Decode a request, and store it after the earlier ones.

        With an `error_code`, fail it instead: all its partitions, or `in_part` only the last one.
        """
        parts = [(topic.name, x) for topic in request.topic_data for x in topic.partition_data]
        spared = len(parts) - 1 if in_part else 0
        batches = [
            self._decode(request, name, part, 0 if place < spared else error_code)
            for place, (name, part) in enumerate(parts)
        ]
        return self._admin.session.submit(partial(self._store, request, batches))

    def _decode(self, request: Any, name: str, part: Any, error_code: int) -> _Batch:
        successor = None
        try:
            header, records = decode_batch(part.records)
            self._on_records(records)
            origin = header.origin()
            if origin.producer:
                successor = replace(origin, sequence=(origin.sequence + len(records)) % SEQUENCES)
            if error_code:
                return _Batch(name, part.index, {"error_code": error_code}, successor)
            log = self._topics.log(name, part.index)
            self._topics.check_writable(log)
            _check_request(request, header)
            self._check_size(log, len(part.records))
            _check_keys(log, records)
            if (stamp_ms := _stamp(log, records)) >= 0:
                records = [replace(each, time_ms=stamp_ms) for each in records]
            if len(payload := pack(records)) > PAYLOAD_BYTES_MAX:
                raise CodeError(errors.MessageSizeTooLargeError)
            if header.is_transactional and origin.producer != producer_of(request.transactional_id):
                raise CodeError(errors.InvalidProducerIdMappingError)
            if (codec := configs.codec(log, header.codec)) != header.codec:
                self._check_size(log, encoded_size(records, codec))
            # A single replica of Kafka shows a record at once, and keeps it when its process is killed.
            is_early = request.acks != -1 and not origin.producer and log.replication.n > 1
            append = Append(log.partitions[part.index].id, origin, crc32c(payload), payload)
            codec |= Format.TIMESTAMP_TYPE_MASK if stamp_ms >= 0 else 0
            append = replace(append, codec=codec, is_early=is_early)
            return _Batch(
                name,
                part.index,
                append,
                successor,
                header.is_transactional,
                log,
                len(records),
                stamp_ms,
            )
        except ClientError as error:
            return _Batch(name, part.index, _refusal(error), successor)

    def _check_size(self, log: LogSpec, size: int) -> None:
        """`size` is that on the wire."""
        if self._topics.spec.strict and size > (most := configs.number(log, "max.message.bytes")):
            text = f"the batch has {size} bytes, and max.message.bytes of {log.name} is {most}"
            raise CodeError(errors.MessageSizeTooLargeError, text)

    async def _store(self, request: Any, batches: list[_Batch]) -> Fields:
        loop = self._admin.session.router.loop
        timeout = min(max(request.timeout_ms, WAIT_MS_MIN), WAIT_MS_MAX) * MS
        finish = partial(self._finish, timeout=timeout, acks=request.acks)
        found = await loop.gather(map(finish, batches))
        topics: dict[str, list[Fields]] = {}
        early, misled = [fields.pop(EARLY) for fields in found if EARLY in fields], []
        for batch, fields in zip(batches, found, strict=True):
            part = {"index": batch.number, "base_offset": -1, "record_errors": []} | fields
            topics.setdefault(batch.topic, []).append(part)
            if "error_code" not in fields:
                part["log_append_time_ms"] = batch.stamp_ms
            elif isinstance(batch.work, Append):
                part["error_code"] = _code_for(request, fields["error_code"])
                if part["error_code"] == _NOT_LEADER.errno and request.version >= _LEADER_SINCE:
                    misled.append((batch.work.partition, part))
        response = (
            await redirect(loop, self._leaders, self._topics.brokers, misled) if misled else {}
        )
        response["responses"] = [{"name": x, "partition_responses": y} for x, y in topics.items()]
        return response | {EARLY: early}

    def _pipeline(self, batch: _Batch) -> _Pipeline:
        key, pipelines = (batch.topic, batch.number), self._pipelines
        pipeline = pipelines.pop(key, None) or _Pipeline()
        while (
            len(pipelines) >= _PIPELINES_MAX
            and pipelines[oldest := next(iter(pipelines))].ended.done
        ):
            del pipelines[oldest]
        pipelines[key] = pipeline
        return pipeline

    async def _finish(self, batch: _Batch, *, timeout: int, acks: int) -> Fields:
        """Store a batch behind the earlier ones of its pipeline, and return the fields of its response."""
        pipeline = self._pipeline(batch)
        work = batch.work
        ahead = None
        last_sent, last_ended = pipeline.sent, pipeline.ended
        sent, ended = LoopFuture[None](), LoopFuture[None]()
        pipeline.sent, pipeline.ended = sent, ended
        await last_sent
        if isinstance(work, Append):
            try:
                if batch.is_transactional:
                    work = await self._in_transaction(work)
                await self._admit(batch, work, timeout, acks)
                # With acks=0 nobody else would repeat a batch, so the broker must stay free to do that.
                if acks and work.origin.producer and pipeline.is_smooth:
                    wait = timeout * (1 + len(pipeline.ahead))
                    ahead = self._attempt(work, batch.records, wait)
                    pipeline.ahead.append(ahead)
                    sent.set(None)
                partition = work.partition
                if work.is_early:
                    await last_ended
                    work = await self._append_early(work, batch.records, timeout)
                elif work.origin.producer:
                    await last_ended
                    work = await self._append(pipeline, work, batch.records, timeout, ahead)
                else:
                    if pipeline.ahead:  # those batches may be refused, and sent again
                        await last_ended
                    # With acks=0 the next batch waits for this one's end, so that only one can be in doubt.
                    may_follow = sent if acks else LoopFuture[None]()
                    work = await self._append_without_id(
                        pipeline, work, batch.records, timeout, may_follow
                    )
                if acks == -1 and batch.log is not None:
                    await self._leaders.replicated(batch.log, partition, timeout)
            except ClientError as error:
                work = _refusal(error)
        await last_ended
        code = work.get("error_code")
        pipeline.failure = None
        if code and batch.successor and issubclass(errors.for_code(code), errors.RetriableError):
            pipeline.failure = _Failure(batch.successor, code)
        if ahead is not None:
            pipeline.ahead.remove(ahead)
        # A new batch must not overtake those that went ahead in vain, and wait for their next attempt.
        pipeline.is_smooth = not code and (pipeline.is_smooth or not pipeline.ahead)
        sent.set(None)
        ended.set(None)
        return work

    async def _admit(self, batch: _Batch, request: Append, timeout: int, acks: int) -> None:
        assert batch.log is not None
        await self._leaders.require_disk(request.partition)
        if acks == -1:
            self._leaders.require_in_sync(batch.log, request.partition)
        await self._leaders.hold_watermark(request.partition)
        if not request.is_early:
            await self._make_way(request.partition, timeout)

    async def _make_way(self, partition: int, timeout: int) -> None:
        if not await self._backlogs.make_way(partition, timeout):
            raise CodeError(errors.RequestTimedOutError, "earlier batches are not replicated")

    async def _append_early(self, request: Append, records: int, timeout: int) -> Fields:
        place = self._leaders.ask(Locate(request.partition, is_producer=True), SECOND)
        taken = await self._backlogs.add(request, records, timeout)
        if isinstance(taken, Failed):
            raise CodeError(_REFUSALS.get(taken.problem, errors.RequestTimedOutError), str(taken))
        start = place.value.start if place.done and isinstance(place.value, Place) else -1
        return {"base_offset": taken.offset, "log_start_offset": start, EARLY: taken}

    async def _in_transaction(self, request: Append) -> Append:
        roles = self._placement.roles(request.partition)
        if roles and roles.leader != self._topics.brokers.node:
            raise CodeError(_NOT_LEADER)
        holder = Holder(request.origin.producer, request.origin.epoch)
        if not (number := await self._admin.transactions.open_in(holder, request.partition)):
            raise CodeError(errors.InvalidTxnStateError, "the partition is not in the transaction")
        return replace(request, origin=replace(request.origin, transaction=number))

    def _attempt(self, request: Append, records: int, timeout: int) -> _Attempt:
        # Without a producer id, only the client may decide to try again.
        appended = self._leaders.ask(request, SECOND if request.origin.producer else timeout)
        self._backlogs.track(request, records, appended)
        return _Attempt(
            appended, self._leaders.ask(Locate(request.partition, is_producer=True), SECOND)
        )

    async def _append(
        self,
        pipeline: _Pipeline,
        request: Append,
        records: int,
        timeout: int,
        ahead: _Attempt | None,
    ) -> Fields:
        """Store the oldest batch of a pipeline, which has a producer id. Raises `CodeError`.

        `ahead` is its first attempt, if that is under way.
        """
        router = self._admin.session.router
        loop = router.loop
        partition = request.partition
        in_doubt = False
        backoff = _BACKOFF_NS_MIN
        # A batch that comes a second time without its predecessor is a real gap.
        missing = pipeline.failure
        if missing and missing.successor != replace(request.origin, transaction=0):
            missing = None
        request = replace(request, is_next=not missing)
        deadline = loop.now + timeout
        attempt = ahead or self._attempt(request, records, timeout)
        while isinstance(reply := await attempt.appended, Failed):
            pipeline.is_smooth = False
            if not (in_doubt or reply.problem.is_definite):
                in_doubt = True
                request = replace(request, tried_from=router.reached.get(partition, 0))
            is_gap = reply.problem in _GAPS
            is_final = reply.problem in _REFUSALS or loop.now >= deadline
            if is_gap and attempt is ahead:  # its predecessor may have been stored since
                is_final = False
            if is_final:
                if in_doubt:
                    raise self._in_doubt_error(partition, reply)
                if is_gap and missing:
                    raise CodeError(errors.for_code(missing.code), str(reply))
                raise CodeError(_REFUSALS.get(reply.problem, _NOT_LEADER), str(reply))
            await loop.sleep(backoff)
            backoff = min(2 * backoff, _BACKOFF_NS_MAX)
            await self._make_way(partition, deadline - loop.now)
            attempt = self._attempt(request, records, max(SECOND, deadline - loop.now))
        return await self._success(partition, attempt)

    async def _append_without_id(
        self,
        pipeline: _Pipeline,
        request: Append,
        records: int,
        timeout: int,
        sent: LoopFuture[None],
    ) -> Fields:
        """Store a batch without a producer id. Set `sent` when the next batch may follow. Raises `CodeError`.

        The gateway repeats such a batch only after a refusal, and only while no later batch can be in the log.
        """
        loop = self._admin.session.router.loop
        backoff = _BACKOFF_NS_MIN
        pipeline.storing_without_id += 1
        # The batch waits behind the earlier ones, and each of them may take the whole timeout.
        deadline = loop.now + timeout * pipeline.storing_without_id
        try:
            while True:
                attempt = self._attempt(request, records, max(SECOND, deadline - loop.now))
                attempt.place.then(partial(self._let_next_follow, attempt, sent))
                reply = await attempt.appended
                if not isinstance(reply, Failed):
                    return await self._success(request.partition, attempt)
                if not reply.problem.is_definite:
                    raise self._in_doubt_error(request.partition, reply)
                if sent.done or reply.problem in _REFUSALS or loop.now >= deadline:
                    raise CodeError(_REFUSALS.get(reply.problem, _NOT_LEADER), str(reply))
                await loop.sleep(backoff)
                backoff = min(2 * backoff, _BACKOFF_NS_MAX)
                await self._make_way(request.partition, deadline - loop.now)
        finally:
            pipeline.storing_without_id -= 1

    def _let_next_follow(self, attempt: _Attempt, sent: LoopFuture[None], place: Reply) -> None:
        """Set `sent` if the reply to an attempt's `Locate` shows that its batch has an offset.

        A node begins the requests of one connection in order, and it numbers or refuses a batch at once. So a
        refusal would have arrived before this reply. That holds only for the gateway's own node: on the way to
        another node, a network fault may reorder messages.
        """
        is_local = isinstance(place, Place) and place.sequencer == self._topics.brokers.node
        if is_local and not attempt.appended.done:
            sent.set(None)

    def _in_doubt_error(self, partition: int, failure: Failed) -> CodeError:
        """Return the error for a batch that may be in the log. Kafka has only these two codes for it."""
        if self._leaders.is_replaced(partition):
            return CodeError(_NOT_LEADER, str(failure))
        return CodeError(errors.RequestTimedOutError, str(failure))

    async def _success(self, partition: int, attempt: _Attempt) -> Fields:
        """Note the offset of an attempt that has succeeded, and return the fields of its response."""
        done = attempt.appended.value
        assert isinstance(done, Done)
        self._admin.session.router.reached[partition] = done.offset
        place = await attempt.place
        start = place.start if isinstance(place, Place) else -1
        return {"base_offset": done.offset, "log_start_offset": start}


def _code_for(request: Any, code: int) -> int:
    """Return the code that Kafka gives for the version and the `acks` of a request."""
    if code == errors.KafkaStorageError.errno and request.version < _STORAGE_ERROR_SINCE:
        return int(_NOT_LEADER.errno)
    if code == errors.NotEnoughReplicasError.errno and request.acks != -1:
        return int(errors.RequestTimedOutError.errno)
    if code == errors.InvalidTxnStateError.errno and request.version >= _ABORTABLE_SINCE:
        return int(errors.TransactionAbortableError.errno)
    return code


def _check_request(request: Any, header: Header) -> None:
    """Raise `CodeError` for what Kafka refuses in any topic."""
    if request.acks not in (-1, 0, 1):
        raise CodeError(errors.InvalidRequiredAcksError, "acks must be -1, 0 or 1")
    if header.is_transactional and request.transactional_id is None:
        text = "a batch of a transaction needs the transactional id in its request"
        raise CodeError(errors.TransactionalIdAuthorizationFailedError, text)
    if header.codec == Format.CODEC_ZSTD and request.version < _ZSTD_SINCE:
        raise CodeError(errors.UnsupportedCompressionTypeError, "zstd needs Produce 7 or later")
    if header.records and (header.base_offset or header.last_offset_delta != header.records - 1):
        raise CodeError(
            errors.InvalidRecordError, "a batch must number its records consecutively from 0"
        )


def _check_keys(log: LogSpec, records: list[Record]) -> None:
    if log.compact and (places := [n for n, x in enumerate(records) if x.key is None]):
        raise _RecordsError(f"a record needs a key, because {log.name} is compacted", places)


def _stamp(log: LogSpec, records: list[Record]) -> int:
    """Return the time for LogAppendTime, or -1. Raises `CodeError` if a time that stays is too far from now."""
    values, now_ms = configs.defaults(log) | configs.own(log), time.time_ns() // MS
    if values["message.timestamp.type"] == "LogAppendTime":
        return now_ms
    times = [x.time_ms for x in records if x.time_ms] or [now_ms]
    for side, distance in ("before", now_ms - min(times)), ("after", max(times) - now_ms):
        if distance > int(values[name := f"message.timestamp.{side}.max.ms"]):
            text = f"a timestamp is {distance} ms {side} now, and {name} of {log.name} is {values[name]}"
            raise CodeError(errors.InvalidTimestampError, text)
    return -1


def _refusal(error: ClientError) -> Fields:
    places = error.places if isinstance(error, _RecordsError) else ()
    return {
        "error_code": code_of(error, wrong=errors.InvalidRequestError, later=_NOT_LEADER),
        "error_message": str(error),
        "record_errors": [
            {"batch_index": place, "batch_index_error_message": str(error)} for place in places
        ],
    }
