"""What a test that is repeated on one cluster asks of the gateways. None of it is a fault."""

import time

from cluster.common.exits import OperationFailedError
from cluster.emulator.supervisor.operations import Operation, Operations
from cluster.emulator.supervisor.protocol import GatewayTask


def run_gateway_task(operations: Operations, task: GatewayTask) -> Operation[None]:
    """Run a task, and wait until all gateways have completed it."""
    match task:
        case "drain":
            operations.gateways.drain()
        case "fence":
            operations.observer.controller.expire_sessions(time.monotonic())
        case "update":
            operations.gateways.see((yield from operations.fresh_frame()))
        case "reset":
            operations.observer.controller.forget_absences()
            operations.gateways.see((yield from operations.fresh_frame()))
            operations.gateways.restart("kafka")
    if late := (yield from operations.gateways.settle()):
        raise OperationFailedError(late[0])
