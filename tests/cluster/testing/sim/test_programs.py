"""`raftdeck sim` with `--bin`: campaigns, stories, replays and refusals."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from multiprocessing import get_context
from pathlib import Path

import msgspec
import psutil
import pytest

from cluster.common.exits import Exit, UsageError
from cluster.emulator.recording.reader import Recording
from cluster.testing.chaos.report.files import junit
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.sim.campaigns.grading import grade
from cluster.testing.sim.campaigns.parallel import Task, run_task
from cluster.testing.sim.campaigns.programs import GuestProfile, run_seeds
from cluster.testing.sim.guests.plan import GuestPlan, draw_guest_plan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.schedule import GuestFault
from cluster.testing.sim.guests.world import run_guest
from cluster.testing.sim.world.plan import draw_plan
from cluster.testing.sim.world.plan_file import decode_as, encode_plan
from cluster.testing.sim.world.schedule import FaultKind
from tests.cluster.testing.sim.directories import working_directory  # noqa: F401
from tests.planted.own_raft_bugs import edited
from tests.support.commands import call_raftdeck
from tests.support.waiting import until
from wal.common.quantities import SECOND

pytestmark = pytest.mark.process
NODES = Path(__file__).parents[1] / "kinds" / "program" / "nodes"
LIGHT = ("-w", "echo", "--rate", "1", "--nemesis", "delay", "--nodes", "3")


def voter(flaw):
    return sys.executable, "-S", str(NODES / "voter.py"), flaw


def sim(flaw, *words):
    name, *arguments = voter(flaw)
    return call_raftdeck("sim", *words, "--bin", name, "--", *arguments)


@pytest.mark.long(10, core=True)
def test_a_failure_becomes_a_story_whose_commands_repeat_it():
    answer = sim("old votes", "run", *LIGHT, "--jobs=1", "--json")
    document = json.loads(answer.stdout)
    assert (answer.returncode, len(document["failures"])) == (Exit.FAILED, 1)
    assert answer.stderr.startswith("checking that")
    story = "\n".join(document["story"])
    for words in ("'s nod to n", "is delayed", "which is from term"):
        assert words in story
    old_term = re.findall(r"which is from term (\d+)", story)[-1]
    assert re.search(rf"asks? for votes in term {old_term}\.", story)
    assert len(document["story"]) < 35
    assert "voter" not in Path(document["kept"][0], "schedule.json").read_text()

    watch, replay = (shlex.split(x.partition(" raftdeck ")[2]) for x in document["story"][-2:])
    again = call_raftdeck(*replay)
    verdict = again.stdout.splitlines()[-1]
    assert again.returncode == Exit.FAILED
    assert verdict in document["story"]
    assert r"n0 stderr: hello from \x1bn0" in again.stdout

    assert call_raftdeck(*watch[:2], "--record=film", *watch[2:]).returncode == Exit.FAILED
    with Recording.open(Path("film")) as recording:
        frames, messages = list(recording.frames_since(0)), recording.messages()
    assert frames[0].unix_ms == 0, "the dashboard's clock must be that of the story"
    assert frames[-1].leader() is not None
    assert any(each.kind == "nod" and each.delayed and not each.family for each in messages)
    assert messages[-1].summary == verdict


@pytest.mark.long(3)
def test_a_failure_that_cannot_be_repeated_says_where_two_runs_part():
    answer = sim("random", "run", *LIGHT, "--jobs=1")
    assert answer.returncode == Exit.FAILED
    for words in ("not deterministic", "gets echo from c", "the other writes", "the real clock"):
        assert words in answer.stderr
    assert not Path("raftdeck-sim").exists()


@pytest.mark.long(10)
def test_a_failure_that_needs_a_leaky_reset_is_only_a_warning():
    profile = GuestProfile(command_for(voter("leak")), voter("leak"), "echo", nemesis=())
    total = run_seeds(profile, [1, 2])
    assert not total.failures
    assert "must clear all its state" in total.warnings[0]
    answer = sim("leak", "run", *LIGHT, "--seeds=2", "--jobs=1")
    assert answer.returncode == Exit.HELD
    assert "gets a new process" in answer.stderr


@pytest.mark.long(10)
def test_a_pool_runs_the_seeds_and_names_a_host_without_the_program():
    profile = GuestProfile(command_for(voter("")), voter(""), "echo", nemesis=())
    absent = replace(profile, command=msgspec.structs.replace(profile.command, arguments=("/no",)))
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        pool.size = 1
        assert run_task(Task(1, 2, profile), pool, lambda *_: None).acked > 0
        with pytest.raises(UsageError, match="has no /no; copy it"):
            run_task(Task(1, 2, absent), pool, lambda *_: None)


@pytest.mark.long(10)
def test_the_story_of_a_crash_ends_with_its_message_and_stderr():
    story, _, verdict = sim("crash", "run", *LIGHT, "--jobs=1").stdout.partition("FAILED")
    assert story.endswith("'s beg {era: 1}.\n")
    assert "no begging" in verdict


@pytest.mark.long(10)
def test_a_program_that_ends_at_once_is_reported_without_a_story():
    answer = call_raftdeck("sim", "run", "--jobs=1", "--bin", "false")
    assert answer.returncode == Exit.FAILED
    assert "exited with code 1" in answer.stderr
    assert not Path("raftdeck-sim").exists()


@pytest.mark.long(10)
def test_without_shrinking_every_failing_seed_is_reported_with_its_options():
    answer = sim("wrong", "run", *LIGHT, "--seeds=2", "--no-shrink", "--json")
    _, second = json.loads(answer.stdout)["failures"]
    assert second["text"] in call_raftdeck(*shlex.split(second["command"])[1:]).stdout


@pytest.mark.long(10)
def test_minimise_leaves_one_request_of_a_program_without_statuses():
    cut = GuestFault(7, 0, FaultKind.CUT, "one", 10 * SECOND, nodes=(1,))
    plan = replace(draw_guest_plan(1, "broadcast", nodes=5), faults=(cut,))
    Path("cut.json").write_text(encode_plan(plan))
    story = sim("no retry", "minimise", "cut.json").stdout
    assert story.count("with broadcast_ok") == 1
    assert "but the link is cut" in story
    assert "of 3 final reads" in story
    assert sim("no retry", "replay", "cut.json", "--without=7").returncode == Exit.HELD


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("run -w echo", "name it with --bin"),
        ("replay 1 --log-stderr", "name it with --bin"),
        ("replay guest.json", "with --bin"),
        ("minimise 196", "needs --bin"),
        ("replay . BIN", "did you mean schedule.json?"),
        ("real guest.json out", "with --bin"),
        ("replay own.json BIN", "leave out --bin"),
        ("watch guest.json --nodes 3 BIN", "leave out --nodes 3"),
        ("replay guest.json --without 999 BIN", "no fault 999"),
        ("run --profile swarm BIN", "--profile cannot be used with --bin"),
        ("run --resume x BIN", "--seed FIRST"),
        ("run --time-limit 5 BIN", "more --seeds"),
        ("run --nemesis kil BIN", "there is no 'kil'"),
        ("run --nemesis= BIN", "or only none"),
        ("run --nemesis none,kill BIN", "or only none"),
        ("run --nodes 1 --nemesis kill,partition BIN", "partition: one node has no links"),
        ("minimise 1 --jobs 2 BIN", "--jobs cannot be used with --bin"),
        ("minimise own.json --out x", "name it with --bin"),
        ("run --concurrency 2n BIN", "needs --nodes"),
        ("run -w broadcast --topology star BIN", "star"),
        ("run --bin ./missing", "no such file"),
    ],
)
def test_a_wrong_command_line_is_refused_with_a_remedy(line, words):
    Path("guest.json").write_text(encode_plan(draw_guest_plan(1)))
    Path("schedule.json").touch()
    Path("own.json").write_text(encode_plan(draw_plan(1)))
    answer = call_raftdeck("sim", *line.replace("BIN", "--bin false").split())
    assert answer.returncode == Exit.USAGE
    assert words in answer.stderr


@pytest.mark.long(1)
def test_a_single_node_gets_no_faults_of_links():
    kinds = {fault.kind for seed in range(30) for fault in draw_guest_plan(seed, nodes=1).faults}
    assert kinds == {FaultKind.PAUSE, FaultKind.CRASH, FaultKind.POWER, FaultKind.SLOW_DISK}


@pytest.mark.long(1)
def test_a_fault_after_the_end_of_all_faults_gets_a_warning():
    late = GuestFault(7, 99 * SECOND, FaultKind.CUT, "one", SECOND)
    Path("late.json").write_text(encode_plan(replace(draw_guest_plan(1), faults=(late,))))
    answer = call_raftdeck("sim", "replay", "late.json", "--bin", "false")
    assert "these faults are never injected: 7;" in answer.stderr


@pytest.mark.long(1)
def test_a_directory_does_not_hide_a_program_on_the_path():
    Path("false").mkdir()
    assert command_for(["false"]).arguments == (shutil.which("false"),)
    with pytest.raises(UsageError, match="is a directory"):
        command_for(["./false"])


@pytest.mark.long(1)
def test_junit_has_the_story_of_a_failure():
    check = Finding("simulator", Verdict.FAIL, "seed 2", ["n1 wins", "raftdeck sim replay 2"])
    run = {"scenario": "s", "seed": 1, "seconds": 0, "report": "", "verdict": "fail"}
    text = junit([run | {"checks": [check.document()]}], missing=0)
    assert b'"simulator: seed 2">simulator: seed 2\nn1 wins\nraftdeck sim replay 2<' in text


@pytest.mark.long(1)
@pytest.mark.parametrize("node", [0, 4])
def test_a_fault_of_a_node_that_does_not_exist_is_refused(node):
    document = json.loads(encode_plan(draw_guest_plan(1, nodes=3)))
    document["plan"]["faults"][0]["nodes"] = [node]
    with pytest.raises(ValueError, match=f"no node {node}; give 1 to 3, where 3 is n0"):
        decode_as(GuestPlan, json.dumps(document))


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"traffic": {"kind": "lin-kv", "api": "etcd"}}, "api: a program has no etcd gateway"),
        ({"links": {"loss": 1001}}, "loss: give 0 to 1000 permille, not 1001"),
        ({"links": {"duplication": -1}}, "duplication: give 0 to 1000 permille"),
        ({"links": {"rate": -1}}, "rate: -1 is negative"),
        ({"disk": {"wake": -1}}, "wake: -1 is negative"),
        ({"skipped": [[0, 1]]}, "skipped: clients and requests count from 1"),
        ({"skipped": [[1, -1]]}, "skipped: clients and requests count from 1"),
    ],
)
def test_a_schedule_with_an_impossible_value_is_refused(change, words):
    document = json.loads(encode_plan(draw_guest_plan(1)))
    document["plan"] |= change
    with pytest.raises(ValueError, match=words):
        decode_as(GuestPlan, json.dumps(document))


@pytest.mark.long(1)
@pytest.mark.parametrize("kind", [FaultKind.LOSS, FaultKind.LATE, FaultKind.DUPLICATE])
def test_noise_for_more_than_all_messages_is_refused(kind):
    fault = GuestFault(0, 0, kind, "all", SECOND, 1000)
    with pytest.raises(ValueError, match="amount: give 0 to 1000 permille, not 1001"):
        replace(fault, amount=1001)


@pytest.mark.long(10)
def test_a_seed_without_a_verdict_comes_with_its_command():
    answer = sim("mute", "run", *LIGHT, "--seed=7", "--seeds=1", "--jobs=1")
    again = shlex.split(answer.stdout.splitlines()[-1])
    assert again[:4] == ["raftdeck", "sim", "replay", "7"]
    assert call_raftdeck(*again[1:]).returncode == answer.returncode == 3


@pytest.mark.long(10)
def test_an_error_of_the_system_without_a_file_names_none(monkeypatch):
    def refuse(*_, **__):
        raise OSError(24, "Too many open files")

    monkeypatch.setattr("cluster.testing.sim.campaigns.run.run_task", refuse)
    answer = sim("", "run", "--jobs=1")
    assert answer.returncode == Exit.UNFIT
    assert "Too many open files; run it again with --debug" in answer.stderr


@pytest.mark.long(1)
def test_a_schedule_keeps_the_whole_plan():
    plan = replace(draw_guest_plan(5), skipped=((1, 2),))
    assert decode_as(GuestPlan, encode_plan(plan)) == plan


@pytest.mark.long(30)
@pytest.mark.needs("node")
def test_the_javascript_raft_holds_and_a_seed_gives_the_same_history_twice():
    profile = GuestProfile(command_for([NODES / "raft.js"]), ("raft.js",))
    with Processes(profile.command) as processes:
        runs = [run_guest(profile.plan(seed), processes) for seed in range(8)]
    assert [run.failure for run in runs] == [None] * 8
    assert len({run.history for run in runs}) == 8
    again = profile.run_fresh(profile.plan(7))
    assert (again.history, again.digest) == (runs[7].history, runs[7].digest)


@pytest.mark.long(10)
def test_a_grade_has_the_story_of_a_log_that_is_cut_without_a_conflict(tmp_path):
    check = 'if index > self.last or self.log[index]["term"] != entry["term"]:'
    finding = grade([str(edited({check: "if True:"}, tmp_path))], range(1, 100), tmp_path)
    assert finding.verdict == "fail"
    assert any("cuts its log back" in line for line in finding.lines)


@pytest.mark.long(10)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_an_interrupted_campaign_leaves_no_process(number, tmp_path):
    name, *arguments = voter(str(tmp_path))
    main = "from dashboard.cli.main import main; raise SystemExit(main())"
    words = ["sim", "run", *LIGHT, "--seeds=1000000", "--jobs=2", "--bin", name, "--", *arguments]

    def running():
        found = psutil.process_iter(["cmdline", "ppid"])
        return [each.info for each in found if str(tmp_path) in (each.info["cmdline"] or ())]

    with subprocess.Popen(
        [sys.executable, "-c", main, *words],
        stderr=subprocess.PIPE,
        env=os.environ | {"TMPDIR": str(tmp_path)},
        start_new_session=True,
    ) as campaign:
        try:
            until(lambda: len({x["ppid"] for x in running()} - {os.getpid(), campaign.pid}) >= 2)
            os.killpg(campaign.pid, number)
            until(lambda: not running())
            assert b"Traceback" not in campaign.communicate()[1]
        finally:
            campaign.kill()


@pytest.mark.long(10)
def test_a_crash_shows_its_last_output_also_without_a_story():
    assert "no begging" in sim("crash", "run", *LIGHT, "--seeds=1", "--no-shrink").stderr
