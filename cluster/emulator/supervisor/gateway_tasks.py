"""Tasks that bring the etcd and Kafka gateways to a known state, when a test is repeated on one cluster."""

import time

from cluster.common.exits import OperationFailedError
from cluster.emulator.supervisor.operations import Operation, Operations
from cluster.emulator.supervisor.protocol import GatewayTask


def run_gateway_task(operations: Operations, task: GatewayTask) -> Operation[None]:
    """Run a task, and wait until all gateways have completed it."""
    match task:
        case "drain":  # finish background work, such as late writes
            operations.gateways.drain()
        case "fence":  # end the sessions of silent Kafka brokers now
            operations.observer.controller.expire_sessions(time.monotonic())
        case "update":  # tell the gateways the newest leader
            operations.gateways.see((yield from operations.fresh_frame()))
        case "reset":  # give the Kafka brokers their first roles back, and restart them
            operations.observer.controller.forget_absences()
            operations.gateways.see((yield from operations.fresh_frame()))
            operations.gateways.restart("kafka")
    if errors := (yield from operations.gateways.settle()):
        raise OperationFailedError(errors[0])
