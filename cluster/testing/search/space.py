"""What a search can draw for some nodes. The planner decides what fits, as it does for every scenario."""

import dataclasses
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from cluster.common.exits import CommandError, UsageError
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.tracer.support import refusal as watcher_refusal
from cluster.kinds.server.clients.program import client_of
from cluster.kinds.server.recipe import LogCut, Search, Setting, words_of
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.plan.planning import plan_test, prepared
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.scenario.checks import check, check_commands
from cluster.testing.chaos.scenario.commands import Fault, parse_command, parse_fault
from cluster.testing.chaos.scenario.script import Scenario, Step
from cluster.testing.chaos.scenario.traffic import unused_keys
from cluster.testing.chaos.workloads import BUILT_IN_WORKLOADS
from cluster.testing.kinds.server.clients.calls import CALLS, workloads_of
from cluster.testing.search.ingredients import ACTION, AT_POINTS, EARLY, FAULTS, LASTING, SETTING
from cluster.testing.search.points import SIGHTINGS
from cluster.testing.search.state import Setup
from node.faults.crash_points import OPTION

NAME: Final = "search"
EXPENSIVE_PERCENT: Final = 70
_OWN_SETTINGS: Final[Mapping[str, Mapping[str, Any]]] = {
    "small-segments": {"segment_kib": 64},
    "no-pre-vote": {"pre_vote": False},
    "short-appends": {"append_batches": 1},
}
"""Keys of `[cluster]`, for raftdeck's own nodes."""
_HISTORY_KIB: Final = 1_024
_SHORT_LOG: Final = "short-log"
NO_START: Final = "the nodes did not start with it"


class Space:
    """The options of the request stay fixed, and everything else is drawn."""

    def __init__(self, request: TestRequest) -> None:
        """Raises `CommandError` if no test can run on these nodes."""
        self._request, given = request, request.overrides
        self._server = server = request.program.server if request.program else None
        self._client = client_of(request.program) if request.program else None
        self._table = server.recipe.search if server else Search()
        size = given.nodes or (server.size if server else None)
        self.sizes = (size,) if size else (3, 3, 3, 3, 3, 5)
        self.workloads = self._workloads()
        own = () if request.bin or server else (*_OWN_SETTINGS, _SHORT_LOG)
        self.settings = (*own, *self._table.settings)
        self.log_cut = LogCut(("small-segments", _SHORT_LOG)) if own else self._table.log_cut
        self.has_guests = bool(request.bin)
        self.has_transactions = self._blank(self.sizes[0], self.workloads[0]).workload.api == "etcd"
        self.compares_early = bool(server and server.recipe.api == "etcd" and not server.members)
        self.counts = self._table.counts
        self.left_out: dict[str, str] = {}
        """The kinds of fault that cannot reach these nodes, each with the reason."""
        self.kinds = self._kinds()

    def settings_left(self, excluded: Mapping[str, str]) -> list[str]:
        """Return the settings that can be drawn, each in its first spelling that the server has not refused."""
        known = (
            next(
                (
                    x
                    for x in self._spellings(name)
                    if not excluded.get(SETTING + x, "").startswith(NO_START)
                ),
                "",
            )
            for name in self.settings
        )
        return [x for x in known if x and SETTING + x not in excluded]

    def cutting_settings(self, settings: Sequence[str]) -> list[str] | None:
        """Return those among `settings` that a cut of the log needs; None if one is missing."""
        found = [
            x for name in self.log_cut.settings for x in self._spellings(name) if x in settings
        ]
        return found if len(found) == len(self.log_cut.settings) else None

    def allows(self, setup: Setup) -> bool:
        """Tell whether a stored setup can still be played. A search may continue with other options."""
        known = {x for name in self.settings for x in self._spellings(name)}
        is_known = setup.workload in self.workloads and known.issuperset(setup.settings)
        return is_known and setup.nodes in self.sizes

    def _spellings(self, name: str) -> dict[str, Setting]:
        first = self._table.settings.get(name, Setting())
        others = enumerate(first.other_args, 2)
        return {name: first} | {f"{name} ({n})": replace(first, args=args) for n, args in others}

    def scenario(self, setup: Setup, steps: Sequence[Step], seconds: float) -> Scenario:
        """Return a drawn run. Raises `CommandError`."""
        base = self._blank(setup.nodes, setup.workload)
        shape, traffic = base.cluster, base.workload
        if self._request.overrides.rate is None:
            traffic = replace(traffic, rate=max(4, traffic.rate * setup.rate_factor))
        sized = replace(traffic, value_bytes=(100, setup.value_bytes))
        has_sizes = not (
            self._client or self._request.bin or unused_keys(replace(base, workload=sized))
        )
        if (
            traffic.kind == "watch"
        ):  # its watchers go back in the history, which must fit and be quick to send
            shape = shape if self._server else replace(shape, history_kib=_HISTORY_KIB)
        elif setup.value_bytes and has_sizes:
            traffic = sized
        if self._server and traffic.api == "etcd":
            traffic = replace(traffic, roaming=True)
        if setup.is_expensive:
            traffic = replace(traffic, expensive_percent=EXPENSIVE_PERCENT)
        if not self._server:
            for name in setup.settings:
                shape = replace(shape, **_OWN_SETTINGS.get(name, {}))
                if name == _SHORT_LOG:
                    steps = [Step(do=parse_command("tune --kept-bytes 16KiB")), *steps]
        return replace(
            base,
            name=NAME,
            title="A run of a search",
            seconds=seconds,
            cluster=shape,
            workload=traffic,
            step=tuple(steps),
        )

    def plan(self, setup: Setup, scenario: Scenario) -> Plan:
        """Return the plan, whose server has the drawn settings. The user's own options win. Raises `CommandError`."""
        program = self._request.program
        if program and (server := self._server) and setup.settings:
            known = {x: y for name in self.settings for x, y in self._spellings(name).items()}
            chosen = [known[name] for name in setup.settings]
            args = [word for one in chosen for word in words_of(one.args)]
            properties = {key: x for one in chosen for key, x in one.properties.items()}
            found = NodeProgram.of_server(
                server.origin,
                [*args, *server.args],
                properties=properties | server.properties,
                network=server.network,
            )
            program = dataclasses.replace(program, options={**program.options, **found.options})
        return plan_test(dataclasses.replace(self._request, scenario=scenario, program=program))

    def listing_points(self, plan: Plan, directory: Path) -> Plan:
        """Return a plan whose nodes list their crash points in the directory of the run."""
        program = plan.program or NodeProgram()
        if plan.scenario.kind.has_own_files:
            program = program.watching(files=True)
        options = {**program.options, OPTION: str(directory.absolute() / SIGHTINGS)}
        return dataclasses.replace(plan, program=dataclasses.replace(program, options=options))

    def is_watched(self, scenario: Scenario) -> bool:
        """Tell whether a run can list its crash points at no further cost."""
        return scenario.needs_watching or not scenario.kind.has_own_files

    def _blank(self, nodes: int, workload: str) -> Scenario:
        given = dataclasses.replace(self._request.overrides, nodes=nodes, kind=workload or None)
        request = dataclasses.replace(self._request, overrides=given)
        if request.bin or self._client:
            return plan_test(request).scenario
        return prepared(Scenario(NAME), request)

    def _workloads(self) -> list[str]:
        given = self._request.overrides.kind
        if given or self._request.bin:
            names = [given or ""]
        elif self._client:
            # Workloads with the same methods make different promises, and the client keeps only one.
            fitting = workloads_of(self._client) if self._client.python else []
            names = [*{frozenset(CALLS[x]): x for x in reversed(fitting)}.values()][::-1]
        else:
            names = sorted({*BUILT_IN_WORKLOADS} - {"files"})  # its values take megabytes
        found, errors = [], []
        for name in names or [""]:
            try:
                found.append(self._blank(self.sizes[0], name).workload.kind)
            except UsageError as error:
                errors.append(error)
        if not found:
            raise errors[0]
        return found

    def _kinds(self) -> list[str]:
        samples = {kind: line.format("n1", peer="n2") for kind, line in FAULTS.items()}
        samples |= {kind: samples[same] for kind, same in EARLY.items()}
        samples |= {kind: f"disk at n1 wal.sync.before {x}" for kind, x in AT_POINTS.items()}
        samples[LASTING] = samples["partition"]
        if self._server:
            for one in self._server.declared:
                if one.is_action and one.name != self.log_cut.action:
                    samples[ACTION + one.name] = f"node fault n1 {one.name}"
        for kind, line in samples.items():
            if why := self._refusal(parse_fault(line)):
                self.left_out[kind] = why
        return [kind for kind in samples if kind not in self.left_out]

    def _refusal(self, fault: Fault) -> str:
        setup = Setup(self.sizes[0], self.workloads[0])
        if fault.verb.group == "net" and setup.nodes < 3:
            return "it needs at least 3 nodes"
        try:
            scenario = self.scenario(setup, [Step(do=fault)], 10)
            check(scenario)
            check_commands(scenario)
            self.plan(setup, scenario)
        except CommandError as error:
            return str(error)
        return (watcher_refusal() or "") if scenario.needs_watching else ""
