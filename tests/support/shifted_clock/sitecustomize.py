"""Shifts the clocks of Python processes, as `tests.support.laptop.set_clock` says."""

import os
import time

_real_ns = time.clock_gettime_ns
_BOOT = getattr(time, "CLOCK_BOOTTIME", None)


def _clock_ns(clock):
    if clock not in (time.CLOCK_REALTIME, _BOOT):
        return _real_ns(clock)
    try:
        shift_s, _, slept_s = os.readlink(os.environ["TEST_CLOCK_SHIFT"]).partition(" ")
    except (KeyError, OSError):
        return _real_ns(clock)
    return _real_ns(clock) + 10**9 * (int(slept_s) + (0 if clock == _BOOT else int(shift_s)))


time.clock_gettime_ns = _clock_ns
time.time_ns = lambda: _clock_ns(time.CLOCK_REALTIME)
time.time = lambda: time.time_ns() / 1e9
