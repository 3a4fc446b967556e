"""Nodes that join, leave and replace each other in a real cluster, while clients write."""

import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest

from cluster.client.types import DefiniteError
from cluster.common.exits import CommandError
from cluster.common.files.paths import SPEC_FILE
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.obstacles import Obstacle
from cluster.emulator.status.states import ProcessState
from node.raft.types import NodeId
from tests.support.suites import sized

pytestmark = pytest.mark.process


@contextmanager
def writes(cluster: LocalCluster) -> Iterator[dict[bytes, bytes]]:
    """Put one key after the other, and yield the acknowledged ones. Print the longest waits at the end."""
    acknowledged: dict[bytes, bytes] = {}
    ended = threading.Event()
    failures: list[Exception] = []
    times_s: list[float] = []
    client = cluster.client()

    def write() -> None:
        with client:
            number = 0
            while not ended.is_set():
                number += 1
                key, value = b"k%d" % number, b"%d" % number
                try:
                    client.put(key, value)
                except Exception as error:
                    failures.append(error)
                    return
                acknowledged[key] = value
                times_s.append(time.monotonic())

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield acknowledged
    finally:
        ended.set()
        thread.join()
        if failures:  # also if the block has failed, perhaps only because the writes had ended
            raise failures[0]
    gaps_ms = sorted(round((later - earlier) * 1000) for earlier, later in pairwise(times_s))
    print(f"{len(times_s):,} writes; longest waits: {gaps_ms[-5:]} ms")


def check(cluster: LocalCluster, expected: dict[bytes, bytes]) -> None:
    with cluster.client() as client:
        for key, value in expected.items():
            found = client.get(key).item
            assert found is not None
            assert found.value == value


@pytest.fixture
def spec(home: Path) -> ClusterSpec:
    return ClusterSpec(name="members", data_dir=home / "data")


@pytest.mark.long(10)
def test_every_node_of_a_cluster_is_replaced_while_clients_write(spec: ClusterSpec) -> None:
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready()
        with writes(cluster) as acknowledged:
            assert cluster.add_nodes(1) == (4,)
            cluster.act("lead", "n1")
            cluster.act("remove", "n1")
            for node in (2, 3):
                cluster.act("replace", f"n{node}")
        frame = cluster.wait_ready()
        assert frame.voters() == (4, 5, 6)
        assert [part.node for part in frame.nodes] == [4, 5, 6]
        assert len(acknowledged) > 10
        check(cluster, acknowledged)
    with LocalCluster.launch(spec) as cluster:
        frame = cluster.wait_ready()
        assert [part.node for part in frame.nodes] == [4, 5, 6]
        check(cluster, acknowledged)


@pytest.mark.long(30)
def test_a_cluster_grows_and_shrinks_under_load_with_a_kill_at_each_step(
    spec: ClusterSpec,
) -> None:
    """3 → 5 → 7 → 3, in many rounds; a node is killed in every step, and started again."""
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready()
        with writes(cluster) as acknowledged:
            for number in range(sized(2, 20)):
                for step in ("grow", "grow", "shrink", "shrink"):
                    before = len(acknowledged)
                    # The newest node is not about to leave. In every second round, it leads.
                    victim = f"n{cluster.frame().nodes[-1].node}"
                    if number % 2 and f"n{cluster.frame().leader()}" != victim:
                        cluster.act("lead", victim)
                    striking = threading.Thread(target=_kill_and_start, args=(spec.name, victim))
                    striking.start()
                    if step == "grow":
                        cluster.add_nodes(2)
                    else:
                        oldest = sorted(part.node for part in cluster.frame().nodes)[:2]
                        cluster.act("remove", ",".join(f"n{node}" for node in oldest))
                    striking.join()
                    cluster.wait_ready(60)
                    assert len(acknowledged) > before
        assert len(cluster.frame().voters()) == 3
        check(cluster, acknowledged)


def _kill_and_start(name: str, victim: str) -> None:
    with LocalCluster.attach(name) as other:
        other.act("kill", victim)
        other.act("start", victim)


@pytest.mark.long(1)
def test_a_client_follows_the_members_and_keeps_nothing_of_a_removed_node(
    spec: ClusterSpec,
) -> None:
    with LocalCluster.launch(replace(spec, nodes=1)) as cluster, cluster.client() as client:
        cluster.wait_ready()
        client.put(b"k", b"v")
        cluster.act("replace", "n1")
        assert not list(cluster.run_dir.glob("n1.*"))
        assert list(cluster.endpoints().nodes) == [2]
        assert client.get(b"k", node=NodeId(2)).item is not None
        with pytest.raises(DefiniteError):  # if the client has not noticed the removal, it does now
            client.get(b"k", 0.3, node=NodeId(1))
        with pytest.raises(DefiniteError, match="there is no node 1; nodes are 2"):
            client.get(b"k", node=NodeId(1))
        assert client.put(b"k", b"w").revision


@pytest.mark.long(3)
def test_a_node_that_lost_its_data_is_replaced(spec: ClusterSpec) -> None:
    """qdrant #1235: it must not come back as if it had never voted."""
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready()
        with cluster.client() as client:
            client.put(b"k", b"v")
        cluster.act("kill", "n2")
        for path in sorted((spec.data_dir / "n2" / "wal").iterdir()):
            path.unlink()
        with pytest.raises(CommandError):
            cluster.act("start", "n2")
        cluster.act("replace", "n2")
        frame = cluster.wait_ready()
        assert frame.voters() == (1, 3, 4)
        check(cluster, {b"k": b"v"})


@pytest.mark.long(3)
def test_a_node_that_leaves_disturbs_no_other_request(spec: ClusterSpec) -> None:
    """Whoever asks for it at this moment gets an answer, also for the same removal once more."""
    failures: list[Exception] = []
    attached = threading.Barrier(2)  # a request that comes after the removal finds no such node

    def remove() -> None:
        try:
            with LocalCluster.attach(spec.name) as other:
                attached.wait(60)
                other.act("remove", "n4")
        except CommandError as error:
            failures.append(error)

    def look() -> None:
        with LocalCluster.attach(spec.name) as other:
            while any(thread.is_alive() for thread in removing):
                other.frame()

    with LocalCluster.launch(replace(spec, nodes=4)) as cluster:
        cluster.wait_ready()
        removing = [threading.Thread(target=remove) for _ in range(2)]
        looking = [threading.Thread(target=look) for _ in range(4)]
        for thread in removing + looking:
            thread.start()
        for thread in removing + looking:
            thread.join()
        assert [str(error) for error in failures] == ["remove: n4 is removed; nothing to do"]
        assert cluster.wait_ready().voters() == (1, 2, 3)


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize(
    ("dlog_groups", "state", "words"),
    [
        (0, ProcessState.STOPPED, "n4 cannot leave yet"),
        (1, ProcessState.RUNNING, "cannot finish yet"),
    ],
)
def test_a_removal_that_cannot_be_written_down_is_finished_later(spec, dlog_groups, state, words):
    """The disk may fill up after the command has begun. That must not end the cluster.

    A group for logs would begin with the stored voters, so the node runs until the new ones are stored.
    """
    with LocalCluster.launch(replace(spec, nodes=4, dlog_groups=dlog_groups)) as cluster:
        frame = cluster.wait_ready()
        obstacle = spec.data_dir / f".{SPEC_FILE}.{frame.supervisor_pid}.tmp"
        cluster.net.cut("all", messages="Append", seconds=600)  # so that the removal has to wait
        removing = threading.Thread(target=cluster.act, args=("remove", "n4"))
        removing.start()
        with LocalCluster.attach(spec.name) as other:
            other.wait_for(lambda _: _leaving(spec) == "[4]", 60)
            obstacle.mkdir()
            other.net.heal()
            other.wait_for(lambda x: any(words in e.text for e in x.events), 60)
            with other.client() as client:
                client.put(b"k", b"v")
            assert other.frame().node(4).process.state is state
            obstacle.rmdir()
        removing.join()
        assert _leaving(spec) == "[]"
        assert cluster.wait_ready().voters() == (1, 2, 3)


@pytest.mark.long(1)
def test_a_node_that_leaves_can_be_resumed_if_the_change_needs_its_vote(spec: ClusterSpec) -> None:
    with LocalCluster.launch(replace(spec, nodes=2)) as cluster:
        cluster.wait_ready()
        cluster.act("pause", "n2")
        removing = threading.Thread(target=cluster.act, args=("remove", "n2"))
        removing.start()
        with LocalCluster.attach(spec.name) as other:
            other.wait_for(lambda _: _leaving(spec) == "[2]", 60)
            other.act("resume", "n2")
        removing.join()
        assert cluster.wait_ready().voters() == (1,)


def _leaving(spec: ClusterSpec) -> str:
    return str(json.loads((spec.data_dir / SPEC_FILE).read_text())["leaving"])


@pytest.mark.long(3)
def test_no_node_is_removed_that_the_quorum_needs(spec: ClusterSpec) -> None:
    """And none is added with a number below one: a later node would get the number of a removed one."""
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready()
        for count in (0, -1):
            with pytest.raises(CommandError, match="count must be at least 1"):
                cluster.add_nodes(count)
        cluster.act("disk-stall", "n1", for_ms=600_000)
        with cluster.client() as client:
            client.put(b"k", b"v", 60)
        cluster.wait_for(lambda frame: frame.obstacle(1) is Obstacle.DISK_STALLED, 60)
        with pytest.raises(CommandError, match="n1: disk stalled"):
            cluster.act("remove", "n2")
        cluster.act("kill", "n1")
        with pytest.raises(CommandError, match="only 1 of 2 nodes could store entries"):
            cluster.act("remove", "n2")
        with cluster.client() as client:
            client.put(b"k", b"v")
        with pytest.raises(CommandError, match="the last node cannot be removed"):
            cluster.act("remove", "all")
        assert len(cluster.frame().nodes) == 3
        cluster.act("remove", "n1")
        assert cluster.wait_ready().voters() == (2, 3)
