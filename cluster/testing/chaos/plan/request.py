"""What a user asks to be tested. `test`, `run`, `sim run` and the pytest fixture each build a `TestRequest`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from cluster.common.scenario_terms import LatencyDist

if TYPE_CHECKING:
    from cluster.emulator.local import LocalCluster
    from cluster.emulator.supervisor.children.processes import NodeProgram
    from cluster.testing.chaos.scenario.script import Scenario

CLIENTS_MAX: Final = 256


@dataclass(frozen=True, slots=True, kw_only=True)
class Overrides:
    """The options that replace keys of a scenario. None leaves a key as it is."""

    seconds: float | None = None
    # Keys of the table cluster.
    nodes: int | None = None
    engine: str | None = None
    latency_ms: int | None = None
    latency_dist: LatencyDist | None = None
    hardware: str | None = None
    disk: str | None = None
    nic: str | None = None
    regions: str | None = None
    round_trips: str | None = None
    client_region: str | None = None
    # Keys of the table workload.
    kind: str | None = None
    rate: float | None = None
    concurrency: str | None = None
    """A number, or a number for each node such as "2n"."""
    topology: str | None = None
    consistency_models: tuple[str, ...] | None = None
    key_count: int | None = None
    max_txn_length: int | None = None
    max_writes_per_key: int | None = None
    retries: bool | None = None
    settle_s: float | None = None
    timeout_s: float | None = None
    # Keys of the table invariants.
    availability_min: float | None = None
    # Keys of the table nemesis.
    faults: tuple[str, ...] | None = None
    interval_s: float | None = None
    on: str | None = None
    peer: str | None = None

    def of_table(self, keys: Sequence[str]) -> dict[str, Any]:
        """Return the values that are given for the keys of a table."""
        return {key: value for key in keys if (value := getattr(self, key, None)) is not None}


@dataclass(frozen=True, slots=True, kw_only=True)
class TestRequest:
    """One test, before it is fitted to its nodes by `cluster.testing.chaos.plan.planning.plan_test`."""

    __test__ = False  # pytest must not collect it

    scenario: str | Path | Scenario | None = None
    """A name or a file. None: a scenario without steps. A `Scenario` is only fitted: it is not adapted, and no override applies."""
    overrides: Overrides = Overrides()
    is_optional: bool = False
    """The user has not chosen this scenario by its name, so it may be left out."""

    # The nodes. Without any of these, they are new nodes of raftdeck on this machine.
    bin: Sequence[str] = ()
    """A user's program with its arguments."""
    program: NodeProgram | None = None
    """A real server, perhaps with a user's client, or a special node."""
    cluster: LocalCluster | None = None
    on: str = ""
    is_simulated: bool = False
    settings: Mapping[str, Any] = field(default_factory=dict)
    """Fields of `ClusterSpec`."""
    watches_disks: bool = False
    """Whether the files of a real server are watched even if no step needs it."""

    # What runs beside the nodes. Without either, the scenario ends the run.
    command: Sequence[str] = ()
    """A user's command, which replaces the workload."""
    limit_s: float = 0
    """Of the command."""
    block: str | None = None
    """The name of a user's test, whose `with` block causes the faults."""
