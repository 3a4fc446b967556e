"""Turns a scenario into one for a real server, and says what that changes.

A user's scenario runs as it is written, or is refused. Those that come with raftdeck were written for nodes that fail
over in 0.3 s, so they are stretched. They also lose their faults of clocks, which only sharpen their other faults,
and their mixes lose the faults that a right server need not survive.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from msgspec.structs import replace

from cluster.common.exits import UnsupportedFaultError, UsageError
from cluster.common.files.endpoints import Api
from cluster.common.text.command_line import Command
from cluster.emulator.faults.guests import check_fits, check_watchable
from cluster.emulator.kind.names import load_kind
from cluster.emulator.kind.protocol import OF_HARDWARE, NodeKind
from cluster.emulator.knobs.joining import Joining
from cluster.emulator.knobs.steps import Tune
from cluster.emulator.status.logs import ExpectedLogs
from cluster.kinds.server import KIND
from cluster.testing.chaos.plan.by_kind import STRETCH
from cluster.testing.chaos.scenario.checks import check
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.expectations import Expect
from cluster.testing.chaos.scenario.files import OF_PROCESSES, has_shipped_limit, is_shipped
from cluster.testing.chaos.scenario.nemesis import sample_command
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step, Traffic
from cluster.testing.chaos.workloads import WORKLOADS

KAFKA_PACE: Final = {"rate": 20, "concurrency": 4}
"""Each record has a transaction of its own."""
LOSS_MAX: Final = 10
"""Percent of packets, in a step of a scenario that comes with raftdeck. At 30, a write to etcd can take a minute."""
_KEPT: Final = "nodes", "nodes_min", "realistic", *OF_HARDWARE


def adapted(scenario: Scenario, api: Api | None, *, traffic: Traffic | None = None) -> Scenario:
    """Adapt a scenario that comes with raftdeck, perhaps for another workload. Any other stays as it is."""
    if api is None or not is_shipped(scenario):
        return scenario
    changes = [
        f"left out: {x.do}" for x in scenario.step if x.fault and x.fault.verb.group == "clock"
    ]
    scenario = replace(scenario, step=tuple(_without_frozen_proofs(_without_clocks(scenario.step))))
    if (steps := tuple(map(_bearable, scenario.step))) != scenario.step:
        changes.append(f"net loss drops {LOSS_MAX}% of the packets, as TCP stalls at more")
        scenario = replace(scenario, step=steps)
    mix = {one: weight for one, weight in scenario.mix.items() if not _why_unsuited(one, api)}
    if left := [_label(one) for one in scenario.mix if one not in mix]:
        changes.append(f"left out: {', '.join(dict.fromkeys(left))}")
    scenario = replace(scenario, workload=traffic or scenario.workload, mix=mix)
    if api == "kafka":
        if (kind := scenario.workload.kind) != "log":
            changes.append(f"the workload log replaces {kind}")
        shape = replace(scenario.cluster, nodes=max(3, scenario.cluster.nodes_min))
        traffic = replace(scenario.workload, kind="log", **KAFKA_PACE)
        scenario = replace(scenario, cluster=shape, workload=traffic)
    return scenario.lasting(STRETCH[api] * scenario.seconds).noting(*changes)


def unsuited(scenario: Scenario, api: Api | None) -> str:
    """Say why a right server may not pass a scenario that comes with raftdeck; "" if it must."""
    return next(
        filter(None, (_why_unsuited(step.do, api) for step in scenario.step if step.do)), ""
    )


def _why_unsuited(command: Command, api: Api | None) -> str:
    if not isinstance(command, Fault):
        return ""
    verb = command.verb
    if verb.group == "file":
        return "a server need not notice damaged files"
    if verb.group == "disk" and api == "kafka":
        return "Kafka does not sync its records by default"
    if verb.name == "disk-full":
        return "a server may have reserved its space, and notice a full disk late"
    if str(command.options.get("point", "")).startswith("snap."):
        return "a server takes its snapshots seldom, and in its own way"
    return ""


def fitted(
    scenario: Scenario, server: str, api: Api | None, *, may_watch: bool = True, kind_name: str = ""
) -> Scenario:
    """Return the scenario for a server. Raises `UnsupportedFaultError` or `UsageError`.

    Without an `api`, the workload is a user's. `may_watch` is false for a cluster that already runs without power-loss mode.
    `kind_name` is that of the servers, if they are on the switch.
    """
    kind = load_kind(kind_name or KIND.name)
    refusal = partial(_refusal, kind=kind, may_watch=may_watch)
    if problem := next(_obstacles(scenario, api, kind, refusal), ""):
        raise UnsupportedFaultError(problem)
    given, limits = scenario.cluster, scenario.invariants
    shape = ScenarioCluster(
        server=server, kind=kind_name, **{key: getattr(given, key) for key in _KEPT}
    )
    if given.server and may_watch and "power_loss" in kind.settings:
        shape = replace(shape, power_loss=given.power_loss)
    keys = [key for key in shape.__struct_fields__ if key not in ("server", "kind")]
    unused = [f"cluster.{key}" for key in keys if getattr(given, key) != getattr(shape, key)]
    unmeasured = dict.fromkeys(key for key in OF_PROCESSES if has_shipped_limit(scenario, key))
    unused += [f"invariants.{key}" for key in unmeasured]
    mix = {one: weight for one, weight in scenario.mix.items() if not refusal(one)}
    unused += dict.fromkeys(_label(x) for x in scenario.mix if x not in mix)
    scenario = replace(
        scenario,
        cluster=shape,
        workload=replace(scenario.workload, api=api) if api else scenario.workload,
        invariants=replace(limits, **unmeasured),
        mix=mix,
    )
    check(scenario)
    return scenario.noting(f"left out: {', '.join(unused)}") if unused else scenario


def _label(command: Command) -> str:
    return command.verb.command if isinstance(command, Fault) else str(command)


def _obstacles(
    scenario: Scenario, api: Api | None, kind: NodeKind, refusal: Callable[[Command], str]
) -> Iterator[str]:
    yield from filter(None, (refusal(step.do) for step in scenario.step if step.do))
    for name in scenario.nemesis.faults:
        if problem := refusal(sample_command(name, kind)):
            yield f"the nemesis {name}: {problem}"
    if all(refusals := [refusal(one) for one in scenario.mix]):
        yield from refusals
    if scenario.cluster.hold or any(
        isinstance(step.expect, ExpectedLogs) for step in scenario.step
    ):
        yield "raftdeck cannot hold the messages of a real server, or read its log"
    if api is None:
        return
    traffic = scenario.workload
    if traffic.api not in ("raftdeck", api):
        yield f'workload.api is "{traffic.api}", but the server speaks {api}'
    if api not in WORKLOADS[traffic.kind].apis:
        able = ", ".join(name for name, one in WORKLOADS.items() if api in one.apis)
        yield f"the workload {traffic.kind} does not speak {api}'s API; these do: {able}"


def _refusal(command: Command, *, kind: NodeKind, may_watch: bool) -> str:
    if isinstance(command, Joining):
        return f"node add: {kind.lacks_verb('add')}"
    try:
        if isinstance(command, Tune):
            command.check_fits(kind)
        elif isinstance(command, Fault):
            verb = command.verb
            check_fits(verb, command.options, kind)
            if verb.name in kind.needs_power_loss:
                check_watchable(verb.command, kind)
                if not may_watch:
                    return f"{verb.command} needs a cluster in power-loss mode (up --power-loss)"
    except UsageError as error:
        return str(error)
    return ""


def _bearable(step: Step) -> Step:
    fault = step.fault
    if fault and fault.verb.name == "net-loss" and int(fault.options.get("odds", 0)) > LOSS_MAX:
        return replace(step, do=fault.with_options(odds=LOSS_MAX), say="")
    return step


def _without_frozen_proofs(steps: Iterator[Step]) -> Iterator[Step]:
    """A proxy freezes with its node, so a cut of that node strikes only later. The verdict still needs the strike."""
    frozen = set()
    for step in steps:
        if step.fault and step.fault.verb.name == "pause":
            frozen.add(step.name)
        waits = step.fault and step.expect is Expect.STRIKE and step.fault.selector in frozen
        yield replace(step, expect=None) if waits else step


def _without_clocks(steps: tuple[Step, ...]) -> Iterator[Step]:
    """Where such a step names its nodes, the next step that uses the name selects them."""
    selectors: dict[str, str] = {}
    for step in steps:
        fault = step.fault
        if fault and fault.verb.group == "clock":
            selectors[step.name] = fault.selector
            yield Step(at=step.at, expect=None if step.expect is Expect.STRIKE else step.expect)
        elif fault and fault.selector in selectors:
            yield replace(step, do=fault.at(selectors.pop(fault.selector)), name=fault.selector)
        else:
            yield step
