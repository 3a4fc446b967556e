"""Passes the questions of tools about log entries to the nodes."""

import time
from collections.abc import Mapping
from typing import Any, Final, get_args

from cluster.common.exits import CommandError, UsageError
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.control import Question
from cluster.emulator.supervisor.operations import Operation, Operations

ANSWER_S: Final = 1.0


def relay_question(operations: Operations, args: Mapping[str, Any]) -> Operation:
    """Ask each node of `args["of"]` with its own arguments. Return the answers that come in time, by node."""
    question, by_node = args.get("question"), args.get("of")
    is_map = isinstance(by_node, dict) and all(isinstance(x, dict) for x in by_node.values())
    if not (is_map and isinstance(question, str) and question in get_args(Question)):
        raise UsageError("ask: expected a question, and the arguments for each node")
    assert by_node is not None
    waiting = {
        node: operations.asked(node, question, by_node[node])
        for node, process in operations.processes.items()
        if node in by_node and process.state is ProcessState.RUNNING
    }
    answers, deadline = {}, time.monotonic() + ANSWER_S
    while time.monotonic() < deadline:
        for node, asking in list(waiting.items()):
            try:
                next(asking)
            except StopIteration as end:
                answers[node] = end.value
                del waiting[node]
            except CommandError:
                del waiting[node]
        if not waiting:
            break
        yield
    for asking in waiting.values():
        asking.close()
    return answers
