"""`kv put --explain` on real nodes: its steps agree with Raft's order and with the WALs."""

import json

import pytest

from cluster.common.exits import Exit
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from tests.support.commands import call_raftdeck

pytestmark = [pytest.mark.process, pytest.mark.long(10)]


@pytest.fixture
def three(home, tmp_path):
    with LocalCluster.launch(ClusterSpec(name="deck", data_dir=tmp_path / "data")) as cluster:
        cluster.wait_ready()
        yield cluster


def steps_of(*arguments):
    result = call_raftdeck("kv", "put", *arguments, "--explain", "--json")
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)["steps"]


def test_a_write_commits_after_two_syncs_and_is_where_the_steps_say(three):
    three.disk.slow("all", by=0.05)
    earlier, steps = steps_of("colour", "blue"), steps_of("colour", "blue")
    names = [step["step"] for step in steps]
    assert names[:2] == ["sent", "appended"]
    commit = names.index("committed")
    assert names[:commit].count("synced") >= 2
    assert commit < names.index("applied") < names.index("answered")
    synced = {step["node"]: step["ms"] for step in steps if step["step"] == "synced"}
    for step in steps:
        if step["step"] == "appended" and step["node"] in synced:
            assert synced[step["node"]] - step["ms"] >= 50
            assert step["index"] > max(x.get("index", 0) for x in earlier)
            dump = call_raftdeck("wal", "dump", f"n{step['node']}", "--key", "colour", "--json")
            last = json.loads(dump.stdout)["frames"][-1]
            assert (last["segment"], last["byte"]) == (step["segment"], step["byte"])


def test_a_node_that_is_down_is_missing_and_a_failed_write_has_its_steps(three):
    three.node.kill("follower")
    names = [step["step"] for step in steps_of("a", "1")]
    assert (names.count("synced"), names.count("missing")) == (2, 1)
    three.node.kill("followers")
    result = call_raftdeck("kv", "put", "a", "\x1b[2J", "--explain", "--timeout", "1")
    assert result.returncode == Exit.NO_QUORUM
    assert "failed" in result.stdout
    assert "committed" not in result.stdout
    assert "\x1b" not in result.stdout
