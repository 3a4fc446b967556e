"""Planned stops hand the leadership over first, so that no client notices a rolling restart."""

import threading
from pathlib import Path

import pytest

from cluster.client.api import Client
from cluster.client.types import ClientError
from cluster.common.exits import UnavailableError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.supervisor.rolling import check_restart
from tests.support.frames import frame_of, node_frame

pytestmark = pytest.mark.process

NODES = 3
TIMEOUT_S = 60.0


class Load:
    """A thread that writes and reads all the time. It keeps every error."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._ended = threading.Event()
        self.errors: list[ClientError | str] = []
        self.done = 0
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        while not self._ended.is_set():
            value = b"%d" % self.done
            try:
                self._client.put(b"key", value, TIMEOUT_S)
                item = self._client.get(b"key", TIMEOUT_S).item
            except ClientError as error:
                self.errors.append(error)
            else:
                if item is None or item.value != value:
                    self.errors.append(f"read {item} after the write of {value}")
                self.done += 1

    def end(self) -> None:
        self._ended.set()
        self._thread.join()


def caught_up(frame: ClusterFrame) -> bool:
    return len(frame.caught_up()) == NODES


@pytest.mark.long(3, core=True)
def test_a_rolling_restart_fails_no_operation_and_needs_no_election_timeout(tmp_path: Path):
    spec = ClusterSpec(name="rolling", data_dir=tmp_path / "data", nodes=NODES)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        leader = cluster.wait_ready(TIMEOUT_S).leader()
        cluster.act("lead", "n1" if leader != 1 else "n2")
        load = Load(client)
        try:
            for _ in range(NODES):
                old = cluster.wait_for(caught_up, TIMEOUT_S).leader()
                cluster.act("restart", f"n{old}")
        finally:
            load.end()
        frame = cluster.wait_for(caught_up, TIMEOUT_S)
        assert load.errors == []
        assert load.done > 0
        elections = [event.effect for event in frame.events if event.kind == "leader"]
        assert any("handed over on request" in effect for effect in elections)
        assert any("handed over before it stopped" in effect for effect in elections)


def test_a_refusal_names_the_dead_leader_and_not_the_nodes_that_elect_its_successor():
    frame = frame_of(node_frame(1, leader=0), node_frame(2, leader=0), node_frame(3, "killed"))
    with pytest.raises(UnavailableError, match=r"first start or heal n3$"):
        check_restart(frame, ["engine"], is_confirmed=False)
