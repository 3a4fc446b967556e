"""Calls and command lines of earlier releases keep their meaning."""

from __future__ import annotations

import dataclasses
import io
import json
import subprocess
import sys
from collections import deque

import pytest

import wal
from cluster.compat import OldNodeVerbs
from cluster.local import LocalCluster
from cluster.spec import ClusterSpec
from dashboard.cli.main import main
from tests.support.homes import fresh_home


def test_a_positional_spec_means_what_its_release_meant(tmp_path):
    first = ClusterSpec("a", tmp_path, 3, 4, "ab" * 16, 20)
    assert (first.groups, first.cluster_id, first.heartbeat_ms) == (4, "ab" * 16, 20)
    assert first.members == ()
    second = ClusterSpec("a", tmp_path, 3, (1, 2, 4), (), 4)
    assert (second.groups, second.members, second.last_node) == (1, (1, 2, 4), 4)
    with pytest.raises(TypeError, match="groups"):
        ClusterSpec("a", tmp_path, 3, 4, groups=2)


def test_the_program_of_a_spec_is_neither_stored_nor_read(tmp_path):
    text = ClusterSpec("a", tmp_path, entry_module="mine").to_json()
    assert "entry_" not in text
    planted = json.dumps(json.loads(text) | {"entry_module": "mine"})
    assert ClusterSpec.from_json(planted, tmp_path).entry_module == "node"


def test_a_positional_policy_means_what_its_release_meant_or_is_refused():
    head = (1 << 20, 1 << 16, "append", 2)
    first = wal.SyncPolicy(*head, 1 << 18, 7, 1 << 24, "group")
    second = wal.SyncPolicy(*head, 0, 1 << 18, 7, 1 << 24)
    assert (first.job_records_max, first.reserve_bytes) == (7, wal.SyncPolicy().reserve_bytes)
    assert (second.job_records_max, second.reserve_bytes) == (7, 0)
    with pytest.raises(TypeError, match="job_bytes_max in one release and reserve_bytes"):
        wal.SyncPolicy(*head, 1 << 18)


def test_a_program_for_the_first_log_runs(tmp_path):
    where = wal.OsFilesystem(), str(tmp_path), wal.LogIdentity(b"x" * 16, 1)
    options = wal.OpenOptions(make_driver=wal.inline_driver, begun=True)
    assert options.begun
    with pytest.raises(wal.LostLogError):
        wal.Log.open(*where, options)
    log, _ = wal.Log.open(*where, dataclasses.replace(options, known_end=0))
    log.append([wal.batch_record(0, 1, index, [b"x"]) for index in (1, 2, 3)]).wait()
    assert dataclasses.asdict(log.stats())["entries"] == 3
    log.seal_and_close()
    log, found = wal.Log.open(*where, options)
    log.seal_and_close()
    batches = found.groups[0].batches
    assert [batches[at].base_index for at in (0, 1, -1, -3)] == [1, 2, 3, 1]
    with pytest.raises(IndexError):
        batches[3]
    assert wal.GroupLog(0, 0, b"", 0, 0, deque(batches)) == found.groups[0]
    assert dataclasses.replace(where[2], node=2).node == 2


@pytest.mark.parametrize("verb", ["kill", "stop", "start", "restart", "pause", "resume"])
def test_the_old_verbs_of_a_cluster_act(verb):
    cluster = OldNodeVerbs()
    cluster.act = lambda *given, **named: (given, named)
    assert getattr(cluster, verb)("random", 7) == ((verb, "random"), {"seed": 7})


@pytest.mark.long(3, core=True)
@pytest.mark.process
def test_a_program_for_the_first_cluster_runs(tmp_path):
    from cluster.client import Client

    (tmp_path / "own_node.py").write_text(
        f"import runpy; open({str(tmp_path / 'ran')!r}, 'w').close()\n"
        "runpy.run_module('node', run_name='__main__')"
    )
    spec = ClusterSpec(
        "old", tmp_path / "d", 1, 2, entry_module="own_node", entry_paths=(tmp_path,)
    )
    with fresh_home(), LocalCluster.launch(spec) as cluster:
        assert cluster.wait_ready().groups == 2
        assert (tmp_path / "ran").exists()
        with Client(cluster.endpoints()) as client:
            client.put(b"key", b"value")
        assert "7 ms" in cluster.disk("slow", "n1", None, {"delay_ms": 7}).notes[0]
        assert cluster.kill("n1").nodes == (1,)


@pytest.mark.long(3, core=True)
def test_a_schedule_runs_as_in_an_old_repro_script(tmp_path, capsys):
    from cluster.sim.plan import draw_plan
    from cluster.sim.plan_file import encode_plan

    file = tmp_path / "schedule.json"
    file.write_text(encode_plan(draw_plan(1, "lite")))
    assert main(["sim", "--schedule", str(file)]) == 0
    assert capsys.readouterr().out == f"{file}: holds\n"
    assert main(["sim", "--schedule", str(file), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["schedule"] == str(file)


@pytest.mark.long(1, core=True)
@pytest.mark.process
@pytest.mark.parametrize(
    ("module", "word"),
    [("wal", "verify"), ("cluster.sim", "replay"), ("scripts.durable_kv", "put")],
)
def test_an_old_module_runs(module, word, pytestconfig):
    command = [sys.executable, "-m", module, "--help"]
    done = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, check=True)
    assert word.encode() in done.stdout


@pytest.mark.process
@pytest.mark.long(3, core=True)
def test_a_program_makes_a_run_of_a_cluster_its_evidence_and_a_directory(tmp_path):
    from cluster.chaos.run import Run, spec_of

    from cluster.chaos.evidence import Evidence
    from cluster.chaos.scenario import SCENARIOS, load

    evidence = Evidence(load(SCENARIOS / "lossy-links.toml"), 1)
    spec = spec_of(evidence.scenario, 1, tmp_path)
    with (
        LocalCluster.launch(spec) as cluster,
        Run(cluster, evidence, tmp_path, prelude_ms=0) as run,
    ):
        run.start_workload().await_writes()
        assert run.now() > 0
        run.finish()
    assert {finding.verdict.value for finding in evidence.found} == {"pass"}


@pytest.mark.parametrize(("where", "other"), [("./data", "data"), ("deck", "name")])
def test_config_show_gives_both_meanings_of_the_short_option(where, other, capsys):
    assert main(["config", "show", "-c", where, "--json"]) == 0
    settings = json.loads(capsys.readouterr().out)["settings"]
    flags = {name: x["value"] for name, x in settings.items() if x["source"] == "flag"}
    assert flags == {"cluster": where, other: where}


def test_doctor_has_the_checks_of_every_release(tmp_path):
    from cluster.operate.doctor import CHECKS

    assert all(CHECKS[x](x, tmp_path).verdict != "unfit" for x in ("pidfd", "features"))


@pytest.mark.parametrize(
    ("more", "codes"), [("", (3, 0)), ("0 :invoke :read nil\n0 :ok :read 2\n", (1, 1))]
)
def test_the_export_of_a_history_needs_no_reads(more, codes, tmp_path):
    (tmp_path / "h").write_text(f"0 :invoke :write 1\n0 :ok :write 1\n{more}")
    check = ["check", str(tmp_path / "h"), "--model", "register"]
    assert (main(check), main([*check, "--export", "edn", str(tmp_path / "out")])) == codes
    assert ":write" in (tmp_path / "out").read_text()


def test_a_program_for_the_first_workloads_of_guests_runs():
    from cluster.guest.workloads.base import Workload

    exec("from cluster.guest.workloads import *", old := {})
    options, history = old["Options"](workload="echo", nodes=("n0",)), io.StringIO()
    echo = old["WORKLOADS"]["echo"](options, old["recorder_for"](options, history, lambda: 0))
    old["drive"](exchange=echo.operate(echo.clients[0]), call=lambda x: x | {"type": "echo_ok"})
    assert (echo.writes, echo.timeout_s, Workload) == (1, 5, old["Workload"])


@pytest.mark.process
@pytest.mark.long(1, core=True)
def test_the_members_of_an_earlier_bench_elect_a_leader(pinned_etcd, tmp_path):
    from cluster.bench.peers.members import Members

    from cluster.bench.children import wait_until
    from cluster.bench.peers.etcd import etcd_command

    with Members(etcd_command(pinned_etcd), 3, tmp_path) as members:
        assert wait_until(lambda: members.frame().leader(), "no leader") in (1, 2, 3)


def test_a_window_of_pieces_takes_the_arguments_of_0_2_0():
    from node.storage.pieces import PieceWindow

    window = PieceWindow(piece_bytes_max=2)
    assert window.requests(3, 0) == [(0, 2), (2, 1)]
    assert window.take(0, b"ab", now=1) == [b"ab"]


def test_groups_that_were_made_one_by_one_wake_the_same_node():
    from node.multiraft import MultiRaft
    from node.runtime import GroupRuntime
    from tests.node.rig import Node

    node = Node(groups=2)
    made = node.multi.groups.items()
    groups = {n: GroupRuntime(x.core, x.machine, node.store, node.replies) for n, x in made}
    MultiRaft(groups, node.store, node.wire, node.clock, {})
    assert groups[0].attention is groups[1].attention
    assert groups[1].attention == groups
