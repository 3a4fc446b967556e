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


def remedy(frame: ClusterFrame, node_frame: NodeFrame) -> str | None:
    """Return the verb of `raftdeck node` that brings a frozen or dead node back: "resume", "heal" or "start".

    None if no verb helps, because the node has refused its files and would do so again.
    """
    if node_frame.process.state.alive:  # it has a process but does not run, so it is frozen
        return "resume"
    if any(
        fault.action.startswith("file-") and node_frame.node in fault.nodes
        for fault in frame.faults
    ):
        return "heal"
    return None if node_frame.process.exit_code in _REFUSALS else "start"


def advice(frame: ClusterFrame, away: Sequence[NodeFrame], count: int) -> str:
    """Return the commands that bring `count` of the nodes in `away` back, choosing those that are likeliest to work."""
    under_fault = {
        node
        for fault in frame.faults
        if fault.action.startswith(("net-", "disk-"))
        for node in fault.nodes
    }

    def rank(node_frame: NodeFrame) -> tuple[bool, bool, bool, int]:
        """Return a sort key: the nodes that are likeliest to work again come first."""
        verb = remedy(frame, node_frame)
        has_crashed = node_frame.process.state is ProcessState.CRASHED
        return verb is None, node_frame.node in under_fault, has_crashed, _PREFERRED.index(verb)

    names_by_verb: dict[str | None, list[str]] = {}
    for node_frame in sorted(away, key=rank)[:count]:
        names_by_verb.setdefault(remedy(frame, node_frame), []).append(frame.names(node_frame.node))
    if refusing := names_by_verb.get(None):  # no verb helps these nodes
        return (
            f"too few nodes can start from their files; for the reason: raftdeck logs {refusing[0]};"
            " if the files are lost: raftdeck recover --help"
        )
    commands = (f"raftdeck node {verb} {','.join(names)}" for verb, names in names_by_verb.items())
    data_loss_note = _IF_LOST if "start" in names_by_verb and frame.kind.runs_raft else ""
    return f"{data_loss_note}next: {' && '.join(commands)}"
