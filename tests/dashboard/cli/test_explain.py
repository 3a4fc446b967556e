"""`kv put --explain` on real nodes: its steps agree with Raft's order and with the WALs."""

import json
from types import SimpleNamespace

import pytest

from cluster.client.types import IndefiniteError
from cluster.common.exits import Exit
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from dashboard.cli.everyday.kv_explain import Explanation
from dashboard.cli.everyday.kv_explain import steps_of as steps_of_copies
from node.kv.effects import Effect
from node.status.puts import Copy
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


def test_a_put_is_one_entry(three):
    before = three.frame().node(three.frame().leader(0)).group(0).last
    assert next(step["index"] for step in steps_of("k", "v") if "index" in step) == before + 1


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


def test_without_fsyncs_no_step_claims_one(three):
    assert call_raftdeck("tune", "--sync", "off", "--unsafe").returncode == 0
    steps = steps_of("a", "1")
    assert "synced" not in json.dumps(steps)
    assert [step["step"] for step in steps].count("written") >= 2


def test_a_repeated_write_is_not_confused_with_its_unanswered_attempt(three):
    first, second = Explanation(three, b"k", b"v"), Explanation(three, b"k", b"v")
    with three.client() as client:
        client.put(b"other", b"")
        three.net.hold("all")
        with pytest.raises(IndefiniteError):
            first.follow(lambda: client.put(b"k", b"v", timeout=2))

        def again():
            three.net.release("all")
            return client.put(b"k", b"v")

        second.follow(again)
    earlier, later = (
        {(x.copy.index, x.copy.term) for x in y.steps if x.copy} for y in (first, second)
    )
    assert earlier
    assert later
    assert earlier.isdisjoint(later)
    assert "may still take effect" in "".join(first.lines())


def test_ctrl_c_leaves_the_result_open(three):
    def interrupted():
        raise KeyboardInterrupt

    explanation = Explanation(three, b"k", b"v")
    with pytest.raises(KeyboardInterrupt):
        explanation.follow(interrupted)
    assert "may still take effect" in "".join(explanation.lines())


def test_the_entry_of_a_deposed_leader_is_set_apart():
    commit = SimpleNamespace(
        kind="commit", sender="n2", at_us=5, fields={"index": 19, "entries": 1}
    )
    steps = steps_of_copies({1: [Copy(18, 1)], 2: [Copy(19, 2, is_committed=True)]}, [commit])
    assert [x.node for x in steps if "another attempt" in x.words] == [1]


def test_the_attempt_that_took_effect_is_followed():
    expired, applied = Copy(5, 1, 64, True, Effect.EXPIRED), Copy(7, 1, 128, True, Effect.APPLIED)
    steps = [*steps_of_copies({1: [expired, applied], 2: [Copy(5, 1), Copy(7, 1)]}, [])]
    assert [(x.node, x.step) for x in steps] == [
        (1, "appended"),
        (1, "synced"),
        (2, "appended"),
        (1, "committed"),
        (1, "applied"),
    ]
    assert {x.copy.index for x in steps if x.copy} == {7}


def test_a_write_that_the_state_machine_refuses_is_not_called_applied_to_the_store(three):
    result = call_raftdeck("kv", "put", "a", "1", "--lease", "ff", "--explain")
    assert result.returncode != 0
    assert "committed" in result.stdout
    assert "no effect: refused" in result.stdout
    dump = call_raftdeck("wal", "dump", "all", "--key", "a").stdout
    assert "committed    [no effect: refused] put a = 1" in dump


def test_a_write_that_is_only_in_the_memory_of_the_nodes_has_its_steps(home, tmp_path):
    spec = ClusterSpec(name="deck", data_dir=tmp_path / "data", power_loss=True)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready()
        assert call_raftdeck("tune", "--sync", "off", "--unsafe").returncode == 0
        names = [step["step"] for step in steps_of("a", "1")]
        assert names.count("written") >= 2
        assert {"committed", "applied"} <= set(names)
        assert "not in its files" in call_raftdeck("wal", "dump", "leader").stderr


def test_the_entry_of_another_clients_equal_put_is_not_shown(three):
    explanation = Explanation(three, b"k", b"v")
    with three.client() as other, three.client() as own:
        explanation.follow(lambda: other.put(b"k", b"v") and own.put(b"k", b"v"))
    assert [step.step for step in explanation.steps] == ["sent", "answered", "unknown"]
