"""The simulator's faults for rare bugs in a user's program: bare majorities, crash points, clocks and copies."""

import json
import sys
from dataclasses import replace

import pytest

from cluster.external.maelstrom.journal import Step
from cluster.external.maelstrom.wire import decode_line, envelope_of
from cluster.testing.chaos.scenario.script import Traffic
from cluster.testing.sim.campaigns.programs import GuestProfile
from cluster.testing.sim.campaigns.shrink_guests import shrink_guest
from cluster.testing.sim.guests.clock import NodeClock
from cluster.testing.sim.guests.node import OWN_FILES_SPARED
from cluster.testing.sim.guests.outcome import Note
from cluster.testing.sim.guests.plan import GuestPlan, draw_guest_plan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.schedule import HEALING, MOMENTS, GuestFault
from cluster.testing.sim.guests.storage import SimWal
from cluster.testing.sim.guests.world import run_guest
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.heap import EventHeap
from cluster.testing.sim.world.plan_file import ScheduleError, decode_as, encode_plan
from cluster.testing.sim.world.schedule import FaultKind
from dashboard.course.own_raft import REFERENCE
from tests.planted.own_raft_bugs import edited
from tests.planted.rare_raft_bugs import LEASE, MISTAKES
from tests.support.commands import call_raftdeck
from tests.support.paths import ROOT
from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream

pytestmark = pytest.mark.process
NODES = ROOT / "tests/cluster/testing/kinds/program/nodes"
PRIMARY = NODES / "primary.py"
ABSENCE = GuestFault(9, 0, FaultKind.CUT, "leader", 0, after=HEALING)
TWICE = GuestFault(0, 0, FaultKind.DUPLICATE, "all", 2 * SECOND, 1000)


def python(*words):
    return command_for([sys.executable, "-S", *words], 60)


def short(*faults, nodes=3, **fields):
    traffic = Traffic(kind="lin-kv", rate=10, concurrency=nodes)
    return GuestPlan(1, nodes, traffic, 2 * SECOND, faults=faults, **fields)


def run(plan, *words):
    with Processes(python(*words)) as processes:
        return run_guest(plan, processes, journal=True)


def messages(outcome):
    return [sent for step in outcome.journal if isinstance(step, Step) for sent in step.sent]


def stored(plan):
    return decode_as(GuestPlan, encode_plan(plan))


@pytest.fixture(scope="module")
def reference():
    with Processes(python(REFERENCE)) as processes:
        yield processes


@pytest.mark.long(1, core=True)
def test_a_schedule_of_version_1_gives_the_run_that_it_gave_when_it_was_written():
    text = (ROOT / "tests/releases/guest-schedule-1.json").read_text()
    outcome = run(decode_as(GuestPlan, text), PRIMARY, "opaque")
    assert f"digest {outcome.digest}" == json.loads(text)["expect"]


@pytest.mark.long(1)
@pytest.mark.parametrize("kind", [FaultKind.CUT, FaultKind.PAUSE, FaultKind.CRASH])
def test_a_raft_elects_a_leader_and_writes_with_a_bare_majority(reference, kind):
    outcome = run_guest(short(replace(ABSENCE, kind=kind)), reference, journal=True)
    assert (outcome.failure, outcome.exercised.majorities) == (None, 1)
    times = {note.kind: note.at_ns for note in outcome.journal if isinstance(note, Note)}
    assert times["healed"] > times["majority"] + 250 * MS


@pytest.mark.long(10)
def test_a_raft_that_needs_all_nodes_fails_and_shrinks_to_the_absence(tmp_path, monkeypatch):
    monkeypatch.setattr("cluster.testing.sim.guests.world.LIVENESS_S", 3)
    profile = GuestProfile(
        python(edited({"len(names) // 2 + 1": "len(names)"}, tmp_path)), ("raft",)
    )
    plan = short(TWICE, replace(ABSENCE, nodes=(1, 2)), nodes=5)
    shrunk, _ = shrink_guest(profile, plan, profile.result(1, profile.run_fresh(plan)), 300)
    assert (shrunk.plan.nodes, shrunk.plan.faults) == (3, (replace(ABSENCE, nodes=(1,)),))
    assert "a majority (n0, n2)" in profile.run_fresh(stored(shrunk.plan)).failure.text


@pytest.mark.long(10)
def test_a_quiet_healing_catches_a_leader_that_repairs_only_with_new_entries(tmp_path, monkeypatch):
    monkeypatch.setattr("cluster.testing.sim.guests.world.LIVENESS_S", 3)
    edits = {
        "prev + 1 + BATCH_MAX]": "prev + 1 + BATCH_MAX * (self.commit < self.last)]",
        "self.role, self.leader, self.votes =": 'if self.name != "n0": return self.reset_election_timer()\n'
        "        self.role, self.leader, self.votes =",
    }
    program = edited(edits, tmp_path)
    plan = short(GuestFault(0, SECOND, FaultKind.CUT, "one", SECOND, nodes=(1,)))
    assert run(plan, program).failure is None
    assert run(replace(plan, quiet_healing=True), program).failure.kind == "followers catch up"


@pytest.mark.long(1)
def test_a_store_with_a_fixed_primary_only_gets_a_warning_without_it():
    outcome = run(short(replace(ABSENCE, nodes=(3,))), PRIMARY, "plain")
    assert (outcome.failure, outcome.unknown) == (None, "")
    assert "a bare majority" in outcome.warnings[0]


@pytest.mark.long(1)
def test_a_forced_power_cut_that_can_reach_no_data_gives_a_warning():
    cut = GuestFault(0, SECOND, FaultKind.POWER, "one", MS, nodes=(1,))
    outcome = run(short(cut, kills="always"), PRIMARY, "plain")
    assert any("the program stores nothing" in text for text in outcome.warnings)


@pytest.mark.long(1)
def test_the_user_can_demand_progress_of_a_majority(monkeypatch):
    monkeypatch.setattr("cluster.testing.sim.guests.world.LIVENESS_S", 3)
    assert GuestProfile(python(PRIMARY), ("primary",), majority=True).plan(1).demands_majority
    plan = stored(short(replace(ABSENCE, nodes=(3,)), demands_majority=True))
    assert run(plan, PRIMARY, "plain").failure.kind == "majority"


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (("-w", "echo"), "needs the workload lin-kv"),
        (("--nodes", "2"), "at least three nodes"),
        (("--nodes", "3", "--concurrency", "2"), "a client for each node"),
        (("--nemesis", "loss"), "needs partition, pause, kill or powercut"),
    ],
)
@pytest.mark.long(1)
def test_a_majority_that_no_seed_could_test_is_refused(options, text):
    answer = call_raftdeck("sim", "replay", "1", "--majority", *options, "--bin", sys.executable, "--", str(REFERENCE))  # fmt: skip
    assert (answer.returncode, text in answer.stderr) == (2, True), answer


@pytest.mark.long(1)
def test_a_fault_does_not_wait_forever_for_a_field_that_a_late_status_lacks(tmp_path):
    edits = {"node.report()": "node.term and node.report()", '"vote": self.vote, "last": self.last, ': ""}  # fmt: skip
    fault = GuestFault(0, 0, FaultKind.PAUSE, "one", MS, after="append")
    plan = replace(short(fault, infers_roles=True), safety_ns=3 * SECOND)
    assert len(run(plan, edited(edits, tmp_path)).struck) == 1


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("operations", "made"),
    [(1, ["append"]), (2, ["append"] * 2), (3, ["append", "append", "sync"])],
)
def test_a_crash_interrupts_a_vote_after_any_operation_of_wal(reference, operations, made):
    crash = GuestFault(0, 0, FaultKind.CRASH, "one", MS, after="store", operations=operations)
    plan = short(crash)
    outcome = run_guest(plan, reference, journal=True)
    at = next(at for at, x in enumerate(outcome.journal) if isinstance(x, Note) and x.fault)
    step = outcome.journal[at - 1]
    assert (step.cause.kind, [sent.kind for sent in step.sent]) == ("vote_request", made)
    assert (outcome.failure, outcome.exercised.interrupted) == (None, 1)
    pinned = stored(replace(plan, faults=outcome.struck))
    assert run_guest(pinned, reference).digest == outcome.digest


@pytest.mark.long(10)
@pytest.mark.parametrize(("operations", "kind"), [(1, "committed entries are kept"), (2, None)])
def test_a_raft_fails_if_a_crash_leaves_its_wal_empty(tmp_path, operations, kind):
    edits = {
        old: new.replace("index <= self.last", "index == 4")
        for old, new in MISTAKES["rewrite-in-two-operations"].items()
    }
    crash = GuestFault(0, 0, FaultKind.CRASH, "one", MS, after="repair", operations=operations)
    outcome = run(short(crash), edited(edits, tmp_path))
    assert (outcome.exercised.interrupted, outcome.failure and outcome.failure.kind) == (1, kind)


@pytest.mark.long(3)
@pytest.mark.parametrize("moment", MOMENTS)
def test_a_fault_waits_for_each_moment(reference, moment):
    plan = short(
        GuestFault(0, SECOND, FaultKind.CUT, "leader", SECOND),
        GuestFault(1, 1500 * MS, FaultKind.CRASH, "majority", MS),
        GuestFault(2, SECOND, FaultKind.PAUSE, "one", MS, after=moment),
        timeout_ns=50 * MS,
        burst_ns=400 * MS,
    )
    outcome = run_guest(replace(plan, safety_ns=4 * SECOND), reference)
    assert [fault.at_ns > SECOND for fault in outcome.struck if fault.number == 2] == [True]


@pytest.mark.long(3)
@pytest.mark.parametrize("seed", range(1, 9))
def test_the_stored_faults_of_a_run_repeat_it(reference, seed):
    plan = draw_guest_plan(seed, clock_drift=30)
    first = run_guest(plan, reference)
    assert first.failure is None
    assert run_guest(stored(replace(plan, faults=first.struck)), reference).digest == first.digest


def test_a_strict_sync_leaves_out_later_entries_and_recovery_makes_them_durable():
    heap, replies = EventHeap(), []
    wal = SimWal(heap, DiskTimes(), Stream(1), replies.append, strict=True)

    def ask(*bodies):
        for body in bodies:
            wal.take(*decode_line(envelope_of("n0", "wal", body | {"msg_id": 1}).line()))
        heap.run_until(heap.now + SECOND)
        wal.kill()
        return json.loads(bytes(replies.pop().body))

    ask({"type": "append", "entries": [1]}, {"type": "sync"}, {"type": "append", "entries": [2]})
    wal.power_cut(torn=False)
    ask({"type": "append", "entries": [3]})
    assert ask({"type": "read"})["entries"] == [1, 3]
    wal.power_cut(torn=False)
    assert ask({"type": "read"})["entries"] == [1, 3]


def test_a_clock_keeps_what_it_has_lost_and_never_rings_early():
    clock = NodeClock(heap := EventHeap())
    clock.set_rate(300)
    heap.run_until(clock.when(100))
    assert (heap.now, clock.now) == (334, 100)
    clock.set_rate(1000)
    assert clock.when(150) == 384


@pytest.mark.long(1)
def test_a_node_with_a_slow_clock_gets_its_ticks_later():
    drift = GuestFault(0, 0, FaultKind.CLOCK_RATE, "one", 800 * MS, 500, nodes=(1,))
    steps = [x for x in run(short(drift), PRIMARY, "plain").journal if isinstance(x, Step)]
    ticks = [
        (x.at_ns // MS, json.loads(x.line)["now"]) for x in steps if x.node == 1 and not x.cause
    ]
    assert ticks[:3] == [(400, 200), (800, 400), (1000, 600)]


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("mode", "rule", "copied"),
    [
        ("opaque", "own", {"hello"}),
        ("queued", "own", {"hello"}),
        ("opaque", "opaque", {"hello", "propose"}),
    ],
)
def test_an_encoded_request_is_duplicated_only_on_request(mode, rule, copied):
    outcome = run(short(TWICE, duplicates=rule), PRIMARY, mode)
    assert {sent.kind for sent in messages(outcome) if len(sent.arrivals) > 1} == copied


@pytest.mark.long(1)
@pytest.mark.parametrize("mode", ["relayed", "wrapped", "sealed"])
def test_a_request_is_not_duplicated_in_a_relay_or_an_envelope(mode):
    traffic = Traffic(kind="lin-kv", rate=6, concurrency=3)
    plan = short(replace(TWICE, duration_ns=6 * SECOND), duplicates="own")
    outcome = run(replace(plan, traffic=traffic, safety_ns=6 * SECOND), PRIMARY, mode)
    copied = [sent.body for sent in messages(outcome) if len(sent.arrivals) > 1]
    assert outcome.failure is None
    assert {b"hello" in body for body in copied} == {True}


def test_selective_noise_hits_only_some_types_and_its_copies_come_late(reference):
    outcome = run_guest(short(replace(TWICE, types=500)), reference, journal=True)
    copied = [sent for sent in messages(outcome) if len(sent.arrivals) > 1]
    assert set() < {sent.kind for sent in copied} < set(outcome.exercised.messages)
    assert max(sent.arrivals[1] - sent.at_ns for sent in copied) > 200 * MS


@pytest.mark.long(10)
@pytest.mark.parametrize(
    ("program", "nemesis", "code", "start"),
    [
        ((PRIMARY, "plain"), "duplicate", 3, "unknown (duplicate had no effect): "),
        ((NODES / "virtual.py", "lin-kv"), "loss", 0, "pass (loss had no effect): "),
        ((PRIMARY, "plain"), "delay", 0, "pass: "),
    ],
)
def test_a_fault_without_an_effect_gives_no_plain_pass(program, nemesis, code, start):
    words = f"sim run --seeds 2 --jobs 1 -n 3 --no-shrink --nemesis {nemesis} --bin".split()
    answer = call_raftdeck(*words, sys.executable, "--", *map(str, program))
    assert (answer.returncode, answer.stdout[: len(start)]) == (code, start)
    assert f"fault hits: {nemesis} " in answer.stdout


@pytest.mark.long(1)
def test_the_counts_of_a_run_agree_with_its_journal(reference):
    plan = short(GuestFault(0, SECOND, FaultKind.POWER, "all", MS))
    outcome = run_guest(plan, reference, journal=True)
    counts = outcome.exercised
    for kind in ("vote_request", "append_reply", "sync"):
        arrivals = sum(len(sent.arrivals) for sent in messages(outcome) if sent.kind == kind)
        assert (counts.messages | counts.wal)[kind] == arrivals
    assert (counts.restarts, counts.effects) == (3, {"powercut": 3})


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"nodes": [1, 2]}, "must leave a majority"),
        ({"kind": "loss"}, "healing needs a fault of the kind cut"),
        ({"operations": 1}, "only crash and power"),
        ({"types": 500}, "only loss, late and duplicate"),
        ({"kind": "clock-rate", "after": ""}, "give a rate of 1 to"),
    ],
)
def test_a_schedule_with_an_impossible_fault_is_refused(change, words):
    document = json.loads(encode_plan(short(ABSENCE)))
    document["plan"]["faults"][0] |= change
    with pytest.raises(ScheduleError, match=words):
        decode_as(GuestPlan, json.dumps(document))


def failing_seed(program, fits, **options):
    """Return the first seed that fails. To save time, only the plans that fit are run."""
    with Processes(python(program)) as processes:
        plans = filter(fits, (draw_guest_plan(seed, **options) for seed in range(1, 301)))
        seed = next((plan.seed for plan in plans if run_guest(plan, processes).failure), None)
    print(f"found by seed {seed}")
    return seed


@pytest.mark.long(3)
def test_a_lease_fails_only_with_clock_drift(tmp_path):
    program = edited(LEASE, tmp_path)
    seed = failing_seed(program, lambda plan: plan.burst_ns, clock_drift=70)
    assert seed
    plan = draw_guest_plan(seed, clock_drift=70)
    assert "linearizab" in run(plan, program).failure.kind
    others = tuple(fault for fault in plan.faults if fault.kind is not FaultKind.CLOCK_RATE)
    assert run(replace(plan, faults=others), program).failure is None


@pytest.mark.long(100)
@pytest.mark.parametrize(
    "name",
    [pytest.param(x, marks=pytest.mark.long(300)) if "keeps-cut" in x else x for x in MISTAKES],
)
def test_a_mistake_that_needs_a_rare_fault_is_found(name, tmp_path):
    rate_min = 100 if name.startswith("commit-beyond-match") else 0
    assert failing_seed(
        edited(MISTAKES[name], tmp_path), lambda plan: plan.traffic.rate >= rate_min
    )


@pytest.mark.long(1)
@pytest.mark.parametrize(("kind", "is_told"), [(FaultKind.POWER, True), (FaultKind.CRASH, False)])
def test_a_simulated_cut_says_that_it_spares_the_own_files_of_a_node(kind, is_told):
    fault = GuestFault(0, SECOND, kind, "all", 100 * MS)
    plan = replace(short(fault, nodes=1), traffic=Traffic(kind="g-set", rate=20, concurrency=1))
    with Processes(python(NODES / "virtual.py", "g-set", "files")) as processes:
        assert (OWN_FILES_SPARED in run_guest(plan, processes).warnings) is is_told
