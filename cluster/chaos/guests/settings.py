"""Turns a scenario and `--bin` into what the workloads and the supervisor take."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from cluster.chaos.scenario import Scenario
from cluster.guest.workloads import Options
from cluster.supervisor.children.processes import NodeProgram
from cluster.system.exits import UsageError
from node.guest.wire import guest_numbers

Program = str | Path | Sequence[str | Path]
"""The path of a program, or that path followed by arguments."""


def command_of(program: Program) -> list[str]:
    """Return a program with its arguments."""
    return [os.fspath(word) for word in ([program] if isinstance(program, str | Path) else program)]


def program_for(scenario: Scenario, program: Program | None) -> NodeProgram | None:
    """Return what runs as a node; None: raftdeck's own. Raises `UsageError` unless it fits the scenario."""
    kind = scenario.workload.kind
    if program is None:
        if scenario.has_guests:
            raise UsageError(f"the workload {kind} needs your own node; name it with --bin")
        return None
    if not scenario.has_guests:
        raise UsageError(
            f"{scenario.name}: the workload {kind} needs raftdeck's own nodes;"
            " choose one for your node, such as: --workload lin-kv"
        )
    options_of(scenario, 0)
    return NodeProgram.of_guest(command_of(program))


def options_of(scenario: Scenario, seed: int) -> Options:
    """Return the options of a scenario's workload. Raises `UsageError`."""
    traffic = scenario.workload
    try:
        return Options(
            workload=traffic.kind,
            nodes=tuple(guest_numbers(scenario.cluster.nodes)),
            concurrency=traffic.concurrency,
            seed=seed,
            topology=traffic.topology,
            latency_ms=scenario.cluster.latency_ms,
            consistency_models=traffic.consistency_models,
            availability=scenario.invariants.availability_min,
            key_count=traffic.key_count,
            max_txn_length=traffic.max_txn_length,
            max_writes_per_key=traffic.max_writes_per_key,
            timeout_s=traffic.timeout_s,
        )
    except ValueError as error:
        raise UsageError(str(error)) from None
