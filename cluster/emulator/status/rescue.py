"""Chooses the nodes that can bring a lost quorum back, and the commands for them."""

from collections.abc import Sequence
from typing import Final

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.states import ProcessState
from node.exits import NodeExit

_REFUSALS: Final = (
    NodeExit.CORRUPT_LOG, NodeExit.DATA_DIR_UNUSABLE, NodeExit.OTHER_FORMAT, NodeExit.FOREIGN_IDENTITY,
)  # fmt: skip
"""A node that has ended with one of these will do so again on the same files."""
_IF_LOST: Final = "raftdeck recover is needed only if their data is lost; "
_PREFERRED: Final = ("resume", "start", "heal", None)


def remedy(frame: ClusterFrame, part: NodeFrame) -> str | None:
    """Return the verb of `raftdeck node` that brings an absent node back. None: it refuses its files."""
    if part.process.state.alive:
        return "resume"
    if any(x.action.startswith("file-") and part.node in x.nodes for x in frame.faults):
        return "heal"
    return None if part.process.exit_code in _REFUSALS else "start"


def advice(frame: ClusterFrame, away: Sequence[NodeFrame], count: int) -> str:
    """Say how to bring `count` of the absent nodes back. Those that are likeliest to work come first."""
    hindered = {
        node for x in frame.faults if x.action.startswith(("net-", "disk-")) for node in x.nodes
    }

    def rank(part: NodeFrame) -> tuple[bool, bool, bool, int]:
        verb = remedy(frame, part)
        has_crashed = part.process.state is ProcessState.CRASHED
        return verb is None, part.node in hindered, has_crashed, _PREFERRED.index(verb)

    chosen: dict[str | None, list[str]] = {}
    for part in sorted(away, key=rank)[:count]:
        chosen.setdefault(remedy(frame, part), []).append(frame.names(part.node))
    if refusing := chosen.get(None):
        return (
            f"too few nodes can start from their files; for the reason: raftdeck logs {refusing[0]};"
            " if the files are lost: raftdeck recover --help"
        )
    commands = (f"raftdeck node {verb} {','.join(names)}" for verb, names in chosen.items())
    lost = _IF_LOST if "start" in chosen and frame.kind.runs_raft else ""
    return f"{lost}next: {' && '.join(commands)}"
