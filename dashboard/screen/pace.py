"""The speed control. A live cluster has three speeds: full, slow motion, and held with single steps.

`deck` is the controller: the state that all pages share. During a hold, the cluster delivers no message and fires no
timer. A verb is an action of the fault table; `HOLD` is the one that begins a hold.
"""

from typing import Final

from cluster.emulator.status.faults import HOLD
from cluster.emulator.status.frames import ClusterFrame
from dashboard.screen.deck import Deck
from dashboard.screen.faults import Faults
from dashboard.screen.keys import Key
from dashboard.screen.time_travel import TimeTravel
from dashboard.screen.tuning import Tuning

_HOW_TO_STEP: Final = "messages and timers are held: s makes one step, > continues"


def slower(deck: Deck) -> None:
    """Go from full speed to slow motion, and from there to a hold. A recording plays slower."""
    if deck.view.mode == "replay":
        deck.part(TimeTravel).change_speed(-1)
    elif (frame := _present(deck, "<")) is None:
        return
    elif frame.held():
        deck.say(_HOW_TO_STEP)
    elif _has_slow_motion(frame) and not _is_slow(frame):
        deck.part(Tuning).change({"slow": True})
        deck.say("slow motion: each message takes half a second; < holds them, > is full speed")
    else:
        _act(deck, HOLD, "<")


def faster(deck: Deck) -> None:
    """End a hold, or else go to full speed. A recording plays faster."""
    if deck.view.mode == "replay":
        deck.part(TimeTravel).change_speed(1)
    elif (frame := _present(deck, ">")) is None:
        return
    elif frame.held():
        _act(deck, "net-release", ">")
    elif _has_slow_motion(frame) and _is_slow(frame):
        deck.part(Tuning).change({"slow": False})
        deck.say("full speed")
    else:
        deck.say("the cluster cannot go faster; < slows it down")


def step(deck: Deck) -> None:
    """Begin a hold. During one, advance by a step: deliver the held messages, or let the next timer expire."""
    if (frame := _present(deck, "s")) is not None:
        _act(deck, "net-step" if frame.held() else HOLD, "s")


def _present(deck: Deck, key: str) -> ClusterFrame | None:
    """Jump to the present, because the pressed `key` changes the live cluster, and return the newest frame.

    On a read-only dashboard, say so and return None.
    """
    if "act" not in deck.features:
        deck.say(f"{key}: this dashboard is read-only")
        return None
    if deck.view.mode != "live":
        deck.part(TimeTravel).to_present()
    return deck.source.latest()


def _has_slow_motion(frame: ClusterFrame) -> bool:
    """Tell whether this cluster can be put into slow motion."""
    return frame.knobs is not None and "slow" in frame.kind.knobs


def _is_slow(frame: ClusterFrame) -> bool:
    """Tell whether the cluster is in slow motion."""
    return frame.knobs is not None and frame.knobs.slow


def _act(deck: Deck, name: str, key: str) -> None:
    """Run the verb `name` on all nodes. The events name the pressed `key` as its cause."""
    faults = deck.part(Faults)
    action = next(action for action in faults.actions if action.name == name)
    faults.ask_or_act(action, "all", f"you ({key})")


SLOWER: Final = Key(
    "less_than_sign", "slower", "slow motion, and then hold; a replay plays slower", slower
)
FASTER: Final = Key(
    "greater_than_sign",
    "faster",
    "end the hold, and then full speed; a replay plays faster",
    faster,
)
STEP: Final = Key(
    "s", "step", "hold, and then deliver the held messages or run the next timer", step, when="act"
)
KEYS: Final = (SLOWER, STEP, FASTER)
