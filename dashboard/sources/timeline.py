"""The shown moment: moves it through the frames of a source, and finds events before and after it.

A frame is the cluster's status at one time. The cursor is the shown time, and the history has the samples for
the charts. A run lasts from the cluster's start to its stop.

For a running cluster the history is built from all frames that arrive. For a recording it is read from the
frames before the shown moment, as far back as the charts need.

A source knows only the present run of its cluster, and only ten minutes of it. What must outlast that, such as the
picture of a slide, is kept as a `Still`.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from functools import cache
from heapq import merge
from typing import Final, NamedTuple

from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.messages import MessageRecord
from cluster.emulator.status.symbols import MARK
from dashboard.presenter.history import STALE_MS, History
from dashboard.sources.past import last_before_changes
from dashboard.sources.source import FrameSource

WARM_UP_MS: Final = 70_000
"""After a jump, the charts need this much of the past."""
GAP_MS: Final = 3_000
"""After a longer jump, the history gets four frames a second instead of all."""
STEP_MS: Final = 250
LATE_MS: Final = 2_000
"""The frame that shows an event comes at most this much later."""
MARKS_MAX: Final = 200
STRIDE_MS: Final = 5_000
"""Single frames are searched within this distance."""
STILLS_MAX: Final = 500
"""More than the pages of a lesson. With eleven nodes, their frames take 25 MB."""


class Still(NamedTuple):
    """All that the pages need to show one moment."""

    frame: ClusterFrame
    history: History
    events: Sequence[Event]
    messages: Sequence[MessageRecord] = ()


class Timeline:
    """The frames of a source up to a cursor.

    `cursor_ms` is None at the newest frame of a running cluster.
    """

    def __init__(self, source: FrameSource) -> None:
        self.source = source
        self._history = History()
        self.frame: ClusterFrame | None = None
        """The frame at the cursor."""
        self._events: Sequence[Event] = ()
        self.cursor_ms: int | None = None
        self._marks: list[Event] = []
        """The user's notes that are not in the recording."""
        self._newest: ClusterFrame | None = None
        """The newest frame that `collect` has read."""
        self._stills: deque[Still] = deque(maxlen=STILLS_MAX)
        self._still: Still | None = None
        """The saved moment that is shown in place of a frame of the source, if any."""

    @property
    def history(self) -> History:
        """The samples of the shown cluster."""
        return self._still.history if self._still else self._history

    @property
    def events(self) -> Sequence[Event]:
        """The events of the shown cluster."""
        return self._still.events if self._still and self.is_of_earlier_run else self._events

    @property
    def run(self) -> int | None:
        """The pid of the live cluster's supervisor, which identifies its present run. None before the first frame."""
        return self._newest.supervisor_pid if self._newest else None

    @property
    def is_of_earlier_run(self) -> bool:
        """Whether the shown cluster has been restarted or replaced since."""
        return self._still is not None and self._still.frame.supervisor_pid != self.run

    def messages(self, group: int) -> Sequence[MessageRecord]:
        """Return the messages before the cursor, and maybe later ones. `group` is the Raft group on the screen."""
        # A saved moment without messages can still get them from the source, unless its run has ended.
        if self._still and (self._still.messages or self.is_of_earlier_run):
            return self._still.messages
        return self.source.messages(self.now_ms, group=group)

    def keep(self, messages: Sequence[MessageRecord] = ()) -> None:
        """Save the present state of a running cluster as a `Still`, so that `recall` can show it later."""
        self.collect()
        if self._newest is not None:
            self._stills.append(Still(self._newest, self._history, self._events, messages))

    def recall(self, unix_ms: int) -> None:
        """Show the newest `Still` at or before a time, even if the source has dropped its frame. Without one, seek."""
        still = next(
            (kept for kept in reversed(self._stills) if kept.frame.unix_ms <= unix_ms), None
        )
        if still is None:
            self.seek(unix_ms)
        else:
            self._still = still
            self.frame = still.frame
            self.cursor_ms = still.frame.unix_ms

    @property
    def now_ms(self) -> int:
        """The time that is shown."""
        if self.cursor_ms is not None:
            return self.cursor_ms
        return self.frame.unix_ms if self.frame else 0

    @property
    def events_around(self) -> tuple[Sequence[Event], Sequence[Event]]:
        """The events up to the shown time, and those after it."""
        events = self.events
        if not events or events[-1].unix_ms <= self.now_ms:
            return events, ()
        index = bisect_right(events, self.now_ms, key=lambda event: event.unix_ms)
        return events[:index], events[index:]

    def collect(self) -> bool:
        """Read the new frames of a running cluster, wherever the cursor is. Tell whether the screen must be redrawn."""
        newest = self.source.latest()
        if newest is not None and self.run not in (None, newest.supervisor_pid):
            self._forget_run()
        if past := self.source.take_past():
            self._history.put_before(past)
        if newest is None or (self._newest and newest.unix_ms <= self._newest.unix_ms):
            # Without a new frame, redraw only to show why none arrives.
            return self.source.problem is not None
        self._fill_history(newest.unix_ms)
        self._newest = newest
        self._history.add(newest)
        self._refresh_events()
        if self.cursor_ms is None:
            self.frame = newest
        return True

    def _fill_history(self, until_ms: int) -> None:
        """Add the frames that came while the screen was starting or busy. The charts would have a gap there."""
        known_ms = self._history.newest_ms
        if known_ms is not None and until_ms - known_ms > STALE_MS:
            start_ms = max(known_ms, until_ms - WARM_UP_MS)
            for frame in self.source.between(start_ms, until_ms, STEP_MS):
                self._history.add(frame)

    def _forget_run(self) -> None:
        """Drop the history and marks after a restart of the cluster. A paused display keeps its moment as a `Still`."""
        if self.cursor_ms is not None and self.frame is not None and self._still is None:
            self._still = Still(self.frame, self._history, self._events)
        self._history = History()
        self._marks = []
        self._newest = None

    def to_newest(self) -> None:
        """Follow a running cluster again."""
        self.cursor_ms = self._still = None
        self.frame = self.source.latest()

    def to_end(self) -> None:
        """Put the cursor on the last frame of a recording."""
        span = self.source.span()
        self.seek(span[1] if span else 0)

    @property
    def at_end(self) -> bool:
        """Whether the cursor is on the last frame."""
        span = self.source.span()
        return span is None or self.now_ms >= span[1]

    def seek(self, unix_ms: int) -> None:
        """Move the cursor to a time, clamped to the source's frames, and show the frame of that time."""
        span = self.source.span()
        if span is None:
            return
        self._still = None
        self.cursor_ms = min(span[1], max(span[0], unix_ms))
        if self.source.kind == "replay":
            self._warm_up(self.cursor_ms)
            self._refresh_events()
        self.frame = self.source.at(self.cursor_ms)

    def _warm_up(self, cursor_ms: int) -> None:
        """Fill the history up to the cursor from a recording, so that the charts are complete.

        The history is continued if it ends shortly before the cursor, and else rebuilt. A long
        stretch is sampled.
        """
        newest = self.history.newest_ms
        start = cursor_ms - WARM_UP_MS
        if newest is None or not start <= newest <= cursor_ms:
            self._history = History()
            newest = start
        step = 0 if cursor_ms - newest < GAP_MS else STEP_MS
        frames = self.source.between(newest, cursor_ms, step)
        if step:
            # Sampling must not skip the last frame before a fault or a change of settings.
            must_keep = last_before_changes(
                self.source.moments(newest, cursor_ms), self.source.events()
            )
            extra_frames = filter(None, map(self.source.at, sorted(must_keep)))
            frames = iter(merge(frames, extra_frames, key=lambda frame: frame.unix_ms))
        for frame in frames:
            self.history.add(frame)

    def event_moment(self, step: int, kinds: frozenset[str] | None) -> int | None:
        """Return the time of the first frame that shows the next (`step` 1) or previous (-1) event; None without one.

        Only events of `kinds` count, or all if that is None.
        """
        span = self.source.span()
        if span is None:
            return None
        now_ms = self.now_ms
        frame_at = cache(self.source.at)
        # An event from just before the cursor may first be shown after it, so the forward search begins earlier.
        first, last = (now_ms - LATE_MS, span[1]) if step > 0 else (span[0], now_ms)
        moments = (
            self._shown_at(event, frame_at)
            for event in (self.events if step > 0 else reversed(self.events))
            if (kinds is None or event.kind in kinds)
            and max(span[0], first) <= event.unix_ms <= last
        )
        return next((moment for moment in moments if step * (moment - now_ms) > 0), None)

    def shown_at(self, event: Event) -> int:
        """Return the time of the first frame that shows an event."""
        return self._shown_at(event, self.source.at)

    def _shown_at(self, event: Event, frame_at: Callable[[int], ClusterFrame | None]) -> int:
        """Return the time of the first frame that shows an event.

        An election is dated to when it was won, but the winner's status may arrive several frames
        later.
        """
        after = self.source.moments(event.unix_ms - 1, event.unix_ms + LATE_MS)
        if event.kind == "leader":
            for moment in after:
                if (frame := frame_at(moment)) and event.node in frame.claimants(event.group or 0):
                    return moment
        return after[0] if after else event.unix_ms

    def mark(self, text: str) -> None:
        """Add a note at the cursor. It is kept only in memory, and not in the recording."""
        # A negative sequence number cannot collide with that of a real event.
        number = self._marks[-1].sequence - 1 if self._marks else -1
        self._marks.append(Event(number, self.now_ms, "user", MARK, None, text))
        del self._marks[:-MARKS_MAX]
        self._refresh_events()

    def _refresh_events(self) -> None:
        """Take the source's events, and sort the local marks in among them."""
        events = self.source.events()
        if self._marks:
            events = sorted((*events, *self._marks), key=lambda event: event.unix_ms)
        self._events = events

    def frame_moment(self, step: int) -> int | None:
        """Return the time of the next (`step` 1) or previous (-1) frame; None if there is none within `STRIDE_MS`."""
        now = self.now_ms
        if step > 0:
            after = self.source.moments(now, now + STRIDE_MS)
            return after[0] if after else None
        before = self.source.moments(now - STRIDE_MS, now - 1)
        return before[-1] if before else None
