"""Clusters that are stopped: they go on where they were, are listed, and are removed."""

import errno
import json
import os
import shutil

import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.common.exits import CommandError, Exit
from cluster.common.files.paths import (
    DATA_LOCK_FILE,
    SPEC_FILE,
    FileLock,
    Holder,
    default_data_dir,
    make_private,
    run_dir_of,
)
from cluster.emulator.spec import prepare_data_dir
from cluster.kinds.server.changes import Change, write_changes
from cluster.kinds.server.host.starts import STARTED_DIR
from cluster.operate.stored import remove_data
from node.config import policy_from
from tests.support.homes import processes_naming
from tests.support.waiting import wait_until

SMALL = policy_from({"segment_bytes": 64 << 10, "fill_step_bytes": 64 << 10})


@pytest.fixture
def stopped(home):
    """The data directory of a stopped cluster `deck`, in the default place."""
    spec = ClusterSpec(name="deck", data_dir=default_data_dir("deck"))
    spec.data_dir.mkdir(parents=True)
    prepare_data_dir(spec)
    return spec.data_dir


@pytest.mark.process
@pytest.mark.long(3)
def test_the_same_program_goes_on_with_its_cluster_and_rm_leaves_nothing_of_it(
    call, home, tmp_path
):
    """Snapshots, recycled segments, a killed node, a recording: rm knows every file they leave."""
    data = tmp_path / "mine"
    for life in range(2):
        spec = ClusterSpec(name="mine", data_dir=data, nodes=1, wal=SMALL)
        with LocalCluster.launch(spec) as cluster:
            cluster.wait_ready()
            with cluster.client() as client:
                for number in range(life * 20, life * 20 + 20):
                    client.put(b"%d" % number, os.urandom(32 << 10))
                first = client.get(b"0").item
                assert first is not None
                assert first.version == 1
            cluster.act("kill", "n1")
    assert list((data / "n1" / "snap").iterdir())
    with pytest.raises(
        CommandError, match="nodes = 1, not 3; continue with nodes = 1, or"
    ) as caught:
        LocalCluster.launch(ClusterSpec(name="mine", data_dir=data, nodes=3))
    assert caught.value.exit_code is Exit.USAGE
    code, out, err = call("rm", data, "--yes")
    assert (code, err) == (0, "")
    assert out.startswith(b"removed %s: " % os.fsencode(data))
    assert not data.exists()


def test_without_a_running_cluster_the_advice_is_to_start_the_stopped_one(call, stopped):
    assert "; start deck again: raftdeck up\n" in call("status")[2]
    stopped.rename(stopped.with_name("t"))
    assert "; start t again: raftdeck up --name t\n" in call("status")[2]


def test_stopped_clusters_are_listed_with_their_size(call, stopped):
    assert "raftdeck ls --all" in call("ls")[2]
    code, out, _ = call("ls", "--all")
    assert code == 0
    row = out.decode().splitlines()[1].split()
    assert (row[0], row[1], row[-1]) == ("deck", "stopped", str(stopped))
    [found] = json.loads(call("ls", "--all", "--json")[1])["clusters"]
    assert found["supervisor_pid"] is None
    assert found["disk_bytes"] > 0


def test_rm_leaves_what_raftdeck_did_not_make(call, stopped, tmp_path):
    (stopped / "notes.txt").write_text("precious")
    (stopped / "n1").mkdir()
    (stopped / "n7").mkdir()  # the cluster has three nodes
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "elsewhere" / "00000001.wal").write_text("of somebody else")
    (stopped / "n1" / "wal").symlink_to(tmp_path / "elsewhere")
    code, _, err = call("rm", "deck", "--yes")
    assert code == 0
    assert "raftdeck did not create 'n7' and 1 more in it" in err
    assert {path.name for path in stopped.iterdir()} == {"notes.txt", "n7"}
    assert (tmp_path / "elsewhere" / "00000001.wal").exists()


def test_rm_also_removes_what_new_nodes_former_nodes_and_recipes_have_stored(call, stopped):
    write_changes(stopped, [Change(1, "upgrade", "begin 1")])
    (stopped / STARTED_DIR).mkdir()
    (stopped / STARTED_DIR / "n1").touch()
    spec = ClusterSpec(name="deck", data_dir=stopped, members=(2, 3, 20), last_node=20)
    (stopped / SPEC_FILE).write_text(spec.to_json())
    for number in (1, 2, 3, 4, 20):
        (stopped / f"n{number}").mkdir()
    code, _, err = call("rm", "deck", "--yes")
    assert (code, err) == (0, "")
    assert not stopped.exists()


def test_a_name_never_means_a_directory_that_happens_to_lie_here(
    call, stopped, tmp_path, monkeypatch
):
    other = ClusterSpec(name="deck", data_dir=tmp_path / "deck")
    other.data_dir.mkdir()
    prepare_data_dir(other)
    monkeypatch.chdir(tmp_path)
    assert call("rm", "deck", "--yes")[0] == 0
    assert (other.data_dir / "CLUSTER.json").exists()
    assert not stopped.exists()


def test_a_name_that_two_clusters_bear_removes_neither(call, stopped, tmp_path):
    """`deck` runs elsewhere; once it has ended, its name alone would mean the stopped one."""
    run_dir, elsewhere = run_dir_of("deck"), tmp_path / "my deck"
    make_private(run_dir.parent)
    make_private(run_dir)
    elsewhere.mkdir()
    prepare_data_dir(ClusterSpec(name="deck", data_dir=elsewhere))
    lock = FileLock(run_dir)
    assert lock.acquire(Holder(4_711, "deck", "", str(run_dir), str(elsewhere)))
    assert len(json.loads(call("ls", "--all", "--json")[1])["clusters"]) == 2
    code, _, err = call("rm", "deck", "--yes")
    assert (code, f"{elsewhere} or {stopped}" in err) == (Exit.USAGE, True)
    code, _, err = call("rm", elsewhere, "--yes")
    assert (code, f"then: raftdeck rm '{elsewhere}'" in err) == (Exit.UNFIT, True)
    lock.release()
    assert (stopped / "CLUSTER.json").exists()


def test_rm_needs_no_space(call, stopped, monkeypatch):
    def refuse(*_arguments, **_more):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr("pathlib.Path.write_text", refuse)
    assert call("rm", "deck", "--yes")[0] == 0
    assert not stopped.exists()


def test_rm_refuses_a_running_cluster_and_removes_nothing(call, stopped):
    lock = FileLock(stopped / DATA_LOCK_FILE)
    assert lock.acquire(Holder(4_711, "deck", "", str(run_dir_of("deck")), str(stopped)))
    before = sorted(stopped.rglob("*"))
    code, _, err = call("rm", stopped, "--yes")
    assert code == Exit.UNFIT
    assert f"end it first: raftdeck down --cluster {stopped}" in err
    assert sorted(stopped.rglob("*")) == before
    lock.release()


def test_a_cluster_whose_data_lock_was_removed_is_still_known_to_run(call, stopped):
    run_dir = run_dir_of("deck")
    make_private(run_dir.parent)
    make_private(run_dir)
    lock = FileLock(run_dir)
    assert lock.acquire(Holder(4_711, "deck", "", str(run_dir), str(stopped)))
    before = sorted(stopped.rglob("*"))
    with pytest.raises(CommandError, match="in use by cluster 'deck'"):
        remove_data(stopped)
    code, _, err = call("rm", stopped, "--yes")
    assert (code, "end it first" in err) == (Exit.UNFIT, True)
    assert sorted(stopped.rglob("*")) == before
    [found] = json.loads(call("ls", "--all", "--json")[1])["clusters"]
    assert found["supervisor_pid"] == 4_711
    lock.release()


@pytest.mark.parametrize("text", [None, "{}", "[", '{"name": "x"}'])
def test_rm_refuses_a_directory_that_is_none_of_ours(call, stopped, tmp_path, text):
    (tmp_path / "n1").mkdir()
    (tmp_path / "n1" / "node.log").write_text("mine")
    if text is not None:
        (tmp_path / "CLUSTER.json").write_text(text)
    code, _, err = call("rm", "deck", tmp_path, "--yes")
    assert code == Exit.USAGE
    assert f"{tmp_path}: not a raftdeck data directory" in err
    assert (tmp_path / "n1" / "node.log").exists()
    assert (stopped / "CLUSTER.json").exists(), "nothing goes before everything was looked at"


def test_rm_asks_and_an_unknown_name_lists_the_known_ones(call, stopped, monkeypatch):
    code, _, err = call("rm", "deck")
    assert (code, "add --yes" in err) == (Exit.USAGE, True)
    code, _, err = call("rm", "dekc", "--yes")
    assert (code, "known: deck" in err) == (Exit.NO_CLUSTER, True)
    assert (stopped / "CLUSTER.json").exists()


@pytest.mark.process
@pytest.mark.long(1)
def test_a_cluster_that_no_command_finds_any_more_ends_by_itself(home):
    spec = ClusterSpec(name="deck", data_dir=home / "data", nodes=1, wal=SMALL)
    with LocalCluster.launch_detached(spec) as cluster:
        cluster.wait_ready()
        shutil.rmtree(cluster.run_dir)
        shutil.rmtree(spec.data_dir)
        assert wait_until(lambda: not processes_naming(str(home))), processes_naming(str(home))
        os.waitpid(cluster.supervisor_pid, 0)
