"""`raftdeck leader why`, and the words of an election (`cluster.emulator.status.elections`)."""

import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import pytest

import dashboard.cli.inject.leader
from cluster.emulator.status.elections import REASONS, explain, why_elected
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.messages import MessageRecord
from cluster.emulator.supervisor.observe.leaderless_time import LeaderlessTime
from node.raft.cause import Reason
from node.status.metrics import GroupSnapshot, NodeSnapshot
from tests.cluster.emulator.status.votes import record, vote
from tests.support.commands import call_raftdeck
from tests.support.frames import frame_of, node_frame

SILENCE = "no heartbeat from n1 for 212 ms"
LOST: dict[str, Any] = {"lost_reason": "silence", "lost_leader": 1, "lost_after_ns": 212_400_000}


@dataclass
class Shown:
    """A cluster that only shows one frame."""

    picture: ClusterFrame
    records: Sequence[MessageRecord] = ()

    def messages(self) -> Sequence[MessageRecord]:
        return self.records

    def frame(self) -> ClusterFrame:
        return self.picture


@pytest.fixture
def call(monkeypatch):
    def run(frame, *arguments, records=()):
        monkeypatch.setattr(dashboard.cli.inject.leader, "attach", lambda _: Shown(frame, records))
        return call_raftdeck("leader", "why", *arguments)

    return run


def node_with(number, role, **changes):
    """A running node whose group 0 has this role, term 5, and 20 entries."""
    part = node_frame(number)
    values: dict[str, Any] = {"timer_ns": 80_000_000, "log": (1, 5)} | changes
    leader = values.pop("leader", number if role == "leader" else 0)
    group = GroupSnapshot(0, role, 5, 0, leader, 20, 20, 20, 20, 1, **values)
    return replace(part, snapshot=replace(part.snapshot, groups=(group,)))


@pytest.fixture
def led():
    follower = node_with(3, "follower", leader=2)
    return frame_of(node_frame(1, state="killed"), node_with(2, "leader", **LOST), follower)


@pytest.fixture
def leaderless():
    old = node_with(3, "pre_candidate", votes=(3,), log=(1, 4), **LOST)
    return frame_of(node_frame(1, state="killed"), node_with(2, "follower", **LOST), old)


def test_every_reason_of_the_core_has_words():
    assert set(REASONS) == {reason.name.lower() for reason in Reason}


def test_a_node_that_reports_no_reason_gets_no_words():
    assert why_elected(GroupSnapshot(0, "leader", 1, 1, 1, 1, 1, 1, 1, 1)) == ""


def test_the_leader_is_named_with_the_reason_of_its_election(call, led):
    code, out, _ = call(led)
    assert code == 0
    assert out == "n2 was elected leader in term 5: no heartbeat from n1 for 212 ms\n"


def test_the_votes_follow_the_reason(call, led):
    records = [vote(1, "n3", "n2", 5), record(1.1, "elected", "n2", term=5)]
    assert call(led, records=records)[1].splitlines()[1:] == ["  n3 votes for n2 in term 5"]
    document = json.loads(call(led, "--json", records=records)[1])
    assert document["ballots"] == ["n3 votes for n2 in term 5"]


def test_the_voters_are_named_when_their_messages_are_forgotten(call):
    assert "the votes of n2 n3" in call(frame_of(node_with(2, "leader", elected_by=(2, 3))))[2]


def test_without_a_leader_each_node_says_what_it_waits_for(call, leaderless):
    code, out, err = call(leaderless)
    assert code == 6
    assert out.splitlines() == [
        "n1  killed: it cannot vote",
        f"n2  campaigns in 80 ms if no other node does; {SILENCE}",
        f"n3  waits for votes: has 1 (n3), needs 2; n2 will refuse: newer log; {SILENCE}",
    ]
    assert "no node leads group 0 yet" in err


def test_a_follower_of_a_frozen_leader_still_waits_for_it():
    frozen = replace(node_with(1, "leader"), process=node_frame(1, state="frozen").process)
    frame = frame_of(frozen, node_with(2, "follower", leader=1), node_with(3, "follower", leader=1))
    waiting = explain(frame).waiting
    assert waiting[1] == "frozen (SIGSTOP): it cannot vote"
    assert waiting[2] == "still follows n1; campaigns if it hears nothing for 80 ms"


def test_json_is_one_document_with_a_schema(call, led, leaderless):
    code, out, _ = call(led, "--json")
    assert (code, json.loads(out)) == (
        0,
        {
            "schema": "raftdeck.leader-why/1",
            "group": 0,
            "leader": 2,
            "term": 5,
            "why": "no heartbeat from n1 for 212 ms",
            "waiting": {},
            "votes": [],
            "ballots": [],
        },
    )
    code, out, _ = call(leaderless, "--json")
    assert (code, list(json.loads(out)["waiting"])) == (6, ["n1", "n2", "n3"])


def test_a_group_that_does_not_exist_is_refused(call, led):
    assert call(led, "--group", "7")[0] == 2


def test_the_event_of_an_election_has_the_reason():
    def leading(node, term, **values):
        group = GroupSnapshot(0, "leader", term, node, node, 20, 20, 20, 20, 1, **values)
        return NodeSnapshot(node, 1, 100 + node, 10**9, (group,))

    leads = LeaderlessTime()
    leads.seen(leading(1, 3), 10.0)
    leads.lost(1, 20.0)
    [taken] = leads.seen(leading(2, 4, led_at_ns=921_000_000, **LOST), 20.2)
    assert taken.effect == "121 ms leaderless · no heartbeat from n1 for 212 ms"
    handed = {"lost_reason": "stop", "lost_leader": 2, "lost_at_ns": 900_000_000}
    [taken] = leads.seen(leading(3, 5, led_at_ns=908_000_000, **handed), 30.0)
    assert taken.effect == "n2 handed over before it stopped, in 8 ms"
    [taken] = leads.seen(leading(1, 6, elected_by=(1, 3), **LOST), 40.0)
    assert taken.effect == f"{SILENCE} · votes of n1 n3"


@pytest.mark.parametrize("fate", ["held", "dropped"])
def test_a_vote_that_arrived_is_not_told_with_the_fate_of_its_repetition(call, led, fate):
    votes = [vote(1, "n3", "n2", 5, fate="delivered"), vote(1.01, "n3", "n2", 5, fate=fate)]
    out = call(led, records=[*votes, record(1.1, "elected", "n2", term=5)])[1]
    assert out.splitlines()[1:] == ["  n3 votes for n2 in term 5 (the last of 2)"]


def test_a_node_whose_timer_is_held_announces_no_campaign():
    hold = FaultTruth(1, "net-hold", (1, 2), "net hold n1,n2", 0, None, None, 0, "")
    parts = node_with(1, "follower"), node_with(2, "follower", leader=4), node_with(3, "follower")
    assert explain(replace(frame_of(*parts), faults=(hold,))).waiting == {
        1: "its timer is held; campaigns after: raftdeck node timeout n1",
        2: "still follows n4; its timer is held; campaigns after: raftdeck node timeout n2",
        3: "campaigns in 80 ms if no other node does",
    }


def test_an_election_names_the_leader_that_stepped_down_and_not_its_heartbeats():
    def status(node, role, term, **values):
        group = GroupSnapshot(0, role, term, node, 0, 20, 20, 20, 20, 1, **values)
        return NodeSnapshot(node, 1, 100 + node, 10**9, (group,))

    leads, gave_up = LeaderlessTime(), {"lost_reason": "no_progress", "lost_leader": 1}
    leads.seen(status(1, "leader", 3), 10.0)
    leads.seen(status(1, "follower", 3, **gave_up), 11.0)
    [taken] = leads.seen(status(2, "leader", 4, **LOST), 11.2)
    assert taken.effect == "n1 stepped down: no quorum confirmed its entries"
    leads.seen(status(1, "leader", 5, **gave_up), 12.0)
    [taken] = leads.seen(status(2, "leader", 6, **LOST), 13.0)
    assert taken.effect == SILENCE
