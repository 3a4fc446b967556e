"""raftdeck works without Linux's own calls (`tests/support/posix_only`), and in a program with many open files."""

import json
import os
import re
import subprocess
import sys
from contextlib import closing

import pytest

from tests.support.commands import RAFTDECK, run_raftdeck
from tests.support.paths import ROOT
from tests.support.terminal import Terminal

ECHO = """
import json, os, sys

assert not hasattr(os, "eventfd")
for line in sys.stdin:
    request = json.loads(line)
    body = request["body"]
    reply = body | {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    print(json.dumps({"src": request["dest"], "dest": request["src"], "body": reply}), flush=True)
"""

PORTS = """
import asyncio, os, socket
from pathlib import Path

import aetcd, psutil, pytest
from kafka import KafkaConsumer, KafkaProducer

from cluster.common.files.paths import list_runs
from tests.support.waiting import until


def check_children():
    [run] = list_runs()
    supervisor = psutil.Process(run.holder.pid)
    family = [supervisor, *supervisor.children(recursive=True)]
    pythons = [each for each in family if each.exe() == supervisor.exe()]
    assert len(pythons) >= 7  # the supervisor, three nodes and three ports
    for each in pythons:
        absent = Path(os.environ["POSIX_ONLY_PROOF"], str(each.pid)).read_text().split()
        assert {"os.eventfd", "os.fdatasync", "select.epoll", "resource.prlimit"} <= set(absent)


def refuses(host, port):
    with socket.socket() as connection:
        return connection.connect_ex((host, int(port)))


async def swap(host, port, value):
    async with aetcd.Client(host, int(port)) as client:
        before = await client.get(b"key")
        await client.put(b"key", value)
        return before and before.value


def test_etcd(raftdeck):
    with raftdeck.etcd(3) as cluster:
        address = cluster.etcd_endpoints()[1].split(":")
        assert asyncio.run(swap(*address, b"first")) is None
        check_children()
        cluster.node.kill("n1")
        until(lambda: refuses(*address))
        cluster.node.start("n1")
        until(lambda: not refuses(*address))
        assert asyncio.run(swap(*address, b"second")) == b"first"


def test_kafka(raftdeck):
    with raftdeck.kafka(3) as cluster:
        check_children()
        servers = cluster.kafka_bootstrap()
        with KafkaProducer(bootstrap_servers=servers) as producer:
            producer.send("orders", b"pizza").get()
        with KafkaConsumer("orders", bootstrap_servers=servers, auto_offset_reset="earliest") as consumer:
            assert next(consumer).value == b"pizza"
"""

MANY_FILES = """
import os

from node.system.machine import raise_descriptor_limit

raise_descriptor_limit()
HELD = [os.open(os.devnull, os.O_RDONLY) for _ in range(1100)]


def test_cluster(raftdeck):
    with raftdeck.etcd(1) as cluster, cluster.client() as client:
        client.put(b"key", b"value")
        assert client.get(b"key").item.value == b"value"
"""

LINUX_CALLS = """
import ctypes, os, pathlib, select, socket, sys, psutil, zmq

__package__ = "node"
for call in sys.argv[1:]:
    try:
        eval(call)
    except (AttributeError, OSError):
        print(call)
"""


def succeed(*arguments):
    done = run_raftdeck(*arguments, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def python(*arguments, cwd=None):
    done = subprocess.run(
        [sys.executable, *arguments], cwd=cwd, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def run_pytest(directory, text):
    (directory / "test_user.py").write_text(text)
    return python("-m", "pytest", "-q", "test_user.py", cwd=directory)


@pytest.mark.long(1, core=True)
def test_only_the_system_package_names_the_paths_and_addresses_of_linux():
    literal = re.compile(r"""["']/(proc|sys)[/"']|ipc://@|unix-abstract:""")
    homes = [
        ROOT / name for name in ("wal/common/system", "node/system", "cluster/external/tracer")
    ]
    found = [
        str(path.relative_to(ROOT))
        for package in ("wal", "node", "cluster", "dashboard")
        for path in (ROOT / package).rglob("*.py")
        if path.parent not in homes and literal.search(path.read_text("utf-8"))
    ]
    assert not found, "move these uses to node/system or wal/common/system"


@pytest.mark.process
@pytest.mark.long(3)
def test_the_fixture_works_with_more_than_1024_open_files(tmp_path):
    assert "1 passed" in run_pytest(tmp_path, MANY_FILES)


@pytest.mark.linux
@pytest.mark.process
@pytest.mark.long(3, core=True)
class TestWithPosixOnly:
    @pytest.fixture(autouse=True)
    def proofs(self, home, tmp_path, monkeypatch):
        """Restrict all new processes, also to macOS's 256 descriptors. Return a count of these processes."""
        (directory := tmp_path / "proofs").mkdir()
        monkeypatch.setenv("PYTHONPATH", f"{ROOT}/tests/support/posix_only:{ROOT}")
        monkeypatch.setenv("POSIX_ONLY_PROOF", str(directory))
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("POSIX_ONLY_FILES", "256")  # pytest itself may have more open
        return lambda: sum("os.eventfd" in path.read_text() for path in directory.iterdir())

    def test_a_process_begins_with_256_descriptors(self):
        assert python("-c", "import os; print(os.sysconf('SC_OPEN_MAX'))") == "256\n"

    def test_each_kind_of_call_is_taken_away(self, monkeypatch):
        calls = [
            "os.eventfd",
            "select.epoll",
            "ctypes.CDLL(None).prctl",
            "ctypes.CDLL(None).syscall",
            "pathlib.Path('/proc/self/stat').read_text()",
            "os.stat('/proc/self')",
            "socket.socketpair(type=socket.SOCK_SEQPACKET)",
            f"socket.socket(socket.AF_UNIX).bind('\\0raftdeck-test-{os.getpid()}')",
            f"zmq.Context.instance().socket(zmq.PAIR).bind('ipc://@raftdeck-zmq-{os.getpid()}')",
            "psutil.Process.rlimit",
        ]
        assert python("-c", LINUX_CALLS, *calls).splitlines() == calls
        monkeypatch.delenv("PYTHONPATH")
        assert python("-c", LINUX_CALLS, *calls) == ""

    def test_the_demo_passes(self, proofs):
        succeed("demo", "--headless", "--seconds", 5, "-n", 3)
        assert proofs() >= 5

    def test_a_lesson_on_a_cluster_passes(self, proofs):
        succeed("lesson", "one-write", "--auto")
        assert proofs() >= 5

    def test_the_lesson_on_the_page_cache_says_what_is_missing(self):
        assert "fadvise is not available here" in succeed("lesson", "page-cache", "--auto")

    def test_a_scenario_passes(self, proofs):
        succeed("test", "one-way-leader", "--seed", 1)
        assert proofs() >= 5

    def test_the_simulator_runs_in_spawned_workers(self, proofs):
        succeed("sim", "run", "--seeds", 2, "--jobs", 2)
        assert proofs() >= 2

    def test_a_users_node_passes(self, proofs, tmp_path):
        (program := tmp_path / "echo.py").write_text(f"#!{sys.executable}{ECHO}")
        program.chmod(0o755)
        succeed("test", "--bin", program, "-w", "echo", "--node-count", 3, "--time-limit", 5, "--nemesis", "kill", "--seed", 1)  # fmt: skip
        assert proofs() >= 8

    def test_the_fixture_serves_both_ports(self, tmp_path):
        assert "2 passed" in run_pytest(tmp_path, PORTS)

    def test_the_dashboard_shows_a_cluster_that_refuses_limits_by_name(self):
        succeed("up", "-n", 3, "--detach", "--engine", "lmdb")
        try:
            with closing(Terminal([*RAFTDECK, "dash"])) as screen:
                screen.await_text(r"▲ n\d term \d+")
                screen.press("q")
                assert screen.ends() == 0
            for verb in ("memory", "descriptors"):
                refused = run_raftdeck("node", verb, "n1")
                assert refused.returncode == 4, refused.stderr
                assert f"node {verb} needs Linux" in refused.stderr
        finally:
            succeed("down")

    def test_doctor_finds_the_machine_fit_and_lists_what_is_missing(self):
        found = {
            each["name"]: each["found"]
            for each in json.loads(succeed("doctor", "--json"))["checks"]
        }
        assert "node memory, node descriptors, bench" in found["features"]
