"""Steps in which the machine changes under the cluster."""

import shutil
import threading

from node.system.processes import Process
from tests.cluster.walk import checks, key_steps
from tests.cluster.walk.desk import TIMEOUT_S
from tests.support import laptop


def set_clock(desk, rng):
    before_ms = desk.cluster.frame().unix_ms
    laptop.set_clock(shift_s := rng.choice([-3600, -200, 0, 200]))
    desk.note(f"  the wall clock is shifted by {shift_s} s")
    key_steps.put_keys(desk, rng)
    assert 0 <= desk.cluster.frame().unix_ms - before_ms < 1000 * TIMEOUT_S


def suspend(desk, rng):
    with laptop.suspended(desk.cluster):
        threading.Event().wait(rng.choice([1, 3, 12]))
    checks.check_all(desk)


def clean_run_directory(desk, rng):
    """A node makes its sockets again. Without the other files, the cluster stops cleanly."""
    desk.settle()
    run_dir, supervisor = desk.cluster.run_dir, Process(desk.cluster.supervisor_pid)
    if rng.random() < 0.5:
        (run_dir / f"n{rng.choice(desk.members)}.client").unlink()
    else:
        shutil.rmtree(run_dir, ignore_errors=True)
        assert supervisor.wait(TIMEOUT_S), "the cluster runs on without its run directory"
        desk.down()
        desk.up()
    checks.check_all(desk)
