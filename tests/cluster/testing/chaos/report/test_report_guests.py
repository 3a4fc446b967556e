"""The report of a run whose nodes are a user's program: its elections, its figures and its failure."""

import html
import json
import re

from cluster.emulator.recording.schema import RunHeader
from cluster.emulator.recording.writer import Recorder
from cluster.emulator.status.guests import GuestReport, StatusChange, describe
from cluster.emulator.status.messages import MessageRecord
from cluster.testing.chaos.evidence.record import HISTORY, REPORT, Evidence
from cluster.testing.chaos.play.scheduler import recorder_for
from cluster.testing.chaos.report.episodes import ELECTIONS_MAX
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.scenario.script import Scenario, Traffic
from cluster.testing.chaos.scenario.traffic import options_of
from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from cluster.testing.chaos.workloads.base import drive
from cluster.testing.check.linearizable.picture import window
from tests.cluster.testing.chaos.report.diagrams import NUMBERS, titles
from tests.dashboard.scenes import START_MS, frame_of, parts_of

SCENARIO = Scenario("", workload=Traffic(kind="lin-kv", key_count=1))


def message(at_ms, kind, sender, receiver="", **fields):
    fields["json"] = json.dumps({"type": kind, "at": at_ms})
    family, summary = describe(kind, fields)
    return MessageRecord(
        sequence=next(NUMBERS), at_us=(START_MS + at_ms) * 1000, kind=kind, sender=sender,
        receiver=receiver, summary=summary, family=family,
    )  # fmt: skip


def status(at_ms, node, role, term):
    return StatusChange(node, START_MS + at_ms, role, term)


def report(directory, statuses=(), messages=(), answer=None):
    """Judge a run of 100 operations. By default, its nodes share one register."""
    header = RunHeader("0" * 32, "deck", 1, 9, START_MS)
    (directory / "data").mkdir()
    recorder = Recorder(directory / "data" / "recording", header, 1 << 20)
    recorder.record(frame_of(0, parts_of("healthy", 3, 0)).encode(), (), messages=messages)
    recorder.close()
    options, clock = options_of(SCENARIO, 1), iter(range(0, 10**10, 10**6))
    with (directory / HISTORY).open("w") as stream:
        workload = GUEST_WORKLOADS["lin-kv"](options, recorder_for(options, stream, clock.__next__))
        call = answer or register()
        for number in range(100):
            drive(workload.operate(workload.clients[number % len(workload.clients)]), call)
    guests = GuestReport(statuses=tuple(statuses))
    values = {"seconds": 60, "began_unix_ms": START_MS, "command": ["./node"], "guests": guests}
    Evidence(SCENARIO, 1, model="cas-register", **values).save(directory)
    result = conclude(directory)
    return result, html.unescape((directory / REPORT).read_text())


def register(*, forgets=False):
    values = {}

    def answer(body):
        kind, key = body["type"], body["key"]
        if kind != "write" and (forgets or key not in values):
            return {"type": "error", "code": 20}
        if kind == "cas" and values[key] != body["from"]:
            return {"type": "error", "code": 22}
        if kind == "read":
            return {"type": "read_ok", "value": values[key]}
        values[key] = body["value" if kind == "write" else "to"]
        return {"type": f"{kind}_ok"}

    return answer


def test_an_election_is_drawn_from_the_first_status_of_its_term(tmp_path):
    statuses = [status(5000, 2, "candidate", 4), status(5300, 2, "leader", 4)]
    messages = [
        message(4000, "beat", "n1", "n2"),
        message(5001, "ask", "n2", "n3"),
        message(5100, "read", "n1", to="c1"),
        message(5200, "sync", "n3", to="wal"),
        message(5300, "ask_ok", "n3", "n2"),
        message(6000, "beat", "n2", "n1"),
    ]
    _, page = report(tmp_path, statuses, messages)
    assert titles(page) == ["5.30 s: n2 is elected leader in term 4"]
    drawn = page[page.index('class="lane"', page.index("<h2>Elections")) :]
    rows = re.findall(r"\{at: (\d+)\}|(is elected)", drawn)
    assert list(dict.fromkeys(map("".join, rows))) == ["5001", "5200", "5300", "is elected"]


def test_of_many_elections_some_are_drawn_and_all_are_counted(tmp_path):
    _, page = report(tmp_path, [status(1000 * n, 1, "leader", n) for n in range(1, 31)])
    assert len(titles(page)) == ELECTIONS_MAX
    assert f"{ELECTIONS_MAX} of 30 elections are drawn" in page


def test_a_correct_refusal_counts_as_served_and_nodes_without_a_status_have_no_elections(tmp_path):
    _, page = report(tmp_path)
    assert '<b>100.0%</b><span class="soft">requests served' in page
    assert [words for words in ("available for writes", "Elections") if words in page] == []


def test_a_failure_marks_the_write_that_it_contradicts_and_its_lanes_keep_their_names(tmp_path):
    result, page = report(tmp_path, answer=register(forgets=True))
    assert "ends: write" in page.partition("Messages around the failure")[2]
    elements = window(result.judgement.counterexample).elements
    names = [one.text for one in elements if one.text.startswith("process c")]
    bars = [one.attributes["x"] for one in elements if one.tag == "rect"]
    assert min(map(float, bars)) > 4 + 7.3 * max(map(len, names))
