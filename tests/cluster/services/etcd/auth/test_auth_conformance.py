"""The same commands of etcdctl about users go to the pinned etcd and to raftdeck."""

import subprocess

import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.bench.peers.etcd import find_etcd
from cluster.bench.peers.side import PeerSide, Product
from tests.cluster.services.etcd.auth.caller import WAIT_S

pytestmark = [
    pytest.mark.process,
    pytest.mark.needs("etcdctl"),
]


@pytest.fixture
def both(home, pinned_etcd):
    spec = ClusterSpec("users", home / "data", 1, etcd=True, etcd_port=0)
    with (
        PeerSide(Product(pinned_etcd), home / "etcd", 1) as real,
        LocalCluster.launch(spec) as cluster,
    ):
        cluster.wait_ready(WAIT_S)
        yield f"127.0.0.1:{real.ports[0]}", cluster.etcd_endpoints()[1]


@pytest.mark.long(10)
def test_etcdctl_prints_the_same(both):
    def run(address, line):
        tool = [find_etcd().with_name("etcdctl"), f"--endpoints={address}", "--command-timeout=60s", "--dial-timeout=60s"]  # fmt: skip
        done = subprocess.run([*tool, *line.split()], capture_output=True, text=True, check=False)
        return done.returncode, done.stdout, [x for x in done.stderr.split("\n") if x[:1] != "{"]

    for line in (
        "user add root:p", "user add ann:p", "role add r", "role grant-permission r readwrite a/ --prefix",
        "user grant-role ann r", "auth enable", "put a/1 x", "--user=ann:p put a/1 x", "--user=ann:p get b",
        "--user=ann:q get a/1", "--user=ann:p user get ann --detail", "--user=ann:p lock a/l true",
        "--user=root:p auth status", "--user=root:p auth disable", "--user=ann:p get a/1",
    ):  # fmt: skip
        assert run(both[1], line) == run(both[0], line), line
