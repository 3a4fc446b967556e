"""The workshop's comparison and its tuning guide, each under the load that it is meant for.

`method` is its comparison: single appends that do not wait, and one flush at the end. The gain depends on the time
of a sync, so it also runs with syncs as slow as the workshop's. `tuning` gives the guide's three presets a light and a
heavy load, and `slow tuning` repeats the heavy one with those slow syncs.
"""

from dataclasses import replace
from typing import Final

from cluster.bench.wal.variants import BY_NAME, CASE, NAIVE, Variant, WriteCase

SLOW_SYNC_US: Final = 4_000
"""The workshop's naive log needs 4.19 ms for a write and its sync."""
RECORD_BYTES: Final = 512
"""The workshop names no size. It syncs once for 100 records, and 100 of these fit into its buffer of 64 KiB."""

_NAIVE: Final = BY_NAME[NAIVE]
_DEFAULT: Final = replace(BY_NAME["balanced"], giving="periods")
_STREAM: Final = WriteCase(1_000, RECORD_BYTES, 1_000)
_PRESETS: Final = ("low_latency", "balanced", "high_throughput")
_LOADS: Final = (WriteCase(10, CASE.record_bytes, 1), WriteCase(10_000, CASE.record_bytes, 10_000))

PARTS: Final[dict[str, dict[str, tuple[Variant, WriteCase]]]] = {
    "method": {
        "naive, this disk": (_NAIVE, _STREAM),
        "balanced, this disk": (_DEFAULT, _STREAM),
        # Each record costs the same here, and 250 of them take a second.
        "naive, slow syncs": (
            replace(_NAIVE, sync_delay_us=SLOW_SYNC_US),
            WriteCase(250, RECORD_BYTES, 250),
        ),
        "balanced, slow syncs": (replace(_DEFAULT, sync_delay_us=SLOW_SYNC_US), _STREAM),
    },
    "tuning": {
        # The heavy load ends with a flush. Under a lasting load, no half-full group waits for its timeout.
        f"{name}, {load.batch:,} outstanding": (
            replace(BY_NAME[name], giving="periods" if load.batch > 1 else "each"),
            load,
        )
        for load in _LOADS
        for name in _PRESETS
    },
    "slow tuning": {
        f"{name}, slow syncs, {_LOADS[-1].batch:,} outstanding": (
            replace(BY_NAME[name], giving="periods", sync_delay_us=SLOW_SYNC_US),
            _LOADS[-1],
        )
        for name in _PRESETS
    },
}
"""By section and case: how the log writes, and what."""
