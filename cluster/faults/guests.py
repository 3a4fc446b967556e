"""Checks the verbs of `cluster.faults.actions` against what a kind of node can do (`node.kinds`)."""

from __future__ import annotations

from cluster.faults.actions import ACTIONS_BY_NAME, Action
from cluster.faults.options import Options
from cluster.system.exits import UnsupportedFaultError, UsageError
from node.kinds import GUEST, NodeKind


def refusal(action: Action | str, kind: NodeKind = GUEST) -> str:
    """Return why a verb cannot work on a kind of node; "" if it can."""
    verb = ACTIONS_BY_NAME[action] if isinstance(action, str) else action
    refused = kind.refused_verbs
    return "" if verb.word == "heal" else refused.get(verb.name) or refused.get(verb.group, "")


def check_fits(verb: Action, given: Options, kind: NodeKind) -> None:
    """Raise `UsageError` if a verb with these options cannot work on a kind of node."""
    if why := refusal(verb, kind):
        raise UnsupportedFaultError(f"{verb.command} does not work with {kind.flag}: {why}")
    if kind.runs_server and "messages" in given:
        why = refusal("net-loss", kind)
        raise UnsupportedFaultError(
            f"{verb.command} --messages does not work with {kind.flag}: {why}"
        )
    how = "write type:NAME" if kind.names_messages else "type:NAME is only for a cluster with --bin"
    for word in str(given["messages"]).split(",") if "messages" in given else ():
        if word.startswith("type:") != kind.names_messages:
            raise UsageError(f"--messages {word}: these nodes send no such message; {how}")
