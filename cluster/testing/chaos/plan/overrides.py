"""Replaces the keys of a scenario by the options of a request, and by what a running cluster already has."""

from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from cluster.common.exits import UsageError
from cluster.emulator.faults.guests import refusal
from cluster.emulator.kind.protocol import OF_HARDWARE
from cluster.emulator.knobs.hardware import hardware_of, renumbered
from cluster.emulator.knobs.placement import pinned, size_of
from cluster.emulator.knobs.presets import texts_in
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.selectors import regions_in
from cluster.testing.chaos.plan.request import CLIENTS_MAX, Overrides
from cluster.testing.chaos.scenario.checks import check
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.kinds import OF_LINKS
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster
from node.hardware.notation import read_regions, texts_of


def resized(scenario: Scenario, given: Overrides, cluster: LocalCluster | None = None) -> Scenario:
    """Return a scenario with the `[cluster]` of the options or of a running cluster. Raises `UsageError`."""
    keys = ("nodes", "engine", "latency_ms", "latency_dist")
    shape = replace(scenario.cluster, **given.of_table(keys))
    if hardware := given.of_table(sorted(OF_HARDWARE)):
        if cluster is not None:
            raise UsageError("a running cluster keeps its hardware; change it with: raftdeck tune")
        shape = _on_hardware(shape, hardware)
        shape = replace(shape, nodes=given.nodes or size_of(shape.regions) or shape.nodes)
    if cluster is None:
        return replace(scenario, cluster=shape)
    own = "so it needs a cluster of its own"
    if any(step.fault.verb.name == "remove" for step in scenario.step if step.fault):
        raise UsageError(f"{scenario.name} removes nodes permanently, {own}")
    if scenario.adds_nodes or any("nodes" in tune.changes for tune in scenario.tunes):
        raise UsageError(f"{scenario.name} changes the number of nodes, {own}")
    sizes = {"nodes": len(cluster.frame().nodes), "groups": cluster.spec.groups}
    changes = [
        f"{key}: the running cluster has {size}, not {wanted}"
        for key, size in sizes.items()
        if size != (wanted := getattr(shape, key))
    ]
    machines = _machines_of(cluster.spec)
    if any(texts_of(shape).values()) and machines != texts_of(shape):
        changes.append("the running cluster keeps its own hardware")
    return replace(scenario, cluster=replace(shape, **sizes, **machines)).noting(*changes)


def _machines_of(spec: ClusterSpec) -> dict[str, str]:
    """Return the keys with which a new cluster gets the hardware of a running one."""
    names = ",".join(read_regions(spec.regions)[0])
    places = dict(enumerate(map(spec.hardware.region, sorted(spec.node_ids)), 1))
    return renumbered(spec, len(places)) | {"regions": pinned(names, places)}


def missing_regions(scenario: Scenario) -> list[str]:
    """Return the regions that steps select, but in which the cluster has no node."""
    if scenario.adds_nodes or any(
        x.changes.keys() & {"hardware", "regions", "nodes"} for x in scenario.tunes
    ):
        return []
    selectors = [text for fault in scenario.faults for text in fault.selectors]
    selectors += [scenario.nemesis.on, scenario.nemesis.peer]
    present = hardware_of(scenario.cluster).by_region(range(1, scenario.cluster.nodes + 1))
    return sorted(regions_in(selectors) - present.keys())


def _on_hardware(shape: ScenarioCluster, given: Mapping[str, Any]) -> ScenarioCluster:
    """A preset without regions leaves those of the scenario, because its steps may select them."""
    if "hardware" in given and not (texts := texts_in(given["hardware"]))["regions"]:
        shape = shape.on_hardware({"disk": texts["disk"], "nic": texts["nic"]})
        given = {**given, "hardware": ""}
    return shape.on_hardware(given)


def overridden(scenario: Scenario, given: Overrides, tell: Callable[[str], None]) -> Scenario:
    """Return a checked scenario with the other tables of the options. `tell` gets what that leaves out.

    Raises `UsageError`.
    """
    workload = given.of_table(scenario.workload.__struct_fields__)
    workload.pop("concurrency", None)
    scenario = replace(
        scenario,
        workload=replace(scenario.workload, **workload),
        invariants=replace(scenario.invariants, **given.of_table(("availability_min",))),
        nemesis=replace(scenario.nemesis, **given.of_table(scenario.nemesis.__struct_fields__)),
    )
    traffic = replace(scenario.workload, concurrency=_clients(scenario, given))
    scenario = replace(scenario, workload=traffic)
    if scenario.has_guests:
        scenario = _without_impossible_faults(scenario, given, tell)
    check(scenario)
    return scenario


def _clients(scenario: Scenario, given: Overrides) -> int:
    nodes, own = scenario.cluster.nodes, scenario.workload.concurrency
    if not (text := given.concurrency):
        return max(nodes, own) if scenario.has_guests and given.nodes else own
    clients = int(text[:-1]) * nodes if text.endswith("n") else int(text)
    if clients > CLIENTS_MAX:
        raise UsageError(f"--concurrency {text}: at most {CLIENTS_MAX} clients are possible")
    return clients


def _without_impossible_faults(
    scenario: Scenario, given: Overrides, tell: Callable[[str], None]
) -> Scenario:
    left_out, nemesis = [], scenario.nemesis
    of_links = [one for one in given.faults or () if one in OF_LINKS]
    if scenario.cluster.nodes == 1 and of_links:
        left_out.append(
            f"left out: the nemesis {','.join(of_links)}, because a single node has no link to cut"
        )
        nemesis = replace(nemesis, faults=tuple(x for x in nemesis.faults if x not in OF_LINKS))
    mixed = (one for one in scenario.mix if isinstance(one, Fault))
    if refused := [one for one in mixed if refusal(one.verb, scenario.kind)]:
        left_out.append(
            f"left out of the mix, as they need raftdeck's own nodes: {', '.join(map(str, refused))}"
        )
    for text in left_out:
        tell(text)
    mix = {one: weight for one, weight in scenario.mix.items() if one not in refused}
    return replace(scenario, mix=mix, nemesis=nemesis).noting(*left_out)
