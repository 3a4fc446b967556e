"""A request belongs to one life of one supervisor, and it does not begin after it has failed."""

import os
import signal
import threading
import time
from contextlib import closing, contextmanager

import pytest

from cluster.common.exits import CommandError, NoClusterError, UnfitEnvironmentError
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.control import AdminConnection, Control
from cluster.emulator.supervisor.protocol import Act, GetFaults, GetFrame
from dashboard.screen.runner import LiveRunner
from dashboard.screen.undo import Done
from tests.support.waiting import until
from wal import SyncPolicy
from wal.faults.faults import FAULTS_MAX

KILL = Act("kill", "n1")
WAIT_S = 60


@contextmanager
def running(home, data="data", nodes=1):
    small = SyncPolicy(segment_bytes=1 << 20, fill_step_bytes=64 << 10)
    spec = ClusterSpec(name="same", data_dir=home / data, nodes=nodes, wal=small)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready(WAIT_S)
        yield cluster


@contextmanager
def frozen(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def has_done_nothing(control):
    """A fresh frame takes as many turns as a kill needs to begin."""
    for _ in range(3):
        control.request(GetFrame(fresh=True))
    return not control.request(GetFaults())


@pytest.mark.long(3)
@pytest.mark.process
def test_a_refused_kill_does_not_strike_the_next_cluster_but_a_new_one_does(home):
    with running(home) as first:
        control = Control(first.run_dir)
        control.greet()
    with control:
        with pytest.raises(NoClusterError):
            control.request(KILL)
        with running(home, "other") as second:
            assert has_done_nothing(control)
            control.request(KILL)
            assert second.frame().node(1).process.state is ProcessState.KILLED


@pytest.mark.long(3)
@pytest.mark.process
def test_a_supervisor_refuses_what_has_timed_out_or_is_meant_for_another(home):
    with running(home) as cluster, Control(cluster.run_dir) as control:
        control.greet()
        with frozen(cluster.supervisor_pid), pytest.raises(UnfitEnvironmentError, match="in time"):
            control.request(KILL, timeout_s=0.2)
        assert has_done_nothing(control)
        with pytest.MonkeyPatch.context() as patch:  # as if it had restarted after the look
            patch.setattr(
                "cluster.emulator.supervisor.control.supervisor_of", lambda _: os.getpid()
            )
            with pytest.raises(NoClusterError, match="nothing was done"):
                control.request(KILL)
        assert has_done_nothing(control)


@pytest.mark.process
@pytest.mark.long(1, core=True)
def test_a_disk_fault_that_one_node_refuses_stands_on_no_node(home):
    with running(home, nodes=2) as cluster:
        for _ in range(FAULTS_MAX):
            cluster.disk.slow("n2", by="1ms", seconds=600)
        with pytest.raises(CommandError, match="disk faults are already active"):
            cluster.disk.stall("n1,n2", seconds=600)
        with cluster.client() as client:
            client.put(b"key", b"both nodes sync", WAIT_S)


@pytest.mark.long(3, core=True)
@pytest.mark.process
def test_a_node_refuses_a_request_that_it_reads_after_its_timeout(home):
    with running(home) as cluster, AdminConnection(cluster.run_dir, 1) as node:
        with pytest.raises(CommandError):
            node.request("fault", {"kind": "stall", "until_ns": time.monotonic_ns()})
        later = time.monotonic_ns() + WAIT_S * 10**9
        assert node.request("fault", {"kind": "show", "until_ns": later})["faults"] == []


@pytest.mark.process
@pytest.mark.long(3)
def test_a_dashboard_drops_the_verbs_of_an_earlier_cluster_and_works_on_the_next(home):
    kill = ACTIONS_BY_NAME["kill"]
    with running(home) as first, closing(LiveRunner(first.run_dir)) as runner:
        runner.writer.put("a", "1")
        until(lambda: runner.writer.write.answer)
        runner.mark("connected").result(WAIT_S)
        gate = threading.Event()
        runner._queue_change(lambda _: gate.wait(WAIT_S))  # a verb that takes long
        queued = [runner.submit(kill, "n1"), runner.add_nodes(1)]
        first.down()
        with running(home, "other") as second:
            gate.set()
            assert [type(x.exception(WAIT_S)) for x in queued] == [NoClusterError] * 2
            assert (second.faults(), len(second.frame().nodes)) == ((), 1)
            runner.writer.put("b", "2")
            assert until(lambda: runner.writer.write.answer)
            assert runner.submit(kill, "n1").result(WAIT_S).nodes == (1,)


def test_a_dashboard_does_not_undo_a_fault_of_an_earlier_supervisor(healthy_frame):
    def done_under(pid):
        return Done(ACTIONS_BY_NAME["stop"], (1,), 0, 0, pid)  # a start sets no fault

    assert not done_under(healthy_frame.supervisor_pid).is_over(healthy_frame)
    assert done_under(healthy_frame.supervisor_pid + 1).is_over(healthy_frame)
