"""Reads single batches of an open log by their position, and keeps the files of recent segments open."""

from collections import OrderedDict
from typing import Final

from wal.checksum import crc32c
from wal.deleter import Deleter
from wal.errors import FrameError
from wal.filesystem import ReadFile, ReadFilesystem
from wal.frame import FRAME_BYTES_MIN, PREFIX_BYTES, Kind, Record, RecordHeader, decode_prefix
from wal.group_log import BatchRef
from wal.segment import number_of_position, offset_of_position, segment_name

OPEN_FILES_MAX: Final = 16
"""Segments that stay open for reading: 1 GiB of entries for slow followers, at 64 MiB each."""


class SegmentReader:
    """Reads from the segments in one directory. For one thread."""

    def __init__(self, fs: ReadFilesystem, directory: str, deleter: Deleter | None) -> None:
        """Open nothing yet. If there is a `deleter`, it closes the files of released segments."""
        self.open_files: OrderedDict[int, ReadFile] = OrderedDict()
        """Segment number → file, the least recently used first."""
        self._fs = fs
        self._directory = directory
        self._deleter = deleter

    def read(self, group: int, ref: BatchRef) -> Record:
        """Return a group's batch. Raises FrameError if it is damaged, or another record is in its place."""
        file = self._file_of(number_of_position(ref.position))
        frame = memoryview(file.pread(FRAME_BYTES_MIN + ref.size, offset_of_position(ref.position)))
        decode_prefix(frame[:FRAME_BYTES_MIN])  # checks the frame's CRC
        packed_header = frame[PREFIX_BYTES:FRAME_BYTES_MIN]
        header = RecordHeader.unpack(packed_header)
        found = (header.kind, header.group, header.term, header.base_index, header.payload_len)
        expected = (Kind.BATCH, group, ref.term, ref.base_index, ref.size)
        if found != expected:
            raise FrameError("a different record is stored at this position")
        body = frame[FRAME_BYTES_MIN:]
        computed = crc32c(body)
        if computed != header.payload_crc:
            raise FrameError("body CRC mismatch", header.payload_crc, computed)
        return Record(bytes(packed_header), body)

    def close_before(self, oldest: int) -> None:
        """Close the files of the segments before number `oldest`, which the log has dropped.

        A deleted file keeps its disk space for as long as it is open.
        """
        released = [number for number in self.open_files if number < oldest]
        for number in released:
            file = self.open_files.pop(number)
            if self._deleter:
                self._deleter.start(file)  # the last close of a deleted file can take seconds
            else:
                file.close()

    def close(self) -> None:
        """Close all files."""
        for file in self.open_files.values():
            file.close()
        self.open_files.clear()

    def _file_of(self, number: int) -> ReadFile:
        """Return the open file of a segment. If too many are open, close the least recently used."""
        file = self.open_files.get(number)
        if file is not None:
            self.open_files.move_to_end(number)
            return file
        file = self._fs.open_read(f"{self._directory}/{segment_name(number)}")
        self.open_files[number] = file
        if len(self.open_files) > OPEN_FILES_MAX:
            _, least_recent = self.open_files.popitem(last=False)
            least_recent.close()
        return file
