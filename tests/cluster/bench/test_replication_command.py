"""`raftdeck bench replication` end to end, tiny: the document, and nothing left. No figure is judged."""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from cluster.bench.failover.peers import EtcdSide
from cluster.bench.harness import run_bench
from cluster.bench.paper import run as paper
from cluster.bench.peers.etcd import find_etcd
from cluster.bench.replication.contestants import BareSide, Case, OurSide
from cluster.bench.replication.run import ReplicationBench
from cluster.common.exits import Exit
from tests.support.commands import RAFTDECK
from tests.support.homes import processes_naming
from tests.support.tools import need
from tests.support.waiting import until, wait_until

pytestmark = [pytest.mark.process, pytest.mark.linux]


@pytest.mark.long(3, core=True)
def test_both_sides_count_what_they_write_and_reads_write_nothing(home: Path) -> None:
    case = Case(1_000, 8, 8)
    with OurSide(1, home / "ours") as ours, BareSide(1, home / "bare") as bare:
        for sample in (ours.write(case, 80_000), bare.measure(case, 0.05)):
            assert 1 < sample.wal_mb_per_s / sample.mb_per_s < 1.2  # type: ignore[operator]  # both tell it
            assert sample.cpu_leader
        reads = ours.measure(case, 0.05, reads=True)
    assert (reads.ops_per_s > 0, reads.wal_mb_per_s, reads.trouble) == (True, 0, "")


@pytest.mark.long(3)
def test_the_bare_pipe_answers_more_writers_than_a_socket_queues_by_default(home):
    with BareSide(3, home / "bare") as bare:
        assert bare.measure(Case(100, 8_000, 8_000), 0.5, requests=8_000).ops_per_s > 0


@pytest.mark.long(100)
def test_a_tiny_bench_runs_every_part_and_leaves_nothing(home: Path) -> None:
    """`home` is in the path of every socket and every file."""
    data = home / "data"
    data.mkdir()
    settings = ReplicationBench(
        data,
        nodes=(3,),
        value_bytes=(100,),
        outstanding=(64,),
        rounds=1,
        seconds=0.1,
        state_bytes=16 << 20,
    )
    report = run_bench(settings, print)
    document = json.loads(json.dumps(report.document()))
    assert {row["section"] for row in document["rows"]} == set(settings.parts)
    assert len([ratio for ratio in report.ratios if ratio.goal]) == 7
    assert all(ratio["value"] > 0 for ratio in document["ratios"])
    assert not processes_naming(str(home))
    assert not list(data.iterdir())


@pytest.mark.long(30)
@pytest.mark.needs("etcdctl")
@pytest.mark.alone
def test_the_other_products_are_measured_and_named(home: Path) -> None:
    # Not imported: PySyncObj replaces `socket.inet_ntop` with a function that only works on Windows.
    need("pysyncobj")
    (row,) = run_bench(ReplicationBench(home, ("peers",), rounds=1, seconds=1), print).rows
    assert all(
        row[name]["ops_per_s"] > 0 and row["versions"][name] for name in ("etcd", "pysyncobj")
    )
    assert not processes_naming(str(home))


@pytest.mark.long(30)
@pytest.mark.needs("etcdctl")
@pytest.mark.alone
def test_etcd_recovers_from_each_failover_case(home: Path) -> None:
    with EtcdSide(find_etcd(), home / "etcd") as etcd:
        for case in ("kill", "freeze", "transfer"):
            leader = etcd.leader()
            assert etcd.measure(case).gap_ms > 0
            assert etcd.leader() != leader
            assert len({*map(etcd.pid_of, etcd.endpoints)}) == 3
    assert not processes_naming(str(home))
    assert not (home / "etcd").exists()


@pytest.mark.long(30)
@pytest.mark.alone
def test_the_papers_smr_syncs_each_entry_and_group_commit_does_not(home: Path) -> None:
    points: list[paper.Point] = []
    report = paper.smr_vs_wal(paper.PaperBench(home, (1, 3), 1, 0.1), print, points.append)
    for row in report.section("measured"):
        assert row["per_entry"]["entries_per_fsync"] <= 1.1
        if row["batch"] > 1:
            assert min(row[side]["entries_per_fsync"] for side in ("grouped", "logs")) > 10
    assert len(points) == 2 * 3 * 3
    assert not processes_naming(str(home))


def start_and_await_both_sides(home: Path) -> subprocess.Popen[str]:
    """Start the verb; return when its bare pipe runs, which is started last."""
    command = [*RAFTDECK, "bench", "replication", "--quick", "--data", str(home / "data")]
    process = subprocess.Popen(
        command,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
        env=os.environ | {"TMPDIR": str(home)},  # where the bare pipe's sockets are
    )
    ring = "data/bench-*/bare-3/n3.ring"
    wait_until(lambda: process.poll() is not None or any(home.glob(ring)))
    if process.poll() is None and any(home.glob(ring)):
        return process
    process.kill()
    raise AssertionError(process.communicate()[1])


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.long(30)
@pytest.mark.alone
def test_an_interrupted_bench_cleans_up(home: Path, number: signal.Signals) -> None:
    process = start_and_await_both_sides(home)
    # As a terminal does: the whole foreground group gets it.
    os.killpg(process.pid, number)
    out, errors = process.communicate(timeout=50)
    assert process.returncode == Exit.INTERRUPTED, errors
    assert not out
    assert "Traceback" not in errors
    until(lambda: not processes_naming(str(home)), 90)
    assert not list((home / "data").iterdir())
    assert not list(home.glob("bare-*"))


@pytest.mark.long(30)
@pytest.mark.alone
def test_no_process_outlives_a_bench_that_was_killed(home: Path) -> None:
    process = start_and_await_both_sides(home)
    assert len(processes_naming(str(home))) >= 9, (
        "supervisor, nodes, client; leader, followers, client"
    )
    process.kill()
    process.communicate(timeout=50)
    until(lambda: not processes_naming(str(home)), 90)
