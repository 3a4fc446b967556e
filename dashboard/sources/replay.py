"""Frames from a recording, with the same interface as a running cluster."""

from collections.abc import Iterator, Sequence

from cluster.emulator.recording.reader import Recording
from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.messages import MessageRecord
from dashboard.presenter.history import Sample
from dashboard.sources.messages import RecordedMessages
from dashboard.sources.source import SourceKind


class ReplaySource:
    """A recording. Implements `dashboard.sources.source.FrameSource`."""

    def __init__(self, recording: Recording) -> None:
        """Show `recording`. `close` closes it too."""
        self.kind: SourceKind = "replay"
        self.problem: str | None = None
        self.recording = recording
        self._messages = RecordedMessages()

    @property
    def edge(self) -> str:
        """Why the user cannot go further back than the oldest frame."""
        return "the recording begins here"

    def latest(self) -> ClusterFrame | None:
        """Return the last frame of the recording."""
        return self.recording.latest()

    def at(self, unix_ms: int) -> ClusterFrame | None:
        """Return the newest frame at or before a time."""
        return self.recording.frame_at(unix_ms)

    def between(self, start_ms: int, end_ms: int, step_ms: int = 0) -> Iterator[ClusterFrame]:
        """Yield the frames after `start_ms` up to `end_ms`. With `step_ms`, decode only one frame per step."""
        if not step_ms:
            yield from self.recording.frames(start_ms + 1, end_ms)
            return
        span = self.recording.span()
        yielded_ms = start_ms
        from_ms = max(start_ms, span[0] if span else end_ms)
        for moment in range(from_ms + step_ms, end_ms + 1, step_ms):
            frame = self.recording.frame_at(moment)
            # A step without a new frame finds the previous frame again.
            if frame is not None and frame.unix_ms > yielded_ms:
                yielded_ms = frame.unix_ms
                yield frame

    def span(self) -> tuple[int, int] | None:
        """Return the times of the first and the last frame; None if there is no frame."""
        return self.recording.span()

    def moments(self, start_ms: int, end_ms: int) -> Sequence[int]:
        """Return the times of the frames in a range, without decoding any."""
        return self.recording.moments(start_ms, end_ms)

    def events(self) -> Sequence[Event]:
        """Return every recorded event, oldest first."""
        return self.recording.events()

    def messages(self, unix_ms: int | None = None, *, group: int = 0) -> Sequence[MessageRecord]:
        """Return the messages before a time, or else before the end. All groups are included."""
        if unix_ms is None:
            span = self.span()
            unix_ms = span[1] if span else 0
        return self._messages.before(self.recording, unix_ms)

    def take_past(self) -> Sequence[Sample]:
        """Return no samples: the timeline reads a recording's past around its cursor."""
        return ()

    def close(self) -> None:
        """Close the recording."""
        self.recording.close()
