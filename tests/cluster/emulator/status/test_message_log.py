"""Notes become records, and records become rows."""

import pytest
from msgspec.structs import fields, replace

from cluster.emulator.status import message_log
from cluster.emulator.status.message_log import MessageLog
from cluster.emulator.status.messages import as_of, filtered, fold, merged
from node.tracing.messages import MessageTrace, Note, Report
from node.wire.messages import MESSAGE_TYPES
from wal.common.quantities import MS

BEAT = "Heartbeat", {"term": 1, "commit": 0}
VOTE = "Vote", {"term": 2, "last_index": 1, "last_term": 1}
ACK = "AppendReply", {"term": 1, "ok": True, "index": 1}


def sent(ms, number, message=BEAT, to=2, **more):
    return Note("sent", ms * MS, number, message[0], to, 0, message[1], **more)


def received(ms, message=BEAT):
    return Note("received", ms * MS, 0, message[0], 1, 0, message[1])


def told(log, node, until_ms, *notes, life=1):
    log.take(node, Report(life, until_ms * MS, list(notes)))
    log.match(until_ms * 1000)
    log.expire(until_ms * 1000)
    return merged(log.since(0)[0])


@pytest.mark.parametrize("kind", MESSAGE_TYPES.values())
@pytest.mark.parametrize("number", [0, 1])
def test_every_type_of_message_has_words_and_is_rare_for_both_node_and_reader(kind, number):
    empty = {"batches": (), "parts": (), "content": b""}
    message = kind(**{field.name: empty.get(field.name, number) for field in fields(kind)})
    message_trace = MessageTrace(lambda: 0)
    is_rare = bool(message_trace.sent(message))
    assert bool(message_trace.chosen([message])) == is_rare
    message_trace.watch(10)
    message_trace.sent(message)
    record = told(MessageLog(), 1, 1, message_trace.take_all()[-1])[0]
    assert (record.kind, not record.family) == (kind.__name__, is_rare)


def test_an_arrival_that_is_reported_first_joins_the_right_one_of_equal_messages():
    log = MessageLog()
    told(log, 1, 20, sent(10, 1))
    told(log, 2, 62, received(61))
    records = told(log, 1, 120, sent(60, 2), sent(110, 3))
    assert [record.received_us for record in records] == [None, 61_000, None]
    assert [record.fate for record in told(log, 2, 9000)] == ["unknown", "delivered", "unknown"]


def test_an_arrival_without_its_sending_is_shown():
    log = MessageLog()
    told(log, 1, 70)
    [record] = told(log, 2, 62, received(61))
    assert (record.sender, record.fate_text) == ("n1", "its sending was not recorded")


def test_a_process_takes_with_it_what_it_held_and_what_was_under_way_to_it():
    log = MessageLog()
    told(log, 1, 5, sent(1, 1, VOTE), sent(2, 2), sent(3, 3, VOTE, state="held"))
    told(log, 2, 5, sent(4, 1, VOTE, to=1, state="held"))
    log.ended(2, 10_000, "n2 was killed")
    fates = [record.fate for record in told(log, 1, 500, sent(11, 4, VOTE))]
    assert fates == ["unknown", "unknown", "held", "lost", "lost"]  # the first two may have arrived


def test_a_node_that_ended_before_its_first_report_receives_again_after_its_restart():
    log = MessageLog()
    log.ended(2, 10_000, "n2 was killed")
    told(log, 2, 900, life=2)
    assert told(log, 1, 1000, sent(999, 1, VOTE))[0].fate == "under way"


def test_time_travel_shows_the_fate_of_that_moment():
    log = MessageLog({7: "net hold"}.__getitem__)
    told(log, 1, 40, sent(10, 1, VOTE, state="held", faults=(7,)), Note("update", 20 * MS, 1))
    records = told(log, 2, 40, received(30, VOTE))
    fates = [[record.fate for record in as_of(records, ms)] for ms in (9, 10, 20, 30)]
    assert fates == [[], ["held"], ["under way"], ["delivered"]]
    assert (records[0].id, records[0].fault) == ("n1.1", "")


def test_a_slow_reader_gets_a_gap_and_every_rare_record(monkeypatch):
    monkeypatch.setattr(message_log, "KEPT_MAX", 3)
    log = MessageLog()
    beats = [sent(ms, ms, state="dropped") for ms in range(2, 9)]
    records = told(log, 1, 10, sent(1, 1, VOTE), *beats, Note("gap", 9 * MS, 12))
    assert [record.kind for record in records] == ["Vote", "gap", *["Heartbeat"] * 3, "gap"]
    assert records[-1].text == "gap: n1 dropped 12 of its message records"
    assert len(filtered(records, ["n3"], ["sync"])) == 2
    assert log.since(log.version) == ([], log.version)


def test_runs_fold_but_not_across_rare_records_faults_or_pauses():
    notes = [
        *(sent(ms, 0) for ms in (1, 2)),
        sent(3, 0, state="dropped", why="cut"),
        *(sent(ms, 0, ACK) for ms in (4, 5, 6, 7, 2000, 2001)),
        sent(2002, 0),
        sent(2003, 0, VOTE, to=3),
        sent(2004, 0, state="held"),
        sent(2005, 0),
    ]
    numbered = [replace(note, number=number) for number, note in enumerate(notes, 1)]
    records = told(MessageLog(), 1, 2010, *numbered)
    assert [[record.unix_ms for record in row.records] for row in fold(records)] == [
        [1, 2, 2002], [3], [4, 5, 6, 7], [2000], [2001], [2003], [2004], [2005],
    ]  # fmt: skip
    assert len(filtered(records, kinds=["append"])) == 6
    assert len(filtered(records, kinds=["heartbeats"])) == 6
    assert [record.kind for record in filtered(records, ["n3"])] == ["Vote"]
    assert not filtered(records, group=1)


def test_a_message_to_a_new_process_is_not_lost_with_the_old_one():
    log = MessageLog()
    log.ended(2, 10_000, "n2 was killed")
    log.started(2, 50_000)
    told(log, 1, 800, sent(11, 1), sent(700, 2, VOTE))
    records = told(log, 2, 900, received(701, VOTE), life=2)
    assert [record.fate_text for record in records] == ["lost: n2 was killed", ""]


def test_a_node_that_campaigns_in_vain_displaces_no_record_of_another(monkeypatch):
    monkeypatch.setattr(message_log, "KEPT_MAX", 3)
    log = MessageLog()
    told(log, 2, 1, sent(1, 1, VOTE, to=3))
    records = told(log, 1, 10, *(sent(ms, ms, VOTE, state="dropped") for ms in range(2, 9)))
    assert [record.sender or record.kind for record in records] == ["n2", "gap", "n1", "n1"]


@pytest.mark.parametrize(
    ("times_ms", "state", "rows"),
    [
        pytest.param([1, 700, 1020, 1700, 2040, 2700], {}, 6, id="one slow put"),
        pytest.param([1, 200, 400, 600, 1020, 1220], {}, 1, id="a pipelined load"),
        pytest.param(range(1, 10_000, 500), {}, 1, id="a load that lasts"),
        pytest.param([1, 700, 1400, 2100], {"state": "dropped"}, 1, id="retries over a cut link"),
    ],
)
def test_a_slow_run_is_folded_only_if_it_is_dense_or_long(times_ms, state, rows):
    notes = [sent(ms, ms, ACK, **state) for ms in times_ms]
    assert len(fold(told(MessageLog(), 1, times_ms[-1], *notes))) == rows
