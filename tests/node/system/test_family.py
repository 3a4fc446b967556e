"""Who counts as a descendant, in a made-up table of processes."""

import os
import signal

import psutil
import pytest

from node.system import family


@pytest.mark.linux
def test_a_stranger_with_the_pid_of_an_ended_member_gets_no_signal(monkeypatch):
    origins, listed, signalled = {11: {10}, 12: {11, 12}, 13: {12}, 14: {11}}, {11, 12, 13, 14}, {}
    monkeypatch.setattr(family, "_descendants", lambda _: set(listed))
    monkeypatch.setattr(family, "_parent_and_session", origins.get)
    monkeypatch.setattr(psutil, "pids", origins.keys)
    monkeypatch.setattr(psutil, "pid_exists", origins.__contains__)
    monkeypatch.setattr(os, "getpgid", lambda pid: pid)
    monkeypatch.setattr(os, "killpg", signalled.__setitem__)
    ours = family.Family(10)
    assert ours.groups() == {11, 12, 13, 14}

    origins[14] = {1, 14}  # the root was frozen while the pids wrapped around
    listed -= {12, 13, 14}  # and this look misses two true members
    assert ours.groups() == {11, 12, 13}

    origins[13] = {1}
    ours.terminate()
    assert signalled == {11: signal.SIGTERM, 12: signal.SIGTERM}
