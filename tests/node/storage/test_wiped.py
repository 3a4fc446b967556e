"""Directories that were emptied, or replaced by an older copy: a node must not forget what it promised."""

import json
import shutil
from pathlib import Path

import pytest

from cluster.common.exits import CommandError, exit_of_node
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from node.exits import NodeExit
from tests.support.hand import START_S, Start, config_for, get, kill, put, refused, stop
from wal import OsFilesystem, SyncPolicy
from wal.tools.repair import repair

pytestmark = pytest.mark.process


@pytest.mark.long(10, core=True)
def test_a_wiped_node_of_a_cluster_is_refused_and_the_others_go_on(tmp_path: Path) -> None:
    spec = ClusterSpec("deck", tmp_path / "data", nodes=3)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(START_S)
        with cluster.client() as client:
            assert client.put(b"k", b"kept").code == 0
        cluster.act("kill", "n1")
        for path in spec.node_dir(1).iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        with pytest.raises(CommandError, match=r"IDENTITY\.json is missing.*never an older copy"):
            cluster.act("start", "n1")
        truth = cluster.frame().nodes[0].process
        assert truth.state is ProcessState.CRASHED
        assert truth.exit_code == NodeExit.CORRUPT_LOG
        assert [path.name for path in spec.node_dir(1).iterdir()] == ["node.log"]
        with cluster.client() as client:
            assert client.put(b"k", b"and more", START_S).code == 0
    with LocalCluster.launch(spec) as cluster:
        with pytest.raises(CommandError, match=r"IDENTITY\.json is missing"):
            cluster.wait_ready(START_S)
        with cluster.client() as client:
            item = client.get(b"k", START_S).item
            assert item is not None
            assert item.value == b"and more"


@pytest.mark.long(3, core=True)
def test_an_older_copy_of_a_nodes_directory_is_refused_and_no_write_is_lost(tmp_path: Path) -> None:
    """With the copy n2 and n3 are a majority that lacks `x`, though n1 and n3 acknowledged it."""
    spec = ClusterSpec("deck", tmp_path / "data", nodes=3)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(START_S)
        cluster.act("stop", "n3")
        shutil.copytree(spec.node_dir(3), tmp_path / "copy")
        cluster.act("start", "n3")
        cluster.act("stop", "n2")
        with cluster.client() as client:
            assert client.put(b"x", b"kept", START_S).code == 0
        cluster.act("stop", "n3")
        shutil.move(spec.node_dir(3), tmp_path / "newest")
        shutil.copytree(tmp_path / "copy", spec.node_dir(3))
        cluster.act("kill", "n1")
        cluster.act("start", "n2")
        with pytest.raises(CommandError, match=r"older copy.*never an older copy") as caught:
            cluster.act("start", "n3")
        assert caught.value.exit_code == exit_of_node(NodeExit.CORRUPT_LOG)
        shutil.rmtree(spec.node_dir(3))
        shutil.move(tmp_path / "newest", spec.node_dir(3))
        cluster.act("start", "n3")
        with cluster.client() as client:
            item = client.get(b"x", START_S).item
        assert item is not None
        assert item.value == b"kept"


@pytest.mark.long(3)
def test_a_copy_that_was_taken_while_the_node_ran_is_refused(start: Start, home: Path) -> None:
    hand = start().ready()
    shutil.copytree(hand.config.data_dir, home / "copy")
    put(hand, b"k")
    stop(hand)
    shutil.rmtree(hand.config.data_dir)
    shutil.copytree(home / "copy", hand.config.data_dir)
    hand.output.unlink()
    refused(hand.start(), 65, "older copy", str(hand.config.data_dir.parent / "log-ends" / "n1"))


@pytest.mark.long(3)
def test_a_repaired_log_that_lost_something_is_refused_until_the_loss_is_accepted(
    start: Start,
) -> None:
    hand = start().ready()
    put(hand, b"kept")
    put(hand, b"lost", b"needle")
    stop(hand)
    segment = hand.config.wal_dir / "00000001.wal"
    segment.write_bytes(segment.read_bytes().replace(b"needle", b"noodle"))
    assert repair(OsFilesystem(), str(hand.config.wal_dir)).frames_damaged == 1
    hand.output.unlink()
    note = hand.config.data_dir.parent / "log-ends" / "n1"
    refused(hand.start(), 65, "the end of the log is gone", f"remove {note}")
    note.unlink()
    hand.start().ready()
    assert get(hand, b"kept") == b"v"


@pytest.mark.long(3)
def test_all_directories_may_be_copied_together_while_their_nodes_are_stopped(
    start: Start, home: Path
) -> None:
    hand = start().ready()
    put(hand, b"k", b"old")
    stop(hand)
    shutil.copytree(hand.config.data_dir.parent, home / "copy")
    hand.start().ready()
    put(hand, b"k", b"new")
    stop(hand)
    shutil.rmtree(hand.config.data_dir.parent)
    shutil.copytree(home / "copy", hand.config.data_dir.parent)
    assert get(hand.start().ready(), b"k") == b"old"


@pytest.mark.long(1)
def test_a_node_whose_log_is_deleted_while_it_runs_acknowledges_nothing_more(
    start: Start, home: Path
) -> None:
    hand = start().ready()
    put(hand, b"k")
    hand.config.data_dir.rename(home / "gone")  # at one stroke: the node would create `snap` again
    shutil.rmtree(home / "gone")
    refused(hand, 65, "00000001.wal was removed or replaced while the node was running")


@pytest.mark.long(1, core=True)
def test_a_node_does_not_create_its_deleted_directory_again(start: Start) -> None:
    hand = start(module="vanishing_node")
    refused(hand, 65, "00000001.wal was removed or replaced while the node was running")
    assert not hand.config.data_dir.exists()


@pytest.mark.long(3)
def test_a_cluster_whose_data_is_deleted_says_so_and_starts_no_node(tmp_path: Path) -> None:
    spec = ClusterSpec("deck", tmp_path / "data", nodes=3)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(START_S)
        spec.data_dir.rename(tmp_path / "gone")  # at one stroke: it is being written to
        shutil.rmtree(tmp_path / "gone", ignore_errors=True)
        frame = cluster.wait_for(
            lambda frame: all(part.process.exit_code == 65 for part in frame.nodes), 60
        )
        assert "removed or replaced" in frame.nodes[0].process.last_log[-1]
        for _ in ("gone", "emptied"):
            with pytest.raises(CommandError, match=r"the cluster's data was removed"):
                cluster.act("start", "n1")
            spec.data_dir.mkdir(exist_ok=True)
        assert not list(spec.data_dir.iterdir())


@pytest.mark.long(10)
def test_a_log_that_was_begun_and_is_gone_is_65(start: Start) -> None:
    hand = start().ready()
    put(hand, b"k")
    kill(hand)
    shutil.rmtree(hand.config.wal_dir)
    for _ in range(2):
        hand.output.unlink(missing_ok=True)
        refused(hand.start(), 65, "wal: the log is gone", "the newest state of this directory")
        hand.cut_lifeline()
    assert [path.name for path in hand.config.wal_dir.iterdir()] == ["LOCK"]
    assert int((hand.config.data_dir / "INCARNATION").read_text()) == 1


@pytest.mark.long(3, core=True)
def test_a_first_start_that_found_no_space_for_its_log_is_73_and_may_begin_later(
    start: Start, home: Path
) -> None:
    flag = home / "full"
    flag.touch()
    hand = start(module="full_disk_node", full_flag=str(flag))
    refused(hand, 73, "no space for a new log")
    assert not (hand.config.data_dir / "INCARNATION").exists(), "it never began"
    flag.unlink()
    hand.output.unlink()
    again = start().ready()
    put(again, b"k", b"begun")
    assert get(again, b"k") == b"begun"
    stop(again)


@pytest.mark.parametrize("kept", ["nothing", "an unstarted segment"])
@pytest.mark.long(1)
def test_a_first_start_that_ended_before_its_log_was_durable_is_no_loss(
    start: Start, home: Path, kept: str
) -> None:
    """What a power cut may leave of it: an identity, and no record of the log."""
    config = config_for(home)
    config.data_dir.mkdir(parents=True)
    document = {"format": 1, "cluster_id": config.cluster_id, "node": config.node}
    (config.data_dir / "IDENTITY.json").write_text(json.dumps(document))
    config.wal_dir.mkdir()
    if kept != "nothing":
        (config.wal_dir / "00000001.wal").touch()
    hand = start(config).ready()
    put(hand, b"k")
    stop(hand)


@pytest.mark.long(1, core=True)
def test_a_deleted_snapshot_is_written_again_and_the_node_can_restart(
    tmp_path: Path,
) -> None:
    policy = SyncPolicy(segment_bytes=64 << 10, fill_step_bytes=64 << 10)
    spec = ClusterSpec("deck", tmp_path / "data", nodes=1, wal=policy)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(START_S)
        with cluster.client() as client:
            client.put_many([(b"%d" % number, bytes(32 << 10)) for number in 4 * list(range(10))])
            cluster.wait_for(lambda frame: released(frame) > 0, 60, "the log is not released")
            cluster.act("pause", "n1")  # it may be writing the next one
            shutil.rmtree(spec.node_dir(1) / "snap")
            cluster.act("resume", "n1")
            cluster.wait_for(
                lambda _: any(spec.node_dir(1).glob("snap/*.snap")), 60, "no new snapshot"
            )
            cluster.act("kill", "n1")
            cluster.act("start", "n1")
            assert client.get(b"7", 60).item is not None


def released(frame: ClusterFrame) -> int:
    """Return up to where the log of the only node is released."""
    snapshot = frame.nodes[0].snapshot
    return snapshot.groups[0].start if snapshot else 0
