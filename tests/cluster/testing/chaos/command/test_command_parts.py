"""The parts of `raftdeck run` that need no process: its options, its verdict on faults, and its transcript."""

import io
from itertools import pairwise

import pytest

from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.command import transcript
from cluster.testing.chaos.command.judges import judge_faults
from cluster.testing.chaos.command.transcript import Transcript
from cluster.testing.chaos.evidence.record import CommandRecord, Evidence
from cluster.testing.chaos.plan.planning import plan_test
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.nemesis import draw_turns
from cluster.testing.chaos.scenario.script import Nemesis, Scenario, Step
from tests.support.commands import call_raftdeck


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("--etcd", "name a command after --"),
        ("-- true", "--etcd, --kafka or --server"),
        ("--etcd -- no-such-program", "no-such-program: command not found"),
        ("--etcd -- A=1 true", "sh -c 'A=1 true'"),
        ("--etcd -- orders.txt", "make it executable"),
        ("--etcd --scenario figure-8 true", "run it with: raftdeck test"),
        ("--etcd -n 1 --nemesis partition true --help", "needs at least 2 nodes"),
        ("--etcd --seconds 5 true", "use --time-limit"),
        ("--etcd --nemesis-interval 5 true", "name them with --nemesis"),
        ("--etcd --server-arg=-v true", "name it with --server"),
    ],
)
def test_a_wrong_line_is_refused_before_anything_is_made(home, monkeypatch, line, advice):
    monkeypatch.chdir(home)
    (home / "orders.txt").touch()
    done = call_raftdeck("run", *line.split())
    assert done.returncode == 2
    assert advice in done.stderr
    assert [path.name for path in home.iterdir()] == ["orders.txt"]


@pytest.mark.parametrize(
    ("settings", "seconds"),
    [
        ({"kafka": True, "realistic": False}, 8),
        ({"etcd": True}, 16),
        ({"kafka": True}, 40),
        ({"kafka": True, "failover_ms": 500}, 8),
    ],
)
def test_a_built_in_scenario_is_stretched_for_slow_failovers(settings, seconds):
    request = TestRequest(scenario="one-way-leader", command=["true"], settings=settings)
    assert plan_test(request).scenario.seconds == seconds


@pytest.mark.parametrize("seed", range(3))
def test_the_kinds_of_a_nemesis_begin_early_take_turns_and_leave_time_to_recover(seed):
    drawn = draw_turns(("kill", "partition"), 3, seed, interval_s=12, seconds=600)
    turns = list(drawn)
    assert turns[0][0] <= 1.5
    assert turns[-1][0] > 560
    for (at, one), (later, other) in pairwise(turns):
        assert one.verb != other.verb
        assert later - at - one.options["for_ms"] / 1000 > 11.99


def fault(number, began_s, strikes):
    return FaultTruth(number, "kill", (1,), "node kill n1", 1000 * began_s, None, None, strikes, "")


@pytest.mark.parametrize(
    ("nemesis", "faults", "verdict"),
    [
        pytest.param((), [], "pass", id="none wanted"),
        pytest.param((), [fault(9, 2, 1)], "pass", id="own"),
        pytest.param((), [fault(8, 2, 1), fault(9, 3, 0)], "unknown", id="own without effect"),
        pytest.param(("kill",), [], "unknown", id="ended too early"),
        pytest.param(("kill",), [fault(1, 6, 1)], "unknown", id="struck after the end"),
        pytest.param(("kill",), [fault(9, 2, 1)], "unknown", id="only its own"),
        pytest.param(("kill",), [fault(1, 2, 1), fault(2, 4, 0)], "pass", id="ended in the second"),
    ],
)
def test_only_faults_that_struck_while_the_command_ran_count(nemesis, faults, verdict):
    record = CommandRecord(["true"], connected_s=1, ended_s=5)
    evidence = Evidence(Scenario("", nemesis=Nemesis(nemesis)), 1, optional=[1, 2], client=record)
    assert judge_faults(evidence, faults, []).verdict == verdict


@pytest.mark.parametrize(("at", "advice"), [(9, "for more than 9 s"), (2, "longer")])
def test_a_command_that_missed_a_step_is_never_advised_to_work_less(at, advice):
    record = CommandRecord(["true"], connected_s=1, ended_s=5)
    missed = [Step(at=at, do=parse_command("node kill n1"))]
    finding = judge_faults(Evidence(Scenario(""), 1, client=record), [], missed)
    assert f"let it work {advice}" in finding.reason


@pytest.mark.parametrize("size", [1, 3, 10_000])
def test_lines_are_the_same_however_the_bytes_arrive(size):
    printed = "\x1b[31mrød\x1b[0m\r\n1%\r99%\n".encode() + b"\xff\x00\n" + b"x" * 900 + b"\nend"
    kept = Transcript(file := io.BytesIO())
    for at in range(0, len(printed), size):
        kept.add(1, printed[at : at + size])
    assert [x for _, x in kept.lines()] == ["rød", "99%", r"\xff\x00", "x" * 500 + "…", "end"]
    assert file.getvalue() == printed


def test_a_flood_keeps_lines_of_every_second_and_the_last_ones(monkeypatch):
    monkeypatch.setattr(transcript, "FILE_BYTES_MAX", 1 << 20)
    kept = Transcript(file := io.BytesIO(), iter(range(100)).__next__)
    for second in range(20):
        kept.add(1, b"second %d\n" % second * 10_000)
    kept.add(1, b"FAIL\n")
    texts = [text for _, text in kept.lines()]
    assert {f"second {second}" for second in range(20)} <= set(texts)
    assert (texts[2_000], texts[-1]) == ("[lines left out: 8,000; see output.log]", "FAIL")
    assert len(texts) < 2_500
    assert (file.tell(), kept.problem) == (1 << 20, "output.log has only the first 1 MiB")
