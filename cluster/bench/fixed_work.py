"""Times a fixed amount of work on emulated machines, and discards the turns that the host has slowed down.

A turn begins with idle devices and ends when all is acknowledged, so no queue can flatter its rate. A copy that
the quorum could spare may still be under way then. Therefore a turn lasts at least as long as its busiest device works.

The host can only add time. So a turn counts if it is close to its least possible time: that of the formula, or of the
busiest device. A slower turn counts only if the host cannot explain it, because then the protocol is the cause. The
host's part is an estimate: the lateness of the devices, and the time in which the busiest process ran or waited for a
core. With several writes in flight, each of them waits for only a part of that time.
"""

import os
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, get_args

from cluster.bench.charts import Chart, figure
from cluster.bench.children import ANSWER_TIMEOUT_S
from cluster.bench.harness import Row
from cluster.bench.page import Columns, spread_of
from cluster.bench.report import Ratio, judge, median, quotient, rounded
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.limits import DeviceName
from node.system.counters import cpu_seconds, waited_seconds
from wal.common.devices import DeviceUse
from wal.common.quantities import SECOND

HOST_SHARE_MAX: Final = 0.1
TRIES: Final = 3
"""For each round that is wanted."""
LATE: Final = "this computer was too slow"
COLUMNS: Final[Columns] = {
    "MB/S": "mb_per_s",
    "± %": spread_of("mb_per_s_rounds"),
    "FORMULA": "formula_mb_per_s",
    "SHARE": lambda row: quotient(row["mb_per_s"], row["formula_mb_per_s"]),
    "LATE ROUNDS": lambda row: len(row["late_rounds"]),
}
METHOD: Final = (
    "All results are those of emulated hardware. FORMULA follows from the model alone, so only the SHARE of it"
    " is a finding. A round does not count if this computer may have caused more than a tenth of its time, and a row with"
    " too few other rounds has no result."
)


class Turn(NamedTuple):
    """`size`: the user's bytes. `busy_s`: of the busiest device. `host_s`: what the host may have added."""

    size: int
    acknowledged_s: float
    busy_s: float
    host_s: float

    @property
    def seconds(self) -> float:
        """The time for all copies."""
        return max(self.acknowledged_s, self.busy_s)

    def is_late(self, formula_bytes_per_s: float) -> bool:
        """Tell whether the host may have decided its time."""
        least_s = max(self.busy_s, self.size / formula_bytes_per_s)
        return min(self.seconds - least_s, self.host_s) > HOST_SHARE_MAX * self.seconds


def take_turn(
    clusters: Sequence[LocalCluster],
    work: Callable[[], int],
    has_all_copies: Callable[[ClusterFrame], bool],
    in_flight: int,
) -> Turn:
    """Time `work`, which returns the bytes that were acknowledged. It keeps `in_flight` writes at each leader."""

    def is_idle(frame: ClusterFrame) -> bool:
        return all(part.fresh for part in frame.nodes) and has_all_copies(frame)

    def idle_frames() -> list[ClusterFrame]:
        return [x.wait_for(is_idle, ANSWER_TIMEOUT_S, "a node lacks copies") for x in clusters]

    before = idle_frames()
    pids = [os.getpid(), *(x.process.pid for one in before for x in one.nodes if x.process.pid)]
    runnable_s, began = {pid: _runnable_s(pid) for pid in pids}, time.monotonic()
    size = work()
    seconds = time.monotonic() - began
    host_s = max(_runnable_s(pid) - old for pid, old in runnable_s.items())
    idle_frames()  # its status of a sender can be older than the last copy
    uses = list(zip(_devices(before), _devices(idle_frames()), strict=True))
    busy_ns = max(new.moving_ns - old.moving_ns for old, new in uses)
    late_ns = max((new.late_ns - old.late_ns) / max(1, new.waits - old.waits) for old, new in uses)
    return Turn(size, seconds, busy_ns / SECOND, host_s / in_flight + late_ns / SECOND)


def _runnable_s(pid: int) -> float:
    return cpu_seconds(pid) + waited_seconds(pid)


def _devices(frames: Sequence[ClusterFrame]) -> list[DeviceUse]:
    return [
        getattr(part.snapshot.hardware, device)
        for frame in frames
        for part in frame.nodes
        if part.snapshot
        for device in get_args(DeviceName)
    ]


def measure_point(turn: Callable[[], Turn], rounds: int, formula_bytes_per_s: float) -> Row:
    """Repeat a turn until `rounds` of them count. With fewer, the rate is None."""
    rates, late = list[float](), list[float]()
    while len(rates) < rounds and len(late) <= (TRIES - 1) * rounds:
        taken = turn()
        own = late if taken.is_late(formula_bytes_per_s) else rates
        own.append(round(taken.size / taken.seconds / 1e6, 4))
    return {
        "mb_per_s": median(rates) if len(rates) == rounds else None,
        "mb_per_s_rounds": rates,
        "formula_mb_per_s": rounded(formula_bytes_per_s / 1e6),
        "late_rounds": late,
    }


def point_text(row: Row) -> str:
    """Describe a point in a line of progress."""
    if row["mb_per_s"] is None:
        return LATE
    return f"{figure(row['mb_per_s'])} of {figure(row['formula_mb_per_s'])} MB/s"


def completeness(rows: Sequence[Row]) -> list[Ratio]:
    """Return the ratio that makes the exit code 3 if a point has no figure."""
    is_complete = all(row["mb_per_s"] is not None for row in rows)
    return [judge("every_point_in_time", 1 if is_complete else None, 1)]


def chart_of(rows: Sequence[Mapping[str, Any]], field: str) -> Chart:
    """Return a curve over the nodes for each value of a field, without the points that have no figure."""
    curves: dict[str, dict[int, float]] = {row[field]: {} for row in rows}
    for row in rows:
        curves[row[field]] |= {row["nodes"]: row["mb_per_s"]} if row["mb_per_s"] else {}
    labels = {row["nodes"]: str(row["nodes"]) for row in rows}
    return Chart("MB/s, emulated", curves, linear=True, labels=labels)
