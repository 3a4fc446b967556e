"""Slows real file operations down to the speed of an emulated disk, whose model is `wal.common.cached_disk`.

The caller notes the time (`asked_ns`), performs the operation on the real disk of the *host*, and then sleeps here
for the rest of the emulated time. So the host's disk affects no measurement unless it is the slower one, and then
the difference is counted as lateness. `Work` is the bytes and operations that the emulated disk has to transfer.
"""

import threading
import time
from collections.abc import Callable, Hashable, Iterable

from wal.common.cached_disk import PAGE_BYTES, CachedDisk, Work
from wal.common.devices import DeviceUse, Disk
from wal.common.system.clock import monotonic_ns

Store = Callable[[], None] | None
"""The host's sync, if it has not run yet. It runs just in time, so that a power cut before that loses the data."""


class EmulatedDisk:
    """The disk that all files of a node share. Any thread. Times are those of `clock`, in ns."""

    def __init__(
        self, clock: Callable[[], int] = monotonic_ns, sleep: Callable[[float], None] | None = None
    ) -> None:
        self.clock = clock
        self._sleep = sleep or time.sleep
        self.is_on = False
        """Whether a disk is emulated, which means that at least one limit is set."""
        self.is_cold = True
        """Whether reads take time. After `warm`, all files count as cached."""
        self.worked_until_ns = 0
        """When the work booked so far ends, perhaps in the future. Until then, the disk is slow and not stalled."""
        self._model = CachedDisk(Disk())
        self._store_ns = 0
        """A moving average of how long the host's real sync takes."""
        self._lock = threading.Lock()
        self._syncing: dict[Hashable, Work] = {}
        """File → the work of its running syncs. They share it, because each must also wait for the others' pages."""

    @property
    def disk(self) -> Disk:
        """The limits of the emulated disk."""
        return self._model.disk

    def change(self, disk: Disk) -> None:
        """Change the limits, also for the operations in progress. Callers use `FaultBoard.emulate`."""
        with self._lock:
            if disk != self.disk:
                self._model.change(self.clock(), disk)
            # A `Disk` without any limit is false.
            self.is_on = bool(disk)

    def warm(self) -> None:
        """Treat all files as cached from now on. A node calls this when it has started."""
        with self._lock:
            self.is_cold = False
            self._model.forget_reads()

    def use(self) -> DeviceUse | None:
        """Return the counters; None while no disk is emulated."""
        with self._lock:
            return self._model.use(self.clock()) if self.is_on else None

    def write(self, asked_ns: int, file: Hashable, offset: int, size: int) -> None:
        """Wait as a buffered write does: usually not at all."""
        if self.is_on:
            self.write_all(asked_ns, [(file, offset, size)])

    def write_all(self, asked_ns: int, writes: Iterable[tuple[Hashable, int, int]]) -> None:
        """Wait for several buffered writes, each given as (file, offset, size).

        All their pages become dirty before the wait, so that another thread's sync covers them.
        """
        work = Work()
        with self._lock:
            for file, offset, size in writes:
                work.add(self._model.write(asked_ns, file, offset, size))
        self._wait(asked_ns, [work])

    def write_through(self, asked_ns: int, file: Hashable) -> None:
        """Wait until the dirty pages of a file are written, without a sync."""
        self._wait(asked_ns, self.unwritten(asked_ns, file))

    def write_back(self, file: Hashable, unseen_bytes: int = 0) -> None:
        """Let the disk write a file's dirty pages in its idle time, without waiting. See `CachedDisk.write_back`."""
        if self.is_on:
            with self._lock:
                self._model.write_back(self.clock(), file, unseen_bytes)

    def unwritten(self, asked_ns: int, file: Hashable | None) -> list[Work]:
        """Begin the sync of a file, or of all files if `file` is None. Return the work that `sync` must wait for.

        The result includes the work of other threads' unfinished syncs that cover the same file, because this sync
        is complete only when their pages are written too.
        """
        with self._lock:
            # A `Work` is true while a part of it is not booked on the disk yet. `served_ns` is when its booked part
            # ends.
            # Forget the syncs that had ended when this one was requested.
            self._syncing = {
                key: work
                for key, work in self._syncing.items()
                if work or work.served_ns > asked_ns
            }
            self._syncing.setdefault(file, Work()).add(self._model.sync(asked_ns, file))
            if file is None:
                return list(self._syncing.values())
            # The key None stands for a sync of all files, which covers this file too.
            return [work for key, work in self._syncing.items() if key in (file, None)]

    def sync(self, asked_ns: int, works: list[Work], store: Store = None) -> None:
        """Wait for the end of a sync."""
        self._wait(asked_ns, works, self.disk.sync_ns, store)

    def sync_names(self, asked_ns: int, store: Store = None) -> None:
        """Wait for the sync of a directory, which writes one page."""
        self.sync(asked_ns, [Work.of(PAGE_BYTES)], store)

    def read(self, asked_ns: int, file: Hashable, offset: int, size: int) -> None:
        """Wait as long as a read takes. Pages that were read before, and all reads after `warm`, take no time."""
        if self.is_on and self.is_cold:
            with self._lock:
                work = self._model.read(file, offset, size)
            self._wait(asked_ns, [work])

    def delay(self, delay_ns: int) -> None:
        """Sleep for the whole of `delay_ns`, and count it as busy time of the disk. Other requests are not delayed."""
        asked_ns = self.clock()
        with self._lock:
            self._model.device.keep_busy(asked_ns, delay_ns)
        self._sleep(delay_ns / 1e9)
        with self._lock:
            # Record how much later than planned the sleep has ended.
            self._model.device.delivered(asked_ns, asked_ns + delay_ns, self.clock())

    def _wait(
        self, asked_ns: int, works: list[Work], latency_ns: int = 0, store: Store = None
    ) -> None:
        """Sleep until the emulated disk has done `works`, and then for `latency_ns` more.

        `store` is the host's real sync, if the caller has not run it yet. It is started as late as possible, so
        that a power cut during the wait loses the data, as it would on a slow disk.
        """
        due_ns = self._serve(asked_ns, works, latency_ns)
        if store is not None:
            self._sleep_until(due_ns - 2 * self._store_ns)  # twice its usual time, as a margin
            began_ns = self.clock()
            store()
            took_ns = self.clock() - began_ns
            # Move the estimate a quarter of the way towards the new measurement.
            self._store_ns += (took_ns - self._store_ns) // 4  # a moving average
        # Unless the operation takes no emulated time, sleep for the rest, and record how late the caller continues.
        if due_ns > asked_ns:
            self._sleep_until(due_ns)
            with self._lock:
                self._model.device.delivered(asked_ns, due_ns, self.clock())

    def _serve(self, asked_ns: int, works: list[Work], latency_ns: int) -> int:
        """Book `works` on the emulated disk, and return the time at which they and `latency_ns` will be over.

        The work is booked in short slices, called turns. The thread sleeps until one turn ends before it books the
        next, so that other threads can use the disk in between. The caller sleeps through the last turn.
        """
        due_ns = asked_ns
        is_done = False
        while not is_done:
            self._sleep_until(due_ns)
            with self._lock:
                # A `Work` is true until all of it is booked. Book one turn of the first such work.
                unfinished = next(filter(None, works), None)
                if unfinished is not None:
                    due_ns = self._model.serve(due_ns, unfinished)
                is_done = not any(works)
                if is_done:  # another thread may have booked the last turn of a shared work
                    served_ns = max(due_ns, *(work.served_ns for work in works))
                    due_ns = self._model.device.keep_busy(served_ns, latency_ns)
                if due_ns > asked_ns:
                    self.worked_until_ns = max(self.worked_until_ns, due_ns)
        return due_ns

    def _sleep_until(self, due_ns: int) -> None:
        if (left_ns := due_ns - self.clock()) > 0:
            self._sleep(left_ns / 1e9)
