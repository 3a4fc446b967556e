"""Checks the verbs of `cluster.faults.actions` against what a kind of node declares."""

from __future__ import annotations

from cluster.faults.actions import ACTIONS_BY_NAME, Action
from cluster.faults.options import Options
from cluster.kinds.names import load_kind
from cluster.kinds.protocol import NodeKind
from cluster.system.exits import UnsupportedFaultError, UsageError


def refusal(action: Action | str, kind: NodeKind | None = None) -> str:
    """Return why a verb cannot work on a kind of node, by default a user's program; "" if it can."""
    verb = ACTIONS_BY_NAME[action] if isinstance(action, str) else action
    kind = kind or load_kind("program")
    return "" if verb.word == "heal" else kind.lacks_verb(verb.name, verb.group)


def check_fits(verb: Action, given: Options, kind: NodeKind) -> None:
    """Raise `UsageError` if a verb with these options cannot work on a kind of node."""
    nodes = kind.flag or kind.words.nodes
    if why := refusal(verb, kind):
        raise UnsupportedFaultError(f"{verb.command} does not work with {nodes}: {why}")
    if "messages" in given and kind.lacks("messages"):
        why = kind.lacks("messages")
        raise UnsupportedFaultError(f"{verb.command} --messages does not work with {nodes}: {why}")
    if "files" in given and not kind.has_own_files:
        raise UnsupportedFaultError(
            f"{verb.command} --files is only for a cluster with --server or --bin"
        )
    how = "write type:NAME" if kind.names_messages else "type:NAME is only for a cluster with --bin"
    for word in str(given["messages"]).split(",") if "messages" in given else ():
        if word.startswith("type:") != kind.names_messages:
            raise UsageError(f"--messages {word}: these nodes send no such message; {how}")


def check_watchable(what: str, kind: NodeKind) -> None:
    """Raise `UnsupportedFaultError` if these nodes need the watcher of disks, and this system cannot run it."""
    if kind.needs_watcher:
        from node.disk.support import refusal as why_not  # it makes a trial

        if why := why_not():
            raise UnsupportedFaultError(
                f"{what} does not work with {kind.flag} on this system: {why}"
            )
