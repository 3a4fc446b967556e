"""Writers of CWal files: CWal's own two modes, and two of the extensions that CWal's article plans.

`CwalWriter` appends, or overwrites: after every `overwrite_every` entries it begins at the start of
the file again, as CWal's batched mode does, without cutting what stands behind. What the user of
that mode must have done by then is in `wal.cwal.format`: the older batch must be needed no more.

**Copies.** Several paths are written alike; an entry is durable when every copy that still works has
been synced. A copy that fails is left as it is and named in `lost`; the writer goes on while one is
left, and raises PoisonedLogError when none is. Nothing is retried on a copy after a failed sync.

**Asynchronous.** `AsyncCwalWriter` returns from `append` at once; a thread writes all that gathered
meanwhile with one write, and syncs once (natural batching, as our own committer does). The handle
says when its entry is durable. What may wait is bounded.
"""

import threading
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from sys import is_finalizing
from typing import Final, Literal

from wal.arguments import as_bytes, as_bytes_list, as_count, as_paths, check_filesystem, wrong_type
from wal.cwal.format import CwalError, CwalStop, Empties, encode_entry, entry_size
from wal.cwal.reader import MirrorReader
from wal.errors import ClosedLogError, DiskFullError, PoisonedLogError, WalError, is_no_space
from wal.filesystem import Buffer, File, Filesystem
from wal.shutdown import settle_at_exit

QUEUED_BYTES_MAX: Final = 64 << 20
"""Data that may wait for the disk in an asynchronous writer: a second of a slow disk."""
ENTRIES_PER_WRITE_MAX: Final = 1_024
"""Entries in one write: with 3 pieces each, they need three calls of `pwritev`."""
_EXITING: Final = "Python is exiting, and has stopped the writer's thread"


@dataclass(frozen=True, slots=True)
class CwalOptions:
    """How a file is written."""

    sync_every: int = 1
    """Sync after this many entries; 0: only on request."""
    overwrite_every: int = 0
    """Return to the start of the file after this many entries; 0: append."""
    behind_damage: Literal["refuse", "cut"] = "refuse"
    """What to do at the start if a valid entry follows a damaged one. Either durable data was damaged,
    or a power cut tore a write of many entries. The format cannot tell which."""
    empties: Empties = "damage"
    """entries: also write entries without data, as a foreign file may have them."""

    def __post_init__(self) -> None:
        """Check the type and the range of each option, and store the two counts as plain integers."""
        for name in ("sync_every", "overwrite_every"):
            object.__setattr__(self, name, as_count(name, getattr(self, name)))
        if self.behind_damage not in ("refuse", "cut"):
            raise ValueError(f"behind_damage must be 'refuse' or 'cut', not {self.behind_damage!r}")
        if self.empties not in ("entries", "damage"):
            raise ValueError(f"empties must be 'entries' or 'damage', not {self.empties!r}")
        if self.sync_every < 0 or self.overwrite_every < 0:
            raise ValueError("sync_every and overwrite_every must be 0 or more")


@dataclass(frozen=True, slots=True)
class LostCopy:
    """A copy that failed and is no longer written, with the reason."""

    path: str
    reason: str


class CwalWriter:
    """Writes entries to one file, or to several equal ones. For one thread."""

    def __init__(
        self, fs: Filesystem, paths: Sequence[str], options: CwalOptions | None = None
    ) -> None:
        """Open the files, and create missing ones. Writing continues after the last valid entry.

        In overwrite mode, writing begins at the start. In append mode, everything after the end is cut
        off (`cut_bytes` says how much). Raises CwalError if the copies hold different logs, or if valid
        entries follow damage; then nothing is changed. Raises OSError.
        """
        check_filesystem(fs)
        paths = as_paths(paths)
        if not isinstance(options, CwalOptions | None):
            raise wrong_type("options", "CwalOptions", options)
        if not paths or len(set(paths)) != len(paths):
            raise ValueError("expected one or more paths, without duplicates")
        self.lost: list[LostCopy] = []
        """The copies that have failed, and are not written any more."""
        self.cut_bytes = 0
        """The bytes after the last valid entry that the opening has cut off."""
        self.entries = 0
        """The entries that this writer has written. `syncs` and `bytes_written` also count from its opening."""
        self.syncs = 0
        self.bytes_written = 0
        self.offset = 0
        """Offset of the next entry."""
        self._fs = fs
        self._options = options or CwalOptions()
        self._since_sync = 0
        """The entries written since the last sync."""
        self._files: dict[str, File] = {}
        """The copies that still work, by path."""
        fresh = [path for path in paths if not fs.exists(path)]
        try:
            for path in paths:
                self._files[path] = fs.open(path, create=path in fresh)
            # Make the names of the new files durable.
            for directory in sorted({directory_of(path) for path in fresh}):
                fs.sync_dir(directory)
            if not self._options.overwrite_every:
                self._clean_ends()
        except BaseException:
            self._close_files()
            raise

    def append(self, data: Buffer) -> int:
        """Write one entry; return its offset. It is durable after the sync that `sync_every` asks for.

        Raises CwalError for empty data (see `wal.cwal.format`), PoisonedLogError, DiskFullError.
        """
        return self.append_all([as_bytes("data", data)])

    def append_all(self, batch: Sequence[Buffer]) -> int:
        """Write entries with as few writes as possible; return the offset of the first.

        Raises CwalError for an empty entry, PoisonedLogError if all copies have failed, and DiskFullError. After the
        last two, the file may hold some of the entries, but the caller must not rely on any of them.
        """
        batch = as_bytes_list("entries", batch)
        if self._options.empties == "damage" and not all(len(data) for data in batch):
            raise CwalError(
                "cannot write an empty entry: its twelve zero bytes would look like a hole in the file"
            )
        first_offset = self.offset
        written = 0
        while written < len(batch):
            part = batch[written : written + self._room()]
            self._write(part)
            written += len(part)
        return first_offset

    @property
    def overwrite_every(self) -> int:
        """After how many entries writing returns to the start; 0: never."""
        return self._options.overwrite_every

    def sync(self) -> None:
        """Make every entry so far durable, in all copies."""
        self._on_every_copy(lambda file: file.datasync(), may_retry=False)
        self._since_sync = 0
        self.syncs += 1

    def close(self) -> None:
        """Sync what is not durable, and close."""
        try:
            if self._since_sync and self._files:
                self.sync()
        finally:
            self._close_files()

    def abort(self) -> None:
        """Close without a sync."""
        self._close_files()

    # ---- inside ----------------------------------------------------------------------------

    def _room(self) -> int:
        """Return how many entries the next write may hold.

        A write must end where a sync is due, and where overwrite mode returns to the start of the file. It never
        holds more than `ENTRIES_PER_WRITE_MAX`.
        """
        room = ENTRIES_PER_WRITE_MAX
        options = self._options
        if options.overwrite_every:
            room = min(room, options.overwrite_every - self.entries % options.overwrite_every)
        if options.sync_every:
            room = min(room, options.sync_every - self._since_sync)
        return room

    def _write(self, part: Sequence[Buffer]) -> None:
        """Write entries to every copy with one call each. The caller has limited their number with `_room`.

        Afterwards, return to the start of the file if `overwrite_every` is reached, and sync if `sync_every` is.
        """
        pieces = [piece for data in part for piece in encode_entry(data)]
        offset = self.offset
        size = sum(map(len, pieces))
        self._on_every_copy(lambda file: file.pwritev(pieces, offset), may_retry=True)
        self.offset += size
        self.bytes_written += size
        self.entries += len(part)
        self._since_sync += len(part)
        every = self._options.overwrite_every
        if every and self.entries % every == 0:
            self.offset = 0
        # `_room` ends a write exactly where a sync is due. A `sync_every` of 0 never matches, as the count is above 0.
        if self._since_sync == self._options.sync_every:
            self.sync()

    def _on_every_copy(self, action: Callable[[File], None], *, may_retry: bool) -> None:
        """Apply a write or a sync to every copy that still works. A copy that fails is closed.

        With `may_retry`, a full disk raises DiskFullError and keeps all copies. A sync must not be retried: the
        kernel may have dropped its pages, and a second sync would report success without them.
        Raises PoisonedLogError when no copy is left.
        """
        if not self._files:
            raise PoisonedLogError(f"all copies have failed: {self._reasons()}")
        for path, file in list(self._files.items()):
            try:
                action(file)
            except OSError as error:
                if may_retry and is_no_space(error):
                    raise DiskFullError(f"{path}: {error.strerror}; nothing was appended") from None
                self.lost.append(LostCopy(path, error.strerror or type(error).__name__))
                self._files.pop(path).close()
        if not self._files:
            raise PoisonedLogError(
                f"all copies have failed: {self._reasons()}; entries that were not durable may or"
                " may not be stored"
            )

    def _reasons(self) -> str:
        return "; ".join(f"{copy.path}: {copy.reason}" for copy in self.lost)

    def _clean_ends(self) -> None:
        """Prepare the files for appending: set `offset` after the last valid entry, and truncate every copy there.

        An entry that is damaged or missing in one copy is restored from another. Before it changes anything, this
        raises CwalError if the copies hold different logs, or if a valid entry follows the damage and the option
        `behind_damage` is "refuse".
        """
        stop = CwalStop()
        with MirrorReader(self._fs, list(self._files)) as mirror:
            for entry in mirror.entries(stop):
                self.offset = entry.offset + entry_size(len(entry.data))
            if mirror.differing:
                first = mirror.differing[0]
                raise CwalError(
                    f"{first.path}: the entry at byte {first.offset} differs from the entry in"
                    " the first copy; these are not copies of one log"
                )
        if stop.resumes is not None and self._options.behind_damage == "refuse":
            raise CwalError(
                f"{next(iter(self._files))}: {stop.reason} at byte {stop.offset}, but a valid"
                f" entry follows at byte {stop.resumes}: the file is damaged, or a write of"
                " several entries was torn; the file was not changed"
            )
        if mirror.damaged:
            self._repair_copies()
        self.cut_bytes = stop.rest
        for file in self._files.values():
            # After a repair, a copy needs the sync even if its size is right.
            if file.size() != self.offset or mirror.damaged:
                file.truncate(self.offset)
                file.sync()

    def _repair_copies(self) -> None:
        """Write each entry into the copies in which it is damaged or missing."""
        with MirrorReader(self._fs, list(self._files)) as mirror:
            for entry in mirror.entries(CwalStop()):
                # The list is cleared after each entry, so it names only the copies that lack this one.
                for damage in mirror.damages:
                    self._files[damage.path].pwritev(encode_entry(entry.data), entry.offset)
                mirror.damages.clear()

    def _close_files(self) -> None:
        for file in self._files.values():
            file.close()
        self._files.clear()


def directory_of(path: str) -> str:
    """Return the directory that contains a file."""
    head, _, _ = path.rpartition("/")
    return head or ("/" if path.startswith("/") else ".")


class CwalHandle:
    """An entry on its way to the disk."""

    __slots__ = ("_done", "error", "offset")

    def __init__(self) -> None:
        """Create the handle of an entry that is not written yet."""
        self.offset = -1
        """Offset of the entry, once it is durable."""
        self.error: Exception | None = None
        self._done = threading.Event()

    @property
    def done(self) -> bool:
        """Whether it is durable, or has failed."""
        return self._done.is_set()

    def wait(self, timeout_s: float | None = None) -> int:
        """Wait until the entry is durable, and return its offset in the file.

        Raises TimeoutError after `timeout_s`, or the error with which the write failed. While Python exits, the
        writer's thread cannot run, so a pending entry raises ClosedLogError.
        """
        if not self.done and is_finalizing():
            raise ClosedLogError(_EXITING)
        if not self.done and not self._done.wait(timeout_s):
            raise TimeoutError("the entry is not durable yet")
        if self.error is not None:
            raise self.error
        return self.offset

    def complete(self, offset: int, error: Exception | None = None) -> None:
        """Store the entry's offset or the error of its write, and wake `wait`. The writer's thread calls this."""
        self.offset = offset
        self.error = error
        self._done.set()


class AsyncCwalWriter:
    """A `CwalWriter` with its own thread. Any thread may call `append`."""

    def __init__(
        self, fs: Filesystem, paths: Sequence[str], options: CwalOptions | None = None
    ) -> None:
        """Open as `CwalWriter` does. Each write ends with a sync, whatever `sync_every` says."""
        self._writer = CwalWriter(fs, paths, replace(options or CwalOptions(), sync_every=0))
        self._changed = threading.Condition()
        """Guards the attributes below, and wakes the thread for a new entry or for `close`."""
        self._queue: deque[tuple[CwalHandle, Buffer]] = deque()
        self._queued_bytes = 0
        """The size of the entries in the queue, and of those that the thread is writing."""
        self._closing = False
        self._failure: Exception | None = None
        """The error that has ended all writing. Each later `append` raises it."""
        self._thread = threading.Thread(target=self._run, name="cwal", daemon=True)
        # While Python exits, no thread can start. `append` then refuses every entry.
        if not is_finalizing():
            self._thread.start()
            # Python does not wait for a daemon thread, so have its exit wait until the queue is written.
            settle_at_exit(self)

    @property
    def writer(self) -> CwalWriter:
        """The writer itself, with its counters and lost copies."""
        return self._writer

    def append(self, data: Buffer) -> CwalHandle:
        """Queue an entry and return at once.

        Raises CwalError for empty data, DiskFullError if too much is waiting, ClosedLogError, and the
        writer's error. Then nothing is queued.
        """
        data = as_bytes("data", data)
        if not data:
            raise CwalError(
                "cannot write an empty entry: its twelve zero bytes would look like a hole in the file"
            )
        if is_finalizing():
            raise ClosedLogError(_EXITING)
        size = entry_size(len(data))
        with self._changed:
            if self._failure is not None:
                raise self._failure
            if self._closing:
                raise ClosedLogError("the writer is closed")
            # An empty queue accepts an entry of any size.
            if self._queued_bytes and self._queued_bytes + size > QUEUED_BYTES_MAX:
                raise DiskFullError(f"{self._queued_bytes} bytes are already waiting for the disk")
            handle = CwalHandle()
            self._queue.append((handle, data))
            self._queued_bytes += size
            self._changed.notify()
        return handle

    def close(self) -> None:
        """Write and sync what is queued, then close. Errors are in the handles, not raised here."""
        # While Python exits, the thread cannot run, so waiting for it is useless.
        if not is_finalizing():
            with self._changed:
                self._closing = True
                self._changed.notify()
            self._thread.join()
        # The thread syncs after every write, so it is enough to close the files.
        self._writer.abort()

    def is_settled(self) -> bool:
        """Tell whether the thread has nothing left to write. `wal.shutdown` waits for this when Python exits."""
        return not self._queued_bytes or self._failure is not None

    def _run(self) -> None:
        """Write the queued entries in groups, until the writer is closed and the queue is empty."""
        while True:
            with self._changed:
                while not self._queue and not self._closing:
                    self._changed.wait()
                count = min(len(self._queue), ENTRIES_PER_WRITE_MAX)
                taken = [self._queue.popleft() for _ in range(count)]
            if not taken:
                return
            self._perform(taken)

    def _perform(self, taken: Sequence[tuple[CwalHandle, Buffer]]) -> None:
        """Write and sync entries, and complete their handles.

        A full disk fails only these entries. Any other error also fails all later ones.
        """
        offsets = self._offsets(taken)
        failure: Exception | None = None
        try:
            self._writer.append_all([data for _, data in taken])
            self._writer.sync()
        except (WalError, OSError) as error:
            failure = error
        still_queued: list[CwalHandle] = []
        with self._changed:
            self._queued_bytes -= sum(entry_size(len(data)) for _, data in taken)
            if failure is not None and not isinstance(failure, DiskFullError):
                self._failure = failure
                still_queued = [handle for handle, _ in self._queue]
                self._queue.clear()
        for (handle, _), offset in zip(taken, offsets, strict=True):
            handle.complete(offset, failure)
        for handle in still_queued:
            # These entries were never written, so they have no offset.
            handle.complete(-1, failure)

    def _offsets(self, taken: Sequence[tuple[CwalHandle, Buffer]]) -> list[int]:
        """Return the file offset that each of the entries in `taken` will get. Call this before writing them.

        In overwrite mode, the offset returns to 0 after every `overwrite_every` entries.
        """
        offsets = []
        offset = self._writer.offset
        entry_count = self._writer.entries
        overwrite_every = self._writer.overwrite_every
        for _, data in taken:
            offsets.append(offset)
            entry_count += 1
            offset += entry_size(len(data))
            if overwrite_every and entry_count % overwrite_every == 0:
                offset = 0
        return offsets
