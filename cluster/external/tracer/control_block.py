"""A small file that the tracer and its owner both map: the tracer's figures and doubt, and the owner's wishes.

Each field has one writer, and is one aligned word, so neither side ever waits for the other. A doubt is kept here,
and not in the journal, because a full disk cannot refuse a store into this file.
"""

import mmap
import os
from enum import IntEnum
from pathlib import Path
from typing import Final, NamedTuple

from cluster.external.tracer.untested import Gap, Untested

RECENT_SYNCS: Final = 1024
"""So many durations are kept: a tenth of a second of the fastest disk."""
ASK_FAULTS: Final = 1
ASK_TIME: Final = 2
"""The owner emulates a disk."""
_TEXT_BYTES: Final = 1024


class DoubtError(Exception):
    """What the program has synced is unknown, so a power cut could blame it wrongly. The text says why."""


class Figures(NamedTuple):
    """What a program has done with its disk, since the `Disk` was made."""

    operations: int
    """Writes, syncs and changes of names."""
    writes: int
    """Successful writes."""
    written_bytes: int
    """Their bytes."""
    syncs: int
    """Successful syncs, with synchronous writes."""
    sync_ns: int
    """Their total time, with the delays of faults."""
    synced_bytes: int
    """Written bytes that they made durable."""
    unsynced_bytes: int
    """Written bytes that a cut could lose now."""
    unsynced_names: int
    """Changes of names that a cut could lose now, in the ext4-like model."""
    written_back: int
    """Changes that count as durable without a sync, because of a bound or because no undo exists."""
    mapped_files: int
    """Shared, writable mappings that were made. Stores through them are found only in the mode "mapped"."""
    oldest_ns: int
    """When the oldest unfinished operation began (monotonic); 0: there is none."""
    recent_sync_ns: tuple[int, ...]
    """The durations of the last `RECENT_SYNCS` syncs, oldest first."""
    doubt: str
    """Why a cut would raise `DoubtError`; empty if it would not."""
    refused_call: str = ""
    """The first call of AIO or io_uring that got `ENOSYS`. A program that ends with an error may have needed it."""
    untested: tuple[Gap, ...] = ()
    """One for each reason why changes count as stored without a sync, mappings included."""
    outside: str = ""
    """The first file outside the directory that an earlier life wrote and this one has read: data that no cut reaches."""


class Word(IntEnum):
    """The place of each field. The figures come first, in their order."""

    OPERATIONS = 0
    WRITES = 1
    WRITTEN_BYTES = 2
    SYNCS = 3
    SYNC_NS = 4
    SYNCED_BYTES = 5
    UNSYNCED_BYTES = 6
    UNSYNCED_NAMES = 7
    WRITTEN_BACK = 8
    MAPPED_FILES = 9
    OLDEST_NS = 10
    IS_RUNNING = 11
    ASKS = 12
    """`ASK_FAULTS` and `ASK_TIME`."""
    HAS_HOOK = 13
    RECENT = 14


_REFUSED_AT: Final = 8 * (Word.RECENT + RECENT_SYNCS)
_UNTESTED_AT: Final = {why: _REFUSED_AT + n * _TEXT_BYTES for n, why in enumerate(Untested, 1)}
_OUTSIDE_AT: Final = max(_UNTESTED_AT.values()) + _TEXT_BYTES
_DOUBT_AT: Final = _OUTSIDE_AT + _TEXT_BYTES


class ControlBlock:
    """The mapped file in a side directory. It is unmapped with the last reference."""

    def __init__(self, side: Path) -> None:
        descriptor = os.open(side / "panel", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            size = _DOUBT_AT + _TEXT_BYTES
            if os.fstat(descriptor).st_size != size:
                os.write(descriptor, bytes(size))
            self._bytes = mmap.mmap(descriptor, size)
        finally:
            os.close(descriptor)
        self.words = memoryview(self._bytes).cast("q")
        """Indexed by `Word`."""

    def reset(self) -> None:
        """Set every figure to zero. A doubt stays."""
        self._bytes[:_DOUBT_AT] = bytes(_DOUBT_AT)

    @property
    def doubt(self) -> str:
        """The first reason for doubt, or nothing."""
        return self._text(_DOUBT_AT)

    def cast_doubt(self, reason: str) -> None:
        """Keep a reason for doubt, unless there is one already."""
        self._keep_first(_DOUBT_AT, reason)

    def note_refused(self, call: str) -> None:
        """Keep the name of a refused call, unless there is one already."""
        self._keep_first(_REFUSED_AT, call)

    def note_untested(self, why: Untested, path: str) -> None:
        """Keep the first path for each reason."""
        self._keep_first(_UNTESTED_AT[why], path)

    def note_outside(self, path: str) -> None:
        """Keep the path of data outside the directory, unless there is one already."""
        self._keep_first(_OUTSIDE_AT, path)

    def _text(self, at: int) -> str:
        if not self._bytes[at]:
            return ""
        return self._bytes[at : at + _TEXT_BYTES].partition(b"\0")[0].decode(errors="replace")

    def _keep_first(self, at: int, text: str) -> None:
        if text and not self._bytes[at]:
            content = text.encode(errors="replace")[:_TEXT_BYTES]
            self._bytes[at + 1 : at + len(content)] = content[1:]
            self._bytes[at] = content[0]  # last, so that a reader never sees a part

    def clear(self) -> None:
        """Say that nothing is unsynced, and nothing in doubt."""
        self.words[Word.UNSYNCED_BYTES] = self.words[Word.UNSYNCED_NAMES] = 0
        self._bytes[_DOUBT_AT:] = bytes(_TEXT_BYTES)

    def clear_untested(self) -> None:
        """Forget the refused call, and why changes were not tested."""
        self._bytes[_REFUSED_AT:_DOUBT_AT] = bytes(_DOUBT_AT - _REFUSED_AT)

    def count_sync(self, duration_ns: int, size: int) -> None:
        """Count a sync that made `size` written bytes durable."""
        words = self.words
        words[Word.RECENT + words[Word.SYNCS] % RECENT_SYNCS] = duration_ns
        words[Word.SYNC_NS] += duration_ns
        words[Word.SYNCED_BYTES] += size
        words[Word.SYNCS] += 1

    def figures(self) -> Figures:
        """Return the figures now."""
        counts = self.words[: Word.IS_RUNNING].tolist()
        ring = self.words[Word.RECENT : Word.RECENT + RECENT_SYNCS].tolist()
        laps, at = divmod(counts[Word.SYNCS], RECENT_SYNCS)
        recent = ring[at:] + ring[:at] if laps else ring[:at]
        paths = {why: self._text(at) for why, at in _UNTESTED_AT.items()}
        untested = tuple(Gap(why, path) for why, path in paths.items() if path)
        texts = self.doubt, self._text(_REFUSED_AT), untested, self._text(_OUTSIDE_AT)
        return Figures._make([*counts, tuple(recent), *texts])
