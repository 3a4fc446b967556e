"""Decides which disk fault affects which operation, and for how long.

A `FaultBoard` has the faults of one node's disk. `wal.faults.filesystem` asks it before and after every
operation, but only while it is `armed`. A fault ends when its time is over, when it took effect as often as
allowed, or when it is healed. The node itself ends it, so the program that set it may be gone. The board
records what took effect, how often and when, because a fault without an effect proves nothing.

**Points.** Each operation in each directory has two named points, such as `wal.sync.before` and
`snap.rename.after` (`POINTS`). There, a fault can kill the process, return an error, or make the caller wait. Each
random decision has its own stream (`wal.faults.draws`).
"""

import errno
import os
import signal
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Final, Literal, get_args, override

import msgspec

from wal.arguments import as_count, as_number, wrong_type
from wal.common.devices import Disk
from wal.common.quantities import MS
from wal.common.system.clock import monotonic_ns
from wal.faults.draws import Stream
from wal.faults.emulated_disk import EmulatedDisk
from wal.faults.points import OPERATIONS, POINTS, Deed, DiskOperation
from wal.faults.space import BLOCK, Demand, Quota

FaultKind = Literal["slow", "stall", "fail", "full", "short", "lie", "at"]
"""slow: the operation takes longer. stall: it waits until the fault ends. fail: EIO. full: an operation
that grows a file beyond a quota gets ENOSPC. short: a write stores a random part, then gets ENOSPC.
lie: a sync reports success and does nothing. at: something happens at a named point."""

FAULTS_MAX: Final = 16
"""How many faults a disk can have at once."""
REPORTS_MAX: Final = 32
"""How many ended faults are still reported, the newest last."""


@dataclass(frozen=True, slots=True)
class DiskFault:
    """One fault. Times in ms, sizes in bytes. Each kind ignores the fields that it does not use."""

    kind: FaultKind
    for_ms: int
    """Duration of the fault."""
    on: DiskOperation = "sync"
    """slow, stall, fail: the operation that is affected."""
    times: int = 0
    """How often it takes effect at most; 0: no limit."""
    delay_ms: int = 0
    """slow: the additional time."""
    quota: int = 0
    """full: bytes by which files may still grow."""
    odds: int = 100
    """Percent of the operations that are affected, chosen by `seed`."""
    seed: int = 0
    point: str = ""
    effect: Deed = "error"
    number: int = 0
    """Its number among all faults of a cluster; 0: it has none."""
    writes: str = "growing"
    """full: with "all", overwrites need space too, as on a copy-on-write file system."""
    files: str = field(default="", kw_only=True)
    """at: only the files whose path ends like this pattern."""

    def __post_init__(self) -> None:
        """Check the fields now. A wrong one would disable the fault, or raise later in the log's writer thread."""
        if self.kind not in get_args(FaultKind):
            raise ValueError(f"kind: {self.kind!r} is not one of {get_args(FaultKind)}")
        if self.kind in ("slow", "stall", "fail") and self.on not in OPERATIONS:
            raise ValueError(f"on: {self.on!r} is not one of {OPERATIONS}")
        for name in ("for_ms", "times", "odds"):
            as_number(name, getattr(self, name))
        if self.kind == "slow":
            as_number("delay_ms", self.delay_ms)
        if self.kind == "full":
            as_number("quota", self.quota)

    @override
    def __str__(self) -> str:
        """Describe the fault in one line, such as "sync fails with EIO, once, for 5 s"."""
        match self.kind:
            case "slow":
                what = f"every {self.on} takes {self.delay_ms} ms longer"
            case "stall":
                what = f"every {self.on} waits"
            case "fail":
                what = f"{self.on} fails with EIO"
            case "full" if self.writes == "all":
                what = f"writes fail with ENOSPC after {self.quota:,} bytes"
            case "full":
                what = f"files may grow by {self.quota:,} bytes"
            case "short":
                what = "writes end half-way with ENOSPC"
            case "lie":
                what = "syncs report success and store nothing"
            case _:
                what = f"{self.effect} at {self.point}"
                if self.files:
                    what += f" of {self.files}"
        if self.odds < 100:
            what += f", {self.odds} % of them"
        if self.times > 1:
            what += f", {self.times} times"
        elif self.times:
            what += ", once"
        return f"{what}, for {self.for_ms / 1000:g} s"


class FaultReport(msgspec.Struct, frozen=True):
    """The state of a fault: the proof that it took effect, or that it did not."""

    fault: DiskFault
    bites: int
    bit_ago_ms: int
    """Time since it last took effect; -1: never."""
    left_ms: int
    """0: it is over."""
    where: str
    """The operation and file that it last affected."""


@dataclass(slots=True)
class _FaultState:
    """A fault, and what it has done so far."""

    fault: DiskFault
    until_ns: int
    quota: Quota
    candidates: int = 0
    """Operations that it could have affected."""
    hits: int = 0
    last_hit_ns: int = -1
    where: str = ""
    is_over: bool = False
    """Whether it affects no further operation."""
    is_healed: bool = False
    """Whether the operations that it delays may continue at once."""

    @property
    def waits(self) -> bool:
        """Whether an operation must wait until the fault ends."""
        return self.fault.kind == "stall" or self.fault.effect == "stall"


class FaultBoard:
    """The faults of one disk. Any thread. Waiting threads hold no lock."""

    def __init__(
        self,
        clock: Callable[[], int] = monotonic_ns,
        end: Callable[[str], None] = lambda _: signal.raise_signal(signal.SIGKILL),
        tell: Callable[[str], None] = lambda _: None,
    ) -> None:
        """Start without faults. `clock` returns monotonic time in ns.

        `end` kills the process when a fault demands it. `tell` announces the first effect of each fault. Both are
        called with a line of text that describes the event.
        """
        self.armed = False
        """Whether any fault may be active, or a disk is emulated. Every operation reads this first, without the lock."""
        self.has_faults = False
        """Whether a fault, a sync delay or an observer is set. Unlike `armed`, this ignores the emulated disk."""
        self.on_armed: Callable[[bool], None] = lambda _: None
        """Called under the lock with each recomputed value of `armed`, so that another process can be told."""
        self.usual_place = ""
        """A directory name such as "wal", or empty. A directory without points of its own uses this one's points."""
        self.hits = 0
        """How often any fault has taken effect since the start."""
        self.hit_ns = -1
        """When a fault last took effect, on the clock; -1: never."""
        self.has_lied = False
        """Whether any sync was skipped since the start."""
        self.sync_delay_us = 0
        """The extra time that every sync takes. It is a property of the disk, so `heal` does not reset it."""
        self.emulated = EmulatedDisk()
        """Slows all operations to the speed of an emulated disk. `heal` does not reset it either."""
        self._clock = clock
        self._end = end
        self._tell = tell
        self._changed = threading.Condition()
        self._releases = 0
        """Counts the calls of `release`. A waiting operation continues when this number changes."""
        self._observer: Callable[[str, str], None] | None = None
        """The function that `observe` has set."""
        self._active: list[_FaultState] = []
        self._ended: deque[_FaultState] = deque(maxlen=REPORTS_MAX)
        """The most recently ended faults, which `reports` still lists."""

    # ---- setting and reporting -------------------------------------------------------------

    def set(self, fault: DiskFault) -> None:
        """Activate a fault. ValueError if there are too many already."""
        if not isinstance(fault, DiskFault):
            raise wrong_type("fault", "a DiskFault", fault)
        with self._changed:
            self._sweep()
            if len(self._active) >= FAULTS_MAX:
                raise ValueError(f"{FAULTS_MAX} disk faults are already active; heal them first")
            until = self._clock() + fault.for_ms * MS
            # Every fault gets a `Quota` of free bytes, but only the kind "full" uses it.
            free = as_number("quota", fault.quota) if fault.kind == "full" else 0
            quota = Quota(as_count("quota", max(0, free)), fault.writes)
            self._active.append(_FaultState(fault, until, quota))
            self._arm()

    def delay_syncs(self, delay_us: int) -> None:
        """Make every sync take `delay_us` longer from now on. The delays of faults come on top of that."""
        with self._changed:
            self.sync_delay_us = delay_us
            self._arm()

    def observe(self, observer: Callable[[str, str], None]) -> None:
        """From now on, call a function with the point and the path of each operation, on that operation's thread."""
        with self._changed:
            self._observer = observer
            self._arm()

    def emulate(self, disk: Disk) -> None:
        """Let operations take as long as on this disk. The delays of faults add to that."""
        with self._changed:
            self.emulated.change(disk)
            self._arm()

    def heal(self, number: int = 0) -> list[FaultReport]:
        """End the fault with this number, or every fault if `number` is 0, and wake the operations that it delays.

        Returns a report for each fault that this call has ended.
        """
        with self._changed:
            self._sweep()
            healed = [state for state in self._active if number in (0, state.fault.number)]
            for state in healed:
                state.is_over = True
                state.is_healed = True
            for state in self._ended:  # the last hit of an ended fault may still delay an operation
                if number in (0, state.fault.number):
                    state.is_healed = True
            self._sweep()
            self._changed.notify_all()
            return [self._report(state) for state in healed]

    def release(self) -> None:
        """Wake the operations that are waiting now. The faults stay active. A signal handler may call this."""
        with self._changed:
            self._releases += 1
            self._changed.notify_all()

    def reports(self) -> list[FaultReport]:
        """Return the ended faults, then the active ones."""
        with self._changed:
            self._sweep()
            return [self._report(state) for state in (*self._ended, *self._active)]

    @property
    def standing(self) -> int:
        """Number of active faults."""
        if not self.armed:
            return 0
        with self._changed:
            self._sweep()
            return len(self._active)

    # ---- taking effect ---------------------------------------------------------------------

    def before(self, operation: DiskOperation, path: str) -> None:
        """Apply the faults that act before an operation on `path`. This may wait, raise OSError, or kill the process.

        First comes the fixed delay of a sync, then the faults at the named point, then the kinds "slow", "stall"
        and "fail".
        """
        if not self.has_faults:
            return
        if operation == "sync" and self.sync_delay_us:
            self.emulated.delay(1000 * self.sync_delay_us)
        self._at_point(operation, path, "before")
        for state in self._matching(operation):
            if not self._hit(state, operation, path):
                continue
            if state.fault.kind == "slow":
                # The delay ends early if the fault expires first.
                self._wait(state, min(state.until_ns, self._clock() + state.fault.delay_ms * MS))
            elif state.fault.kind == "stall":
                self._wait(state, state.until_ns)
            else:
                raise OSError(errno.EIO, os.strerror(errno.EIO), path)

    def after(self, operation: DiskOperation, path: str) -> None:
        """Apply the faults after a finished operation."""
        if self.has_faults:
            self._at_point(operation, path, "after")

    def room(self, path: str, size: int, growth: int) -> int:
        """Return how many bytes of a write of `size` have space, if it grows the file by `growth`.

        If it is less than `size`, this part is stored, and then the write fails with ENOSPC.
        """
        return self.take(path, Demand.of_bytes(size, growth))

    def take(self, path: str, demand: Demand) -> int:
        """Take disk space for a write or an allocation, and return how many of its bytes may be stored.

        `demand.span` is the range of the file that the operation covers. A "full" fault limits the result to what
        fits into its quota, and the stored part is charged to that quota. A "short" fault cuts a write at a random
        block boundary. An allocation gets all its bytes or none.
        """
        size = len(demand.span)
        stored = size
        with self._changed:  # held throughout, because other threads use the same space
            full_faults = self._fulls()
            # First give back the space that the operation itself frees.
            self.freed(demand.freed)
            for state in full_faults:
                fitting = state.quota.fit(demand)
                if fitting < stored and self._hit(state, "write", path):
                    stored = fitting
            for state in self._active:
                # A "short" fault cuts only a write that no other fault has cut already.
                is_still_whole = size > 0 and stored == size
                if (
                    state.fault.kind == "short"
                    and is_still_whole
                    and self._hit(state, "write", path)
                ):
                    cut = Stream(state.fault.seed, "short", state.candidates).below(size)
                    stored = cut - cut % BLOCK
            if demand.is_allocation and stored < size:
                return 0
            for state in full_faults:
                state.quota.charge(demand, stored)
        return stored

    def tightest(self) -> tuple[DiskFault, int] | None:
        """Return the active `full` fault with the least free space, and that space in bytes; None if there is none."""
        tightest = min(self._fulls(), key=lambda state: state.quota.left, default=None)
        return None if tightest is None else (tightest.fault, tightest.quota.left)

    def refuses_files(self, path: str) -> bool:
        """Tell whether creating `path` must fail because a "full" fault has no space left. If so, count the hit."""
        fulls = [state for state in self._fulls() if not state.quota.left]
        return any(self._hit(state, "create", path) for state in fulls)

    def skips_sync(self, path: str) -> bool:
        """Tell whether a "lie" fault makes this sync report success without storing anything. If so, count the hit."""
        with self._changed:
            lies = [state for state in self._active if state.fault.kind == "lie"]
        skips = any(self._hit(state, "sync", path) for state in lies)
        self.has_lied |= skips
        return skips

    def freed(self, size: int) -> None:
        """Give `size` bytes back to the quota of each active fault, because a file has shrunk or was removed."""
        with self._changed:
            for state in self._active:
                state.quota.left += size

    def _fulls(self) -> list[_FaultState]:
        """Return the active faults of the kind `full`."""
        with self._changed:
            self._sweep()
            return [state for state in self._active if state.fault.kind == "full"]

    def _at_point(self, operation: DiskOperation, path: str, moment: str) -> None:
        """Apply the faults at the named point `DIRECTORY.OPERATION.MOMENT`, and tell the observer."""
        # The path of a directory sync is the directory itself. Any other path names a file in it.
        directory = path if operation == "dir-sync" else path.rpartition("/")[0]
        directory_name = directory.rpartition("/")[2]
        point = f"{directory_name}.{operation}.{moment}"
        # A directory without points of its own uses those of the directory `usual_place`.
        if self.usual_place and point not in POINTS:
            point = f"{self.usual_place}.{operation}.{moment}"
        if self._observer is not None and point in POINTS:
            self._observer(point, path)
        with self._changed:
            self._sweep()
            found = [state for state in self._active if state.fault.point == point]
        for state in found:
            # Skip a fault that is limited to other files.
            if state.fault.files and not fnmatchcase(path, f"*/{state.fault.files}"):
                continue
            if not self._hit(state, operation, path):
                continue
            if state.fault.effect == "kill":
                # By default this sends SIGKILL to the process, and does not return.
                self._end(f"killed at {point} ({path})")
            if state.fault.effect == "stall":
                self._wait(state, state.until_ns)
            else:
                raise OSError(errno.EIO, os.strerror(errno.EIO), path)

    def _matching(self, operation: DiskOperation) -> list[_FaultState]:
        """Return the active faults that delay or fail this kind of operation."""
        with self._changed:
            self._sweep()
            return [
                state
                for state in self._active
                if state.fault.kind in ("slow", "stall", "fail") and state.fault.on == operation
            ]

    def _hit(self, state: _FaultState, operation: DiskOperation, path: str) -> bool:
        """Decide whether a fault takes effect on this operation, by a seeded draw against its `odds`.

        If it does, record the hit, and end the fault once it has reached its limit of `times`. The first hit of
        each fault is announced through the callback `tell`.
        """
        fault = state.fault
        with self._changed:
            if state.is_over:
                return False
            state.candidates += 1
            # The draw depends only on the seed and on the operation's number, so a repeated run hits the same
            # operations.
            draws = Stream(fault.seed, fault.kind, state.candidates)
            if fault.odds < 100 and draws.below(100) >= fault.odds:
                return False
            state.hits += 1
            state.last_hit_ns = self._clock()
            self.hit_ns = state.last_hit_ns
            state.where = f"{operation} of {path.rsplit('/', 1)[-1]}"
            self.hits += 1
            # A `times` of 0 means no limit.
            is_used_up = 0 < fault.times <= state.hits
            state.is_over = is_used_up and not state.waits  # a stall stays active while it lasts
            is_first_hit = state.hits == 1
        if is_first_hit:
            name = f" (fault {fault.number})" if fault.number else ""
            self._tell(f"{fault.kind}: {fault}; it took effect at the {state.where}{name}")
        return True

    def _wait(self, state: _FaultState, until_ns: int) -> None:
        """Block the calling operation until `until_ns`, until its fault is healed, or until `release` is called."""
        with self._changed:
            releases_at_start = self._releases
            while not state.is_healed:
                left_ns = until_ns - self._clock()
                if left_ns <= 0:
                    return
                self._changed.wait(left_ns / 1e9)
                if self._releases != releases_at_start:
                    return

    def _sweep(self) -> None:
        """Move the faults that have expired, were used up or were healed to `_ended`. The caller holds the lock."""
        if not self.armed:
            return
        now = self._clock()
        for state in self._active:
            if now >= state.until_ns:
                state.is_over = True
        self._ended.extend(state for state in self._active if state.is_over)
        self._active = [state for state in self._active if not state.is_over]
        self._arm()

    def _arm(self) -> None:
        """Recompute `has_faults` and `armed`, which operations read without the lock, and call `on_armed`.

        The caller holds the lock.
        """
        self.has_faults = bool(self._active or self.sync_delay_us or self._observer)
        self.armed = self.has_faults or self.emulated.is_on
        self.on_armed(self.armed)

    def _report(self, state: _FaultState) -> FaultReport:
        """Return the public report of a fault: its hits, the time since the last one, and the time that it has left."""
        now = self._clock()
        ago_ms = -1 if state.last_hit_ns < 0 else (now - state.last_hit_ns) // MS
        left_ms = 0 if state.is_over else max(0, state.until_ns - now) // MS
        return FaultReport(state.fault, state.hits, ago_ms, left_ms, state.where)
