"""What looking costs the nodes: an answer for each frame, and a request a second."""

import time
from collections.abc import Callable
from pathlib import Path

import pytest

from cluster.emulator.load.plan import LoadPlan
from cluster.emulator.load.run import Load
from cluster.emulator.load.workload import synthetic
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.supervisor.control import FrameStream
from tests.support.hand import PATIENT, SMALL

pytestmark = pytest.mark.process

TIMEOUT_S = 60.0


def requests(frame: ClusterFrame) -> dict[int, int]:
    """How often each node was asked for its status."""
    found = {}
    for part in frame.nodes:
        assert part.snapshot is not None
        [lane] = [lane for lane in part.snapshot.traffic.lanes if lane.lane == "admin"]
        found[part.node] = lane.frames_in
    return found


def watched(stream: FrameStream, until: Callable[[ClusterFrame], bool]) -> ClusterFrame:
    """Return the first frame of the stream that is as wanted."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        frame = stream.newest(1.0)
        if frame is not None and until(frame):
            return frame
    raise AssertionError("no such frame came")


def newest(frame: ClusterFrame, node: int) -> tuple[int, int]:
    """A node's uptime (ns) and the age of what it said (ms); an age without end if it said nothing."""
    part = frame.node(node)
    assert part is not None
    if part.snapshot is None or part.snapshot_age_ms is None:
        return 0, 1 << 60
    return part.snapshot.uptime_ns, part.snapshot_age_ms


def state(frame: ClusterFrame, node: int) -> str:
    part = frame.node(node)
    assert part is not None
    return part.process.state.value


@pytest.mark.long(10)
def test_a_watched_cluster_is_seldom_asked_and_always_fresh(home: Path) -> None:
    spec = ClusterSpec(name="deck", data_dir=home / "data", nodes=3, wal=SMALL)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(TIMEOUT_S)
        stream = FrameStream(cluster.run_dir)
        try:
            first = watched(stream, lambda frame: len(frame.caught_up()) == 3)
            asked = requests(first)
            frames = [watched(stream, lambda _: True) for _ in range(20)]
            uptimes = set()
            for frame in frames:
                uptimes.add(newest(frame, 1)[0])
                assert max(newest(frame, node)[1] for node in (1, 2, 3)) < 1_000
            assert len(uptimes) > 10, "each frame shows another moment"
            grown = {node: n - asked[node] for node, n in requests(frames[-1]).items()}
            made = frames[-1].sequence - first.sequence
            assert max(grown.values()) < made / 2, "a request is answered many times"

            cluster.act("pause", "n2")
            watched(stream, lambda f: state(f, 2) == "frozen" and newest(f, 2)[1] > 500)
            cluster.act("resume", "n2")
            watched(stream, lambda f: newest(f, 2)[1] < 300)

            cluster.act("kill", "n3")
            watched(stream, lambda f: state(f, 3) == "killed")
            cluster.act("start", "n3")
            watched(stream, lambda f: newest(f, 3)[1] < 300)
        finally:
            stream.close()


@pytest.mark.long(10)
def test_no_follower_is_ahead_of_its_leader_in_any_frame_under_load(home: Path) -> None:
    """All rows of a frame are of one moment; a row that is not is marked. The leader stays: a new one
    learns what is committed later than others."""
    spec = ClusterSpec(name="deck", data_dir=home / "data", nodes=3, wal=SMALL, **PATIENT)
    seen: list[int] = []

    def look(stream: FrameStream) -> None:
        frame = stream.newest(1.0)
        leader = None if frame is None else frame.leader()
        if frame is None or leader is None:
            return
        rows = {
            part.node: state
            for part in frame.nodes
            if part.fresh and not frame.late_ms(part) and (state := part.group()) is not None
        }
        if leader in rows:
            seen.append(rows[leader].commit)
            assert max(row.last for row in rows.values()) == rows[leader].last
            assert max(row.commit for row in rows.values()) == rows[leader].commit

    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(TIMEOUT_S)
        stream = FrameStream(cluster.run_dir)
        try:
            with cluster.client() as client:
                plan = LoadPlan(synthetic(1_000, 100), outstanding=256, seconds=4.0)
                Load(client, plan).run(lambda _: look(stream))
        finally:
            stream.close()
    assert len(set(seen)) > 10, "many moments were seen while the log grew"
