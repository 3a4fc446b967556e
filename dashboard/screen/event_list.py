"""The selected event in the event list. Selecting one does not change the shown moment."""

from bisect import bisect_right
from dataclasses import replace

from cluster.emulator.status.events import Event
from dashboard.presenter.parts.events import filtered
from dashboard.presenter.view import View
from dashboard.sources.timeline import Timeline


class EventList:
    """The events of a timeline that pass the view's filter, also those after the cursor."""

    def __init__(self, time: Timeline) -> None:
        self._time = time

    def opened(self, view: View) -> View | None:
        """Select the newest event up to the cursor, and show the list; None if there is no event."""
        events = filtered(self._time.events, view.filter)
        if not events:
            return None
        index = bisect_right(events, self._time.now_ms, key=lambda event: event.unix_ms)
        chosen = events[max(0, index - 1)].sequence
        return replace(view, chosen=chosen)

    def moved(self, view: View, step: int) -> View:
        """Move the selection by this many events."""
        numbers = [event.sequence for event in filtered(self._time.events, view.filter)]
        if not numbers:
            return self.left(view)
        index = numbers.index(view.chosen) if view.chosen in numbers else len(numbers)
        return replace(view, chosen=numbers[max(0, min(len(numbers) - 1, index + step))])

    def chosen(self, view: View) -> Event | None:
        """Return the selected event, if it still exists."""
        events = filtered(self._time.events, view.filter)
        return next((event for event in events if event.sequence == view.chosen), None)

    def left(self, view: View) -> View:
        """Close the list."""
        return replace(view, chosen=None)
