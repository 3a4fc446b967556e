"""A `Disk` behind a page cache: what each write, sync and read must wait for. Pure; in ns.

Theory of operation. As on Linux, a buffered write only marks pages as dirty, and the sync of its file pays for them.
Adjacent pages are one request. Once there are many dirty pages, they become the *backlog*, which the disk writes
while it is idle. If the backlog grows too long, writers have to wait for it.

A caller gets `Work`, and calls `serve` until none is left. Each call takes one short turn on the device. So a small
sync never waits for the whole of a large one, and a change of the disk applies from the next turn on.
"""

from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from itertools import groupby
from typing import Final

from wal.common.devices import OPERATION_BYTES, Device, DeviceUse, Disk
from wal.common.quantities import MS

PAGE_BYTES: Final = 4096
TURN_NS: Final = 10 * MS
DIRTY_NS_MAX: Final = 100 * MS
DIRTY_PAGES_MAX: Final = 16_384
"""Dirty pages join the backlog at either limit. The second bounds the memory for a fast disk."""
BACKLOG_NS_MAX: Final = 500 * MS
"""Linux allows gigabytes. With so little, a measurement of a few seconds already shows the lasting rate."""
_EXCESS_SHARE: Final = 64
"""A write waits for this part of what others have put above the limit: 0.5 s after 64 MB on a disk of 2 MB/s."""


@dataclass(slots=True)
class Work:
    """What a disk still has to do. A turn may leave a fraction of an operation."""

    size: int = 0
    operations: float = 0
    served_ns: int = field(default=0, compare=False)
    """The end of its latest turn."""

    @classmethod
    def of(cls, size: int) -> Work:
        """Return the work of transferring `size` adjacent bytes: one operation for each `OPERATION_BYTES` or part."""
        return cls(size, -(-size // OPERATION_BYTES))

    def __bool__(self) -> bool:
        return bool(self.size or self.operations)

    def add(self, other: Work) -> None:
        """Include more work."""
        self.size += other.size
        self.operations += other.operations


class CachedDisk:
    """One node's disk. A file is any value that identifies it. The caller provides any lock."""

    def __init__(self, disk: Disk) -> None:
        self.disk = disk
        """The limits of the emulated disk."""
        self.device = Device()
        """Tracks until when the disk is busy, and counts its use."""
        self._dirty: dict[Hashable, set[int]] = {}
        """File → the numbers of its dirty pages. `_dirty_pages` is their total count."""
        self._dirty_pages = 0
        self._backlog: dict[Hashable, Work] = {}
        """File → the writes that the disk performs while it is idle, oldest first."""
        self._idle_from = 0
        """The time up to which the disk's idle periods have already been spent on the backlog."""
        self._read: dict[Hashable, set[int]] = {}
        """File → the numbers of the pages that were read before. They are cached, so reading them again is free."""

    def change(self, now: int, disk: Disk) -> None:
        """Switch to the limits of `disk`, and forget all dirty pages and the backlog.

        They are dropped because the backlog of a fast disk could occupy a slow one for hours.
        """
        self._use_idle_time(now)
        self.disk = disk
        self._dirty = {}
        self._dirty_pages = 0
        self._backlog = {}

    def write(self, now: int, file: Hashable, offset: int, size: int) -> Work:
        """Mark the pages of a buffered write as dirty. Return the work that the writer must wait for.

        If there are too many dirty pages, those of all files move to the backlog. The writer waits only if the
        backlog then exceeds `BACKLOG_NS_MAX`. It waits for the pages that this call has moved, plus a small share
        of the excess, but never for more than the whole excess.
        """
        self._use_idle_time(now)
        # Count this file's pages anew, because some of those written may be dirty already.
        pages = self._dirty.setdefault(file, set())
        self._dirty_pages -= len(pages)
        pages.update(_pages(offset, size))
        self._dirty_pages += len(pages)
        dirty_ns = self.disk.busy_ns(self._dirty_pages * PAGE_BYTES)
        # Allow at least one operation, or a very slow disk would move every single write to the backlog.
        dirty_ns_max = max(DIRTY_NS_MAX, self.disk.busy_ns(1))
        moved_ns = 0
        if dirty_ns > dirty_ns_max or self._dirty_pages > DIRTY_PAGES_MAX:
            for dirty_file in list(self._dirty):
                self.write_back(now, dirty_file)
            moved_ns = dirty_ns
        excess_ns = sum(map(self._time_of, self._backlog.values())) - BACKLOG_NS_MAX
        # Within the limit, `excess_ns` is not positive, so the result is empty. Above it, waiting for `moved_ns` stops
        # the backlog from growing, and another 1/64 of the excess shrinks it without one long stall.
        return self._take_backlog(min(excess_ns, moved_ns + excess_ns // _EXCESS_SHARE))

    def write_back(self, now: int, file: Hashable, unseen_bytes: int = 0) -> None:
        """Move a file's dirty pages to the backlog, which the disk writes while it is idle.

        `unseen_bytes` are added to the backlog too. They are bytes that were written without a call of `write`, as
        a storage engine's library does.
        """
        self._use_idle_time(now)
        work = self._clean(file)
        work.add(Work.of(unseen_bytes))
        if work:
            self._backlog.setdefault(file, Work()).add(work)

    def sync(self, now: int, file: Hashable | None) -> Work:
        """Remove a file's dirty pages and its backlog from the cache, and return them as the work of a sync.

        If `file` is None, this covers all files. After that work, the caller must also wait for `Disk.sync_ns`.
        """
        self._use_idle_time(now)
        work = Work()
        files = [*self._dirty, *self._backlog] if file is None else [file]
        for synced_file in files:
            work.add(self._clean(synced_file))
            work.add(self._backlog.pop(synced_file, Work()))
        return work

    def read(self, file: Hashable, offset: int, size: int) -> Work:
        """Mark the pages of a read as cached. Return the work of fetching those that were not read before."""
        known = self._read.setdefault(file, set())
        new = set(_pages(offset, size)) - known
        known |= new
        return _work_for(new)

    def forget_reads(self) -> None:
        """Free the memory that `read` uses."""
        self._read.clear()

    def serve(self, now: int, work: Work) -> int:
        """Book up to `TURN_NS` of `work` on the device, and subtract that part from `work`.

        Returns the time at which this turn ends. The caller passes that time as `now` for the next turn.
        """
        self._use_idle_time(now)
        part = self._take(work, TURN_NS)
        work.served_ns = self.device.occupy(now, part.size, self._time_of(part))
        return work.served_ns

    def use(self, now: int) -> DeviceUse:
        """Return the counters."""
        self._use_idle_time(now)
        return self.device.use(now)

    def _use_idle_time(self, now: int) -> None:
        """Write as much of the backlog as fits into the time that the device was idle since the last call.

        The model has no background thread, so its methods call this first to catch up with the clock.
        """
        # The device is idle once its last request has ended, but time that an earlier call has used cannot count again.
        idle_since = max(self._idle_from, self.device.free_ns)
        self._idle_from = max(self._idle_from, now)
        if self._backlog and (work := self._take_backlog(now - idle_since)):
            self.device.occupy(idle_since, work.size, self._time_of(work))

    def _take_backlog(self, time_ns: int) -> Work:
        """Remove and return the oldest part of the backlog that the disk can write in `time_ns`."""
        taken = Work()
        while self._backlog and time_ns > 0:
            file, work = next(iter(self._backlog.items()))
            needed_ns = self._time_of(work)
            taken.add(self._take(work, time_ns))
            time_ns -= needed_ns
            if not work:
                del self._backlog[file]
        return taken

    def _take(self, work: Work, time_ns: int) -> Work:
        """Remove and return the part of `work` that the disk can do in `time_ns`."""
        # The fraction of `work` that fits into the time; 1 if all of it fits.
        share = time_ns / max(time_ns, self._time_of(work))
        part = Work(round(work.size * share), work.operations * share)
        work.size -= part.size
        work.operations -= part.operations
        return part

    def _time_of(self, work: Work) -> int:
        return self.disk.busy_ns(work.size, work.operations)

    def _clean(self, file: Hashable) -> Work:
        """Mark a file's dirty pages as clean, and return the work of writing them."""
        pages = self._dirty.pop(file, ())
        self._dirty_pages -= len(pages)
        return _work_for(pages)


def _pages(offset: int, size: int) -> range:
    """Return the numbers of the pages that a range of bytes touches."""
    if not size:
        return range(0)
    last_byte = offset + size - 1
    return range(offset // PAGE_BYTES, last_byte // PAGE_BYTES + 1)


def _work_for(pages: Iterable[int]) -> Work:
    """Return the work of reading or writing pages. Each run of adjacent pages is one request."""
    work = Work()
    # Within a run, the difference between a page's number and its place in the order is constant.
    for _, run in groupby(page - place for place, page in enumerate(sorted(pages))):
        work.add(Work.of(PAGE_BYTES * len(list(run))))
    return work
