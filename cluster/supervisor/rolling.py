"""The steps of a rolling restart: when one is needed, when it may begin, and which node may stop."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Collection, Mapping
from typing import Any, Final

from cluster.knobs.table import (
    KNOBS,
)
from cluster.spec import ClusterSpec
from cluster.supervisor.operations import ActionRequest, Operation, Operations, sleep
from cluster.system.exits import (
    CommandError,
    UnavailableError,
    UsageError,
)
from cluster.view.frames import ClusterFrame, ProcessState
from wal.policy import fixed_changes

HEALTHY_TIMEOUT_S: Final = 30.0
"""How long a rolling restart waits until all nodes are healthy: before it begins, and after each node."""
LOOK_S: Final = 0.05


def restart_again(operations: Operations, nodes: Collection[int], by: str) -> Operation:
    """Restart nodes, the sick ones first. Return those that must keep running because others are sick."""
    processes = operations.processes
    healthy = (yield from operations.fresh_frame()).healthy()
    left = sorted(processes.keys() & nodes, key=lambda x: (processes[x].alive, x in healthy, x))
    while left and (yield from _may_restart(operations, left[0])):
        with contextlib.suppress(CommandError):  # the node's own event has the cause
            yield from restart(operations, left.pop(0), by)
    return sorted(left)


def _may_restart(operations: Operations, node: int) -> Operation:
    """Tell whether a node is down, or all others are healthy. Wait for those that run."""
    processes = operations.processes
    if node not in processes or not processes[node].alive:
        return True
    others = processes.keys() - {node}
    if any(processes[other].state is not ProcessState.RUNNING for other in others):
        return False
    try:
        yield from until_healthy(operations, but=node)
    except CommandError:
        return False
    return True


def restart(operations: Operations, node: int, by: str) -> Operation:
    """Restart one node for the step `by`."""
    yield from operations.act(ActionRequest("restart", operations.spec.names(node), step=by))


def until_healthy(operations: Operations, but: int = 0) -> Operation:
    """Wait until all nodes except one are healthy. Raises `UnavailableError`."""
    deadline = time.monotonic() + HEALTHY_TIMEOUT_S
    while names := _unhealthy((yield from operations.fresh_frame()), but):
        if time.monotonic() > deadline:
            raise UnavailableError(f"not healthy after {HEALTHY_TIMEOUT_S:.0f} s: {names}")
        yield from sleep(LOOK_S)


def restart_reasons(old: ClusterSpec, new: ClusterSpec) -> list[str]:
    """Name the differences that a running node cannot take over."""
    fixed = fixed_changes(old.wal, new.wal) + ["engine"] * (old.engine != new.engine)
    return fixed + [KNOBS["power_loss"].label] * (old.power_loss != new.power_loss)


def check_restart(frame: ClusterFrame, fixed: list[str], args: Mapping[str, Any]) -> None:
    """Raise `CommandError` unless a rolling restart is confirmed and possible."""
    if args.get("restart") is not True and fixed != ["engine"]:
        raise UsageError(
            f"a running log cannot change {', '.join(fixed)}; to restart the nodes one by one, add --restart"
            " (in Python: restart=True)"
        )
    if names := _unhealthy(frame):
        raise UnavailableError(
            f"a rolling restart needs all nodes healthy; first start or heal {names}"
        )


def _needs_repair(frame: ClusterFrame) -> bool:
    """Tell whether a node is down or frozen, or a link is cut."""
    is_down = any(part.process.state is not ProcessState.RUNNING for part in frame.nodes)
    return is_down or any(fault.sign == "CUT" for fault in frame.faults)


def _unhealthy(frame: ClusterFrame, but: int = 0) -> str:
    healthy = (*frame.healthy(), but)
    return frame.names.join([x.node for x in frame.nodes if x.node not in healthy], ", ")


def is_recovering(frame: ClusterFrame) -> bool:
    """Tell whether some nodes are unhealthy, and need only time."""
    return bool(_unhealthy(frame)) and not _needs_repair(frame)
