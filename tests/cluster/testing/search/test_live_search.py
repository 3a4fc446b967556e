"""Crash points and a whole search, on real processes."""

import json
import sys

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.external.maelstrom.program import DIRECTORY_VARIABLE
from tests.support.commands import call_raftdeck

pytestmark = [pytest.mark.process, pytest.mark.long(10)]

REWRITES_IN_PLACE = f"""\
#!{sys.executable}
import json, os, re, sys
os.chdir(os.environ["{DIRECTORY_VARIABLE}"])
log = open("set", "a+")
os.fsync(os.open(".", os.O_RDONLY))
log.seek(0)
elements = [int(x) for x in re.findall("<([0-9]+)>", log.read())]  # a torn record does not match
for line in sys.stdin:
    message = json.loads(line)
    body = message["body"]
    reply = {{"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}}
    if body["type"] == "add":
        elements.append(body["element"])
        if compacts := len(elements) % 10 == 0:
            log.truncate(0)  # the bug
        print(*(f"<{{x}}>" for x in (elements if compacts else elements[-1:])), file=log, flush=True)
        os.fsync(log.fileno())
    if body["type"] == "read":
        reply["value"] = elements
    print(json.dumps({{"src": message["dest"], "dest": message["src"], "body": reply}}), flush=True)
"""


@pytest.fixture
def options(tmp_path):
    (program := tmp_path / "node.py").write_text(REWRITES_IN_PLACE)
    program.chmod(0o755)
    return "--bin", program, "-w", "g-set", "-n", 1, "--rate", 20, "--settle", 1, "--out", tmp_path / "runs"  # fmt: skip


@pytest.mark.long(3, core=True)
def test_a_crash_waits_for_its_file_and_can_lie_in_the_recovery(tmp_path):
    with LocalCluster.launch(ClusterSpec("points", tmp_path / "data", nodes=1)) as cluster:
        cluster.wait_ready(60)
        cluster.disk.at(1, "wal.sync.before", "kill", files="*.other", seconds=600)
        with cluster.client() as client:
            client.put(b"key", b"value", 60)
            assert cluster.frame().node(1).process.starts == 1
            cluster.disk.heal(1)
            cluster.disk.at(
                1, "wal.sync.before", "kill", files="wal/*.wal", restart=True, seconds=600
            )
            frame = cluster.wait_for(lambda x: any(one.strikes for one in x.faults), 60)
            assert frame.node(1).process.starts == 2
            cluster.disk.heal(1)
            assert client.get(b"key", 60).item.value == b"value"


@pytest.mark.tracing
@pytest.mark.parametrize(("effect", "code"), [("kill", 1), ("powercut", 0)])
def test_a_power_cut_at_a_point_undoes_the_unsynced_operation(effect, code, options, tmp_path):
    (scenario := tmp_path / "crash.toml").write_text(
        f'title = "T"\nseconds = 7\n[[step]]\nat = 1\ndo = "disk at all wal.truncate.after {effect} --for 4s"\n'
    )
    assert call_raftdeck("test", scenario, *options).returncode == code


@pytest.mark.tracing
@pytest.mark.long(100)
def test_a_search_finds_a_crash_between_two_operations_and_goes_on_without_it(options, tmp_path):
    junit = tmp_path / "junit.xml"
    done = call_raftdeck(
        "test", *options, "--search", "130s", "--jobs", 3, "--seed", 1, "--json", "--junit", junit
    )
    found = json.loads(done.stdout)
    assert (done.returncode, found["complete"]) == (1, True)
    assert any("truncate" in name for name in found["left_out"])
    # A torn write can keep the truncate by chance, and a failure with a power cut is reported apart.
    failures = sorted((x["symptom"], x["traits"]) for x in found["failures"])
    by_kill, by_tear = ("eventual-set: lost", []), ("eventual-set: lost", ["power cut"])
    assert failures in ([by_kill], [by_kill, by_tear])
    assert junit.read_text().count("<failure") == len(failures)
    assert len([*tmp_path.glob("runs/*/*/data")]) <= len(failures)
