"""A real kube-apiserver on raftdeck, with writers and a watch, while nodes fail."""

import json
import time

import pytest

from cluster.bench.kubernetes.server import ApiServer
from cluster.bench.kubernetes.traffic import Traffic, Write, flaws
from cluster.client.store import Store, with_prefix
from dashboard.cli.main import main
from node.kv.model import Select
from tests.cluster.services.etcd.leaders import make_leader
from tests.support.suites import sized

KEY_PREFIX = b"/registry/configmaps/default/"
"""Where kube-apiserver stores these objects."""


pytestmark = [
    pytest.mark.process,
    pytest.mark.long(100),
    pytest.mark.needs("kube-apiserver", "openssl"),
]
WRITES_PER_S, WAIT_S = 20, 60
VICTIMS = sized(["n1"], ["n1", "n2", "n3"])


def stored(cluster):
    """Read the objects from the store itself, past the cache of kube-apiserver."""
    with cluster.client() as client:
        items = Store(client).do(Select(*with_prefix(KEY_PREFIX), keys_only=True)).items
    return [Write(x.mod_revision, x.key.removeprefix(KEY_PREFIX).decode()) for x in items]


def write_for(traffic, seconds):
    """Demand new acknowledgements until the time is over. Each has a minute, so this asserts no speed."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        traffic.await_writes(10)


def heal(cluster, traffic):
    cluster.node.heal()
    cluster.wait_for("healthy=all", WAIT_S)
    traffic.await_writes(20)
    traffic.await_watch()


@pytest.mark.long(30)
@pytest.mark.parametrize("engine", ["memory", "badger"])
def test_kubernetes_loses_nothing_while_nodes_are_killed_frozen_and_cut_off(
    engine, raftdeck, tmp_path
):
    with (
        raftdeck.etcd(3, engine=engine) as cluster,
        ApiServer(cluster.etcd_endpoints().values(), tmp_path / "api") as server,
        Traffic(server, WRITES_PER_S) as traffic,
    ):
        traffic.await_writes(20)
        for node in VICTIMS:  # one of the three has the server's own watch
            make_leader(cluster, node)
            cluster.node.kill(node)
            traffic.await_writes(20)
            cluster.node.start(node)
            heal(cluster, traffic)

        cluster.node.pause("leader")
        write_for(traffic, sized(5, 60))
        traffic.await_watch()  # the server has left the frozen node, so its cache moves on too
        heal(cluster, traffic)

        for node in VICTIMS:
            make_leader(cluster, node)
            cluster.net.isolate(node)
            write_for(traffic, 8)  # long enough for the node to end watches with "no leader"
            heal(cluster, traffic)

        traffic.finish()
        assert flaws(traffic.acknowledged, traffic.seen, stored(cluster)) == []
        assert traffic.refusals, "no fault reached the writers"
        assert len(traffic.relisted) < len(traffic.seen) / 2, "lists did the work of the watch"


@pytest.mark.needs("etcdctl")
@pytest.mark.parametrize("engine", ["ledger", "badger"])
def test_the_bench_counts_at_least_the_log_and_the_engine(engine, tmp_path, capfd):
    words = ["bench", "kubernetes", "--quick", "--only", "written", "--engine", engine, "--json"]
    assert main([*words, "--data", str(tmp_path)]) == 0
    rows = json.loads(capfd.readouterr().out)["rows"]
    assert [(row["who"], row["flaws"]) for row in rows] == [("etcd", []), (engine, [])]
    assert all(row["writes"] >= 500 and row["amplification"] > 2 for row in rows)
    assert rows[1]["amplification"] > 4, "the log has each object twice, and so has the engine"
