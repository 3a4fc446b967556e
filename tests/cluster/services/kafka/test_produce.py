"""The error codes of Produce, with a real sequencer in virtual time.

librdkafka answers OUT_OF_ORDER_SEQUENCE_NUMBER with a new epoch, in which it repeats the batches in doubt.
So only a real gap may get that code.
"""

import pytest
from kafka import errors
from msgspec.structs import replace

from node.dlog.refusals import Problem
from tests.cluster.services.kafka.batches import NOT_LEADER, plain
from tests.cluster.services.kafka.desk import COUNT, OK, TIMED_OUT, numbered
from wal.common.quantities import MS

OUT_OF_ORDER = errors.OutOfOrderSequenceNumberError.errno


@pytest.mark.parametrize(
    ("problem", "code"),
    [
        (Problem.NOT_READY, NOT_LEADER),
        (Problem.NO_QUORUM, errors.NotEnoughReplicasError.errno),
        (Problem.DISK_FULL, errors.KafkaStorageError.errno),
        (Problem.DEPOSED, TIMED_OUT),
    ],
)
def test_batches_in_flight_get_the_error_of_their_missing_predecessor(desk, problem, code):
    assert desk.produce(0) == OK
    desk.answers = False
    assert (desk.produce(1), desk.sequencer.released) == (TIMED_OUT, 2 * COUNT)
    desk.answers, desk.refusal = True, problem
    assert desk.produce(2) == code
    desk.refusal = None
    assert [desk.produce(n) for n in (3, 4, 5)] == [code] * 3
    assert [desk.produce(n) for n in range(1, 6)] == [OK] * 5
    assert desk.sequencer.released == 6 * COUNT


@pytest.mark.parametrize(("cause", "value"), [("has_catalog", False), ("refusal", Problem.BUSY)])
def test_the_second_batch_of_a_new_producer_does_not_overtake_the_first(desk, cause, value):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(desk, cause, value)
        assert desk.produce(0) == NOT_LEADER
    assert [desk.produce(n) for n in (1, 0, 1)] == [NOT_LEADER, OK, OK]
    assert desk.sequencer.released == 2 * COUNT


def test_a_batch_succeeds_if_its_predecessor_in_doubt_is_stored(desk):
    desk.answers = False
    assert desk.produce(0) == TIMED_OUT
    desk.answers = True
    assert desk.produce(1) == OK


def test_a_producer_that_gives_up_a_batch_learns_of_the_gap(desk):
    assert desk.produce(0) == OK
    desk.refusal = Problem.NOT_READY
    assert desk.produce(1) == NOT_LEADER
    desk.refusal = None
    assert [desk.produce(n) for n in (2, 2, 3)] == [NOT_LEADER, OUT_OF_ORDER, OUT_OF_ORDER]
    assert desk.produce(0, epoch=1) == OK


def test_a_gap_behind_a_batch_that_is_refused_for_good_is_reported_at_once(desk):
    assert desk.produce(0) == OK
    desk.refusal = Problem.BAD_REQUEST
    assert desk.produce(1) == errors.InvalidRecordError.errno
    desk.refusal = None
    assert desk.produce(2) == OUT_OF_ORDER


def test_a_sequencer_that_cannot_confirm_its_term_reports_no_gap(desk):
    """Its successor may have stored the missing batch."""
    assert [desk.produce(n) for n in (0, 2)] == [OK, OUT_OF_ORDER]
    desk.leads = False
    assert desk.produce(2) == NOT_LEADER


def test_a_broker_that_does_not_lead_says_so_at_once(desk):
    desk.refusal, began = Problem.NOT_SEQUENCER, desk.loop.now
    assert desk.produce(0) == NOT_LEADER
    assert desk.loop.now - began < 100 * MS


def test_a_response_has_the_start_of_the_log(desk):
    desk.send(plain())
    desk.start = 1
    assert desk.send(plain()).items() >= {"base_offset": 1, "log_start_offset": 1}.items()


@pytest.mark.parametrize("first", [0, 1])
def test_an_injected_failure_opens_no_gap(desk, first):
    assert [desk.produce(n) for n in range(first)] == [OK] * first
    futures = [desk.begin(numbered(first), TIMED_OUT), desk.begin(numbered(first + 1))]
    assert [desk.end(future)["error_code"] for future in futures] == [TIMED_OUT] * 2
    assert desk.in_flight(map(numbered, range(first, 3))) == [OK] * (3 - first)
    assert desk.stored == [b"0", b"1", b"2"]


def test_batches_do_not_wait_for_the_quorum_of_earlier_ones(desk):
    assert desk.produce(0) == OK
    began = desk.loop.now
    assert desk.in_flight(map(numbered, (1, 2, 3))) == [OK] * 3
    assert desk.loop.now - began < 20 * MS


@pytest.mark.parametrize(
    ("problem", "code"), [(Problem.BUSY, OK), (Problem.NOT_SEQUENCER, NOT_LEADER)]
)
def test_batches_that_went_ahead_share_the_fate_of_their_predecessor(desk, problem, code):
    assert desk.produce(0) == OK
    desk.refusals = [problem]
    assert desk.in_flight(map(numbered, (1, 2, 3))) == [code] * 3
    assert desk.stored == ([b"0"] if code else [b"0", b"1", b"2", b"3"])


@pytest.mark.parametrize(
    ("acks", "refusals", "codes", "stored"),
    [
        (1, [Problem.NOT_READY], [OK, OK, OK], b"012"),
        (1, [None, Problem.BUSY], [OK, OK, OK], b"012"),
        (-1, [None, Problem.NOT_READY], [OK, OK, OK], b"012"),
        (1, [None, Problem.NOT_SEQUENCER], [OK, NOT_LEADER, OK], b"02"),
        (1, [None, Problem.NOT_READY, Problem.NOT_READY], [OK, OK, OK], b"012"),
        (1, [None, None, Problem.BUSY], [OK, OK, OK], b"012"),
        (0, [None, Problem.BUSY], [OK, OK, OK], b"012"),
    ],
)
def test_acknowledged_batches_without_a_producer_id_keep_their_order(
    desk, acks, refusals, codes, stored
):
    desk.refusals = list(refusals)
    assert desk.in_flight((plain(b"%d" % n) for n in range(3)), acks=acks) == codes
    assert b"".join(desk.stored) == stored


def begin_three_without_quorum(desk):
    """Send three batches without a producer id while no copy is stored. Return their futures."""
    desk.replicates = False
    futures = [desk.begin(plain(b"%d" % n)) for n in range(3)]
    pause = desk.loop.sleep(100 * MS)
    desk.run_until(lambda: pause.done)
    return futures


@pytest.mark.parametrize(("sequencer_node", "batches"), [(1, 3), (2, 1)])
def test_batches_without_a_producer_id_overlap_only_at_a_local_sequencer(
    desk, sequencer_node, batches
):
    desk.sequencer_node = sequencer_node
    futures = begin_three_without_quorum(desk)
    assert desk.sequencer.next_offset == batches
    assert not any(future.done() for future in futures)
    desk.replicates = True
    assert [desk.end(future)["base_offset"] for future in futures] == [0, 1, 2]


@pytest.mark.parametrize(("acks", "batches"), [(1, 3), (0, 1)])
def test_batches_overlap_only_if_their_producer_would_repeat_them(desk, acks, batches):
    desk.configure(replication=replace(desk.known.log.replication, n=1, w=1))
    desk.replicates = False
    for number in range(3):
        desk.begin(plain(b"%d" % number), acks=acks)
    pause = desk.loop.sleep(100 * MS)
    desk.run_until(lambda: pause.done)
    assert desk.sequencer.next_offset == batches


def test_overlapping_batches_without_a_producer_id_are_not_repeated_in_a_new_term(desk):
    futures = begin_three_without_quorum(desk)
    desk.replicates = True
    desk.new_term()
    assert [desk.end(future)["error_code"] for future in futures] == [TIMED_OUT] * 3
    assert desk.sequencer.next_offset == 0


def test_a_batch_without_a_producer_id_is_not_repeated_behind_its_successor(desk):
    desk.keeps_order = False
    desk.refusals = [Problem.BUSY]
    assert desk.in_flight([plain(b"0"), plain(b"1")]) == [NOT_LEADER, OK]
    assert desk.stored == [b"1"]


def test_a_batch_without_a_producer_id_does_not_overtake_a_refused_idempotent_one(desk):
    assert desk.produce(0) == OK
    desk.keeps_order = False
    desk.refusals = [Problem.BUSY]
    assert desk.in_flight([numbered(1), plain(b"2")]) == [OK, OK]
    assert desk.stored == [b"0", b"1", b"2"]


def test_a_new_batch_does_not_overtake_those_that_wait_for_their_next_attempt(desk):
    desk.refusals = [None] + [Problem.NOT_READY] * 3
    futures = [desk.begin(plain(b"%d" % n)) for n in range(4)]
    desk.end(futures[1])
    futures.append(desk.begin(plain(b"4")))
    assert [desk.end(future)["error_code"] for future in futures] == [OK] * 5
    assert b"".join(desk.stored) == b"01234"


@pytest.mark.parametrize(
    ("batch", "fields", "settings", "kind"),
    [
        ({"value": bytes(2_000_000)}, {}, {}, errors.MessageSizeTooLargeError),
        ({}, {}, {"configs": (("max.message.bytes", "70"),)}, errors.MessageSizeTooLargeError),
        ({"keys": [None]}, {}, {"compact": True}, errors.InvalidRecordError),
        ({}, {"acks": 2}, {}, errors.InvalidRequiredAcksError),
        (
            {"codec": 4, "value": bytes(500)},
            {"version": 6},
            {},
            errors.UnsupportedCompressionTypeError,
        ),
        ({"magic": 1}, {"version": 3}, {}, errors.InvalidRecordError),
    ],
)
def test_only_size_limits_depend_on_strict(desk, batch, fields, settings, kind):
    desk.configure(**settings)
    assert desk.send(plain(**batch), **fields)["error_code"] == kind.errno
    assert not desk.stored
    desk.spec.strict = False
    code = OK if kind is errors.MessageSizeTooLargeError else kind.errno
    assert desk.send(plain(**batch), **fields)["error_code"] == code


def test_a_broker_takes_what_kafka_takes(desk):
    assert desk.send(plain(bytes(2_000_000), codec=1))["error_code"] == OK
    desk.configure(configs=(("max.message.bytes", "3000000"), ("min.insync.replicas", "4")))
    assert desk.send(plain(bytes(2_000_000)))["error_code"] == OK


def test_a_refusal_names_the_records_without_a_key(desk):
    desk.configure(compact=True)
    found = desk.send(plain(keys=[b"", None, b"key", None]))["record_errors"]
    assert [each["batch_index"] for each in found] == [1, 3]


@pytest.mark.parametrize(
    ("version", "code"), [(3, NOT_LEADER), (4, errors.KafkaStorageError.errno)]
)
def test_an_old_client_gets_no_code_that_it_does_not_know(desk, version, code):
    desk.refusal = Problem.DISK_FULL
    assert desk.send(plain(), version=version)["error_code"] == code


def test_only_acks_all_is_told_of_too_few_replicas(desk):
    desk.refusal = Problem.NO_QUORUM
    codes = [desk.send(numbered(0), acks=acks)["error_code"] for acks in (-1, 1)]
    assert codes == [errors.NotEnoughReplicasError.errno, TIMED_OUT]
