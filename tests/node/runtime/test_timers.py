"""A change of pace causes no election, and no lease outlasts the promises that it relies on."""

from dataclasses import replace

import pytest

from cluster.emulator.status.messages import MessageRecord
from cluster.emulator.status.raft_messages import READS, ReadRounds
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.script import Invariants, Scenario, ScenarioCluster, Step
from cluster.testing.check.finding import Verdict
from cluster.testing.check.history import Status
from cluster.testing.sim.scenario import simulate_scenario
from node.raft.election import timeouts_in_force
from node.raft.types import ReadContext, Role
from tests.node.raft.kit import Cluster
from wal.common.quantities import MS


def elected(**config):
    cluster = Cluster(3, **config)
    cluster.elect(1)
    cluster.run(60 * MS)
    return cluster


def lease_read(cluster, context):
    cluster.core(1).read_by_lease(ReadContext(context))
    cluster.turn(1)


def retime(cluster, number, factor):
    core = cluster.core(number)
    timers = ("heartbeat_ns", "election_ns_min", "election_ns_max")
    config = replace(core.config, **{x: int(getattr(core.config, x) * factor) for x in timers})
    core.change_timers(config, timeouts_in_force(config, 0), cluster.now)


def test_a_slowed_leader_keeps_its_short_lease_because_its_followers_may_still_be_fast():
    cluster = elected()
    retime(cluster, 1, 20)
    lease_read(cluster, 1)
    cluster.settle()
    assert [grant.ok for grant in cluster.nodes[1].grants] == [True]
    promised_until = min(cluster.core(number).promised_until for number in (2, 3))
    assert cluster.now < promised_until
    cluster.now = promised_until
    lease_read(cluster, 2)
    assert len(cluster.nodes[1].grants) == 1, (
        "another leader may exist now, so the read needs a round"
    )


def test_a_follower_that_is_sped_up_keeps_its_long_promise():
    cluster = elected(
        heartbeat_ns=1_000 * MS, election_ns_min=3_000 * MS, election_ns_max=6_000 * MS
    )
    retime(cluster, 2, 1 / 20)
    follower = cluster.core(2)
    follower.promise(cluster.now)
    assert follower.promised_until >= cluster.now + cluster.core(1).lease_ns
    follower.tick(follower.promised_until - 1)
    assert follower.role is Role.FOLLOWER
    follower.tick(follower.promised_until + 150 * MS)
    assert follower.role is Role.PRE_CANDIDATE


@pytest.mark.long(3)
def test_a_simulated_cluster_changes_its_pace_without_an_election(tmp_path):
    turns = ((1, "on"), (12, "off"), (13, "on"), (13.1, "off"))
    steps = tuple(Step(at=at, do=parse_command(f"tune --slow {value}")) for at, value in turns)
    scenario = Scenario(
        "Pace", "pace", seconds=15, cluster=ScenarioCluster(nodes=3), step=steps,
        invariants=Invariants(elections_max=0),
    )  # fmt: skip
    result = simulate_scenario(scenario, 2, tmp_path)
    assert result.verdict is Verdict.PASS, result.judgement
    done = [op for op in result.history.operations if op.status is Status.OK]
    assert min(op.ret_ns - op.call_ns for op in done if 3e9 < op.call_ns < 10e9) > 900 * MS
    assert min(op.ret_ns - op.call_ns for op in done if op.call_ns > 14e9) < 400 * MS


def test_only_the_first_heartbeats_of_a_read_round_and_their_replies_belong_to_the_read():
    rounds = ReadRounds()

    def family(kind, sender, receiver, number):
        fields = {"term": 1, "round": number}
        names = {"kind": kind, "sender": sender, "receiver": receiver}
        return rounds.marked(MessageRecord(sequence=1, at_us=1, fields=fields, **names)).family

    assert family("Heartbeat", "n1", "n2", 4) == ""
    family("read", "n1", "", 5)
    assert family("HeartbeatReply", "n2", "n1", 4) == ""
    for ends in (
        ("Heartbeat", "n1", "n2"),
        ("Heartbeat", "n1", "n3"),
        ("HeartbeatReply", "n2", "n1"),
    ):
        assert [family(*ends, 5), family(*ends, 5)] == [READS, ""]
