"""The report of a run has the operations and failures on its timeline, and each node's memory."""

import html
import re

from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.record import Evidence, Sample
from cluster.testing.chaos.report.files import page
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Finding, Judgement, Verdict
from cluster.testing.check.history import History
from cluster.testing.check.judge import Rules, judge
from tests.support.histories import history_of, op

KILL = FaultTruth(1, "kill", (2,), "node kill n2", 1_000, 2_000, None, 1, "it is gone")


def report(tmp_path, samples=(), history=None, judgement=None):
    evidence = Evidence(Scenario("t"), 1, seconds=3, samples=list(samples), faults={1: KILL})
    return html.unescape(
        page(RunResult(tmp_path, evidence, history or History(), judgement or Judgement()))
    )


def test_a_lost_write_is_explained_with_its_fault_and_the_leader_of_that_time(tmp_path):
    history = history_of(op("add", 7, span=(700, 750)), op("read", None, [], span=(9_000, 9_001)))
    states = [{1: "follower", 2: "leader"}, {1: "leader", 2: "down"}]
    samples = [Sample(1.5 * n, one, []) for n, one in enumerate(states)]
    text = report(tmp_path, samples, history, judge(history, "set", Rules(Budget())))
    assert re.findall(r'"is-leader">(\w+)', text) == ["n2", "n1"]
    assert "0.25 s before node kill n2" in text
    assert "7.00 s after the end of node kill n2" in text
    timeline = text.partition("What happened")[2].partition("</svg>")[0]
    assert [timeline.count(f'<rect class="{x}"') for x in ("done", "culprit", "witness")] == [
        2,
        1,
        1,
    ]
    assert "The final requests are drawn to the right" in text


def test_a_failure_that_has_only_a_time_is_placed_among_the_faults(tmp_path):
    crash = Finding("no crash", Verdict.FAIL, "n3 ended").with_facts(at_s=1.5)
    text = report(tmp_path, judgement=Judgement([crash]))
    assert "during node kill n2" in text
    assert '<rect class="culprit"' in text


def test_the_memory_of_a_dead_node_is_a_gap_and_not_zero(tmp_path):
    samples = [
        Sample(n / 5 + 0.1, {}, [], {"n1": 50, **({} if 5 <= n < 10 else {"n2": 80})})
        for n in range(15)
    ]
    text = report(tmp_path, samples)
    chart = text.partition("<h3>Memory")[2].partition("</svg>")[0]
    assert re.findall(r"</span>(n\d)", chart) == ["n1", "n2"]
    first, second = re.findall(r' line" d="([^"]*)"', chart)
    assert (first.count("M"), second.count("M")) == (1, 2)
    assert len(set(re.findall(r" ([\d.]+)", second))) == 1
    assert "File descriptors" not in text


def test_there_is_no_chart_of_memory_if_only_the_supervisor_was_measured(tmp_path):
    assert "Memory" not in report(tmp_path, [Sample(0.1, {}, [], {"supervisor": 40})])


def test_leaders_without_terms_are_drawn_in_their_order_and_without_a_term(tmp_path):
    samples = [Sample(at, {n: "leader"}, [(0, n)]) for at, n in enumerate((3, 1, 3))]
    text = report(tmp_path, samples)
    assert re.findall(r"<title>leader: (\w+)", text) == ["n3", "n1", "n3"]
    assert "term 0" not in text
