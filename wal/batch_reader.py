"""Finds and reads the batches of an `open_wal` log.

It reads the segments through files of its own and takes no lock. A concurrent trim may recycle such a file, so a
failed read is damage only if the wanted record is still live afterwards.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Final, NamedTuple

from wal.errors import CorruptLogError
from wal.filesystem import ReadFilesystem
from wal.frame import Kind, split_batch_body
from wal.reader import Frame, Stop, read_frames
from wal.segment import number_of_position, offset_of_position, position_at, segment_name

_CHUNK_BYTES: Final = 64 << 10
"""Small, because a queue often reads a single record."""


class Batch(NamedTuple):
    """The records of one append."""

    base_index: int
    position: int
    records: list[memoryview]


class BatchReader:
    """Reads batches by index. Any thread may use it."""

    def __init__(
        self,
        fs: ReadFilesystem,
        directory: str,
        span_of: Callable[[int], tuple[int, int]],
        trimmed: Callable[[], int],
    ) -> None:
        """`span_of` returns base index and position of a batch shortly before an index."""
        self._fs, self._directory, self._span_of, self._trimmed = fs, directory, span_of, trimmed
        self._recent = Batch(0, 0, [])
        """The next read often starts in this batch, or right behind it."""

    def read_from(self, index: int) -> Iterator[Batch]:
        """Yield the batch with a record, and some that follow it; nothing if the record is trimmed."""
        recent = self._recent
        if 0 <= index - recent.base_index < len(recent.records):
            yield recent
            return
        base, position = self._span_of(index)
        if base < recent.base_index <= index:
            position = recent.position
        wanted, stop = index, Stop()
        for frame in self._frames(position, stop):
            _, _, count, _, base, _ = frame.fields
            if base > index:
                break
            if (
                base + count > index and frame.body
            ):  # a batch without a body stands for lost records
                index = base + count
                self._recent = recent = Batch(
                    base, frame.position, split_batch_body(count, frame.body)
                )
                yield recent
        if index == wanted and index > self._trimmed():
            end = position_at(number_of_position(position), stop.offset)
            reason = f"record {index} cannot be read: {stop.reason}"
            raise CorruptLogError(self._directory, end, reason, cause=stop.cause)

    def drop_records(self) -> None:
        """Free the memory of the batch that was read last."""
        self._recent = self._recent._replace(records=[])

    def _frames(self, position: int, stop: Stop) -> Iterator[Frame]:
        """Yield the batches from a position to the end of its segment, if that still exists."""
        number, start = number_of_position(position), offset_of_position(position)
        path = f"{self._directory}/{segment_name(number)}"
        with suppress(FileNotFoundError), closing(self._fs.open_read(path)) as file:
            for frame in read_frames(file, number, stop, start=start, chunk_bytes=_CHUNK_BYTES):
                kind, _, _, _, _, _ = frame.fields
                if kind == Kind.BATCH:
                    yield frame
