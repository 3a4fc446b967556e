"""A source of scripted frames."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence

from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from dashboard.presenter.history import Sample
from dashboard.sources.source import SourceKind


class FakeSource:
    """Scripted frames for tests. `advance` decides which one is the newest."""

    def __init__(self, frames: Iterable[ClusterFrame], kind: SourceKind = "live") -> None:
        self.kind: SourceKind = kind
        self.problem: str | None = None
        self.edge = "the script begins here"
        self.past: tuple[Sample, ...] = ()
        self.closed = False
        self.records: list = []
        self.asked = 0
        self._frames = list(frames)
        self._count = len(self._frames) if kind == "replay" else min(1, len(self._frames))

    def advance(self, steps: int = 1) -> bool:
        """Let the next frames arrive; False if there are no more."""
        before = self._count
        self._count = min(len(self._frames), self._count + steps)
        return self._count > before

    def extend(self, frames: Iterable[ClusterFrame]) -> None:
        """Add frames to the end of the script."""
        self._frames.extend(frames)

    def latest(self) -> ClusterFrame | None:
        """See `FrameSource.latest`."""
        return self._frames[self._count - 1] if self._count else None

    def at(self, unix_ms: int) -> ClusterFrame | None:
        """See `FrameSource.at`."""
        place = bisect_right(self._moments(), unix_ms)
        return self._frames[place - 1] if place else None

    def between(self, start_ms: int, end_ms: int, step_ms: int = 0) -> Iterator[ClusterFrame]:
        """See `FrameSource.between`."""
        last = start_ms - step_ms
        for frame in self._frames[: self._count]:
            if start_ms < frame.unix_ms <= end_ms and frame.unix_ms >= last + step_ms:
                last = frame.unix_ms
                yield frame

    def span(self) -> tuple[int, int] | None:
        """See `FrameSource.span`."""
        moments = self._moments()
        return (moments[0], moments[-1]) if moments else None

    def moments(self, start_ms: int, end_ms: int) -> Sequence[int]:
        """See `FrameSource.moments`."""
        return [moment for moment in self._moments() if start_ms < moment <= end_ms]

    def events(self) -> Sequence[Event]:
        """See `FrameSource.events`."""
        found = {event.sequence: event for f in self._frames[: self._count] for event in f.events}
        return [found[number] for number in sorted(found)]

    def messages(self, unix_ms: int | None = None, *, group: int = 0) -> list:
        """See `FrameSource.messages`."""
        self.asked += 1
        return self.records

    def take_past(self) -> Sequence[Sample]:
        """See `FrameSource.take_past`."""
        past, self.past = self.past, ()
        return past

    def close(self) -> None:
        """See `FrameSource.close`."""
        self.closed = True

    def _moments(self) -> list[int]:
        return [frame.unix_ms for frame in self._frames[: self._count]]
