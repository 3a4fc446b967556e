"""Turns the knobs of a running cluster: prompts, confirmations, and the changes that are under way.

A knob shows its new value at once. Each knob has at most one request at the supervisor, so fast key presses
become few changes, and a slow membership change does not hold up the other knobs.

A knob is a setting of the running cluster, and a frame is its status at one moment. The load is the built-in
write workload, and the laboratory is the page with the knobs. In power-loss mode, a power cut loses what a node has
not synced. `deck` is the controller: the state that all pages share.
"""

import math
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import replace
from functools import partial
from typing import Final

from cluster.common.exits import UsageError
from cluster.emulator.faults.table import ACTIONS
from cluster.emulator.knobs.table import KNOBS, Changes, Knob, Value, read_changes, with_watching
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.knobs import Knobs
from dashboard.presenter.pages.lab.knobs import power_refusal, takes_load
from dashboard.screen.deck import Deck
from dashboard.screen.dialogs import Prompt, Question
from dashboard.screen.faults import Faults
from dashboard.screen.keys import Key
from dashboard.screen.time_travel import TimeTravel
from dashboard.screen.undo import Runner
from wal.common.quantities import refuse_thousands

_POWER_CUT: Final = next(action for action in ACTIONS if action.name == "disk-powercut")
_LEDGER_ENDS: Final = "The ledger ends for good; a later one does not continue it."
_RESTART: Final = "A running log cannot change this. The nodes will restart, one at a time."
_PREPARATION: Final = "First they restart, one at a time, to enter power-loss mode."
_REFILL_MS: Final = 2_000
"""A restart syncs everything. The power cut waits this long for new writes."""
_STALL_MS: Final = 20_000
"""It waits at most this much longer for a load that has not written since the restart."""


class Tuning:
    """The changes of knobs that one dashboard requests. A read-only dashboard has no runner, and makes none."""

    def __init__(self, deck: Deck, runner: Runner | None) -> None:
        self._deck = deck
        self._runner = runner
        self._queued: dict[str, Value] = {}
        """Values by knob name that are not sent yet, because an earlier request for the knob is open."""
        self._sent: dict[Future[Knobs], Changes] = {}
        """The requests that the supervisor has not answered yet."""
        self._calls: list[Future[str]] = []
        self._applied: dict[str, tuple[Value, int]] = {}
        """Values that no frame shows yet, each with the time of the supervisor's answer."""
        self._cut_at_ms: float | None = None
        """When a confirmed power cut is due; infinity while the nodes still restart."""
        self._acked_at_restart: int | None = None
        """How many writes of the load were acknowledged when the restart for a power cut ended."""

    def call(self, what: Callable[[LocalCluster], str]) -> None:
        """Start a function on the cluster in the background, and pause a running tour. `collect` shows its result."""
        if self._in_force() is not None and self._runner is not None:
            if self._deck.tour is not None:
                self._deck.tour.take_over()
            self._calls.append(self._runner.call(what))

    def may_act(self) -> bool:
        """Tell whether the cluster can be changed from here. If so, resume a paused display; if not, say why."""
        return self._in_force() is not None

    def turn(self, knob: Knob, direction: int) -> None:
        """Set a knob to its next higher (1) or lower (-1) value, unless it is at the end of its range."""
        if (value := self._value(knob)) is not None and knob.turned(value, direction) != value:
            self.change({knob.name: knob.turned(value, direction)})

    def edit(self, knob: Knob) -> None:
        """Flip a switch, or ask for the exact value of another knob."""
        if (value := self._value(knob)) is None:
            return
        if knob.kind == "SWITCH":
            self.change({knob.name: not value})
        else:
            title = f"{knob.label[0].upper()}{knob.label[1:]}: {knob.values}"
            self._deck.dialog = Prompt(
                title, knob.show(value), lambda typed: self.change({knob.name: typed})
            )

    def toggle_load(self) -> None:
        """Start the load and open the laboratory, or stop the load."""
        if (is_on := self._value(KNOBS["load"])) is None:
            return
        self.change({"load": not is_on})
        if is_on:
            self._deck.say("the load is stopped")
        else:
            self._deck.turn_to("lab")

    def ask_for_load(self) -> None:
        """Ask for the rate of a new load, or stop the load."""
        if self._value(KNOBS["load"]):
            self.toggle_load()
        else:
            self._deck.dialog = Prompt("Writes per second, or unlimited", "5", self._start_at)

    def _start_at(self, typed: str) -> None:
        """Start the load at the typed rate, or say why that rate is invalid."""
        if self._in_force() is None:
            return
        try:
            refuse_thousands(typed)
            rate = KNOBS["rate"].read(typed)
        except (UsageError, ValueError) as error:
            self._deck.say(f"no load: {error}")
            return
        self.change({"load": True, "rate": rate})
        pace = f"{rate:,.10g} writes/s" if rate else "full speed"
        self._deck.say(f"the load runs at {pace} until you press W")

    def cut_power(self) -> None:
        """Ask for confirmation, and then cut the power of all nodes for a second.

        Nodes that are not in power-loss mode are first restarted in that mode.
        """
        deck = self._deck
        if why := power_refusal(deck.kind):
            deck.say(f"power cut: {why}")
        elif (knobs := self._in_force()) is not None:
            load_hint = "The load then counts" if knobs.load else "Start a load first (W) to count"
            detail = "The cut loses what they have not synced."
            frame = deck.source.latest()
            if knobs.load or (frame is not None and takes_load(frame)):
                detail += f" {load_hint} the lost writes."
            deck.dialog = Question(
                "cut the power of all nodes?",
                detail if knobs.power_loss else f"{_PREPARATION} {detail}",
                self._cut if knobs.power_loss else self._prepare_cut,
            )

    def _prepare_cut(self) -> None:
        """Restart the nodes in power-loss mode. `collect` cuts the power once that is done."""
        self._cut_at_ms = math.inf
        self._send({"power_loss": True})

    def cancel(self) -> bool:
        """Cancel a power cut that is being prepared (the keys `u` and Escape). Tell whether there was one."""
        if self._cut_at_ms is None:
            return False
        self._cut_at_ms = None
        self._deck.say("the power cut is cancelled; the nodes keep power-loss mode")
        return True

    def _cut(self) -> None:
        """Cut the power of all nodes for one second."""
        self._cut_at_ms = None
        # The last argument is the cause that the event list shows: the user, with the key c.
        self._deck.part(Faults).act(_POWER_CUT, "all --for 1s", "you (c)")

    def change(self, given: Changes) -> None:
        """Validate new values of knobs, and send those that differ from the present ones.

        Ask first if a change gives up durability, ends the ledger or restarts the nodes.
        """
        if (knobs := self._in_force()) is None:
            return
        try:
            for typed in (value for value in given.values() if isinstance(value, str)):
                refuse_thousands(typed)
            # Parse the values, and add the changes of other knobs that they imply.
            changes = with_watching(read_changes(given, self._deck.kind), knobs, self._deck.kind)
        except (UsageError, ValueError) as error:
            self._deck.say(str(error))
            return
        changed = [
            (KNOBS[name], value)
            for name, value in changes.items()
            if value != self._value(KNOBS[name])
        ]
        risks = [f"{why.capitalize()}." for knob, value in changed if (why := knob.warning(value))]
        if knobs.engine == "ledger" and changes.get("engine", "ledger") != "ledger":
            risks.append(_LEDGER_ENDS)
        if any(knob.needs_restart for knob, _ in changed):
            risks.append(_RESTART)
        send = partial(self._send, {knob.name: value for knob, value in changed})
        if risks:
            words = ", ".join(f"{knob.label} to {knob.show(value)}" for knob, value in changed)
            self._deck.dialog = Question(f"set {words}?", " ".join(risks), send)
        else:
            send()

    def _send(self, changes: Changes) -> None:
        """Queue changes of knobs for the supervisor, and send those that need not wait. This pauses a running tour."""
        if self._deck.tour is not None:
            self._deck.tour.take_over()
        self._deck.view = replace(self._deck.view, notice="")
        self._queued |= changes
        self.collect()

    def collect(self) -> bool:
        """Advance all pending work: handle the supervisor's answers, cut the power if due, and send queued changes.

        Tell whether the screen must be redrawn.
        """
        self._take_answers()
        self._cut_when_due()
        ended = [call for call in self._calls if call.done()]
        for call in ended:
            self._calls.remove(call)
            self._deck.say(str(call.exception() or call.result()))
        self._send_queued()
        return self._show_requested() or bool(ended)

    def _take_answers(self) -> None:
        """Note the changes that the supervisor has applied, and show the errors of the others."""
        deck = self._deck
        for future in [future for future in self._sent if future.done()]:
            changes = self._sent.pop(future)
            if (error := future.exception()) is not None:
                deck.say(str(error))
            else:
                self._applied |= {name: (value, deck.clock_ms()) for name, value in changes.items()}
            # The restart for a power cut has ended. Schedule the cut, or give it up after an error.
            if self._cut_at_ms is not None and "power_loss" in changes:
                self._cut_at_ms = None if error else deck.clock_ms() + _REFILL_MS
                self._acked_at_restart = self._acked()

    def _cut_when_due(self) -> None:
        """Make a confirmed power cut once the nodes have restarted and the load has written again."""
        if self._cut_at_ms is None:
            return
        deck = self._deck
        if not deck.view.notice:  # do not overwrite the notice of another key
            deck.say("the nodes restart in power-loss mode; then the power fails …   u: cancel")
        due_ms = self._cut_at_ms
        acked = self._acked()
        # No write since the restart: the cut would lose nothing, so wait longer.
        if acked is not None and acked == self._acked_at_restart:
            due_ms += _STALL_MS
        if deck.clock_ms() >= due_ms:
            self._cut()

    def _send_queued(self) -> None:
        """Send the queued changes of the knobs that have no request at the supervisor."""
        busy = {name for changes in self._sent.values() for name in changes}
        due = {name: self._queued.pop(name) for name in list(self._queued) if name not in busy}
        if due:
            assert self._runner is not None
            self._sent[self._runner.tune(due)] = due

    def _show_requested(self) -> bool:
        """Put the requested values that no frame shows yet into the view, so that the knobs show them at once.

        Tell whether the view has changed.
        """
        deck = self._deck
        newest_frame_ms = deck.time.history.newest_ms or 0
        # Forget an applied value once a newer frame has arrived, because that frame shows it.
        self._applied = {
            name: (value, applied_ms)
            for name, (value, applied_ms) in self._applied.items()
            if applied_ms >= newest_frame_ms
        }
        requested = {name: value for name, (value, _) in self._applied.items()}
        for changes in (*self._sent.values(), self._queued):
            requested |= changes
        if requested == dict(deck.view.lab.wanted):
            return False
        deck.view = replace(deck.view, lab=deck.view.lab._replace(wanted=tuple(requested.items())))
        return True

    def _acked(self) -> int | None:
        """Return the load's count of acknowledged writes; None while it is off."""
        frame = self._deck.source.latest()
        if frame and frame.load and frame.knobs and frame.knobs.load:
            return frame.load.acked
        return None

    def _in_force(self) -> Knobs | None:
        """Prepare for a change: resume a paused display, and return the knobs' present values.

        If this dashboard cannot change the cluster, tell the user why and return None.
        """
        deck = self._deck
        if deck.view.mode == "replay":
            deck.say("in a recording nothing can be changed")
        elif self._runner is None:
            deck.say("this dashboard is read-only")
        elif (frame := deck.source.latest()) is None:
            deck.say("there is no frame yet")
        else:
            if deck.view.mode == "held":
                deck.part(TimeTravel).to_present()
            return frame.knobs
        return None

    def _value(self, knob: Knob) -> Value | None:
        """Return the value that a knob has or will soon have. If it cannot be turned, say why."""
        if why := knob.refusal(self._deck.kind):
            self._deck.say(f"{knob.label}: {why}")
        elif (knobs := self._in_force()) is not None:
            return dict(self._deck.view.lab.wanted).get(knob.name, knob.of(knobs))
        return None


def spellings(knob: Knob) -> tuple[str, ...]:
    """Return the words that name a knob in the palette."""
    return knob.label, knob.flag.removeprefix("--"), knob.name


def typed_changes(text: str) -> dict[str, str]:
    """Parse "value size 1 MiB" or "--sync naive --sync-ms 4" into the typed values by knob name.

    The result is empty unless every part names a knob and gives a value.
    """
    name_by_spelling = {words: knob.name for knob in KNOBS.values() for words in spellings(knob)}
    changes = {}
    for assignment in text.removeprefix("--").split(" --"):
        if assignment in ("unsafe", "restart"):  # the dashboard asks for confirmation instead
            continue
        normalized = f"{assignment.lower().replace('=', ' ')} "
        # The longest spelling wins, because one can be the beginning of another.
        words = max(
            (spelling for spelling in name_by_spelling if normalized.startswith(f"{spelling} ")),
            key=len,
            default="",
        )
        # Give up if the part names no knob, or is still only the beginning of a name.
        if not words or any(other.startswith(assignment.lower()) for other in name_by_spelling):
            return {}
        changes[name_by_spelling[words]] = assignment[len(words) + 1 :]
    return changes


KEYS: Final = (
    Key("W", "toggle load", "start the load and open the laboratory; stop the load", lambda deck: deck.part(Tuning).toggle_load(), "load", "act"),
    Key("r", "load", "start the load at a rate that you type, and stop it", lambda deck: deck.part(Tuning).ask_for_load(), when="act"),
)  # fmt: skip
