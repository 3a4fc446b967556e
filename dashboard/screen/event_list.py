"""The selected event in the event list. Selecting one does not change the shown moment.

The cursor is the shown moment. The list is open while `View.chosen` has the sequence number of an event. The methods
return a changed copy of the view.
"""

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
        """Return the view with the list open at the newest event up to the cursor; None if there is no event."""
        events = filtered(self._time.events, view.filter)
        if not events:
            return None
        index = bisect_right(events, self._time.now_ms, key=lambda event: event.unix_ms)
        chosen = events[max(0, index - 1)].sequence
        return replace(view, chosen=chosen)

    def moved(self, view: View, step: int) -> View:
        """Return the view with the selection moved by `step` events. If no event is left, close the list."""
        sequences = [event.sequence for event in filtered(self._time.events, view.filter)]
        if not sequences:
            return self.left(view)
        # If the selected event is gone, start from the end of the list.
        index = sequences.index(view.chosen) if view.chosen in sequences else len(sequences)
        return replace(view, chosen=sequences[max(0, min(len(sequences) - 1, index + step))])

    def chosen(self, view: View) -> Event | None:
        """Return the selected event, if it still exists."""
        events = filtered(self._time.events, view.filter)
        return next((event for event in events if event.sequence == view.chosen), None)

    def left(self, view: View) -> View:
        """Return the view with the list closed."""
        return replace(view, chosen=None)
