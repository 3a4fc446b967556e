"""Without a status, faults follow the roles that the messages show, and no guess fails a run."""

import json
import sys
from dataclasses import replace

import pytest

from cluster.emulator.recording.reader import Recording
from cluster.emulator.status.symbols import are_roles_inferred
from cluster.external.maelstrom.journal import Purpose, Step
from cluster.external.maelstrom.wire import RAFTDECK
from cluster.testing.chaos.scenario.script import Traffic
from cluster.testing.sim.guests.plan import GuestPlan, draw_guest_plan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.schedule import GuestFault
from cluster.testing.sim.guests.world import run_guest
from cluster.testing.sim.record_guests import record_guest_run
from cluster.testing.sim.world.plan_file import decode_as, encode_plan
from cluster.testing.sim.world.schedule import FaultKind
from dashboard.course.own_raft import REFERENCE
from tests.planted.disguises import STYLES, disguise
from tests.planted.own_raft_bugs import edited
from tests.support.paths import GUEST_NODES
from tests.support.suites import sized
from wal.common.quantities import MS, SECOND

pytestmark = pytest.mark.process
AT_WINNER = GuestFault(0, 0, FaultKind.PAUSE, "one", 100 * MS, after="leader")
AT_LEADER = GuestFault(1, 1500 * MS, FaultKind.CUT, "leader", 400 * MS)


def short(*faults):
    traffic = Traffic(kind="lin-kv", rate=10, concurrency=3, settle_s=2)
    return GuestPlan(1, 3, traffic, 2 * SECOND, faults=faults, duplicates="own", infers_roles=True)


def started(*words):
    return Processes(command_for([sys.executable, "-S", *words], 60))


def run(plan, *words):
    with started(*words) as processes:
        return run_guest(plan, processes, journal=True)


def stranger(directory, style, node="reference", edits=None):
    return disguise(edited(edits or {}, directory, node), style)


def messages(outcome):
    return [sent for step in outcome.journal if isinstance(step, Step) for sent in step.sent]


def appends(outcome):
    return [x for x in messages(outcome) if x.is_of_leader]


@pytest.mark.parametrize(("node", "style"), [("reference", "kebab"), ("full", "pascal")])
@pytest.mark.long(1)
def test_faults_hit_the_inferred_leader_and_its_appends_may_arrive_twice(tmp_path, node, style):
    copies = GuestFault(2, 0, FaultKind.DUPLICATE, "all", 2 * SECOND, 1000)
    outcome = run(short(AT_WINNER, AT_LEADER, copies), stranger(tmp_path, style, node))
    assert (outcome.failure, outcome.unknown) == (None, "")
    assert not any(sent.dest == RAFTDECK for sent in messages(outcome))
    struck, sent = {fault.number: fault for fault in outcome.struck}, appends(outcome)
    assert (struck[0].at_ns, struck[0].nodes) == (sent[0].at_ns + 1, (sent[0].sender,))
    assert struck[1].nodes == ([x.sender for x in sent if x.at_ns < AT_LEADER.at_ns][-1],)
    assert any(x.count and b'"key"' in x.body and x.arrivals[1:] for x in sent)


@pytest.mark.long(1)
def test_a_fault_meets_a_vote_that_is_the_first_message_of_its_node(tmp_path):
    at_vote = GuestFault(0, 0, FaultKind.PAUSE, "one", 100 * MS, after="vote")
    outcome = run(short(at_vote), stranger(tmp_path, "pascal"))
    vote = next(x for x in messages(outcome) if x.purpose is Purpose.VOTE and x.ok)
    assert [(x.at_ns, x.nodes) for x in outcome.struck] == [(vote.at_ns + 1, (vote.sender,))]


@pytest.mark.parametrize(
    "edits",
    [
        {'self.store({"term": term, "vote": vote})': "pass"},
        {'record["term"], record["vote"]': 'record["term"], None'},
    ],
    ids=["not stored", "not restored"],
)
@pytest.mark.long(10, core=True)
def test_rivals_turn_a_forgotten_vote_into_a_wrong_answer(tmp_path, edits):
    with started(stranger(tmp_path, "pascal", edits=edits)) as processes:
        failures = (run_guest(draw_guest_plan(x), processes).failure for x in (10, 11, 13, 26))
        assert next(x.kind for x in failures if x) == "linearizable"


@pytest.mark.long(1, core=True)
def test_a_schedule_from_before_the_inference_is_not_aimed(tmp_path):
    document = json.loads(encode_plan(short(AT_WINNER)))
    del document["plan"]["infers_roles"]
    outcome = run(decode_as(GuestPlan, json.dumps(document)), stranger(tmp_path, "silent"))
    assert [fault.at_ns for fault in outcome.struck] == [0]


@pytest.mark.long(1)
def test_a_status_wins_over_the_messages():
    plan = replace(draw_guest_plan(3, nodes=3), safety_ns=3 * SECOND)
    with started(REFERENCE) as processes:
        runs = [run_guest(replace(plan, infers_roles=x), processes) for x in (True, False)]
    assert runs[0].digest == runs[1].digest


@pytest.mark.long(1)
def test_a_store_with_a_fixed_primary_has_no_leader_and_still_gets_its_faults():
    outcome = run(
        replace(short(AT_WINNER), safety_ns=3 * SECOND), GUEST_NODES / "primary.py", "wrapped"
    )
    assert (outcome.failure, len(outcome.struck)) == (None, 1)
    assert not any(sent.purpose for sent in messages(outcome))


@pytest.mark.long(3, core=True)
def test_two_inferred_leaders_of_a_term_give_a_warning_and_no_failure(tmp_path):
    edits = {"len(self.votes) >= self.majority": "True"}
    plan = short(GuestFault(0, 0, FaultKind.CUT, "one", 700 * MS))
    plan = replace(plan, skipped=tuple((client, n) for client in (1, 2, 3) for n in range(1, 99)))
    program = edited(edits, tmp_path)
    assert run(plan, program).failure.kind == "one leader per term"
    outcome = run(plan, disguise(program, "pascal"))
    assert outcome.failure is None
    assert any("both seem to lead term 1, as inferred" in text for text in outcome.warnings)


@pytest.mark.long(3, core=True)
def test_a_recording_shows_the_inferred_leader(tmp_path):
    outcome = run(plan := short(), stranger(tmp_path, "kebab"))
    record_guest_run(plan, outcome, tmp_path / "film")
    with Recording.open(tmp_path / "film") as recording:
        frame = recording.latest()
    assert (frame.leader(), are_roles_inferred(frame)) == (appends(outcome)[-1].sender, True)
    elected = [event for event in frame.events if event.kind == "leader"][-1]
    assert (elected.node, elected.text.endswith("(inferred)")) == (frame.leader(), True)


@pytest.mark.long(30)
@pytest.mark.timeout(900)
@pytest.mark.parametrize("style", STYLES)
@pytest.mark.parametrize("node", ["reference", "full"])
def test_a_right_raft_passes_in_disguise_without_a_warning(tmp_path, node, style):
    with started(stranger(tmp_path, style, node)) as processes:
        for seed in range(1, sized(11, 31)):
            outcome = run_guest(draw_guest_plan(seed), processes)
            assert (outcome.failure, outcome.warnings) == (None, []), f"seed {seed}"
