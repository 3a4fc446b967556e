"""A workload in a user's file on real processes, through a client, and in the simulator."""

import json
from pathlib import Path

import pytest

from tests.cluster.testing.chaos.workloads.manual_workloads import MANUAL
from tests.support.commands import call_raftdeck
from tests.support.paths import ROOT

pytestmark = pytest.mark.process
STORE = ROOT / "tests/cluster/testing/kinds/server/clients"
NODE = ("--bin", "./queue_node.py")
LOG = """
def requests(client):
    yield {"type": "send", "key": client.random.choice("ab"), "msg": client.unique()}

independent = "key"

class Model:
    def __init__(self):
        self.length = 0

    def send(self, key, msg):
        self.length += 1
        return self.length - FIRST
"""


@pytest.fixture(autouse=True)
def _with_the_manuals_files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, text in MANUAL.items():
        Path(name).write_text(text)
    Path("queue_node.py").chmod(0o755)


def call(*words):
    code, out, err = call_raftdeck(*words, "--json")
    return code, json.loads(out) if out else err


@pytest.mark.long(3)
def test_a_broken_judge_gives_unknown_and_the_run_can_be_judged_again():
    Path("bag.py").write_text(MANUAL["bag.py"].replace("op.ok]", "op.okay]"))
    code, document = call("test", "kill.toml", *NODE)
    (run,) = document["runs"]
    assert code == 3
    assert "bag.py:16: judge raised AttributeError" in run["checks"][1]["reason"]
    Path("bag.py").write_text(MANUAL["bag.py"])
    assert call("check", Path(run["report"]).parent, "--html", "again.html")[0] == 1
    assert "What went wrong: lost" in Path("again.html").read_text()


@pytest.mark.long(3)
def test_a_client_carries_the_workload_to_a_server_whose_memory_is_charted():
    Path("log.py").write_text(LOG.replace("FIRST", "1"))
    server = ("--server", STORE / "store.toml", "--client", STORE / "store_client.py")
    code, document = call("test", *server, "-w", "log.py", "--nodes", 1, "--time-limit", 1)
    assert code == 0, document
    report = Path(document["runs"][0]["report"])
    assert "</span>n1" in report.read_text().partition("<h3>Memory")[2]
    Path("log.py").write_text(LOG.replace("FIRST", "0"))
    assert call("check", report.parent)[0] == 1


@pytest.mark.long(10)
def test_the_simulator_finds_a_failure_in_workers_shrinks_it_and_repeats_it():
    cluster = ("-w", "fifo.py", "--nodes", 2, "--nemesis", "none", "--rate", 2)
    assert call("sim", "run", *NODE, *cluster, "--seeds", 4, "--jobs", 2)[0] == 1
    schedule = min(Path("raftdeck-sim").glob("fifo-*/schedule.json"))
    (code, first), (_, second) = (call("sim", "replay", schedule, *NODE) for _ in range(2))
    assert code == 1
    assert first["story"] == second["story"]
    assert "but Model answers" in "\n".join(first["story"])


@pytest.mark.long(3)
def test_the_simulator_stops_at_a_mistake_in_the_model():
    Path("fifo.py").write_text(MANUAL["fifo.py"].replace(".append", ".add"))
    code, told = call("sim", "run", *NODE, "-w", "fifo.py", "--nodes", 1, "--seeds", 4, "--jobs", 2)
    assert code == 2
    assert "fifo.py:13: Model.enqueue raised AttributeError" in told


@pytest.mark.long(3)
def test_a_mistake_in_a_later_request_ends_the_run_at_once():
    Path("late.py").write_text(
        'def requests(client):\n    if (yield {"type": "dequeue"}).ok:\n        client.uniq()\n'
        "def judge(operations):\n    return []\n"
    )
    code, told = call("test", *NODE, "-w", "late.py", "--nodes", 1, "--time-limit", 3600)
    assert code == 2
    assert "late.py:3: requests raised AttributeError" in told


SLOW_MODEL = """
import os, pathlib, signal, sys, time

def requests(client):
    yield {"type": "send", "key": "a", "msg": client.unique()}

class Model:
    def send(self, key, msg):
        if not list(pathlib.Path("out").glob("*/evidence.json")):  # the run is not over
            return 0
        if not os.path.exists("signalled"):
            pathlib.Path("signalled").touch()
            os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(20)
        sys.exit("the search went on")
"""


@pytest.mark.long(3)
def test_sigterm_ends_the_search_under_a_model_and_leaves_a_report():
    Path("slow.py").write_text(SLOW_MODEL)
    server = ("--server", STORE / "store.toml", "--client", STORE / "store_client.py")
    code, _ = call(
        "test", *server, "-w", "slow.py", "--nodes", 1, "--time-limit", 1, "--out", "out"
    )
    assert code == 130
    (results,) = Path("out").glob("*/results.json")
    assert "no verdict within 2 s" in results.read_text("utf-8")
