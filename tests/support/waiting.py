"""Waits for a condition. The limits only find a hang, so they are generous."""

import threading
import time

import psutil


def wait_until(condition, timeout_s=60.0):
    """Poll a condition; the last value is returned, so that an assertion can show it."""
    deadline = time.monotonic() + timeout_s
    pause = threading.Event()
    while not (value := condition()) and time.monotonic() < deadline:
        pause.wait(0.01)
    return value


def until(condition, timeout_s=60.0):
    """Return the first true value of a condition, or fail."""
    value = wait_until(condition, timeout_s)
    assert value, f"the condition did not hold within {timeout_s} s"
    return value


def has_ended(process: psutil.Process) -> bool:
    """Tell whether a process has ended, also if nobody has reaped it."""
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
