"""Fetch, ListOffsets and OffsetForLeaderEpoch, request by request, against Kafka's rules."""

import contextlib
import secrets
import time

import pytest
from kafka import errors
from kafka.protocol.consumer import FetchRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest
from kafka.protocol.producer import ProduceRequest
from kafka.record.memory_records import MemoryRecords
from raftdeck import Record, TransactionalProducer

from cluster.client.dlog.errors import BehindEndError
from cluster.client.dlog.reader import Reader
from cluster.services.kafka.topics import topic_id
from node.dlog.messages import Append
from node.dlog.records import Origin, pack
from tests.cluster.services.kafka.batches import plain
from tests.cluster.services.kafka.raw import Line, produced
from tests.support.dlog import WAIT_S, launched
from tests.support.hand import PATIENT
from wal.checksum import crc32c

pytestmark = pytest.mark.process

LONG_MS = 25_000
"""A fetch that waits this long fails the test, because its socket times out."""
OUT_OF_RANGE = errors.OffsetOutOfRangeError.errno
NOT_LEADER = errors.NotLeaderForPartitionError.errno


class Topic:
    """Three partitions with one leader, and a connection to a broker."""

    def __init__(self, cluster, admin):
        self.cluster, self.admin = cluster, admin
        self.log = admin.create(f"topic-{secrets.token_hex(4)}", 3)
        self.name, self.line = self.log.name, None
        self.connect(self.now.sequencer)

    @property
    def now(self):
        return self.admin.describe(self.name, [0])[0].now

    def connect(self, node):
        if self.line:
            self.line.close()
        self.line = Line(self.cluster.api_endpoints("kafka")[node], 20)

    def write(self, *records, partition=0, origin=None):
        payload, session = pack(records), self.admin.session
        append = Append(
            self.log.partitions[partition].id, origin or Origin(), crc32c(payload), payload
        )
        return session.run(session.router.ask, append, self.admin.deadline()).offset

    def begin_fetch(self, offsets, limit=1 << 20, epoch=-1, version=11, last_epoch=-1, **fields):
        parts = [
            {"partition": n, "fetch_offset": x, "partition_max_bytes": limit, "current_leader_epoch": epoch,
             "last_fetched_epoch": last_epoch}
            for n, x in offsets.items()
        ]  # fmt: skip
        fields = {"max_wait_ms": LONG_MS, "min_bytes": 1, "forgotten_topics_data": []} | fields
        topics = [{"topic": self.name, "topic_id": topic_id(self.log), "partitions": parts}]
        self.line.send(FetchRequest, version, topics=topics, **fields)

    def fetched(self):
        return self.line.receive().responses[0].partitions

    def fetch(self, offsets, **fields):
        self.begin_fetch(offsets, **fields)
        return self.fetched()

    def offset(self, time_ms, version=7, **fields):
        parts = [{"partition_index": 0, "timestamp": time_ms}]
        topics = [{"name": self.name, "partitions": parts}]
        answer = self.line.ask(ListOffsetsRequest, version, topics=topics, **fields)
        return answer.topics[0].partitions[0]

    def epoch_end(self, epoch, version=4):
        topics = [{"topic": self.name, "partitions": [{"partition": 0, "leader_epoch": epoch}]}]
        answer = self.line.ask(OffsetForLeaderEpochRequest, version, topics=topics)
        found = answer.topics[0].partitions[0]
        return found.error_code or (found.leader_epoch, found.end_offset)


def batches_of(part):
    return list(MemoryRecords(bytes(part.records or b"")))


def offsets_of(part):
    return [x.offset for batch in batches_of(part) if not batch.is_control_batch for x in batch]


@pytest.fixture(scope="module")
def shared(module_home):
    """The leader must stay: no election on a busy machine, and no late hand-over to the preferred node."""
    settings = {"kafka": True, "kafka_port": 0, "preferred_leader": 1, **PATIENT}
    with launched(module_home, dlog_groups=1, **settings) as both:
        cluster, admin = both
        admin.create("first", 1)
        cluster.wait_for(lambda _: admin.describe("first", [0])[0].now.sequencer == 1, WAIT_S)
        yield both


@pytest.fixture
def topic(shared):
    made = Topic(*shared)
    yield made
    made.line.close()


@pytest.mark.long(3)
def test_an_offset_outside_the_log_is_out_of_range_at_once(topic):
    topic.write(*[Record(b"x")] * 3)
    topic.admin.trim(topic.name, 0, 1)
    assert [topic.fetch({0: x})[0].error_code for x in (-1, 0, 4)] == [OUT_OF_RANGE] * 3
    (part,) = topic.fetch({0: 1})
    assert (offsets_of(part), part.log_start_offset, part.high_watermark) == ([1, 2], 1, 3)
    (part,) = topic.fetch({0: 3}, max_wait_ms=0)
    assert (part.error_code, offsets_of(part), part.last_stable_offset) == (0, [], 3)


@pytest.mark.long(1)
def test_a_native_reader_behind_the_end_does_not_wait_for_the_log_to_grow(topic):
    session = topic.admin.session
    reader = Reader(session.router, topic.log, 0, 5)
    reading = session.submit(lambda: reader.read(time.monotonic_ns() + 10**12))
    assert isinstance(reading.exception(WAIT_S), BehindEndError)


@pytest.mark.long(1)
def test_only_the_first_batch_exceeds_a_limit_and_all_watermarks_are_current(topic):
    for partition in (0, 0, 1, 1, 2, 2):
        topic.write(Record(bytes(5_000)), partition=partition)

    def counts(offsets, **limits):
        parts = topic.fetch(offsets, **limits)
        assert [part.high_watermark for part in parts] == [2, 2, 2]
        return [len(offsets_of(part)) for part in parts]

    everything = {0: 0, 1: 0, 2: 0}
    assert counts(everything) == [2, 2, 2]
    assert counts(everything, limit=6_000) == [1, 1, 1]
    assert counts(everything, max_bytes=16_000) == [2, 1, 0]
    assert counts(everything, limit=10) == counts(everything, max_bytes=0) == [1, 0, 0]
    assert counts({2: 2, 1: 1, 0: 0}, limit=10) == [0, 1, 0]
    assert counts(everything, limit=6_000, min_bytes=18_000) == [1, 1, 1]


@pytest.mark.long(1)
def test_a_fetch_waits_for_min_bytes_of_all_its_partitions(topic):
    topic.write(Record(bytes(600)))
    began = time.monotonic()
    assert offsets_of(topic.fetch({0: 0}, min_bytes=1_000, max_wait_ms=100)[0]) == [0]
    assert time.monotonic() - began >= 0.1
    topic.begin_fetch({0: 0, 1: 0}, min_bytes=1_500)
    topic.write(Record(bytes(600)), partition=1)
    topic.write(Record(bytes(600)))
    assert [offsets_of(part) for part in topic.fetched()] == [[0, 1], [0]]


@pytest.mark.long(1)
def test_a_waiting_consumer_adds_no_marker_and_sees_only_what_is_committed(topic):
    with TransactionalProducer(topic.admin.endpoints, topic.name) as producer:
        for offset in (0, 2, 4):
            topic.begin_fetch({0: offset}, isolation_level=1)
            with producer.transaction():
                producer.send(topic.name, b"x", partition=0)
            (part,) = topic.fetched()
            assert (offsets_of(part), part.last_stable_offset) == ([offset], offset + 2)


@pytest.mark.long(1)
def test_a_consumer_ends_an_abandoned_transaction_and_moves_past_it(topic):
    topic.write(Record(b"x"), origin=Origin(1 << 16, transaction=1))
    (part,) = topic.fetch({0: 0})
    assert (offsets_of(part), part.high_watermark, part.last_stable_offset) == ([0], 1, 0)
    (part,) = topic.fetch({0: 0}, isolation_level=1)
    assert (offsets_of(part), batches_of(part)[-1].next_offset) == ([], 2)
    topic.write(Record(b"x"), origin=Origin(1 << 16, transaction=1, marker="abort"))
    assert topic.offset(-1, isolation_level=1).offset == 2


@pytest.mark.long(1, core=True)
def test_list_offsets_finds_the_highest_timestamp_also_after_a_trim(topic):
    assert topic.offset(-3).offset == -1
    topic.write(*(Record(b"x", time_ms=x) for x in (10, 90, 20)))
    topic.write(*(Record(b"x", time_ms=x) for x in (50, 50, 30)))
    assert [topic.offset(x).offset for x in (-3, -2, -1, 0, 90, 91)] == [1, 0, 6, 0, 1, -1]
    assert topic.offset(-3, version=6).error_code == errors.UnsupportedVersionError.errno
    assert [topic.offset(-1, version).offset for version in range(1, 8)] == [6] * 7
    topic.admin.trim(topic.name, 0, 2)
    assert (topic.offset(-3).offset, topic.offset(-3).timestamp) == (3, 50)


@pytest.mark.long(1)
def test_only_the_leader_answers_and_the_others_hang_up_on_acks_0(topic):
    def produce(node, acks):
        return produced(topic.cluster, node, 8, topic.name, plain(), acks=acks, timeout_ms=9_000)

    topic.connect(2)
    codes = topic.fetch({0: 9})[0].error_code, topic.offset(-1).error_code, topic.epoch_end(1)
    assert codes == (NOT_LEADER,) * 3
    assert [produce(node, -1).error_code for node in (1, 2, 3)] == [0, NOT_LEADER, NOT_LEADER]
    with pytest.raises(EOFError):
        produce(2, 0)
    assert topic.admin.offsets(topic.name)[0] == range(1)


@pytest.mark.long(1, core=True)
def test_leader_epochs_show_no_truncation_after_a_new_term(topic):
    first = topic.now.term
    topic.write(Record(b"x"), Record(b"x"))
    topic.begin_fetch({0: 2}, epoch=first)
    empty = topic.admin.seal(topic.name, [0])[0].now.term
    assert topic.fetched()[0].error_code in (NOT_LEADER, errors.FencedLeaderEpochError.errno)
    last = topic.admin.seal(topic.name, [0])[0].now.term
    topic.write(Record(b"x"))
    topic.connect(topic.now.sequencer)
    assert [x.leader_epoch for x in batches_of(topic.fetch({0: 0}, epoch=last)[0])] == [first, last]
    assert topic.fetch({0: 0}, epoch=first)[0].error_code == errors.FencedLeaderEpochError.errno
    assert topic.fetch({0: 0}, epoch=last + 1)[0].error_code == errors.UnknownLeaderEpochError.errno
    ends = [topic.epoch_end(x) for x in (first, empty, last, last + 1, -1)]
    assert ends == [(first, 2), (first, 2), (last, 3), (-1, -1), (-1, -1)]
    assert [topic.epoch_end(last, version) for version in (2, 3)] == [(last, 3)] * 2
    assert [topic.offset(x).leader_epoch for x in (-2, -1, 0)] == [first, last, first]


@pytest.mark.long(1)
def test_a_leader_without_a_quorum_reports_no_end_that_its_successor_may_exceed(topic):
    now = topic.now
    with contextlib.ExitStack() as thaw:
        for node in {1, 2, 3} - {now.sequencer}:
            topic.cluster.node.pause(node)
            thaw.callback(topic.cluster.node.resume, node)
        assert topic.fetch({0: 5})[0].error_code == NOT_LEADER
        assert topic.epoch_end(now.term) == NOT_LEADER


@pytest.mark.long(10)
def test_a_backlog_arrives_whole_while_the_log_grows(topic):
    for _ in range(12):
        topic.write(Record(bytes(400_000)))
    got = []
    while len(got) < 13:
        (part,) = topic.fetch({0: len(got)})
        got += offsets_of(part)
        assert len(part.records) <= 1 << 20
        if len(got) == 6:
            topic.write(Record(b"late"))
    assert (got, part.high_watermark) == (list(range(13)), 13)


@pytest.mark.long(10)
def test_every_version_of_kafka_3_9_reads_the_same(topic):
    topic.write(Record(b"a"))
    for version in range(4, 18):
        assert offsets_of(topic.fetch({0: 0}, version=version)[0]) == [0]
    assert [topic.offset(time_ms, 9).offset for time_ms in (-1, -4, -5)] == [1, 0, -1]
    assert topic.offset(-5, 8).error_code == errors.UnsupportedVersionError.errno


@pytest.mark.long(1)
def test_the_id_of_a_deleted_topic_does_not_read_its_successor(topic):
    def code():
        return topic.fetch({0: 0}, version=13, max_wait_ms=0)[0].error_code

    old = topic.log
    assert code() == 0
    topic.admin.remove(topic.name)
    topic.log = topic.admin.create(topic.name, 1)
    topic.write(Record(b"a"))
    assert code() == 0
    topic.log = old
    assert code() == errors.UnknownTopicIdError.errno


@pytest.mark.long(1)
def test_a_refusal_names_the_leader(topic):
    now, port = topic.now, topic.line.socket.getpeername()[1]
    topic.connect(now.sequencer % 3 + 1)
    batch = [{"name": topic.name, "partition_data": [{"index": 0, "records": plain()}]}]
    refused = topic.line.ask(ProduceRequest, 11, acks=-1, topic_data=batch)
    topic.begin_fetch({0: 0}, version=16)
    fetched = topic.line.receive()
    for part in (*refused.responses[0].partition_responses, *fetched.responses[0].partitions):
        leader = part.current_leader
        assert part.error_code == NOT_LEADER
        assert (leader.leader_id, leader.leader_epoch) == (now.sequencer, now.term)
    for response in (refused, fetched):
        assert [(x.node_id, x.port) for x in response.node_endpoints] == [(now.sequencer, port)]


@pytest.mark.long(10)
def test_a_fetch_behind_the_end_of_its_last_epoch_is_told_that_end(topic):
    topic.write(Record(b"a"), Record(b"b"))
    (part,) = topic.fetch({0: 1}, version=12, last_epoch=topic.now.term - 1)
    assert (part.error_code, part.diverging_epoch.end_offset, offsets_of(part)) == (0, 0, [])
    assert offsets_of(topic.fetch({0: 1}, version=12, last_epoch=topic.now.term)[0]) == [1]
