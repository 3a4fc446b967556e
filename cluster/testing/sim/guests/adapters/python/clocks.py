"""Replaces the functions that tell the time or sleep."""

from __future__ import annotations

import signal
import time
from typing import Any, Final

from .errors import guarded
from .lockstep import MS
from .patching import (
    Function,
    checked_seconds,
    patch,
    stand_in,
)
from .scheduler import scheduler

EPOCH_NS: Final = 1_700_000_000_000 * MS
UPTIME_NS: Final = 1_000_000 * MS


def replace_clocks() -> None:
    """Put the modules time and datetime, and `signal.pause`, on virtual time."""
    import datetime as dt

    def sleep(seconds: float) -> None:
        if (seconds := checked_seconds(seconds)) < 0:
            raise ValueError("sleep length must be non-negative")
        if not seconds:
            scheduler.pause_loop()
        scheduler.wait(None, seconds)

    @guarded
    def now(cls: Any, tz: dt.tzinfo | None = None) -> Any:
        return cls.fromtimestamp(time.time(), tz)

    def utcnow(cls: Any) -> Any:
        return now(cls, dt.timezone(dt.timedelta())).replace(tzinfo=None)

    strftime, clock = time.strftime, scheduler.read_clock
    patch(dt, datetime=stand_in(dt.datetime, now=classmethod(now), utcnow=classmethod(utcnow)))
    functions: dict[str, Function] = {
        "sleep": sleep,
        "strftime": lambda form, at=None: strftime(form, at or time.localtime()),
        "clock_gettime": lambda kind: time.clock_gettime_ns(kind) / 1e9,
        "clock_gettime_ns": lambda kind: clock() + (UPTIME_NS if kind else EPOCH_NS),
    }
    for name in ("time", "monotonic", "perf_counter", "process_time"):
        start_ns = EPOCH_NS if name == "time" else UPTIME_NS
        functions[name] = lambda start_ns=start_ns: (start_ns + clock()) / 1e9
        functions[f"{name}_ns"] = lambda start_ns=start_ns: start_ns + clock()
    for name in ("gmtime", "localtime", "ctime"):
        real = getattr(time, name)
        functions[name] = lambda at=None, real=real: real(time.time() if at is None else at)
    patch(time, **functions)
    patch(signal, pause=lambda: scheduler.wait(None))
