"""What a laptop does to a cluster: it sets its clock, and it sleeps."""

import contextlib
import os
from pathlib import Path

import psutil


def with_shifted_clock(directory):
    """Return the variables with which Python processes obey `set_clock`."""
    paths = [str(Path(__file__).with_name("shifted_clock")), os.environ.get("PYTHONPATH")]
    link = Path(directory, "clock-shift")
    return {"PYTHONPATH": os.pathsep.join(filter(None, paths)), "TEST_CLOCK_SHIFT": str(link)}


def set_clock(shift_s, slept_s=0):
    """Shift the wall clock. After a sleep, all clocks are ahead except the monotonic one."""
    link = os.environ["TEST_CLOCK_SHIFT"]
    os.symlink(f"{shift_s} {slept_s}", f"{link}.new")  # a link is read without a descriptor
    os.replace(f"{link}.new", link)


@contextlib.contextmanager
def suspended(cluster):
    """Stop all processes of a cluster. One that a fault has frozen stays so."""
    (supervisor := psutil.Process(cluster.supervisor_pid)).suspend()
    stopped = [supervisor]
    try:
        for process in supervisor.children(recursive=True):
            with contextlib.suppress(psutil.NoSuchProcess):
                if process.status() != psutil.STATUS_STOPPED:
                    process.suspend()
                    stopped.append(process)
        yield
    finally:
        for process in reversed(stopped):
            with contextlib.suppress(psutil.NoSuchProcess):
                process.resume()
