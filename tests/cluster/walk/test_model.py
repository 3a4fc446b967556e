"""The walk's model rejects each kind of wrong result, and allows only what the settings allow."""

import pytest

from tests.cluster.walk.model import Log, Model

A, B, C = [((0, offset), b"%d" % offset) for offset in range(3)]


def log_with(*rows, **settings):
    log = Log("orders", **settings)
    for place, value in rows:
        log.append(place, b"key", value)
    return log


@pytest.mark.parametrize(
    ("rows", "complaint"),
    [
        ([A], "1 missing"),
        ([A, B, C], "1 unexpected"),
        ([A, B, B], "1 repeated"),
        ([A, (B[0], b"other")], "1 changed"),
    ],
)
def test_wrong_records_are_rejected(rows, complaint):
    with pytest.raises(AssertionError, match=complaint):
        log_with(A, B).compare("consumer", rows)


def test_wrong_keys_are_rejected():
    with pytest.raises(AssertionError, match=r"1 missing.*1 unexpected.*1 changed"):
        Model({b"a": b"1", b"b": b"2"}).compare_keys("n1", {b"b": b"9", b"c": b"3"})


def test_retention_excuses_no_record_that_was_written_after_it_ended():
    log = log_with(A, retain_s=1)
    log.apply_settings()
    log.retain_s = 0
    log.append(B[0], b"key", B[1])
    log.compare("consumer", [B])
    with pytest.raises(AssertionError, match="1 missing"):
        log.compare("consumer", [])


def test_compaction_must_keep_the_newest_record_of_a_key():
    log = log_with(A, B, compact=True)
    log.compare("consumer", [B])
    with pytest.raises(AssertionError, match="1 missing"):
        log.compare("consumer", [A])


@pytest.mark.parametrize(("reader", "rows"), [("query", [A, B]), ("consumer", [B]), ("group", [B])])
def test_the_archiver_must_keep_all_for_queries_and_unread_records_for_the_group(reader, rows):
    log = log_with(A, B, archiver_trims=True, group_offsets={0: 1})
    log.compare(reader, rows)
    with pytest.raises(AssertionError, match="1 missing"):
        log.compare(reader, rows[1:])
