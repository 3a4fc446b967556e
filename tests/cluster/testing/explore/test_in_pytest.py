"""`explore` in a user's pytest, on real processes."""

import json
import os
import re
import shlex
import subprocess
import sys
from xml.etree import ElementTree

import pytest

from cluster.common.exits import UsageError
from cluster.testing.fixture import Deck

pytestmark = pytest.mark.process

PROGRAM = """
import base64, json, pathlib, threading, time
from urllib.request import urlopen
import pytest

def call(etcd, path, key, **fields):
    body = {name: base64.b64encode(x.encode()).decode() for name, x in {"key": key, **fields}.items()}
    with urlopen(f"http://{etcd.etcd_endpoints()[1]}/v3/kv/{path}", json.dumps(body).encode(), timeout=5) as reply:
        return json.load(reply)

def save(etcd):
    while True:
        try:
            return call(etcd, "put", "order", value="a secret")
        except OSError:
            time.sleep(0.05)

def version(etcd):
    return int(call(etcd, "range", "order")["kvs"][0]["version"])

def note(word):
    with open("notes", "a") as file:
        file.write(word + " ")

@pytest.fixture
def etcd(raftdeck):
    with raftdeck.etcd(1) as cluster:
        note("setup")
        yield cluster
        note("teardown")

QUICK = {"without": ["kill", "lose-reply", "twice", "disconnect"]}
"""
ONCE = """
def test_it(etcd, tmp_path, caplog):
    assert not list(tmp_path.glob("mine")) and "kvs" not in call(etcd, "range", "order")
    (tmp_path / "mine").touch()
    print("this run")
    with etcd.explore(**QUICK):
        save(etcd)
    assert version(etcd) == 1
"""
SENTENCE = "fails if the first Put on `order` is applied and then answered with a timeout"


def pytest_of(directory, source, *options):
    if source:
        (directory / "test_it.py").write_text(PROGRAM + source)
    command = [sys.executable, "-m", "pytest", "--basetemp=temp", "--raftdeck-out=out", *options]
    done = subprocess.run(
        command, cwd=directory, input="quit\n", capture_output=True, text=True, check=False
    )
    print(done.stdout, done.stderr)
    return done.stdout


def documents(directory):
    found = [json.loads(x.read_text()) for x in directory.glob("out/*/results.json")]
    return [x for x in found if x.get("explore", {}).get("tried")], len(found)


@pytest.mark.long(30, core=True)
def test_a_failure_names_its_fault_and_both_ways_to_repeat_it(tmp_path):
    said = pytest_of(tmp_path, ONCE, "--junit-xml=junit.xml")
    assert "= 1 failed in " in said
    assert said.count("\nthis run\n") == 1
    assert (tmp_path / "notes").read_text() == "setup teardown " * 4
    (case,) = ElementTree.parse(tmp_path / "junit.xml").iter("testcase")
    assert re.search(f"assert 2 == 1.*{SENTENCE}", case.find("failure").get("message"), re.S)
    (document,), reports = documents(tmp_path)
    assert (document["verdict"], document["explore"]["failure"], reports) == ("fail", SENTENCE, 1)
    assert not any(b"a secret" in x.read_bytes() for x in tmp_path.glob("out/*/evidence.json"))

    (tmp_path / "notes").unlink()
    again = pytest_of(tmp_path, "", *shlex.split(re.search("repeat: pytest (.*)", said)[1]))
    assert re.search(f"{SENTENCE}.*it failed in 3 of 3 runs", again, re.S)
    assert (tmp_path / "notes").read_text() == "setup teardown " * 3

    (tmp_path / "notes").unlink()
    assert SENTENCE in pytest_of(tmp_path, "")
    assert (tmp_path / "notes").read_text() == "setup teardown " * 3, "it is tried first"

    line = re.search("before the block: (.*)", said)[1]
    ordinary = ONCE.replace("with etcd.explore(**QUICK):\n    ", f"{line}\n")
    assert "assert 2 == 1" in pytest_of(tmp_path, ordinary)


@pytest.mark.long(30)
def test_a_correct_program_passes_every_fault_within_one_timeout_for_each_run(tmp_path):
    source = ONCE.replace("== 1", ">= 1").replace("**QUICK", "")
    source += """
def pytest_timeout_set_timer(item):
    note("timer")
"""
    (tmp_path / "conftest.py").write_text("from test_it import pytest_timeout_set_timer")
    said = pytest_of(tmp_path, source, "--timeout=200")
    assert "= 1 passed in " in said
    assert "explored: tried 9 of 9 faults" in said
    assert (tmp_path / "notes").read_text().count("timer") == 11
    assert documents(tmp_path)[1] == 1


@pytest.mark.long(10)
@pytest.mark.parametrize(
    ("options", "text"),
    [(["-n2", "-x"], "1 failed"), (["--pdb"], "entering PDB")],
    ids=["xdist", "pdb"],
)
def test_a_failure_is_an_ordinary_one_for_pytest(tmp_path, options, text):
    said = pytest_of(tmp_path, ONCE, *options)
    assert SENTENCE in said
    assert text in said


@pytest.mark.long(30)
def test_a_repeated_kill_of_the_leader_passes_a_correct_program(tmp_path):
    option = "--raftdeck-fault=client before all Put kill --nth 1"
    assert "= 1 passed in " in pytest_of(tmp_path, ONCE, option)
    (document,), _ = documents(tmp_path)
    assert document["verdict"] == "pass"


@pytest.mark.long(10)
def test_a_watch_that_may_begin_before_the_block_is_not_demanded(tmp_path):
    source = """
runs = []
def test_it(etcd):
    def watch():
        url = f"http://{etcd.etcd_endpoints()[1]}/v3/watch"
        with urlopen(url, b'{"create_request": {"key": "YQ=="}}', timeout=60) as events:
            events.readline()
    runs.append(1)
    runs[2:] and watch()
    with etcd.explore(without=["kill", "lose-reply", "compact", "twice", "disconnect"]):
        runs[2:] or watch()
        save(etcd)
"""
    said = pytest_of(tmp_path, source)
    assert "= 1 passed in " in said
    assert "tried 4 of 5 faults" in said


@pytest.mark.long(10)
def test_an_exploration_that_does_not_end_leaves_no_pass(tmp_path):
    source = "runs = []\ndef test_it(etcd):\n    runs.append(1)\n    with etcd.explore():\n"
    assert "1 skipped" in pytest_of(
        tmp_path, source + "        pytest.skip() if runs[2:] else save(etcd)"
    )
    first = min(tmp_path.glob("out/*/results.json"), key=lambda x: x.stat().st_mtime_ns)
    assert json.loads(first.read_text())["verdict"] == "unknown"


@pytest.mark.long(10)
def test_an_interruption_names_the_fault_of_its_run(tmp_path, capsys):
    source = "def test_it(etcd):\n    with etcd.explore():\n        try:\n            call(etcd, 'put', 'order')\n"
    pytest_of(
        tmp_path, source + "        except OSError:\n            raise KeyboardInterrupt from None"
    )
    assert re.search(
        "the fault of this run: the first Put.*\n  repeat: pytest", capsys.readouterr().out
    )


@pytest.mark.long(10)
def test_pytest_may_remove_the_directory_of_a_run(tmp_path):
    (tmp_path / "test_it.py").write_text(PROGRAM + ONCE.replace("== 1", ">= 1"))
    command = [
        sys.executable,
        "-m",
        "pytest",
        "--basetemp=temp",
        "-otmp_path_retention_policy=failed",
    ]
    assert subprocess.run(command, cwd=tmp_path, check=False).returncode == 0


@pytest.mark.long(30)
def test_a_record_that_needs_no_reply_belongs_to_the_block(tmp_path):
    source = """
def test_it(raftdeck):
    from confluent_kafka import Producer

    with raftdeck.kafka(1) as kafka:
        producer = Producer({"bootstrap.servers": kafka.kafka_bootstrap(), "acks": 0})
        with kafka.explore(without=["kill", "isolate", "twice", "disconnect"]):
            producer.produce("orders", b"soup")
            producer.flush()
"""
    assert "tried 3 of 3 faults" in pytest_of(tmp_path, source)


@pytest.mark.long(30)
def test_an_exploration_that_keeps_going_has_a_report_for_each_cause(tmp_path):
    source = """
def test_it(etcd):
    with etcd.explore(**QUICK, keep_going=True):
        try:
            call(etcd, "put", "order")
        except ConnectionError:
            save(etcd)
        except OSError as error:
            error.close()
    assert "kvs" in call(etcd, "range", "order"), "dropped"
    assert version(etcd) == 1, "doubled"
"""
    said = pytest_of(tmp_path, source)
    assert "= 1 failed in " in said
    assert re.search(
        r"2 faults fail.*1\. \S+: AssertionError: dropped.*2\. \S+: AssertionError: doubled",
        said,
        re.S,
    )
    found, reports = documents(tmp_path)
    assert ([x["verdict"] for x in found], reports) == (["fail", "fail"], 2)
    assert {(len(x["explore"]["tried"]), len(x["explore"]["causes"])) for x in found} == {(4, 2)}


@pytest.mark.long(10)
def test_async_with_keeps_the_event_loop_running_while_the_cluster_recovers(tmp_path):
    source = """
import asyncio
def test_it(etcd):
    async def main():
        turns = []
        async with etcd.explore():
            save(etcd)
            asyncio.get_running_loop().call_soon(turns.append, 1)
        assert turns
        raise KeyError("the loop has run")
    asyncio.run(main())
"""
    assert "KeyError: 'the loop has run'" in pytest_of(tmp_path, source)


SOFT_FAILURES = {
    "subtests": "def test_it(etcd, subtests):\n{block}    with subtests.test():\n        assert version(etcd) == 1",
    "subTest": (
        "import unittest\nclass TestIt(unittest.TestCase):\n    @pytest.fixture(autouse=True)\n"
        "    def use(self, etcd):\n        self.etcd = etcd\n    def test_it(self):\n"
        "        with self.etcd.explore(**QUICK):\n            save(self.etcd)\n"
        "        with self.subTest():\n            self.assertEqual(version(self.etcd), 1)"
    ),
    "pytest-check": "def test_it(etcd, check):\n{block}    check.equal(version(etcd), 1)",
}


@pytest.mark.long(10, core=True)
@pytest.mark.needs("newest-pytest")
@pytest.mark.parametrize("case", SOFT_FAILURES)
def test_a_failure_that_raises_no_error_counts_on_the_newest_pytest(tmp_path, monkeypatch, case):
    monkeypatch.setenv("PYTHONPATH", os.environ["NEWEST_PYTEST"])
    block = "    with etcd.explore(**QUICK):\n        save(etcd)\n"
    said = pytest_of(
        tmp_path, SOFT_FAILURES[case].format(block=block), "-pno:syrupy", "-pno:textual-snapshot"
    )
    assert f"pytest-{pytest.__version__}," not in said
    assert SENTENCE in said
    (document,), _ = documents(tmp_path)
    assert document["verdict"] == "fail"


CASES = {
    "no request": (
        "def test_it(etcd):\n    save(etcd)\n    with etcd.explore():\n        pass",
        "unknown: the block made no request",
    ),
    "no time": (
        "def test_it(etcd):\n    with etcd.explore(time_limit_s=0):\n        save(etcd)",
        "unknown: the time limit of 0 s ended before 9 faults",
    ),
    "no fault": (
        "def test_it(etcd):\n    with etcd.explore():\n        assert not save(etcd)",
        "raftdeck: fails without a fault of explore",
    ),
    "state": (
        "runs = []\ndef test_it(etcd):\n    with etcd.explore():\n        runs.append(save(etcd))\n    assert len(runs) == 1",
        "fails whenever it is repeated on an emptied cluster, without a fault of explore",
    ),
    "a race": (
        "runs = []\ndef test_it(etcd):\n    with etcd.explore():\n        runs.append(save(etcd))\n    assert len(runs) != 2",
        "fails in 1 of 3 runs without a fault of explore, so it depends on timing",
    ),
    "a request that stays away": (
        "runs = []\ndef test_it(etcd):\n    runs.append(1)\n    runs[2:] and save(etcd)\n    with etcd.explore(**QUICK):\n        runs[2:] or save(etcd)",
        "unknown: not tried: the first Put on `order` .* did not come",
    ),
    "teardown": (
        (
            "@pytest.fixture\ndef once(etcd):\n    yield\n    assert version(etcd) == 1\n"
            "def test_it(etcd, once):\n    with etcd.explore(**QUICK):\n        save(etcd)"
        ),
        SENTENCE,
    ),
    "hang": (
        (
            "from cluster.testing.explore import exploration\nexploration.HANG_S = 3\n"
            "def test_it(etcd):\n    with etcd.explore():\n        try:\n            call(etcd, 'put', 'order')\n"
            "        except OSError:\n            threading.Event().wait()"
        ),
        "the test hangs.*\n.*fails if the first Put on `order` is not applied",
    ),
    "a hang in an event loop": (
        (
            "import asyncio\nfrom cluster.testing.explore import exploration\nexploration.HANG_S = 3\n"
            "async def main(etcd):\n    with etcd.explore():\n        try:\n            call(etcd, 'put', 'order')\n"
            "        except OSError:\n            await asyncio.sleep(600)\n"
            "def test_it(etcd):\n    asyncio.new_event_loop().run_until_complete(main(etcd))"
        ),
        "the test hangs.*\n.*fails if the first Put on `order` is not applied",
    ),
    "a late fixture": (
        (
            "def test_it(request):\n    etcd = request.getfixturevalue('etcd')\n"
            "    with etcd.explore(**QUICK):\n        save(etcd)\n    assert version(etcd) == 1"
        ),
        SENTENCE,
    ),
    "unittest": (
        (
            "import unittest\nclass TestIt(unittest.TestCase):\n    @pytest.fixture(autouse=True)\n"
            "    def use(self, etcd):\n        self.etcd = etcd\n    def test_it(self):\n"
            "        with self.etcd.explore(**QUICK):\n            save(self.etcd)\n"
            "        self.assertEqual(version(self.etcd), 1)"
        ),
        SENTENCE,
    ),
    "a class": (
        (
            "class TestIt:\n    def test_it(self, etcd):\n        assert not vars(self)\n        self.x = 1\n"
            "        with etcd.explore(**QUICK):\n            save(etcd)\n        assert version(etcd) == 1"
        ),
        SENTENCE,
    ),
    "two blocks": (
        "def test_it(etcd):\n    with etcd.explore(), etcd.explore():\n        pass",
        "only one block of explore",
    ),
    "a wrong name": (
        "def test_it(etcd):\n    with etcd.explore(without='kil'):\n        pass",
        "there is no fault 'kil'.*kill",
    ),
}


@pytest.mark.long(10)
@pytest.mark.parametrize("case", CASES)
def test_a_test_that_cannot_pass_says_why(tmp_path, case):
    source, reason = CASES[case]
    said = pytest_of(tmp_path, source)
    assert "= 1 failed in " in said
    assert re.search(reason, said)


@pytest.mark.long(3)
def test_a_cluster_that_no_test_can_repeat_refuses_to_explore(tmp_path):
    with Deck(tmp_path).etcd(1) as cluster, pytest.raises(UsageError, match="run --explore"):
        cluster.explore()


@pytest.mark.long(10)
def test_a_service_that_never_finishes_ends_the_first_run_with_its_last_output(tmp_path):
    source = """
def test_it(etcd):
    with etcd.explore(time_limit_s=3), etcd.service("echo no such topic; sleep 600"):
        threading.Event().wait()
"""
    text = pytest_of(tmp_path, source)
    assert re.search("did not end within 3 s.*copy 1: no such topic.*1 failed", text, re.S)
