"""A report shows the program's requests, the failure of its test, an exploration, its counts, and how to repeat it."""

import html
import json
import re
import subprocess
from xml.etree import ElementTree

import pytest

from cluster.common.files.requests import LOST, OK, Request
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.messages import MessageRecord
from cluster.external.maelstrom.services import ErrorCode
from cluster.testing.chaos.evidence.exploration import EXPLORE, ExplorationRecord
from cluster.testing.chaos.evidence.record import (
    HISTORY,
    REPORT,
    CommandRecord,
    Evidence,
    Sample,
    Scope,
)
from cluster.testing.chaos.report.files import PLAYED, conclude, junit, page, write_results
from cluster.testing.chaos.report.requests import ROWS_MAX
from cluster.testing.chaos.report.result import in_brief
from cluster.testing.chaos.scenario.script import Invariants, Scenario
from cluster.testing.chaos.workloads.messages import error_name
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.chaos.workloads.verdicts import judge_workload
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.check.formats.detect import read_history

EARLY_END = Finding("complete", Verdict.UNKNOWN, "the run was ended early", topic=Topic.EARLY_END)
ASSERTION = Finding(
    "the test", Verdict.FAIL, "assert 2 == 1", ["test_a.py:30", "assert len(a) == 1"], {"at_s": 1.5},
    topic=Topic.TEST,
)  # fmt: skip
ELECTED = MessageRecord(
    sequence=1, at_us=0, kind="elected", sender="n1", summary="is elected", fields={"term": 1}
)


def request(method, at_s, key=b"k", outcome=OK, fault=0):
    return Request(
        1, 4711, method, at_s, ((key, b""),), ended_s=at_s + 0.002, outcome=outcome, fault=fault
    )


def lost_reply():
    text = "client lose-reply all Put"
    return {1: FaultTruth(1, "client-lose-reply", (1,), text, 100, 300, None, 1, "")}


def concluded(directory, *found, **fields):
    Evidence(Scenario("t"), 1, seconds=2, found=[*found], scope=Scope(), **fields).save(directory)
    return conclude(directory)


def texts(result):
    """Return the result for a terminal, the text of its JUnit XML, and that of its page."""
    suite = ElementTree.fromstring(junit([result.document()], missing=0))
    shown = html.unescape(re.sub(r"<[^>]+>", "", page(result)))
    return [str(result), "".join(suite.itertext()), shown]


@pytest.mark.parametrize(
    ("fields", "tested"),
    [
        ({}, "no fault; requests were not recorded"),
        ({"requests": []}, "no fault; requests: none"),
        (
            {"requests": [request("Range", 0), request("Put", 1), request("Put", 2)]},
            "no fault; requests: Put (2), Range (1)",
        ),
        (
            {"requests": [request(name, 0) for name in "abcdefgg"], "request_cuts": [1.25]},
            (
                "no fault; requests: g (2), a (1), b (1), c (1), d (1), 2 other kinds (2);"
                " the record was full at 1.2 s, so it lacks later requests"
            ),
        ),
    ],
)
def test_the_statement_counts_the_requests_by_method(tmp_path, fields, tested):
    assert concluded(tmp_path, **fields).document()["statement"] == [f"tested: {tested}"]


def test_many_polls_neither_hide_the_request_that_a_fault_hit_nor_swell_the_page(tmp_path):
    polls = [request("Fetch", 0.3 + n / 12_000) for n in range(20_000)]
    own = [request("Put", 0.2, b"<b>\xff\x1b", LOST, fault=1), request("Put", 0.25, b"again")]
    result = concluded(tmp_path, ASSERTION, requests=own + polls, faults=lost_reply())
    text = page(result)
    table = text.partition("Requests before the failure")[2].partition("</table>")[0]
    assert re.findall(r"<td>([A-Z].*?)</td>", table) == [
        r"Put &lt;b&gt;\xff\x1b", "Put again", *["Fetch k"] * 3,
    ]  # fmt: skip
    assert "5 of 14,403 requests are listed" in table
    assert table.count('class="is-hit"') == text.count('<circle class="hit"') == 1
    assert "reply lost (client lose-reply all Put)" in table
    assert re.findall(r"<b>([\d,]+)</b>", text) == ["20,001", "0", "1"]
    assert len(text) < 200_000


def test_the_table_of_requests_is_bounded(tmp_path):
    requests = [request("Put", n / 1000, b"%d" % n) for n in range(500)]
    text = page(concluded(tmp_path, requests=requests))
    assert re.findall(r"<td>Put (\d+)</td>", text) == [*map(str, range(500 - ROWS_MAX, 500))]


def test_a_failed_test_has_its_place_and_time_and_no_second_problem(tmp_path):
    result = concluded(tmp_path, ASSERTION, EARLY_END, messages=[ELECTED])
    for text in texts(result):
        assert "test_a.py:30" in text
        assert "assert len(a) == 1" in text
        assert "ended early" not in text
        assert "elected" not in text
    assert "at 1.500 s, in test_a.py:30" in str(result)
    assert re.search(r'<rect class="failure" x="859.0"[^>]* id="failure"', page(result))
    assert 'href="#failure"' in page(result)


def test_an_early_end_without_a_failed_test_is_shown(tmp_path):
    result = concluded(tmp_path, EARLY_END, messages=[ELECTED])
    assert result.verdict is Verdict.UNKNOWN
    assert all("ended early" in text for text in texts(result))
    assert "n1 is elected leader" in page(result)


def test_a_failed_command_is_marked_at_its_end(tmp_path):
    failed = Finding("the command", Verdict.FAIL, "it exited with 1", topic=Topic.COMMAND)
    result = concluded(tmp_path, failed, client=CommandRecord(["false"], 0.1, 1.0, 1))
    assert result.problems[0].at_s == 1.0
    assert '<rect class="failure" x="598.0"' in page(result)


def test_a_test_is_repeated_by_its_line_or_from_anywhere_by_its_script(tmp_path, monkeypatch):
    (home := tmp_path / "my tests").mkdir()
    monkeypatch.chdir(home)
    result = concluded(tmp_path, ASSERTION, repeat="pwd && echo '<a b>'")
    for text in (*texts(result), in_brief(result)):
        assert "repeat: pwd && echo '<a b>'" in text
    done = subprocess.run([tmp_path / "repro.sh"], cwd="/", capture_output=True, check=True)
    assert done.stdout.decode().splitlines() == [str(home), "<a b>"]
    passed = concluded(tmp_path, Finding("check", Verdict.PASS, ""), repeat="pwd")
    assert all("repeat:" not in text for text in (*texts(passed), in_brief(passed)))


def test_a_scenario_is_repeated_by_its_script_also_after_a_move(tmp_path):
    (first := tmp_path / "first").mkdir()
    Evidence(Scenario("t"), 1).save_recipe(first)
    result = concluded(first, EARLY_END)
    assert all(f"repeat: sh {first}/repro.sh" in text for text in texts(result))
    result.directory = first.rename(tmp_path / "second")
    write_results(result)
    assert f"sh {tmp_path}/second/repro.sh" in (result.directory / REPORT).read_text()


def test_a_failed_exploration_comes_first_with_all_its_lines(tmp_path):
    sentence, lines = "fails if the reply to Put is lost", [f"line {n}." for n in range(12)]
    explored = ExplorationRecord((0.5, 1.0), ["fault <a>"], ["fault b: no time"], failure=sentence)
    finding = Finding(EXPLORE, Verdict.FAIL, sentence, lines, topic=Topic.TEST)
    result = concluded(tmp_path, ASSERTION, finding, exploration=explored, faults=lost_reply())
    for text in texts(result):
        assert text.index(sentence) < text.index("assert 2 == 1")
        assert all(line in text for line in lines)
        assert "explored: tried 1 of 2 faults" in text
    assert in_brief(result).splitlines()[1] == f"  {sentence}"
    assert json.loads((tmp_path / "results.json").read_text())["explore"] == explored.document()
    assert '<rect class="explored" x="337.0" y="-6" width="261.0"' in page(result)
    assert re.findall(r"(?s)<details><summary>(.*?)<.*?<td>(.*?)<", page(result)) == [
        ("1 tried", "fault &lt;a&gt;"), ("1 not tried", "fault b: no time"),
    ]  # fmt: skip
    assert not (tmp_path / PLAYED).exists()


def test_a_passed_exploration_does_not_claim_that_there_was_no_fault(tmp_path):
    finding = Finding(EXPLORE, Verdict.PASS, "all held", topic=Topic.TEST)
    explored = ExplorationRecord((0.5, 1.0), ["a", "b"])
    result = concluded(tmp_path, finding, exploration=explored, requests=[request("Put", 0.6)])
    assert in_brief(result).splitlines() == [
        "pass, seed 1", "  explored: tried 2 of 2 faults", "  tested: requests: Put (1)",
    ]  # fmt: skip
    assert not any("no fault" in text or "0 of 0" in text for text in texts(result))


def write_history(directory, operations):
    """Write operations on a register: the process, the time, the function, its value, and an error."""
    with (directory / HISTORY).open("w") as stream:
        for process, at_s, f, value, error in operations:
            call = {"process": process, "f": f, "key": 0, "value": value, "time": int(at_s * 1e9)}
            end = {"type": "fail", "error": error} if error else {"type": "ok"}
            print(
                json.dumps(call | {"type": "invoke"}), json.dumps(call | end), sep="\n", file=stream
            )


def test_a_gap_is_told_from_its_beginning_and_after_the_fault_that_began_it(tmp_path):
    times = [n / 10 for n in (*range(31), *range(67, 90))]
    write_history(tmp_path, [("c1@n1", at_s, "write", 1, "") for at_s in times])
    faults = [
        FaultTruth(1, "kill", (1,), "node kill follower", 1_000, 6_000, None, 1, ""),
        FaultTruth(2, "kill", (2,), "node kill leader", 3_020, 8_000, None, 1, ""),
        FaultTruth(3, "kill", (3,), "node kill n3", 5_000, 5_500, None, 1, ""),
    ]
    evidence = Evidence(
        Scenario("t", invariants=Invariants(gap_s_max=1)), 1, seconds=9, model="register"
    )
    evidence.take(faults)
    evidence.samples.append(Sample(2.9, {1: "down", 2: "leader", 3: "follower"}, [(1, 2)]))
    evidence.save(tmp_path)
    result = conclude(tmp_path)
    reason = "no write for 3.70 s, from 3.0 to 6.7 s, after `node kill leader` at 3.0 s, which hit the leader; the limit is 1 s"
    assert all(reason in text for text in texts(result))
    assert "<td>3.000 to 6.700 s</td>" in page(result)
    assert '<rect class="failure" x="424.0" y="-6" width="429.2"' in page(result)


@pytest.mark.parametrize("demanded", [None, 1.0])
def test_the_served_requests_add_up_to_the_successful_operations(tmp_path, demanded):
    operations = [
        ("c1@n1", 0.1, "write", 1, ""),
        ("c1@n1", 0.2, "cas", [1, 1], ""),
        ("c1@n1", 0.3, "cas", [2, 3], error_name(ErrorCode.PRECONDITION_FAILED)),
        ("c1@n1", 0.4, "write", 4, "unavailable"),
        ("c1001@n1", 0.5, "read", 1, ""),
        ("c1@n1", 2.1, "read", None, "unavailable"),
        ("c1@n1", 2.2, "read", 1, ""),
    ]
    write_history(tmp_path, operations)
    with (tmp_path / HISTORY).open("rb") as stream:
        history = read_history(stream, budget=Budget())
    options = Options(workload="lin-kv", nodes=["n1"], availability=demanded)
    reason = judge_workload(history, options, Budget(), final_s=2).findings[-1].reason
    assert "3 of 4 requests were served" in reason
    assert reason.endswith(
        "; served: 2 ok and 1 correctly refused;"
        " not counted: 3 operations of the extra readers and the final checks, 2 of them ok"
    )
