"""The sequence diagrams and the terms in the report of a run."""

import html
import re

import pytest

from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.messages import MessageRecord
from cluster.testing.chaos.evidence import record as evidence_module
from cluster.testing.chaos.evidence.record import REPORT, Evidence, Sample
from cluster.testing.chaos.report.episodes import ELECTIONS_MAX, around_elections, around_failure
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.report.sequence import COLUMNS_MAX, ROWS_MAX, diagram
from cluster.testing.chaos.scenario.files import load
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.sim.scenario import simulate_scenario
from tests.cluster.testing.chaos.report.diagrams import NUMBERS, titles


def record(at_s, kind, sender="n1", receiver="", **values):
    head = {"sequence": next(NUMBERS), "at_us": round(at_s * 1e6), "kind": kind}
    return MessageRecord(**head, sender=sender, receiver=receiver, **values)


def elected(at_s, term, group=0):
    return record(at_s, "elected", group=group, fields={"term": term})


def report(directory, **values):
    Evidence(Scenario(""), 1, seconds=100, **values).save(directory)
    conclude(directory)
    return html.unescape((directory / REPORT).read_text())


def with_class(drawn, name):
    return [x for x in drawn.elements if name in (x.attributes["class"] or "").split()]


def times(drawn):
    return [float(x.text.removesuffix(" s")) for x in with_class(drawn, "end")]


def columns(drawn):
    return {x.text: x.attributes["x"] for x in with_class(drawn, "order")}


def test_an_arrow_goes_from_its_sender_to_its_receiver_unless_it_is_dropped():
    sent = [record(1, "echo", "c1", "n10"), record(2, "read", "n10", "lin-kv", fate="dropped")]
    drawn = diagram(sent, 0, names=["n2"])
    xs = columns(drawn)
    assert list(xs) == ["c1", "lin-kv", "n2", "n10"]
    paths = [
        re.match(r"M(\S+) \d+H([\d.]+)", x.attributes["d"]) for x in with_class(drawn, "arrow")
    ]
    arrived, dropped = [(float(path[1]), float(path[2])) for path in paths]
    assert arrived == (xs["c1"], xs["n10"])
    assert xs["lin-kv"] < dropped[1] < dropped[0] == xs["n10"]


def test_arrows_show_the_answer_and_the_latency_and_heartbeats_are_folded():
    def reply(at_s, granted, **values):
        return record(at_s, "VoteReply", "n2", "n1", fields={"granted": granted}, **values)

    beats = [record(at_s, "Heartbeat", "n1", "n2", family="heartbeats") for at_s in (3, 4)]
    sent = [reply(1, True, fate="delivered", ended_us=1_002_500), reply(2, False), *beats]
    arrows = with_class(diagram(sent, 0), "arrow")
    assert [x.attributes["class"] for x in arrows] == ["arrow yes", "arrow no", "arrow routine"]
    assert "received after 2.5 ms" in arrows[0].tooltip


def test_a_diagram_is_bounded_and_says_what_it_leaves_out():
    huge = {"summary": "x" * 100_000, "fields": {"value": "y" * 100_000}}
    drawn = diagram([record(n, "add", f"c{n}", "n1", **huge) for n in range(1000)], 500_000_000)
    assert len(with_class(drawn, "arrow")) == ROWS_MAX
    assert drawn.left_out == "Rows left out: 441 earlier and 479 later."
    assert len(columns(drawn)) == COLUMNS_MAX
    assert sum(len(x.text) + len(x.tooltip) for x in drawn.elements) < 300_000


def test_an_election_is_drawn_with_the_messages_of_its_time_and_group(tmp_path):
    def reply(at_s, reason, group=0):
        return record(at_s, "VoteReply", "n3", "n2", reason=reason, group=group)

    messages = [reply(1, "early"), reply(9.8, "foreign", 1), reply(9.9, "stale"), elected(10, 4)]
    page = report(tmp_path, messages=messages)
    assert titles(page) == ["10.00 s: n1 is elected leader of group 0 in term 4"]
    assert [word for word in ("early", "foreign", "stale") if f"Reply {word}" in page] == ["stale"]
    assert "Heartbeats and accepted appends were not recorded." in page


def test_an_election_is_drawn_without_the_one_before_or_after_it():
    votes = [record(at_s, "Vote", "n1", "n2") for at_s in (9.9, 10.4)]
    messages = [votes[0], elected(10, 4), votes[1], elected(10.5, 5)]
    episodes, _ = around_elections(Evidence(Scenario(""), 1, messages=messages), 0)
    assert [times(one.diagram) for one in episodes] == [[9.9, 10], [10.4, 10.5]]


def test_the_elections_of_group_0_are_drawn_first():
    messages = [*(elected(n, 1, group=n + 1) for n in range(ELECTIONS_MAX)), elected(50, 7)]
    episodes, _ = around_elections(Evidence(Scenario(""), 1, messages=messages), 0)
    assert episodes[-1].title.endswith("in term 7")


def test_a_failure_is_drawn_from_the_election_before_it_with_the_faults():
    cut = FaultTruth(1, "net-cut", (1,), "net cut n1 --for 1h", 109_000, 109_500, None, 1, "")
    messages = [record(101, "sync"), record(103, "timeout"), elected(104, 4), record(120, "sync")]
    values = {"began_unix_ms": 100_000, "messages": messages, "faults": {1: cut}}
    evidence = Evidence(Scenario(""), 1, **values)
    drawn = around_failure(evidence, 10, "a stale read").diagram
    assert times(drawn) == [3, 4, 9, 9.5, 10]
    marks = [x.text for x in with_class(drawn, "order")][-3:]
    assert marks == ["net cut n1", "end of: net cut n1", "a stale read"]
    assert times(around_failure(evidence, None, "").diagram)[-1] == 20


def test_a_failure_is_drawn_with_the_elections_that_are_nearest_to_it(tmp_path):
    crash = Event(1, 70_100, "system", "crashed", 2, "n2 crashed")
    page = report(tmp_path, messages=[elected(n, n) for n in range(100)], events=[crash])
    first, *others = titles(page)
    assert first == "Messages around the failure at 70.10 s"
    assert [int(title.split()[-1]) for title in others] == list(range(65, 77))
    assert f"{ELECTIONS_MAX} of 100 elections are drawn" in page


def test_a_long_run_keeps_its_first_and_last_messages_and_counts_the_others(tmp_path, monkeypatch):
    monkeypatch.setattr(evidence_module, "MESSAGES_MAX", 10)
    evidence = Evidence(Scenario(""), 1)
    for n in range(50):
        evidence.take_messages([record(2 * n, "Vote"), record(2 * n + 1, "Vote")])
    assert [r.at_us / 1e6 for r in evidence.messages] == [0, 1, 2, 3, 4, 5, 96, 97, 98, 99]
    assert "91 records from the middle of the run" in report(tmp_path, messages=evidence.messages)


def test_the_timeline_has_the_terms_although_a_deposed_leader_claims_an_old_one(tmp_path):
    states = {1: "leader", 2: "follower"}
    samples = [
        Sample(0, states, [(1, 1)], terms={1: 1, 2: 1}),
        Sample(30, states, [(1, 1), (3, 2)], terms={1: 1, 2: 3}),
        Sample(60, states, [(1, 1)], terms={1: 1}),
    ]
    page = report(tmp_path, samples=samples)
    assert re.findall(r"term \d+: n\d leads", page) == ["term 1: n1 leads", "term 3: n2 leads"]
    assert re.findall(r">(t\d+)<", page) == ["t1", "t1", "t3"]


@pytest.mark.long(1, core=True)
def test_a_simulated_run_draws_and_tells_a_refused_vote_and_a_repaired_log(tmp_path):
    (tmp_path / "mine.toml").write_text(
        'title = "A leader is cut off, and returns when its successor dies."\n'
        "cluster = { nodes = 3 }\nseconds = 3\nstep = [\n"
        '{ at = 0.5, do = "net isolate leader", name = "old", expect = "writes" },\n'
        '{ at = 1.5, do = "node pause leader" }, { do = "net heal old", expect = "writes" }]'
    )
    wanted = r"(?s)n\d refuses n\d a pre-vote: your log ends in.*n\d discards \d+ entr\w+ of term 1"
    runs = (simulate_scenario(load(tmp_path / "mine.toml"), n, tmp_path) for n in range(3, 13))
    stories = ("\n".join(f"{e.text}: {e.effect}" for e in run.evidence.events) for run in runs)
    assert any(re.search(wanted, story) for story in stories), "it depends on who campaigns first"
    page = (tmp_path / REPORT).read_text()
    assert len([title for title in titles(page) if "is elected leader" in title]) == 3
    assert 'class="arrow failed"' in page


def test_a_report_never_shows_the_duration_that_only_limits_a_fault(tmp_path):
    idle = FaultTruth(1, "net-mute", (3,), "net mute n3 --for 83s", 0, 3_000, None, 0, "none")
    missed = FaultTruth(2, "file-flip", (1,), "file flip n1 --for 9s", 0, 1, None, 1, "1", True)
    sample = Sample(0, {1: "leader"}, [], memory_mb={"n1": 40})
    page = report(tmp_path, faults={1: idle, 2: missed}, samples=[sample])
    assert "no effect: net mute n3" in page
    assert "--for" not in page
