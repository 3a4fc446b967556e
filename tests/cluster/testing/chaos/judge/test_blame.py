"""A failure is blamed on the fault that lost the data, and not on the nearest or the first one."""

import html
from dataclasses import replace

import pytest

from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import CutTruth, FaultTruth
from cluster.testing.chaos.evidence.record import Evidence, Sample
from cluster.testing.chaos.judge.blame import blame
from cluster.testing.chaos.report.files import page
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Judgement
from cluster.testing.check.judge import Rules, judge
from tests.support.histories import history_of, op


def fault(action, at_ms, node=1, lost=None):
    cuts = () if lost is None else (CutTruth(node=node, lost_bytes=lost),)
    text = f"{action} n{node}"
    return FaultTruth(at_ms, action, (node,), text, at_ms, at_ms + 300, None, 1, "", own_files=cuts)


def cut(at_ms, lost=9, node=1):
    return fault("disk-powercut", at_ms, node, lost)


def add(element, at_ms):
    return op("add", element, span=(at_ms, at_ms + 1))


def read(elements, at_ms, argument=None):
    return op("read", argument, elements, span=(at_ms, at_ms + 1))


def blamed(faults, *operations, final=()):
    history = history_of(*operations, read(list(final), 9_900, "final"))
    for one in history.operations:
        one.process = "c1@n1"
    (finding,) = judge(history, "eventual-set", Rules(Budget())).findings
    evidence = Evidence(Scenario("t"), 1, seconds=10, faults={x.number: x for x in faults})
    finding = blame(evidence, history, finding)
    return finding, evidence, history


def cause(*given, **named):
    return blamed(*given, **named)[0].cause


def test_a_lost_write_is_blamed_on_the_first_cut_after_it():
    finding, *_ = blamed([cut(100, 1), cut(1_200, 2), cut(9_000, 3)], add(7, 500))
    assert finding.cause.startswith("The cut at 1.2 s took 2 unsynced bytes from n1.")
    assert finding.advice == "Does the node sync before it answers?"


def test_among_several_kinds_only_the_cut_is_named():
    faults = [fault("kill", 1_000), fault("net-partition", 2_000), cut(4_000), fault("kill", 6_000)]
    operations = add(1, 500), add(2, 3_000), read([1, 2], 3_500), read([], 5_000)
    assert cause(faults, *operations) == "The cut at 4.0 s took 9 unsynced bytes from n1."


def test_a_kill_is_cleared_by_a_write_that_was_lost_after_it():
    found = cause([fault("kill", 1_000), cut(4_000)], add(1, 500), add(2, 3_000))
    assert found == "The cut at 4.0 s took 9 unsynced bytes from n1."


def test_a_kill_that_nothing_clears_is_named_beside_the_cut():
    found = cause([fault("kill", 1_000), cut(4_000)], add(1, 500))
    assert found.endswith("from n1. The times also fit `kill n1` at 1.0 s.")


def test_a_cut_that_the_data_survived_is_not_blamed():
    operations = add(1, 500), read([1], 3_000), read([], 5_000)
    finding, *_ = blamed([cut(1_000), fault("kill", 4_000), cut(7_000)], *operations)
    assert finding.hint == (
        "The time of the damage points to `kill n1` at 4.0 s:"
        " the data was still right at 3.0 s, and wrong at 5.0 s."
    )


@pytest.mark.parametrize("late", [fault("net-partition", 8_000), fault("kill", 8_000), cut(8_000)])
def test_a_fault_long_after_the_lost_writes_is_not_blamed(late):
    finding, *_ = blamed([late], add(1, 2_900), add(2, 5_500), add(3, 7_000), final=[3])
    assert finding.hint == (
        "The lost writes date from 2.9 to 5.5 s, and nothing ties them to one fault."
    )


def test_a_partition_that_only_reveals_a_loss_is_not_blamed():
    operations = add(1, 500), read([1], 3_000), read([], 5_000)
    assert not cause([cut(1_000), fault("net-partition", 4_000), cut(7_000)], *operations)


def test_a_partition_is_blamed_for_the_writes_of_its_time_unless_others_are_lost_too():
    faults = [fault("net-partition", 2_000), fault("net-partition", 6_000)]
    assert cause(faults, add(1, 2_100), add(2, 2_200)) == (
        "The time of the damage points to `net-partition n1` at 2.0 s: writes from 2.1 to 2.2 s are lost."
    )
    assert not cause(faults, add(1, 2_100), add(2, 3_000), add(3, 4_000))


def test_a_warning_from_the_time_of_the_loss_is_quoted_and_drawn(tmp_path):
    _, evidence, history = blamed([fault("pause", 8_000)], add(1, 3_000))
    evidence.events.append(Event(0, 2_900, "system", "warning", 2, "n2 warns: <reset>"))
    (finding,) = judge(history, "eventual-set", Rules(Budget())).findings
    finding = blame(evidence, history, finding)
    assert finding.hint.endswith("At 2.9 s, n2 warns: <reset>")
    text = page(RunResult(tmp_path, evidence, history, Judgement([finding])))
    assert "<title>2.9 s: n2 warns: &lt;reset&gt;" in text


def test_a_cut_before_the_write_is_not_blamed():
    assert cause([cut(100)], add(1, 500)) == ""


def test_a_cut_is_not_cleared_by_the_read_of_another_replica():
    operations = add(1, 500), read([1], 3_000), read([], 5_000)
    assert cause([cut(1_000, node=2), fault("pause", 4_000)], *operations).startswith(
        "The cut at 1"
    )


def test_the_cut_that_lost_most_is_named_with_its_share():
    first = add(1, 500), read([1], 600), read([], 2_000)
    second = add(2, 3_000), add(3, 3_100), read([2, 3], 3_500), read([], 5_000)
    assert cause([cut(1_000, 4), cut(4_000, 8)], *first, *second) == (
        "The cut at 4.0 s took 8 unsynced bytes from n1. That explains 2 of 3 anomalies."
    )


def test_no_cut_is_blamed_for_an_element_that_nobody_added():
    assert cause([cut(1_000)], add(1, 500), final=[1, 2]) == ""


def test_the_report_names_the_cause_in_place_of_the_nearest_faults(tmp_path):
    faults = [fault("kill", 600), cut(4_000)]
    finding, evidence, history = blamed(faults, add(1, 500), add(2, 1_000))
    text = html.unescape(page(RunResult(tmp_path, evidence, history, Judgement([finding]))))
    assert "<th>cause</th><td>The cut at 4.0 s" in text
    assert "<th>faults</th>" not in text


def test_the_last_right_answer_on_a_key_clears_the_faults_before_it():
    history = history_of(
        op("write", 1, span=(100, 101)),
        op("read", None, 1, span=(3_000, 3_001)),
        op("read", None, None, span=(5_000, 5_001)),
    )
    (finding,) = judge(history, "register", Rules(Budget())).findings
    faults = {x.number: x for x in (fault("kill", 500), cut(1_000, 4), cut(4_000, 8))}
    finding = blame(Evidence(Scenario("t"), 1, faults=faults), history, finding)
    assert finding.cause == "The cut at 4.0 s took 8 unsynced bytes from n1."


def test_a_cut_that_is_slow_to_strike_takes_the_writes_of_that_time():
    _, evidence, history = blamed([cut(1_000)], add(1, 1_400))
    evidence.events.append(Event(1, 1_450, "user", "power cut", 1, ""))
    (finding,) = judge(history, "eventual-set", Rules(Budget())).findings
    finding = blame(evidence, history, finding)
    assert finding.cause.startswith("The cut at 1.0 s")


def test_another_client_of_the_node_can_date_the_loss():
    operations = add(1, 500), read([1], 600), read([], 2_000), read([], 5_000)
    _, evidence, history = blamed([cut(1_000), fault("kill", 3_000)], *operations)
    history.operations[2].process = "c2@n1"
    (finding,) = judge(history, "eventual-set", Rules(Budget())).findings
    finding = blame(evidence, history, finding)
    assert finding.cause == "The cut at 1.0 s took 9 unsynced bytes from n1."


@pytest.mark.parametrize("last", [[], [7]])
def test_a_loss_is_dated_by_the_only_client_that_saw_the_element(last):
    """Unless that client still has it: then the element did not vanish for good."""
    seen = [read([7], 1_100), read([], 2_100), read(last, 9_000)]
    final = read([], 9_900, "final")
    history = history_of(op("add", 7, span=(900, 2_000)), *seen, final)
    for one in history.operations:
        one.process = "c2@n1" if one.f == "read" and one.argument is None else "c1@n1"
    (finding,) = judge(history, "eventual-set", Rules(Budget())).findings
    assert [one.between is not None for one in finding.anomalies] == [not last]


@pytest.mark.parametrize("late", [fault("kill", 8_000, node=3), cut(8_000, node=3)])
def test_a_late_fault_of_another_node_is_not_blamed(late):
    assert not cause([late], add(1, 500))
    assert not cause([late], add(1, 500), read([1], 600))
    assert "at 8.0 s" in cause([late], add(1, 500), add(2, 7_500))
    assert "at 8.0 s" in cause([replace(late, nodes=(2, 3, 4))], add(1, 500))


@pytest.mark.parametrize("early", [fault("kill", 1_000), cut(1_000)])
def test_a_fault_is_not_blamed_if_most_writes_are_lost_without_one(early):
    assert not cause([early], add(1, 500), add(2, 3_000), add(3, 4_000), add(4, 5_000))


@pytest.mark.parametrize(("added_ms", "is_named"), [(4_000, True), (8_000, False)])
def test_a_kill_is_named_if_its_node_lacks_the_writes_of_its_downtime(added_ms, is_named):
    history = history_of(add(7, added_ms), read([7], 9_000, "final"), read([], 9_100, "final"))
    for one, process in zip(history.operations, ("c2@n2", "c2@n2", "c1@n1"), strict=True):
        one.process = process
    (finding,) = judge(history, "eventual-set", Rules(Budget())).findings
    samples = [Sample(2, {1: "down"}, []), Sample(5, {1: "follower"}, [])]
    evidence = Evidence(Scenario("t"), 1, faults={1: fault("kill", 1_000)}, samples=samples)
    assert ("`kill n1`" in blame(evidence, history, finding).cause) is is_named


@pytest.mark.parametrize("action", ["disk-powercut", "disk-torn"])
def test_a_power_cut_of_a_node_without_own_files_is_blamed_for_a_lost_write(action):
    operations = add(1, 500), read([1], 3_000), read([], 5_000)
    assert cause([fault(action, 4_000)], *operations) == (
        f"The time of the damage points to `{action} n1` at 4.0 s:"
        " the data was still right at 3.0 s, and wrong at 5.0 s."
    )
