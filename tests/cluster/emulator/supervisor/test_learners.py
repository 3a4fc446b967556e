"""Permanent learners: their formats, their regions, and their life in a real cluster."""

import shutil
import time
from dataclasses import replace

import pytest

from cluster.client.dlog.admin import Admin
from cluster.client.types import FOLLOWER, stale
from cluster.common.exits import CommandError, UsageError
from cluster.emulator.knobs.hardware import fitted_spec
from cluster.emulator.knobs.joining import Joining
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec, load_spec
from cluster.emulator.status.selectors import select
from cluster.emulator.status.symbols import standings
from cluster.services.backup.restore import new_cluster
from cluster.testing.chaos.scenario.commands import parse_command
from node.kv.commands import pack_membership, unpack_membership
from node.raft.types import Membership
from tests.support.commands import call_raftdeck

WAIT_S = 30
SCENARIO = """
name = "learner"
title = "A learner joins"
seconds = 4
cluster = { nodes = 3, regions = "us:3,asia:0", round_trips = "10ms" }
step = [
    { at = 0.5, do = "node add --learner --region asia", name = "replica", expect = "healthy=4" },
    { do = "node kill follower,region:asia", expect = "writes" },
    { do = "node start down", expect = "healthy=4" },
    { do = "node promote replica", expect = "strike" },
]
"""


@pytest.fixture
def mixed(tmp_path):
    """A learner whose number lies between those of the voters."""
    regions = "us:2,eu:1,asia:0;n5=eu;n4=asia"
    return ClusterSpec("mixed", tmp_path, members=(1, 2, 4, 5), learners=(4,), regions=regions)


def succeeds(*words):
    done = call_raftdeck(*words)
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_membership_has_a_fourth_part_only_with_learners():
    plain, learning = Membership((1,)), Membership((1,), permanent_learners=(2,))
    assert pack_membership(plain) == bytes.fromhex("0100 01000000 0000 0000")
    assert unpack_membership(pack_membership(learning)) == learning


@pytest.mark.parametrize("learners", [1, (3,), (1, 2, 4, 5)])
def test_learners_must_be_some_of_the_members(mixed, learners):
    with pytest.raises(UsageError, match="learners: "):
        replace(mixed, learners=learners)


def test_the_counts_of_regions_leave_learners_out(mixed):
    moved = fitted_spec(replace(mixed, regions="eu:2,us:1,asia:0"), mixed)
    assert moved.hardware.by_region(moved.node_ids) == {"eu": (1, 2), "us": (5,), "asia": (4,)}


@pytest.mark.parametrize("voters", [1, 3, 5])
def test_a_restore_numbers_the_learners_after_the_voters(mixed, tmp_path, voters):
    new = new_cluster(mixed, "new", tmp_path, voters)
    assert new.learners == new.hardware.by_region(new.node_ids)["asia"] == (voters + 1,)


def test_node_add_is_read_as_it_is_written():
    assert parse_command("node add 2 --learner --region asia") == Joining(2, True, "asia")
    for wrong in ("0", "1 2", "--region", "--voter"):
        with pytest.raises(UsageError, match="node add"):
            parse_command(f"node add {wrong}")


@pytest.mark.process
@pytest.mark.long(10)
@pytest.mark.parametrize("options", [(), ("--simulated",)])
def test_a_scenario_adds_and_promotes_a_learner(home, monkeypatch, options):
    monkeypatch.chdir(home)
    (home / "learner.toml").write_text(SCENARIO)
    succeeds("test", "learner.toml", *options)


@pytest.mark.process
def test_a_learner_is_healthy_without_a_vote_until_it_is_promoted(home):
    with LocalCluster.launch(ClusterSpec("learners", home / "data", 1)) as cluster:
        cluster.wait_ready(WAIT_S)
        with pytest.raises(CommandError, match="no region 'asia'"):
            cluster.add_nodes(region="asia")
        assert cluster.add_nodes(learner=True) == (2,)
        frame = cluster.wait_for(lambda x: x.healthy() == (1, 2), WAIT_S)
        assert (frame.quorum(), standings(frame, 0)[2].word) == (1, "LEARNER")
        assert select("majority", frame).nodes == (1,)
        with pytest.raises(CommandError, match="n1 is not a learner"):
            cluster.node.promote(1)
        with pytest.raises(CommandError, match="the last voter"):
            cluster.node.remove(1)
        cluster.node.replace(2)
        assert cluster.frame().learners() == (3,)
        cluster.node.promote(3)
        assert (cluster.frame().voters(), cluster.frame().learners()) == ((1, 3), ())


@pytest.mark.process
@pytest.mark.long(10)
def test_a_learner_is_no_storage_node_and_no_broker_until_it_is_promoted(home):
    spec = ClusterSpec("learners", home / "data", 2, kafka=True, kafka_port=0, realistic=False)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(WAIT_S)
        cluster.add_nodes(learner=True)
        with Admin(cluster.endpoints()) as admin:
            assert admin.create("orders").replication.n == 2
        assert cluster.wait_ready(WAIT_S).able_brokers() == (1, 2)
        assert cluster.api_endpoints("kafka").keys() == {1, 2}
        cluster.node.promote(3)
        assert cluster.api_endpoints("kafka").keys() == {1, 2, 3}
        cluster.wait_for(lambda x: x.able_brokers() == (1, 2, 3), WAIT_S)


@pytest.mark.process
@pytest.mark.long(30)
def test_a_learner_serves_its_region_after_restarts_a_restore_and_a_recovery(home):
    def check(cluster):
        frame = cluster.wait_for(lambda x: len(x.caught_up()) == 4, WAIT_S)
        assert (frame.voters(), frame.learners()) == ((1, 2, 3), (4,))
        with cluster.client(region="asia") as client:
            assert client.get(b"key", mode=FOLLOWER, node=4).item.value == b"value"
            assert min(read_s(client) for _ in range(20)) < 0.01

    def read_s(client):
        began = time.monotonic()
        client.get(b"key", mode=stale(30))
        return time.monotonic() - began

    data, restored = home / "data", home / "restored"
    spec = ClusterSpec("learners", data, regions="us:3,asia:0", round_trips="40ms")
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(WAIT_S)
        succeeds("kv", "put", "key", "value")
        succeeds("node", "add", "--learner", "--region", "asia")
        succeeds("snapshot", "save", home / "backup")
        cluster.tune(power_loss=True, restart=True)
        assert cluster.frame().node(4).process.starts == 2
        check(cluster)
    with LocalCluster.launch(spec) as cluster:
        check(cluster)
    succeeds("snapshot", "restore", home / "backup", "--data", restored)
    for node in (1, 2, 3):
        shutil.rmtree(data / f"n{node}")
    succeeds("recover", data, "--yes")
    for directory in (restored, data):
        with LocalCluster.launch(load_spec(directory)) as cluster:
            check(cluster)
