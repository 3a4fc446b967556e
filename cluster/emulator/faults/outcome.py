"""The line with which the command line and the dashboard confirm a verb."""

from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import ACTIONS_BY_NAME


def outcome(result: ActionResult, names: NodeNames = NUMBERED) -> str:
    """Return the line that confirms a verb: its name and nodes, and their new states if it can change processes."""
    if result.action.startswith(("net-", "clock-", "client-")):
        lasts = ACTIONS_BY_NAME[result.action].options.get("for_ms")
        prefix = "set on " if lasts else ""
        return f"{result.action}: {prefix}{names.join(result.nodes, ', ')}"
    nodes = sorted(result.nodes, key=names.digit)
    states = ", ".join(f"{names(node)} {result.states[NUMBERED(node)]}" for node in nodes)
    return f"{result.action}: {states}"
