"""A run on real processes is told from its recording, as a simulated one is from its journal."""

import json
from xml.etree import ElementTree

import pytest

from cluster.emulator.status.messages import MessageRecord, gap_at
from cluster.external.maelstrom.journal import Sent
from cluster.external.maelstrom.rules import Rule
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.report.files import junit
from cluster.testing.chaos.scenario import files as scenario
from cluster.testing.kinds.program.causes import explain, inquire
from node.tracing.messages import excerpt
from tests.planted.disguises import disguise
from tests.planted.own_raft_bugs import MISTAKES, edited
from tests.support.commands import call_raftdeck


def record(at_ms, sender, receiver, kind, fate="delivered", **fields):
    body = excerpt(json.dumps({"type": kind, **fields}).encode())
    return MessageRecord(
        sequence=at_ms, at_us=at_ms * 1000, kind=kind, sender=sender, receiver=receiver,
        fields={"json": body}, fate=fate, ended_us=at_ms * 1000 + 100,
    )  # fmt: skip


@pytest.mark.parametrize(
    ("fate", "gaps", "rules"),
    [
        ("dropped", [], [(Rule.ELECTED,)]),
        ("delivered", [], []),
        ("unknown", [], []),
        ("dropped", [gap_at(500_000, "notes were dropped")], []),
    ],
)
def test_a_vote_is_missing_only_if_the_recording_proves_it(fate, gaps, rules):
    ask = {"term": 1, "last_index": 0, "last_term": 0}
    records = [
        *gaps,
        record(900, "n0", "n1", "request_vote", **ask),
        record(901, "n0", "n2", "request_vote", "dropped", **ask),
        record(902, "n1", "n0", "vote_reply", fate, term=1, ok=True),
        record(903, "n0", "n1", "append", term=1, prev_index=0, prev_term=0, entries=[]),
    ]
    evidence = Evidence(scenario.load("raft-election"), 1)
    assert [x.rules for x in inquire(evidence, records).offences] == rules


@pytest.mark.long(1, core=True)
def test_the_beginning_of_a_long_message_keeps_its_complete_values():
    fields = {"term": 3, "entries": [{"op": 'a "],{', "key": x} for x in range(40)]}
    body = json.dumps(fields).encode()
    for end in range(1, len(body)):
        sent = Sent(0, 0, 1, "n1", "n2", "append", body[:end] + "…".encode())
        whole = sent.fields.get("entries", [])[:-1]
        assert whole == fields["entries"][: len(whole)]
        assert len(whole) >= body[:end].count(b"}") - 1
        assert sent.fields.get("term") == (3 if end > len('{"term": 3') else None)


def test_the_story_begins_with_a_panic_in_the_log_of_a_node(tmp_path):
    (tmp_path / "n2").mkdir()
    (tmp_path / "n2/node.log").write_text("ready\nthread 'w' panicked at raft.rs:3:\nno entry\n")
    who, *quoted = explain(Evidence(scenario.load("raft-election"), 1), [], tmp_path).story
    assert who.startswith("n2 reports")
    assert quoted == ["  thread 'w' panicked at raft.rs:3:", "  no entry"]


def told(tmp_path, edits, *options):
    program = disguise(edited(edits, tmp_path), "pascal")
    out = tmp_path / "runs"
    text = call_raftdeck(
        "test", "--bin", str(program), "-n", "3", "--out", str(out), *options
    ).stdout
    document = json.loads(next(out.glob("*/results.json")).read_text())
    assert document["story"][-1] in text
    assert document["story"][-1] in ElementTree.fromstring(junit([document], missing=0))[0][0].text
    return text


@pytest.mark.process
@pytest.mark.long(10)
def test_a_stall_on_real_processes_is_told_with_the_step_that_is_missing(tmp_path):
    edits = {"self.commit = max(self.commit, index)": "pass"}
    text = told(tmp_path, edits, "--time-limit", "4", "--settle", "4", "--rate", "20")
    assert "have no faults. In that time:" in text
    assert "but its commit index stays at 0" in text


@pytest.mark.process
@pytest.mark.long(10)
def test_a_stale_read_on_real_processes_is_followed_from_its_write(tmp_path):
    faults = "--nemesis", "partition", "--nemesis-interval", "3", "--seed", "1"
    text = told(
        tmp_path,
        MISTAKES["a read without a quorum"].edits,
        "--rate",
        "30",
        "--time-limit",
        "20",
        *faults,
    )
    assert "the history of the value:" in text
    assert "Between the write and the answer" in text
