"""SIGSTOP of the leader, SIGCONT: it steps down or proves its lead before it answers a read.

The classic stale read (etcd#20418): a leader that slept through its own deposition wakes up with
read requests in its inbox and believes that it still leads.
"""

import time
from pathlib import Path

import pytest

from cluster.client.api import Client
from cluster.client.connections import Endpoints
from cluster.client.types import ClientError, NoQuorumError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from node.raft.types import NodeId
from tests.support.suites import sized

pytestmark = pytest.mark.process

FREEZE_S = 2.0
TIMEOUT_S = 60.0
KEY = b"register"


def only(endpoints: Endpoints, node: int) -> Endpoints:
    """The same cluster as seen by a client that knows one node only."""
    address = endpoints.nodes[NodeId(node)]
    return Endpoints(endpoints.cluster_id, {NodeId(node): address}, endpoints.groups)


def client_of_leader(cluster: LocalCluster) -> tuple[int, Client]:
    """Return the leader, and a client that knows only this node and was answered by it."""
    while True:
        leader = cluster.wait_ready(TIMEOUT_S).leader()
        assert leader is not None
        reader = Client(only(cluster.endpoints(), leader), FREEZE_S + 3.0)
        try:
            assert reader.get(KEY).item is not None
        except NoQuorumError:  # on a busy machine another node was elected meanwhile
            reader.close()
        else:
            return leader, reader


def read_across_a_freeze(cluster: LocalCluster, writer: Client, number: int) -> bytes | None:
    """Freeze the leader, overwrite the key elsewhere, ask the old leader; None if it refused."""
    writer.put(KEY, b"before %d" % number, TIMEOUT_S)
    old, reader = client_of_leader(cluster)
    with reader:
        cluster.act("pause", f"n{old}")
        frozen_at = time.monotonic()
        try:
            waiting = reader.get_nowait(KEY)
            writer.put(KEY, b"after %d" % number, TIMEOUT_S)
            # Asked after the write was acknowledged: an answer must show it.
            asked = reader.get_nowait(KEY)
            cluster.wait_for(
                lambda _: time.monotonic() - frozen_at >= FREEZE_S, TIMEOUT_S, "the clock stands"
            )
        finally:
            cluster.act("resume", f"n{old}")
        waiting.exception(TIMEOUT_S)
        try:
            item = asked.result(TIMEOUT_S).item
        except ClientError:
            return None
        assert item is not None
        return item.value


def run_rounds(tmp_path: Path, rounds: int) -> None:
    spec = ClusterSpec(name="freeze", data_dir=tmp_path / "data", nodes=3)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(60)
        with cluster.client() as writer:
            for number in range(rounds):
                value = read_across_a_freeze(cluster, writer, number)
                assert value in (None, b"after %d" % number), "a stale read"
                cluster.wait_for(lambda frame: len(frame.healthy()) == 3, TIMEOUT_S)
        terms = [group.term for part in cluster.frame().nodes if (group := part.group(0))]
        assert min(terms) > rounds, "every freeze must have cost the leader its lead"


@pytest.mark.long(10)
def test_a_leader_that_slept_never_answers_a_read_with_an_old_value(tmp_path: Path) -> None:
    run_rounds(tmp_path, sized(4, 50))
