"""Follows a sweep from the program that has asked for it. `cluster.emulator.supervisor.sweeper` runs it.

A *sweep* measures the cluster at several values of one setting, and then restores the settings.
"""

import time
from collections.abc import Callable
from typing import Final

from cluster.common.exits import CommandError, OperationFailedError
from cluster.emulator.status.sweeps import Sweep
from cluster.emulator.supervisor.control import Control
from cluster.emulator.supervisor.protocol import GetSweep, StopSweep

POLL_S: Final = 0.25


def run_sweep(
    control: Control, begin: Callable[[], Sweep], watch: Callable[[Sweep], object]
) -> Sweep:
    """Start a sweep with `begin`, call `watch` with each update, and return the ended sweep.

    An exception in this program, such as Ctrl-C, stops the sweep. Raises `CommandError` if it is refused or incomplete.
    """
    try:
        sweep = _follow(control, begin(), watch)
    except CommandError:
        raise  # the supervisor has refused, or is gone; a sweep that runs may be somebody else's
    except BaseException:
        stop_sweep(control)
        raise
    if sweep.problem:
        raise OperationFailedError(f"the sweep is not complete: {sweep.problem}")
    return sweep


def stop_sweep(control: Control) -> Sweep | None:
    """Stop the running sweep, and wait until it has restored the settings. Return the newest sweep, if any.

    Raises `CommandError`.
    """
    sweep = control.request(StopSweep())
    return sweep and _follow(control, sweep, lambda _: None)


def _follow(control: Control, sweep: Sweep, watch: Callable[[Sweep], object]) -> Sweep:
    """Poll a sweep until it has ended, and call `watch` whenever it has changed. Return its final state."""
    while sweep.state != "ended":
        time.sleep(POLL_S)
        newer = control.request(GetSweep(sweep.number))
        if newer is None:
            raise OperationFailedError("the supervisor no longer knows the sweep")
        if newer != sweep:
            sweep = newer
            watch(sweep)
    return sweep
