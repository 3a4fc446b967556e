"""lock, queue and bank on real servers that are known to be right or wrong, with the clients in real/."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.planted.verdicts import EXAMPLES, RUN_S_MAX, on
from tests.support.paths import ROOT

pytestmark = [pytest.mark.process, pytest.mark.long(30), pytest.mark.timeout(RUN_S_MAX)]

REAL = Path(__file__).with_name("real")
SERVERS = {
    "Valkey": ["--server", REAL / "redis.toml", "--client", REAL / "redis_client.py", "-n", "1"],
    "etcd": ["--server", "etcd", "--client", REAL / "etcd_client.py"],
    "NATS": ["--server", EXAMPLES / "nats.toml", "--client", REAL / "nats_client.py"],
    "PostgreSQL": ["--server", EXAMPLES / "postgres.toml", "--client", REAL / "postgres_client.py", "-n", "1"],
}  # fmt: skip
PASS, FAIL = 0, 1


RUNS = [
    ("Valkey", "-w lock --nemesis powercut", FAIL),
    ("Valkey", "-w lock --nemesis powercut -- --appendfsync always", PASS),
    ("Valkey", "-w lock --client-option atomic=false", FAIL),
    ("Valkey", "-w queue --nemesis powercut", FAIL),
    ("etcd", "-w lock --nemesis partition,kill", PASS),
    ("etcd", "-w bank --nemesis partition,kill", PASS),
    ("etcd", "-w bank --client-option guarded=false", FAIL),
    ("NATS", "-w queue --nemesis kill", PASS),
    ("PostgreSQL", "-w bank --nemesis kill", PASS),
    ("PostgreSQL", "-w bank --client-option isolation=read_committed", FAIL),
    ("PostgreSQL", "-w lock --nemesis pause", PASS),
]


@pytest.mark.parametrize(("system", "words", "code"), [on(x[0], *x) for x in RUNS])
def test_the_verdict_is_the_known_one(tmp_path, system, words, code):
    command = [ROOT / ".venv/bin/raftdeck", "test", *SERVERS[system], "--out", tmp_path]
    command += ["--client-python", shutil.which("python3"), "--seed", "1", "--settle", "1"]
    command += ["--seconds", "20", "--nemesis-interval", "3", *words.split()]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr
