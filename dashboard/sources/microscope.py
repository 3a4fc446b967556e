"""Reads one node's log for the WAL page. The files give the bytes, and one status tells what is durable and committed.

Here, a frame is a record of the WAL file. A window is the part of one segment that the page lists, and a
`WalSight` is what the page shows of it. The sought entry is the one that the user has asked to go to. The evidence
is what is known about the committed entries of each Raft group.
"""

from collections import defaultdict
from contextlib import closing
from pathlib import Path
from typing import Final

from cluster.common.names import NUMBERED
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.operate.wal_entries import Commits, Outline, take_status
from cluster.operate.wal_owner import ask_effects, recorded_end, stored_end
from dashboard.presenter.pages.wal import Tail, WalSight
from dashboard.presenter.view import Sought
from dashboard.sources.segment_window import CONTENT_BYTES, Limits, SegmentWindow, sought_entries
from node.status.metrics import WalSnapshot
from wal.errors import OtherFormatError
from wal.filesystem import OsFilesystem, ReadFile
from wal.reader import Stop, read_frames
from wal.recovery import segment_numbers
from wal.segment import number_of_position, position_at, segment_name
from wal.tools.survey import walk_segment

TAIL_BYTES: Final = 4096
ASKED_GROUPS_MAX: Final = 8
"""The nodes are asked what the listed entries did for at most this many Raft groups, the newest first."""


class Microscope:
    """Follows the newest frames of a log, or stays at a place in it. For one thread."""

    def __init__(self, node: int, data_dir: Path) -> None:
        self._node = node
        self._data_dir = data_dir
        self._directory = f"{data_dir}/{NUMBERED(node)}/wal"
        self._evidence = defaultdict[int, Commits](Commits)
        self._sought: Sought | None = None
        self._window: SegmentWindow | None = None

    def read(
        self,
        status: ClusterFrame | None = None,
        sought: Sought | None = None,
        *,
        is_held: bool = False,
    ) -> WalSight:
        """Read the log, and return what the page shows: the newest frames, or those around the `sought` entry.

        With `is_held`, the user has scrolled back, so the list stays as it is. An error of the disk or the log is
        returned in `problem`, and not raised.
        """
        try:
            if numbers := segment_numbers(OsFilesystem(), self._directory):
                return self._read_segments(status, numbers, sought, is_held=is_held)
            problem = "there is no segment yet"
        except OtherFormatError as error:
            problem = str(error)
        except OSError as error:
            problem = f"{self._directory}: {error.strerror}"
        return WalSight(self._node, "", (), 0, problem=problem)

    def _read_segments(
        self,
        status: ClusterFrame | None,
        numbers: list[int],
        sought: Sought | None,
        *,
        is_held: bool,
    ) -> WalSight:
        """Choose the segment to show, read its new frames, and describe it. `numbers` are the log's segments."""
        node = (
            next((node_frame for node_frame in status.nodes if node_frame.node == self._node), None)
            if status
            else None
        )
        limits = _limits(node, self._directory)
        if sought != self._sought:
            self._window = self._locate(sought, numbers) if sought else None
            self._sought = sought
            is_held = False
        window = self._window
        # Follow the newest segment, unless the user has scrolled back or the window is at the sought entry.
        if window is None or not (is_held or window.is_placed):
            number = self._newest(numbers, limits.head)
            if window is None or window.number != number:
                window = self._open(number)
                is_held = False
        if window.number not in numbers:
            return self._sight(window, status, node, Tail("this segment has been released since"))
        with closing(OsFilesystem().open_read(self._path(window.number))) as file:
            # Listed frames were overwritten or damaged, so read the segment again.
            if not window.is_unchanged(file):
                window = self._open(window.number, window.found or 0)
                is_held = False
            # A window at the sought entry stops by itself, so it may advance even while held.
            if window.is_placed or not is_held:
                window.advance(file, limits)
            return self._sight(window, status, node, _tail(window, file, limits, _reported(node)))

    def _open(self, number: int, start: int = 0) -> SegmentWindow:
        """Begin a new window on a segment, which searches for the sought entry from the position `start`."""
        self._window = SegmentWindow(self._directory, number, self._evidence, self._sought, start)
        return self._window

    def _path(self, number: int) -> str:
        """Return the path of a segment file."""
        return f"{self._directory}/{segment_name(number)}"

    def _newest(self, numbers: list[int], head: int | None) -> int:
        """Return the number of the segment that is being written. `head` is the write position, if it is known."""
        if head is not None and number_of_position(head) in numbers:
            return number_of_position(head)
        # The last file may only be prepared for later. It is in use if it begins with a frame of its own.
        with closing(OsFilesystem().open_read(self._path(numbers[-1]))) as file:
            first = next(read_frames(file, numbers[-1], Stop()), None)
        has_begun = first is not None and first.begins_segment(numbers[-1])
        return numbers[-1] if has_begun or len(numbers) == 1 else numbers[-2]

    def _locate(self, sought: Sought, numbers: list[int]) -> SegmentWindow | None:
        """Return a window for the newest frame with the sought entry, searching all segments; None if there is none."""
        decoder = Outline(self._directory, defaultdict(Commits))
        for number in reversed(numbers):
            sights = walk_segment(OsFilesystem(), self._directory, position_at(number, 0))
            found = (sight.position for sight in sights if sought_entries(sight, sought, decoder))
            if position := max(found, default=0):
                return SegmentWindow(self._directory, number, self._evidence, sought, position)
        return None

    def _sight(
        self, window: SegmentWindow, status: ClusterFrame | None, node: NodeFrame | None, tail: Tail
    ) -> WalSight:
        """Return what the page shows of a window. `status` tells which entries are committed and durable."""
        if status is not None:
            take_status(self._evidence, status)
            ask_effects(self._evidence, self._data_dir, status, window.groups()[:ASKED_GROUPS_MAX])
            window.outline.take_durable(node)
        return WalSight(
            node=self._node,
            segment=segment_name(window.number),
            frames=window.frames(),
            end=window.end,
            tail=tail,
            frames_total=window.total,
            reported=_reported(node),
            damage=window.damage,
            sought=self._sought,
            found=window.found,
        )


def _reported(node: NodeFrame | None) -> WalSnapshot | None:
    """Return the WAL metrics from a node's status; None if the node has not answered lately."""
    return node.snapshot.wal if node and node.snapshot and node.fresh else None


def _limits(node: NodeFrame | None, directory: str) -> Limits:
    """Return how far a node's log is written and durable: from its status, or without one from its files."""
    if node is None or node.snapshot is None or not node.process.state.alive:
        is_starting = node is not None and node.process.state.alive
        return Limits(durable=recorded_end(directory), is_written=is_starting)
    wal = node.snapshot.wal
    head = wal.head_position if node.fresh else None
    return Limits(head, stored_end(node), wal.durable_position, is_written=True)


def _tail(window: SegmentWindow, file: ReadFile, limits: Limits, wal: WalSnapshot | None) -> Tail:
    """Describe the bytes after the last listed frame: more frames, unused space, a write in progress, or damage."""
    offset = window.stop.offset
    end = window.end
    content = file.pread(TAIL_BYTES, offset)
    stop = Stop()
    if next(read_frames(file, window.number, stop, start=offset, uid=window.uid), None):
        return Tail("newer frames")
    # `stop.ours`: the bytes begin like a frame of this segment. Other bytes may be frames that a lying disk has not
    # stored yet, so they are damage only before `stored_end`.
    valid_end = limits.durable if stop.ours else limits.stored_end
    if end < valid_end < position_at(window.number + 1, 0):
        words = f"DAMAGED: the node has made more durable ({stop.reason})"
        return Tail(words, is_bad=True, content=content[:CONTENT_BYTES])
    if wal is not None and wal.unsynced_bytes and end < wal.head_position:
        return Tail("frames that the node keeps in memory until it syncs (--power-loss)")
    if not content:
        return Tail("the end of the file")
    if not any(content):
        return Tail("zeros, prepared for the next frames")
    if not stop.ours:
        return Tail("old data from an earlier use of this file")
    if limits.is_written and window.damage is None:
        return Tail("a frame that is being written just now")
    words = f"an invalid frame of this segment ({stop.reason})"
    return Tail(
        words if window.damage else f"TORN: {words}", is_bad=True, content=content[:CONTENT_BYTES]
    )
