"""A tracer's short stops are no freeze, but a breakpoint and SIGSTOP are."""

import os
import signal
from types import SimpleNamespace

import psutil
import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.process_backend import TRACED_S, LocalBackend, Usage

TRACED, STOPPED, RUNNING = psutil.STATUS_TRACING_STOP, psutil.STATUS_STOPPED, psutil.STATUS_RUNNING


@pytest.mark.parametrize(
    ("looks", "frozen"),
    [
        ([(TRACED, 1), (TRACED, 5), (TRACED, 9), (TRACED, 12)], [0, 0, 0, 0]),
        ([(TRACED, 1), (TRACED, 1), (TRACED, 1), (RUNNING, 2)], [0, 0, 1, 0]),
        ([(TRACED, 1), (RUNNING, 1), (TRACED, 1), (TRACED, 1)], [0, 0, 0, 0]),
        ([(STOPPED, 1), (TRACED, 2), (RUNNING, 3), (TRACED, 4)], [1, 1, 0, 0]),
    ],
    ids=["strace", "breakpoint", "separate stops", "attached while frozen"],
)
def test_a_traced_process_is_frozen_only_if_it_does_not_move(looks, frozen):
    home, found = SimpleNamespace(_traced=None, _usage=Usage(False, None, None)), []
    for turn, (status, switches) in enumerate(looks):
        kernel = SimpleNamespace(
            status=lambda status=status: status, num_ctx_switches=lambda n=switches: (n, 0)
        )
        found.append(LocalBackend._is_frozen(home, kernel, turn * TRACED_S / 2))
        home._usage = Usage(found[-1], None, None)
    assert found == frozen


@pytest.mark.process
@pytest.mark.long(1)
def test_signals_from_outside_are_not_credited_to_the_user(tmp_path):
    def causes(frame):
        return [event.cause for event in frame.events if event.kind in ("frozen", "thawed")]

    with LocalCluster.launch(ClusterSpec("traced", tmp_path / "data", nodes=1)) as cluster:
        cluster.wait_ready(60)
        cluster.act("pause", "n1")
        cluster.act("resume", "n1")
        cluster.wait_for(lambda frame: len(causes(frame)) == 2, 60)
        for count, number in enumerate((signal.SIGSTOP, signal.SIGCONT), 3):
            os.kill(cluster.frame().node(1).process.pid, number)
            cluster.wait_for(lambda frame, count=count: len(causes(frame)) == count, 60)
        assert causes(cluster.frame()) == ["user", "user", "system", "system"]
