"""Loads a cluster for a benchmark: reads one JSON plan per line, and answers with one result.

It uses the same keys, values and number of outstanding requests as the client of the bare pipe. With a `rate`
it submits puts at fixed times, in bulks of the same size.

    python -P -m cluster.bench.replication.driver '{"parent": PID, "cluster_id": HEX, "nodes": {"1": ADDRESS}}'
"""

import dataclasses
import gc
import json
import signal
import sys
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

from cluster.bench.replication.bare_pipe import KEY_BYTES, Plan, make_values, tell
from cluster.client.api import Client
from cluster.client.connections import Endpoints
from cluster.client.types import ClientConfig
from cluster.emulator.load.plan import OUTSTANDING_MAX, LoadPlan
from cluster.emulator.load.run import Load
from cluster.emulator.load.workload import Item, Workload
from node.limits import REPLIES_PER_SESSION_MAX
from node.raft.types import NodeId
from node.system.orphans import die_with_parent

TIMEOUT_S: Final = 30.0
"""Timeout of one put. It is much longer than any election, so a stall appears as a long latency and not
as an error."""


@dataclass(frozen=True, slots=True)
class PacedPlan(Plan):
    """A plan of the bare pipe, and puts per second. None: a closed loop, which is full load."""

    keys: int = 1_000
    rate: float | None = None
    operations: int | None = None
    """End earlier, after so many."""
    reads: bool = False
    """Linearizable gets instead of puts."""
    singly: bool = False
    """One future per operation instead of bulks."""

    @classmethod
    def of(cls, plan: Plan, **options: Any) -> PacedPlan:
        """Return a plan of the bare pipe with further fields."""
        return cls(**dataclasses.asdict(plan), **options)


def client_config(requests: int) -> ClientConfig:
    """Return the client's default settings, or with another number of requests in flight."""
    config = ClientConfig()
    if requests == config.requests_in_flight:
        return config
    span = REPLIES_PER_SESSION_MAX // requests
    operations = min(config.request_operations, span)
    return dataclasses.replace(config, requests_in_flight=requests, request_operations=operations)


@lru_cache(maxsize=1)
def _items(keys: int, value_bytes: int) -> list[Item]:
    values = make_values(value_bytes)
    return [Item(b"key-%08d" % n, values[n % len(values)]) for n in range(keys)]


def load_plan(plan: PacedPlan) -> LoadPlan:
    """Convert a plan to a `Load` plan."""
    items, total = _items(plan.keys, plan.value_bytes), plan.keys * plan.value_bytes
    return LoadPlan(
        Workload("a bench's keys", plan.keys, total, lambda _: iter(items), overwrites=True),
        outstanding=plan.outstanding if plan.rate is None else OUTSTANDING_MAX,
        seconds=plan.seconds,
        operations=plan.operations,
        timeout_s=TIMEOUT_S,
        bulk=1 if plan.singly else plan.bulk,
        read_percent=100 if plan.reads else 0,
        existing=[item.key for item in items] if plan.reads else (),
        rate=plan.rate,
    )


def drive(client: Client, plan: PacedPlan) -> dict[str, Any]:
    """Run the plan. Return what the bare pipe's client returns, and the errors."""
    load = Load(client, load_plan(plan))
    gc.freeze()  # the collector need not visit the modules and the items of the bench
    report = load.run()
    return {
        "seconds": report.seconds,
        "acked": report.acked,
        "bytes": report.acked * (KEY_BYTES + plan.value_bytes),
        "p50_ms": report.p50_ms or 0.0,
        "p99_ms": report.p99_ms or 0.0,
        "unsent": report.unsent,
        "errors": report.definite + report.indefinite,
        "error": report.last_error or "",
    }


def main() -> int:
    """Run plans until standard input ends."""
    config = json.loads(sys.argv[1])
    if not die_with_parent(config["parent"]):
        return 0
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent handles Ctrl-C
    nodes = {NodeId(int(node)): address for node, address in config["nodes"].items()}
    endpoints = Endpoints(bytes.fromhex(config["cluster_id"]), nodes)
    clients: dict[int, Client] = {}
    tell(ready=True)
    while line := sys.stdin.readline():
        plan = PacedPlan(**json.loads(line))
        if plan.requests not in clients:
            clients[plan.requests] = Client(endpoints, TIMEOUT_S, client_config(plan.requests))
            clients[plan.requests].put(b"first", b"")  # finds the leader and opens the session
        tell(**drive(clients[plan.requests], plan))
    for client in clients.values():
        client.close()
    return 0


if __name__ == "__main__":
    sys.exit(main())
