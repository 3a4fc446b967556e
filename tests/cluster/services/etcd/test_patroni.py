"""Patroni keeps its leader lock in raftdeck, through the JSON gateway, and manages two real PostgreSQL servers."""

import contextlib
import http.client
import json
import os
import subprocess
import tempfile
import time
from pathlib import Path

import psutil
import pytest

from cluster.bench.children import free_ports
from cluster.client.store import Store
from cluster.common.files.endpoints import HOST
from node.kv.model import Select
from tests.cluster.services.etcd.leaders import make_leader
from tests.support.tools import need

pytestmark = [pytest.mark.process, pytest.mark.long(100), pytest.mark.unprivileged]
LOCK = b"/service/desk/leader"
TTL_S = 30
"""Patroni's default for the lease of the lock."""
WAIT_S = 180


class Patroni:
    """One member, with Patroni's default timing."""

    def __init__(self, name, directory, programs, endpoints):
        self.name, self.log = name, directory / f"{name}.log"
        self.port, postgres_port = free_ports(2)
        rest, postgres = f"{HOST}:{self.port}", f"{HOST}:{postgres_port}"
        config = {
            "scope": "desk",
            "name": name,
            "etcd3": {"hosts": list(endpoints)},
            "restapi": {"listen": rest, "connect_address": rest},
            "bootstrap": {"dcs": {}, "initdb": ["no-sync", {"auth": "scram-sha-256"}]},
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "bin_dir": str(programs[1]),
                "data_dir": str(directory / name),
                "pgpass": str(directory / f"{name}.pgpass"),
                "parameters": {"unix_socket_directories": str(directory)},
                "authentication": {
                    role: {"username": user, "password": directory.name}
                    for role, user in (("superuser", "postgres"), ("replication", "replicator"))
                },
            },
        }
        environment = {"PATH": os.defpath, "PATRONI_CONFIGURATION": json.dumps(config)}
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [programs[0]], cwd=directory, env=environment, stdout=log, stderr=log
            )

    def close(self):
        """Patroni stops its PostgreSQL, which is not its child. If it fails to, the pid file names it."""
        self.process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(60)
        self.process.kill()
        self.process.wait()
        with contextlib.suppress(FileNotFoundError, psutil.NoSuchProcess):
            pid = (self.log.with_suffix("") / "postmaster.pid").read_text().split()[0]
            psutil.Process(int(pid)).kill()

    def status(self):
        assert self.process.poll() is None, self.log.read_text()
        with contextlib.closing(http.client.HTTPConnection(HOST, self.port, timeout=30)) as link:
            try:
                link.request("GET", "/patroni")
            except ConnectionRefusedError:
                return {}
            return json.load(link.getresponse())

    def await_status(self, condition):
        deadline = time.monotonic() + WAIT_S
        while not condition(status := self.status()):
            assert time.monotonic() < deadline, f"{status}\n{self.log.read_text()}"
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.wait(0.5)
        return status


@pytest.fixture
def patroni():
    """Yield a function that starts a member for a `with` block. The path of its socket must be short."""
    programs = need("patroni"), Path(need("postgres")).resolve().parent
    with tempfile.TemporaryDirectory(prefix="patroni-") as directory:
        yield lambda name, cluster: contextlib.closing(
            Patroni(name, Path(directory), programs, cluster.etcd_endpoints().values())
        )


def lock_of(cluster):
    with cluster.client() as client:
        (lock,) = Store(client).do(Select(LOCK)).items
    return lock


def await_contact(member, after):
    """Wait until a member has read the store after a Unix time."""
    return member.await_status(lambda status: status["dcs_last_seen"] > after)


def test_patroni_elects_a_primary_and_keeps_it_when_the_leader_dies(raftdeck, patroni):
    with (
        raftdeck.etcd(3) as cluster,
        patroni("a", cluster) as a,
        patroni("b", cluster) as b,
    ):
        a.await_status(lambda x: x.get("replication") or x.get("replication_state") == "streaming")
        lock = lock_of(cluster)
        primary, replica = (a, b) if lock.value == b"a" else (b, a)
        replica.await_status(lambda status: status.get("replication_state") == "streaming")
        before = primary.status()
        assert before["role"] == "primary"

        for node in ("n1", "n2", "n3"):  # each member talks to one of them
            make_leader(cluster, node)
            cluster.node.kill(node)
            killed = time.time()
            for member in (primary, replica):
                await_contact(member, killed)
            cluster.node.start(node)
            cluster.wait_for("healthy=all", WAIT_S)

        after = await_contact(primary, time.time() + TTL_S)  # only renewals keep a lease so long
        assert lock_of(cluster) == lock
        same = ("role", "timeline", "postmaster_start_time")
        assert [after[name] for name in same] == [before[name] for name in same]
        assert "demot" not in primary.log.read_text().lower()
        assert replica.status()["replication_state"] == "streaming"
