"""The settings and the life of the ports for the schema registry and Arrow Flight."""

import json
import socket

import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.common.exits import UsageError
from cluster.common.files.endpoints import SERVICES
from tests.cluster.services.requests import listener
from tests.support.commands import run_raftdeck
from tests.support.waiting import until


def test_a_cluster_stores_its_services(tmp_path):
    spec = ClusterSpec("a", tmp_path, registry=True, flight=True, flight_port=0)
    assert ClusterSpec.from_json(spec.to_json(), tmp_path) == spec


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"registry": "yes"}, "registry: 'yes' is not true or false"),
        ({"flight_port": 70_000}, "flight_port: expected an integer from 0 to 65535"),
        ({"flight": True, "dlog_groups": 0}, "Flight needs at least one group"),
        ({"registry": True, "server": "kafka"}, "registry: it needs raftdeck's own nodes"),
    ],
)
def test_a_wrong_setting_of_a_service_is_refused(tmp_path, settings, text):
    with pytest.raises(UsageError, match=text):
        ClusterSpec("a", tmp_path, **settings)


@pytest.mark.process
@pytest.mark.long(10)
def test_the_services_return_after_a_kill_and_after_down(home):
    flags = [word for name in SERVICES for word in (f"--{name}", f"--{name}-port", "0")]
    try:
        assert run_raftdeck("up", "-n", "1", "--detach", *flags).returncode == 0
        run_raftdeck("down")
        told = json.loads(run_raftdeck("up", "--detach", "--json").stdout)
        assert run_raftdeck("endpoints", "flight").stdout == told["flight"] + "\n"
        with LocalCluster.attach("deck") as cluster:
            killed = {told[name]: listener(cluster, told[name]) for name in SERVICES}
            for process in killed.values():
                process.kill()
            until(lambda: all(listener(cluster, x) not in (None, y) for x, y in killed.items()))
    finally:
        run_raftdeck("down")


@pytest.mark.process
@pytest.mark.long(10)
@pytest.mark.parametrize("name", SERVICES)
def test_up_says_that_the_port_of_a_service_is_taken(home, name):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        done = run_raftdeck("up", "-n", "1", "--detach", f"--{name}", f"--{name}-port", port)
    assert done.returncode == 4
    assert "in use" in done.stderr
    assert f"choose another --{name}-port, or 0" in done.stderr
