"""What somebody sees who is called at night: a full disk, a supervisor that hangs, one that is gone."""

import os
import resource
import signal
import time
from contextlib import ExitStack, closing

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.recording.reader import Recording
from cluster.emulator.recording.schema import RECORDING_DIRECTORY
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.tables import headline
from tests.support.commands import RAFTDECK
from tests.support.hand import SMALL, START_S
from tests.support.terminal import Terminal
from tests.support.waiting import until

pytestmark = pytest.mark.process


@pytest.fixture
def cluster(home):
    spec = ClusterSpec(name="night", data_dir=home / "data", nodes=3, wal=SMALL)
    launched = LocalCluster.launch(spec)
    try:
        launched.wait_ready(START_S)
        yield launched
    finally:
        os.kill(launched.supervisor_pid, signal.SIGCONT)
        launched.__exit__(None, None, None)


@pytest.fixture
def dashboard():
    with ExitStack() as stack:
        yield lambda *options: stack.enter_context(closing(Terminal([*RAFTDECK, "dash", *options])))


def recorded_state(cluster: LocalCluster, node: int) -> str:
    with Recording.open(cluster.spec.data_dir) as recording:
        latest = recording.latest()
        return "" if latest is None else latest.node(node).process.state.value


@pytest.mark.long(10)
@pytest.mark.linux
def test_a_full_disk_stops_the_recording_and_nothing_else(cluster, dashboard):
    screen = dashboard()
    screen.await_text("LEADER")
    written = cluster.spec.data_dir / RECORDING_DIRECTORY
    size = sum(path.stat().st_size for path in written.iterdir())
    _, hard = resource.prlimit(cluster.supervisor_pid, resource.RLIMIT_FSIZE)
    resource.prlimit(cluster.supervisor_pid, resource.RLIMIT_FSIZE, (size + 4_000, hard))
    screen.await_text("not recorded: (disk I/O error|database or disk is full)")
    screen.await_text("NO REC")
    assert "NOT RECORDED" in headline(cluster.frame()), "status says so, too"
    with cluster.client() as client:
        client.put(b"key", b"all the same")
    cluster.wait_for(lambda frame: len(frame.healthy()) == 3, 60)
    resource.prlimit(cluster.supervisor_pid, resource.RLIMIT_FSIZE, (hard, hard))
    screen.await_text("recording resumed: [0-9,]+ frames are mi", 60)
    until(lambda: cluster.frame().recording)
    screen.leave()
    with Recording.open(cluster.spec.data_dir) as recording:
        told = [event.text for event in recording.events() if event.kind == "recorder"]
    assert told[0].startswith("not recorded"), "what happened meanwhile is not lost"
    assert told[1].startswith("recording resumed")


@pytest.mark.long(10)
def test_who_is_called_afterwards_goes_back_to_what_happened(cluster, dashboard):
    old = cluster.act("kill", "leader").nodes[0]
    cluster.wait_for(lambda frame: frame.leader() not in (None, old), 60)
    until(lambda: recorded_state(cluster, old) == "killed")  # one fast enough shares a frame
    cluster.act("start", f"n{old}")
    cluster.wait_for(lambda frame: len(frame.caught_up()) == 3, 60)
    screen = dashboard()
    screen.await_text("3 up")
    deadline = time.monotonic() + 60
    while "PAUSED" not in screen.text:
        assert time.monotonic() < deadline, screen.text[-2000:]
        screen.press("F")  # until the recording was looked through
        for _ in range(20):
            screen.pump(0.1)
    screen.await_text("1 down")
    screen.await_text(rf"n{old} +✖ KILLED .*down for")
    screen.await_text(f"n{old} killed by you")
    screen.press("v")
    screen.await_text(f"n{old} killed .*SIGKILL")
    screen.press("G")
    screen.leave()


@pytest.mark.long(10)
def test_a_hanging_supervisor_is_shown_and_delays_no_key(cluster, dashboard):
    first, second = dashboard(), dashboard("--readonly")
    for screen in (first, second):
        screen.await_text("LEADER")
    first.press("m")
    first.await_text("'mark 1' is in the recording")
    os.kill(cluster.supervisor_pid, signal.SIGSTOP)
    for screen in (first, second):
        screen.await_text("STALE")
        screen.await_text(r"NO STATUS for [\d.]+ s")
    first.press("xk")
    first.await_text("kill n. …")
    first.leave()
    late = dashboard()
    late.await_text("waiting for the first status")
    late.leave()
    os.kill(cluster.supervisor_pid, signal.SIGCONT)
    cluster.mark("awake again")
    second.await_text("awake again")
    second.await_text("LIVE")
    second.leave()


@pytest.mark.long(10)
def test_a_supervisor_that_is_gone_is_told_and_its_last_picture_stays(cluster, dashboard):
    first, second = dashboard(), dashboard("--readonly")
    for screen in (first, second):
        screen.await_text("LEADER")
    os.kill(cluster.supervisor_pid, signal.SIGKILL)
    for screen in (first, second):
        screen.await_text("ENDED")
        screen.await_text("the supervisor is gone")
    first.press("xk")
    first.await_text("kill: .*(gone|no running|not)")
    first.press("{")
    first.await_text("PAUSED")
    first.leave()
    second.leave()
    assert "the supervisor is gone: the cluster is down" in second.said
