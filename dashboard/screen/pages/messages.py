"""The page of messages: what it shows, and its keys.

A held message waits until the user delivers or drops it. A verb is an `Action` of the fault table, such as
kill or net-isolate. `deck` is the controller: the state that all pages share.

A record describes one message, and is identified by its `sequence`. Its `fate` is its delivery state. Routine records
of one `family`, such as heartbeats, are folded into one line. The followed write is the user's last write, whose path
to its commit the page highlights; its carriers are the records on that path. The ring page shows the same messages.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from msgspec import structs

from cluster.emulator.status.faults import HOLD
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.messages import MessageRecord, as_of, merged, named
from cluster.emulator.status.symbols import standings
from dashboard.presenter.pages.messages.followed_write import Write, carriers, progress, with_write
from dashboard.presenter.pages.messages.page import (
    Traffic,
    event_records,
    is_held,
    matching,
    names_in,
    place_of,
)
from dashboard.presenter.pages.messages.sequence import Line, lines_of
from dashboard.presenter.pages.ring.flights import current
from dashboard.presenter.pages.ring.news import shows_each_message
from dashboard.presenter.view import MessageView
from dashboard.screen.deck import Deck
from dashboard.screen.dialogs import Prompt
from dashboard.screen.faults import Faults
from dashboard.screen.keys import Key, PageSpec, move_node, paging, up_and_down
from dashboard.screen.time_travel import TimeTravel
from dashboard.screen.undo import Runner
from dashboard.sources.messages import newest

RECORDS_LATE_MS: Final = 300
"""A record reaches the screen after one status of its node and one poll of the source."""
LOGS_EVERY_MS: Final = 500
"""At full speed, the ring page's metrics and logs change only so often. To paint them ten times a second costs too much CPU."""


class Messages:
    """Selects, filters and delivers messages."""

    def __init__(self, deck: Deck, runner: Runner | None) -> None:
        self._deck = deck
        self._runner = runner
        self._known: Sequence[MessageRecord] = ()
        """The records at the cursor."""
        self._known_at: tuple[int, int] | None = None
        """Their time and group; None while live."""
        self._shown: tuple[object, Traffic] | None = None
        """A cache: the inputs of the last `Traffic`, and that `Traffic`."""
        self._carriers: tuple[object, Sequence[MessageRecord]] = (None, ())
        """The identity of the followed write, and its carriers so far."""
        self._taken_us: int | None = None
        """The start time of the write that `take_entry` has returned last."""
        self._handled: frozenset[int] = frozenset()
        """Held messages that were delivered or dropped from here, and may not show it yet."""

    @property
    def traffic(self) -> Traffic:
        """The messages to show at the cursor, cached until an input changes; empty on other pages.

        Asking the source for messages makes the nodes record their appends, so only the messages and ring pages do it.
        """
        frame = self._deck.frame
        view = self._deck.view
        now_ms = self._deck.time.now_ms
        if frame is None or view.page not in ("messages", "ring"):
            return Traffic()
        # A paused display asks too, which keeps the nodes recording.
        live_records = () if view.mode == "replay" else self._deck.source.messages(group=view.group)
        if view.mode == "live":
            self._known = live_records
            self._known_at = None
        elif self._known_at != (now_ms, view.group):
            past = as_of(self._deck.time.messages(view.group), now_ms)
            self._known = newest(past, view.group)
            self._known_at = (now_ms, view.group)
        write = self._followed
        events, _ = self._deck.time.events_around
        inputs = (
            self._known,
            write,
            now_ms if write else None,  # the write's progress depends on the time
            events[-1:],
            view.group,
            view.messages.only,
            view.messages.opened,
            view.page,
        )
        if self._shown is None or self._shown[0] != inputs:
            self._shown = inputs, self._make_traffic()
        _, traffic = self._shown
        # In slow motion or during a hold, the ring draws the messages as of its delayed frame.
        delayed_frame = self.ring_frame if shows_each_message(frame) else None
        return traffic._replace(until_ms=delayed_frame.unix_ms if delayed_frame else None)

    @property
    def ring_frame(self) -> ClusterFrame | None:
        """A slightly older frame to show while the live ring page is open; None to show the present one.

        In slow motion or during a hold, the delay lets the records of messages arrive. At full speed, the frame changes
        only every `LOGS_EVERY_MS` to save CPU, unless a role, a term or a fault has changed.
        """
        frame = self._deck.frame
        view = self._deck.view
        now_ms = self._deck.time.now_ms
        if frame is None or view.page != "ring" or view.mode != "live":
            return None
        if shows_each_message(frame):
            return self._deck.source.at(now_ms - RECORDS_LATE_MS)
        sampled = self._deck.source.at(now_ms - now_ms % LOGS_EVERY_MS)
        is_same = sampled is not None and _roles(sampled, view.group) == _roles(frame, view.group)
        return sampled if is_same else None

    @property
    def _followed(self) -> Write | None:
        """The user's last write to the shown cluster."""
        if self._runner is None or self._deck.time.is_of_earlier_run:
            return None
        return self._runner.writer.write

    def take_entry(self) -> Write | None:
        """Return the followed write once, as soon as its log index is known, so that the WAL page can jump to it."""
        write = self._followed
        if write is None or not write.index or write.began_us == self._taken_us:
            return None
        self._taken_us = write.began_us
        return write

    def forget_run(self) -> None:
        """Forget what the user did to a cluster that has ended."""
        self._handled = frozenset()
        if self._runner is not None:
            self._runner.writer.forget()

    def _make_traffic(self) -> Traffic:
        """Prepare the records for the page: add the followed write, apply the filter, and group them into lines."""
        records = self._known
        view = self._deck.view
        frame = self._deck.frame
        assert frame is not None
        marked: frozenset[int] = frozenset()
        progress_text = ""
        if (write := self._followed) is not None:
            records = self._with_carriers(records, write)
            progress_text = progress(records, write, frame)
            records, marked = with_write(records, write, self._deck.time.now_ms)
        if view.page == "ring":
            records = current(records, self._deck.time.now_ms * 1_000)
        records = named(records, frame.names)
        names = names_in(records)
        filter_names = [*names, *(self._deck.names(node_frame.node) for node_frame in frame.nodes)]
        shown, unmatched = matching(records, view.messages.only, filter_names, view.group)
        if view.page == "ring":  # the ring draws records, and needs no lines
            return Traffic(write=progress_text, records=shown)
        if shown:  # mix in the cluster's events between the oldest record and the cursor
            shown = merged(
                shown,
                event_records(self._deck.time.events_around[0], records[0].unix_ms, frame.names),
            )
        held = sum(record.fate == "held" for record in records)
        lines = lines_of(shown, view.messages.opened)
        return Traffic(
            lines, names, held, marked, progress_text, unmatched=unmatched, records=shown
        )

    def _with_carriers(self, records: Sequence[MessageRecord], write: Write) -> list[MessageRecord]:
        """Return `records` plus the write's carriers from earlier calls, and remember the carriers for the next call.

        Under load, the source soon drops these records.
        """
        write_id = write.began_us, write.index, write.term
        kept = self._carriers[1] if self._carriers[0] == write_id else ()
        if self._deck.view.mode != "live":
            return merged(records, as_of(kept, self._deck.time.now_ms))
        kept_sequences = {record.sequence for record in kept}
        # Prefer the newest version of a kept record, but without its family, so that it is not folded.
        updated = (
            structs.replace(record, family="")
            for record in records
            if record.sequence in kept_sequences
        )
        records = merged(records, kept, updated)
        self._carriers = write_id, carriers(records, write)
        return records

    # ---- choosing --------------------------------------------------------------------------

    def _choose(self, sequence: int | None) -> None:
        """Select the line with this record; None follows the newest messages."""
        self._deck.view = replace(
            self._deck.view, messages=self._deck.view.messages._replace(chosen=sequence)
        )

    def chosen_line(self) -> Line | None:
        """Return the selected line, if it is still shown."""
        lines = self.traffic.lines
        chosen = self._deck.view.messages.chosen
        index = None if chosen is None else place_of(lines, chosen)
        return None if index is None else lines[index]

    def move(self, step: int) -> None:
        """Select another line. Below the last one, the page follows the newest messages again."""
        lines = self.traffic.lines
        chosen = self._deck.view.messages.chosen
        index = None if chosen is None else place_of(lines, chosen)
        if index is None:  # nothing is selected, so start from the newest line
            index = len(lines) - 1 if step > 0 else len(lines) + step
        else:
            index += step
        index = max(0, index)
        self._choose(lines[index].records[-1].sequence if 0 <= index < len(lines) else None)

    def back(self) -> None:
        """Handle Escape: clear the first of the selection, the followed write and the filter; with none, leave."""
        messages = self._deck.view.messages
        if self.chosen_line() is not None:
            self._choose(None)
        elif self._runner is not None and self._runner.writer.write is not None:
            self._runner.writer.forget()
        elif messages.only or messages.opened:
            self._deck.view = replace(self._deck.view, messages=MessageView())
        else:
            self._deck.go_back()

    def unfold(self) -> None:
        """Give each message of the selected line its own line, or fold them again."""
        line = self.chosen_line()
        messages = self._deck.view.messages
        if line is None:
            self._deck.say("select a line first, with ↑ and ↓")
            return
        numbers = frozenset(record.sequence for record in line.records)
        # On a line with a single message, the key folds all lines again.
        opened = numbers if len(numbers) > 1 else frozenset()
        self._deck.view = replace(self._deck.view, messages=messages._replace(opened=opened))

    def ask_filter(self) -> None:
        """Ask which nodes and kinds to show."""

        def entered(words: str) -> None:
            self._deck.view = replace(self._deck.view, messages=MessageView(only=words))

        self._deck.dialog = Prompt(
            "Only these nodes and kinds",
            self._deck.view.messages.only,
            entered,
            "n1 vote -heartbeat",
        )

    # ---- by hand ---------------------------------------------------------------------------

    def _run_verb(self, name: str, selector: str, key: str) -> None:
        """Run a verb on the cluster. The events name the pressed `key` as its cause."""
        if self._deck.view.mode != "live":  # a verb affects the present, so show the present
            self._deck.part(TimeTravel).to_present()
        action = next(action for action in self._deck.part(Faults).actions if action.name == name)
        self._deck.part(Faults).act(action, selector, f"you ({key})")

    def hold_network(self) -> None:
        """Hold all messages and timers, or release them."""
        self._run_verb("net-release" if is_held(self._deck.source.latest()) else HOLD, "all", "h")

    def time_out(self) -> None:
        """Let the selected node's timer expire."""
        self._run_verb("timeout", self._deck.names(self._deck.view.selected), "a")

    def deliver(self) -> None:
        """Deliver the selected held message, or else the oldest."""
        if self.chosen_line() is None and self._deck.view.mode == "live" and (held := self._held()):
            self._act_on_message("net-deliver", held[0], "g")
        else:
            self.on_chosen("net-deliver", "g")

    def _held(self) -> list[MessageRecord]:
        """Return the held messages that the user has not yet delivered or dropped."""
        records = self.traffic.records
        return [
            record
            for record in records
            if record.fate == "held" and record.sequence not in self._handled
        ]

    def on_chosen(self, name: str, key: str) -> None:
        """Run the verb `name` on the selected held message, or say why that is impossible. `key` is the pressed key."""
        line = self.chosen_line()
        if self._deck.view.mode != "live":
            self._deck.say("this is the past; G returns to the present")
        elif line is not None and (record := line.records[0]).fate == "held":
            self._act_on_message(name, record, key)
            if name != "net-copy":  # the message is gone, so select the next held one
                held = self._held()
                later = [other for other in held if other.at_us >= record.at_us] or held
                self._choose(later[0].sequence if later else None)
        elif not is_held(self._deck.frame):
            self._deck.say("this needs a held message: h holds the network")
        elif self._held():
            self._deck.say("select a held message (‖) first, with ↑ and ↓")
        elif not self._deck.kind.exposes_timers:
            self._deck.say("no held message is shown")
        else:
            self._deck.say(
                f"no held message is shown; a lets the timer of {self._deck.names(self._deck.view.selected)} expire"
            )

    def _act_on_message(self, name: str, record: MessageRecord, key: str) -> None:
        """Deliver, drop or copy one held message. Unless it is copied, it is not offered again."""
        if name != "net-copy":
            # Forget the handled messages whose records no longer show them as held.
            still_held = {other.sequence for other in self._known if other.fate == "held"}
            self._handled = (self._handled & still_held) | {record.sequence}
        sender, _, number = record.id.rpartition(".")  # an id is like "n1.17"
        self._run_verb(name, f"{sender} --id {number}", key)

    def ask_write(self) -> None:
        """Ask for a key to write."""
        self._deck.dialog = Prompt("Write KEY=VALUE", "", self._write, "colour=blue")

    def _write(self, typed: str) -> None:
        """Write the typed KEY=VALUE to the cluster, and follow that write."""
        assert self._runner is not None
        key, is_pair, value = typed.partition("=")
        if not key.strip() or not is_pair:
            self._deck.say(f"nothing is written: {typed!r} is not KEY=VALUE, as in colour=blue")
            return
        self._deck.part(TimeTravel).to_present()
        self._runner.writer.put(key.strip(), value.strip())


def _roles(frame: ClusterFrame, group: int) -> object:
    """Return a value that changes with the roles, terms and faults, which the ring must show without delay."""
    terms = [node_frame.figure("term", group) for node_frame in frame.nodes]
    return standings(frame, group), terms, [fault.number for fault in frame.faults]


def _move(deck: Deck, step: int) -> None:
    """Move the selection by `step` lines."""
    deck.part(Messages).move(step)


_KEYS: Final = (
    Key("escape backspace", "back", "clear the selection, the write, the filter; then leave", lambda deck: deck.part(Messages).back(), "back"),
    Key("h", "hold network", "hold all messages and timers, and release them", lambda deck: deck.part(Messages).hold_network(), "hold", "act"),
    Key("g", "deliver", "deliver the selected held message, or the oldest", lambda deck: deck.part(Messages).deliver(), "deliver", "act"),
    Key("X", "drop", "drop the selected held message", lambda deck: deck.part(Messages).on_chosen("net-drop", "X"), "drop", "act"),
    Key("a", "time out", "let the selected node's timer expire", lambda deck: deck.part(Messages).time_out(), "timeout", "act"),
    Key("i", "write", "write a key, and follow it to its commit", lambda deck: deck.part(Messages).ask_write(), "write", "act"),
    Key("slash", "only", "only these nodes and kinds: n1 vote -heartbeat", lambda deck: deck.part(Messages).ask_filter(), "filter"),
    Key("Y", "duplicate", "duplicate the selected held message", lambda deck: deck.part(Messages).on_chosen("net-copy", "Y"), "copy", "act"),
    Key("enter", "unfold", "each message of the selected line, and back", lambda deck: deck.part(Messages).unfold()),
    Key("left", "node left", "select the node to the left", partial(move_node, step=-1)),
    Key("right", "node right", "select the node to the right", partial(move_node, step=1)),
    *up_and_down("message", _move),
    *paging(_move),
)  # fmt: skip
PAGE: Final = PageSpec(
    "messages",
    "Messages",
    Key("M", "messages", "messages between the nodes", lambda deck: deck.toggle("messages")),
    _KEYS,
    wheel=_move,
)
