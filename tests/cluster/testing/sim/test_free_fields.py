"""A correct program whose `voters` are its votes or its peers gets no false verdict."""

import sys

import pytest

from cluster.common.names import NUMBERED
from cluster.external.maelstrom.addresses import offers_changes
from cluster.external.maelstrom.role import Role
from cluster.external.maelstrom.rules import LEADER_COMPLETE, SAME_VOTERS, Rules, lagging
from cluster.external.maelstrom.wire import envelope_of
from cluster.testing.sim.guests.plan import draw_guest_plan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.world import run_guest
from tests.planted.own_raft_bugs import edited
from tests.support.commands import call_raftdeck

SENT = 'self.send("raftdeck", status'
MEANINGS = {
    "votes of a leader": '({"voters": sorted(self.votes)} if self.role == "leader" else {})',
    "votes": '{"voters": sorted(self.votes)}',
    "peers": '{"voters": list(self.peers)}',
}


class Statuses:
    def __init__(self, *, changes_members=False):
        numbers = {f"n{x}": x for x in range(1, 6)}
        self.roles, self.rules = {x: Role(x, numbers) for x in range(1, 6)}, Rules(5, NUMBERED)
        self.roles[1].changes_members = changes_members

    def send(self, node, role, voters, index=4, **fields):
        body = {"type": "status", "role": role, "term": 1, "voters": [f"n{x}" for x in voters]}
        body |= dict.fromkeys(("commit", "last", "applied"), index) | fields
        self.roles[node].take(envelope_of("", "raftdeck", body), 0)
        self.rules.take(self.roles[node].claim(1, 0))
        return self.roles[node].group().voters


@pytest.mark.parametrize(("changes_members", "broken"), [(False, []), (True, [SAME_VOTERS])])
def test_different_voters_fail_only_a_program_that_changes_members(changes_members, broken):
    cluster = Statuses(changes_members=changes_members)
    cluster.send(1, "leader", "123")
    cluster.send(2, "follower", "234")
    assert list(cluster.rules.breaches) == broken


def test_learners_are_excused_until_the_lists_contradict_each_other():
    cluster = Statuses()
    assert cluster.send(5, "follower", "123", 1) == cluster.send(1, "follower", "123") == (1, 2, 3)
    assert not lagging(cluster.rules.latest.values(), 4, NUMBERED)
    cluster.send(2, "follower", "234")
    assert lagging(cluster.rules.latest.values(), 4, NUMBERED)


def test_two_forgotten_votes_of_five_pass_although_the_leader_lists_three():
    cluster = Statuses()
    cluster.send(1, "leader", "123", vote="n1")
    for node, vote in ((2, "n1"), (3, "n1"), (2, None), (3, None)):
        cluster.send(node, "follower", "", vote=vote)
    assert not cluster.rules.breaches


@pytest.mark.parametrize(("role", "vote"), [("candidate", "1"), ("follower", "3")])
def test_a_node_that_lists_its_own_vote_is_not_excused_by_a_lone_voter(role, vote):
    cluster = Statuses()
    cluster.send(1, role, vote)
    cluster.send(2, "leader", "234", 1, term=2, vote="n2")
    assert list(cluster.rules.breaches) == [LEADER_COMPLETE]


@pytest.mark.parametrize("value", [True, False, None, 1, "never", ["n0"]])
def test_only_true_offers_changes_of_members(value):
    assert offers_changes(envelope_of("n0", "c0", {"changes_members": value})) == (value is True)


@pytest.fixture(params=MEANINGS)
def program(request, tmp_path):
    return edited({SENT: f"{SENT} | {MEANINGS[request.param]}"}, tmp_path)


@pytest.mark.long(3, core=True)
@pytest.mark.process
def test_a_right_raft_with_other_voters_passes_in_the_simulator(program):
    with Processes(command_for([sys.executable, "-S", program], 60)) as processes:
        for seed in range(1, 4):
            run = run_guest(draw_guest_plan(seed, nodes=3, nemesis=["partition"]), processes)
            assert (run.failure, run.unknown) == (None, "")


@pytest.mark.long(30)
@pytest.mark.process
def test_a_right_raft_with_other_voters_passes_a_stage(program, monkeypatch):
    monkeypatch.chdir(program.parent)
    answer = call_raftdeck("test", "raft-replication", "--bin", str(program))
    assert answer.returncode == 0, answer
