"""`raftdeck run --explore --until`, on the services in tests/planted/services."""

import json
import re
import shlex
import sys

import pytest

from cluster.testing.explore.outcomes import FAULTS
from tests.support.commands import run_raftdeck
from tests.support.paths import ROOT
from tests.support.suites import sized

pytestmark = pytest.mark.process

BUGS = {
    "move": ("etcd", 1, "is killed before its first Txn on `done/"),
    "lock_forever": ("etcd", 1, "is killed (before|after) its .* Txn"),
    "add_up": ("etcd", 2, "is (paused|overtaken)"),
    "schedule": ("etcd", 2, "is overtaken by the other copies just before its first Txn"),
    "commit_first": ("kafka", 1, "is killed after its first OffsetCommit on `payments` is applied"),
    "remember": ("kafka", 1, "is killed before its first OffsetCommit on `payments` is applied"),
    "relay": ("kafka", 1, "is killed before its first Produce on `payments` is applied"),
}
"""The API, the copies, and the sentence of the failure."""
OF_SERVERS = ",".join(
    sorted(set(FAULTS) - {"crash", "stop", "pause", "race", "expire-lease", "evict", "rebalance"})
)
"""The short size leaves these out."""


def explore(directory, *options):
    done = run_raftdeck("run", "--explore", "--json", *options, cwd=directory)
    print(done.stderr)
    return done


def explore_planted(directory, name, design, *options):
    api, copies, _ = BUGS[name]

    def words(role):
        return [
            sys.executable,
            str(ROOT / f"tests/planted/services/on_{api}.py"),
            role,
            name,
            design,
        ]

    lines = [f"--{role}={shlex.join(words(role))}" for role in ("setup", "until", "check")]
    done = explore(
        directory, f"--{api}", f"--copies={copies}", *lines, *options, "--", *words("serve")
    )
    (run,) = json.loads(done.stdout)["runs"]
    return run


@pytest.mark.long(100, core=["move"])
@pytest.mark.timeout(1_900)
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found_at_the_services_own_fault(tmp_path, name):
    run = explore_planted(tmp_path, name, "buggy")
    assert run["verdict"] == "fail"
    assert re.match(f"fails if copy [12] {BUGS[name][2]}", run["explore"]["failure"])


@pytest.mark.long(300)
@pytest.mark.timeout(1_900)
@pytest.mark.parametrize("name", BUGS)
def test_its_fixed_version_passes(tmp_path, name):
    run = explore_planted(tmp_path, name, "fixed", *sized([f"--without={OF_SERVERS}"], []))
    assert run["verdict"] == "pass"
    assert any(x.startswith("a copy is killed") for x in run["explore"]["tried"])
    assert "never crashed" not in json.dumps(run)


@pytest.mark.long(10)
def test_a_command_that_does_not_exit_is_not_restarted_and_gets_no_verdict(tmp_path):
    options = "--etcd", "-n1", "--time-limit=2", "--setup=echo of the setup"
    done = explore(tmp_path, *options, "--", "sh", "-c", "echo >> starts; sleep 600")
    assert (done.returncode, (tmp_path / "starts").read_text()) == (3, "\n")
    assert "say with --until when" in done.stderr
    assert "  of the setup" not in done.stderr


@pytest.mark.long(10)
@pytest.mark.parametrize(
    ("until", "service", "code", "words"),
    [
        (
            "echo 2 left; false",
            "echo stuck; sleep 600",
            1,
            "did not reach --until.*2 left.*copy 1: stuck",
        ),
        ("true", "echo no table; exit 7", 1, "keeps crashing: it exited with 7.*copy 1: no table"),
        ("./missing.sh", "sleep 600", 2, "--until exited with 127.*missing.sh"),
        ("true", "sleep 600", 3, "no process of the service made a request"),
    ],
    ids=["never done", "crashes", "no such command", "no request"],
)
def test_a_service_that_does_not_work_is_explained(tmp_path, until, service, code, words):
    limit = ["--time-limit=3"] if "false" in until else []
    done = explore(tmp_path, "--etcd", "-n1", *limit, "--until", until, "--", "sh", "-c", service)
    assert done.returncode == code
    assert re.search(words, done.stderr, re.S)


IMPATIENT = """
import http.client, os, signal, time

def call(path):
    connection = http.client.HTTPConnection(os.environ["ETCD_ENDPOINTS"], timeout=3)
    connection.request("POST", f"/v3/kv/{path}", '{"key": "YQ=="}')
    return connection.getresponse().read()

time.sleep(5 * (int(os.environ["RAFTDECK_COPY"]) - 1))
if b"kvs" not in call("range"):
    call("put")
    print("ran", flush=True)
signal.pause()
"""


@pytest.mark.long(30)
def test_copies_race_although_the_second_starts_later_than_the_first_would_wait(tmp_path):
    options = "--etcd", "-n1", "--copies=2", "--until=true", "--check=test $(wc -l) = 1"
    done = explore(tmp_path, *options, "--", sys.executable, "-c", IMPATIENT)
    assert (
        "fails if copy 1 is overtaken by the other copies just before its first Put" in done.stderr
    )
