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
        """See `FrameSource.edge`."""
        return "the recording begins here"

    def latest(self) -> ClusterFrame | None:
        """See `FrameSource.latest`."""
        return self.recording.latest()

    def at(self, unix_ms: int) -> ClusterFrame | None:
        """See `FrameSource.at`."""
        return self.recording.frame_at(unix_ms)

    def between(self, start_ms: int, end_ms: int, step_ms: int = 0) -> Iterator[ClusterFrame]:
        """See `FrameSource.between`. With a step, only the returned frames are decoded."""
        if not step_ms:
            yield from self.recording.frames(start_ms + 1, end_ms)
            return
        span = self.recording.span()
        last = start_ms
        first = max(start_ms, span[0] if span else end_ms)
        for moment in range(first + step_ms, end_ms + 1, step_ms):
            frame = self.recording.frame_at(moment)
            if frame is not None and frame.unix_ms > last:
                last = frame.unix_ms
                yield frame

    def span(self) -> tuple[int, int] | None:
        """See `FrameSource.span`."""
        return self.recording.span()

    def moments(self, start_ms: int, end_ms: int) -> Sequence[int]:
        """See `FrameSource.moments`."""
        return self.recording.moments(start_ms, end_ms)

    def events(self) -> Sequence[Event]:
        """See `FrameSource.events`."""
        return self.recording.events()

    def messages(self, unix_ms: int | None = None, *, group: int = 0) -> Sequence[MessageRecord]:
        """See `FrameSource.messages`."""
        end_ms = (self.span() or (0, 0))[1] if unix_ms is None else unix_ms
        return self._messages.before(self.recording, end_ms)

    def take_past(self) -> Sequence[Sample]:
        """See `FrameSource.take_past`. The past of a recording is read around its cursor."""
        return ()

    def close(self) -> None:
        """See `FrameSource.close`."""
        self.recording.close()
