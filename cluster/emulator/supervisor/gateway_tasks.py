"""What a test that is repeated on one cluster asks of the gateways. None of it is a fault."""

import time

from cluster.common.exits import OperationFailedError, UsageError
from cluster.emulator.supervisor.operations import Operation, Operations


def run_gateway_task(operations: Operations, task: str) -> Operation:
    """Run one of `cluster.emulator.local.GatewayTask`."""
    match task:
        case "drain":
            operations.ports.drain()
        case "fence":
            operations.observer.controller.expire_sessions(time.monotonic())
        case "update":
            operations.ports.see((yield from operations.fresh_frame()))
        case "reset":
            operations.observer.controller.forget_absences()
            operations.ports.see((yield from operations.fresh_frame()))
            operations.ports.restart("kafka")
        case _:
            raise UsageError(f"unknown task of the gateways {task!r}")
    if late := (yield from operations.ports.settle()):
        raise OperationFailedError(late[0])
    return {}
