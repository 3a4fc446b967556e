"""The knob `slow` and `net step` on real clusters."""

import pytest

from cluster.common.exits import CommandError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from tests.support.commands import call_raftdeck

pytestmark = [pytest.mark.process, pytest.mark.long(3, core=True)]
SECOND = 10**9


def timeouts(cluster, is_right):
    """Wait until each node reports such an election timeout."""
    cluster.wait_for(
        lambda frame: all(
            x.fresh and is_right(x.snapshot.election_timeout_ns) for x in frame.nodes
        ),
        60,
    )


def test_a_fast_cluster_slows_down_shows_a_read_and_speeds_up_in_one_term(tmp_path):
    """Its timeouts are so long that only a wrong order of the change could cause an election."""
    timers = {"heartbeat_ms": 250, "election_ms_min": 3_000, "election_ms_max": 4_000}
    with LocalCluster.launch(ClusterSpec("pace", tmp_path / "data", **timers)) as cluster:
        cluster.wait_ready(120)
        with cluster.client() as client:
            client.put(b"x", b"1", 60)
        before = cluster.wait_for("caughtup=all", 60)
        assert cluster.tune(slow=True).slow
        assert cluster.endpoints().slow
        with cluster.client() as client:
            assert client.get(b"x", 60).item.value == b"1"

        def reads():
            return [record for record in cluster.messages() if record.family == "reads"]

        kinds = {"read", "Heartbeat", "HeartbeatReply", "answer"}
        cluster.wait_for(lambda _: kinds <= {record.kind for record in reads()}, 60)
        cluster.wait_for(lambda _: any(record.received_us for record in reads()), 60)
        took_us = [r.received_us - r.at_us for r in reads() if r.received_us]
        assert min(took_us) >= 490_000
        assert "for a read" in call_raftdeck("messages", "--kind", "reads").stdout

        follower = next(part.node for part in before.nodes if part.node != before.leader())
        cluster.node.restart(follower)
        timeouts(cluster, lambda ns: ns == 60 * SECOND)
        assert not cluster.tune(slow=False).slow
        timeouts(cluster, lambda ns: ns == 3 * SECOND)
        after = cluster.wait_for("caughtup=all", 60)
        assert {x.group().term for x in after.nodes} == {before.nodes[0].group().term}
        assert not cluster.endpoints().slow


def test_steps_alone_elect_a_leader_and_a_slow_cluster_can_speed_up(tmp_path):
    with LocalCluster.launch(
        ClusterSpec("steps", tmp_path / "data", slow=True, hold=True)
    ) as cluster:
        cluster.wait_ready(120)
        assert "starts an election" in " ".join(cluster.net.step("all").notes)
        cluster.wait_for(lambda x: x.leader() or not cluster.net.step("all"), 120)
        assert cluster.frame().held()
        cluster.net.release("all")
        with pytest.raises(CommandError, match="nothing is held; first: raftdeck net hold all"):
            cluster.net.step("all")
        cluster.tune(slow=False)
        timeouts(cluster, lambda ns: ns < 3 * SECOND)
