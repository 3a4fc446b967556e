"""Starts and stops sweeps. The supervisor runs them, and reports their results in the cluster's status (frames).

A sweep runs the load at several values of one setting (knob). `deck` is the controller: the state that all
pages share.
"""

from dataclasses import replace
from functools import partial
from typing import Final

from cluster.common.exits import UsageError
from cluster.emulator.knobs.sweeps import SweepPlan, parse_plan, usual_text
from cluster.emulator.knobs.table import KNOBS, Knob, with_watching
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.knobs import Knobs
from dashboard.presenter.pages.lab.knobs import selected
from dashboard.screen.deck import Deck
from dashboard.screen.dialogs import Prompt, Question
from dashboard.screen.keys import Key
from dashboard.screen.tuning import Tuning
from wal.common.quantities import refuse_thousands


def sweep(deck: Deck, typed: str) -> None:
    """Start the sweep "nodes=3,5,7", or "stop". Ask first if it gives up durability or restarts the nodes."""
    tuning = deck.part(Tuning)
    frame = deck.source.latest()
    if not tuning.may_act() or frame is None:
        return
    if typed.strip() == "stop":
        tuning.call(_stop)
        return
    try:
        # Reject ambiguous numbers such as "1.500".
        for word in typed.partition("=")[2].split(","):
            refuse_thousands(word)
        plan = parse_plan(typed, kind=deck.kind)
        # A value may imply changes of other knobs, and those may need a restart too.
        changes = [
            with_watching({plan.knob.name: value}, frame.knobs or Knobs(), deck.kind)
            for value in plan.values
        ]
    except (UsageError, ValueError) as error:
        deck.say(str(error))
        return
    risks = [f"{plan.warning.capitalize()}."] if plan.warning else []
    if any(KNOBS[name].needs_restart for change in changes for name in change):
        risks.append("The nodes will restart, one at a time, which takes a while.")
    if risks:
        values = ", ".join(map(plan.knob.show, plan.values))
        question = f"sweep {plan.knob.label} through {values}?"
        deck.dialog = Question(question, " ".join(risks), partial(_begin, deck, plan))
    else:
        _begin(deck, plan)


def _begin(deck: Deck, plan: SweepPlan) -> None:
    """Open the laboratory page, and start the sweep. The user has already confirmed unsafe values and restarts."""

    def start(cluster: LocalCluster) -> str:
        cluster.start_sweep(plan.knob.name, plan.values, unsafe=True, restart=True)
        return f"the sweep of {plan.knob.label} has begun"

    # Drop the user's choice of metric, so that the page shows the one that this change affects.
    deck.view = replace(deck.view, lab=deck.view.lab._replace(figure=None))
    deck.turn_to("lab")
    deck.part(Tuning).call(start)


def _stop(cluster: LocalCluster) -> str:
    """Stop the sweep, and return the notice for the user."""
    return "the sweep has ended" if cluster.stop_sweep() else "there is no sweep"


def _chosen(deck: Deck) -> Knob | None:
    """Return the knob under the cursor, if a sweep can turn it."""
    knob = KNOBS.get(selected(deck.frame, deck.view))
    return knob if knob and knob.is_sweepable else None


def _toggle(deck: Deck) -> None:
    """Stop the running sweep, or else sweep the selected knob through its usual values."""
    frame = deck.source.latest()
    if frame and frame.sweep and frame.sweep.state != "ended":
        sweep(deck, "stop")
    elif knob := _chosen(deck):
        sweep(deck, knob.name)
    else:
        deck.say("select the knob to sweep first, such as writers or nodes")


def _ask(deck: Deck) -> None:
    """Ask for a knob and the values to sweep."""
    if deck.part(Tuning).may_act():
        usual = usual_text(_chosen(deck) or KNOBS["nodes"])
        deck.dialog = Prompt("Sweep: a knob and its values", usual, partial(sweep, deck))


KEYS: Final = (
    Key("A", "sweep", "measure the knob's usual values alternately, and draw the curve; stop a sweep", _toggle, "sweep", "act"),
    Key("", "sweep values", "sweep values that you type, as in: sweep nodes=3,5,7", _ask, when="act"),
)  # fmt: skip
