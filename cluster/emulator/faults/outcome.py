"""The line with which the command line and the dashboard confirm a verb."""

from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import ACTIONS_BY_NAME


def outcome(result: ActionResult, names: NodeNames = NUMBERED) -> str:
    """Name the verb and its nodes, with their new states if its group can change them."""
    if result.action.startswith(("net-", "clock-", "client-")):
        is_set = ACTIONS_BY_NAME[result.action].options.get("for_ms")
        return f"{result.action}: {'set on ' if is_set else ''}{names.join(result.nodes, ', ')}"
    nodes = sorted(result.nodes, key=names.digit)
    states = ", ".join(f"{names(node)} {result.states[NUMBERED(node)]}" for node in nodes)
    return f"{result.action}: {states}"
