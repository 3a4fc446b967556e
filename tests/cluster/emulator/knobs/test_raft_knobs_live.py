"""The knobs of the kept log, of reads and of the timers, on real clusters."""

import json

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec, load_spec
from cluster.emulator.status.figures import figures_of
from cluster.emulator.status.knobs import STRETCHED
from cluster.emulator.status.states import ProcessState
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.process, pytest.mark.long(10)]


@pytest.fixture
def cluster(tmp_path):
    with LocalCluster.launch(ClusterSpec("knobs", tmp_path / "data")) as running:
        running.wait_ready(60)
        yield running


@pytest.mark.long(10, core=True)
def test_a_node_that_misses_more_than_the_kept_log_fetches_a_snapshot(cluster):
    cluster.tune(kept_bytes="4KiB", value_bytes=16, rate=2_000)
    cluster.node.restart("n1")
    cluster.node.kill("n3")
    cluster.tune(load=True)
    cluster.wait_for(
        lambda x: all((row := x.node(n).group(0)) and row.start > 100 for n in (1, 2)), 90
    )
    cluster.tune(load=False)  # or n3 could fall behind again, which would be another return
    cluster.node.start("n3")
    frame = cluster.wait_for(lambda x: (way := x.node(3).way_back) and way.is_over, 90)
    assert frame.node(3).way_back.snapshot_bytes


def test_only_stale_reads_give_stale_answers_and_every_clients_reads_show(cluster):
    with cluster.client() as client:
        frame = cluster.wait_for(lambda x: client.get(b"a", 60) and figures_of(x).reads_per_s, 60)
    assert figures_of(frame).read_p50_ms > 0
    cluster.tune(election_ms_min=3_000, writers=500)
    cluster.net.delay("all", by="200ms", seconds="1h")
    cluster.tune(load=True, read_percent=50, read_mode="stale", value_bytes=16)
    cluster.wait_for(lambda x: x.load and x.load.stale, 90)
    for mode in ("lease", "follower", "linearizable"):
        cluster.tune(read_mode=mode)
        assert cluster.wait_for(lambda x: x.load.reads > 500, 90).load.stale == 0


@pytest.mark.long(10, core=True)
def test_timers_reach_frozen_dead_and_new_nodes_and_leases_keep_their_first_length(cluster):
    cluster.node.pause("n2")
    cluster.node.kill("n3")
    cluster.tune(election_ms_min=1_000, stretch=False)
    cluster.node.resume("n2")
    cluster.node.start("n3")
    cluster.wait_ready(60)
    cluster.tune(nodes=4)
    cluster.wait_for(
        lambda x: [n.snapshot and n.snapshot.election_timeout_ns for n in x.nodes] == [10**9] * 4,
        60,
    )
    configs = [json.loads(path.read_text()) for path in cluster.run_dir.glob("n?.json")]
    assert [config["election_ms_min"] for config in configs] == [150] * 4
    assert load_spec(cluster.spec.data_dir).election_ms_min == 150


def test_a_stretched_timeout_is_told_and_can_be_switched_off(cluster):
    def is_told():
        cluster.node.pause("n3", seconds=0.2)  # its main loop lags, however fast the machine is
        cluster.wait_for(lambda x: not x.faults, 60)
        return any(event.kind == STRETCHED for event in cluster.events(0))

    cluster.tune(election_ms_min=100, load=True, rate=1)
    assert wait_until(is_told, 90)
    cluster.tune(stretch=False)
    cluster.wait_for(lambda x: {n.snapshot.election_timeout_ns for n in x.nodes} == {10**8}, 60)


@pytest.mark.long(30)
def test_a_sweep_of_the_timeout_measures_failovers_and_restores_all_timers(cluster):
    before = cluster.tune(rate=100, heartbeat_ms=40, election_ms_max=400)
    sweep = cluster.sweep("election_ms_min", [500, 2_000], rounds=1)
    assert sweep.turns[1].leaderless_ms is not None
    assert sweep.turns[1].leaderless_ms > 1_000
    assert all(turn.elections_per_min is not None for turn in sweep.turns)
    assert all(turn.prepared_mb_per_s is not None for turn in sweep.turns)
    assert cluster.tune() == before
    assert {part.process.state for part in cluster.frame().nodes} == {ProcessState.RUNNING}


def test_resuming_the_leader_that_a_sweep_has_frozen_stops_the_sweep(cluster):
    cluster.tune(rate=10)
    cluster.start_sweep("election_ms_min", [60_000, 500], rounds=1)
    cluster.wait_for(lambda x: any(n.process.state is ProcessState.FROZEN for n in x.nodes), 90)
    cluster.node.resume("all")
    assert "a fault began or ended" in cluster.wait_for(lambda x: x.sweep.problem, 60).sweep.problem
