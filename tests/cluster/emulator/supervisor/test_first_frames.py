"""A new supervisor sends frames at its usual rate, so that a dashboard does not begin with STALE."""

import time
from unittest.mock import Mock

from cluster.emulator.supervisor.frame_schedule import POLL_NS_WATCHED, FrameSchedule
from cluster.emulator.supervisor.main import Supervisor


def test_the_cpu_time_of_the_start_is_no_cost_of_the_first_frame(monkeypatch):
    observer = Mock()
    schedule = FrameSchedule(
        groups=1,
        processes={},
        observer=observer,
        publisher=Mock(),
        messages=Mock(is_watched=False),
        gateways=Mock(),
    )
    supervisor = Mock(_schedule=schedule, _turn=lambda: schedule.poll() or True)
    monkeypatch.setattr(time, "thread_time", lambda: 1.0)  # a second of imports
    Supervisor.run(supervisor)
    observer.poll_status.assert_called_once_with(POLL_NS_WATCHED)
