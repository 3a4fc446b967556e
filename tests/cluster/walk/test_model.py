"""The walk's model rejects each kind of wrong result, and allows only what the settings allow."""

import pytest

from tests.cluster.walk.model import UNACKNOWLEDGED, Log, Model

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


def test_an_unacknowledged_record_may_appear_but_not_in_the_place_of_another():
    log_with(A).compare("consumer", [A, (B[0], UNACKNOWLEDGED)])
    with pytest.raises(AssertionError, match="1 changed"):
        log_with(A, B).compare("consumer", [A, (B[0], UNACKNOWLEDGED)])


def unsynced_keys():
    model = Model({b"a": b"1", b"z": b"1"})
    model.stop_syncing()
    model.write([(b"a", b"2"), (b"b", b"2"), (b"a", None)])
    return model


@pytest.mark.parametrize(
    ("found", "lost"),
    [({b"a": b"1"}, 3), ({b"a": b"2"}, 2), ({b"a": b"2", b"b": b"2"}, 1), ({b"b": b"2"}, 0)],
)
def test_a_cut_may_leave_any_prefix_of_the_unsynced_writes(found, lost):
    model, found = unsynced_keys(), found | {b"z": b"1"}
    assert model.adopt_keys(found, lambda _: 0) == lost
    assert model.keys == found


@pytest.mark.parametrize(
    "found",
    [{b"a": b"1"}, {b"z": b"1"}, {b"a": b"1", b"b": b"2", b"z": b"1"}, {b"a": b"9", b"z": b"1"}],
)
def test_a_cut_takes_no_durable_key_and_leaves_no_hole_in_the_writes(found):
    with pytest.raises(AssertionError, match="no prefix"):
        unsynced_keys().adopt_keys(found, lambda _: 0)


def test_each_raft_group_has_its_own_prefix():
    found = {b"a": b"1", b"b": b"2", b"z": b"1"}
    assert unsynced_keys().adopt_keys(found, lambda key: key[0]) == 2


def test_a_write_that_one_cut_has_taken_does_not_return_after_the_next():
    model = unsynced_keys()
    model.adopt_keys({b"a": b"1", b"z": b"1"}, lambda _: 0)
    with pytest.raises(AssertionError, match="no prefix"):
        model.adopt_keys({b"a": b"2", b"z": b"1"}, lambda _: 0)


def unsynced_log(**settings):
    """A is durable, and B and C are only acknowledged."""
    model = Model(logs={"orders": (log := log_with(A, **settings))})
    model.stop_syncing()
    for place, value in (B, C):
        log.append(place, b"key", value, is_durable=False)
    return model, log


@pytest.mark.parametrize("rows", [[A], [A, B], [A, B, C]])
def test_the_records_that_survive_a_cut_are_required_from_then_on(rows):
    model, log = unsynced_log()
    assert model.adopt_records(log, rows, {0: range(len(rows))}) == 3 - len(rows)
    assert log.required("consumer") == dict(rows).keys()


@pytest.mark.parametrize(
    ("rows", "settings", "complaint"),
    [
        ([], {}, "1 missing"),
        ([], {"compact": True}, "1 missing"),
        ([A, C], {}, "before others that survive"),
        ([A, (B[0], b"other")], {}, "1 unexpected"),
    ],
)
def test_a_cut_takes_no_durable_record_and_leaves_no_hole(rows, settings, complaint):
    model, log = unsynced_log(**settings)
    with pytest.raises(AssertionError, match=complaint):
        model.adopt_records(log, rows, {0: range(3)})


def test_a_cut_takes_no_record_that_was_read_or_synced():
    model, log = unsynced_log()
    log.compare("consumer", [A, B, C])
    with pytest.raises(AssertionError, match="1 missing"):
        model.adopt_records(log, [A, B], {0: range(2)})
    model, log = unsynced_log()
    model.note_sync()
    with pytest.raises(AssertionError, match="1 missing"):
        model.adopt_records(log, [A, B], {0: range(2)})
