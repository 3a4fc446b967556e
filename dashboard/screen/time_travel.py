"""Moves the moment that the dashboard shows: pause, jump, seek, play and marks.

`deck` is the controller: the state that all pages share. The mode "held" means that the display of a live
cluster is paused, and "replay" that a recording is shown. A frame is the cluster's status at one moment. The
cursor is the shown time, and `deck.time` is the `Timeline` that holds it.
"""

from dataclasses import replace
from typing import Final

from cluster.emulator.status.events import Event
from cluster.emulator.status.symbols import FAULTS, MARK
from dashboard.screen.deck import Deck
from dashboard.screen.faults import Faults
from dashboard.screen.keys import Key

SEEK_MS: Final = 10_000
SPEEDS: Final = (0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0)
_ELECTIONS: Final = frozenset({"leader"})
_MARKS: Final = frozenset({MARK})


class TimeTravel:
    """Moves the cursor of a controller."""

    def __init__(self, deck: Deck) -> None:
        self._deck = deck
        self._played_at_ms: int | None = None
        """The clock when playback last advanced or was started."""

    def play(self) -> bool:
        """Advance a playing recording by the elapsed time, scaled by its speed. Tell whether the cursor has moved."""
        if not self._deck.view.speed:
            return False
        now = self._deck.clock_ms()
        before = self._played_at_ms
        self._played_at_ms = now
        if before is None:
            return False
        self._seek(self._deck.time.now_ms + int((now - before) * self._deck.view.speed))
        if self._deck.time.at_end:
            self._deck.view = replace(self._deck.view, speed=0.0)
        return True

    def toggle_pause(self) -> None:
        """Pause the display, or let it go on."""
        if self._deck.view.mode == "replay":
            self._played_at_ms = self._deck.clock_ms()
            self._deck.view = replace(self._deck.view, speed=0.0 if self._deck.view.speed else 1.0)
        elif self._deck.view.mode == "held":
            self.to_present()
        elif self._deck.frame is not None:
            self.pause_at(self._deck.frame.unix_ms)

    def to_present(self) -> None:
        """Go to the newest frame, and drop the selections in the past: a message, a WAL entry, an event."""
        self._deck.view = replace(
            self._deck.view, messages=self._deck.view.messages._replace(chosen=None)
        )
        if self._deck.view.page == "wal":
            # Opening the page again resets its scroll position and its sought entry.
            self._deck.view = self._deck.view.turned_to("wal")
        if self._deck.view.mode == "replay":
            self._deck.time.to_end()
            return
        self._deck.time.to_newest()
        self._deck.view = replace(self._deck.events.left(self._deck.view), mode="live")

    def pause_at(self, unix_ms: int | None) -> None:
        """Pause the display, and show this moment. Do nothing for None."""
        if unix_ms is None:
            return
        if self._deck.view.mode == "live":
            self._deck.view = replace(self._deck.view, mode="held")
        # A user who goes to a time wants to see it, so pause.
        self._deck.view = replace(self._deck.view, speed=0.0)
        self._seek(unix_ms)

    def keep_present(self) -> None:
        """Save the present state of the cluster, so that `recall` can show it beside a slide later."""
        deck = self._deck
        # Asking for messages makes the nodes record them, so ask only on the pages that show messages.
        has_messages = deck.view.page in ("messages", "ring")
        deck.time.keep(deck.source.messages(group=deck.view.group) if has_messages else ())

    def recall(self, unix_ms: int) -> None:
        """Pause the display, and show the state that `keep_present` last saved at or before this time."""
        self._deck.view = replace(self._deck.view, mode="held")
        self._deck.time.recall(unix_ms)

    def _seek(self, unix_ms: int) -> None:
        """Move the cursor to a time. Before the oldest kept frame, tell the user why the history ends there."""
        span = self._deck.source.span()
        if span is not None and unix_ms < span[0]:
            if self._deck.time.is_of_earlier_run:
                self._deck.say(
                    "only this moment of the earlier cluster is kept; G shows the present one"
                )
                return
            self._deck.say(self._deck.source.edge)
        self._deck.time.seek(unix_ms)
        self._deck.keep_selection()

    def jump(self, step: int, kinds: frozenset[str] | None = None) -> None:
        """Pause at the next (`step` 1) or previous (-1) event of one of `kinds`, or of any kind if that is None."""
        moment = self._deck.time.event_moment(step, kinds)
        if moment is None:
            edge = (
                f"before this moment: {self._deck.source.edge}" if step < 0 else "after this moment"
            )
            self._deck.say(f"there is no such event {edge}")
        self.pause_at(moment)

    def change_speed(self, step: int) -> None:
        """Play a recording slower (-1) or faster (1)."""
        speed = self._deck.view.speed or 1.0
        # The nearest of the standard speeds, and from there one step.
        place = min(range(len(SPEEDS)), key=lambda index: abs(SPEEDS[index] - speed)) + step
        self._played_at_ms = self._deck.clock_ms()
        self._deck.view = replace(
            self._deck.view, speed=SPEEDS[max(0, min(place, len(SPEEDS) - 1))]
        )

    def to_event(self, event: Event) -> None:
        """Go to the first frame that shows an event."""
        if (span := self._deck.source.span()) is not None:
            self.pause_at(self._deck.time.shown_at(event))
            if event.unix_ms < span[0]:
                self._deck.say(f"that was before the oldest frame: {self._deck.source.edge}")

    def mark(self, text: str = "") -> None:
        """Add a note (a mark) to the events at the cursor. Without a text, it gets the next number.

        Only a live dashboard that may change the cluster writes it to the recording. Otherwise it stays in memory.
        """
        text = text or f"mark {1 + sum(event.kind == MARK for event in self._deck.time.events)}"
        faults = self._deck.part(Faults)
        # A read-only dashboard has no undo list, which is what sends requests to the cluster.
        if faults.undo_list is not None and self._deck.view.mode == "live":
            faults.undo_list.mark(text)
            faults.collect()
            return
        self._deck.time.mark(text)
        why = {"replay": "a recording is read-only", "held": "this is the past"}
        self._deck.say(
            f"{text!r} is kept until you leave: {why.get(self._deck.view.mode, 'this dashboard is read-only')}"
        )


KEYS: Final = (
    Key("space", "pause display", "pause or resume the display; the cluster keeps running", lambda deck: deck.part(TimeTravel).toggle_pause(), "pause"),
    Key("G end", "live", "the newest frame", lambda deck: deck.part(TimeTravel).to_present(), "live"),
    Key("home", "beginning", "the oldest frame kept", lambda deck: deck.part(TimeTravel).pause_at(0)),
    Key("left_square_bracket", "event back", "to the previous event", lambda deck: deck.part(TimeTravel).jump(-1)),
    Key("right_square_bracket", "event forward", "to the next event", lambda deck: deck.part(TimeTravel).jump(1)),
    Key("left_curly_bracket", "seek back", "10 s back", lambda deck: deck.part(TimeTravel).pause_at(deck.time.now_ms - SEEK_MS)),
    Key("right_curly_bracket", "seek forward", "10 s forward", lambda deck: deck.part(TimeTravel).pause_at(deck.time.now_ms + SEEK_MS)),
    Key("minus", "frame back", "one frame back", lambda deck: deck.part(TimeTravel).pause_at(deck.time.frame_moment(-1))),
    Key("equals_sign", "frame forward", "one frame forward", lambda deck: deck.part(TimeTravel).pause_at(deck.time.frame_moment(1))),
    Key("e", "election forward", "to the next election", lambda deck: deck.part(TimeTravel).jump(1, _ELECTIONS)),
    Key("E", "election back", "to the previous election", lambda deck: deck.part(TimeTravel).jump(-1, _ELECTIONS)),
    Key("f", "fault forward", "to the next fault", lambda deck: deck.part(TimeTravel).jump(1, FAULTS)),
    Key("F", "fault back", "to the previous fault", lambda deck: deck.part(TimeTravel).jump(-1, FAULTS)),
    Key("m", "mark", "put a mark here (:mark WORDS names it)", lambda deck: deck.part(TimeTravel).mark()),
    Key("apostrophe", "mark forward", "to the next mark", lambda deck: deck.part(TimeTravel).jump(1, _MARKS)),
    Key("quotation_mark", "mark back", "to the previous mark", lambda deck: deck.part(TimeTravel).jump(-1, _MARKS)),
)  # fmt: skip
