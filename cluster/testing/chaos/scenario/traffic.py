"""Turns a scenario into the options of its workload."""

from typing import Final

from cluster.common.exits import UsageError
from cluster.common.names import NodeNames
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.chaos.workloads.options import Options

_TRANSACTIONS: Final = ("txn-list-append", "txn-rw-register")
_USED_BY: Final = {
    "input": ("files",),
    "redelivery_s": ("queue",),
    "topology": ("broadcast",),
    "key_count": ("lin-kv", "kafka", "lock", *_TRANSACTIONS),
    "max_txn_length": _TRANSACTIONS,
    "max_writes_per_key": ("kafka", *_TRANSACTIONS),
}
_IGNORED_BY: Final = {"value_bytes": ("bank", "percolator", "list-append", "files")}


def unused_keys(scenario: Scenario) -> list[str]:
    """Return the settings of `[workload]` that its kind has no use for."""
    kind = scenario.workload.kind
    of_api = () if scenario.workload.api == "etcd" else ("expensive_percent", "roaming")
    return [
        text
        for key, text in scenario.chosen("workload").items()
        if kind not in _USED_BY.get(key, (kind,))
        or kind in _IGNORED_BY.get(key, ())
        or key in of_api
    ]


def options_of(scenario: Scenario, seed: int) -> Options:
    """Return the options of a scenario's workload. Raises `UsageError`."""
    traffic = scenario.workload
    count = scenario.cluster.nodes
    names = NodeNames(count if scenario.kind.counts_from_zero else 0)
    try:
        return Options(
            workload=traffic.kind,
            nodes=tuple(map(names, sorted(range(1, count + 1), key=names.digit))),
            concurrency=traffic.concurrency,
            seed=seed,
            topology=traffic.topology,
            latency_ms=scenario.cluster.latency_ms,
            consistency_models=traffic.consistency_models,
            availability=scenario.invariants.availability_min,
            key_count=traffic.key_count,
            max_txn_length=traffic.max_txn_length,
            max_writes_per_key=traffic.max_writes_per_key,
            retries=traffic.retries,
            timeout_s=traffic.timeout_s,
            keys=traffic.keys,
            skew=traffic.skew,
            value_bytes=traffic.value_bytes,
            input=traffic.input,
            api=traffic.api,
            answer_s=scenario.answer_s,
        )
    except ValueError as error:
        raise UsageError(str(error)) from None
