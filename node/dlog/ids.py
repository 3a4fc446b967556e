"""Unique numbers without a consensus: the sparse counter and Snowflake ids (the DLog document, §4).

`raftdeck bench ids` measures what the document claims for them. No class here is thread-safe.

Only that benchmark uses the sparse counter, because its file alone cannot reveal that it is an older copy.
"""

import fcntl
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final, Literal, NamedTuple, Protocol, get_args

from wal.common.system.files import punch_hole
from wal.common.system.sync import datasync, sync_path

Variant = Literal["append", "hole", "ticket"]
VARIANTS: Final[tuple[Variant, ...]] = get_args(Variant)
SIZE_MAX: Final = (1 << 44) - 4096
"""The largest file of ext4. At the document's 4 million ids a second, it is full after 51 days."""
EPOCH_MS: Final = 1_767_225_600_000
"""Snowflake time begins on 1 January 2026."""
_PAGE: Final = 4096
_WRITE_BYTES_MAX: Final = 1 << 24


class IdError(Exception):
    """No more ids can be given, because they might not be unique."""


class SparseCounter:
    """A counter whose value is the size of a file. A crash skips numbers, but never repeats one.

    append   writes zero bytes, as the document says. They are no hole: a billion takes a gigabyte
    hole     extends the file with ftruncate, which takes no block
    ticket   appends, and frees the blocks behind. Several processes may use it at the same time
    """

    def __init__(
        self,
        path: Path,
        variant: Variant = "hole",
        *,
        block: int = 4096,
        at_least: int = 0,
        limit: int = SIZE_MAX,
    ) -> None:
        """Open or create the file. One sync reserves `block` numbers. All numbers are below `limit`.

        `at_least` is a value of `reserved` that was kept in another place. A smaller file is an older copy.
        Raises `IdError` for that, or if the file is in use. Raises OSError.
        """
        if variant not in VARIANTS or not 1 <= block <= _WRITE_BYTES_MAX:
            raise ValueError(
                f"variant must be one of {VARIANTS}, and block must be from 1 to {_WRITE_BYTES_MAX}"
            )
        self._path = path
        self._variant = variant
        self._block = block
        self._limit = limit
        self._failure = ""
        """Why the file cannot grow any more; empty while it can."""
        self._file = path.open("ab", buffering=0)
        try:
            self.reserved = self._claim(at_least)
            """The durable size. All numbers that this object has given are below it."""
        except BaseException:
            self._file.close()
            raise
        self._next = self.reserved
        """The next number to give out. An earlier process may have used any number below `reserved`."""

    def _claim(self, at_least: int) -> int:
        """Lock the file, and return its size. Raises `IdError` if it is in use, or smaller than `at_least`."""
        try:
            # Several processes may share a "ticket" counter. The other variants need the file for themselves.
            mode = fcntl.LOCK_SH if self._variant == "ticket" else fcntl.LOCK_EX
            fcntl.flock(self._file, mode | fcntl.LOCK_NB)
        except BlockingIOError:
            raise IdError(
                f"{self._path}: the counter is in use; only tickets can be shared"
            ) from None
        # The file may be new. Make its name durable, or a crash could restart the counter at 0.
        sync_path(self._path.parent)
        size = os.fstat(self._file.fileno()).st_size
        if size < at_least:
            raise IdError(
                f"{self._path}: the counter is at {size}, but it had reached {at_least}; this is"
                " an older copy. Restore the newest one"
            )
        return size

    def close(self) -> None:
        """Close the file. The rest of the block is skipped."""
        self._failure = "the counter is closed"
        self._file.close()

    def take(self, count: int = 1) -> range:
        """Return `count` consecutive unused numbers. Raises `IdError`.

        If too few are reserved, skip them and reserve a new block on disk. The block is shortened to end at the limit,
        but always has room for `count` numbers. If even those would pass the limit, the call fails.
        """
        if count < 1:
            raise ValueError("count must be at least 1")
        if self._next + count > self.reserved:
            self._grow(max(count, min(self._block, self._limit - self.reserved)))
        self._next += count
        return range(self._next - count, self._next)

    def raise_to(self, value: int) -> None:
        """Make `reserved` at least `value`, durably. Use the variant "hole" for this. Raises `IdError`."""
        if value > self.reserved:
            self._grow(value - self.reserved)

    def _grow(self, count: int) -> None:
        """Durably reserve `count` more numbers by growing the file, and continue with the first of them.

        Raises `IdError` at the limit or after an I/O error. Such an error is permanent, because after a failed
        fsync a second one may report success although the data is lost.
        """
        if not self._failure and self.reserved + count <= self._limit:
            try:
                end = self._extend(count)
                datasync(self._file.fileno())
            except OSError as error:
                self._failure = error.strerror or str(error)
            else:
                # Check the limit again, because with "ticket" other processes may have grown the file too.
                if end <= self._limit:
                    self._next = end - count
                    self.reserved = end
                    return
        raise IdError(f"{self._path}: {self._failure or f'its limit of {self._limit} is reached'}")

    def _extend(self, count: int) -> int:
        """Make the file `count` bytes longer, without a sync. Return the end of the new bytes."""
        if self._variant == "hole":
            return self._file.truncate(self.reserved + count)
        if count > _WRITE_BYTES_MAX:
            raise ValueError(f"count: this variant takes at most {_WRITE_BYTES_MAX} at once")
        if self._file.write(bytes(count)) != count:
            raise OSError("the disk is full")
        end = self._file.tell()  # with O_APPEND, this is a fetch-and-add of the kernel
        # When the write crosses a page boundary, free the disk blocks of all full pages. Only the size matters.
        if self._variant == "ticket" and end // _PAGE > (end - count) // _PAGE:
            punch_hole(self._file.fileno(), 0, end - end % _PAGE)
        return end


class Mark(Protocol):
    """A durable number that only grows."""

    reserved: int

    def raise_to(self, value: int) -> None:
        """Make `reserved` at least `value`, durably. Raises `IdError`."""


class Layout(NamedTuple):
    """The bits of an id, below its 41 bits of milliseconds."""

    worker_bits: int = 10
    sequence_bits: int = 12

    def pack(self, time_ms: int, worker: int, sequence: int) -> int:
        """Make an id. The time counts from `EPOCH_MS`."""
        return (time_ms << self.worker_bits | worker) << self.sequence_bits | sequence

    def unpack(self, number: int) -> tuple[int, int, int]:
        """Return the arguments of `pack`."""
        rest, sequence = divmod(number, 1 << self.sequence_bits)
        return *divmod(rest, 1 << self.worker_bits), sequence


TWITTER: Final = Layout()
DOCUMENT: Final = Layout(sequence_bits=13)
"""It has 64 bits. So its ids become negative in Java, Arrow and Parquet after 35 years."""


class Snowflake:
    """Ids that always grow, also if the clock steps back across a restart.

    Every id has a time below a durable mark, and a restart begins at that mark, as in TiKV's oracle.
    """

    def __init__(
        self, worker: int, mark: Mark, wall_ms: Callable[[], int], window_ms: int = 1_000
    ) -> None:
        """Create the generator for the number `worker`, which no other running generator may use.

        `mark` stores the durable time. Each write sets it `window_ms` ahead, so one write serves that long.
        """
        if not 0 <= worker < 1 << TWITTER.worker_bits or window_ms < 1:
            raise ValueError("the worker must be from 0 to 1023, and the window at least 1 ms")
        self._worker = worker
        self._mark = mark
        self._wall_ms = wall_ms
        self._window_ms = window_ms
        self._time_ms = mark.reserved
        """The time in the latest id. It begins at the durable mark, above every id of an earlier process."""
        self._sequence = 0

    def take(self, count: int = 1) -> range:
        """Return 1 to 4,096 consecutive ids. Raises `IdError`.

        If the current millisecond has too few sequence numbers left, use the next millisecond without waiting for
        it.
        """
        per_ms = 1 << TWITTER.sequence_bits
        if not 1 <= count <= per_ms:
            raise ValueError(f"count must be from 1 to {per_ms}")
        is_full = self._sequence + count > per_ms
        earliest_ms = self._time_ms + 1 if is_full else self._time_ms
        time_ms = max(self._wall_ms() - EPOCH_MS, earliest_ms)
        # An id has 41 bits for the time.
        if time_ms >> 41:
            raise IdError("the clock is beyond the year 2095; correct the clock")
        # Store a later time before using this one, so that a restart begins above every id that was given out.
        if time_ms >= self._mark.reserved:
            self._mark.raise_to(time_ms + self._window_ms)
        if time_ms > self._time_ms:
            self._time_ms = time_ms
            self._sequence = 0
        first = TWITTER.pack(time_ms, self._worker, self._sequence)
        self._sequence += count
        return range(first, first + count)


def document_id(worker: int, counter: SparseCounter, wall_ms: int) -> int:
    """Make an id as the document does (§4.2). Use it only to show why that is wrong.

    The sequence is durable, and the time is not. So ids fall when the sequence wraps, and they repeat when
    the clock steps back.
    """
    sequence = counter.take().start % (1 << DOCUMENT.sequence_bits)
    return DOCUMENT.pack(wall_ms - EPOCH_MS, worker, sequence)
