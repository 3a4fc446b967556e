"""The interface of everything that gives frames: a running cluster, a recording, a test's script.

The screen never waits: `latest` and `at` answer at once. Threads behind the source do the slow work.
"""

from collections.abc import Iterator, Sequence
from typing import Literal, Protocol

from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.messages import MessageRecord
from dashboard.presenter.history import Sample

SourceKind = Literal["live", "replay"]


class FrameSource(Protocol):
    """Frames of one cluster in the order of time. Times are `unix_ms` of frames. For one thread."""

    @property
    def kind(self) -> SourceKind:
        """Whether the newest frame is the present, or the end of a recording."""

    @property
    def problem(self) -> str | None:
        """Why no more frames arrive ("the supervisor is gone"); None while they do."""

    @property
    def edge(self) -> str:
        """Why the user cannot go further back than the oldest kept frame."""

    def latest(self) -> ClusterFrame | None:
        """Return the newest frame; None before the first."""

    def at(self, unix_ms: int) -> ClusterFrame | None:
        """Return the newest kept frame at or before a time; None if there is none."""

    def between(self, start_ms: int, end_ms: int, step_ms: int = 0) -> Iterator[ClusterFrame]:
        """Yield kept frames after `start_ms` up to `end_ms`, at least `step_ms` apart."""

    def span(self) -> tuple[int, int] | None:
        """Return the times of the oldest and the newest kept frame."""

    def moments(self, start_ms: int, end_ms: int) -> Sequence[int]:
        """Return the times of the kept frames in a range, without decoding any."""

    def events(self) -> Sequence[Event]:
        """Return every known event, oldest first."""

    def messages(self, unix_ms: int | None = None, *, group: int = 0) -> Sequence[MessageRecord]:
        """Return the messages before a time (None: now), oldest first. Later ones may follow them.

        A running cluster records heartbeats and appends only as long as this is called again and again. Older
        messages of Raft groups other than `group` may be missing, without a record that marks the gap.
        """

    def take_past(self) -> Sequence[Sample]:
        """Return chart samples from before the first frame that `latest` returned. Each is returned only once.

        They arrive some time after that frame, or never. The caller puts them in front of its history.
        """

    def close(self) -> None:
        """Close files, sockets and threads."""
