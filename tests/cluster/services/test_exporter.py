"""The exporter beside a real cluster, and a real Prometheus that reads it."""

import json
import socket
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from contextlib import ExitStack

import pytest
from raftdeck import ClusterSpec, LocalCluster

from tests.cluster.services.requests import listener
from tests.support.commands import run_raftdeck
from tests.support.paths import ROOT
from tests.support.tools import need
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.process, pytest.mark.long(10)]

DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def get(url):
    """Return the text of a page; "" if it fails."""
    try:
        with DIRECT.open(url, timeout=30) as answer:
            return answer.read().decode()
    except urllib.error.HTTPError as error:
        error.close()
        return ""
    except OSError:
        return ""


@pytest.fixture
def cluster(home):
    with LocalCluster.launch(ClusterSpec(name="m", data_dir=home / "m", metrics="0")) as running:
        running.wait_ready(60)
        yield running


@pytest.fixture
def query(cluster, home):
    """Start Prometheus with the example's settings. Return a function: query → value by instance."""
    need("prometheus")
    text = (ROOT / "docs" / "examples" / "prometheus.yml").read_text()
    text = text.replace("http://127.0.0.1:9464", cluster.metrics_url().removesuffix("/metrics"))
    (home / "p.yml").write_text(text.replace(": 5s", ": 1s"))
    (home / "alerts.yml").write_text(run_raftdeck("metrics", "--rules").stdout)
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = "{}:{}".format(*free.getsockname())

    def ask(expression):
        text = get(f"http://{address}/api/v1/query?query={urllib.parse.quote(expression)}")
        rows = json.loads(text)["data"]["result"] if text else []
        return {row["metric"].get("instance", ""): float(row["value"][1]) for row in rows}

    command = ["prometheus", "--config.file", "p.yml", "--web.listen-address", address]
    with subprocess.Popen(command, cwd=home) as process:
        yield ask
        process.kill()


def test_prometheus_sees_each_member_and_the_loss_of_the_quorum(cluster, query):
    up = 'up{job=~".*etcd.*"}'
    assert wait_until(lambda: query(up) == {"n1": 1, "n2": 1, "n3": 1})
    assert wait_until(lambda: query("sum(etcd_server_has_leader)") == {"": 3})
    assert query("histogram_quantile(0.99, etcd_disk_wal_fsync_duration_seconds_bucket) > 0")
    cluster.node.kill("n1")
    cluster.node.pause("n2")
    assert wait_until(lambda: query(up) == {"n1": 0, "n2": 0, "n3": 1})
    assert wait_until(lambda: query("etcd_server_has_leader") == {"n3": 0})
    firing = 'ALERTS{alertname="RaftdeckNoQuorum",alertstate="firing"}'
    assert wait_until(lambda: query(firing)) == {"m": 1}
    cluster.node.start("n1")
    assert wait_until(lambda: not query(firing))


def test_a_node_counts_each_new_leader_and_the_time_of_its_syncs(cluster):
    def seen():
        return [part.group(0).leaders_seen for part in cluster.wait_for("caughtup=all").nodes]

    before = seen()
    cluster.node.lead("follower")
    assert wait_until(lambda: all(b > a >= 1 for a, b in zip(before, seen(), strict=True)))
    wal = cluster.frame().nodes[0].snapshot.wal
    assert wal.fsync_ns >= wal.fsync_p99_ns > 0
    printed = run_raftdeck("metrics")
    assert 'raftdeck_group_healthy_voters{group="0"} 3.0\n' in printed.stdout, printed.stderr


def test_a_killed_exporter_returns_on_its_port_and_idle_clients_hold_up_nobody(cluster):
    url = cluster.metrics_url()
    exporter = listener(cluster, url.removesuffix("/metrics"))
    exporter.kill()
    assert wait_until(lambda: not exporter.is_running())
    assert wait_until(lambda: get(url))
    with ExitStack() as idle:
        for _ in range(20):
            idle.enter_context(
                socket.create_connection(("127.0.0.1", urllib.parse.urlsplit(url).port))
            )
        assert "raftdeck_node_up" in get(url)


def test_up_fails_if_the_port_is_taken_and_leaves_no_cluster():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        done = run_raftdeck("up", "-n", "1", "--detach", "--metrics", str(taken.getsockname()[1]))
    assert done.returncode == 4
    assert "Address already in use; choose another --metrics" in done.stderr
    assert run_raftdeck("status").returncode == 5


def test_a_page_of_another_site_cannot_read_the_metrics_of_the_loopback(cluster):
    url = cluster.metrics_url()
    assert get(url)
    assert not get(urllib.request.Request(url, headers={"Host": "evil.example"}))
