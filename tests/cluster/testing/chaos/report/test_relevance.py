"""Which messages of a user's nodes the diagram of a failure shows, and which it folds."""

import json

from cluster.emulator.recording.schema import RunHeader
from cluster.emulator.recording.writer import Recorder
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.guests import describe
from cluster.emulator.status.messages import MessageRecord, merged
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.report.episodes import around_operations
from cluster.testing.chaos.report.relevance import (
    DETAILS_MAX,
    Interval,
    relevant,
    without_heartbeats,
)
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.check.finding import Finding, Verdict
from tests.dashboard.scenes import START_MS, frame_of, parts_of


def sent(at_ms, kind, to="n2", *, fate="", cut=False, **body):
    receiver, text = to if to.startswith("n") else "", json.dumps({"type": kind, **body})
    fields = {"json": text[:-1] + "…" if cut else text} | ({} if receiver else {"to": to})
    family, summary = describe(kind, fields)
    return MessageRecord(
        sequence=at_ms, at_us=(START_MS + at_ms) * 1000, kind=kind, sender="n1", receiver=receiver,
        summary=summary, family=family, fields=fields, fate=fate,
    )  # fmt: skip


def test_a_message_with_a_new_link_body_or_fate_is_no_heartbeat():
    records = [
        sent(1, "beat", term=1, msg_id=1),
        sent(2, "beat", term=1, msg_id=2),
        sent(3, "beat", "n3", term=1, msg_id=3),
        sent(4, "beat", term=2),
        *(sent(ms, "beat", term=2, fate="dropped") for ms in (5, 6)),
        *(sent(ms, "beat", term=2, cut=True) for ms in (7, 8)),
    ]
    assert [record.sequence for record in without_heartbeats(records)] == [1, 3, 4, 5, 7, 8]


def test_a_busy_operation_keeps_its_reply_and_its_first_and_last_messages():
    records = [sent(ms, "append", index=ms) for ms in range(1, 500)]
    records[250] = sent(251, "write_ok", "c1")
    kept = relevant(records, [Interval(0, records[-1].at_us, "c1")])
    assert len(kept) == DETAILS_MAX + 1
    assert {1, 251, 499} <= kept


def test_the_diagram_begins_with_the_fault_and_the_operation_and_folds_the_rest(tmp_path):
    beats = [sent(ms, "beat", msg_id=ms) for ms in range(5, 2000, 10)]
    news = [sent(900, "old"), sent(1001, "append"), sent(1050, "read_ok", "c2")]
    recorder = Recorder(tmp_path / "recording", RunHeader("0" * 32, "d", 1, 9, START_MS), 1 << 20)
    records = merged(beats, news, [sent(1099, "write_ok", "c1")])
    recorder.record(frame_of(0, parts_of("healthy", 3, 0)).encode(), (), messages=records)
    recorder.close()
    evidence = Evidence(Scenario(""), 1, began_unix_ms=START_MS, command=["./node"])
    evidence.take([FaultTruth(1, "net-mute", (2,), "net mute n2", START_MS, None, None, 1, "")])
    write = {"text": "write 1", "process": "c1@n1", "call_ns": 10**9, "ret_ns": 11 * 10**8}
    failed = Finding("set", Verdict.FAIL, "lost", [], {"culprits": [write], "at_s": 1.1})
    (episode,) = around_operations(evidence, tmp_path, [failed], 1.1)
    texts = [one for one in episode.diagram.elements if one.tag == "text"]
    assert [one.text for one in texts if one.attributes["x"] == texts[-1].attributes["x"]] == [
        "net mute n2",
        "begins: write 1",
        "n1 → n2 append",
        "n1 n2: 10 beat, 1 read_ok in 0.1 s",
        "n1 sends to c1: write_ok",
        "ends: write 1",
        "n1 n2: 2 beat",
    ]
