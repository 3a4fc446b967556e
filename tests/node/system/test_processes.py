"""The process primitives, on real processes."""

import contextlib
import ctypes
import os
import signal
import subprocess
import sys

import psutil
import pytest

from node.system.orphans import WATCHDOG_NAME, Watchdog, die_with_parent
from node.system.processes import Process, is_frozen
from tests.support.paths import ROOT
from tests.support.waiting import until


@contextlib.contextmanager
def running(*command):
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def in_a_child(expression):
    """Evaluate an expression in a process of its own: what prctl sets must not stay with the tests."""
    program = f"import os, ctypes; from node.system.orphans import *; print({expression})"
    return subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, text=True).strip()


@pytest.mark.linux
def test_a_child_of_the_right_parent_asks_the_kernel_to_be_killed_with_it():
    number = "ctypes.CDLL(None).prctl(2, ctypes.byref(n := ctypes.c_int()), 0, 0, 0) or n.value"
    answer = in_a_child(f"(die_with_parent(os.getppid()), {number})")
    assert answer == "(True, 9)", "PR_GET_PDEATHSIG: SIGKILL, which also ends a frozen process"


def test_a_parent_that_died_before_the_call_is_noticed():
    assert in_a_child("die_with_parent(os.getppid() + 1)") == "False"


@pytest.mark.linux
def test_a_kernel_that_refuses_is_an_error_with_its_reason(monkeypatch):
    def prctl(*_):
        ctypes.set_errno(1)
        return -1

    monkeypatch.setattr("wal.common.system.libc.find", lambda _: prctl)
    with pytest.raises(PermissionError, match="prctl"):
        die_with_parent(os.getppid())


def test_a_process_has_ended_although_its_parent_never_reaps_it():
    with running("sh", "-c", "sleep 99 & echo $!; exec sleep 99") as parent:
        process = Process(int(parent.stdout.readline()))
        until(lambda: Process(parent.pid).command_line() == "sleep 99")
        assert not process.wait(0.01)
        process.signal(signal.SIGKILL)
        assert process.wait(60)
        assert psutil.pid_exists(process.pid)
    with pytest.raises(ProcessLookupError):
        Process(parent.pid)


def test_a_watchdog_that_was_killed_is_replaced_and_kills_only_its_last_list():
    def shells():
        children = (Process(child.pid) for child in psutil.Process().children())
        return [child for child in children if WATCHDOG_NAME in child.command_line()]

    with running("sleep", "99") as listed, running("sleep", "99") as spared:
        listed.send_signal(signal.SIGSTOP)
        until(lambda: is_frozen(listed.pid))
        with contextlib.closing(Watchdog()) as watchdog:
            watchdog.guard({listed.pid, spared.pid})
            (shell,) = until(shells)
            shell.signal(signal.SIGKILL)
            until(shell.has_ended)
            watchdog.guard({listed.pid, spared.pid})
            watchdog.guard({listed.pid})
        spared.terminate()
        assert (listed.wait(60), spared.wait(60)) == (-signal.SIGKILL, -signal.SIGTERM)
