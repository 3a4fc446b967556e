"""Which keys and verbs the dashboard does not offer for a kind of node, and why.

A verb is an `Action` of the fault table, such as kill or net-isolate. A kind (`NodeKind`) says what the nodes run, such
as a user's program or a real server, and which features they have. A `Key` is a command of the dashboard.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from cluster.emulator.faults.guests import refusal
from cluster.emulator.faults.table import ACTIONS_BY_NAME, Action
from cluster.emulator.kind.protocol import Feature, NodeKind
from cluster.emulator.status.faults import HOLD
from dashboard.screen.keys import Key

_FEATURES: Final[Mapping[str, Feature]] = {
    **dict.fromkeys(("messages", "hold network", "deliver", "drop", "duplicate"), "messages"),
    **dict.fromkeys(("groups", "previous group", "next group"), "groups"),
    "wal": "wal",
    "keys": "keys",
    "write": "write",
    "dlog": "dlog",
    "sql": "sql",
}
"""By the command of a key, what it needs."""


def key_refusal(kind: NodeKind, command: str) -> str:
    """Return why a command of the dashboard cannot work on this kind of node; "" if it can."""
    if command == "node add":
        return kind.lacks_verb("add")
    if command == "step":
        return refusal("net-step", kind)
    if command == "time out":
        return refusal("timeout", kind)
    if command in ("load", "toggle load") and "load" not in kind.knobs:
        return kind.lacks("write")
    return kind.lacks(_FEATURES[command]) if command in _FEATURES else ""


def with_adjusted_help(kind: NodeKind, keys: Iterable[Key]) -> tuple[Key, ...]:
    """Return the commands, with the help of "hold network" corrected if raftdeck cannot hold the nodes' timers."""
    if kind.exposes_timers:
        return tuple(keys)
    words = "hold all messages, and release them; timers keep running"
    return tuple(replace(key, help=words) if key.command == "hold network" else key for key in keys)


def verb_refusal(action: Action, kind: NodeKind) -> str:
    """Return why a verb cannot work on this kind of node; "" if it can.

    A custom verb, which is not in the built-in table, is never refused here: the runner decides.
    """
    return refusal(action, kind) if action.name in ACTIONS_BY_NAME else ""


def verbs_for(kind: NodeKind, actions: Iterable[Action]) -> tuple[Action, ...]:
    """Return the verbs that work on this kind of node.

    If raftdeck cannot hold the nodes' timers, the description of the verb that holds messages says so.
    """
    usable = tuple(action for action in actions if not verb_refusal(action, kind))
    # Drop a verb such as "disk heal" if its group has no usable fault that it could end.
    groups = {verb.group for verb in usable if not verb.ends_faults}
    usable = tuple(verb for verb in usable if verb.group in groups)
    if kind.exposes_timers:
        return usable
    words = "its messages wait, but its timers keep running"
    return tuple(replace(verb, effect=words) if verb.name == HOLD else verb for verb in usable)
