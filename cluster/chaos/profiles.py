"""How a test runs, judges and reports a kind of node. Each kind has a `Profile` (`cluster.system.kinds.protocol.Code`)."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from cluster.chaos.evidence.record import Evidence
from cluster.chaos.judge import findings
from cluster.chaos.plan.by_kind import Planner
from cluster.chaos.play.inspector import Inspector
from cluster.chaos.report.episodes import Episode
from cluster.chaos.scenario.script import Scenario
from cluster.check.budget import Budget
from cluster.check.history import History
from cluster.check.judge import Judgement
from cluster.check.verdict import Finding
from cluster.local import LocalCluster
from cluster.supervisor.children.processes import NodeProgram
from cluster.system.exits import UnsupportedFaultError, UsageError
from cluster.system.kinds.names import load_code
from cluster.system.kinds.protocol import NodeKind
from cluster.view.faults import FaultTruth


class Cause(NamedTuple):
    """Why a run has not passed. Only a failed stage has more than the `story`."""

    why: str
    rule: str
    """The broken rule, or the statement that the evidence points to no single one."""
    is_one_rule: bool
    proof: Sequence[str] = ()
    needs_hint: bool = False
    """Whether the rule is so broad that the step's hint says more."""
    story: Sequence[str] = ()
    """What the messages show: a stall, the way of a wrong value, and outside a stage the rule."""


def _as_written(scenario: Scenario, *_: object) -> Scenario:
    if scenario.cluster.server:
        raise UsageError(f"{scenario.name} is for a real server; name it with --server")
    return scenario


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """The parts of a test that depend on the kind of node. Only `inspector` is required."""

    inspector: type[Inspector]

    # Before the run.
    planner: Planner = field(default_factory=Planner)
    fit: Callable[[Scenario, NodeProgram | None, LocalCluster | None], Scenario] = _as_written
    """Returns the scenario for a program or a running cluster of this kind. Raises `UsageError`."""
    settings: Mapping[str, Any] = field(default_factory=dict)
    """Fields of `ClusterSpec` for every cluster that a test starts."""
    options: Callable[[NodeProgram], Sequence[str]] = lambda _: ()
    """Returns the end of the command line that repeats a run of this program."""
    needs_new_nodes: bool = False
    """A test cannot use a running cluster, because its nodes have state."""
    measures_processes: bool = True
    """The memory and the descriptors of a node's process say something about the node."""

    # The verdict.
    judge_history: Callable[[Evidence, History, Budget], Judgement] = findings.judge_history
    judge_nodes: Callable[[Evidence, History, list[Finding]], list[Finding]] = findings.judge_nodes
    excuse: Callable[[Evidence, Finding], Finding] = lambda _evidence, finding: finding
    """Returns a failure as unknown if the nodes need not be to blame."""
    spared_faults: Callable[[Evidence], tuple[list[FaultTruth], str]] = lambda _: ([], "")
    """Returns the faults that could not strike and need not, and a sentence that says why."""

    # The report.
    arguments: Callable[[NodeProgram], list[str]] = lambda _: []
    """Returns the options that change this program, without secrets."""
    notes: Callable[[Evidence, Sequence[Finding]], list[str]] = lambda *_: []
    """Returns what the verdict leaves out. These lines are also in results.json."""
    explain: Callable[[Evidence, Sequence[Finding], Path], Cause | None] = lambda *_: None
    """Gets the findings and the data directory of a run that has not passed. Returns None if it has nothing to tell."""
    warnings: Callable[[Evidence], list[str]] = lambda _: []
    measures: Callable[[Evidence, Sequence[Finding]], dict[str, Any]] = lambda *_: {}
    """Returns further fields of results.json."""
    figures: Callable[[Mapping[str, Any]], dict[str, str]] = lambda _: {}
    """Returns those fields as texts, by their labels."""
    draw_elections: Callable[[Evidence, Path, float], tuple[list[Episode], int]] = lambda *_: (
        [],
        0,
    )
    """Gets the data directory and a time. Returns the elections near it, and the number of all."""
    draw_failure: Callable[
        [Evidence, Path, Sequence[Finding], float | None, str], list[Episode]
    ] = lambda *_: []
    """Gets the data directory, the failures, and the time and the reason of the first."""
    names_system: bool = False
    """The line of the verdict says which system ran."""
    names_error_codes: bool = False
    """The user knows the error codes of Maelstrom, so the report may speak of them."""
    counts_requests: bool = False
    """Availability is the share of requests that were served, and not the share of the time with writes."""
    lists_culprits: bool = False
    """It has no effect, but a kind that was written for an earlier release may set it."""
    idle_links_note: str = ""
    """Why a fault of the network may have had no effect."""
    diagram_notes: tuple[str, ...] = ()


def profile_for(kind: NodeKind) -> Profile:
    """Return the profile of a kind of node. Raises `UnsupportedFaultError` if it has none."""
    if not kind.code.profile:
        raise UnsupportedFaultError(f"tests: {kind.not_offered}")
    profile: Profile = load_code(kind.code.profile)
    return profile


def profile_of(scenario: Scenario) -> Profile:
    """Return the profile for the nodes of a scenario."""
    return profile_for(scenario.kind)
