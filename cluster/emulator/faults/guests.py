"""Checks the verbs of `cluster.emulator.faults.table` against what a kind of node declares.

A *verb* is a command such as `disk slow`. A *kind* says what the nodes run: raftdeck's own Raft, a real server
(`--server`) or a user's program (`--bin`). The last two keep their *own files* in place of raftdeck's log, and disk
faults reach those through the *tracer*, which intercepts system calls.
"""

from typing import Final

from cluster.common.exits import UnsupportedFaultError, UsageError
from cluster.emulator.faults.options import Options
from cluster.emulator.faults.table import ACTIONS_BY_NAME, Action
from cluster.emulator.kind.names import load_kind
from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.status.states import ProcessState

_OF_OWN_FILES: Final = {
    "disk-slow": "every sync takes 100 ms longer, for 10 s",
    "disk-fail": "its next sync fails with EIO",
    "disk-short": "its next write ends half-way with ENOSPC",
    "disk-flip": "one bit of its stored data flips, for good",
    "kill": "SIGKILL: ends at once, with no warning; its files stay as they are",
    "start": "a new process on the old files",
    "restart": "SIGTERM, then a new process on the same files",
}
"""Effects that promise nothing of what a server or program does next."""
_UNSYNCED: Final = frozenset(ProcessState) - {ProcessState.STOPPED}
"""The states in which own files may have unsynced changes."""


def effect_of(verb: Action, kind: NodeKind | None) -> str:
    """Say what a verb does to a node. Servers and programs with their own files get a more general text."""
    has_own_files = kind is not None and kind.has_own_files
    return _OF_OWN_FILES.get(verb.name, verb.effect) if has_own_files else verb.effect


def states_for(verb: Action, kind: NodeKind) -> frozenset[ProcessState]:
    """Return the process states in which a verb applies to a kind of node.

    A power cut also applies to a crashed or killed node with its own files, which may have unsynced
    changes.
    """
    return _UNSYNCED if verb.cuts_power and kind.has_own_files else verb.applies_to


def refusal(action: Action | str, kind: NodeKind | None = None) -> str:
    """Return why a verb cannot work on a kind of node, by default a user's program; "" if it can."""
    verb = ACTIONS_BY_NAME[action] if isinstance(action, str) else action
    kind = kind or load_kind("program")
    # Every kind has the verbs that only heal, without declaring them.
    return "" if verb.word == "heal" else kind.lacks_verb(verb.name, verb.group)


def check_fits(verb: Action, given: Options, kind: NodeKind) -> None:
    """Raise `UsageError` if a verb with these options cannot work on a kind of node."""
    nodes = kind.flag or kind.words.nodes
    if why := refusal(verb, kind):
        raise UnsupportedFaultError(f"{verb.command} does not work with {nodes}: {why}")
    if "messages" in given and kind.lacks("messages"):
        why = kind.lacks("messages")
        raise UnsupportedFaultError(f"{verb.command} --messages does not work with {nodes}: {why}")
    # `disk at` can also select among the files of raftdeck's own log.
    if "files" in given and not kind.has_own_files and verb.name != "disk-at":
        raise UnsupportedFaultError(
            f"{verb.command} --files is only for a cluster with --server or --bin"
        )
    how = "write type:NAME" if kind.names_messages else "type:NAME is only for a cluster with --bin"
    if "messages" in given:
        for word in str(given["messages"]).split(","):
            # A user's program has only messages of the form type:NAME, and other nodes have none of these.
            if word.startswith("type:") != kind.names_messages:
                raise UsageError(f"--messages {word}: these nodes send no such message; {how}")


def check_watchable(what: str, kind: NodeKind) -> None:
    """Raise `UnsupportedFaultError` if these nodes need the tracer for `what`, and this system cannot run it."""
    if kind.needs_watcher:
        from cluster.external.tracer.support import refusal as why_not

        if why := why_not():  # the first call tries the tracer out
            raise UnsupportedFaultError(
                f"{what} does not work with {kind.flag} on this system: {why}"
            )
