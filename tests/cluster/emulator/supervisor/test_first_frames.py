"""A new supervisor sends frames at its usual rate, so that a dashboard does not begin with STALE."""

import time
from unittest.mock import Mock

from cluster.emulator.supervisor.main import LOOK_NS_WATCHED, Supervisor


def test_the_cpu_time_of_the_start_is_no_cost_of_the_first_frame(monkeypatch):
    supervisor = Mock(_processes={}, _spent_s=0.0, _messages=Mock(is_watched=False))
    supervisor._turn = lambda: Supervisor._ask(supervisor) or True
    monkeypatch.setattr(time, "thread_time", lambda: 1.0)  # a second of imports
    Supervisor.run(supervisor)
    supervisor._observer.poll_status.assert_called_once_with(LOOK_NS_WATCHED)
