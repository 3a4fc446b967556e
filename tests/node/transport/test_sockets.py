"""The threads of ZeroMQ."""

import os
import threading
from pathlib import Path

import pytest

from node.transport.sockets import new_context

pytestmark = pytest.mark.linux


def policies_with_a_new_context(own):
    """Return the policy of the thread that has made a context, and those of the context's threads."""
    found = []

    def make():
        os.sched_setscheduler(0, own, os.sched_param(0))
        before = set(Path("/proc/self/task").iterdir())
        with new_context():
            new = set(Path("/proc/self/task").iterdir()) - before
            found.extend(
                [os.sched_getscheduler(0), {os.sched_getscheduler(int(x.name)) for x in new}]
            )

    (thread := threading.Thread(target=make)).start()
    thread.join()
    return found


def test_only_the_threads_of_a_context_become_batch_work():
    assert policies_with_a_new_context(os.SCHED_OTHER) == [os.SCHED_OTHER, {os.SCHED_BATCH}]


def test_a_policy_that_the_user_has_chosen_stays():
    assert policies_with_a_new_context(os.SCHED_IDLE) == [os.SCHED_IDLE, {os.SCHED_IDLE}]
