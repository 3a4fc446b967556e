"""Clients that retry: the stage raft-retries and `--retries` pass right nodes, and fail each planted mistake."""

import io
import json
import re

import pytest

from cluster.common.exits import CommandError
from cluster.testing.chaos.play.scheduler import recorder_for
from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario import files as scenario
from cluster.testing.chaos.workloads.base import Pause, drive
from cluster.testing.chaos.workloads.guest.lin_kv import LinKv
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.check.finding import Verdict
from cluster.testing.kinds.program.retried import Retried
from cluster.testing.sim.campaigns.programs import GuestProfile, run_seeds
from cluster.testing.sim.guests.processes import command_for
from dashboard.cli.main import main
from dashboard.course import catalogue, lesson, own_raft
from dashboard.course.full_raft import Node
from tests.planted.own_raft_bugs import edited
from tests.planted.retry_bugs import MISTAKES, RIGHT
from tests.support.suites import sized

STAGE = "raft-retries"
NOT_LEADER = {"type": "error", "code": 11}


def operate(answer, times):
    """Let one client talk to a function. Return its workload, its requests and the events of the history."""
    options, history, sent = (
        Options(workload="lin-kv", nodes=("n0",), retries=True),
        io.StringIO(),
        [],
    )
    workload = LinKv(options, recorder_for(options, history, int))

    def call(request):
        if isinstance(request, Pause):
            return None
        sent.append(dict(request))
        return answer(request, sent.count(request))

    for _ in range(times):
        drive(workload.operate(workload.clients[0]), call)
    return workload, sent, [json.loads(line) for line in history.getvalue().splitlines()[1:]]


def ends_of_changes(events):
    return {one["type"] for one in events if one["f"] != "read"} - {"invoke"}


def test_a_change_whose_answer_is_lost_is_sent_again_and_recorded_once():
    node = Node("n0", ["n0"])

    def lose_first_answer(request, copy):
        reply = node.execute_once(request)
        return None if copy == 1 and "session" in request else reply

    workload, sent, events = operate(lose_first_answer, 60)
    assert all(sent.count(request) >= 2 for request in sent if request["type"] != "read")
    assert (len(events), ends_of_changes(events)) == (120, {"ok", "fail"})
    assert [one.verdict for one in workload.sessions.judge()] == [Verdict.PASS]


def test_the_node_restores_a_snapshot_that_names_no_voters():
    node = Node("n0", ["n0", "n1"])
    snapshot = {"index": 8, "term": 1, "values": {"1": 5}, "sessions": {}}
    node.restore({"snapshot": snapshot, "log": {"base": 8, "base_term": 1, "entries": []}})
    node.start()
    assert (node.voters, node.values) == (["n0", "n1"], {"1": 5})


def test_a_definite_error_after_a_timeout_leaves_the_outcome_unknown():
    workload, _, events = operate(lambda _, copy: NOT_LEADER if copy > 1 else None, 10)
    assert ends_of_changes(events) == {"info"}
    assert [one.verdict for one in workload.sessions.judge()] == [Verdict.UNKNOWN]


def test_a_store_without_sessions_fails_by_its_second_answer():
    node = Node("n0", ["n0"])
    workload, _, _ = operate(lambda request, _: node.execute(request), 60)
    (finding,) = workload.sessions.judge()
    assert finding.verdict is Verdict.FAIL
    assert re.match(
        r"n0 had accepted cas \{key.*seq: \d+}, but n0 refused its retry", finding.reason
    )


@pytest.mark.parametrize(("method", "count"), [("execute_once", 0), ("execute", 5)])
def test_every_case_of_the_stage_shows_a_second_execution(method, count):
    execute, retried = getattr(Node("n0", ["n0"]), method), Retried()
    assert not any(one.mistake(execute(one.body), "n0") for one in retried.new_cases())
    assert sum(bool(one.mistake(execute(one.body), "n0")) for one in retried.retries()) == count


@pytest.mark.long(1, core=True)
def test_the_stage_is_optional_and_its_lesson_and_mistakes_fit_their_nodes(tmp_path_factory):
    assert scenario.load(STAGE).name not in scenario.stages()
    _, shown, edit, *_ = lesson.load(catalogue.find("own-retries")).step
    assert all(own_raft.excerpt(name, "full") for name in shown.using["methods"])
    assert own_raft.FULL.read_text().count(edit.using["old"]) == 1
    for name, (node, *_, edits) in (MISTAKES | RIGHT).items():
        compile(edited(edits, tmp_path_factory.mktemp("node"), node).read_text(), name, "exec")


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('workload = { kind = "echo", retries = true }', "use the workload lin-kv"),
        ('workload = { kind = "lin-kv", rate = 0, retries = true }', "none at rate 0"),
        ('workload = { kind = "lin-kv" }\nstep = [{ expect = "once" }]', "nothing to retry"),
    ],
)
def test_retries_that_cannot_happen_are_refused(text, words, tmp_path):
    (tmp_path / "mine.toml").write_text(f'title = "T"\n{text}')
    with pytest.raises(CommandError, match=words):
        scenario.load(tmp_path / "mine.toml")


@pytest.mark.process
@pytest.mark.long(10, core=True)
def test_the_simulator_names_the_retry_and_the_flag_that_repeats_it(tmp_path, capfd):
    words = ["--retries", "--bin", str(own_raft.copy("reference", tmp_path))]
    with pytest.raises(SystemExit, match="1"):
        main(["sim", "run", "--seeds", "1", "--no-shrink", "--jobs", "1", *words])
    assert re.search(r"refused its retry.*--retries --bin", "".join(capfd.readouterr()), re.DOTALL)


def simulate(program, seeds):
    profile = GuestProfile(command_for([program]), (str(program),), traffic={"retries": True})
    return run_seeds(profile, range(1, seeds + 1))


def play(program):
    return run_scenario(scenario.load(STAGE), 1, program.parent, bin=(str(program),))


@pytest.mark.process
@pytest.mark.long(10)
@pytest.mark.parametrize("name", RIGHT)
def test_a_right_node_passes_the_simulator(name, tmp_path):
    node, edits = RIGHT[name]
    campaign = simulate(edited(edits, tmp_path, node), sized(10, 50))
    assert (campaign.failures, campaign.undecided) == ([], 0)


@pytest.mark.process
@pytest.mark.long(10)
@pytest.mark.parametrize("name", [name for name in MISTAKES if "rare" not in name])
def test_a_mistake_fails_the_simulator(name, tmp_path):
    node, _, edits = MISTAKES[name]
    (failure,) = simulate(edited(edits, tmp_path, node), 50).failures
    assert failure.kind in ("retries", "linearizable")
    assert "highest `seq`" in failure.text


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize("name", RIGHT)
def test_a_right_node_passes_the_stage(name, tmp_path):
    node, edits = RIGHT[name]
    result = play(edited(edits, tmp_path, node))
    assert result.verdict is Verdict.PASS, str(result)


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_fails_the_stage(name, tmp_path):
    node, caught_by, edits = MISTAKES[name]
    result = play(edited(edits, tmp_path, node))
    print(result)
    reasons = [one.document()["reason"] for one in result.problems if one.verdict is Verdict.FAIL]
    assert any(re.search(caught_by, reason, re.DOTALL) for reason in reasons)
