"""Nothing of an earlier process of a node counts for a later one, whatever happened to its files."""

import shutil
from pathlib import Path

import pytest

from cluster.client.types import FOLLOWER, ClientError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from tests.support.hand import START_S

pytestmark = pytest.mark.process


def followers_of(cluster: LocalCluster) -> list[int]:
    leader = cluster.wait_for("healthy=all,caughtup=all", START_S).leader()
    return [node for node in (1, 2, 3) if node != leader]


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize("loss", ["the file", "an older copy"])
def test_a_node_whose_count_of_starts_went_back_is_part_of_the_quorum(tmp_path: Path, loss) -> None:
    spec = ClusterSpec("deck", tmp_path / "data", nodes=3)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        node, other = followers_of(cluster)
        home = spec.node_dir(node)
        cluster.node.stop(node)
        shutil.copytree(home, tmp_path / "copy")
        for _ in range(2):
            cluster.node.start(node)
            client.put(b"k", b"before", START_S)
            followers_of(cluster)
            cluster.node.stop(node)
        if loss == "the file":
            (home / "INCARNATION").unlink()
        else:
            shutil.rmtree(home)
            shutil.copytree(tmp_path / "copy", home)
            (home.parent / "log-ends" / f"n{node}").unlink()
        cluster.node.start(node)
        cluster.node.kill(other)
        assert client.put(b"k", b"v", START_S).code == 0


@pytest.mark.long(3, core=True)
def test_a_late_answer_to_an_earlier_process_confirms_no_follower_read(tmp_path: Path) -> None:
    # No election may drop the late answer by ending its term.
    spec = ClusterSpec("deck", tmp_path / "data", 3, election_ms_min=2_000, election_ms_max=4_000)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        node = followers_of(cluster)[0]
        client.put(b"k", b"old", START_S)
        cluster.net.delay(f"n{node}", by="5s", seconds=600, messages="ReadIndexReply")
        with pytest.raises(ClientError):
            client.get(b"k", 0.5, mode=FOLLOWER, node=node)
        cluster.node.kill(node)
        cluster.node.start(node)
        followers_of(cluster)
        cluster.net.delay(f"n{node}", by="60s", seconds=600, messages="Append")
        client.put(b"k", b"new", START_S)
        with cluster.client() as reader:
            with pytest.raises(ClientError):  # the late answer arrives meanwhile, but not the entry
                reader.get(b"k", 5, mode=FOLLOWER, node=node)
            cluster.net.heal("all")
            assert reader.get(b"k", START_S, mode=FOLLOWER, node=node).item.value == b"new"
