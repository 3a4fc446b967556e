"""Which keys and verbs the dashboard does not offer for a kind of node, and why."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from cluster.faults.actions import Action
from cluster.faults.guests import refusal
from cluster.view.frames import HOLD
from dashboard.screen.keys import Key
from node.kinds import NO_MESSAGES, NodeKind

_NO_WRITES: Final = (
    "the dashboard cannot write to a program; up --bin -w WORKLOAD sends it requests"
)
_NEED_CLIENTS: Final[Mapping[str, str]] = {
    "write": _NO_WRITES,
    "load": _NO_WRITES,
    "toggle load": _NO_WRITES,
    "keys": "raftdeck cannot read the keys of a program",
    "dlog": "the distributed log needs raftdeck's own nodes, not a program",
    "sql": "SQL needs raftdeck's own nodes, not a program",
}
_NOT_OF_SERVERS: Final[Mapping[str, str]] = {
    **dict.fromkeys(
        ("messages", "hold network", "deliver", "drop", "duplicate", "write"), NO_MESSAGES
    ),
    **dict.fromkeys(("groups", "previous group", "next group"), "a real server has no groups"),
    "wal": "raftdeck cannot read the log files of a real server",
    "keys": "use the server's own client to read its keys",
    "sql": "SQL needs raftdeck's own nodes, not a real server",
}


def key_refusal(kind: NodeKind, command: str) -> str:
    """Return why the command of a key cannot work; "" if it can."""
    if command == "node add":
        return kind.refused_verbs.get("add", "")
    if command == "time out":
        return refusal("timeout", kind)
    if kind.runs_server:
        return _NOT_OF_SERVERS.get(command, "")
    if command in ("groups", "previous group", "next group"):
        return "" if kind.runs_raft else "a program has no groups"
    return "" if kind.serves_clients else _NEED_CLIENTS.get(command, "")


def keys_for(kind: NodeKind, keys: Iterable[Key]) -> tuple[Key, ...]:
    """Return the keys with the help that is true of these nodes."""
    if kind.exposes_timers:
        return tuple(keys)
    words = "hold all messages, and release them; timers keep running"
    return tuple(replace(key, help=words) if key.command == "hold network" else key for key in keys)


def verbs_for(kind: NodeKind, actions: Iterable[Action]) -> tuple[Action, ...]:
    """Return the verbs that work on these nodes."""
    usable = tuple(action for action in actions if not refusal(action, kind))
    if not kind.runs_program:  # a program's palette has every `heal`, as in earlier releases
        usable = tuple(one for one in usable if one.group not in kind.refused_verbs)
    if kind.exposes_timers:
        return usable
    words = "its messages wait, but its timers keep running"
    return tuple(replace(one, effect=words) if one.name == HOLD else one for one in usable)
