"""From a failure to its cause: the faults in a story, a debugger in a replay, and Ctrl-C."""

import re
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from cluster.common.exits import Exit
from cluster.external.maelstrom.journal import Sent, Step
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.sim.campaigns.interrupt import deferred_interrupt, is_interrupted
from cluster.testing.sim.campaigns.parallel import CHUNK, Task, run_task
from cluster.testing.sim.campaigns.programs import GuestProfile
from cluster.testing.sim.campaigns.shrink import Search
from cluster.testing.sim.guests.debugger import DebuggedProcesses
from cluster.testing.sim.guests.outcome import GuestFailure, GuestOutcome
from cluster.testing.sim.guests.plan import draw_guest_plan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.schedule import HEALING, NEMESIS_OF, GuestFault
from cluster.testing.sim.guests.story import short_story
from cluster.testing.sim.guests.world import run_guest
from cluster.testing.sim.world.plan_file import encode_plan
from cluster.testing.sim.world.schedule import FaultKind
from dashboard.course.own_raft import REFERENCE
from tests.cluster.testing.sim.directories import working_directory  # noqa: F401
from tests.support.commands import call_raftdeck
from tests.support.waiting import until
from wal.common.quantities import MS, SECOND

pytestmark = [pytest.mark.process, pytest.mark.long(3)]
NODES = Path(__file__).parents[1] / "kinds" / "program" / "nodes"
VOTER = (sys.executable, "-S", str(NODES / "voter.py"))
ONE = ("-w", "echo", "--nodes=1", "--nemesis=none", "--rate=1")
STOPS = """
import json, sys
for line in sys.stdin:
    message = json.loads(line)
    body = message["body"]
    if body["type"] == "init":
        breakpoint()
    body |= {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    print(json.dumps({"src": message["dest"], "dest": message["src"], "body": body}), flush=True)
"""


def plan_with(workload, faults):
    return replace(draw_guest_plan(1, workload, nodes=3, nemesis=()), faults=tuple(faults))


def story_of(words, plan):
    with Processes(command_for(words)) as processes:
        run = run_guest(plan, processes, journal=True)
    return "\n".join(
        short_story(
            plan, replace(run, failure=GuestFailure(Finding("progress", Verdict.FAIL, ""), 0))
        )
    )


@contextmanager
def started(*words):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    command = [sys.executable, "-m", "raftdeck", "sim", *words]
    with subprocess.Popen(command, **pipes, text=True, start_new_session=True) as process:
        try:
            yield process
        finally:
            process.terminate()


def test_a_story_names_each_kind_of_fault():
    faults = [
        GuestFault(number, (number + 2) * 500 * MS, kind, "one", 400 * MS, 900, nodes=(1,))
        for number, kind in enumerate(NEMESIS_OF)
        if kind is not FaultKind.MEMBERS  # the reference node has fixed members
    ]
    faults += [
        GuestFault(50, 0, FaultKind.CRASH, "one", MS, nodes=(2,), operations=1),
        GuestFault(51, 0, FaultKind.CUT, "minority", 0, after=HEALING, nodes=(2,)),
    ]
    story = story_of([sys.executable, REFERENCE], plan_with("lin-kv", faults))
    assert set(map(int, re.findall(r"\(fault (\d+)\)", story))) == {x.number for x in faults}
    assert re.search(r"from or to n1 arrive twice .*: \d+ append_re", story)
    assert "The clock of n1 runs at 90.0% of true speed" in story
    assert "n2 dies just after its append" in story
    assert "n2 is cut off until the others acknowledge a write" in story


@pytest.mark.parametrize(
    "words", [(sys.executable, REFERENCE), (*VOTER, "no retry")], ids=["status", "no status"]
)
def test_a_killed_node_starts_again_before_it_appears_in_a_story(words):
    kill = GuestFault(0, SECOND, FaultKind.CRASH, "all", SECOND)
    story = story_of(words, plan_with("lin-kv" if REFERENCE in words else "echo", [kill]))
    later = story.partition("are killed")[2]
    for name in ("n0", "n1", "n2"):
        assert re.search(r"starts? again", re.search(f"{name}.*", later)[0]), story


def test_a_story_quotes_a_duplicate_that_changes_a_log():
    proposal = Sent(1, 0, 2, "n2", "n1", "propose", b"{}", arrivals=[MS, 2 * MS])
    run = GuestOutcome()
    for last, at_ns in enumerate(proposal.arrivals, 1):
        status = Sent(0, at_ns, 1, "n1", "raftdeck", "status", b'{"last":%d}' % last)
        run.journal.append(Step(at_ns, 1, 1, proposal, b"", sent=[status]))
    assert "after a second copy of n2's propose" in short_story(plan_with("lin-kv", []), run)[-2]


def test_a_crash_that_takes_a_moment_is_told_with_its_message():
    panic = r"import time; time.sleep(0.002); sys.exit('\tmain.go:15')"
    Path("dies.py").write_text(STOPS.replace('"init"', '"echo"').replace("breakpoint()", panic))
    story = call_raftdeck(
        "sim", "replay", "1", *ONE, "--bin", sys.executable, "--", "dies.py"
    ).stdout
    assert "n0 gets a tick, just after c1's echo" in story
    assert "    main.go:15" in story


def test_a_step_under_a_debugger_has_no_time_limit(capsys):
    late = ["sh", "-c", 'sleep 0.3; exec "$@"', "sh", *VOTER, "no retry"]
    with DebuggedProcesses(command_for(late, 0.01), None) as processes:
        assert run_guest(draw_guest_plan(1, "echo", nodes=1, nemesis=()), processes).failure is None
    assert "hello from" in capsys.readouterr().err


def stopped_in_pdb():
    Path("stops.py").write_text(STOPS)
    return started("replay", "1", *ONE, "--debugger", "--bin", sys.executable, "--", "stops.py")


def test_a_breakpoint_under_the_adapter_opens_pdb():
    with stopped_in_pdb() as replay:
        story, shown = replay.communicate('p body["node_ids"]\ncontinue\n')
    assert "(Pdb) ['n0']" in shown
    assert story.endswith("every check held\n")


def test_quitting_pdb_ends_the_replay_without_a_verdict():
    with stopped_in_pdb() as replay:
        story, _ = replay.communicate("q\n")
    assert (story, replay.returncode) == ("", Exit.INTERRUPTED)


def test_a_replay_waits_for_enter_and_names_the_process():
    with started(
        "replay", "1", *ONE, "--attach=n0", "--bin", VOTER[0], "--", *VOTER[1:], ""
    ) as replay:
        pid = re.search(r"process (\d+), then press Enter", replay.stderr.readline())[1]
        assert VOTER[2] in until(psutil.Process(int(pid)).cmdline)  # it is empty during exec
        assert replay.communicate("\n")[0].endswith("every check held\n")
    refused = call_raftdeck("sim", "replay", "1", *ONE, "--attach=n7", "--bin", "false")
    assert "give one of this run's nodes: n0" in refused.stderr


@pytest.mark.parametrize("jobs", [1, 2])
def test_ctrl_c_returns_the_seeds_so_far_and_is_no_pass(jobs):
    words = (*VOTER, "no retry")
    task = Task(1, 10**9, GuestProfile(command_for(words), words, "echo", {"rate": 1}, 1, ()))

    def press(total, _):
        # Once only: an interrupted worker may return no seed, and a second Ctrl-C is raised at once.
        if total.seeds == CHUNK and not is_interrupted():
            signal.raise_signal(signal.SIGINT)

    with suppress(KeyboardInterrupt), deferred_interrupt():
        total = run_task(task, jobs, press)
    assert total.seeds >= CHUNK
    assert (total.verdict, total.undecided) == ("unknown", 0)


def test_ctrl_c_while_shrinking_keeps_the_smallest_failure_so_far(monkeypatch):
    def tries(search, plan, real=Search.tries):
        if is_smaller := real(search, plan):
            smaller.append(encode_plan(plan, search.failure.kind))
            signal.raise_signal(signal.SIGINT)
        return is_smaller

    smaller = []
    monkeypatch.setattr(Search, "tries", tries)
    answer = call_raftdeck(
        "sim", "run", *ONE, "--jobs=1", "--bin", VOTER[0], "--", *VOTER[1:], "wrong"
    )
    assert answer.returncode == Exit.INTERRUPTED
    for words in ("the main events", "shrink it further", "1 failed", "kept: "):
        assert words in answer.stdout
    assert [Path("raftdeck-sim/echo-1/schedule.json").read_text()] == smaller
