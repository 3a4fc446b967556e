"""A user's program on virtual time: the same seed gives the same run, and only fair demands are made."""

import re
import sys
from dataclasses import replace

import psutil
import pytest

from cluster.common.exits import UsageError
from cluster.external.maelstrom.journal import Step
from cluster.testing.chaos.scenario.script import Traffic
from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from cluster.testing.sim.campaigns.programs import GuestProfile, checked
from cluster.testing.sim.guests.plan import GuestPlan, draw_guest_plan
from cluster.testing.sim.guests.processes import NotOptedInError, Processes, command_for
from cluster.testing.sim.guests.schedule import CHANGES, NEMESES, GuestFault
from cluster.testing.sim.guests.story import whole_story
from cluster.testing.sim.guests.world import run_guest
from cluster.testing.sim.world.plan import Plan, draw_plan
from cluster.testing.sim.world.plan_file import ScheduleError, decode_as, encode_plan
from cluster.testing.sim.world.schedule import FaultKind, ScheduledFault
from dashboard.course.own_raft import REFERENCE, copy
from tests.cluster.testing.sim.disks import asked_wal
from tests.planted.own_raft_bugs import SEND, edited
from tests.support.paths import ROOT
from tests.support.waiting import has_ended, until
from wal.common.quantities import MS, SECOND

pytestmark = pytest.mark.process
NODES = ROOT / "tests/cluster/testing/kinds/program/nodes"
VIRTUAL = NODES / "virtual.py"
POWER_CUT = GuestFault(0, 1500 * MS, FaultKind.POWER, "all", 10 * MS)


def python(*words, timeout_s=60):
    return command_for([sys.executable, "-S", *words], timeout_s)


def short(kind, *faults, nodes=3, **fields):
    traffic = Traffic(kind=kind, rate=20, concurrency=nodes, settle_s=2)
    return GuestPlan(1, nodes, traffic, 2 * SECOND, faults=faults, **fields)


def run(plan, command, **options):
    with Processes(command) as processes:
        return run_guest(plan, processes, **options)


def messages(outcome):
    return [sent for step in outcome.journal if isinstance(step, Step) for sent in step.sent]


@pytest.fixture(scope="module")
def reference():
    with Processes(python(REFERENCE)) as processes:
        yield processes


@pytest.mark.long(3)
def test_a_seed_gives_the_same_run_again_and_with_its_faults_as_they_struck(reference):
    plan = replace(draw_guest_plan(3, nodes=3), safety_ns=4 * SECOND)
    first = run_guest(plan, reference)
    assert (first.failure, first.unknown) == (None, "")
    assert {one.number for one in first.struck} & {one.number for one in plan.faults if one.after}
    for same in (plan, replace(plan, faults=first.struck)):
        again = run_guest(same, reference, journal=True)
        assert (again.digest, again.history) == (first.digest, first.history)
    less = run_guest(replace(plan, skipped=first.requests[:1]), reference)
    assert first.requests[0] not in less.requests
    assert less.digest != first.digest
    assert reference.started == 3


def test_a_fault_waits_for_a_new_leader_and_hits_it(reference):
    fault = GuestFault(0, MS, FaultKind.PAUSE, "one", SECOND, after="leader")
    outcome = run_guest(short("lin-kv", fault), reference, journal=True)
    won = next(sent for sent in messages(outcome) if b'"role": "leader"' in sent.body)
    assert [(one.at_ns, one.nodes) for one in outcome.struck] == [(won.at_ns + 1, (won.sender,))]
    later = (x.at_ns for x in messages(outcome) if x.sender == won.sender and x.at_ns > won.at_ns)
    assert next(later) == won.at_ns + 1 + SECOND


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("kind", "is_struck"),
    [
        (FaultKind.LOSS, lambda sent: sent.dropped),
        (FaultKind.DUPLICATE, lambda sent: len(sent.arrivals) == 2),
        (FaultKind.LATE, lambda sent: max(sent.arrivals, default=0) > sent.at_ns + 100 * MS),
    ],
)
def test_noise_strikes_only_the_links_of_its_victims_while_it_lasts(reference, kind, is_struck):
    fault = GuestFault(0, 0, kind, "one", SECOND, 700, nodes=(1,))
    outcome = run_guest(short("lin-kv", fault), reference, journal=True)
    struck = list(filter(is_struck, messages(outcome)))
    assert struck
    assert all(x.at_ns <= SECOND and "n1" in (x.src, x.dest) and x.dest[0] == "n" for x in struck)


@pytest.mark.long(1, core=True)
def test_a_win_without_a_campaign_is_not_blamed_on_earlier_messages(tmp_path):
    edits = {"len(self.votes) >= self.majority": "len(self.votes) > 1 or self.term > 1"}
    plan = short("lin-kv", GuestFault(0, SECOND, FaultKind.CUT, "leader", SECOND))
    story = whole_story(plan, run(plan, python(edited(edits, tmp_path)), journal=True))
    first, second, *_ = re.findall(r"becomes the leader[^.]*", "".join(story))
    assert "vote_reply" in first
    assert second.endswith("of term 2 on a tick, without a status as its candidate")


@pytest.mark.long(1, core=True)
def test_a_program_that_stores_nothing_is_killed_only_on_request():
    plan = short("broadcast", POWER_CUT, nodes=1)
    spared = run(plan, python(VIRTUAL, "broadcast"))
    assert (spared.failure, spared.unknown, spared.spared) == (None, "", 1)
    assert run(replace(plan, kills="always"), python(VIRTUAL, "broadcast")).failure


@pytest.mark.long(1)
def test_own_files_survive_a_real_kill_but_not_the_run():
    plan = short("g-set", POWER_CUT, nodes=1)
    with Processes(python(VIRTUAL, "g-set", "files")) as processes:
        first, second = run_guest(plan, processes), run_guest(plan, processes)
    assert (first.failure, first.unknown, len(first.struck), first.resets) == (None, "", 1, 0)
    assert second.digest == first.digest


@pytest.mark.long(3)
def test_a_raft_that_never_syncs_fails_unless_an_older_schedule_spares_it(tmp_path):
    edits = {SEND: "emit(self.name, dest, body)", "node.flush()": "pass"}
    plan = short("lin-kv", POWER_CUT)
    with Processes(python(edited(edits, tmp_path))) as processes:
        killed = run_guest(plan, processes)
        assert killed.failure is None
        assert "power cuts were only kills" in killed.warnings[0]
        assert run_guest(replace(plan, kills="written"), processes).failure


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize("flag", ["leaky", "", "once"])
def test_a_reset_that_keeps_state_is_noticed(flag):
    profile, said = GuestProfile(python(VIRTUAL, "g-set", flag), (), "g-set", {"rate": 2}, 1), []
    assert checked(profile, 1, said.append).reuse == (flag != "leaky")
    assert ["second init" in text for text in said] == [True] * (flag == "leaky")


@pytest.mark.long(3)
@pytest.mark.parametrize("flag", ["", "once"])
def test_a_program_that_holds_but_is_not_deterministic_gets_a_warning(flag):
    command, said = python(VIRTUAL, "unique-ids", flag, "do=random.seed()"), []
    assert checked(GuestProfile(command, (), "unique-ids", {"rate": 2}, 1), 1, said.append).reuse
    assert ["not deterministic. Two runs of seed 1 diverge" in text for text in said] == [True]


@pytest.mark.long(3)
def test_a_request_that_a_follower_wraps_and_forwards_arrives_once(tmp_path):
    edits = {
        'self.answer(client, request, error(11, "this node is not the leader"))':
            'self.send(self.peers[0], {"type": "relay", "term": self.term, "op": request})',
        "def send_entries(": "def on_relay(*_): pass\n    def send_entries(",
    }  # fmt: skip
    twice = GuestFault(0, 0, FaultKind.DUPLICATE, "all", 2 * SECOND, 1000)
    plan = short("lin-kv", twice, timeout_ns=100 * MS)
    outcome = run(plan, python(edited(edits, tmp_path)), journal=True)
    copies = {(x.kind, len(x.arrivals)) for x in messages(outcome) if b'"key"' in x.body}
    assert copies >= {("relay", 1), ("append_request", 2)}
    assert ("relay", 2) not in copies


@pytest.mark.long(3)
@pytest.mark.parametrize("wake", ["node.deadline", "50", "node.deadline * 1000 - 1"])
def test_a_wake_in_seconds_or_as_a_duration_gets_a_warning(tmp_path, wake):
    program = edited({"node.deadline * 1000": wake}, tmp_path)
    warnings = run(short("lin-kv", nodes=1), python(program)).warnings
    assert any("not a duration" in text for text in warnings) == ("1000" not in wake)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("code", "kind", "words"),
    [
        ("1/0", "no crash", "n0 exited with code 1\nIts last lines on stderr.*ZeroDivisionError"),
        ("print('hi')", "protocol", "n0 wrote 'hi' to stdout"),
        ("node.send('n9', {})", "protocol", "unknown dest 'n9'"),
        ("node.send('raftdeck', {'type': 'done'})", "protocol", "after done"),
        (
            "node.send = lambda *_, f=node.send: _[0] == 'raftdeck' and f(_[0], _[1] | {'wak': 1})",
            "protocol",
            "invalid done.*wak",
        ),
        pytest.param("input()", "hang", "did not send done within 5 s", marks=pytest.mark.long(3)),
        pytest.param(
            "os.close(1); os.read(0, 1)", "hang", "closed or redirected", marks=pytest.mark.long(3)
        ),
        pytest.param(
            "while 1: node.send('n0', {})", "hang", "endless loop", marks=pytest.mark.long(3)
        ),
    ],
)
def test_a_mistake_ends_the_run_with_advice(code, kind, words, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    command = python(VIRTUAL, "echo", f"do={code}", timeout_s=5 if kind == "hang" else 60)
    failure = run(short("echo", nodes=1), command).failure
    assert failure.kind == kind
    assert re.search(words, failure.text, re.DOTALL)


@pytest.mark.long(1)
def test_a_run_without_a_request_has_a_verdict(reference):
    plan = short("lin-kv", nodes=1)
    assert "n0 exited with code 3" in run(plan, command_for(["sh", "-c", "exit 3"])).failure.text
    idle = run_guest(replace(plan, traffic=Traffic(kind="lin-kv", rate=0)), reference)
    assert (idle.failure, idle.unknown) == (None, "no request was sent")


def test_a_power_cut_keeps_exactly_the_synced_changes_and_a_kill_keeps_all():
    wal, ask = asked_wal()
    ask("append", entries=[1, 2])
    ask("truncate", **{"from": 2})
    ask("append", entries=[3])
    ask("sync")
    ask("append", entries=[4])
    wal.kill()
    wal.power_cut(torn=False)
    assert ask("read")["entries"] == [1, 3]
    ask("append", entries=[5])
    wal.kill()
    assert ask("read")["entries"] == [1, 3, 5]
    ask("sync")
    wal.kill()
    wal.power_cut(torn=False)
    assert ask("read")["entries"] == [1, 3, 5]


@pytest.mark.long(1, core=True)
def test_messages_that_go_round_end_the_wait_for_progress_early(monkeypatch):
    monkeypatch.setattr("cluster.testing.sim.guests.world.LIVENESS_STEPS", 200)
    loop = "do=node.receive = lambda _, node=node: node.send('n0', {'type': 'again'})"
    plan = replace(short("lin-kv", nodes=1), safety_ns=0)
    outcome = run(plan, python(VIRTUAL, "lin-kv", loop))
    assert "cause each other without end" in outcome.failure.found.advice
    assert outcome.steps < 1000


@pytest.mark.long(1, core=True)
def test_lines_and_stderr_may_be_larger_than_a_pipe():
    code = "do=sys.stderr.write('x' * 99_000); node.send('n0', {'in_reply_to': 0, 'type': 'x' * 200_000})"
    outcome = run(
        replace(short("echo", nodes=1), safety_ns=SECOND // 4), python(VIRTUAL, "echo", code)
    )
    assert (outcome.failure, outcome.unknown) == (None, "")


@pytest.mark.long(1)
def test_the_child_of_a_wrapper_ends_with_the_processes(tmp_path):
    script = f'sleep 300 & echo $! > {tmp_path}/pid; "$@"'
    command = command_for(["sh", "-c", script, "sh", sys.executable, "-S", VIRTUAL, "echo"], 60)
    with Processes(command) as processes:
        run_guest(short("echo", nodes=1), processes)
        child = psutil.Process(int((tmp_path / "pid").read_text()))
    until(lambda: has_ended(child))


@pytest.mark.long(3)
def test_a_program_on_real_time_is_told_how_to_opt_in():
    with pytest.raises(NotOptedInError, match=r'(?s)small\.py.*"now".*"done".*tick'):
        run(short("echo", nodes=1), python(NODES / "small.py", "echo", timeout_s=5))


@pytest.mark.long(3)
def test_the_skeleton_opts_in_and_makes_no_progress(tmp_path):
    failure = run(short("lin-kv"), python(copy("skeleton", tmp_path))).failure
    assert failure.kind == "progress"
    assert "n1 is follower in term 0" in failure.text


@pytest.mark.long(3)
@pytest.mark.parametrize("workload", GUEST_WORKLOADS)
def test_each_workload_passes_a_right_node_and_fails_a_wrong_one(workload):
    plans = [draw_guest_plan(seed, workload) for seed in range(1, 50)]
    with Processes(python(VIRTUAL, workload)) as right:
        for plan in plans[:4]:
            outcome = run_guest(plan, right)
            assert (outcome.failure, outcome.unknown) == (None, ""), plan.seed
    with Processes(python(VIRTUAL, workload, "wrong")) as wrong:
        assert any(run_guest(plan, wrong).failure for plan in plans)


@pytest.mark.long(1)
@pytest.mark.parametrize("name", NEMESES)
def test_a_named_nemesis_gives_every_seed_its_faults_and_no_others(name):
    for seed in range(20):
        kinds = {fault.kind for fault in draw_guest_plan(seed, nemesis=[name]).faults}
        assert set() < kinds <= set(NEMESES[name])


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"workload": "bank"}, "no workload 'bank'"),
        ({"nodes": 0}, "nodes: give 1 to"),
        ({"nemesis": ["kil"]}, "no 'kil'.*kill"),
    ],
)
def test_a_wrong_option_is_refused(options, words):
    with pytest.raises(UsageError, match=words):
        draw_guest_plan(1, **options)


def test_a_schedule_of_the_built_in_node_refuses_a_fault_for_programs():
    plan = replace(draw_plan(1), faults=(ScheduledFault(0, 0, FaultKind.LATE, "all", MS, 5),))
    with pytest.raises(ScheduleError, match="late needs a program"):
        decode_as(Plan, encode_plan(plan))


@pytest.mark.long(3)
@pytest.mark.parametrize("change", CHANGES)
def test_a_fault_does_not_wait_for_a_change_that_the_statuses_never_show(change):
    status = "do=node.send('raftdeck', {'type': 'status', 'role': 'follower', 'term': 0})"
    cut = GuestFault(0, 3 * SECOND, FaultKind.CUT, "one", MS, after=change)
    plan = replace(short("echo", cut), safety_ns=4 * SECOND)
    assert run(plan, python(VIRTUAL, "echo", status)).struck


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("settle_s", [2, 41])  # 3 x 41 s > LIVENESS_S
def test_a_set_that_refuses_every_write_after_its_restart_fails(settle_s):
    refuse = "node.on_add = lambda _: {'type': 'error', 'code': 11}"
    flags = "g-set", "files", f"do=if now > 1500: {refuse}"
    plan = short("g-set", replace(POWER_CUT, kind=FaultKind.CRASH), nodes=1)
    plan = replace(plan, traffic=Traffic("g-set", 20, concurrency=1, settle_s=settle_s))
    assert run(plan, python(VIRTUAL, *flags[:2])).failure is None
    outcome = run(plan, python(VIRTUAL, *flags), journal=True)
    assert outcome.failure.kind == "writes resume"
    assert "no write was acknowledged" in outcome.failure.text
    assert "hint" not in outcome.failure.text
    assert "--settle" not in str(outcome.failure), "the simulator has no such option"
    assert whole_story(plan, outcome)


@pytest.mark.long(3)
def test_a_read_under_another_name_does_not_make_up_for_a_refused_write(tmp_path):
    (path := tmp_path / "own.py").write_text(
        "def requests(client):\n"
        "    yield {'type': 'add', 'element': client.unique()}\n"
        "    yield {'type': 'size'}\n"
        "def judge(operations): return []\n"
    )
    change = (
        "do=node.on_size = lambda _: {'value': 1}\n"
        "if now > 1500: node.on_add = lambda _: {'type': 'error', 'code': 11}"
    )
    plan = short(str(path), replace(POWER_CUT, kind=FaultKind.CRASH), nodes=1)
    outcome = run(plan, python(VIRTUAL, "g-set", "files", change))
    assert outcome.failure is None
    assert "after the last fault, no `add` succeeded" in outcome.unknown
