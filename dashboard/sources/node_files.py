"""Reads details of a node that are not in frames: its segments, threads and last log lines.

It reads about twice a second in a thread, and only while a page shows them. It changes nothing. If the log
grows, only the new frames are read.
"""

from __future__ import annotations

import os
from collections import defaultdict, deque
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from cluster.common.names import NUMBERED
from cluster.emulator.status.frames import ClusterFrame
from cluster.operate.wal_entries import Commits, Decoded, Outline, take_status
from cluster.operate.wal_table import shown
from dashboard.presenter.pages.node import NodeFiles, ThreadTime
from dashboard.presenter.pages.wal import FrameSight, WalSight
from node.kv.actions import Action
from node.system.machine import thread_name
from wal.errors import OtherFormatError
from wal.filesystem import OsFilesystem, ReadFile
from wal.reader import Stop, read_frames
from wal.recovery import segment_numbers
from wal.segment import position_at, segment_name
from wal.tools.survey import Sight

FRAMES_KEPT: Final = 400
"""Frames in the scrollable list. 640 bytes of each are kept."""
CONTENT_BYTES: Final = 640
ENTRIES_KEPT: Final = 4
"""Entries that the list shows of each frame. `raftdeck wal tail` shows all."""
TAIL_BYTES: Final = 4096
LOG_BYTES: Final = 8192
LOG_LINES: Final = 8
FILES_MAX: Final = 10


@dataclass(slots=True)
class Microscope:
    """Follows the newest segment of one node's log. For one thread."""

    node: int
    data_dir: Path
    _segment: int = 0
    _offset: int = 0
    _uid: int | None = None
    _total: int = 0
    _frames: deque[FrameSight] = field(default_factory=lambda: deque(maxlen=FRAMES_KEPT))
    _outline: Outline = field(default_factory=lambda: Outline("wal", defaultdict(Commits)))

    @property
    def directory(self) -> str:
        """The log's directory."""
        return f"{self.data_dir}/{NUMBERED(self.node)}/wal"

    def look(self, status: ClusterFrame | None = None) -> WalSight:
        """Read what is new. `status` tells the fates. This never raises for an error of the disk or the log."""
        filesystem = OsFilesystem()
        try:
            numbers = segment_numbers(filesystem, self.directory)
            if not numbers:
                return self._failed("there is no segment yet")
            if len(numbers) > 1 and not self._begun(filesystem, numbers[-1]):
                numbers.pop()  # it is prepared, and nothing is written to it yet
            if numbers[-1] != self._segment:
                self._segment, self._offset, self._uid, self._total = numbers[-1], 0, None, 0
                self._frames.clear()
                self._outline = Outline(self.directory, self._outline.evidence)
            path = f"{self.directory}/{segment_name(self._segment)}"
            with closing(filesystem.open_read(path)) as file:
                return self._read(file, status)
        except OtherFormatError as error:
            return self._failed(str(error))
        except OSError as error:
            return self._failed(f"{self.directory}: {error.strerror}")

    def _begun(self, filesystem: OsFilesystem, number: int) -> bool:
        """Tell whether the first frame of this use of a segment exists, which names the segment."""
        with closing(filesystem.open_read(f"{self.directory}/{segment_name(number)}")) as file:
            first = next(read_frames(file, number, Stop()), None)
        return first is not None and first.begins_segment(number)

    def _read(self, file: ReadFile, status: ClusterFrame | None) -> WalSight:
        stop, outline, added = Stop(self._offset), self._outline, deque[Sight](maxlen=FRAMES_KEPT)
        head = _reported_head(status, self.node)
        for frame in read_frames(file, self._segment, stop, start=self._offset, uid=self._uid):
            if frame.position == head:
                break  # the status knows nothing about the frames from here on
            self._uid = frame.uid
            self._total += 1
            added.append(Sight.of(frame))
            outline.take(added[-1])
        self._offset = stop.offset
        self._frames.extend(_kept(sight, outline) for sight in added)
        if status is not None:
            take_status(outline.evidence, status)
            outline.take_durable(status, self.node)
        tail = file.pread(TAIL_BYTES, stop.offset)
        words, torn = _tail_words(tail, stop)
        newer = read_frames(file, self._segment, Stop(), start=stop.offset, uid=self._uid)
        if any(tail) and next(newer, None) is not None:
            words, torn = "newer frames, written just now", False
        return WalSight(
            node=self.node,
            directory=self.directory,
            segment=segment_name(self._segment),
            frames=tuple(
                FrameSight(outline.explain(*kept.decoded[:2]), kept.content)
                for kept in self._frames
            ),
            end=position_at(self._segment, stop.offset),
            tail=words,
            torn=torn,
            tail_bytes=tail[:CONTENT_BYTES],
            frames_total=self._total,
        )

    def _failed(self, problem: str) -> WalSight:
        return WalSight(self.node, self.directory, "", (), 0, "", problem=problem)


def _reported_head(status: ClusterFrame | None, node: int) -> int | None:
    """Return where the log ended when the node reported it; None if that report may be old."""
    for part in status.nodes if status else ():
        if part.node == node and part.snapshot and part.fresh and part.process.state.alive:
            return part.snapshot.wal.head_position
    return None


def _kept(sight: Sight, outline: Outline) -> FrameSight:
    """Return what the page needs of a frame, without a reference to the chunk that it was read from."""
    assert sight.frame is not None
    head, body = sight.frame.head, sight.frame.body
    actions = [
        (at, Action.plain(x.kind, x.text(shown))) for at, x in outline.decode(sight, ENTRIES_KEPT)
    ]
    content = bytes(head) + bytes(body[: CONTENT_BYTES - len(head)])
    return FrameSight(Decoded(sight._replace(frame=None), actions), content)


def _tail_words(tail: bytes, stop: Stop) -> tuple[str, bool]:
    """Describe what follows the last valid frame, and whether it looks torn."""
    if not tail:
        return "the end of the file", False
    if not any(tail):
        return "zeros, prepared for the next frames", False
    if stop.ours:
        return f"TORN: an invalid frame of this segment ({stop.reason})", True
    return "old data from an earlier use of this file", False


def read_node_files(node: int, pid: int | None, data_dir: Path) -> NodeFiles:
    """Return threads, files and last log lines of a node. What cannot be read is left out."""
    directory = data_dir / NUMBERED(node)
    return NodeFiles(
        node=node,
        threads=_threads(pid) if pid else (),
        files=_files(directory),
        log=_last_lines(data_dir, node),
        directory=str(directory),
    )


def _threads(pid: int) -> tuple[ThreadTime, ...]:
    import psutil

    try:
        threads = sorted(psutil.Process(pid).threads())
    except psutil.Error:
        return ()  # the process has ended, or macOS shows its threads only to root
    return tuple(
        ThreadTime(
            thread_name(pid, number) or f"thread {number}", round((user_s + system_s) * 1000)
        )
        for number, user_s, system_s in threads
    )


def _files(directory: Path) -> tuple[tuple[str, int], ...]:
    found = []
    for top in (directory / "wal", directory):
        try:
            entries = sorted(top.iterdir())
        except OSError:
            continue
        for entry in entries:
            try:
                if entry.is_file():
                    found.append((str(entry.relative_to(directory)), entry.stat().st_size))
            except OSError:
                continue  # released meanwhile
    return tuple(found[:FILES_MAX])


def _last_lines(data_dir: Path, node: int) -> tuple[str, ...]:
    path = data_dir / NUMBERED(node) / "node.log"
    try:
        with path.open("rb") as file:
            file.seek(0, os.SEEK_END)
            file.seek(max(0, file.tell() - LOG_BYTES))
            text = file.read().decode("utf-8", "replace")
    except OSError:
        return ()
    return tuple(text.splitlines()[-LOG_LINES:])
