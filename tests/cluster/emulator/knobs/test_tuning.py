"""Knobs on real clusters."""

import contextlib
import json

import psutil
import pytest

from cluster.client.types import Range
from cluster.common.exits import CommandError, UnavailableError, UsageError
from cluster.emulator.load.audit import key_of
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec, load_spec
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.tuned import tuned
from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.expectations import parse_expectation
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step, Traffic
from cluster.testing.check.finding import Verdict
from tests.support.commands import call_raftdeck
from tests.support.waiting import wait_until
from wal import SyncPolicy

pytestmark = [pytest.mark.process, pytest.mark.long(3)]


@pytest.fixture
def cluster(tmp_path):
    policy = SyncPolicy(segment_bytes=4 << 20, fill_step_bytes=256 << 10)
    with LocalCluster.launch(ClusterSpec("knobs", tmp_path / "data", wal=policy)) as running:
        running.wait_ready(60)
        running.tune(rate=500, value_bytes=16)
        yield running


def write(cluster, count=100):
    """Wait for further acknowledged writes of the load, and for a count of lost ones that is up to date."""
    cluster.tune(load=True)
    goal = cluster.frame().load.acked + count
    return cluster.wait_for(lambda x: x.load.acked >= goal and not x.load.is_auditing, 60).load


def cut_power(cluster):
    cluster.disk.powercut("all")
    cluster.node.start("all")


def starts(cluster):
    return [part.process.starts for part in cluster.frame().nodes]


def test_a_power_cut_loses_nothing_with_syncs_and_without_them_exactly_what_the_revision_lacks(
    cluster,
):
    cluster.tune(power_loss=True, restart=True)
    write(cluster)
    cut_power(cluster)
    assert write(cluster).lost == 0

    cluster.tune(sync="off", unsafe=True)
    write(cluster, 1_200)
    cut_power(cluster)
    assert write(cluster).lost > 0

    cluster.tune(load=False)
    with cluster.client() as client:
        cluster.wait_for(
            lambda x: x.load.acked - x.load.lost == client.range(Range(limit=1)).revisions[0], 60
        )
    assert any("acknowledged writes were LOST" in event.text for event in cluster.events())
    assert "NOT DURABLE" in call_raftdeck("status").stderr
    assert load_spec(cluster.spec.data_dir) == cluster.spec


def test_a_deleted_key_and_a_killed_load_process_are_no_lost_writes(cluster):
    supervisor = psutil.Process(cluster.supervisor_pid)
    others = set(supervisor.children())
    write(cluster)
    evidence = Evidence(Scenario("t", "t", step=(Step(do=parse_command("tune --load on")),)), 1)
    with tuned(cluster, evidence), cluster.client() as client:
        client.delete(key_of(0))
        cluster.node.kill("leader")
        write(cluster)
    assert [(x.judge, x.verdict) for x in evidence.found] == [("own load", Verdict.UNKNOWN)]
    assert any("keys of the load were removed" in event.text for event in cluster.events())

    (process,) = set(supervisor.children()) - others
    process.kill()
    assert write(cluster, 300).lost == 0


def test_running_frozen_restarted_and_added_nodes_all_get_the_settings(cluster):
    write(cluster)
    cluster.tune(sync="off", unsafe=True)
    cluster.node.pause("n1")
    cluster.node.kill("n2")
    for _ in range(2):
        with pytest.raises(UnavailableError, match=r"NOT DURABLE yet.*resume n1"):
            cluster.tune(sync="naive", compression="lz4", sync_ms=1, rate=50)
        assert not cluster.frame().knobs.is_durable
    cluster.node.resume("n1")
    cluster.node.start("n2")
    cluster.tune(nodes=4)

    cluster.wait_for(
        lambda x: all(y.snapshot and y.snapshot.compression.codec == "lz4" for y in x.nodes), 60
    )
    frame = cluster.wait_for(lambda x: x.knobs.is_durable, 60)
    assert {part.snapshot.wal.sync_delay_us for part in frame.nodes} == {1_000}
    assert starts(cluster) == [1, 2, 1, 1]
    assert any("sync policy: off → naive" in event.text for event in cluster.events())
    assert cluster.tune(nodes=3).nodes == len(cluster.frame().nodes) == 3
    assert write(cluster, 10).lost == 0


def test_syncs_are_on_only_when_a_quorum_has_synced_the_earlier_writes(cluster):
    cluster.tune(sync="off", unsafe=True)
    cluster.node.kill("n1")
    with cluster.client() as client:
        client.put(b"key", b"value", timeout=60)
    cluster.node.kill("n2")  # one of the two copies is now only in the page cache
    with pytest.raises(UnavailableError, match="NOT DURABLE yet: no quorum"):
        cluster.tune(sync="group")
    assert not cluster.frame().knobs.is_durable
    cluster.node.start("n1")
    cluster.tune(sync="group")
    assert cluster.frame().knobs.is_durable


def test_a_refused_change_changes_nothing(cluster):
    before = cluster.tune()
    for changes, message in (
        ({"sync": "off"}, "--unsafe"),
        ({"wal": "buffered"}, "--unsafe"),
        ({"wal": "prepare=append"}, "cannot change prepare.*--restart"),
        ({"wal": "segment_bytes=8MiB", "restart": True}, "segment_bytes"),
        ({"wait_ms": 100, "sync_ms": 100}, "election timeout"),
    ):
        with pytest.raises(UsageError, match=message):
            cluster.tune(writers=2, nodes=4, **changes)
    cluster.node.kill("n3")
    with pytest.raises(CommandError, match=r"first start or heal.*n3"):
        cluster.tune(wal="prepare=append", restart=True)
    assert call_raftdeck("tune", "--sync", "off").returncode == 2
    assert cluster.tune() == before
    assert (
        json.loads(call_raftdeck("tune", "--writers", "1k", "--json").stdout)["knobs"]["writers"]
        == 1_000
    )


@contextlib.contextmanager
def frozen(pid):
    (process := psutil.Process(pid)).suspend()
    try:
        assert wait_until(lambda: process.status() == psutil.STATUS_STOPPED)
        yield
    finally:
        process.resume()


def test_a_rolling_restart_changes_the_log_under_load_and_is_undone_if_a_node_cannot_start(cluster):
    write(cluster)
    before = cluster.tune(wal="prepare=append", restart=True)
    assert starts(cluster) == [2, 2, 2]
    assert write(cluster).lost == 0

    cluster.node.lead("n3")
    config = cluster.run_dir / "n2.json"
    with frozen(cluster.supervisor_pid):  # it ends if it sees that the file is gone
        config.unlink()
        config.mkdir()
    with pytest.raises(CommandError, match=r"undone: n2 cannot be started.*stay on n1"):
        cluster.tune(wal="natural", sync="off", unsafe=True, restart=True)
    assert cluster.tune() == before
    assert starts(cluster) == [3, 2, 2], "without n2, a restart of n1 would take the quorum"
    assert not cluster.frame().knobs.is_durable, "n1 runs without syncs"

    with frozen(cluster.supervisor_pid):
        config.rmdir()
        config.touch()
    cluster.node.start("n2")
    cluster.node.restart("n1")
    cluster.wait_for(lambda x: x.knobs.is_durable, 60)
    for name in ("n1.json", "n2.json", "n3.json"):
        assert json.loads((cluster.run_dir / name).read_text())["wal"]["prepare"] == "append"


def test_a_scenario_judges_the_load_and_turns_the_knobs_back(cluster, tmp_path):
    write(cluster)
    before = cluster.tune(load=False)
    steps = (
        Step(
            do=parse_command("tune --load on --batch 10 --wait-ms 2"),
            expect=parse_expectation("writes"),
        ),
        Step(do=parse_command("node kill leader")),
    )
    scenario = Scenario(
        "t", "t", seconds=1, cluster=ScenarioCluster(nodes=3), workload=Traffic(rate=30), step=steps
    )
    (tmp_path / "run").mkdir()
    result = run_scenario(scenario, 1, tmp_path / "run", cluster=cluster)

    assert result.verdict is Verdict.PASS, str(result)
    stopped, restored = [x.text for x in cluster.events() if x.kind == "tuned"][-2:]
    assert stopped == "load: on → off", "the load ends before the final checks"
    assert "batch size" in restored
    assert "own load" in [finding.judge for finding in result.evidence.found]
    assert cluster.tune() == before


def test_an_interrupted_command_says_that_the_change_goes_on(cluster, monkeypatch):
    def interrupt(*_, **__):
        raise KeyboardInterrupt

    monkeypatch.setattr(LocalCluster, "tune", interrupt)
    result = call_raftdeck("tune", "--nodes", "5")
    assert result.returncode == 130
    assert "does not cancel" in result.stderr
