"""The simulator changes the members of a program that offers it, and demands only what every right Raft does."""

import sys
from dataclasses import replace

import pytest

from cluster.common.exits import UsageError
from cluster.external.maelstrom.rules import CHANGES_KEPT
from cluster.testing.sim.campaigns.programs import GuestProfile, run_seeds
from cluster.testing.sim.guests.plan import GuestPlan, draw_guest_plan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.schedule import HEALING, VOTERS, GuestFault
from cluster.testing.sim.guests.story import whole_story
from cluster.testing.sim.guests.world import run_guest
from cluster.testing.sim.world.plan_file import ScheduleError, decode_as, encode_plan
from cluster.testing.sim.world.schedule import FaultKind
from dashboard.course.own_raft import FULL, REFERENCE
from tests.planted.member_bugs import AT_COMMIT, JOINT
from tests.planted.own_raft_bugs import edited
from tests.planted.real_raft_schedules import ADD, REMOVE, fault, plan
from tests.support.suites import sized

pytestmark = pytest.mark.process


def python(program):
    return command_for([sys.executable, "-S", program], 60)


def run(schedule, program=FULL):
    with Processes(python(program)) as processes:
        return run_guest(schedule, processes, journal=True)


def changes(outcome):
    return [(x.amount, *x.nodes) for x in outcome.struck if x.kind is FaultKind.MEMBERS]


@pytest.mark.long(1)
def test_members_leave_and_return_but_two_voters_stay():
    removals = [fault("members", (node,), 400 + 100 * node, amount=REMOVE) for node in (5, 4, 3, 2)]
    schedule = plan(1200, *removals, fault("members", (2,), 1100, amount=ADD), rate=5)
    outcome = run(decode_as(GuestPlan, encode_plan(schedule)))
    assert outcome.failure is None
    assert changes(outcome) == [(REMOVE, 2), (REMOVE, 3), (REMOVE, 4), (ADD, 2)]
    assert outcome.exercised.effects["members"] == 4
    story = "\n".join(whole_story(schedule, outcome, []))
    assert "The leader is asked to add n2" in story
    assert "Only the links of n1 work" in story


@pytest.mark.long(10)
@pytest.mark.parametrize(("removed", "absent"), [((), (1, 2)), ((5,), (1,)), ((3, 4, 5), ())])
def test_the_bare_majority_is_one_of_the_voters(removed, absent):
    removals = [fault("members", (node,), 500 + 100 * node, amount=REMOVE) for node in removed]
    outcome = run(plan(1500, *removals, fault("cut", (1, 2), 0, after=HEALING), rate=5))
    assert outcome.failure is None
    assert next((x.nodes for x in outcome.struck if x.after == HEALING), ()) == absent


@pytest.mark.long(10)
def test_a_change_that_is_acknowledged_before_its_commit_and_then_lost_fails(tmp_path, monkeypatch):
    monkeypatch.setattr("cluster.testing.sim.guests.world.GuestWorld._reaches.__defaults__", (5,))
    proposal = '"request": request, "voters": voters})'
    hasty = (
        f'{proposal}\n            self.answer(client, request, {{"type": request["type"] + "_ok"}})'
    )
    lost = fault("cut", (1,), 1000, 2500), fault("members", (5,), 1001, amount=REMOVE)
    failure = run(plan(2600, *lost, rate=5), edited({proposal: hasty}, tmp_path, "full")).failure
    assert failure.kind == CHANGES_KEPT
    assert "remove_member n0 was acknowledged at 1.001 s" in failure.text


@pytest.mark.long(10)
@pytest.mark.parametrize("reply", ['{"type": "add_member_ok"}', '{"type": "error", "code": "x"}'])
def test_a_reply_that_does_not_fit_its_change_leaves_the_verdict_open(reply, tmp_path):
    line = "        if not self.has_own_commit():  # an earlier leader's change"
    edits = {line: f"        return self.answer(client, request, {reply})\n{line}"}
    schedule = plan(900, fault("members", (3,), 800, amount=REMOVE), nodes=3, rate=5)
    outcome = run(schedule, edited(edits, tmp_path, "full"))
    assert outcome.failure is None
    assert "was not checked, because its reply was" in outcome.unknown


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("applied", "is_open"), [(10, False), (10**9, True)], ids=["late", "never"]
)
def test_only_a_leader_that_never_names_its_voters_leaves_the_verdict_open(
    applied, is_open, tmp_path
):
    line = "        if status != self.status:"
    edits = {
        line: f"        if self.applied < {applied}:\n            del status['voters']\n{line}"
    }
    schedule = plan(4000, fault("members", (3,), 800, amount=REMOVE), nodes=3, rate=5)
    outcome = run(schedule, edited(edits, tmp_path, "full"))
    assert (outcome.failure, changes(outcome)) == (None, [])
    assert ("the members were not changed" in outcome.unknown) == is_open


@pytest.mark.long(10)
def test_a_program_that_does_not_offer_changes_gets_the_same_run_without_them():
    drawn = draw_guest_plan(3)
    others = [x for x in drawn.faults if x.kind is not FaultKind.MEMBERS and x.after != VOTERS]
    assert len(others) < len(drawn.faults)
    assert run(drawn, REFERENCE).digest == run(replace(drawn, faults=others), REFERENCE).digest


@pytest.mark.long(10)
def test_the_nemesis_members_is_unknown_for_a_program_that_does_not_offer_it():
    campaign = run_seeds(GuestProfile(python(REFERENCE), ("raft",), nemesis=("members",)), [1])
    assert campaign.exercised.is_incomplete
    assert "must offer changes_members" in campaign.exercised.caveat


@pytest.mark.long(3)
@pytest.mark.parametrize("seed", [3, 12, 24])
def test_the_stored_faults_of_a_run_with_changes_or_transfers_repeat_it(seed):
    drawn = draw_guest_plan(seed)
    first = run(drawn)
    assert {FaultKind.MEMBERS, FaultKind.STAR} & {x.kind for x in first.struck}
    stored = decode_as(GuestPlan, encode_plan(replace(drawn, faults=first.struck)))
    assert (first.failure, run(stored).digest) == (None, first.digest)


@pytest.mark.long(30)
@pytest.mark.timeout(900)
@pytest.mark.parametrize("edits", [AT_COMMIT, JOINT], ids=["commit", "joint"])
def test_other_right_ways_to_change_the_members_pass(edits, tmp_path):
    profile = GuestProfile(python(edited(edits, tmp_path, "full")), ("raft",))
    campaign = run_seeds(profile, range(1, sized(41, 101)))
    assert (campaign.failures, campaign.undecided) == ([], 0)
    assert campaign.exercised.effects["members"] > 10


@pytest.mark.parametrize("options", [{"workload": "broadcast"}, {"nodes": 2}])
def test_the_nemesis_members_needs_a_store_with_three_nodes(options):
    with pytest.raises(UsageError, match="members needs"):
        draw_guest_plan(1, nemesis=["members"], **options)


@pytest.mark.parametrize("fields", [{"amount": 2}, {"nodes": (1, 2)}, {"after": "sync"}])
def test_a_wrong_change_is_refused(fields):
    with pytest.raises(ValueError, match=r"name one node|there is no 'sync'"):
        GuestFault(0, 0, FaultKind.MEMBERS, "one", 0, **fields)


def test_a_lull_that_ends_before_it_begins_is_refused():
    text = encode_plan(plan(1000, lull_ms=900)).replace("900000000", "1900000000")
    with pytest.raises(ScheduleError, match="lulls: give a start"):
        decode_as(GuestPlan, text)
