"""The line with which the command line and the dashboard confirm a verb."""

from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import ACTIONS_BY_NAME


def outcome(result: ActionResult, names: NodeNames = NUMBERED) -> str:
    """Return the line that confirms a verb to the user, such as "kill: n1 killed" or "net-isolate: set on n1"."""
    # These verbs change no process, so the line leaves out the states of the nodes.
    if result.action.startswith(("net-", "clock-", "client-")):
        default_duration_ms = ACTIONS_BY_NAME[result.action].options.get("for_ms")
        prefix = "set on " if default_duration_ms else ""
        return f"{result.action}: {prefix}{names.join(result.nodes, ', ')}"
    # Order the nodes by the numbers that the user sees. The keys of `states` are the internal names.
    nodes = sorted(result.nodes, key=names.digit)
    states = ", ".join(f"{names(node)} {result.states[NUMBERED(node)]}" for node in nodes)
    return f"{result.action}: {states}"
