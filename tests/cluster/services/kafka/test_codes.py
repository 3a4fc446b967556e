"""The table of Kafka's errors, and the check of answers against it."""

from kafka import errors

from cluster.emulator.faults.apis import REQUESTS
from cluster.emulator.faults.kafka_codes import ERRORS_OF, KAFKA_ERRORS
from cluster.services.kafka.audit import check_answer
from tests.support.homes import wrong_answers


def test_the_table_has_every_request_and_the_numbers_of_kafka_python():
    assert set(ERRORS_OF) == set(REQUESTS["kafka"])
    named_otherwise = {n for name, n in KAFKA_ERRORS.items() if errors.for_code(n).message != name}
    assert named_otherwise == {-1, 6, 10, 17, 39}


def test_an_answer_outside_the_table_is_logged_once_and_the_tests_find_it(capfd, tmp_path):
    parts = [{"partition_error_code": code} for code in (0, 51, 7, 7)]
    check_answer("AddPartitionsToTxn", {"topics": [{"partitions": parts, "nodes": [1]}]})
    for kind in "Heartbeat", "SyncGroup", "JoinGroup":
        check_answer(kind, {"error_code": 14})
    (tmp_path / "supervisor.log").write_text(capfd.readouterr().err)
    assert [x.partition(b"answers ")[2] for x in wrong_answers(tmp_path)] == [
        b"AddPartitionsToTxn with the error 7",
        b"Heartbeat with the error 14",
        b"SyncGroup with the error 14",
    ]
