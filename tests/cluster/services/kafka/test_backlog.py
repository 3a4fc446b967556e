"""Produce in virtual time: `acks=1`, and the codec of a batch."""

import random

import pytest
from kafka import errors

from cluster.common.files.early_acks import end_early_acks, read_early_acks, records_written
from cluster.emulator.status.brokers import BrokerSessions
from cluster.services.kafka import backlog
from node.dlog.loop import Future
from node.dlog.messages import Append, Done
from node.dlog.producers import ProducerState, Written
from node.dlog.records import SEQUENCES, Origin, Record, pack, unpack_records
from node.dlog.refusals import Problem
from tests.cluster.services.kafka.batches import NOT_LEADER, plain
from tests.cluster.services.kafka.desk import OK, TIMED_OUT
from wal.checksum import crc32c
from wal.common.quantities import MS, SECOND


def offset_of(desk, number, acks=1):
    return desk.send(plain(b"%d" % number), acks=acks)["base_offset"]


def healed_log(desk):
    desk.refusal, desk.replicates, desk.answers = None, True, True
    desk.run_until(lambda: not desk.backlogs.size)
    return [int(unpack_records(x.payload)[0].value) for _, x in sorted(desk.copies.items())]


def test_only_acks_all_waits_for_the_followers(desk):
    desk.replicates = False
    assert [offset_of(desk, n, acks) for n, acks in enumerate((1, -1, 1))] == [0, -1, 2]
    assert desk.sequencer.released == 0
    assert healed_log(desk) == [0, 1, 2]


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("seed", range(20))
def test_a_broker_that_stays_the_leader_stores_each_record_once_at_its_offset(desk, seed):
    draw = random.Random(seed)
    for number in range(30):
        desk.refusal = draw.choice([None] * 4 + [Problem.NOT_READY, Problem.NO_QUORUM])
        desk.answers = number == 0 or draw.random() < 0.8
        desk.replicates &= draw.random() < 0.7
        desk.connect()
        assert offset_of(desk, number) == number
        if draw.random() < 0.2:
            desk.new_term()
            desk.replicates = True
    assert healed_log(desk) == list(range(30))


def test_a_fenced_broker_stores_nothing_before_it_hears_of_its_successor(desk):
    assert offset_of(desk, 0, acks=-1) == 0
    desk.refusal = Problem.NOT_READY
    assert offset_of(desk, 1) == 1
    desk.is_fenced_unawares, desk.refusal = True, None
    healed_at = desk.loop.now
    desk.run_until(lambda: desk.loop.now > healed_at + 500_000_000)
    desk.is_fenced_unawares, desk.refusal = False, Problem.NOT_SEQUENCER
    desk.run_until(lambda: not desk.backlogs.size)
    assert healed_log(desk) == [0]


def test_acks_all_does_not_take_an_offset_that_was_promised(desk):
    assert offset_of(desk, 0, acks=-1) == 0
    desk.refusal = Problem.NOT_READY
    assert [offset_of(desk, n) for n in (1, 2)] == [1, 2]
    desk.refusal = None
    assert offset_of(desk, 3, acks=-1) == 3


def test_a_batch_that_is_tried_again_does_not_take_an_offset_that_was_promised(desk):
    desk.refusal = Problem.NOT_READY
    waiting = desk.begin(plain(b"20"), timeout_ms=10_000)
    desk.connect()
    assert [offset_of(desk, n) for n in range(20)] == list(range(20))
    desk.refusal = None
    assert desk.end(waiting)["base_offset"] == 20
    assert healed_log(desk) == list(range(21))


def stored_at(desk):
    desk.run_until(lambda: not desk.backlogs.size)
    batches = {n: x for n, x in desk.copies.items() if not x.head.origin.marker}
    return {int(unpack_records(x.payload)[0].value): n for n, x in batches.items()}


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("seed", range(20))
def test_beside_a_second_producer_a_surviving_record_has_its_acknowledged_offset(desk, seed):
    draw, offsets = random.Random(seed), {}
    for number in range(20):
        desk.refusal = draw.choice([None, None, Problem.NOT_READY])
        desk.answers = draw.random() < 0.8
        desk.replicates &= draw.random() < 0.7
        offsets[number] = offset_of(desk, number, draw.choice([1, -1]))
        if draw.random() < 0.3:
            desk.new_term()
            desk.replicates = True
    desk.refusal, desk.replicates, desk.answers = None, True, True
    stored = stored_at(desk)
    assert stored
    assert all(offsets[number] in (-1, at) for number, at in stored.items())


def test_the_offsets_of_a_lost_batch_stay_empty_before_an_acknowledged_one(desk):
    desk.replicates = False
    desk.send(plain(b"0", keys=[b"a", b"b"]))
    assert offset_of(desk, 1) == 2
    assert desk.backlogs.end(0) == 3
    desk.new_term()
    desk.replicates = True
    assert stored_at(desk) == {1: 2}


def write_past_the_port(desk, number):
    payload = pack([Record(b"%d" % number)])
    foreign = Append(0, Origin(), crc32c(payload), payload)
    desk.run_until(desk.submit(lambda: desk.sequencer.append(foreign)).done)


@pytest.mark.parametrize("others", [1, 3])
def test_a_batch_in_doubt_does_not_get_an_offset_that_an_earlier_record_has(desk, others):
    assert offset_of(desk, 0) == 0
    assert stored_at(desk) == {0: 0}
    for _ in range(others):
        write_past_the_port(desk, 1)
    desk.answers = False
    assert offset_of(desk, 2) == 1 + others
    desk.answers = True
    assert stored_at(desk)[2] == 1 + others


def test_an_acknowledged_batch_is_lost_if_another_writer_takes_its_offset(desk, tmp_path):
    desk.refusal = Problem.NOT_READY
    assert offset_of(desk, 0) == 0
    write_past_the_port(desk, 1)
    desk.refusal = None
    assert stored_at(desk) == {1: 0}
    assert [(x.taken, x.stored) for x in read_early_acks(tmp_path)] == [(1, 0)]


@pytest.mark.parametrize("acks", [1, -1])
def test_a_leader_whose_disk_takes_no_write_acknowledges_nothing(desk, acks):
    desk.sessions = BrokerSessions(desk.members, stalled=(desk.node,))
    assert desk.send(plain(), acks=acks)["error_code"] == TIMED_OUT
    desk.sessions = BrokerSessions(desk.members, stalled=(2,))
    assert desk.send(plain(), acks=acks)["error_code"] == OK


def test_a_slow_election_among_healthy_brokers_is_no_reason_to_guess_an_offset(desk):
    desk.sessions, desk.refusal = BrokerSessions(desk.members), Problem.NOT_READY
    waiting, elected_at = desk.begin(plain(), acks=1), desk.loop.now + 2 * SECOND
    desk.run_until(lambda: desk.loop.now >= elected_at)
    assert not waiting.done()
    desk.refusal = None
    assert desk.end(waiting)["base_offset"] == 0


def test_the_time_of_a_freeze_is_no_reason_to_guess_an_offset(desk):
    desk.refusal = Problem.NOT_READY
    waiting, thawed_at = desk.begin(plain(), acks=1, timeout_ms=10_000), desk.loop.now + 2 * SECOND
    desk.run_until(lambda: desk.backlogs.size)
    desk.loop.run(thawed_at)
    desk.run_until(lambda: desk.loop.now >= thawed_at + 100 * MS)
    assert not waiting.done()
    assert desk.end(waiting)["base_offset"] == 0


def test_a_broker_that_loses_the_partition_drops_its_backlog(desk, tmp_path):
    desk.refusal = Problem.NOT_READY
    assert offset_of(desk, 0) == 0
    desk.refusal = Problem.NOT_SEQUENCER
    desk.run_until(lambda: not desk.backlogs.size)
    assert desk.send(plain(), acks=1)["error_code"] == NOT_LEADER
    assert [(x.taken, x.stored, x.is_pending) for x in read_early_acks(tmp_path)] == [(1, 0, False)]
    desk.refusal = None
    assert (offset_of(desk, 7), healed_log(desk)) == (0, [7])


def test_a_full_backlog_takes_nothing(desk, monkeypatch):
    monkeypatch.setattr(backlog, "BYTES_MAX", 2_000)
    desk.replicates = False
    assert desk.in_flight([plain(b"1")] * 3, acks=1) == [OK, OK, TIMED_OUT]
    assert healed_log(desk) == [1, 1]


def test_a_clean_stop_waits_for_the_backlog_and_ends_early_answers(desk, tmp_path):
    desk.replicates = False
    assert offset_of(desk, 0) == 0
    assert not end_early_acks(tmp_path, 1)
    assert offset_of(desk, 1) == -1
    assert healed_log(desk) == [0, 1]
    assert end_early_acks(tmp_path, 1)
    assert (offset_of(desk, 2), desk.sequencer.released) == (2, 3)


def test_the_count_of_records_survives_the_wrap_of_the_sequence():
    states = [ProducerState(7, 0, (Written(1, 2, 0),))]
    assert records_written(states, 7, SEQUENCES - 5) == SEQUENCES + 3
    assert records_written(states, 8, 5) == records_written(states, 7, 5) == 5


@pytest.mark.parametrize(("config", "codec"), [("producer", 2), ("uncompressed", 0), ("zstd", 4)])
def test_a_batch_has_the_codec_of_its_topic_or_else_of_its_producer(desk, config, codec):
    desk.configure(configs=(("compression.type", config),))
    desk.send(plain(bytes(500), codec=2))
    assert desk.copies[0].head.codec == codec


def test_the_size_limit_applies_again_in_the_codec_of_the_topic(desk):
    desk.configure(configs=(("compression.type", "uncompressed"), ("max.message.bytes", "400")))
    found = desk.send(plain(bytes(500), codec=1))
    assert found["error_code"] == errors.MessageSizeTooLargeError.errno


def test_the_answer_to_one_of_two_equal_batches_leaves_the_other_in_doubt(desk):
    payload = pack([Record(b"equal")])
    request = Append(0, Origin(), crc32c(payload), payload)
    first, second = Future(), Future()
    desk.backlogs.track(request, 1, first)
    desk.backlogs.track(request, 1, second)
    first.set(Done(0))
    assert sum(desk.backlogs._of(0)._others.values()) == 1
