"""Passes the questions of tools about log entries to the nodes."""

import time
from collections.abc import Generator
from typing import Final

from cluster.common.exits import CommandError
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.operations import Operations
from cluster.emulator.supervisor.protocol import AskNodes

ANSWER_S: Final = 1.0


def relay_question(
    operations: Operations, request: AskNodes
) -> Generator[None, None, dict[int, object]]:
    """Ask the running nodes of the request at the same time, each with its own arguments.

    Return the answers by node. A node that fails, or does not answer within `ANSWER_S`, is left out.
    """
    waiting = {
        node: operations.asked(node, request.question, request.by_node[node])
        for node, process in operations.processes.items()
        if node in request.by_node and process.state is ProcessState.RUNNING
    }
    answers: dict[int, object] = {}
    deadline = time.monotonic() + ANSWER_S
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
