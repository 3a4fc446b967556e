"""Finds and reads the batches of an `open_wal` log.

It reads the segments through files of its own and takes no lock. A concurrent trim may recycle such a file, so a
failed read is damage only if the wanted record is still live afterwards.
"""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from wal.errors import CorruptLogError, FrameError
from wal.filesystem import ReadFilesystem
from wal.frame import Kind, entry_of_batch_body, split_batch_body
from wal.reader import Frame, Stop, read_frames
from wal.segment import number_of_position, offset_of_position, position_at, segment_name

_BATCH: Final = int(Kind.BATCH)
_CHUNK_BYTES: Final = 64 << 10
"""Small, because a queue often reads a single record."""
_LOOKUP_BYTES: Final = 4 << 10
"""The index is exact to 1 KiB. A frame that does not fit takes a second read."""


class Batch(NamedTuple):
    """The records of one append."""

    base_index: int
    records: list[memoryview]


_NO_BATCH: Final = Batch(0, [])


class BatchReader:
    """Reads batches by index. Any thread may use it."""

    def __init__(
        self,
        fs: ReadFilesystem,
        directory: str,
        position_before: Callable[[int], int],
        trimmed: Callable[[], int],
    ) -> None:
        """`position_before` returns the position of a batch shortly before an index.

        `trimmed` returns the index up to which the log's owner has removed the records.
        """
        self._fs = fs
        self._directory = directory
        self._position_before = position_before
        self._trimmed = trimmed
        self._recent = _NO_BATCH
        """A cache of the batch that was decoded last, because the next read often starts in it."""
        self._looked_up = range(0)
        """The indexes of the batch that `read` last fetched from the disk. A second fetch of that batch caches it."""

    def read(self, index: int) -> bytes | None:
        """Return one record; None if it is trimmed.

        If two reads in a row are in the same batch, the batch is cached. Otherwise a loop over its records would
        read and verify the whole batch for each of them.
        """
        base, records = self._recent
        if 0 <= index - base < len(records):
            return bytes(records[index - base])
        # The cache does not have the record, so read its batch from the disk.
        for frame in self._frames(index, _LOOKUP_BYTES):  # only the first frame is needed
            _, _, count, _, base, _ = frame.fields
            if count > 1 and index in self._looked_up:
                self._recent = Batch(base, split_batch_body(count, frame.body))
            self._looked_up = range(base, base + count)
            return entry_of_batch_body(count, frame.body, index - base)
        return None

    def read_from(self, index: int) -> Iterator[Batch]:
        """Yield the batch that contains `index`, and some that follow it; nothing if that record is trimmed."""
        recent = self._recent
        if 0 <= index - recent.base_index < len(recent.records):
            yield recent
            return
        for frame in self._frames(index, _CHUNK_BYTES):
            _, _, count, _, base, _ = frame.fields
            batch = Batch(base, split_batch_body(count, frame.body))
            self._recent = batch
            yield batch

    def drop_records(self) -> None:
        """Free the memory of the batch that was read last."""
        self._recent = _NO_BATCH

    def _frames(self, index: int, chunk_bytes: int) -> Iterator[Frame]:
        """Yield the batch that contains `index`, and those that follow it in its segment without a gap.

        If that batch cannot be read, raise CorruptLogError, unless the record was trimmed meanwhile.
        """
        # The log's index knows only some batches. So start a little earlier, and skip the batches before `index`.
        position = self._position_before(index)
        number = number_of_position(position)
        start = offset_of_position(position)
        next_index = index
        stop = Stop()
        file = None
        try:
            file = self._fs.open_read(f"{self._directory}/{segment_name(number)}")
            for frame in read_frames(file, number, stop, start=start, chunk_bytes=chunk_bytes):
                kind, _, count, _, base, size = frame.fields
                # A batch without a body is a placeholder for records that a repair has lost.
                has_records = kind == _BATCH and size > 0
                if not has_records or base + count <= next_index:
                    continue
                # The frames that were read so far do not reach this batch, so there is a gap.
                if base > next_index:
                    break
                next_index = base + count
                yield frame
        except FileNotFoundError:
            stop.cause = FrameError("its segment is missing")
        finally:
            if file is not None:
                file.close()
        found_nothing = next_index == index
        if found_nothing and index > self._trimmed():
            reason = f"record {index} cannot be read: {stop.reason}"
            end = position_at(number, stop.offset)
            raise CorruptLogError(self._directory, end, reason, cause=stop.cause)
