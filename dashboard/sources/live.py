"""The live source: the present from the supervisor's frame stream, the past from its recording.

A thread reads the stream. It keeps the newest frames in memory, because the supervisor writes them into the
recording a little later. When the user goes back in time, older frames are read from the recording, up to
ten minutes. Without a recording there is no older past.

A frame is the status of the whole cluster at one moment. A run lasts from the cluster's start to its stop.
"""

import threading
import time
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from cluster.common.exits import CommandError
from cluster.common.files.paths import FileLock
from cluster.emulator.recording.reader import Recording
from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.messages import MessageRecord, merged
from cluster.emulator.supervisor.control import FrameStream
from dashboard.presenter.history import Sample
from dashboard.sources.messages import LiveMessages, RecordedMessages
from dashboard.sources.past import FINE_MS, open_recording, samples_of
from dashboard.sources.source import SourceKind
from node.system import cluster_time

WAIT_S: Final = 0.25
WINDOW_MS: Final = 600_000
NEWEST_MAX: Final = 80
"""Frames in memory: 8 s, which take 4 MB with eleven nodes. The recorder is at most 6 s late."""
EVENTS_MAX: Final = 2_000
SILENT_POLLS: Final = 4
"""After this many waits without a frame, check whether the supervisor still holds its lock."""
RETRY_S: Final = 1.0
"""How often to look for a recording that does not exist yet."""
NOT_RECORDED: Final = "nothing older is recorded"


class LiveSource:
    """Frames of a running cluster. Its threads replace tuples, and the screen's thread reads them."""

    def __init__(self, run_dir: Path, *, back_ms: int = WINDOW_MS) -> None:
        """Subscribe to the cluster in `run_dir`, and let the screen go back `back_ms`."""
        self.kind: SourceKind = "live"
        self.problem: str | None = None
        """See `FrameSource.problem`."""
        self._run_dir = run_dir
        self._back_ms = back_ms
        self._newest: tuple[ClusterFrame, ...] = ()
        """The newest frames of the cluster's present run, oldest first."""
        self._events: tuple[Event, ...] = ()
        self._older_events: tuple[Event, ...] = ()
        """Events from the recording, from before the first received frame."""
        self._past: deque[tuple[Sample, ...]] = deque()
        """Parts of the recorded past that wait for the screen, the newest first."""
        self._recording: Recording | None = None
        """The recording of the present run. Only the screen's thread uses it."""
        self._messages = LiveMessages(run_dir)
        self._recorded = RecordedMessages()
        self._retry_at = 0.0
        """The monotonic time of the next attempt to open the recording."""
        self._edge = NOT_RECORDED
        """Why the history ends where it does; see `edge`."""
        self._stopping = threading.Event()
        self._past_reader: threading.Thread | None = None
        self._thread = threading.Thread(target=self._work, name="frames", daemon=True)
        self._thread.start()

    # ---- the screen's thread -----------------------------------------------------------------

    @property
    def edge(self) -> str:
        """Why the user cannot go further back than the oldest kept frame."""
        span = self.span()
        if span is not None and self._back_ms and span[0] <= span[1] - self._back_ms:
            return f"this goes back ten minutes; for older data: raftdeck dash --replay {self._run_dir.name}"
        return self._edge

    def latest(self) -> ClusterFrame | None:
        """Return the newest frame; None before the first."""
        newest = self._newest
        return newest[-1] if newest else None

    def at(self, unix_ms: int) -> ClusterFrame | None:
        """Return the newest frame at or before a time: from memory, or else from the recording."""
        newest = self._newest
        index = bisect_right(newest, unix_ms, key=_time_ms)
        if index:
            return newest[index - 1]
        span = self.span()
        if span is None or unix_ms < span[0]:
            return None
        return self._query_recording(lambda recording: recording.frame_at(unix_ms), None)

    def between(self, start_ms: int, end_ms: int, step_ms: int = 0) -> Iterator[ClusterFrame]:
        """Yield the frames after `start_ms` up to `end_ms`, at least `step_ms` apart."""
        last = start_ms - step_ms
        for moment in self.moments(start_ms, end_ms):
            frame = self.at(moment) if moment >= last + step_ms else None
            if frame is not None:
                last = moment
                yield frame

    def span(self) -> tuple[int, int] | None:
        """Return the times of the oldest and the newest frame that can be shown; None before the first frame."""
        newest = self._newest
        if not newest:
            return None
        first, last = newest[0].unix_ms, newest[-1].unix_ms
        recorded = self._query_recording(lambda recording: recording.span(), None)
        if recorded is not None:
            first = min(first, max(recorded[0], last - self._back_ms))
        return first, last

    def moments(self, start_ms: int, end_ms: int) -> Sequence[int]:
        """Return the times of the frames after `start_ms` up to `end_ms`: the recorded ones, then those in memory."""
        newest = self._newest
        found = [frame.unix_ms for frame in newest if start_ms < frame.unix_ms <= end_ms]
        span = self.span()
        if span is None or start_ms >= newest[0].unix_ms:
            return found
        # The part of the range that is before the frames in memory. Its start is exclusive, hence the first -1.
        older = (max(start_ms, span[0] - 1), min(end_ms, newest[0].unix_ms - 1))
        nothing: list[int] = []
        return [
            *self._query_recording(lambda recording: recording.moments(*older), nothing),
            *found,
        ]

    def events(self) -> Sequence[Event]:
        """Return every known event, oldest first."""
        return (*self._older_events, *self._events)

    def messages(self, unix_ms: int | None = None, *, group: int = 0) -> Sequence[MessageRecord]:
        """Return the newest messages between the nodes. With `unix_ms`, add the recorded ones from before that time.

        `group` is the Raft group on the screen. Older messages of other groups may be missing.
        """
        latest = self.latest()
        fresh = self._messages.take(latest.supervisor_pid if latest else 0, group)
        if unix_ms is None:
            return fresh
        nothing: Sequence[MessageRecord] = ()
        older = self._query_recording(
            lambda recording: self._recorded.before(recording, unix_ms), nothing
        )
        if older:  # a negative number marks a gap in the live records, which the recording fills
            fresh = [record for record in fresh if record.sequence >= 0]
        return merged(older, fresh)

    def take_past(self) -> Sequence[Sample]:
        """Return the chart samples that were read from the recording since the last call, oldest first."""
        samples: tuple[Sample, ...] = ()
        while self._past:
            samples = self._past.popleft() + samples
        return samples

    def close(self) -> None:
        """End the subscription, wait for the reading threads, and close the recording."""
        self._stopping.set()
        self._messages.close()
        self._thread.join()
        if self._past_reader is not None:
            self._past_reader.join()
        self._forget_recording()

    def _query_recording[T](self, question: Callable[[Recording], T], otherwise: T) -> T:
        """Return `question(recording)` for the present run, or `otherwise` if its recording is missing or unreadable.

        This opens the recording when needed, at most once in `RETRY_S`, and notes the reason for `edge`.
        """
        latest = self.latest()
        if latest is None or not self._back_ms:
            return otherwise
        recording = self._recording
        if recording is not None and recording.header.supervisor_pid != latest.supervisor_pid:
            self._forget_recording()
        try:
            if self._recording is None and time.monotonic() >= self._retry_at:
                self._retry_at = time.monotonic() + RETRY_S
                self._recording = open_recording(self._run_dir, latest)
                self._edge = "the recording begins here" if self._recording else NOT_RECORDED
            return otherwise if self._recording is None else question(self._recording)
        except CommandError as error:
            self._edge = f"the recording cannot be read: {error}"
            self._forget_recording()
            return otherwise

    def _forget_recording(self) -> None:
        """Close the recording, if one is open."""
        recording = self._recording
        self._recording = None
        if recording is not None:
            recording.close()

    # ---- the threads -------------------------------------------------------------------------

    def _work(self) -> None:
        """Receive frames until `close`. Set `problem` if they stop and the supervisor has released its lock."""
        stream = FrameStream(self._run_dir)
        silent_polls = 0
        try:
            while not self._stopping.is_set():
                frame = stream.newest(WAIT_S)
                if frame is not None:
                    self._take(frame)
                    silent_polls = 0
                    continue
                silent_polls += 1
                if silent_polls >= SILENT_POLLS and not FileLock.is_held(self._run_dir):
                    self.problem = "the supervisor is gone: the cluster is down"
        finally:
            stream.close()

    def _take(self, frame: ClusterFrame) -> None:
        """Store a received frame and its new events. A frame from another supervisor begins a new run."""
        latest = self.latest()
        if latest is None or latest.supervisor_pid != frame.supervisor_pid:
            self._begin_run(frame)
        elif frame.unix_ms <= latest.unix_ms:
            return  # times identify frames, so keep only one per millisecond
        else:
            known = self._events[-1].sequence if self._events else 0
            new = [event for event in frame.events if event.sequence > known]
            if new:
                self._events = (*self._events, *new)[-EVENTS_MAX:]
            self._newest = (*self._newest[1 - NEWEST_MAX :], frame)
        self.problem = None

    def _begin_run(self, first: ClusterFrame) -> None:
        """Forget an earlier run of the cluster, and read the past of this one."""
        cluster_time.follow(self._run_dir)  # use the same time origin as this run
        if self._past_reader is not None:
            self._past_reader.join()
        self._past = deque()
        self._older_events = ()
        self._events = first.events
        self._newest = (first,)
        if self._back_ms:
            self._past_reader = threading.Thread(
                target=self._read_past, args=(first,), name="past", daemon=True
            )
            self._past_reader.start()

    def _read_past(self, first: ClusterFrame) -> None:
        """Read the events and chart samples from before `first`, the first received frame, out of the recording."""
        try:
            recording = open_recording(self._run_dir, first)
            if recording is None:
                return
            with recording:
                oldest = first.events[0].sequence if first.events else 0
                self._older_events = tuple(
                    event for event in recording.events() if event.sequence < oldest
                )
                start_ms = first.unix_ms - self._back_ms
                middle_ms = max(start_ms, first.unix_ms - FINE_MS)
                # The last minute comes first, because the charts show it.
                for span in ((middle_ms, first.unix_ms), (start_ms, middle_ms)):
                    self._past.append(tuple(samples_of(recording, *span, self._stopping)))
        except CommandError:
            return  # `edge` reports it


def _time_ms(frame: ClusterFrame) -> int:
    """Return a frame's time, as the key for bisection."""
    return frame.unix_ms
