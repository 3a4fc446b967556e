"""Plans a test. Every way to start one builds a `TestRequest`, and `plan_test` turns it into a `Plan`.

The steps always have this order:

1. Load the scenario, or make one without steps.
2. The kind of node adapts a scenario that was written for other nodes (`Planner.adapt`).
3. The options replace its keys, and it loses what cannot be played in its place.
4. The kind fits it to the nodes, or refuses it (`Setup.fit`).
5. It is stretched and checked, and whatever the run leaves out becomes a note of the verdict.

`sim run` takes only the workload from the plan, because each seed draws its own faults.

The nodes start in power-loss mode if a planned fault needs it. Under a command or a `with` block (`run`,
`Deck.cluster`), raftdeck's nodes and a user's program always do, and a real server does with `watches_disks`.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from cluster.common.exits import CommandError, UnsupportedFaultError, UsageError
from cluster.common.features import require
from cluster.common.files.own_client import CLIENT
from cluster.common.text.command_line import Command
from cluster.emulator.kind.names import DEFAULT_KIND, load_kind
from cluster.emulator.kind.protocol import OF_HARDWARE
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.tracer.support import refusal as watcher_refusal
from cluster.testing.chaos.plan import command as commands
from cluster.testing.chaos.plan.by_kind import Planner, setup_for
from cluster.testing.chaos.plan.client_apis import check_apis
from cluster.testing.chaos.plan.declared import check_declared
from cluster.testing.chaos.plan.overrides import missing_regions, overridden, resized
from cluster.testing.chaos.plan.places import check_places
from cluster.testing.chaos.plan.plan import Plan, for_outside_clients
from cluster.testing.chaos.plan.programs import program_for, server_of
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.scenario.checks import check, check_watched, warnings
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.files import load, without_shipped_limits
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster
from cluster.testing.chaos.scenario.traffic import unused_keys
from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from cluster.testing.profile_lookup import load_profile
from node.system.features import lacking, refusal

_OF_ANY_CLUSTER: Final = ("nodes", "nodes_min", "groups", "server", "kind", *OF_HARDWARE)
"""The keys of `[cluster]` that are fitted to a running cluster."""
_ONLY_OWN_CLIENTS: Final = (
    "only raftdeck's own clients were checked; for a verdict on your program, use: raftdeck run"
)
_OF_A_BLOCK: Final = (
    "The verdict covers the time in which the test had this cluster, and not the rest of the test."
)


class LeftOutError(UsageError):
    """An optional scenario does not fit its request. The message says why."""

    def __init__(self, scenario: Scenario, reason: str) -> None:
        super().__init__(reason)
        self.name = scenario.name


def plan_test(request: TestRequest, tell: Callable[[str], None] = lambda _: None) -> Plan:
    """Plan a test without starting anything. `tell` gets warnings, and what is left out.

    Raises `CommandError`, and `LeftOutError` only for an optional scenario.
    """
    cluster, scenario = request.cluster, request.scenario
    if cluster is not None and (request.bin or setup_for(cluster.spec.kind).needs_new_nodes):
        raise UsageError(
            "a test of your own node needs new nodes without state: use --bin, not --cluster"
        )
    if isinstance(scenario, Scenario):
        scenario = for_nodes(scenario, request.program, cluster)
    else:
        scenario = prepared(_written(request, scenario), request, tell)
    check_declared(scenario, request)
    program, notes = request.program, []
    if not request.is_simulated:
        program = program_for(scenario, request.bin or None) or program
        notes = [f"left out: {text}" for text in check_features(scenario)]
        for text in notes:
            tell(text)
        notes += _omissions(scenario, request)
    elif not request.bin:
        program_for(scenario, None)
    if program is not None and scenario.needs_watching:
        program = program.watching(files=True)
    if cluster is not None and scenario.cluster.hold:
        raise UsageError(f"{scenario.name} begins with empty logs, so it needs its own cluster")
    return Plan(
        scenario=scenario,
        program=program,
        bin=request.bin,
        cluster=cluster,
        settings=_settings(scenario, request),
        command=request.command,
        limit_s=request.limit_s,
        notes=notes,
    )


def _settings(scenario: Scenario, request: TestRequest) -> dict[str, Any]:
    """Return the fields of `ClusterSpec` that a request names or implies."""
    implied = {"on": request.on, "is_scratch": bool(request.on)}
    if request.block is not None:
        implied |= for_outside_clients(scenario, request.settings)
        if request.watches_disks and not watcher_refusal():
            implied["power_loss"] = True
    return {**implied, **request.settings}


def _written(request: TestRequest, where: str | Path | None) -> Scenario:
    """Load and adapt the scenario of a request, or make one without steps. Raises `UsageError`."""
    if request.command:
        return commands.scenario_for(request.command, where)
    if where is not None:
        scenario = load(where, server="a server" if _client_in(request.program) else "")
        return _planner_of(request, scenario.cluster.kind).adapt(scenario, request)
    planner = _planner_of(request)
    return planner.blank(request) if request.block is None else _of_block(request, planner)


def prepared(
    written: Scenario, request: TestRequest, tell: Callable[[str], None] = lambda _: None
) -> Scenario:
    """Return a scenario as the nodes and options of a request need it. Raises as `plan_test` does."""
    planner, given = _planner_of(request, written.cluster.kind), request.overrides
    scenario = commands.adapted(written, request, planner) if request.command else written
    scenario = _placed(scenario, request)
    try:
        scenario = overridden(scenario, given, tell)
        if request.command or (request.block is not None and given.kind is None):
            scenario = planner.fit_cluster(scenario, request)
        else:
            scenario = for_nodes(scenario, request.program, request.cluster)
    except CommandError as error:
        workload = given.kind or scenario.workload.kind
        is_guest = workload in GUEST_WORKLOADS and not scenario.cluster.server
        if request.is_optional and (is_guest or isinstance(error, UnsupportedFaultError)):
            raise LeftOutError(scenario, f"{scenario.name}: {error}") from None
        raise
    if request.is_optional and (why := planner.unsuited(scenario, request)):
        raise LeftOutError(scenario, f"{scenario.name}: {why}; name the scenario to run it")
    scenario = scenario.lasting(given.seconds or scenario.seconds)
    check(scenario)
    is_shared = request.cluster or request.command or request.block is not None
    if not (is_shared or request.is_optional):  # a shared cluster can change without a step
        check_places(scenario)
    knows_api = not (request.cluster or request.is_simulated)
    if request.command:
        knows_api &= len(commands.service_of(written, request.program, request.settings).apis) == 1
    if knows_api:
        check_apis(scenario)
    for text in warnings(scenario):
        tell(f"warning: {text}")
    return scenario


def _planner_of(request: TestRequest, named: str = "") -> Planner:
    """Return the planner for the nodes of a request, or else for the kind that its scenario has `named`."""
    if request.cluster is not None:
        kind = request.cluster.spec.kind
    elif request.program is not None:
        kind = request.program.kind
        kind = kind.with_client if kind.with_client and _client_in(request.program) else kind
    else:
        kind = load_kind("program" if request.bin else named or DEFAULT_KIND.name)
    return load_profile(kind).planner


def _client_in(program: NodeProgram | None) -> bool:
    return program is not None and CLIENT in program.options


def _of_block(request: TestRequest, planner: Planner) -> Scenario:
    """Return a scenario without steps, for the judges and the report. Raises `UsageError`."""
    keys = ("groups", "latency_ms") if request.bin else ("groups",)
    given = {key: request.settings[key] for key in keys if key in request.settings}
    server, _ = server_of(request.program) or ("", None)
    try:
        shape = msgspec.convert(
            {"nodes": request.overrides.nodes, "server": server, **given}, ScenarioCluster
        )
    except msgspec.ValidationError as error:
        problem, _, argument = str(error).partition(" - at `$.")
        raise UsageError(f"{argument.rstrip('`')}: {problem}") from None
    traffic = planner.traffic(request, shape.nodes)
    return Scenario(_OF_A_BLOCK, request.block or "", cluster=shape, workload=traffic)


def _placed(written: Scenario, request: TestRequest) -> Scenario:
    """Return a scenario with its size, and without what cannot be played where its nodes run."""
    cluster, name = request.cluster, written.name
    scenario = resized(written, request.overrides, cluster)
    shape = scenario.cluster

    def refusal(reason: str, remedy: str = "") -> UsageError:
        return (
            LeftOutError(scenario, reason) if request.is_optional else UsageError(reason + remedy)
        )

    if request.is_optional and shape.nodes < shape.nodes_min:
        raise refusal(f"{name} needs at least {shape.nodes_min} nodes")
    if cluster is None:  # a running one may have any numbers
        check_watched(scenario)
    if missing := missing_regions(scenario):
        raise refusal(
            f"{name} needs nodes in {' and '.join(missing)}", "; place some with --regions"
        )
    if shape.hold and (cluster or request.is_simulated or shape.nodes != written.cluster.nodes):
        raise refusal(
            f"{name} delivers messages by hand, on {written.cluster.nodes} new real nodes",
            ": leave out --cluster, --simulated and --nodes",
        )
    if not _is_remote(request):
        return scenario
    if any(_needs_files(step.do) for step in scenario.step):
        raise refusal(
            f"{name} damages the files of stopped nodes, which works only on this machine"
        )
    if local := [one for one in scenario.mix if _needs_files(one)]:
        scenario = scenario.noting(
            f"left out, as they need this machine: {', '.join(map(str, local))}"
        )
    scenario = without_shipped_limits(scenario, ["descriptors_max"], "for nodes on other hosts")
    return replace(scenario, mix={x: n for x, n in scenario.mix.items() if x not in local})


def _is_remote(request: TestRequest) -> bool:
    return bool(request.on or (request.cluster and request.cluster.spec.on))


def _needs_files(command: Command | None) -> bool:
    return isinstance(command, Fault) and command.verb.group == "file"


def for_nodes(
    scenario: Scenario, program: NodeProgram | None, cluster: LocalCluster | None = None
) -> Scenario:
    """Fit a scenario to the nodes of a program or a running cluster. Raises `UsageError`."""
    if cluster is None:
        own = scenario.kind if scenario.cluster.kind else DEFAULT_KIND
        kind = own if program is None else program.kind
    else:
        kind = cluster.spec.kind
        scenario = scenario.for_kind(cluster.spec.kind_name)
    return setup_for(kind).fit(scenario, program, cluster)


def check_features(scenario: Scenario) -> list[str]:
    """Raise `CommandError` if this system lacks the fault of a step. Return why optional faults are left out."""
    needed = {x.fault.verb.command for x in scenario.step if x.fault and not x.optional}
    for command in sorted(needed.intersection(lacking())):
        require(command, f"{scenario.name}: {command}")
    used = {fault.verb.command for fault in scenario.faults}
    return [f"{scenario.name}: {refusal(command)}" for command in lacking() if command in used]


def _omissions(scenario: Scenario, request: TestRequest) -> Iterator[str]:
    """Name the keys that a run on real processes ignores."""
    cluster = request.cluster
    if unused := unused_keys(scenario):
        yield f"the workload {scenario.workload.kind} ignores {', '.join(unused)}"
    if cluster is not None and (own := scenario.chosen("cluster", without=_OF_ANY_CLUSTER)):
        yield (
            "the running cluster keeps its own settings, and ignores these:"
            f" {', '.join(own.values())}"
        )
    if cluster is not None and cluster.spec.apis:
        yield _ONLY_OWN_CLIENTS
