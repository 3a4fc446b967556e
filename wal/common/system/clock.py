"""The clocks of `time`, for code that runs in the user's process, where a test may have frozen them.

freezegun replaces `time.monotonic` and `time.time`, also where a module has imported them by name. A deadline on
such a clock never passes, and a timestamp disagrees with those of the nodes. These functions read the same
clocks of the system through `clock_gettime`, which freezegun leaves alone.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import Final

_MONOTONIC: Final[int] = getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC)
"""The clock behind `time.monotonic`. The first is that of macOS."""

monotonic: Final[Callable[[], float]] = partial(time.clock_gettime, _MONOTONIC)
monotonic_ns: Final[Callable[[], int]] = partial(time.clock_gettime_ns, _MONOTONIC)
time_ns: Final[Callable[[], int]] = partial(time.clock_gettime_ns, time.CLOCK_REALTIME)
boot_ns: Final[Callable[[], int]] = partial(
    time.clock_gettime_ns, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
)
"""A monotonic clock that goes on while the machine sleeps. On macOS, `CLOCK_MONOTONIC` is such a clock."""
