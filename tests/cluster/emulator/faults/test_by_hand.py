"""Real processes at a slow pace, and driven by hand."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.client.types import LEASE, ClientError
from cluster.common.exits import CommandError, UsageError
from cluster.emulator.local import LocalCluster
from cluster.emulator.recording.reader import Recording
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.logs import log_text
from cluster.testing.chaos.evidence.record import HISTORY
from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Traffic
from cluster.testing.check.finding import Verdict

pytestmark = pytest.mark.process

WAIT_S = 60


def timers(frame):
    return [part.group().timer_ns / 1e9 for part in frame.nodes if part.fresh]


@pytest.mark.long(3)
def test_a_held_cluster_stays_healthy_takes_writes_and_serves_no_stale_lease_read(raftdeck):
    # The leader must stay until the second hold. With longer timeouts, a follower would count as stuck later.
    settings = {"pre_vote": False, "election_ms_min": 500, "election_ms_max": 1_000}
    with raftdeck.cluster(3, hold=True, **settings) as cluster, cluster.client() as client:
        net = cluster.net
        with pytest.raises(CommandError, match="needs one sender"):
            net.deliver("all", id=1)
        cluster.node.timeout(1)
        with pytest.raises(CommandError, match=r"only 2 of .*; held: n1 → n2 Vote, n1 → n3 Vote$"):
            net.deliver(1, count=3)
        net.release("all")
        client.put(b"key", b"old", WAIT_S)
        old = cluster.wait_for("caughtup=all", WAIT_S).leader()
        new, third = {1, 2, 3} - {old}
        client.get(b"key", WAIT_S, mode=LEASE)
        net.hold("all")
        before = cluster.frame()
        client.put_nowait(b"other", b"", 1)  # time to send it; it ends during the read below
        last = before.node(old).group().last
        cluster.wait_for(lambda frame: frame.node(old).group().durable > last, WAIT_S)
        with pytest.raises(ClientError):
            client.get(b"key", 1.5)  # longer than a follower may make no progress
        after = cluster.frame()
        assert after.healthy() == (1, 2, 3)
        assert timers(after) == pytest.approx(timers(before), abs=0.05)

        cluster.node.timeout(new)
        for _ in ("election", "no-op"):
            net.deliver(new, to=third, messages=["Vote", "Append"])
            net.deliver(third, to=new, messages=["VoteReply", "AppendReply"])
        frame = cluster.wait_for(lambda frame: log_text(frame, new).endswith("|"), WAIT_S)
        assert (frame.leader(), frame.node(old).group().role) == (new, "leader")
        with pytest.raises(ClientError):
            client.get(b"key", 0.3, mode=LEASE, node=old)


@pytest.mark.long(10)
def test_a_slow_cluster_works_with_the_defaults_and_its_followers_wait_for_their_timers(raftdeck):
    with raftdeck.cluster(5, slow=True) as cluster, cluster.client() as client:
        client.put(b"key", b"1")
        before = cluster.wait_for("caughtup=all", WAIT_S)
        began = time.monotonic()
        client.put(b"key", b"2")
        assert time.monotonic() - began >= 1
        leading = before.node(before.leader()).group()
        assert cluster.frame().node(before.leader()).group().last == leading.last + 1, "no retry"
        cluster.node.kill("leader")
        frame = cluster.frame()
        assert {part.group().leader for part in frame.nodes if part.fresh} == {before.leader()}
        assert min(timers(frame)) > 0.5
        client.put(b"key", b"3")


@pytest.mark.long(3, core=True)
def test_node_lead_asks_a_later_leader_and_the_end_of_the_cluster_loses_what_is_held(tmp_path):
    timers = {"election_ms_min": 5_000, "election_ms_max": 5_000}
    spec = ClusterSpec(
        name=f"hand-{os.getpid()}", data_dir=tmp_path / "data", nodes=3, hold=True, **timers
    )
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(WAIT_S)
        with LocalCluster(cluster.run_dir) as other, ThreadPoolExecutor(1) as pool:
            leading = pool.submit(other.node.lead, 2)
            cluster.node.timeout(1)
            cluster.net.deliver(1, to=3)  # by now `node lead` has seen that nobody leads
            cluster.net.deliver(3, to=1)
            cluster.net.release("all")
            assert leading.result().notes == ("n2 leads now",)
        cluster.net.hold("all")
        cluster.node.timeout(3)
    with Recording.open(spec.data_dir) as recording:
        fates = {one.fate_text for one in recording.messages() if one.sender == "n3"}
    assert "lost: n3 was stopped" in fates
    assert not any(fate.startswith("held") for fate in fates)


@pytest.mark.long(10)
@pytest.mark.parametrize("api", ["raftdeck", "etcd"])
def test_the_clients_of_a_slow_scenario_wait_long_enough(api, tmp_path):
    scenario = Scenario(
        "slow", "slow", seconds=12, cluster=ScenarioCluster(nodes=3, slow=True),
        workload=Traffic(api=api, concurrency=8),
    )  # fmt: skip
    assert run_scenario(scenario, 1, tmp_path).verdict is Verdict.PASS
    assert (
        '"type": "fail"' not in (tmp_path / HISTORY).read_text()
    )  # also of the readers of one node


def test_a_slow_cluster_refuses_kafka(tmp_path):
    with pytest.raises(UsageError, match=r"slow: .* Kafka"):
        ClusterSpec(name="slow", data_dir=tmp_path, slow=True, kafka=True)
